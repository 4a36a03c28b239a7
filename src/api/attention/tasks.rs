//! The problems of one task.

use quorate_core::task::report::RunResult;
use quorate_core::task::{ObstacleKind, Tag, Trigger};
use quorate_report::error_summary;

use super::with_dismissal;
use crate::bodies::{
    AttentionKind, ClusterTaskBody, HoldBody, ObstacleBody, ProblemBody, Severity, Subject, WarningKind,
};

/// The maximum number of resources listed for drift or a hold. `task show` lists more.
const RESOURCES_MAX: usize = 5;

pub(super) fn problems(task: &ClusterTaskBody) -> Vec<ProblemBody> {
    let mut problems = Vec::from_iter(
        out_of_sync_problem(task).or_else(|| failure_problem(task)).or_else(|| pending_plan_problem(task)),
    );
    let is_held = problems.iter().flat_map(|it| &it.obstacle).any(|obstacle| obstacle.name == ObstacleKind::Held);
    let holds = task.holds.iter().filter(|it| !is_held || Some(*it) != task.blocking_hold()).map(|it| hold(task, it));
    let needs_operator = |obstacle: &&ObstacleBody| {
        let has_advice = obstacle.name == ObstacleKind::Guard || obstacle.advice.command().is_some();
        task.enabled
            && (obstacle.command.is_some() || task.is_accepted_shortage(obstacle))
            && has_advice
            && !obstacle.chosen
            && obstacle.name != ObstacleKind::Held
    };
    let obstacles =
        task.obstacles.iter().filter(needs_operator).map(|it| obstacle_problem(AttentionKind::Obstacle, task, it));
    for problem in holds.chain(obstacles) {
        // This may be why the task is out of sync, or an already suggested command may fix both problems.
        let is_duplicate = |existing: &ProblemBody| {
            let Some(obstacle) = &problem.obstacle else { return existing.text == problem.text };
            existing.obstacle.as_ref().is_some_and(|other| other.name == obstacle.name)
                || problem.command.is_some() && existing.command == problem.command
        };
        if !problems.iter().any(is_duplicate) {
            problems.push(problem);
        }
    }
    problems.extend(drift_problem(task));
    problems.extend(task.warnings.iter().filter_map(|(kind, text)| warning_problem(task, kind, text)));
    if task.enabled {
        let warning = |kind, text: &String| ProblemBody::warning(kind, Subject::task(&task.name), text);
        problems.extend(task.stale_sources.iter().map(|source| warning(AttentionKind::StaleSource, &source.text)));
        if task
            .sync
            .as_ref()
            .and_then(|sync| sync.reason.as_ref())
            .is_none_or(|it| it.name != ObstacleKind::KeyConflict)
        {
            problems.extend(task.key_conflicts.iter().map(|text| warning(AttentionKind::KeyConflict, text)));
        }
        problems.extend(task.per_service.failed_lines().map(|text| warning(AttentionKind::FailedService, &text)));
        problems.extend(task.per_service.unready_lines().map(|text| warning(AttentionKind::UnreadyInstance, &text)));
        problems
            .extend(task.per_service.kept_warning().iter().map(|text| warning(AttentionKind::FailingInstances, text)));
    }
    if task.repository_rolled_back {
        let text = "it was rolled back, but its repository still has the change: revert it there, and deploy \
                    that commit. Until then, -task-dir skips this task, and refuses other edits of it";
        problems.push(ProblemBody::warning(AttentionKind::RolledBack, Subject::task(&task.name), text));
    }
    if task.revision.as_ref().is_some_and(|revision| !revision.stored) {
        let text = "its module is too large for the cluster, so only agents with the same files can run it";
        problems.push(ProblemBody::warning(AttentionKind::ModuleNotStored, Subject::task(&task.name), text));
    }
    problems
}

fn warning_problem(task: &ClusterTaskBody, kind: WarningKind, text: &str) -> Option<ProblemBody> {
    let problem = |kind| ProblemBody::warning(kind, Subject::task(&task.name), text);
    match kind {
        WarningKind::Stall => {
            Some(ProblemBody { since: task.activity.since.clone(), ..problem(AttentionKind::Stalled) })
        }
        WarningKind::Target => task.enabled.then(|| problem(AttentionKind::UnreachableTarget)),
        WarningKind::KilledListener => task.enabled.then(|| problem(AttentionKind::KilledListener)),
        WarningKind::FailedCheck => task.enabled.then(|| problem(AttentionKind::FailedCheck)),
        WarningKind::Definition => task.enabled.then(|| problem(AttentionKind::Definition)),
        // Its subject is the state, so `states` reports it.
        WarningKind::UnimportedState => None,
    }
}

