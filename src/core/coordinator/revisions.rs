//! The revision of each run.
//!
//! A run asks for its module before it enters the journal. If that is a draft, the run validates it and sends it back, and
//! goes on only when a majority has it.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_proto::MemberId;
use tracing::warn;

use super::definitions::{self, leader};
use super::runs::Attempt;
use super::state::State;
use super::{Mode, callers, deployments, first_init};
use crate::definition::TaskSpec;
use crate::definition::spec::Work;
use crate::delegation::calls::Reply;
use crate::records::REVISION_CONTENT;
use crate::revision::{Deploying, ModuleSnapshot, RevisionId, RevisionOrder};
use crate::roster::{
    Adoption, Leader, ModuleCopy, Reconciler, RevisionOutcome, Roster, Standing, Task, TaskId, TaskRevision, ToRead,
    UntilReload,
};
use crate::rules::Rule;
use crate::task::report::{RunEvent, RunResult};
use crate::task::{Outcome, RunId, RunKind, Start, TaskName, Trigger};

/// A candidate gets so many retries at most, because the current revision does not serve meanwhile.
const CANDIDATE_RETRIES: u32 = 2;

/// What the driver reads before the leader tells a run its revision.
#[derive(Debug, Clone, Default)]
pub struct RunReads {
    /// The local module on the leader, whose edits count with this run.
    pub module: Option<ToRead>,
    /// The task, and the agent that ran it last, if the cluster has not stored its module yet.
    pub last_used: Option<(TaskSpec, MemberId)>,
}

/// The revision of one attempt.
#[derive(Debug)]
struct Used {
    revision: Arc<TaskRevision>,
    /// The task that has this revision. `None`: it is not stored.
    owner: Option<TaskId>,
    attempt: u32,
    kind: RunKind,
    deploying: Option<Deploying>,
}

/// The revision of each attempt that is under way.
#[derive(Debug, Default)]
pub(super) struct Revisions {
    used: BTreeMap<RunId, Used>,
}

impl Revisions {
    /// The revision of an attempt.
    pub(super) fn of_run(&self, run: RunId) -> Option<&Arc<TaskRevision>> {
        self.used.get(&run).map(|used| &used.revision)
    }

    /// Its part in a deployment.
    pub(super) fn deploying(&self, run: RunId) -> Option<Deploying> {
        self.used.get(&run)?.deploying
    }
}

/// Chooses the revision of an attempt that starts: the one that a person tries, or the stored one with the definition
/// of the attempt. That need not be the newest, because the scheduler has taken the definition earlier.
pub(super) fn begin(start: &Start, state: &mut State) {
    let roster = &state.roster;
    let task = roster.entry(&start.task);
    let has_definition =
        |it: &&Arc<TaskRevision>| TaskSpec { enabled: start.spec.enabled, ..roster.spec_of(it) } == *start.spec;
    let (revision, owner) = match state.leading.callers.submission(start.run) {
        Some(submission) => {
            submission.inputs = Some(start.inputs.data_hash(&start.spec));
            (Some(&submission.revision), None)
        }
        None => {
            (task.wanted().into_iter().chain(task.revisions.iter().rev()).find(has_definition), roster.id(&start.task))
        }
    };
    let Some(revision) = revision.cloned() else { return };
    callers::answer_overtaken(&start.tickets, revision.number, state);
    let deploying = deployments::part_of(start, &revision, state);
    note_number(start.run, Some(revision.number), state);
    state
        .leading
        .revisions
        .used
        .insert(start.run, Used { revision, owner, attempt: start.attempt, kind: start.kind, deploying });
}

/// Records the revision of a run that goes on from a former leader, and asks for another run if the task has a newer
/// one. `number`: that of the run's revision, if the journal has it.
pub(super) fn adopt_run(task: &TaskName, run: RunId, number: Option<u64>, state: &mut State) {
    let stored = state.roster.entry(task);
    if number.zip(stored.wanted()).is_some_and(|(number, wanted)| number != wanted.number) {
        state.tasks.definitions().handle_reload([task], state.time.moment());
    }
    if let Some(revision) = number.map_or_else(|| stored.wanted(), |number| stored.numbered(number)).cloned() {
        state.tasks.run(run).note_module(if revision.is_draft() { None } else { revision.id() });
        note_number(run, Some(revision.number), state);
        state.leading.revisions.used.insert(
            run,
            Used { revision, owner: state.roster.id(task), attempt: 0, kind: RunKind::Apply, deploying: None },
        );
    }
}

