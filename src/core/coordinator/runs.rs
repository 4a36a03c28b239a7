//! Tracks the local and delegated attempts that this agent supervises as the leader: their journal entries, plans and
//! results.
//!
//! No process starts until a majority has stored its journal entry. An attempt's result is written together with its
//! event (docs/internals/protocol.md, "Runs and fencing").
//!
//! [`delegator`] dispatches the attempts, [`applied`] stores the task histories, [`detached_runs`] handles late reports
//! about runs that lost their leader, and [`sequence`] runs or inspects each task once.

pub(super) mod applied;
pub(super) mod delegator;
pub(super) mod detached_runs;
pub(super) mod plans;
pub(super) mod sequence;

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_proto::{Epoch, MemberId};

use super::definitions::{deployments, revisions};
use super::requests::{callers, enabling};
use super::state::State;
use super::state::recorder::DeferredAction;
use super::state::successes::success_report_for;
use super::workspaces::task_removal;
use super::{CallId, LogAction, OneOffResult, Output, Plan, RunReport};
use crate::cluster::RunSuccess;
use crate::commit::ProposeError;
use crate::delegation::calls::{Call, ExecutorProcess, Reply, RunEnd, WireOutcome};
use crate::delegation::exits::Receipt;
use crate::ids::ResourceId;
use crate::journal::{self, JournalEntry, JournalStart, RunInputs, RunPlacement};
use crate::records::plans::PlanBasis;
use crate::records::{self, Owner, PLAN};
use crate::task::CancelReason;
use crate::task::{Outcome, RunId, RunKind, StartAttempt, TaskName, Trigger, speculative};

/// How often to resend the cancellation of a delegated run.
const CANCEL_RESEND_INTERVAL: Duration = Duration::from_secs(1);

/// The leader's record of one attempt of a run.
#[derive(Debug)]
pub(super) struct Attempt {
    /// The task name, or a speculative plan's placeholder name such as `web@plan-1`.
    pub(super) task: TaskName,
    pub(super) epoch: Epoch,
    /// The retry number, or 0 for the first attempt.
    pub(super) number: u32,
    pub(super) kind: RunKind,
    pub(super) grace: Duration,
    /// The inputs and review settings that the attempt plans with. `None` if a previous leader started it.
    pub(super) basis: Option<PlanBasis>,
    /// The report to send to the voters if the attempt succeeds but this agent cannot store the result (O16).
    pub(super) success_report: Option<RunSuccess>,
    /// The remote executor, or `None` if this agent executes the attempt under its own lease.
    pub(super) executor: Option<ExecutorProcess>,
    /// When this leader started tracking the attempt.
    pub(super) tracked_since: Duration,
    /// When the executor last requested permission to continue.
    pub(super) last_heartbeat: Duration,
    pub(super) entry: JournalEntry,
    /// Whether `entry` has been, or may have been, written to the journal.
    pub(super) is_journaled: bool,
    /// Whether an operator gave up the state in the workspace record that the attempt started with.
    pub(super) is_record_dismissed: bool,
    /// The resources in the Terraform state, once the attempt has applied.
    pub(super) applied_resources: Option<Vec<ResourceId>>,
}

/// A pending cancellation of a delegated run.
#[derive(Debug)]
struct PendingCancel {
    reason: CancelReason,
    grace: Option<Duration>,
    resend_at: Duration,
}

/// The attempts that this agent started or inherited as the leader, until their results are stored.
#[derive(Debug, Default)]
pub(super) struct Runs {
    attempts: BTreeMap<RunId, Attempt>,
    cancels: BTreeMap<RunId, PendingCancel>,
    ending_attempts: Vec<EndingAttempt>,
}

/// An attempt whose result is being stored.
#[derive(Debug)]
struct EndingAttempt {
    run: RunId,
    /// Whether the attempt ran locally.
    is_local: bool,
    /// The value of [`Attempt::success_report`], if the attempt succeeded.
    success_report: Option<RunSuccess>,
}