/// Reports an out-of-sync task, unless the delay is routine.
fn out_of_sync_problem(task: &ClusterTaskBody) -> Option<ProblemBody> {
    let sync = task.sync.as_ref()?;
    let reason = sync.reason.as_ref()?;
    let run = task.unsuccessful_run();
    let is_stuck = !reason.chosen && (run.is_some() || task.unplaced.is_some());
    (sync.needs_person || sync.overdue || is_stuck).then(|| ProblemBody {
        since: sync.since.clone(),
        error: run.and_then(|run| run.error.as_deref()).map(error_summary::summarize),
        run: run.map(|run| run.id.clone()),
        ..obstacle_problem(AttentionKind::Behind, task, reason)
    })
}

fn obstacle_problem(kind: AttentionKind, task: &ClusterTaskBody, obstacle: &ObstacleBody) -> ProblemBody {
    let is_decision = obstacle.chosen || obstacle.name.has(Tag::Decision) || task.is_accepted_shortage(obstacle);
    let hold = task.blocking_hold().filter(|_| obstacle.name == ObstacleKind::Held);
    let advice = obstacle.advice.clone();
    let next = task.next.clone().filter(|next| next.cause == advice.cause);
    let problem = ProblemBody {
        kind: kind.into(),
        subject: Subject::task(&task.name),
        resources: hold.into_iter().flat_map(|hold| &hold.resources).take(RESOURCES_MAX).cloned().collect(),
        severity: if is_decision { Severity::Warning } else { Severity::Critical }.into(),
        obstacle: Some(obstacle.clone()),
        ..ProblemBody::default()
    }
    .with_advice(advice);
    // The step's text also says whether there is a retry.
    let text = next.as_ref().filter(|next| next.cause.as_ref() == Some(&obstacle.name)).map(|next| next.text.clone());
    ProblemBody { text: text.unwrap_or(problem.text), next, ..problem }
}

/// Reports a failure that no obstacle explains, for example while the task waits for a window or there is no leader.
fn failure_problem(task: &ClusterTaskBody) -> Option<ProblemBody> {
    let run = task.unsuccessful_run()?;
    // Ignore a disabled task, unless its resources are partially destroyed.
    if !task.enabled && Trigger::parse(&run.trigger) != Some(Trigger::Destroy) {
        return None;
    }
    let (severity, text) = match run.outcome.known() {
        Some(RunResult::Cancelled) => (Severity::Warning, "the last run was canceled"),
        Some(RunResult::TimedOut) => (Severity::Critical, "the last run timed out"),
        _ => (Severity::Critical, "the last run failed"),
    };
    Some(ProblemBody {
        severity: severity.into(),
        since: Some(run.end_time.clone()),
        error: run.error.as_deref().map(error_summary::summarize),
        run: Some(run.id.clone()),
        ..ProblemBody::warning(AttentionKind::Failed, Subject::task(&task.name), text)
    })
}

/// Reports a pending plan from the last run, which is the only evidence available without a leader.
fn pending_plan_problem(task: &ClusterTaskBody) -> Option<ProblemBody> {
    let run = task.latest_event()?;
    (task.sync.is_none() && run.outcome == RunResult::Planned).then(|| ProblemBody {
        run: Some(run.id.clone()),
        ..ProblemBody::warning(AttentionKind::NotApplied, Subject::task(&task.name), "the last run only created a plan")
    })
}

fn hold(task: &ClusterTaskBody, hold: &HoldBody) -> ProblemBody {
    let (kind, severity) =
        if hold.held { (AttentionKind::Held, Severity::Critical) } else { (AttentionKind::Marked, Severity::Warning) };
    let problem = ProblemBody {
        severity: severity.into(),
        since: Some(hold.since.clone()),
        run: hold.run.clone(),
        resources: hold.resources.iter().take(RESOURCES_MAX).cloned().collect(),
        ..ProblemBody::warning(kind, Subject::task(&task.name), &hold.text)
    };
    if hold.held { problem.with_step("After those checks", &hold.command) } else { with_dismissal(problem, task) }
}

fn drift_problem(task: &ClusterTaskBody) -> Option<ProblemBody> {
    let check = task.drift.as_ref()?;
    let subject = Subject::task(&task.name);
    let Some(drift) = &check.found else {
        let error = Some(error_summary::summarize(check.error.as_deref()?));
        return Some(ProblemBody {
            error,
            ..ProblemBody::warning(AttentionKind::DriftUnknown, subject, "the last drift check failed")
        });
    };
    Some(ProblemBody {
        since: Some(drift.since.clone()),
        run: Some(drift.run.clone()),
        resources: drift.resources.iter().take(RESOURCES_MAX).cloned().collect(),
        ..ProblemBody::warning(AttentionKind::Drift, subject, &drift.text)
    })
}
