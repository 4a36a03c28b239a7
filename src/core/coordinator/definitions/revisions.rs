//! Determines which revision each run uses.
//!
//! A run requests its module before it is journaled. If the module has not been validated yet, the run validates it,
//! sends it back, and continues only after a majority has stored it.

use std::sync::Arc;

use quorate_proto::MemberId;
use tracing::warn;

use super::{deployments, first_init, leader_info};
use crate::coordinator::requests::callers;
use crate::coordinator::runs::Attempt;
use crate::coordinator::state::State;
use crate::coordinator::state::leader_state::RevisionInUse;
use crate::coordinator::state::pending_requests::OneOffRun;
use crate::coordinator::{Mode, definitions};
use crate::definition::TaskSpec;
use crate::definition::spec::Work;
use crate::delegation::calls::Reply;
use crate::records::REVISION_CONTENT;
use crate::registry::{
    Adoption, HeldBack, LeaderInfo, ModuleScan, ModuleScanRequest, PendingReloadBehavior, Reconciler, RevisionOutcome,
    Submission, Task, TaskRegistry, TaskRevision,
};
use crate::revision::{DeploymentRunKind, ModuleSnapshot, RevisionAssignment, RevisionId};
use crate::rules::Rule;
use crate::task::report::{RunEvent, RunResult};
use crate::task::{Outcome, RunId, RunKind, StartAttempt, TaskName, Trigger};

/// The maximum number of retries for a revision that is not validated yet, because the current revision cannot run in
/// the meantime.
const VALIDATION_RETRIES: u32 = 2;

/// What the driver must read before the leader assigns a revision to a run.
#[derive(Debug, Clone, Default)]
pub struct RequiredReads {
    /// The leader's local module, whose edits take effect with this run.
    pub module: Option<ModuleScanRequest>,
    /// The task, and the agent that ran it last, if the cluster has not stored its module yet.
    pub last_run: Option<(TaskSpec, MemberId)>,
}

/// Selects the revision for a starting attempt: either the one that an operator is trying, or the stored one that
/// matches the attempt's definition. This need not be the latest, because the scheduler captured the definition
/// earlier.
pub(crate) fn begin_attempt(start: &StartAttempt, mut one_off: Option<&mut OneOffRun>, state: &mut State) {
    let registry = &state.registry;
    let task = registry.entry(&start.task);
    let has_definition =
        |it: &&Arc<TaskRevision>| TaskSpec { enabled: start.spec.enabled, ..registry.spec_of(it) } == *start.spec;
    let (revision, owner) = match one_off.as_mut().and_then(|it| it.submission.as_mut()) {
        Some(submission) => {
            submission.inputs = Some(start.inputs.data_hash(&start.spec));
            (Some(&submission.revision), None)
        }
        None => (
            task.desired().into_iter().chain(task.revisions.iter().rev()).find(has_definition),
            registry.id(&start.task),
        ),
    };
    let Some(revision) = revision.cloned() else { return };
    callers::respond_superseded(&start.tickets, revision.number, state);
    let deployment_role = deployments::deployment_role(start, &revision, one_off.as_deref(), state);
    record_revision_number(start.run, Some(revision.number), state);
    let may_reject =
        !matches!(start.kind, RunKind::Inspect | RunKind::PushState) || one_off.is_some_and(|it| it.plans_enabling());
    state.term.revisions.by_run.insert(
        start.run,
        RevisionInUse { revision, owner, attempt: start.attempt, kind: start.kind, deployment_role, may_reject },
    );
}

