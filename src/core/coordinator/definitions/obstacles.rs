//! Obstacles and holds caused by a task's revisions or by the agents' configuration files.

use std::sync::Arc;

use jiff::Timestamp;

use super::{desired, leader_info};
use crate::coordinator::state::State;
use crate::definition::TaskSpec;
use crate::hold::{Hold, HoldChange, Reason, dismiss_command};
use crate::registry::{MISSING_BLOCK_ADVICE, PendingReloadBehavior, Task};
use crate::task::{Obstacle, ObstacleKind, RELOAD_COMMAND, TaskName};

// What a message adds if its command discards the task's current definition.
const DEPLOY_EFFECT: &str = ". Deploying the leader's files replaces the current revision, even a newer one";
const DELETE_EFFECT: &str = ". Deleting the task stops its runs and leaves its resources unmanaged";

/// Updates the scheduler with a task's revision, its revision-related obstacles, and whether a rollback could help.
/// Also updates the warning about the leader's files.
pub(super) fn update_obstacles(name: &TaskName, state: &mut State) {
    desired::update(name, state);
    let task = state.registry.entry(name);
    let can_roll_back_from = |number| task.rollback_target().is_some_and(|target| target.number < number);
    let unapplied = task.latest().filter(|latest| !task.has_succeeded(latest.number) && !task.has_lost_current_files());
    let revertible = unapplied.filter(|latest| latest.rejection.is_none() && can_roll_back_from(latest.number));
    state
        .tasks
        .definitions()
        .set_revertible_revision(name, revertible.map(|latest| (latest.number, latest.created_at)));
    let leader = leader_info(state);
    let held_back = state.adoption.held_back(name, &state.registry, &leader);
    let has_edit = held_back.is_none() && state.registry.has_unread_edit(name);
    state.tasks.definitions().set_has_module_edit(name, has_edit);
    if state.term.held_back_files.get(name) != held_back.as_ref() {
        let published = Arc::make_mut(&mut state.term.held_back_files);
        match held_back {
            Some(reason) => published.insert(name.clone(), reason),
            None => published.remove(name),
        };
        state.is_snapshot_stale = true;
    }
    let due = state.adoption.due_definition(name, &state.registry, &leader);
    let mut unsupported = due.and_then(|spec| unsupported_change(spec, &task, state));
    let waits_for_version = unsupported.take_if(|it| it.kind == ObstacleKind::FilesWait);
    // Files that have lost a block must not be copied or deployed.
    let has_blocks = task.desired().is_none_or(|desired| state.registry.check_blocks(&desired.spec).is_ok());
    let pending_change = unloaded_change(name, &task, state)
        .filter(|_| has_blocks)
        .or(waits_for_version)
        .or_else(|| change_without_block(due?, &task, state));
    let machine = state.registry.local_config().machine();
    let unbound = task.desired().and_then(|desired| machine.check_placement(&desired.spec).err());
    for (kind, obstacle) in [
        (ObstacleKind::UnboundTemplates, unbound.map(|text| ObstacleKind::UnboundTemplates.self_clearing(text))),
        (ObstacleKind::ClusterVersion, unsupported),
        (ObstacleKind::RevisionUnusable, unusable_revision(name, &task, state)),
        (ObstacleKind::RevisionRejected, rejected_candidate(name, &task)),
        (ObstacleKind::FilesWait, pending_change),
    ] {
        match obstacle {
            Some(obstacle) => state.tasks.obstacles().set_obstacle(name, obstacle),
            None => state.tasks.obstacles().clear_obstacle(name, kind),
        }
    }
}

/// Explains why the leader is not using the module on its disk.
pub(in crate::coordinator) fn unloaded_files_message(state: &State) -> String {
    format!(
        "the module changed on disk on the leader, {}, along with the task block or variable files, which \
         that agent has not loaded yet",
        state.settings.local_id
    )
}

