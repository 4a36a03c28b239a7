//! Restores the [`crate::rollout`] state after a failover, and validates the names that tasks reference.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use quorate_proto::Epoch;

use crate::coordinator::state::State;
use crate::coordinator::{ChangeError, ChangeResponse, Output, Request, RunMode};
use crate::definition::TaskSpec;
use crate::journal::Journal;
use crate::rollout::chain::{ChainError, Chains};
use crate::rollout::wait::WaitPoll;
use crate::rollout::{DependencyProgress, Outputs, RolloutOrder, Targets};
use crate::rules::Rule;
use crate::task::{ObstacleKind, RunKind, TaskName};

/// Restores the chains and targets from the registers. Each unfinished run holds its targets until `recovery` closes
/// it.
pub(crate) fn recover(
    mut stored_progress: BTreeMap<TaskName, DependencyProgress>,
    journal: &Journal,
    epoch: Epoch,
    state: &mut State,
) {
    let rules = state.settings.rules;
    let time = state.time;
    let mut targets = Targets::default();
    for (task, entry) in &journal.0 {
        if !rules.is_enabled(Rule::TargetOutlivesLeader) {
            break;
        }
        // A start time in the future comes from a clock that was ahead.
        let elapsed = time.wall.as_microsecond().saturating_sub(entry.start.as_ref().map_or(0, |start| start.at));
        let elapsed = std::time::Duration::from_micros(elapsed.try_into().unwrap_or_default());
        targets.inherit(&entry.targets, (!entry.finished).then_some((task, entry.run)), elapsed, time.now.mono);
    }
    if !rules.is_enabled(Rule::ProgressOutlivesLeader) {
        stored_progress.clear();
    }
    for (task, progress) in &mut stored_progress {
        progress.record_journal(journal.0.get(task).map(|entry| entry.run));
    }
    state
        .tasks
        .failover()
        .restore_rollout(RolloutOrder::new(stored_progress, epoch, state.view.restore_epoch, rules), targets);
    for spec in state.tasks.view().specs().collect::<Vec<_>>() {
        state
            .tasks
            .requests()
            .set_approved(&spec.name, state.term.plan(&spec.name).is_some_and(|plan| plan.is_approved()));
    }
}

/// Responds to a wait request, and refreshes the source queries that it needs.
pub(crate) fn query_wait(request: &WaitPoll, state: &mut State) -> ChangeResponse {
    let status = state.tasks.waits().poll(request, state.time.moment());
    let queries = state.tasks.waits().poll_refresh();
    if !queries.is_empty() {
        state.emit(Output::Refresh(queries, state.time.now.mono));
    }
    ChangeResponse::Wait(status)
}

/// Returns a task's redacted outputs. The secrets in `unmarked` are retained, so that the API can redact them from
/// other strings.
pub(crate) fn outputs(task: &TaskSpec, state: &State) -> Result<Outputs, ChangeError> {
    let name = &task.name;
    let reason = match state.tasks.view().task_outputs(name) {
        Some(outputs) => return Ok(Outputs { unmarked: outputs.unmarked.clone(), ..outputs.redacted() }),
        None if task.module().is_none() => "runs a command, and only a module has outputs",
        None if state.tasks.view().exports_outputs(name) => "has no outputs yet: its next successful run stores them",
        None => "does not store its outputs: set `outputs = true` in the task block",
    };
    Err(ChangeError::Conflict(format!("task '{name}' {reason}")))
}

/// Whether a closed window is the only obstacle to the first run of a newly created or enabled task.
pub(crate) fn waits_for_window(spec: &TaskSpec, state: &State) -> bool {
    let blockers = || state.tasks.view().request_blockers(spec, RunKind::FirstApply, false, state.time.moment());
    spec.run.rollout.windows().next().is_some() && blockers().iter().map(|it| it.kind).eq([ObstacleKind::Window])
}

/// Turns `run=now` into a later run for a task that is created or enabled outside of its windows, so the caller does
/// not wait.
pub(crate) fn postpone_first_run(mut request: Request, state: &State) -> Request {
    let is_closed = |spec: TaskSpec| !spec.enabled && waits_for_window(&spec, state);
    match &mut request {
        Request::Create { spec, run, .. } if *run == RunMode::Now && waits_for_window(spec, state) => {
            *run = RunMode::Later;
        }
        Request::SetEnabled { task, enabled: true, run, .. }
            if *run == RunMode::Now && state.registry.task(task).is_some_and(is_closed) =>
        {
            *run = RunMode::Later;
        }
        _ => {}
    }
    request
}

/// Rejects a new or changed task that has an unknown reference or creates a dependency cycle.
pub(crate) fn check_definition(spec: &TaskSpec, state: &State) -> Result<(), ChangeError> {
    let missing = state.tasks.view().rollout_blocks().undefined_blocks(&spec.run.rollout);
    if !missing.is_empty() {
        let name = &spec.name;
        let missing = missing.join(" and ");
        return Err(ChangeError::Invalid(format!(
            "task '{name}' references {missing}, which the leader's configuration files do not define"
        )));
    }
    if spec.depends_on().next().is_none() && !state.registry.has(&spec.name) {
        return Ok(());
    }
    // Only the task's dependents, and what they and the task depend on, can affect the result.
    let mut related = BTreeMap::new();
    let mut unvisited: Vec<&TaskSpec> = dependents(&spec.name, state).chain([spec]).collect();
    while let Some(task) = unvisited.pop() {
        if let Entry::Vacant(entry) = related.entry(task.name.as_str()) {
            entry.insert(task);
            let existing = task.depends_on().filter(|name| state.registry.has(name));
            unvisited.extend(existing.filter_map(|name| state.tasks.view().spec(name)));
        }
    }
    Ok(Chains::new(related.into_values()).check_change(spec)?)
}

/// Rejects the deletion of a task that other tasks depend on.
pub(crate) fn check_removal(task: &TaskName, state: &State) -> Result<(), ChangeError> {
    Ok(Chains::new(dependents(task, state)).check_removal(task)?)
}

/// Returns the stored tasks that directly depend on this task.
fn dependents<'a>(task: &'a TaskName, state: &'a State) -> impl Iterator<Item = &'a TaskSpec> {
    state.tasks.view().dependents(task).filter(|spec| state.registry.has(&spec.name))
}

/// Rejects a reload that would result in `tasks` if any of them references a missing task or is part of a cycle.
pub(super) fn check_all(tasks: &[TaskSpec]) -> Result<(), ChangeError> {
    let chains = Chains::new(tasks);
    Ok(tasks.iter().try_for_each(|task| chains.check(task))?)
}

impl From<ChainError> for ChangeError {
    fn from(error: ChainError) -> Self {
        let message = error.to_string();
        if matches!(error, ChainError::HasDependents(..)) { Self::Conflict(message) } else { Self::Invalid(message) }
    }
}