/// Records the revision of a run inherited from a previous leader, and triggers another run if the task has a newer
/// revision. `number` is the run's revision number, if it was journaled.
pub(crate) fn adopt_run(task: &TaskName, run: RunId, number: Option<u64>, state: &mut State) {
    let stored_task = state.registry.entry(task);
    if number.zip(stored_task.desired()).is_some_and(|(number, desired)| number != desired.number) {
        state.tasks.definitions().handle_reload([task], state.time.moment());
    }
    if let Some(revision) =
        number.map_or_else(|| stored_task.desired(), |number| stored_task.revision_by_number(number)).cloned()
    {
        state.tasks.run(run).record_module(if revision.needs_validation() { None } else { revision.id() });
        record_revision_number(run, Some(revision.number), state);
        state.term.revisions.by_run.insert(
            run,
            RevisionInUse {
                revision,
                owner: state.registry.id(task),
                attempt: 0,
                kind: RunKind::Apply,
                deployment_role: None,
                may_reject: true,
            },
        );
    }
}

/// Records an attempt's revision number for the run's report and event.
fn record_revision_number(run: RunId, number: Option<u64>, state: &mut State) {
    state.is_snapshot_stale |= state.tasks.run(run).set_revision_number(number);
}

/// Returns the task and the agent that last ran it, if it ran before the cluster stored modules.
pub(crate) fn last_run_without_stored_module(task: &TaskName, state: &State) -> Option<(TaskSpec, MemberId)> {
    let revision = state.registry.revision(task).filter(|it| it.module.is_none() && it.spec.module().is_some())?;
    let agent = state.term.get(task)?.last_agent.as_ref()?;
    leader_info(state).stores_modules.then(|| (state.registry.spec_of(revision), agent.clone()))
}

/// Lists what the driver must read before this run gets its revision.
pub(crate) fn required_reads(
    task: &TaskName,
    run: RunId,
    picks_up_edits: bool,
    submission: Option<&Submission>,
    state: &State,
) -> RequiredReads {
    let lacks_module = state.term.revisions.for_run(run).is_some_and(|revision| revision.module.is_none());
    // A new revision must wait for a guard.
    let picks_up_edits = picks_up_edits && !state.tasks.view().has_kept_instances(run);
    let module = match submission {
        _ if state.settings.mode != Mode::Daemon => None,
        Some(_) if !leader_info(state).stores_modules => None,
        Some(submission) => submission.scan_request(&state.registry),
        None if picks_up_edits || lacks_module => {
            state.registry.local_config().scan_request(task, &state.registry.entry(task))
        }
        None => None,
    };
    RequiredReads { module, last_run: last_run_without_stored_module(task, state) }
}

/// How a run relates to its task's desired revision after the leader has read the module.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RunRevisionMatch {
    /// The run uses the desired revision.
    UsesDesired,
    /// The run continues with the revision that it started with.
    KeepsOriginal,
    /// The run must stop, because the module and the run's inputs belong to different definitions.
    Outdated,
}