/// Notes the number of the revision that an attempt uses, for the report and the event of its run.
fn note_number(run: RunId, number: Option<u64>, state: &mut State) {
    state.is_outdated |= state.tasks.run(run).set_revision_number(number);
}

/// The task and its last agent, if it has run before the cluster stored modules.
pub(super) fn last_used(task: &TaskName, state: &State) -> Option<(TaskSpec, MemberId)> {
    let revision = state.roster.revision(task).filter(|it| it.module.is_none() && it.spec.module().is_some())?;
    let agent = state.leading.get(task)?.last_agent.as_ref()?;
    leader(state).stores_modules.then(|| (state.roster.spec_of(revision), agent.clone()))
}

/// Lists what the driver must read before this run gets its revision. `takes_edits`: the run uses an edited module.
pub(super) fn reads(task: &TaskName, run: RunId, takes_edits: bool, state: &State) -> RunReads {
    let lacks_module = state.leading.revisions.of_run(run).is_some_and(|revision| revision.module.is_none());
    let module = match state.leading.callers.trial(run).and_then(|trial| trial.submission.as_ref()) {
        _ if state.settings.mode != Mode::Daemon => None,
        Some(_) if !leader(state).stores_modules => None,
        Some(submission) => submission.to_read(&state.roster),
        None if takes_edits || lacks_module => state.roster.own().to_read(task, &state.roster.entry(task)),
        None => None,
    };
    RunReads { module, last_used: last_used(task, state) }
}

/// How a run relates to the revision that its task wants, after the leader has read the module for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RunFit {
    /// It has that revision.
    HasWanted,
    /// It goes on with the revision with which it has started.
    KeepsOwn,
    /// It must not go on, because the module belongs to another definition than the one for which it has got its inputs.
    Outdated,
}

/// Takes the module that the leader has read for a run. An edit in it makes a revision, which the run then uses. An
/// inspection uses the edit without storing it.
pub(super) fn take_copy(task: &TaskName, run: RunId, copy: Option<ModuleCopy>, state: &mut State) -> RunFit {
    let leader = leader(state);
    let Some(used) = state.leading.revisions.used.get_mut(&run) else { return RunFit::KeepsOwn };
    if !leader.stores_modules {
        // The run uses the files on the disk, so the reading only decides whether it must wait for a reload.
        if let Some(copy) = copy {
            state.roster.note_reading(task, &copy);
            state.roster.set_copy(task, copy);
        }
        let is_reloaded = state.roster.revision(task).is_some_and(|wanted| wanted.number > used.revision.number);
        let is_trial = state.leading.callers.trial(run).is_some();
        return if is_reloaded && !is_trial { RunFit::Outdated } else { RunFit::KeepsOwn };
    }
    // An edit since the plan of a deployment waits for the next run.
    if matches!(used.deploying, Some(Deploying::Check | Deploying::Apply(_))) {
        return RunFit::KeepsOwn;
    }
    if let Some(submission) = state.leading.callers.submission(run) {
        copy.inspect(|copy| submission.take_copy(copy));
        used.revision = submission.revision.clone();
        return RunFit::KeepsOwn;
    }
    if used.owner != state.roster.id(task) {
        return RunFit::KeepsOwn;
    }
    if let Some(copy) = &copy {
        state.roster.note_reading(task, copy);
    }
    let kind = used.kind;
    let is_preview =
        kind == RunKind::Inspect || kind == RunKind::Terraform && !state.settings.rules.keep(Rule::StoreBeforeWrite);
    let stored = state.roster.revision(task).cloned();
    let mut preview = is_preview.then(|| (state.roster.clone(), state.adoption.clone()));
    let (roster, adoption) = match &mut preview {
        Some((roster, adoption)) => (roster, adoption),
        None => (&mut state.roster, &mut state.adoption),
    };
    adopt_module_edit(task, copy, roster, adoption, &leader);
    let is_edited = roster.revision(task).map(|it| it.number) != stored.as_ref().map(|it| it.number);
    if state.leading.callers.inspects_newest(run) {
        roster.retry(task, &leader);
    }
    let Some(wanted) = roster.revision(task) else { return RunFit::KeepsOwn };
    // The run has got its inputs for one definition. An edit that ends a roll-back brings back that of the files.
    if wanted.number != used.revision.number && roster.spec_of(wanted) != roster.spec_of(&used.revision) {
        if !is_edited {
            return RunFit::KeepsOwn;
        }
        if !is_preview || !differ_only_in_variables(roster.spec_of(wanted), roster.spec_of(&used.revision)) {
            return RunFit::Outdated;
        }
    }
    used.revision = wanted.clone();
    if is_preview && stored.as_ref() != Some(wanted) {
        used.owner = None;
    }
    RunFit::HasWanted
}

