//! Tells the roster about the files of the agents, and carries its changes to the registers and to the scheduler. The
//! rules are in [`crate::roster`].

mod migration;
mod obstacles;
mod take_over;

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_cluster::collections::Collect as _;
use quorate_proto::identity::AgentRole;
use tracing::info;

use self::migration::Unconfirmed;
pub(super) use self::obstacles::unloaded_files_text;
use self::obstacles::{renew_decision, show_obstacles};
pub(super) use self::take_over::{end_take_over, take_over};
use super::context::{forget, wait_for_former_run};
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
use crate::records::tasks::{self, PartialTask};
use crate::revision::{RevisionCause, RevisionOrigin};
use crate::rollout::Blocks;
use crate::roster::{
    Adoption, Agents, FilesReport, Leader, ModuleCopies, Reconciler, ReloadDiff, Reporters, RosterChange, Task,
};
use crate::rules::Rule;
use crate::task::TaskName;

/// What a leader knows about the files of the agents, and about the form in which tasks are stored.
#[derive(Debug, Default)]
pub(super) struct Definitions {
    agents: Agents,
    reporters: Reporters,
    /// The last report of each follower.
    reports: BTreeMap<String, FilesReport>,
    /// The cluster stores whole revisions.
    is_whole: bool,
    /// The tasks that are still stored as before cluster version 7.
    partial: BTreeMap<TaskName, PartialTask>,
    /// Those of them that the former leader may have defined differently.
    unconfirmed: BTreeMap<TaskName, Unconfirmed>,
}

/// The name of this agent's data directory in a revision, and the number of its process start.
pub fn own_process(view: &View) -> (String, u64) {
    let me = view.members.iter().find(|member| member.id == view.observer);
    me.map(|me| (quorate_proto::hex(&me.instance.0[..6]), me.generation)).unwrap_or_default()
}

/// The agents that can lead, as the leader with this view sees them.
fn agents(view: &View) -> Agents {
    let others = view.members.iter().filter(|it| it.voter && it.role == AgentRole::Agent && it.id != view.observer);
    let down = others.clone().filter(|it| matches!(it.state, MemberState::Down | MemberState::Left));
    let all = others.map(|it| &it.id).chain([&view.observer]).map(ToString::to_string).collect_set();
    Agents { leader: view.observer.to_string(), all, down: down.map(|it| it.id.to_string()).collect_set() }
}

/// Whether this agent runs its own files in place of stored revisions. Agents that replicate nothing cannot agree on a
/// revision, and `-once` and `-inspect` are about the files.
pub(super) fn runs_own_files(state: &State) -> bool {
    state.settings.mode != Mode::Daemon || state.settings.clustered && state.view.mode != LeadershipMode::Quorum
}

/// Describes this leader and the present time, for a change of the roster.
pub(super) fn leader(state: &State) -> Leader {
    let agents = state.leading.definitions.agents.clone();
    let at = state.time.wall.timestamp();
    let (instance, _) = own_process(&state.view);
    let epoch = state.recorder.epoch().unwrap_or_default().0;
    let origin = RevisionOrigin { agent: agents.leader.clone(), instance, epoch, at, cause: RevisionCause::First };
    let may_store = state.view.version.allows(Feature::Revisions) || state.leading.definitions.is_whole;
    Leader { agents, origin, stores_modules: may_store && !runs_own_files(state) }
}

/// Whether the cluster version lets this leader store whole revisions.
fn allows_whole(state: &State) -> bool {
    state.view.version.allows(Feature::WholeRevisions) && !runs_own_files(state)
}

/// Follows a change of the members or of the cluster version: offers may wait for other agents now, and at version 7
/// the tasks are stored whole.
pub(super) fn handle_view(state: &mut State) {
    let agents = agents(&state.view);
    if state.leading.definitions.agents != agents {
        state.leading.definitions.reports.retain(|agent, _| agents.all.contains(agent));
        state.leading.definitions.agents = agents;
        state.reconciler(&leader(state)).note_agents();
        migration::confirm_from_reports(state);
    }
    if !state.leading.definitions.is_whole && allows_whole(state) {
        state.leading.definitions.is_whole = true;
        state.leading.definitions.partial.keys().for_each(|name| state.roster.touch(name));
        migration::confirm_from_reports(state);
        store_reporters(state);
    }
}

/// Writes which agents have reported their files. Below cluster version 7 there is no register for that.
fn store_reporters(state: &mut State) {
    if state.leading.definitions.is_whole {
        state.recorder.write([REPORTERS.put("", &state.leading.definitions.reporters)]);
    }
}

