//! Feeds the agents' configuration files into the task registry, and propagates registry changes to the registers and
//! the scheduler. The rules are in [`crate::registry`].
//!
//! [`revisions`] selects the revision of each run, [`deployments`] decides whether a planned revision is stored, and
//! [`rollout`] restores chains and targets after a failover.

pub(super) mod commits;
pub(super) mod deployment_queue;
pub(super) mod deployments;
pub(super) mod desired;
mod failover;
mod first_init;
mod obstacles;
pub(super) mod retries;
pub(super) mod revisions;
pub(super) mod rollout;

use std::sync::Arc;

use quorate_cluster::collections::Collect as _;
use quorate_proto::MemberId;
use quorate_proto::identity::AgentRole;
use tracing::{info, warn};

pub(super) use self::failover::{fail_over, finish_failover};
pub(super) use self::obstacles::unloaded_files_message;
use self::obstacles::{refresh_hold_command, update_obstacles};
use super::leadership_term::recovery::Recovery;
use super::requests::context::{delete_task_records, wait_for_previous_run};
use super::runs::{Runs, applied, plans};
use super::state::State;
use super::workspaces::{renames, task_removal};
use super::{ChangeError, Mode, ReloadedFiles};
use crate::cluster::View;
use crate::cluster::member::MemberState;
use crate::cluster::settings::LeadershipMode;
use crate::cluster::version::Feature;
use crate::definition::TaskSpec;
use crate::hold::{HoldChange, Reason};
use crate::records::REPORTERS;
use crate::records::tasks;
use crate::registry::{Adoption, Agents, FilesReport, LeaderInfo, Reconciler, RegistryChange, ReloadDiff, Task};
use crate::revision::{RevisionCause, RevisionOrigin};
use crate::rules::Rule;
use crate::task::TaskName;

/// Returns the ID that identifies this agent's data directory in a revision, and the agent's process generation.
pub fn local_process(view: &View) -> (String, u64) {
    let local_member = view.members.iter().find(|member| member.id == view.observer);
    local_member.map_or_default(|member| (quorate_proto::hex(&member.instance.0[..6]), member.generation))
}

/// Returns the agents that can become the leader, according to the leader's view.
fn agents(view: &View) -> Agents {
    let peers = view.members.iter().filter(|it| it.voter && it.role == AgentRole::Agent && it.id != view.observer);
    let down = peers.clone().filter(|it| matches!(it.state, MemberState::Down | MemberState::Left));
    let all = peers.map(|it| &it.id).chain([&view.observer]).map(ToString::to_string).collect_set();
    Agents { leader: view.observer.to_string(), all, down: down.map(|it| it.id.to_string()).collect_set() }
}

/// Whether this agent runs tasks from its own configuration files instead of stored revisions. Without replication,
/// agents cannot agree on a revision, and `-once` and `-inspect` are meant to use the local files.
pub(super) fn uses_local_config(state: &State) -> bool {
    state.settings.mode != Mode::Daemon || state.settings.clustered && state.view.mode != LeadershipMode::Quorum
}

/// Returns the leader identity and timestamp for a registry change.
pub(super) fn leader_info(state: &State) -> LeaderInfo {
    let agents = state.term.definitions.agents.clone();
    let at = state.time.wall.as_second();
    let (instance, _) = local_process(&state.view);
    let epoch = state.recorder.epoch().unwrap_or_default().0;
    let origin = RevisionOrigin { agent: agents.leader.clone(), instance, epoch, at, cause: RevisionCause::First };
    LeaderInfo { agents, origin, stores_modules: !uses_local_config(state), reader_version: state.view.version.number }
}

/// Handles a change in membership or cluster version. Pending changes may now wait for different agents, or no longer
/// for the version.
pub(super) fn handle_view(state: &mut State) {
    let agents = agents(&state.view);
    if state.term.definitions.agents != agents {
        state.term.definitions.agents = agents;
        state.reconciler(&leader_info(state)).handle_agents_changed();
        compare_addresses(state);
    }
    let definitions = &mut state.term.definitions;
    if definitions.cluster_version < state.view.version.number {
        definitions.cluster_version = state.view.version.number;
        state.reconciler(&leader_info(state)).handle_version_raised();
        compare_addresses(state);
    }
}