/// Returns the obstacle for a task that has no revision that this leader can run.
fn unusable_revision(name: &TaskName, task: &Task, state: &State) -> Option<Obstacle> {
    let message = if let Some(latest) = task.latest()
        && let Some(rejection) = &latest.rejection
        && latest.number == task.record.current
    {
        format!("revision {} cannot run: {}", latest.number, rejection.reason)
    } else if let Some(reason) = task.desired().and_then(|desired| missing_block_message(&desired.spec, state)) {
        format!("the task does not run, because {reason}")
    } else if let Some(missing) = state.registry.missing_value(name) {
        let leader = &state.settings.local_id;
        format!(
            "the task's revision needs {missing}, which is missing from the configuration of the leader, {leader}. Add it, \
             and reload that agent"
        )
    } else if let Some(address) = state.registry.retired_address(name) {
        let message =
            format!("the leader, {}, does not run the task, because {}", state.settings.local_id, address.reason());
        return Some(ObstacleKind::RevisionUnusable.cleared_by("systemctl restart quorate", message));
    } else if state.registry.pending_reload_behavior(name) == Some(PendingReloadBehavior::Wait) {
        format!("{}. The revision cannot run from a stored copy, so reload that agent", unloaded_files_message(state))
    } else {
        return None;
    };
    Some(ObstacleKind::RevisionUnusable.cleared_by(RELOAD_COMMAND, message))
}

/// Returns the obstacle for a pending change that needs a higher cluster version, unless the revision already has it.
/// The current revision keeps running, unless the change also restricts its runs or replaces a module that it needs.
fn unsupported_change(spec: &TaskSpec, task: &Task, state: &State) -> Option<Obstacle> {
    let current = task.desired()?;
    state.tasks.view().check_version(&current.spec).ok()?;
    let reason = state.tasks.view().check_version(spec).err()?;
    let restriction = changed_restriction(spec, &current.spec)
        .or(task.record.changes_enabled(spec).then_some("`enabled`"))
        .or((!state.registry.can_run_revision(&spec.name)).then_some("a module that cannot run from its stored copy"));
    Some(match restriction {
        Some(what) => ObstacleKind::ClusterVersion
            .self_clearing(format!("the task is stopped, because an edit that also changes {what} waits: {reason}")),
        None => ObstacleKind::FilesWait.self_clearing(format!(
            "runs use revision {}, because the edit in the configuration files waits: {reason}",
            current.number
        )),
    })
}

/// Returns the obstacle for a pending change that needs a missing provider block, unless the revision cannot run either.
fn change_without_block(spec: &TaskSpec, task: &Task, state: &State) -> Option<Obstacle> {
    let reason = missing_block_message(spec, state)?;
    let desired = task.desired()?;
    state.registry.check_blocks(&desired.spec).ok()?;
    let number = desired.number;
    let message = format!("runs use revision {number}, because the edit in the configuration files waits: {reason}");
    Some(ObstacleKind::FilesWait.cleared_by(RELOAD_COMMAND, message))
}

fn missing_block_message(spec: &TaskSpec, state: &State) -> Option<String> {
    let id = state.registry.missing_blocks(spec).pop_first()?;
    Some(format!(
        "the leader, {}, has no `terraform_provider` {id:?}, so a run would apply to the provider's default target. \
         {MISSING_BLOCK_ADVICE}",
        state.settings.local_id
    ))
}

/// Returns a setting that can keep a change from being applied, and in which two definitions differ.
fn changed_restriction(a: &TaskSpec, b: &TaskSpec) -> Option<&'static str> {
    let (x, y) = (&a.run.rollout, &b.run.rollout);
    let settings = [
        ("`approval`", a.run.review.approval != b.run.review.approval),
        ("the policy command", a.run.review.policy != b.run.review.policy),
        ("a guard", a.guards != b.guards || a.run.keeps_instances != b.run.keeps_instances),
        ("the windows", x.only_in != y.only_in || x.never_in != y.never_in),
        ("`targets`", x.targets != y.targets),
        ("`after`", x.after != y.after),
    ];
    settings.into_iter().find_map(|(name, differs)| differs.then_some(name))
}