impl Attempt {
    /// Creates the attempt and journal entry for `start`. `executor` is `None` for a local run.
    pub(super) fn new(start: &StartAttempt, executor: Option<ExecutorProcess>, state: &State) -> Self {
        let task = &start.run_name;
        let run = start.run;
        let trigger = start.trigger.as_str().to_owned();
        let started_at = start.start_time(state.time.wall).as_microsecond();
        let agent = executor.as_ref().map_or(&state.settings.local_id, |process| &process.id).clone();
        let entry = JournalEntry {
            start: Some(JournalStart { trigger, at: started_at, is_non_applying: !start.kind.applies() }),
            inputs: executor.is_some().then(|| RunInputs {
                instances: state.tasks.view().run_instances(run).cloned(),
                ..RunInputs::new(run, start.attempt, start.inputs.hash(&start.spec))
            }),
            targets: start.spec.run.rollout.targets.clone(),
            ..JournalEntry::new(start.epoch, run, agent, millis(start.spec.grace))
        };
        Self {
            task: task.as_str().into(),
            epoch: start.epoch,
            number: start.attempt,
            kind: start.kind,
            grace: start.spec.grace,
            basis: Some(plans::basis_of(run, &start.spec, &start.inputs)),
            success_report: if executor.is_none() { success_report_for(start, state.settings.rules) } else { None },
            executor,
            tracked_since: state.time.now.mono,
            last_heartbeat: state.time.now.mono,
            entry,
            is_journaled: false,
            is_record_dismissed: false,
            applied_resources: None,
        }
    }

    fn agent(&self, state: &State) -> MemberId {
        self.executor.as_ref().map_or(&state.settings.local_id, |process| &process.id).clone()
    }

    /// Whether this agent is still the leader in the attempt's epoch, and can therefore write its result.
    fn is_in_current_term(&self, state: &State) -> bool {
        state.recorder.epoch() == Some(self.epoch)
    }

    /// Whether the attempt's task still exists. During a first apply, the task is only a hidden placeholder.
    fn task_exists(&self, state: &State) -> bool {
        if self.kind == RunKind::FirstApply {
            state.tasks.view().is_provisional(&self.task)
        } else {
            state.registry.has(&self.task)
        }
    }

    /// Finishes an attempt whose result this leader can store. Returns its outcome.
    fn end_in_current_term(&self, end: RunEnd, state: &mut State) -> Outcome {
        if let Some(report) = end.outcome.report() {
            state.tasks.run(self.entry.run).record_report(&self.task, report);
        }
        state.tasks.run(self.entry.run).record_connect_failure(matches!(end.outcome, WireOutcome::ConnectFailure(_)));
        let has_init_failed = matches!(end.outcome, WireOutcome::InitFailure(_));
        let outcome: Outcome = end.outcome.into();
        if self.is_journaled {
            let keeps_fingerprint = match &self.basis {
                Some(basis) if self.kind.applies() => plans::handle_end(&self.task, &basis.review, &outcome, state),
                _ => true,
            };
            let fingerprint = if keeps_fingerprint { end.fingerprint } else { None };
            let agent = self.agent(state);
            state.tasks.run(self.entry.run).record_process_exit(agent, end.exit_code, fingerprint, state.time.wall);
        } else if let (Outcome::Unchanged, Some(fingerprint)) = (&outcome, end.fingerprint) {
            state.tasks.run(self.entry.run).record_skipped(fingerprint);
        }
        if !matches!(outcome, Outcome::Unchanged | Outcome::Interrupted(_)) {
            // The attempt may have failed before it was journaled.
            state.events.record_start(&self.task, self.entry.run, &state.tasks);
        }
        super::workspaces::record_attempt(&self.task, self.kind, &outcome, state);
        self.record_outcome(&outcome, end.exit_code, state);
        if state.tasks.view().pending_trigger(&self.task) == Some(Trigger::Reload) {
            state.clear_cancellation(&self.task);
        }
        if let Some((basis, has_changes)) = self.basis.as_ref().zip(state.term.callers.enabling_plan(self.entry.run)) {
            let is_empty = outcome == Outcome::Success && !has_changes;
            enabling::record_plan(&self.task, basis, end.fingerprint, is_empty, state);
        }
        self.release_revision(&outcome, has_init_failed, state);
        self.record_end(&outcome, end.interrupted, state);
        outcome
    }