/// Handles what the leader read from its local module directory for a run. If the module was edited, creates a revision
/// for the run to use. An inspection uses the edit without storing it.
pub(crate) fn handle_module_scan(
    task: &TaskName,
    run: RunId,
    module_scan: Option<ModuleScan>,
    mut one_off: Option<&mut OneOffRun>,
    state: &mut State,
) -> RunRevisionMatch {
    let leader = leader_info(state);
    let Some(in_use) = state.term.revisions.by_run.get_mut(&run) else { return RunRevisionMatch::KeepsOriginal };
    if !leader.stores_modules {
        // The run uses the files on disk, so what the leader read only determines whether it must wait for a reload.
        if let Some(module_scan) = module_scan {
            state.registry.record_scan(task, &module_scan);
            state.registry.cache_module_scan(task, module_scan);
        }
        let is_reloaded = state.registry.revision(task).is_some_and(|desired| desired.number > in_use.revision.number);
        return if is_reloaded && one_off.is_none() {
            RunRevisionMatch::Outdated
        } else {
            RunRevisionMatch::KeepsOriginal
        };
    }
    // An edit made after a deployment's plan is deferred to the next run.
    if matches!(in_use.deployment_role, Some(DeploymentRunKind::Check | DeploymentRunKind::Apply(_))) {
        return RunRevisionMatch::KeepsOriginal;
    }
    if let Some(submission) = one_off.as_mut().and_then(|it| it.submission.as_mut()) {
        module_scan.inspect(|module_scan| submission.apply_module_scan(module_scan));
        in_use.revision = submission.revision.clone();
        return RunRevisionMatch::KeepsOriginal;
    }
    if in_use.owner != state.registry.id(task) {
        return RunRevisionMatch::KeepsOriginal;
    }
    if let Some(module_scan) = &module_scan {
        state.registry.record_scan(task, module_scan);
    }
    let kind = in_use.kind;
    let is_preview = kind == RunKind::Inspect
        || kind == RunKind::Terraform && !state.settings.rules.is_enabled(Rule::StoreBeforeWrite);
    let stored_revision = state.registry.revision(task).cloned();
    let mut preview = is_preview.then(|| (state.registry.clone(), state.adoption.clone()));
    let (registry, adoption) = match &mut preview {
        Some((registry, adoption)) => (registry, adoption),
        None => (&mut state.registry, &mut state.adoption),
    };
    adopt_module_edit(task, module_scan, registry, adoption, &leader);
    let is_edited = registry.revision(task).map(|it| it.number) != stored_revision.as_ref().map(|it| it.number);
    if one_off.is_some_and(|it| it.inspects_newest()) {
        registry.retry(task, &leader);
    }
    let Some(desired) = registry.revision(task) else { return RunRevisionMatch::KeepsOriginal };
    // The run's inputs belong to one definition. An edit that completes a change of the files can bring another.
    if desired.number != in_use.revision.number && registry.spec_of(desired) != registry.spec_of(&in_use.revision) {
        if !is_edited {
            return RunRevisionMatch::KeepsOriginal;
        }
        if !is_preview || !differ_only_in_variables(registry.spec_of(desired), registry.spec_of(&in_use.revision)) {
            return RunRevisionMatch::Outdated;
        }
    }
    in_use.revision = desired.clone();
    if is_preview && stored_revision.as_ref() != Some(desired) {
        in_use.owner = None;
    }
    RunRevisionMatch::UsesDesired
}

/// Whether a plan that started with one definition can use the other. Variables are delivered to a run with its module.
fn differ_only_in_variables(a: TaskSpec, b: TaskSpec) -> bool {
    let [a, b] = [a, b].map(|mut spec| {
        if let Work::Terraform(work) = &mut spec.work {
            work.variables.retain(|name, _| spec.run.sensitive.contains(name));
        }
        spec
    });
    a == b
}

/// Passes what the leader read from a task's module directory to the registry, and creates a revision if it has an edit
/// that may take effect.
fn adopt_module_edit(
    task: &TaskName,
    module_scan: Option<ModuleScan>,
    registry: &mut TaskRegistry,
    adoption: &mut Adoption,
    leader: &LeaderInfo,
) {
    let is_edited = module_scan.is_some_and(|module_scan| registry.cache_module_scan(task, module_scan));
    if registry.pending_reload_behavior(task).is_some() {
        return;
    }
    registry.add_missing_module(task, leader);
    Reconciler::new(registry, adoption, leader).reconcile(task);
    if is_edited && adoption.held_back(task, registry, leader).is_some_and(|it| it != HeldBack::Overridden) {
        warn!(task = task.as_str(), "the module's edit has no effect: `quorate status` says why");
        adoption.record_ignored_edit(task, registry);
    }
    if is_edited {
        registry.mark_changed(task);
    }
}

