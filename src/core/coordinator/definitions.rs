//! Tells the roster about the files of the agents, and carries its changes to the registers and to the scheduler. The
//! rules are in [`crate::roster`].

use std::collections::BTreeMap;
use std::sync::Arc;

use chrono::DateTime;
use quorate_proto::identity::AgentRole;
use tracing::{error, info, warn};

use super::context::{forget, wait_for_former_run};
use super::recovery::Recovery;
use super::runs::Runs;
use super::state::State;
use super::{ChangeError, Mode, plans, renames};
use crate::cluster::member::MemberState;
use crate::cluster::settings::LeadershipMode;
use crate::cluster::{Feature, View};
use crate::hold::{self, Hold, Reason, dismiss_command};
use crate::records::tasks::{self, PartialTask, StoredTasks};
use crate::records::{REPORTERS, REVISION_CONTENT};
use crate::revision::{Cause, Origin};
use crate::rollout::Blocks;
use crate::roster::{Agents, Change, Difference, Leader, ModuleCopies, Report, Reporters, Standing, Task};
use crate::rules::Rule;
use crate::task::{ObstacleKind, TaskName, TaskSpec};

/// What a leader knows about the files of the agents, and about the form in which tasks are stored.
#[derive(Debug, Default)]
pub(super) struct Definitions {
    agents: Agents,
    reporters: Reporters,
    /// The last report of each follower.
    reports: BTreeMap<String, Report>,
    /// The cluster stores whole revisions.
    is_whole: bool,
    /// The tasks that are still stored as before cluster version 7.
    partial: BTreeMap<TaskName, PartialTask>,
}

/// The name of this agent's data directory in a revision, and the number of its process start.
pub fn own_process(view: &View) -> (String, u64) {
    let me = view.members.iter().find(|member| member.id == view.observer);
    me.map(|me| (quorate_proto::hex(&me.instance.0[..6]), me.generation)).unwrap_or_default()
}

fn agents(view: &View) -> Agents {
    let others = view.members.iter().filter(|it| it.voter && it.role == AgentRole::Agent && it.id != view.observer);
    let down = others.clone().filter(|it| matches!(it.state, MemberState::Down | MemberState::Left));
    let all = others.map(|it| &it.id).chain([&view.observer]).map(ToString::to_string).collect();
    Agents { leader: view.observer.to_string(), all, down: down.map(|it| it.id.to_string()).collect() }
}

/// Agents that replicate nothing cannot agree on a revision, and `-once` and `-inspect` are about the files.
pub(super) fn runs_own_files(state: &State) -> bool {
    state.settings.mode != Mode::Daemon || state.settings.clustered && state.view.mode != LeadershipMode::Quorum
}

pub(super) fn leader(state: &State) -> Leader {
    let (agents, at) = (state.leading.definitions.agents.clone(), state.time.wall.timestamp());
    let (instance, epoch) = (own_process(&state.view).0, state.recorder.epoch().unwrap_or_default().0);
    let origin = Origin { agent: agents.leader.clone(), instance, epoch, at, cause: Cause::First };
    let may_store = state.view.version.allows(Feature::Revisions) || state.leading.definitions.is_whole;
    Leader { agents, origin, stores_modules: may_store && !runs_own_files(state) }
}