    /// Finishes an attempt of an earlier leadership term. Returns its outcome, which becomes an interruption if the
    /// journal is missing it.
    fn end_late(&self, end: RunEnd, state: &mut State) -> Outcome {
        let has_init_failed = matches!(end.outcome, WireOutcome::InitFailure(_));
        let mut outcome: Outcome = end.outcome.into();
        if self.is_journaled {
            // This agent may be the leader again, and may have recorded the success as it would for any previous leader.
            let is_already_recorded = outcome == Outcome::Success
                && self.success_report.is_some()
                && state.is_recovered
                && state.tasks.view().history(&self.task).is_some_and(|it| it.is_latest_success(self.entry.run));
            if !is_already_recorded {
                outcome = journal::outcome(outcome, Err(ProposeError::NotLeader));
            }
            let agent = self.agent(state);
            state.tasks.run(self.entry.run).record_process_exit(agent, end.exit_code, end.fingerprint, state.time.wall);
        }
        self.record_outcome(&outcome, end.exit_code, state);
        self.release_revision(&outcome, has_init_failed, state);
        outcome
    }

    /// Passes the outcome to the run's event and to the scheduler, which may schedule a retry.
    fn record_outcome(&self, outcome: &Outcome, exit_code: Option<i32>, state: &mut State) {
        state.events.record_attempt(self.entry.run, outcome, exit_code);
        state.tasks.handle_run_finished(self.entry.run, outcome.clone(), state.time.moment());
    }

    /// Records the outcome on the attempt's revision, and stops tracking that revision.
    fn release_revision(&self, outcome: &Outcome, has_init_failed: bool, state: &mut State) {
        revisions::record_outcome(self.entry.run, self, outcome, state);
        if self.kind.applies() && *outcome == Outcome::Success {
            super::definitions::record_addresses_used(&self.task, &self.agent(state), state);
        }
        revisions::end_attempt(&self.task, self.entry.run, &self.agent(state), outcome, has_init_failed, state);
    }

    /// Builds the driver's report. Only a local attempt gets the `receipt`.
    fn into_report(self, outcome: Outcome, counts_in_metrics: bool, receipt: Receipt, state: &State) -> RunReport {
        RunReport {
            log: self.log_action(&outcome, state),
            receipt: self.executor.is_none().then_some(receipt),
            started_at: counts_in_metrics.then_some(self.tracked_since),
            task: self.task,
            run: self.entry.run,
            attempt: self.number,
            outcome,
        }
    }

    /// Journals the result and, on success, what was applied. If the task was deleted, also deletes its records.
    fn record_end(&self, outcome: &Outcome, was_stopped: bool, state: &mut State) {
        if self.is_journaled {
            // The next leader retries a failed attempt, but not a check.
            let interrupted = (was_stopped || state.tasks.view().is_in_progress(self.entry.run)) && self.kind.applies();
            state.record_run(&self.task, &self.entry.clone().into_finished(interrupted));
        }
        let exists = state.registry.has(&self.task);
        if !exists && !state.tasks.view().is_provisional(&self.task) {
            task_removal::purge(&self.task, state);
            state.recorder.write(records::delete_owned(Owner::Run, &self.task));
        }
        if *outcome == Outcome::Success && self.kind.applies() {
            if exists {
                state.term.entry(&self.task).last_agent = Some(self.agent(state));
            }
            if self.task_exists(state) {
                applied::record_success(&self.task, self.applied_resources.as_deref(), state);
                detached_runs::handle_success(&self.task, state);
            }
        }
    }