/// Takes a follower's report of its files. Returns the tasks that have changed by it, and those whose files wait.
/// `None`: that agent cannot lead, a later report has overtaken this one, or only the leader's files count.
pub(super) fn handle_report(
    report: &FilesReport,
    runs: &mut Runs,
    recovery: &Recovery,
    state: &mut State,
) -> Option<ReloadDiff> {
    let leader = leader(state);
    let known = &mut state.leading.definitions;
    let last = known.reports.get(&report.agent).filter(|last| last.instance == report.instance);
    let is_follower = known.agents.all.contains(&report.agent) && report.agent != known.agents.leader;
    if !is_follower || last.is_some_and(|last| last.sequence > report.sequence) {
        return None;
    }
    let is_first = !known.reporters.knows(&report.agent);
    let has_news = is_first || last.is_none_or(|last| last.tasks != report.tasks || last.unloaded != report.unloaded);
    known.reports.insert(report.agent.clone(), report.clone());
    migration::confirm_from_reports(state);
    if !leader.stores_modules {
        return None;
    }
    let reporters = &mut state.leading.definitions.reporters;
    let reporters_before = reporters.clone();
    let standing = reporters.record(&report.agent, &report.instance, report.sequence.0, &leader.agents);
    if has_news {
        state.reconciler(&leader).note_report(report, standing);
    }
    let waiting = Adoption::waiting(&state.roster, &report.agent, &leader.agents);
    let difference = ReloadDiff { waiting, ..apply_roster_changes(None, runs, recovery, state) };
    if state.leading.definitions.reporters != reporters_before {
        store_reporters(state);
    }
    Some(difference)
}

/// Applies the leader's reloaded configuration, and returns the tasks that have changed. After an error nothing has.
pub(super) fn reload(
    specs: Vec<TaskSpec>,
    copies: ModuleCopies,
    blocks: Blocks,
    runs: &mut Runs,
    recovery: &Recovery,
    state: &mut State,
) -> Result<ReloadDiff, ChangeError> {
    let leader = leader(state);
    let mut roster = state.roster.clone();
    let mut adoption = state.adoption.clone();
    Reconciler::new(&mut roster, &mut adoption, &leader).reload(specs, copies);
    if let Some(conflict) = state.shared_provider(roster.tasks().iter().rev()) {
        return Err(ChangeError::Invalid(conflict));
    }
    super::rollout::check_all(&roster.tasks())?;
    state.tasks.set_blocks(blocks);
    let before = std::mem::replace(&mut state.roster, roster);
    state.adoption = adoption;
    migration::confirm_by_reload(state);
    let still_deleted = state.roster.deleted();
    let waiting = Adoption::waiting(&state.roster, &leader.agents.leader, &leader.agents);
    let mut difference = ReloadDiff { still_deleted, waiting, ..apply_roster_changes(None, runs, recovery, state) };
    // "Changed" would tell the caller that the task now runs the files in that directory.
    for task in difference.changed.extract_if(.., |task| state.roster.has_only_unused_directory(task, &before)) {
        difference.revisions.remove(&task);
    }
    if difference.is_empty() {
        // The order of the tasks may have changed.
        state.tasks.definitions().replace(state.roster.tasks(), state.time.moment());
        info!("configuration reloaded: no task changed");
    } else {
        let [added, changed, removed] =
            [&difference.added, &difference.changed, &difference.removed].map(|it| it.join(","));
        info!(added, changed, removed, "configuration reloaded");
    }
    if !difference.still_deleted.is_empty() {
        info!(
            tasks = difference.still_deleted.join(","),
            "the files define tasks that the API deleted: they stay deleted"
        );
    }
    Ok(difference)
}

/// Writes the queued changes of the roster, gives them to the scheduler, and returns which tasks they concern. Added and
/// changed tasks get a run, except `served`, for which the caller has one.
pub(super) fn apply_roster_changes(
    served: Option<&TaskName>,
    runs: &mut Runs,
    recovery: &Recovery,
    state: &mut State,
) -> ReloadDiff {
    let changes = state.roster.take_changes();
    let difference = compare(&changes, state);
    // A task is still new while no run has got as far as a plan, as after a mistyped module.
    let is_unused = |it: &&RosterChange| it.before.current().is_some_and(|current| current.is_draft());
    let unused =
        changes.iter().filter(is_unused).map(|it| &it.name).filter(|it| difference.revisions.contains_key(*it));
    let new: Vec<TaskName> = difference.added.iter().chain(unused).cloned().collect();
    renames::note_added(&new, None, state);
    for task in &difference.removed {
        state.begin_removal(task);
    }
    if !difference.is_empty() {
        state.tasks.definitions().replace(state.roster.tasks(), state.time.moment());
    }
    let mut decided = Vec::new();
    for task in &difference.added {
        state.events.note_holds(task, &[], state.tasks.view().holds_of(task));
        runs.disown(task, state);
    }
    if !new.is_empty() {
        state.stop_undecodable();
        renames::read_states(state);
    }
    for change @ RosterChange { name, before } in &changes {
        show_obstacles(name, state);
        let now = state.roster.entry(name);
        follow_presence(change, runs, recovery, state);
        if before.wanted().is_some() && difference.revisions.contains_key(name) {
            plans::handle_reload(name, state);
        }
        if now.ends_conflict_with_files(before, &state.leading.definitions.agents.leader) {
            decided.push(name);
        }
        write(change, state);
        state.recorder.end_decision();
    }
    if !difference.is_empty() {
        let due = difference.added.iter().chain(&difference.changed).filter(|task| Some(*task) != served);
        state.trigger_changed(&due.collect::<Vec<_>>());
        state.watch();
        state.prepare_disabled();
    }
    for task in decided {
        state.change_holds(task, &HoldChange::Release(Reason::OutdatedFiles));
    }
    for change in &changes {
        renew_decision(&change.name, state);
    }
    difference
}