/// Returns the obstacle for a task whose latest revision failed validation while an earlier one remains in use.
fn rejected_candidate(name: &TaskName, task: &Task) -> Option<Obstacle> {
    let candidate = task.latest().filter(|latest| latest.number != task.record.current)?;
    let rejection = candidate.last_rejection()?;
    let retry_hint = match rejection.retry_at.and_then(|at| Timestamp::from_second(at).ok()) {
        _ if candidate.rejection.is_none() => "The next run retries it".to_owned(),
        Some(at) => format!("The leader retries it at {}, on reload and on a requested run", at.strftime("%F %T UTC")),
        None => "A reload or a requested run retries it".to_owned(),
    };
    let is_deferrable = candidate.rejection.is_some() && task.retry_may_wait();
    let deferral = if is_deferrable { ", but a guard that trips defers the retry unless it is overridden" } else { "" };
    let message = format!(
        "revision {} failed validation, so runs use revision {}. {}. {retry_hint}{deferral}; fix it or roll back",
        candidate.number, task.record.current, rejection.reason,
    );
    let obstacle = ObstacleKind::RevisionRejected.cleared_by(format!("quorate task rollback {name}"), message);
    Some(Obstacle { suggests_rollback: true, ..obstacle })
}

/// Returns the obstacle for a task whose files on the leader's disk wait for a reload.
fn unloaded_change(name: &TaskName, task: &Task, state: &State) -> Option<Obstacle> {
    let number = task.desired()?.number;
    (state.registry.pending_reload_behavior(name) == Some(PendingReloadBehavior::UseStoredRevision)).then(|| {
        let message =
            format!("{}. Runs use revision {number} until you reload that agent", unloaded_files_message(state));
        ObstacleKind::FilesWait.cleared_by(RELOAD_COMMAND, message)
    })
}

/// Holds a task until an operator chooses between its revision and the leader's configuration. `reason` completes the
/// sentence "the configuration files ...".
pub(super) fn hold_for_config_conflict(task: &TaskName, reason: &str, state: &mut State) {
    let (command, side_effect) = decision(task, state);
    let message = format!(
        "the configuration files on the leader, {}, {reason}. `{}` runs the task as shown by `quorate task show \
         {task}`. Otherwise, make sure that these files are up to date{side_effect}",
        state.settings.local_id,
        dismiss_command(task),
    );
    let hold = Hold { command, ..Hold::new(task, Reason::OutdatedFiles, message) };
    state.change_holds(task, &HoldChange::Place(hold));
}

/// Updates the suggested command in an `OutdatedFiles` hold, which can change after a failover or reload.
pub(super) fn refresh_hold_command(task: &TaskName, state: &mut State) {
    let has_stale_command =
        |hold: &Hold| hold.reason == Reason::OutdatedFiles && hold.command != decision(task, state).0;
    if state.registry.has(task) && state.tasks.view().task_holds(task).iter().any(has_stale_command) {
        hold_for_config_conflict(task, "differ from the revision, and it is unknown which is newer", state);
    }
}

/// Returns the command that resolves a task's hold in favor of this leader's configuration, and a sentence to append if
/// that discards the task's current definition.
fn decision(task: &TaskName, state: &State) -> (String, &'static str) {
    match state.registry.local_config().spec(task) {
        Some(_) if state.registry.needs_reload(task) => (RELOAD_COMMAND.to_owned(), ""),
        Some(_) => (format!("quorate task deploy {task}"), DEPLOY_EFFECT),
        None if state.registry.entry(task).is_file_defined() => (format!("quorate task delete {task}"), DELETE_EFFECT),
        None => (dismiss_command(task), ""),
    }
}