/// A new leader compares its files with the stored tasks. The scheduler gets the tasks from before and after that, so
/// that [`apply_roster_changes`] finds the history of a removed one.
pub(super) fn take_over(mut stored: StoredTasks, copies: ModuleCopies, state: &mut State) {
    if runs_own_files(state) {
        stored.forget_revisions();
    }
    let earlier = state.roster.clone();
    state.roster = stored.roster(&earlier);
    state.roster.set_copies(copies);
    let (before, StoredTasks { partial, reporters, .. }) = (state.roster.clone(), stored);
    let lacking = partial.iter().filter(|(name, task)| task.lacks_variables(name, before.own()));
    for (name, _) in lacking {
        state.leading.entry(name).undecodable = Some(REVISION_CONTENT.register.key(name));
    }
    // Earlier releases did not note their restores. Each restore pauses the cluster.
    let is_first = reporters.is_empty();
    let is_restored =
        reporters.restored != state.view.restored.0 && (!is_first || state.leading.pause.current().is_some());
    let is_whole = !is_first || allows_whole(state);
    let reporters = if is_restored { Reporters::default() } else { reporters };
    state.leading.definitions =
        Definitions { agents: agents(&state.view), reporters, is_whole, partial, ..Definitions::default() };
    state.leading.definitions.reporters.restored = state.view.restored.0;
    let (leader, (instance, generation)) = (leader(state), own_process(&state.view));
    let standing =
        state.leading.definitions.reporters.note(&leader.agents.leader, &instance, generation, &leader.agents);
    for name in before.names() {
        let (own, partial) = (before.own(), state.leading.definitions.partial.get(&name));
        let is_doubtful = partial.map(|task| task.is_doubtful(&name, own, &instance));
        let is_outdated =
            partial.is_some_and(|task| task.is_outdated(&name, own, &own.files(&name, &before.entry(&name))));
        let mut is_undecided = false;
        if is_first || state.leading.is_undecodable(&name) || is_restored && before.entry(&name).is_empty() {
            state.roster.note_first(&name, &leader);
        }
        if is_restored || is_outdated && leader.agents.all.len() > 1 {
            is_undecided = !state.roster.start_from_own(&name, &leader) && is_restored && state.roster.has(&name);
        }
        if !state.leading.is_undecodable(&name) {
            state.roster.note_own(&name, if is_doubtful.is_some() { Standing::NewMachine } else { standing }, &leader);
        }
        if is_undecided && state.settings.rules.keep(Rule::RestoreComparesFiles) {
            hold_for_decision(&name, "differ from the restored revision, and either may be the newer one", state);
        } else if is_restored
            && before.entry(&name).is_empty()
            && state.settings.keeps_states
            && own.spec(&name).is_some_and(|spec| spec.module().is_some())
        {
            let why = "have this task and the snapshot does not, so a run may create its resources a second time";
            hold_for_decision(&name, why, state);
        } else if is_doubtful == Some(true) && state.roster.revision(&name) == before.revision(&name) {
            hold_for_decision(&name, "have another `condition` or `module_input` than its last runs", state);
        } else if is_doubtful == Some(false) && state.roster.has(&name) {
            state.change_holds(&name, &hold::Change::Release(Reason::OutdatedFiles));
        }
        if is_doubtful.is_some() {
            state.roster.touch(&name);
        }
    }
    for (_, key) in state.leading.undecodable() {
        warn!(key, "a record of a task cannot be read; a newer version may have written it");
    }
    let mut specs = state.roster.tasks();
    // The tasks of the API come last, and had the provider first.
    if let Some(conflict) = state.shared_provider(specs.iter().rev()) {
        error!("the files of this agent conflict with a task of the API: {conflict}");
    }
    specs.extend(before.stored().keys().filter(|name| !state.roster.has(name)).filter_map(|name| before.task(name)));
    // The scheduler of an earlier leadership may have another task under one of these names.
    for name in earlier.stored().keys().filter(|name| is_whole && earlier.id(name) != state.roster.id(name)) {
        state.tasks.remove(name, state.time.moment());
    }
    state.tasks.replace(specs, state.time.moment());
}

/// The scheduler has the histories of the tasks, and no lease yet.
pub(super) fn end_take_over(runs: &mut Runs, recovery: &Recovery, state: &mut State) {
    apply_roster_changes(None, runs, recovery, state);
    store_reporters(state);
    for name in state.roster.names() {
        show_obstacles(&name, state);
        renew_decision(&name, state);
    }
}

fn allows_whole(state: &State) -> bool {
    state.view.version.allows(Feature::WholeRevisions) && !runs_own_files(state)
}

/// The command with which a held task goes on as the files of this leader say.
fn decision_command(task: &TaskName, state: &State) -> String {
    match state.roster.own().spec(task) {
        Some(_) => format!("quorate task deploy {task}"),
        None if state.roster.entry(task).is_of_files() => format!("quorate task delete {task}"),
        None => dismiss_command(task),
    }
}

/// Another leader, or this one after a reload, may need another command.
fn renew_decision(task: &TaskName, state: &mut State) {
    let is_outdated =
        |hold: &Hold| hold.reason == Reason::OutdatedFiles && hold.command != decision_command(task, state);
    if state.roster.has(task) && state.leading.holds.of(task).iter().any(is_outdated) {
        hold_for_decision(task, "differ from the revision, and either may be the newer one", state);
    }
}

fn hold_for_decision(task: &TaskName, why: &str, state: &mut State) {
    let command = decision_command(task, state);
    let text = format!(
        "the files of the leader, {}, {why}. `{}` runs the task as `quorate task show {task}` shows it. Otherwise make sure \
         that these files are the current ones",
        state.settings.me,
        dismiss_command(task),
    );
    let hold = Hold { command, ..Hold::new(task, Reason::OutdatedFiles, text) };
    state.change_holds(task, &hold::Change::Place(hold));
}

/// The members or the cluster version may have changed.
pub(super) fn handle_view(state: &mut State) {
    let agents = agents(&state.view);
    if state.leading.definitions.agents != agents {
        state.leading.definitions.reports.retain(|agent, _| agents.all.contains(agent));
        state.leading.definitions.agents = agents;
        state.roster.note_agents(&leader(state));
    }
    if !state.leading.definitions.is_whole && allows_whole(state) {
        state.leading.definitions.is_whole = true;
        state.leading.definitions.partial.keys().for_each(|name| state.roster.touch(name));
        store_reporters(state);
    }
}