/// Whether a task exists, and whether it runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TaskPresence {
    Absent,
    Disabled,
    Enabled,
}

impl TaskPresence {
    fn of(task: &Task) -> Self {
        match task.wanted() {
            None => Self::Absent,
            Some(_) if task.record.is_enabled() => Self::Enabled,
            Some(_) => Self::Disabled,
        }
    }
}

/// Updates the leader's memory of a task that this change has created, removed, enabled or disabled.
fn follow_presence(
    RosterChange { name, before }: &RosterChange,
    runs: &mut Runs,
    recovery: &Recovery,
    state: &mut State,
) {
    let was = TaskPresence::of(before);
    let is = TaskPresence::of(&state.roster.entry(name));
    if was == is {
        return;
    }
    state.leading.callers.outdate(name);
    match (was, is) {
        (_, TaskPresence::Absent) => forget(name, runs, recovery, state),
        (TaskPresence::Absent, _) => wait_for_former_run(name, recovery, state),
        (_, TaskPresence::Enabled) => state.expect_edited_state(name),
        (_, TaskPresence::Disabled) => {}
    }
}

/// Sorts the changed tasks into added, changed and removed ones, and leaves out those that run as before. A path or a
/// secret of this agent changes a task without a new revision.
fn compare(changes: &[RosterChange], state: &State) -> ReloadDiff {
    let mut difference = ReloadDiff::default();
    for RosterChange { name, before } in changes {
        let (Some(is), Some(spec)) = (state.roster.revision(name), state.roster.task(name)) else {
            difference.removed.extend(before.wanted().map(|_| name.clone()));
            continue;
        };
        let scheduled =
            state.tasks.view().spec(name).map(|it| TaskSpec { enabled: before.record.is_enabled(), ..it.clone() });
        match before.wanted() {
            None => difference.added.push(name.clone()),
            Some(was) if was.number != is.number || scheduled != Some(spec) => difference.changed.push(name.clone()),
            Some(_) => continue,
        }
        difference.revisions.insert(name.clone(), is.number);
    }
    difference
}

/// Writes the change of one task, about which the caller tells the scheduler itself.
pub(super) fn store(task: &TaskName, state: &mut State) {
    if let Some(change) = state.roster.take_change(task) {
        write(&change, state);
        show_obstacles(task, state);
    }
}

/// Writes a changed task to its registers, in the form that the cluster version allows.
fn write(RosterChange { name, before }: &RosterChange, state: &mut State) {
    state.is_outdated = true;
    if state.leading.is_undecodable(name) || state.settings.mode != Mode::Daemon {
        return;
    }
    let mut task = Arc::unwrap_or_clone(state.roster.entry(name));
    if let Some(new) = task.newest().filter(|new| before.newest().is_none_or(|old| old.number != new.number)) {
        let revision = new.id().unwrap_or_else(|| new.digest().short());
        let cause = new.cause.as_str();
        info!(task = name.as_str(), %revision, number = new.number, cause, by = new.by, "the task has a new revision");
    }
    let is_incomplete = migration::is_incomplete(name, state);
    let leader = leader(state);
    let known = &mut state.leading.definitions;
    let entries = if is_incomplete || !known.is_whole {
        let instance = (leader.stores_modules && !is_incomplete).then_some(leader.origin.instance.as_str());
        known.partial.entry(name.clone()).or_default().write(name, &mut task, instance)
    } else if let Some(partial) = known.partial.remove(name) {
        [partial.delete(name, &task), tasks::write(name, &Task::default(), &mut task, state.roster.stored())].concat()
    } else if task == **before {
        Vec::new()
    } else {
        tasks::write(name, before, &mut task, state.roster.stored())
    };
    let is_candidate = task.wanted() != task.current();
    if !is_candidate || state.settings.rules.keep(Rule::CandidateIsStored) {
        state.recorder.write(entries);
    }
    super::applied::forget_if_replaced(name, before, &task, state);
    state.roster.set_stored(name, task);
}