    /// Returns what to do with the run's log after this attempt.
    fn log_action(&self, outcome: &Outcome, state: &State) -> LogAction {
        let is_in_progress = state.tasks.view().is_in_progress(self.entry.run);
        // A successful repeat has no event, and its log must not displace the logs of other runs.
        let has_no_event =
            || !state.tasks.view().history(&self.task).is_some_and(|it| it.is_latest_success(self.entry.run));
        // Neither has an extra attempt that failed to connect.
        let is_uneventful_failure = || {
            let latest = state.tasks.view().history(&self.task).and_then(|history| history.events.front());
            matches!(outcome, Outcome::Failure(_))
                && !is_in_progress
                && latest.is_some_and(|event| event.id != self.entry.run)
        };
        match self.is_journaled {
            true if self.kind == RunKind::Apply && *outcome == Outcome::Success && has_no_event() => {
                if self.task_exists(state) { LogAction::StoreRepeat(self.epoch) } else { LogAction::Discard }
            }
            true if self.kind == RunKind::Apply && is_uneventful_failure() => LogAction::Discard,
            true if self.task_exists(state) && self.kind.keeps_log(outcome) => {
                LogAction::Store { epoch: self.epoch, is_last_attempt: !is_in_progress }
            }
            false if is_in_progress => LogAction::Continue,
            false if !self.kind.is_one_off() => LogAction::Close,
            _ => LogAction::Discard,
        }
    }
}

impl Runs {
    pub(super) fn begin(&mut self, run: RunId, attempt: Attempt) {
        self.attempts.insert(run, attempt);
    }

    pub(super) fn get(&self, run: RunId) -> Option<&Attempt> {
        self.attempts.get(&run)
    }

    pub(super) fn record_heartbeat(&mut self, run: RunId, now: Duration) {
        self.attempts.entry(run).and_modify(|attempt| attempt.last_heartbeat = now);
    }

    pub(super) fn contains(&self, run: RunId) -> bool {
        self.attempts.contains_key(&run) || self.ending_attempts.iter().any(|ending| ending.run == run)
    }

    pub(super) fn has_task(&self, task: &TaskName) -> bool {
        self.attempts.values().any(|attempt| attempt.task == *task)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.attempts.is_empty() && self.ending_attempts.is_empty()
    }

    fn local_attempts(&self) -> impl Iterator<Item = &Attempt> {
        self.attempts.values().filter(|attempt| attempt.executor.is_none())
    }

    /// Whether a run under this agent's own lease has not exited yet.
    pub(super) fn has_local_attempts(&self) -> bool {
        self.local_attempts().next().is_some()
    }

    /// Whether all runs under this agent's own lease have exited and their results are stored.
    pub(super) fn is_locally_idle(&self) -> bool {
        !self.has_local_attempts() && !self.ending_attempts.iter().any(|ending| ending.is_local)
    }

    /// Whether this agent executes speculative plans, and no other run.
    pub(super) fn has_only_speculative_runs(&self) -> bool {
        self.has_local_attempts()
            && self.local_attempts().all(|attempt| speculative::is_speculative_name(&attempt.task))
    }

    pub(super) fn longest_local_grace(&self) -> Duration {
        self.local_attempts().map(|attempt| attempt.grace).max().unwrap_or_default()
    }

    /// Returns the attempts that other members execute.
    pub(super) fn delegated(&self) -> Vec<RunId> {
        self.attempts.iter().filter(|(_, attempt)| attempt.executor.is_some()).map(|(run, _)| *run).collect()
    }

    /// Returns a run's task, if the process `sender` executes the run.
    pub(super) fn task_if_executed_by(&self, sender: &ExecutorProcess, run: RunId) -> Option<&TaskName> {
        let attempt = self.get(run).filter(|attempt| attempt.executor.as_ref().is_none_or(|process| process == sender));
        attempt.map(|attempt| &attempt.task)
    }