/// Whether the cluster keeps agents from running a task with a provider address that it has left.
fn retires_addresses(state: &State) -> bool {
    !uses_local_config(state) && state.view.version.allows(Feature::RetiredAddresses)
}

/// Compares the provider addresses of the voters, after one of them or its addresses changed.
fn compare_addresses(state: &mut State) {
    if retires_addresses(state) {
        let mut shared = state.term.definitions.reporters.shared_addresses.clone();
        state.reconciler(&leader_info(state)).compare_addresses(&mut shared);
        if shared != state.term.definitions.reporters.shared_addresses {
            state.term.definitions.reporters.shared_addresses = shared;
            store_reporters(state);
        }
    }
}

/// Records that an apply of a task succeeded with the provider addresses of `agent`.
pub(super) fn record_addresses_used(task: &TaskName, agent: &MemberId, state: &mut State) {
    if retires_addresses(state) {
        let leader = leader_info(state);
        let shared = &state.term.definitions.reporters.shared_addresses;
        let mut reconciler = Reconciler::new(&mut state.registry, &mut state.adoption, &leader);
        reconciler.record_addresses_used(task, agent.as_str(), shared);
    }
}

/// Persists what the leader has learned from the agents' files.
fn store_reporters(state: &mut State) {
    if !uses_local_config(state) {
        state.recorder.write([REPORTERS.put("", &state.term.definitions.reporters)]);
    }
}

/// Handles a follower's configuration report. Returns the tasks that it changed and those with pending changes.
///
/// Returns `None` if the agent cannot become the leader, the report is stale, or only the leader's configuration is
/// used.
pub(super) fn handle_report(
    report: &FilesReport,
    runs: &mut Runs,
    recovery: &Recovery,
    state: &mut State,
) -> Option<ReloadDiff> {
    let leader = leader_info(state);
    let last_report = state.adoption.report(&report.agent);
    let is_follower = leader.agents.all.contains(&report.agent) && report.agent != leader.agents.leader;
    let is_stale = last_report.is_some_and(|it| it.instance == report.instance && it.sequence > report.sequence);
    if !is_follower || is_stale || !leader.stores_modules {
        return None;
    }
    let has_new_addresses = last_report.is_none_or(|it| it.addresses != report.addresses);
    state.reconciler(&leader).record_report(report.clone());
    if has_new_addresses {
        compare_addresses(state);
    }
    let waiting = state.adoption.pending_tasks(&report.agent, &state.registry, &leader);
    Some(ReloadDiff { waiting, ..apply_registry_changes(None, runs, recovery, state) })
}

/// Applies the leader's reloaded configuration and returns the changed tasks. On error, nothing is changed.
pub(super) fn reload(
    ReloadedFiles { specs, module_scans, blocks, machine }: ReloadedFiles,
    runs: &mut Runs,
    recovery: &Recovery,
    state: &mut State,
) -> Result<ReloadDiff, ChangeError> {
    let leader = leader_info(state);
    let mut registry = state.registry.clone();
    let mut adoption = state.adoption.clone();
    let mut reconciler = Reconciler::new(&mut registry, &mut adoption, &leader);
    reconciler.load_providers(machine);
    let unapplied = reconciler.reload(specs, module_scans, |task| state.tasks.view().may_keep_instances(task));
    let specs = registry.tasks();
    if let Some(conflict) = registry.local_config().machine().conflict(specs.iter().rev()) {
        return Err(ChangeError::Invalid(conflict));
    }
    rollout::check_all(&specs)?;
    state.tasks.set_rollout_blocks(blocks);
    let old_registry = std::mem::replace(&mut state.registry, registry);
    state.adoption = adoption;
    let still_deleted = state.registry.deleted_task_names();
    compare_addresses(state);
    let waiting = state.adoption.pending_tasks(&leader.agents.leader, &state.registry, &leader);
    let mut diff =
        ReloadDiff { still_deleted, unapplied, waiting, ..apply_registry_changes(None, runs, recovery, state) };
    for task in state.registry.names() {
        let is_held = state.tasks.view().task_holds(&task).iter().any(|hold| hold.reason == Reason::OutdatedFiles);
        let is_current = |registry| Adoption::has_current_files(registry, &task);
        if is_held && old_registry.has(&task) && is_current(&state.registry) && !is_current(&old_registry) {
            state.change_holds(&task, &HoldChange::Release(Reason::OutdatedFiles));
        }
    }
    diff.needs_provider = state.registry.tasks_awaiting_blocks();
    for (task, blocks) in &diff.needs_provider {
        warn!(task = task.as_str(), "the task's configuration waits for the `terraform_provider` blocks {blocks:?}");
    }
    // A deployed task gets no revision from the files, but its runs use a new block, as they would after a restart.
    let mut redirected = state.registry.tasks_with_new_block(&old_registry);
    redirected.retain(|task| !diff.revisions.contains_key(task));
    state.trigger_changed(&redirected.iter().collect::<Vec<_>>());
    // "Changed" would tell the caller that the task now runs the files in that directory.
    for task in diff.changed.extract_if(.., |task| state.registry.only_unused_directory_changed(task, &old_registry)) {
        diff.revisions.remove(&task);
    }
    diff.changed.extend(redirected);
    // The order of the tasks may have changed.
    state.tasks.definitions().replace(state.registry.tasks(), state.time.moment());
    state.replace_watches();
    if diff.is_empty() {
        info!("configuration reloaded: no task changed");
    } else {
        let [added, changed, removed] = [&diff.added, &diff.changed, &diff.removed].map(|it| it.join(","));
        info!(added, changed, removed, "configuration reloaded");
    }
    if !diff.still_deleted.is_empty() {
        info!(
            tasks = diff.still_deleted.join(","),
            "tasks deleted through the API remain deleted although the configuration files define them"
        );
    }
    Ok(diff)
}