fn store_reporters(state: &mut State) {
    state
        .recorder
        .write(state.leading.definitions.is_whole.then(|| REPORTERS.put("", &state.leading.definitions.reporters)));
}

/// A follower reports its files. `None`: it cannot lead, or a later report has overtaken this one.
pub(super) fn handle_report(
    report: Report,
    runs: &mut Runs,
    recovery: &Recovery,
    state: &mut State,
) -> Option<Difference> {
    let (leader, known) = (leader(state), &mut state.leading.definitions);
    let last = known.reports.get(&report.agent).filter(|last| last.instance == report.instance);
    let is_follower = known.agents.all.contains(&report.agent) && report.agent != known.agents.leader;
    if !leader.stores_modules || !is_follower || last.is_some_and(|last| last.sequence > report.sequence) {
        return None;
    }
    let before = known.reporters.clone();
    let standing = known.reporters.note(&report.agent, &report.instance, report.sequence.0, &known.agents);
    if last.is_none_or(|last| last.tasks != report.tasks) {
        state.roster.note_report(&report, standing, &leader);
    }
    let waiting = state.roster.waiting(&report.agent, &leader.agents);
    let difference = Difference { waiting, ..apply_roster_changes(None, runs, recovery, state) };
    if state.leading.definitions.reporters != before {
        store_reporters(state);
    }
    state.leading.definitions.reports.insert(report.agent.clone(), report);
    Some(difference)
}

