//! Feeds the agents' configuration files into the task registry, and propagates registry changes to the registers and
//! the scheduler. The rules are in [`crate::roster`].

mod migration;
mod obstacles;
mod take_over;

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_cluster::collections::Collect as _;
use quorate_proto::identity::AgentRole;
use tracing::info;

use self::migration::UnconfirmedDefinition;
pub(super) use self::obstacles::unloaded_files_text;
use self::obstacles::{refresh_hold_command, update_obstacles};
pub(super) use self::take_over::{fail_over, finish_failover};
use super::context::{delete_task_records, wait_for_previous_run};
use super::recovery::Recovery;
use super::runs::Runs;
use super::state::State;
use super::{ChangeError, Mode, plans, renames};
use crate::cluster::member::MemberState;
use crate::cluster::settings::LeadershipMode;
use crate::cluster::{Feature, View};
use crate::definition::TaskSpec;
use crate::hold::{HoldChange, Reason};
use crate::records::REPORTERS;
use crate::records::tasks::{self, LegacyTask};
use crate::revision::{RevisionCause, RevisionOrigin};
use crate::rollout::RolloutBlocks;
use crate::roster::{
    Adoption, Agents, FilesReport, Leader, ModuleScans, Reconciler, RegistryChange, ReloadDiff, Reporters, Task,
};
use crate::rules::Rule;
use crate::task::TaskName;

/// The leader's view of the agents' configuration files and of the task storage format.
#[derive(Debug, Default)]
pub(super) struct Definitions {
    agents: Agents,
    reporters: Reporters,
    /// The latest report from each follower.
    reports: BTreeMap<String, FilesReport>,
    /// Whether the cluster stores revisions that contain the entire task definition.
    stores_full_revisions: bool,
    /// The tasks that are still stored in the format used before cluster version 7.
    legacy_tasks: BTreeMap<TaskName, LegacyTask>,
    /// The tasks in `legacy_tasks` that the previous leader may have defined differently.
    unconfirmed: BTreeMap<TaskName, UnconfirmedDefinition>,
}

/// Returns the ID that identifies this agent's data directory in a revision, and the agent's process generation.
pub fn own_process(view: &View) -> (String, u64) {
    let me = view.members.iter().find(|member| member.id == view.observer);
    me.map(|me| (quorate_proto::hex(&me.instance.0[..6]), me.generation)).unwrap_or_default()
}

/// Returns the agents that can become the leader, according to the leader's view.
fn agents(view: &View) -> Agents {
    let others = view.members.iter().filter(|it| it.voter && it.role == AgentRole::Agent && it.id != view.observer);
    let down = others.clone().filter(|it| matches!(it.state, MemberState::Down | MemberState::Left));
    let all = others.map(|it| &it.id).chain([&view.observer]).map(ToString::to_string).collect_set();
    Agents { leader: view.observer.to_string(), all, down: down.map(|it| it.id.to_string()).collect_set() }
}

/// Whether this agent runs tasks from its own configuration files instead of stored revisions. Without replication,
/// agents cannot agree on a revision, and `-once` and `-inspect` are meant to use the local files.
pub(super) fn uses_local_config(state: &State) -> bool {
    state.settings.mode != Mode::Daemon || state.settings.clustered && state.view.mode != LeadershipMode::Quorum
}

/// Returns the leader identity and timestamp for a registry change.
pub(super) fn leader(state: &State) -> Leader {
    let agents = state.term.definitions.agents.clone();
    let at = state.time.wall.timestamp();
    let (instance, _) = own_process(&state.view);
    let epoch = state.recorder.epoch().unwrap_or_default().0;
    let origin = RevisionOrigin { agent: agents.leader.clone(), instance, epoch, at, cause: RevisionCause::First };
    let may_store = state.view.version.allows(Feature::Revisions) || state.term.definitions.stores_full_revisions;
    Leader { agents, origin, stores_modules: may_store && !uses_local_config(state) }
}

/// Whether the cluster version allows this leader to store revisions that contain the entire task definition.
fn allows_full_revisions(state: &State) -> bool {
    state.view.version.allows(Feature::WholeRevisions) && !uses_local_config(state)
}

/// Handles a change in membership or cluster version. Pending changes may now wait for different agents, and from
/// version 7 each revision contains the entire task definition.
pub(super) fn handle_view(state: &mut State) {
    let agents = agents(&state.view);
    if state.term.definitions.agents != agents {
        state.term.definitions.reports.retain(|agent, _| agents.all.contains(agent));
        state.term.definitions.agents = agents;
        state.reconciler(&leader(state)).handle_agents_changed();
        migration::confirm_from_reports(state);
    }
    if !state.term.definitions.stores_full_revisions && allows_full_revisions(state) {
        state.term.definitions.stores_full_revisions = true;
        state.term.definitions.legacy_tasks.keys().for_each(|name| state.registry.mark_changed(name));
        migration::confirm_from_reports(state);
        store_reporters(state);
    }
}