/// Persists the queued registry changes, passes them to the scheduler, and returns the affected tasks. Triggers added
/// and changed tasks, except `already_triggered`, for which the caller already has a run.
pub(super) fn apply_registry_changes(
    already_triggered: Option<&TaskName>,
    runs: &mut Runs,
    recovery: &Recovery,
    state: &mut State,
) -> ReloadDiff {
    let changes = state.registry.take_changes();
    let diff = diff_changes(&changes, state);
    // A task is considered new until a run reaches the plan stage, which a mistyped module prevents, for example.
    let is_unvalidated = |it: &&RegistryChange| it.before.current().is_some_and(|current| current.needs_validation());
    let unvalidated =
        changes.iter().filter(is_unvalidated).map(|it| &it.name).filter(|it| diff.revisions.contains_key(*it));
    let new_tasks: Vec<TaskName> = diff.added.iter().chain(unvalidated).cloned().collect();
    renames::detect_renames(&new_tasks, None, state);
    for task in &diff.removed {
        applied::keep_for_return(task, state);
        task_removal::begin(task, state);
    }
    if !diff.is_empty() {
        update_scheduler(&changes, state);
    }
    let mut resolved_tasks = Vec::new();
    for task in &diff.added {
        state.events.record_holds(task, &[], state.tasks.view().task_holds(task));
        runs.mark_task_deleted(task, state);
    }
    if !new_tasks.is_empty() {
        state.block_undecodable_tasks();
        renames::read_states(state);
    }
    for change @ RegistryChange { name, before } in &changes {
        update_obstacles(name, state);
        let after = state.registry.entry(name);
        handle_presence_change(change, runs, recovery, state);
        if before.desired().is_some() && diff.revisions.contains_key(name) {
            plans::handle_reload(name, state);
        }
        if after.resolves_file_conflict(before) {
            resolved_tasks.push(name);
        }
        write(change, state);
        commits::drop_if_unused(change, state);
        state.recorder.end_decision();
    }
    if !diff.is_empty() {
        let due_tasks = diff.added.iter().chain(&diff.changed).filter(|task| Some(*task) != already_triggered);
        state.trigger_changed(&due_tasks.collect::<Vec<_>>());
        state.update_watches();
        state.prepare_disabled(changes.iter().map(|change| &change.name));
    }
    for task in resolved_tasks {
        state.change_holds(task, &HoldChange::Release(Reason::OutdatedFiles));
    }
    for change in &changes {
        refresh_hold_command(&change.name, state);
    }
    diff
}

/// Passes changed definitions to the scheduler. The other tasks are visited only if their order may have changed.
fn update_scheduler(changes: &[RegistryChange], state: &mut State) {
    let now = state.time.moment();
    if changes.iter().all(|change| state.registry.preserves_order(change)) {
        state.tasks.definitions().update(changes.iter().filter_map(|change| state.registry.task(&change.name)), now);
    } else {
        state.tasks.definitions().replace(state.registry.tasks(), now);
    }
}

