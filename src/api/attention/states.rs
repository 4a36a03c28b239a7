//! Problems with Terraform states.

use std::collections::BTreeSet;

use quorate_cluster::collections::Collect as _;
use quorate_core::hold::Reason;
use quorate_core::state::{StateSummary, UnsavedStateSummary};
use quorate_core::workspace::IMPORT_PERMISSIONS;

use super::{format_names, with_dismissal};
use crate::bodies::{AttentionKind, ClusterTasksBody, ProblemBody, Subject, WarningKind};

pub(super) fn problems(states: &[StateSummary], tasks: Option<&ClusterTasksBody>) -> Vec<ProblemBody> {
    let mut problems = Vec::new();
    for state in states {
        for unsaved in state.errored.iter().filter(|it| !is_lost_apply(&state.task, it, tasks)) {
            let problem =
                ProblemBody::critical(AttentionKind::StateNotSaved, Subject::state(&state.task), &unsaved.text);
            let label = format!("To replace the stored state with that file, on {}", unsaved.agent);
            problems.push(problem.with_step(label, &unsaved.command));
        }
    }
    for name in orphaned_states(states, tasks) {
        let text = format!(
            "{name} has no task, so its resources are unmanaged. Delete the state with `quorate state delete \
             {name}`, which cannot be undone, or move it to a task, whose next run destroys the resources that its \
             module does not define"
        );
        let problem = ProblemBody::warning(AttentionKind::UnusedState, Subject::state(name), text);
        problems.push(problem.with_step("To move it", format!("quorate state move {name} TASK")));
    }
    problems
}

/// Reports the states that deleted or renamed tasks could not save to a backend.
pub(super) fn removed_task_problems(tasks: &ClusterTasksBody) -> impl Iterator<Item = ProblemBody> {
    tasks.removed_task_holds.iter().flat_map(|(name, holds)| {
        holds.iter().map(move |hold| {
            ProblemBody::critical(AttentionKind::StateNotSaved, Subject::state(name), format!("{name}: {}", hold.text))
                .with_step("After those checks", &hold.command)
        })
    })
}

/// Reports the tasks that found no state although one may exist in Consul.
pub(super) fn search_problems(tasks: &ClusterTasksBody) -> Vec<ProblemBody> {
    let mut problems = Vec::new();
    for task in &tasks.tasks {
        problems.extend(task.warnings.of(WarningKind::UnimportedState).map(|warning| {
            let text = format!("{}: {warning}", task.name);
            with_dismissal(ProblemBody::warning(AttentionKind::UnimportedState, Subject::state(&task.name), text), task)
        }));
    }
    let denied = tasks.tasks.iter().filter_map(|it| Some((it.name.as_str(), it.missing_state_permission.as_deref()?)));
    let (names, permissions): (Vec<&str>, Vec<&str>) = denied.unzip();
    if let Some(first) = tasks.tasks.iter().find(|task| task.missing_state_permission.is_some()) {
        let text = format!(
            "the Consul token is missing {}, so these tasks cannot look for a Terraform state that CTS or a single \
             agent left there: {}. Unless they have stored a state, they do not run until you grant it. \
             {IMPORT_PERMISSIONS}. If there is no state to import, dismiss this warning, which also covers later tasks",
            format_names(&Vec::from_iter(permissions.into_iter().collect_set())),
            format_names(&names)
        );
        problems.push(with_dismissal(
            ProblemBody::warning(AttentionKind::StateSearchDenied, Subject::cluster(), text),
            first,
        ));
    }
    problems
}

/// Whether the task already reports this file's run as a `lost-apply`, which is a separate problem with different
/// advice.
fn is_lost_apply(task: &str, unsaved: &UnsavedStateSummary, tasks: Option<&ClusterTasksBody>) -> bool {
    let holds = tasks.iter().flat_map(|body| &body.tasks).filter(|it| it.name == task).flat_map(|it| &it.holds);
    let run_holds = holds.filter(|hold| hold.run.as_ref().is_some_and(|run| run.replace('-', "") == unsaved.run));
    run_holds.map(|hold| hold.reason.as_str()).eq([Reason::LostApply.as_str()])
}

/// The names of the states that belong to no task. Empty without a leader, because the tasks may then be incomplete.
pub fn orphaned_states<'a>(states: &'a [StateSummary], tasks: Option<&ClusterTasksBody>) -> Vec<&'a str> {
    let Some(tasks) = tasks.filter(|tasks| tasks.stale_since.is_none()) else { return Vec::new() };
    let names: BTreeSet<&str> = tasks.tasks.iter().map(|task| task.name.as_str()).collect_set();
    let stored = states.iter().filter(|state| state.current.is_some()).map(|state| state.task.as_str());
    stored.filter(|name| !names.contains(name)).collect()
}