/// Stops a run that needs the module on the leader's disk if that module belongs to a different configuration than the
/// run's.
pub(crate) fn check_files_are_loaded(
    task: &TaskName,
    one_off: Option<&OneOffRun>,
    revision_match: RunRevisionMatch,
    state: &State,
) -> Result<(), Reply> {
    let submission = one_off.and_then(|it| it.submission.as_ref());
    let needs_reload = match submission {
        Some(submission) => submission.needs_reload(),
        None => state.registry.pending_reload_behavior(task) == Some(PendingReloadBehavior::Wait),
    };
    let message = if needs_reload {
        format!("{}: run `quorate reload` on that agent", definitions::unloaded_files_message(state))
    } else if submission.is_some_and(|it| it.is_reloaded(&state.registry)) {
        format!("a reload changed task '{task}' while its plan was starting: plan it again")
    } else if revision_match == RunRevisionMatch::Outdated {
        format!(
            "because its module was edited, the task also uses the task block from the leader's \
             configuration files: `quorate task deploy -inspect {task}` shows that plan"
        )
    } else {
        return Ok(());
    };
    Err(if one_off.is_some() { Reply::Rejected(message) } else { Reply::Postponed(message) })
}

/// Returns which module a run must use or validate, or `None` if the run uses its agent's local files.
pub(crate) fn revision_assignment(
    task: &TaskName,
    run: RunId,
    has_submission: bool,
    state: &mut State,
) -> Option<(RevisionAssignment, Arc<TaskRevision>)> {
    let in_use = state.term.revisions.by_run.get(&run)?;
    let revision = in_use.revision.clone();
    let deployment_role = in_use.deployment_role;
    let module = ModuleSnapshot::clone(revision.module.as_ref()?);
    let is_persisted = in_use.owner.is_some() || has_submission;
    state.tasks.run(run).record_module(module.is_validated.then(|| module.id()));
    record_revision_number(run, is_persisted.then_some(revision.number), state);
    let current = state.registry.entry(task).current().and_then(|current| current.module.as_deref().cloned());
    let assignment = if module.is_validated {
        RevisionAssignment { stored: Some(module), draft: None, is_persisted, deployment_role }
    } else {
        RevisionAssignment {
            stored: current.filter(|it| it.is_validated),
            draft: Some(module),
            is_persisted,
            deployment_role,
        }
    };
    Some((assignment, revision))
}

/// Why the leader rejects a module that a run validated.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StoreRevisionError {
    #[error("the revision cannot be read")]
    Unreadable,
    #[error("the task's files and variables exceed 16 MiB, the maximum revision size")]
    TooLarge,
    #[error("the task's revision changed during the run")]
    Changed,
}

/// Stores the module that a run fetched and validated in that run's revision. Returns the module ID.
pub(crate) fn store_validated(
    task: &TaskName,
    run: RunId,
    kind: RunKind,
    (module, content): (&[u8], &[u8]),
    submission: Option<&mut Submission>,
    state: &mut State,
) -> Result<RevisionId, StoreRevisionError> {
    let module: ModuleSnapshot = serde_json::from_slice(module).map_err(|_| StoreRevisionError::Unreadable)?;
    let content = REVISION_CONTENT.decode(content).ok_or(StoreRevisionError::Unreadable)?;
    if !content.fits() {
        return Err(StoreRevisionError::TooLarge);
    }
    let id = module.id();
    let in_use = state.term.revisions.by_run.get_mut(&run).ok_or(StoreRevisionError::Changed)?;
    match &in_use.revision.module {
        // This is a retry after a lost reply.
        Some(existing) if existing.is_validated && existing.id() == id => return Ok(id),
        Some(existing) if existing.is_validated || existing.variables != module.variables => {
            return Err(StoreRevisionError::Changed);
        }
        _ => in_use.revision = in_use.revision.with_validated_module(module, content).into(),
    }
    if let Some(submission) = submission {
        submission.revision = in_use.revision.clone();
        if kind.applies() {
            state.registry.retain_orphan_revision(&in_use.revision);
            definitions::store(task, state);
        }
    } else if in_use.owner == state.registry.id(task) {
        state.registry.validate(TaskRevision::clone(&in_use.revision), state.time.wall.as_second());
    } else if in_use.owner == Some(state.registry.entry(task).record.id) && kind.applies() {
        // The task was removed during this run. Its pinned versions stay with the state that the run writes.
        state.registry.retain_orphan_revision(&in_use.revision);
    }
    Ok(id)
}