/// Whether a task exists and is enabled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TaskPresence {
    Absent,
    Disabled,
    Enabled,
}

impl TaskPresence {
    fn from_task(task: &Task) -> Self {
        match task.desired() {
            None => Self::Absent,
            Some(_) if task.record.is_enabled() => Self::Enabled,
            Some(_) => Self::Disabled,
        }
    }
}

/// Updates the leader's in-memory state for a task that this change created, removed, enabled or disabled.
fn handle_presence_change(
    RegistryChange { name, before }: &RegistryChange,
    runs: &mut Runs,
    recovery: &Recovery,
    state: &mut State,
) {
    let old_presence = TaskPresence::from_task(before);
    let new_presence = TaskPresence::from_task(&state.registry.entry(name));
    if old_presence == new_presence {
        return;
    }
    state.term.callers.mark_stale(name);
    match (old_presence, new_presence) {
        (_, TaskPresence::Absent) => delete_task_records(name, runs, recovery, state),
        (TaskPresence::Absent, _) => {
            applied::restore_after_return(name, before, state);
            wait_for_previous_run(name, recovery, state);
        }
        (_, TaskPresence::Enabled) => applied::assume_state_edited(name, state),
        (_, TaskPresence::Disabled) => {}
    }
}

/// Classifies tasks as added, changed or removed, omitting those that run as before. A change to an agent-local path or
/// secret changes a task without creating a revision.
fn diff_changes(changes: &[RegistryChange], state: &State) -> ReloadDiff {
    let mut diff = ReloadDiff::default();
    for RegistryChange { name, before } in changes {
        let (Some(new_revision), Some(spec)) = (state.registry.revision(name), state.registry.task(name)) else {
            diff.removed.extend(before.desired().map(|_| name.clone()));
            continue;
        };
        let scheduled_spec =
            state.tasks.view().spec(name).map(|it| TaskSpec { enabled: before.record.is_enabled(), ..it.clone() });
        match before.desired() {
            None => diff.added.push(name.clone()),
            Some(old_revision) if old_revision.number != new_revision.number || scheduled_spec != Some(spec) => {
                diff.changed.push(name.clone());
            }
            Some(_) => continue,
        }
        diff.revisions.insert(name.clone(), new_revision.number);
    }
    diff
}

/// Persists one task's change. The caller must update the scheduler.
pub(super) fn store(task: &TaskName, state: &mut State) {
    if let Some(change) = state.registry.take_change(task) {
        write(&change, state);
        commits::drop_if_unused(&change, state);
        update_obstacles(task, state);
    }
}

/// Writes a changed task to its registers.
fn write(RegistryChange { name, before }: &RegistryChange, state: &mut State) {
    state.is_snapshot_stale = true;
    if state.term.is_undecodable(name) || state.settings.mode != Mode::Daemon {
        return;
    }
    let mut task = Arc::unwrap_or_clone(state.registry.entry(name));
    if let Some(new) = task.latest().filter(|new| before.latest().is_none_or(|old| old.number != new.number)) {
        let revision = new.id().unwrap_or_else(|| new.digest().short());
        let cause = new.cause.as_str();
        info!(task = name.as_str(), %revision, number = new.number, cause, by = new.author, "new task revision created");
    }
    let is_defined_elsewhere = state.registry.is_known(name) && !state.registry.has(name);
    let stays_local = uses_local_config(state) || is_defined_elsewhere;
    let local_tasks = &mut state.term.definitions.local_tasks;
    let entries = if stays_local {
        local_tasks.entry(name.clone()).or_default().write(name, &mut task).into_iter().collect()
    } else if let Some(local_task) = local_tasks.remove(name) {
        [local_task.delete(name, &task), tasks::write(name, &Task::default(), &mut task, state.registry.stored_tasks())]
            .concat()
    } else if task == **before {
        Vec::new()
    } else {
        tasks::write(name, before, &mut task, state.registry.stored_tasks())
    };
    let is_candidate = task.desired() != task.current();
    if !is_candidate || state.settings.rules.is_enabled(Rule::CandidateIsStored) {
        state.recorder.write(entries);
    }
    applied::delete_inputs_if_module_changed(name, before, &task, state);
    state.registry.set_stored(name, task);
}