/// Whether a plan that has started with one definition can show the other. Variables reach a run with its module.
fn differ_only_in_variables(one: TaskSpec, other: TaskSpec) -> bool {
    let [one, other] = [one, other].map(|mut spec| {
        if let Work::Terraform(work) = &mut spec.work {
            work.variables.retain(|name, _| spec.run.sensitive.contains(name));
        }
        spec
    });
    one == other
}

/// Gives the roster the leader's module of a task, and makes a revision of it if it is edited and may count.
fn adopt_module_edit(
    task: &TaskName,
    copy: Option<ModuleCopy>,
    roster: &mut Roster,
    adoption: &mut Adoption,
    leader: &Leader,
) {
    let is_edited = copy.is_some_and(|copy| roster.set_copy(task, copy));
    if roster.until_reload(task).is_some() {
        return;
    }
    roster.add_missing_module(task, leader);
    if is_edited || !roster.entry(task).record.offers.is_settled() {
        Reconciler::new(roster, adoption, leader).note_own(task, Standing::Leader);
    }
    if is_edited && let Some(name) = adoption.outdated(task) {
        warn!(
            task = task.as_str(),
            "an edit is not used, because this agent's {name:?} is older than the revision: bring it up to date, or take \
             the files as they are with `quorate task deploy {task}`"
        );
    }
}

/// Stops a run that needs the module on the leader's disk, while that belongs to another configuration than the run has.
pub(super) fn check_files_are_loaded(task: &TaskName, run: RunId, fit: RunFit, state: &mut State) -> Result<(), Reply> {
    let needs_reload = match state.leading.callers.submission(run) {
        Some(submission) => submission.needs_reload(),
        None => state.roster.until_reload(task) == Some(UntilReload::Waits),
    };
    let text = if needs_reload {
        format!("{}: run `quorate reload` there", definitions::unloaded_files_text(state))
    } else if fit == RunFit::Outdated {
        format!(
            "with its edited module the task also takes its block from the leader's files: `quorate task deploy -inspect {task}` \
             shows that plan"
        )
    } else {
        return Ok(());
    };
    Err(if state.leading.callers.trial(run).is_some() { Reply::Refused(text) } else { Reply::Postponed(text) })
}

/// What a run is told about its module. `None`: it uses the files of its agent.
pub(super) fn order(task: &TaskName, run: RunId, state: &mut State) -> Option<(RevisionOrder, Arc<TaskRevision>)> {
    let used = state.leading.revisions.used.get(&run)?;
    let revision = used.revision.clone();
    let deploying = used.deploying;
    let module = ModuleSnapshot::clone(revision.module.as_ref()?);
    let is_kept = used.owner.is_some() || state.leading.callers.submission(run).is_some();
    state.tasks.run(run).note_module(module.is_validated.then(|| module.id()));
    note_number(run, is_kept.then_some(revision.number), state);
    let current = state.roster.entry(task).current().and_then(|current| current.module.as_deref().cloned());
    let order = if module.is_validated {
        RevisionOrder { stored: Some(module), draft: None, is_kept, deploying }
    } else {
        RevisionOrder { stored: current.filter(|it| it.is_validated), draft: Some(module), is_kept, deploying }
    };
    Some((order, revision))
}

/// Why the leader does not take the module that a run has validated.
#[derive(Debug, thiserror::Error)]
pub(super) enum NotKept {
    #[error("the revision cannot be read")]
    Unreadable,
    #[error("the files and variables of the task have more than 16 MiB, the limit of a revision")]
    TooLarge,
    #[error("the revision of the task has changed during the run")]
    Changed,
}