/// The files of this leader are these now.
pub(super) fn reload(
    specs: Vec<TaskSpec>,
    copies: ModuleCopies,
    blocks: Blocks,
    runs: &mut Runs,
    recovery: &Recovery,
    state: &mut State,
) -> Result<Difference, ChangeError> {
    let (leader, mut roster) = (leader(state), state.roster.clone());
    roster.reload(specs, copies, &leader);
    if let Some(conflict) = state.shared_provider(roster.tasks().iter().rev()) {
        return Err(ChangeError::Invalid(conflict));
    }
    super::rollout::check_all(&roster.tasks())?;
    state.tasks.set_blocks(blocks);
    state.roster = roster;
    let (still_deleted, waiting) =
        (state.roster.deleted(), state.roster.waiting(&leader.agents.leader, &leader.agents));
    let difference = Difference { still_deleted, waiting, ..apply_roster_changes(None, runs, recovery, state) };
    if difference.is_empty() {
        // The order of the tasks may have changed.
        state.tasks.replace(state.roster.tasks(), state.time.moment());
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

/// Carries the changes of the roster out. Added and changed tasks run, except `served`, for which the caller has a run.
pub(super) fn apply_roster_changes(
    served: Option<&TaskName>,
    runs: &mut Runs,
    recovery: &Recovery,
    state: &mut State,
) -> Difference {
    let changes = state.roster.take_changes();
    let difference = compare(&changes, state);
    // A task is still new while no run has got as far as a plan, as after a mistyped module.
    let is_unused = |it: &&Change| it.before.current().is_some_and(|current| current.is_draft());
    let unused =
        changes.iter().filter(is_unused).map(|it| &it.name).filter(|it| difference.revisions.contains_key(*it));
    let new: Vec<TaskName> = difference.added.iter().chain(unused).cloned().collect();
    renames::note_added(&new, None, state);
    for task in &difference.removed {
        state.begin_removal(task);
    }
    if !difference.is_empty() {
        state.tasks.replace(state.roster.tasks(), state.time.moment());
    }
    let mut decided = Vec::new();
    for task in &difference.added {
        state.events.note_holds(task, &[], state.leading.holds.of(task));
        runs.disown(task, state);
    }
    if !new.is_empty() {
        state.stop_undecodable();
        renames::read_states(state);
    }
    for change @ Change { name, before } in &changes {
        show_obstacles(name, state);
        let now = state.roster.entry(name);
        let [was, is] = [before, &now].map(|task| task.wanted().map(|_| task.record.is_enabled()));
        if was != is {
            state.leading.callers.outdate(name);
        }
        match (was, is) {
            (Some(_), None) => forget(name, runs, recovery, state),
            (None, Some(_)) => wait_for_former_run(name, recovery, state),
            (Some(false), Some(true)) => state.expect_edited_state(name),
            _ => {}
        }
        if was.is_some() && difference.revisions.contains_key(name) {
            plans::handle_reload(name, state);
        }
        decided.extend(now.decides_after(before, &state.leading.definitions.agents.leader).then_some(name));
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
        state.change_holds(task, &hold::Change::Release(Reason::OutdatedFiles));
    }
    for change in &changes {
        renew_decision(&change.name, state);
    }
    difference
}

/// What these changes mean for the scheduler. A path or a secret of this agent changes a task without a new revision.
fn compare(changes: &[Change], state: &State) -> Difference {
    let mut difference = Difference::default();
    for Change { name, before } in changes {
        let (Some(is), Some(spec)) = (state.roster.revision(name), state.roster.task(name)) else {
            difference.removed.extend(before.wanted().map(|_| name.clone()));
            continue;
        };
        let scheduled = state.tasks.spec(name).map(|it| TaskSpec { enabled: before.record.is_enabled(), ..it.clone() });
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

fn write(Change { name, before }: &Change, state: &mut State) {
    state.is_outdated = true;
    if state.leading.is_undecodable(name) || state.settings.mode != Mode::Daemon {
        return;
    }
    let mut task = Arc::unwrap_or_clone(state.roster.entry(name));
    if let Some(new) = task.newest().filter(|new| before.newest().is_none_or(|old| old.number != new.number)) {
        let (revision, cause) = (new.id().unwrap_or_else(|| new.digest().short()), new.cause.as_str());
        info!(task = name.as_str(), %revision, number = new.number, cause, by = new.by, "the task has a new revision");
    }
    // Such a task stays as an earlier release has stored it, until a leader has the files that complete it.
    let is_held = state.leading.holds.of(name).iter().any(|hold| hold.reason == Reason::OutdatedFiles);
    let (leader, own, known) = (leader(state), state.roster.own(), &mut state.leading.definitions);
    let is_doubtful = |it: &PartialTask| is_held && it.is_doubtful(name, own, &leader.origin.instance);
    let is_open = known.partial.get(name).is_some_and(is_doubtful) || !task.record.deleted && task.wanted().is_none();
    let entries = if is_open || !known.is_whole {
        let instance = (leader.stores_modules && !is_open).then_some(leader.origin.instance.as_str());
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
    super::last_apply::forget_if_replaced(name, before, &task, state);
    state.roster.set_stored(name, task);
}

fn show_obstacles(name: &TaskName, state: &mut State) {
    super::desired::update(name, state);
    let (task, me) = (state.roster.entry(name), &state.settings.me);
    let revised = task.previous().and(task.newest()).filter(|newest| newest.rejection.is_none());
    state.tasks.set_revised(name, revised.map(|newest| (newest.number, newest.at)));
    let rejection = task.newest().and_then(|newest| Some((newest.number, newest.rejection.as_ref()?)));
    let unusable = match (rejection, state.roster.lacks(name)) {
        (Some((number, it)), _) if number == task.record.current => {
            Some(format!("revision {number} cannot run: {}", it.why))
        }
        (_, lacks) => {
            lacks.map(|it| format!("its revision needs {it}, which the files of the leader, {me}, do not have"))
        }
    };
    let rejected = rejection.filter(|(number, _)| *number != task.record.current).map(|(number, rejection)| {
        let why = &rejection.why;
        let retry = rejection.retry_at.and_then(|at| DateTime::from_timestamp(at, 0));
        format!(
            "revision {number} has failed its validation, so runs use revision {}. {why}. {} \
             it again; correct it, or go back",
            task.record.current,
            retry.map_or_else(
                || "A reload tries".to_owned(),
                |at| format!("At {at}, and at a reload, the leader tries")
            ),
        )
    });
    let waiting =
        task.wanted().and(task.record.offers.waiting(&state.leading.definitions.agents)).map(|(agent, lacking)| {
            let text =
                format!("the changed files of {agent} do not count yet: they are missing on {}", lacking.join(", "));
            let verb = match state.roster.own().spec(name) {
                None if task.is_of_files() => Some("delete"),
                None if task.newest().is_some_and(|newest| newest.has_sent_module()) => None,
                _ => Some("deploy"),
            };
            if let Some(verb) = verb.filter(|_| agent == me.as_str()) {
                ObstacleKind::FilesWait.by_person(format!("quorate task {verb} {name}"), text)
            } else {
                ObstacleKind::FilesWait.by_itself(format!("{text}. Put them there, and run `quorate reload` on each"))
            }
        });
    let by_person =
        |kind: ObstacleKind, command: String, text: Option<String>| (kind, text.map(|it| kind.by_person(command, it)));
    for (kind, obstacle) in [
        by_person(ObstacleKind::RevisionUnusable, "quorate reload".to_owned(), unusable),
        by_person(ObstacleKind::RevisionRejected, format!("quorate task rollback {name}"), rejected),
        (ObstacleKind::FilesWait, waiting),
    ] {
        match obstacle {
            Some(obstacle) => state.tasks.place_obstacle(name, obstacle),
            None => state.tasks.lift_obstacle(name, kind),
        }
    }
}