    /// Whether the call comes from a run under this agent's own lease.
    pub(super) fn is_local(&self, call: &Call) -> bool {
        let (Call::Begin { run, .. }
        | Call::StorePlan { run, .. }
        | Call::DeletePlan { run, .. }
        | Call::StoreWorkspace { run, .. }
        | Call::StoreRevision { run, .. }
        | Call::Outputs { run, .. }
        | Call::KilledListeners { run, .. }
        | Call::AppliedResources { run, .. }
        | Call::NothingChanged { run, .. }
        | Call::Changes { run, .. }) = call
        else {
            return false;
        };
        self.get(*run).is_some_and(|attempt| attempt.executor.is_none())
    }

    /// Writes the start of a local run, or the plan or revision of any run.
    pub(super) fn handle_call(&mut self, id: CallId, call: Call, state: &mut State) {
        let (Call::Begin { from, run, .. }
        | Call::StorePlan { from, run, .. }
        | Call::DeletePlan { from, run }
        | Call::StoreWorkspace { from, run, .. }
        | Call::StoreRevision { from, run, .. }
        | Call::Outputs { from, run, .. }
        | Call::Inspected { from, run, .. }
        | Call::KilledListeners { from, run, .. }
        | Call::AppliedResources { from, run, .. }
        | Call::NothingChanged { from, run, .. }
        | Call::Changes { from, run, .. }) = &call
        else {
            return state.emit(Output::Reply(id, Reply::Rejected("this call is only for executors".to_owned())));
        };
        let run = *run;
        let is_current_term = self.get(run).is_some_and(|attempt| attempt.is_in_current_term(state));
        let task = if is_current_term { self.task_if_executed_by(from, run).cloned() } else { None };
        let Some(task) = task else {
            return state.emit(Output::Reply(id, Reply::NotLeader));
        };
        match call {
            // An approval overrides the guard, so it must not apply a plan with kept instances.
            Call::StorePlan { .. } if state.tasks.view().has_kept_instances(run) => {}
            Call::StorePlan { plan, .. } => {
                let Some(record) = PLAN.decode(&plan) else {
                    return state.emit(Output::Reply(id, Reply::Rejected("the plan cannot be read".to_owned())));
                };
                plans::store(&task, &record, self.get(run).and_then(|attempt| attempt.basis.clone()), state);
            }
            Call::DeletePlan { .. } => {
                if plans::approved_plan(&task, None, state).is_some() {
                    state.tasks.run(run).use_approval();
                }
                plans::delete_plan(&task, state);
            }
            Call::StoreRevision { revision, content, .. } => {
                let kind = self.get(run).map_or(RunKind::Inspect, |attempt| attempt.kind);
                let stored = callers::with_one_off(run, state, |one_off, state| {
                    let submission = one_off.and_then(|it| it.submission.as_mut());
                    revisions::store_validated(&task, run, kind, (&revision, &content), submission, state)
                });
                match stored {
                    Ok(revision) => state.tasks.run(run).record_module(Some(revision)),
                    Err(error) => return state.emit(Output::Reply(id, Reply::Rejected(error.to_string()))),
                }
            }
            Call::StoreWorkspace { workspace, .. } => {
                let Some(workspace) = records::WORKSPACE.decode(&workspace) else {
                    return state.emit(Output::Reply(id, Reply::Rejected("the workspace cannot be read".to_owned())));
                };
                let attempt = self.get(run).filter(|attempt| !attempt.is_record_dismissed);
                let kind = attempt.map_or(RunKind::Inspect, |attempt| attempt.kind);
                if let Err(owner) = super::workspaces::store_from_run(&task, kind, workspace, state) {
                    return state.recorder.defer(DeferredAction::Reply(id, Reply::UrlOwnedBy(owner.to_string())));
                }
            }
            Call::Outputs { outputs, .. } => match serde_json::from_slice(&outputs) {
                Ok(outputs) => state.tasks.run(run).record_outputs(&task, outputs),
                Err(_) => {
                    return state.emit(Output::Reply(id, Reply::Rejected("the outputs cannot be read".to_owned())));
                }
            },
            Call::Inspected { changes_present, text, .. } => {
                state.term.callers.record_result(run, OneOffResult::Plan(Plan { changes_present, text }));
            }
            Call::Changes { changes, .. } => {
                // The changes are persisted with the run's result.
                state.tasks.run(run).add_resources(changes);
                return state.emit(Output::Reply(id, Reply::Done));
            }
            Call::KilledListeners { listeners, .. } => {
                state.tasks.run(run).record_killed_listeners(listeners);
                return state.emit(Output::Reply(id, Reply::Done));
            }
            Call::NothingChanged { attempt, .. } => {
                state.tasks.run(run).record_nothing_changed(attempt);
                return state.emit(Output::Reply(id, Reply::Done));
            }
            Call::AppliedResources { resources, .. } => {
                self.attempts.entry(run).and_modify(|attempt| attempt.applied_resources = Some(resources));
                return state.emit(Output::Reply(id, Reply::Done));
            }
            _ => self.journal_start(run, state),
        }
        state.recorder.defer(DeferredAction::Reply(id, Reply::Done));
    }