/// Stores the module that a run has fetched and validated in the revision of that run. Returns the name of the module.
pub(super) fn keep(
    task: &TaskName,
    run: RunId,
    kind: RunKind,
    (module, content): (&[u8], &[u8]),
    state: &mut State,
) -> Result<RevisionId, NotKept> {
    let module: ModuleSnapshot = serde_json::from_slice(module).map_err(|_| NotKept::Unreadable)?;
    let content = REVISION_CONTENT.decode(content).ok_or(NotKept::Unreadable)?;
    if !content.fits() {
        return Err(NotKept::TooLarge);
    }
    let id = module.id();
    let used = state.leading.revisions.used.get_mut(&run).ok_or(NotKept::Changed)?;
    match &used.revision.module {
        // Only the answer was lost.
        Some(known) if known.is_validated && known.id() == id => return Ok(id),
        Some(known) if known.is_validated || known.variables != module.variables => return Err(NotKept::Changed),
        _ => used.revision = used.revision.completed(module, content).into(),
    }
    if let Some(submission) = state.leading.callers.submission(run) {
        submission.revision = used.revision.clone();
        if kind.applies() {
            state.roster.keep_uncreated(&used.revision);
            definitions::store(task, state);
        }
    } else if used.owner == state.roster.id(task) {
        state.roster.validate(TaskRevision::clone(&used.revision), state.time.wall.timestamp());
    } else if used.owner == Some(state.roster.entry(task).record.id) && kind.applies() {
        // The task was removed during this run. Its pins stay with the state that the run writes.
        state.roster.keep_uncreated(&used.revision);
    }
    Ok(id)
}

/// Records for the revision of an attempt how its apply has ended. Call it before [`end`].
pub(super) fn note_outcome(run: RunId, attempt: &Attempt, outcome: &Outcome, state: &mut State) {
    let task = &attempt.task;
    let Some(used) = state.leading.revisions.used.get(&run) else { return };
    if !attempt.kind.applies() || used.owner != state.roster.id(task) {
        return;
    }
    // A run is also skipped if the same plan waits for approval, or was rejected.
    let last_event = state.tasks.view().history(task).and_then(|history| history.events.front());
    let was_applied = last_event.is_some_and(|event| event.result == RunResult::Success);
    let outcome = match outcome {
        Outcome::Success => RevisionOutcome::Succeeded,
        Outcome::Unchanged if was_applied => RevisionOutcome::Succeeded,
        Outcome::Failure(_) | Outcome::TimedOut(_) => RevisionOutcome::Failed,
        Outcome::Cancelled(_) | Outcome::Interrupted(_) if attempt.is_entered => RevisionOutcome::Failed,
        _ => return,
    };
    state.roster.note_outcome(task, used.revision.number, outcome, state.time.wall.timestamp());
}

/// The number of the revision with which the run of this event has run, if that is known.
pub(super) fn number_of_event(event: &RunEvent, task: &Task) -> Option<u64> {
    // Earlier releases did not note the number. A run takes edits after its start, so only a module's name can tell.
    let time = if event.revision.is_some() { event.end_time } else { event.start_time };
    let is_it = |it: &&Arc<TaskRevision>| it.at <= time.timestamp() && it.id() == event.revision;
    event.revision_number.or_else(|| Some(task.revisions.iter().rfind(is_it)?.number))
}

/// Takes the outcomes of a task's revisions from its events. That covers the runs which [`note_outcome`] has not seen:
/// those under an earlier release, and the one that has created the task.
pub(super) fn note_outcomes_in_history(name: &TaskName, state: &mut State) {
    let task = state.roster.entry(name);
    for event in state.tasks.view().history(name).into_iter().flat_map(|history| &history.events) {
        let outcome = match event.result {
            _ if event.has_trigger(Trigger::Destroy) => continue,
            RunResult::Success => RevisionOutcome::Succeeded,
            RunResult::Planned => RevisionOutcome::NotRun,
            _ => RevisionOutcome::Failed,
        };
        if let Some(number) = number_of_event(event, &task) {
            state.roster.note_outcome(name, number, outcome, state.time.wall.timestamp());
        }
    }
}

/// Forgets the revision of an attempt that is over. Rejects that revision if it is a candidate and this was the last
/// failed attempt to validate it, so that the current revision serves again. An inspection changes nothing.
pub(super) fn end(task: &TaskName, run: RunId, agent: &MemberId, outcome: &Outcome, state: &mut State) {
    if let Some(Used { revision, owner, attempt, kind, .. }) = state.leading.revisions.used.remove(&run)
        && kind != RunKind::Inspect
        && matches!(outcome, Outcome::Failure(_) | Outcome::TimedOut(_))
        && owner.is_some_and(|id| state.roster.id(task) == Some(id))
        && (!state.tasks.view().is_open(run) || attempt >= CANDIDATE_RETRIES)
    {
        let mut why = format!("`quorate task logs -run {run} {task}` has the error");
        if let Some(advice) = first_init::advice(&revision, agent, outcome, state) {
            why = format!("{why}. {advice}");
            state.tasks.histories().set_advice(task, run, advice);
        }
        state.roster.reject(task, revision.number, why, state.time.wall.timestamp());
        if callers::rejected_revision(task, state) == Some(revision.number) {
            state.tasks.requests().reopen_requests(task, state.time.moment());
        }
    }
}