/// Records an apply's outcome on the attempt's revision. Call it before [`end_attempt`].
pub(crate) fn record_outcome(run: RunId, attempt: &Attempt, outcome: &Outcome, state: &mut State) {
    let task = &attempt.task;
    let Some(in_use) = state.term.revisions.by_run.get(&run) else { return };
    if !attempt.kind.applies() || in_use.owner != state.registry.id(task) {
        return;
    }
    // A run is also skipped if the same plan is awaiting approval or was rejected.
    let last_event = state.tasks.view().history(task).and_then(|history| history.events.front());
    let was_applied = last_event.is_some_and(|event| event.result == RunResult::Success);
    let outcome = match outcome {
        Outcome::Success => RevisionOutcome::Succeeded,
        Outcome::Unchanged if was_applied => RevisionOutcome::Succeeded,
        Outcome::Failure(_) | Outcome::TimedOut(_) => RevisionOutcome::Failed,
        Outcome::Cancelled(_) | Outcome::Interrupted(_) if attempt.is_journaled => RevisionOutcome::Failed,
        _ => return,
    };
    state.registry.record_outcome(task, in_use.revision.number, outcome, state.time.wall.as_second());
}

/// Returns the revision number that this event's run used, if known.
pub(super) fn event_revision_number(event: &RunEvent, task: &Task) -> Option<u64> {
    // Earlier releases did not record the number. A run picks up edits after it starts, so only the module ID
    // identifies the revision.
    let time = if event.revision.is_some() { event.end_time } else { event.start_time };
    let is_match = |it: &&Arc<TaskRevision>| it.created_at <= time.as_second() && it.id() == event.revision;
    event.revision_number.or_else(|| Some(task.revisions.iter().rfind(is_match)?.number))
}

/// Derives the outcomes of a task's revisions from its events. This covers runs that [`record_outcome`] missed: those
/// under an earlier release, and the one that created the task.
pub(crate) fn record_outcomes_in_history(name: &TaskName, state: &mut State) {
    let task = state.registry.entry(name);
    for event in state.tasks.view().history(name).into_iter().flat_map(|history| &history.events) {
        let outcome = match event.result {
            _ if event.has_trigger(Trigger::Destroy) => continue,
            RunResult::Success => RevisionOutcome::Succeeded,
            RunResult::Planned => RevisionOutcome::NotRun,
            _ => RevisionOutcome::Failed,
        };
        if let Some(number) = event_revision_number(event, &task) {
            state.registry.record_outcome(name, number, outcome, state.time.wall.as_second());
        }
    }
}

/// Stops tracking a finished attempt's revision. If the revision is not validated yet and its last validation attempt
/// failed, rejects it so that runs fall back to the current revision.
pub(crate) fn end_attempt(
    task: &TaskName,
    run: RunId,
    agent: &MemberId,
    outcome: &Outcome,
    has_init_failed: bool,
    state: &mut State,
) {
    if let Some(RevisionInUse { revision, owner, attempt, kind, may_reject, .. }) =
        state.term.revisions.by_run.remove(&run)
        && may_reject
        && matches!(outcome, Outcome::Failure(_) | Outcome::TimedOut(_))
        && owner.is_some_and(|id| state.registry.id(task) == Some(id))
        && (!state.tasks.view().is_in_progress(run) || attempt >= VALIDATION_RETRIES)
    {
        let mut reason = match kind {
            // These runs store no log.
            RunKind::Inspect | RunKind::Prepare => format!("`quorate task inspect {task}` shows the error"),
            _ => format!("`quorate task logs -run {run} {task}` shows the error"),
        };
        if has_init_failed && let Some(advice) = first_init::advice(&revision, agent, state) {
            reason = format!("{reason}. {advice}");
            state.tasks.histories().set_advice(task, run, advice);
        }
        state.registry.reject(task, revision.number, reason, state.time.wall.as_second());
        if callers::rejected_revision(task, state) == Some(revision.number) {
            state.tasks.requests().requeue_requests(task, state.time.moment());
        }
    }
}