/// Persists which agents have reported their configuration files. The register does not exist below cluster version 7.
fn store_reporters(state: &mut State) {
    if state.term.definitions.stores_full_revisions {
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
    let leader = leader(state);
    let known = &mut state.term.definitions;
    let last = known.reports.get(&report.agent).filter(|last| last.instance == report.instance);
    let is_follower = known.agents.all.contains(&report.agent) && report.agent != known.agents.leader;
    if !is_follower || last.is_some_and(|last| last.sequence > report.sequence) {
        return None;
    }
    let is_first = !known.reporters.knows(&report.agent);
    let has_changes =
        is_first || last.is_none_or(|last| last.tasks != report.tasks || last.unloaded != report.unloaded);
    known.reports.insert(report.agent.clone(), report.clone());
    migration::confirm_from_reports(state);
    if !leader.stores_modules {
        return None;
    }
    let reporters = &mut state.term.definitions.reporters;
    let reporters_before = reporters.clone();
    let role = reporters.record(&report.agent, &report.instance, report.sequence.0, &leader.agents);
    if has_changes {
        state.reconciler(&leader).record_report(report, role);
    }
    let waiting = Adoption::pending_tasks(&state.registry, &report.agent, &leader.agents);
    let difference = ReloadDiff { waiting, ..apply_registry_changes(None, runs, recovery, state) };
    if state.term.definitions.reporters != reporters_before {
        store_reporters(state);
    }
    Some(difference)
}

/// Applies the leader's reloaded configuration and returns the changed tasks. On error, nothing is changed.
pub(super) fn reload(
    specs: Vec<TaskSpec>,
    module_scans: ModuleScans,
    blocks: RolloutBlocks,
    runs: &mut Runs,
    recovery: &Recovery,
    state: &mut State,
) -> Result<ReloadDiff, ChangeError> {
    let leader = leader(state);
    let mut registry = state.registry.clone();
    let mut adoption = state.adoption.clone();
    Reconciler::new(&mut registry, &mut adoption, &leader).reload(specs, module_scans);
    if let Some(conflict) = state.shared_provider(registry.tasks().iter().rev()) {
        return Err(ChangeError::Invalid(conflict));
    }
    super::rollout::check_all(&registry.tasks())?;
    state.tasks.set_blocks(blocks);
    let before = std::mem::replace(&mut state.registry, registry);
    state.adoption = adoption;
    migration::confirm_by_reload(state);
    let still_deleted = state.registry.deleted_task_names();
    let waiting = Adoption::pending_tasks(&state.registry, &leader.agents.leader, &leader.agents);
    let mut difference = ReloadDiff { still_deleted, waiting, ..apply_registry_changes(None, runs, recovery, state) };
    // "Changed" would tell the caller that the task now runs the files in that directory.
    for task in difference.changed.extract_if(.., |task| state.registry.has_only_unused_directory(task, &before)) {
        difference.revisions.remove(&task);
    }
    if difference.is_empty() {
        // The order of the tasks may have changed.
        state.tasks.definitions().replace(state.registry.tasks(), state.time.moment());
        info!("configuration reloaded: no task changed");
    } else {
        let [added, changed, removed] =
            [&difference.added, &difference.changed, &difference.removed].map(|it| it.join(","));
        info!(added, changed, removed, "configuration reloaded");
    }
    if !difference.still_deleted.is_empty() {
        info!(
            tasks = difference.still_deleted.join(","),
            "tasks deleted through the API remain deleted although the configuration files define them"
        );
    }
    Ok(difference)
}

/// Persists the queued registry changes, passes them to the scheduler, and returns the affected tasks. Triggers added
/// and changed tasks, except `already_triggered`, for which the caller already has a run.
pub(super) fn apply_registry_changes(
    served: Option<&TaskName>,
    runs: &mut Runs,
    recovery: &Recovery,
    state: &mut State,
) -> ReloadDiff {
    let changes = state.registry.take_changes();
    let difference = diff_changes(&changes, state);
    // A task is considered new until a run reaches the plan stage, which a mistyped module prevents, for example.
    let is_unused = |it: &&RegistryChange| it.before.current().is_some_and(|current| current.needs_validation());
    let unused =
        changes.iter().filter(is_unused).map(|it| &it.name).filter(|it| difference.revisions.contains_key(*it));
    let new: Vec<TaskName> = difference.added.iter().chain(unused).cloned().collect();
    renames::detect_renames(&new, None, state);
    for task in &difference.removed {
        state.begin_removal(task);
    }
    if !difference.is_empty() {
        state.tasks.definitions().replace(state.registry.tasks(), state.time.moment());
    }
    let mut decided = Vec::new();
    for task in &difference.added {
        state.events.record_holds(task, &[], state.tasks.view().holds_of(task));
        runs.mark_task_deleted(task, state);
    }
    if !new.is_empty() {
        state.block_undecodable_tasks();
        renames::read_states(state);
    }
    for change @ RegistryChange { name, before } in &changes {
        update_obstacles(name, state);
        let now = state.registry.entry(name);
        handle_presence_change(change, runs, recovery, state);
        if before.desired().is_some() && difference.revisions.contains_key(name) {
            plans::handle_reload(name, state);
        }
        if now.ends_conflict_with_files(before, &state.term.definitions.agents.leader) {
            decided.push(name);
        }
        write(change, state);
        state.recorder.end_decision();
    }
    if !difference.is_empty() {
        let due = difference.added.iter().chain(&difference.changed).filter(|task| Some(*task) != served);
        state.trigger_changed(&due.collect::<Vec<_>>());
        state.update_watches();
        state.prepare_disabled();
    }
    for task in decided {
        state.change_holds(task, &HoldChange::Release(Reason::OutdatedFiles));
    }
    for change in &changes {
        refresh_hold_command(&change.name, state);
    }
    difference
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
    let was = TaskPresence::from_task(before);
    let is = TaskPresence::from_task(&state.registry.entry(name));
    if was == is {
        return;
    }
    state.term.callers.mark_stale(name);
    match (was, is) {
        (_, TaskPresence::Absent) => delete_task_records(name, runs, recovery, state),
        (TaskPresence::Absent, _) => wait_for_previous_run(name, recovery, state),
        (_, TaskPresence::Enabled) => state.expect_edited_state(name),
        (_, TaskPresence::Disabled) => {}
    }
}

/// Classifies tasks as added, changed or removed, omitting those that run as before. A change to an agent-local path or
/// secret changes a task without creating a revision.
fn diff_changes(changes: &[RegistryChange], state: &State) -> ReloadDiff {
    let mut difference = ReloadDiff::default();
    for RegistryChange { name, before } in changes {
        let (Some(is), Some(spec)) = (state.registry.revision(name), state.registry.task(name)) else {
            difference.removed.extend(before.desired().map(|_| name.clone()));
            continue;
        };
        let scheduled =
            state.tasks.view().spec(name).map(|it| TaskSpec { enabled: before.record.is_enabled(), ..it.clone() });
        match before.desired() {
            None => difference.added.push(name.clone()),
            Some(was) if was.number != is.number || scheduled != Some(spec) => difference.changed.push(name.clone()),
            Some(_) => continue,
        }
        difference.revisions.insert(name.clone(), is.number);
    }
    difference
}

/// Persists one task's change. The caller must update the scheduler.
pub(super) fn store(task: &TaskName, state: &mut State) {
    if let Some(change) = state.registry.take_change(task) {
        write(&change, state);
        update_obstacles(task, state);
    }
}

/// Writes a changed task to its registers, in the format that the cluster version supports.
fn write(RegistryChange { name, before }: &RegistryChange, state: &mut State) {
    state.is_snapshot_stale = true;
    if state.term.is_undecodable(name) || state.settings.mode != Mode::Daemon {
        return;
    }
    let mut task = Arc::unwrap_or_clone(state.registry.entry(name));
    if let Some(new) = task.latest().filter(|new| before.latest().is_none_or(|old| old.number != new.number)) {
        let revision = new.id().unwrap_or_else(|| new.digest().short());
        let cause = new.cause.as_str();
        info!(task = name.as_str(), %revision, number = new.number, cause, by = new.by, "new task revision created");
    }
    let is_incomplete = migration::is_incomplete(name, state);
    let leader = leader(state);
    let known = &mut state.term.definitions;
    let entries = if is_incomplete || !known.stores_full_revisions {
        let instance = (leader.stores_modules && !is_incomplete).then_some(leader.origin.instance.as_str());
        known.legacy_tasks.entry(name.clone()).or_default().write(name, &mut task, instance)
    } else if let Some(partial) = known.legacy_tasks.remove(name) {
        [partial.delete(name, &task), tasks::write(name, &Task::default(), &mut task, state.registry.stored_tasks())]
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
    super::applied::delete_inputs_if_module_changed(name, before, &task, state);
    state.registry.set_stored(name, task);
}