    /// Writes an attempt to the journal under this leader's epoch.
    pub(super) fn journal_start(&mut self, run: RunId, state: &mut State) {
        let Some(attempt) = self.attempts.get_mut(&run) else { return };
        let max_overrun_ms = millis(state.settings.delegation.max_overrun);
        attempt.entry.placement =
            attempt.executor.as_ref().map(|process| RunPlacement { boot: process.boot, max_overrun_ms });
        attempt.entry.revision = state.term.revisions.for_run(run).map(|it| it.number);
        attempt.is_journaled = true;
        deployments::consume_confirmed_plan(&attempt.task, run, state);
        state.tasks.run(run).record_started(state.time.moment());
        if attempt.executor.is_some() || attempt.success_report.is_some() {
            state.tasks.run(run).record_may_outlive_leader(&attempt.task);
            applied::record_progress(state);
        }
        state.record_run(&attempt.task, &attempt.entry);
        state.events.record_start(&attempt.task, run, &state.tasks);
    }

    /// Marks a deleted task's attempts, so that no later leader mistakes them for runs of a new task with the same
    /// name.
    pub(super) fn mark_task_deleted(&mut self, task: &TaskName, state: &mut State) {
        for attempt in self.attempts.values_mut().filter(|attempt| attempt.task == *task) {
            attempt.entry.mark_task_deleted();
            // An entry from an earlier leadership term is handled as a previous leader's run, and may already be
            // closed.
            if attempt.is_journaled && attempt.is_in_current_term(state) {
                state.record_run(task, &attempt.entry);
            }
        }
    }

    /// Keeps a task's attempts from storing the location of a state that an operator has just given up.
    pub(super) fn mark_record_dismissed(&mut self, task: &TaskName) {
        for attempt in self.attempts.values_mut().filter(|attempt| attempt.task == *task) {
            attempt.is_record_dismissed = true;
        }
    }

    /// Cancels a run. `grace` overrides the run's own grace period. Returns how long the run has to exit.
    pub(super) fn cancel(
        &mut self,
        run: RunId,
        reason: CancelReason,
        grace: Option<Duration>,
        state: &mut State,
    ) -> Duration {
        let Some(attempt) = self.attempts.get(&run) else { return Duration::ZERO };
        let grace_period = grace.unwrap_or(attempt.grace);
        if attempt.executor.is_some() {
            let grace = grace.or(self.cancels.get(&run).and_then(|pending| pending.grace));
            self.cancels.insert(run, PendingCancel { reason, grace, resend_at: Duration::ZERO });
            self.resend_cancels(state);
        } else {
            state.emit(Output::Cancel { task: attempt.task.clone(), run, reason, grace });
        }
        grace_period
    }

    /// Resends cancellations to executors until their runs finish.
    pub(super) fn resend_cancels(&mut self, state: &mut State) {
        let now = state.time.now.mono;
        for (run, cancel) in self.cancels.iter_mut().filter(|(_, cancel)| cancel.resend_at <= now) {
            cancel.resend_at = now + CANCEL_RESEND_INTERVAL;
            if let Some(process) = self.attempts.get(run).and_then(|attempt| attempt.executor.as_ref()) {
                let member = process.id.clone();
                let reason = cancel.reason.clone();
                state.emit(Output::CancelRemote { member, run: *run, reason, grace: cancel.grace });
            }
        }
    }

    /// Finishes an attempt as interrupted: none of its processes remain, and its effects are unknown. `reason` is
    /// human-readable.
    pub(super) fn end_interrupted(&mut self, run: RunId, reason: String, state: &mut State) {
        let counts_in_metrics =
            self.get(run).is_some_and(|attempt| attempt.is_journaled && attempt.kind.is_counted_in_metrics());
        self.end(run, RunEnd { counts_in_metrics, interrupted: true, ..RunEnd::not_started(reason) }, state);
    }

    /// Stops tracking a delegated attempt without journaling a result. The attempt may continue under the next leader.
    pub(super) fn abandon(&mut self, run: RunId, state: &mut State) {
        if let Some(attempt) = self.attempts.get_mut(&run) {
            attempt.is_journaled = false;
        }
        self.end(
            run,
            RunEnd::not_started("this agent is no longer the leader; the next leader handles the run".to_owned()),
            state,
        );
    }

    /// Returns the success report if a scheduled command succeeded after this agent lost the leadership under which it
    /// started.
    pub(super) fn late_success(&self, run: RunId, end: &RunEnd, state: &State) -> Option<RunSuccess> {
        let is_late = |attempt: &&Attempt| attempt.is_journaled && !attempt.is_in_current_term(state);
        let attempt = self.get(run).filter(is_late)?;
        if end.outcome == WireOutcome::Success { attempt.success_report } else { None }
    }

    /// Finishes an attempt whose processes have all exited, and updates the scheduler, the journal and the driver.
    pub(super) fn end(&mut self, run: RunId, end: RunEnd, state: &mut State) {
        self.cancels.remove(&run);
        let Some(attempt) = self.attempts.remove(&run) else { return };
        let counts_in_metrics = end.counts_in_metrics;
        if attempt.is_in_current_term(state) {
            let outcome = attempt.end_in_current_term(end, state);
            let success_report = attempt.success_report.filter(|_| attempt.is_journaled && outcome == Outcome::Success);
            self.ending_attempts.push(EndingAttempt { run, is_local: attempt.executor.is_none(), success_report });
            let report = attempt.into_report(outcome, counts_in_metrics, Receipt::Stored, state);
            state.recorder.defer(DeferredAction::RunEnded(report));
        } else {
            let outcome = attempt.end_late(end, state);
            let report = attempt.into_report(outcome, counts_in_metrics, missing_receipt(run, state), state);
            state.emit(Output::RunEnded(Box::new(report)));
        }
    }

    /// Reports an attempt's result. If the result may not be committed, the next leader may repeat the run, so it is
    /// not reported as complete.
    pub(super) fn report(&mut self, mut report: RunReport, is_committed: bool, state: &mut State) {
        let index = self.ending_attempts.iter().position(|ending| ending.run == report.run);
        let ending = index.map(|index| self.ending_attempts.swap_remove(index));
        if !is_committed {
            if let Some(success) = ending.and_then(|ending| ending.success_report) {
                state.successes.record(success, true, state.time.wall);
            }
            report.outcome = journal::outcome(report.outcome, Err(ProposeError::OutcomeUnknown));
            report.receipt = report.receipt.map(|_| missing_receipt(report.run, state));
        }
        state.emit(Output::RunEnded(Box::new(report)));
    }
}

/// Returns the receipt for a result that was not journaled, with the run's success report if there is one.
fn missing_receipt(run: RunId, state: &State) -> Receipt {
    Receipt::Missing(state.successes.for_run(run).map(|reported| reported.success))
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
