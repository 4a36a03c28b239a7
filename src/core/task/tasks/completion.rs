//! Handles a finished attempt: records an event, schedules a retry, adds a trigger, or responds to a caller.
//!
//! A canceled run has an event and is not retried. Triggers that fired during the run are retained and run the task
//! afterward, because the canceled run did not see their data.

use std::time::Duration;

use crate::definition::spec::Buffer;
use crate::resource_changes::ResourceChanges;
use crate::rollout::{Effect, KeepHashes, RolloutOrder};
use crate::task::drift::DriftState;
use crate::task::incremental::{adds_all, restarts_drift_interval};
use crate::task::outbox::Outbox;
use crate::task::report::RunResult;
use crate::task::scheduler::Scheduler;
use crate::task::task_state::{
    ApprovalUse, ChangeKind, Moment, PendingTrigger, ReplacedByReload, Run, RunPhase, TaskState,
};
use crate::task::{Level, Outcome, RunId, RunKind, TaskOutput, Trigger, keep, preemption, shared_address};
use crate::time;

/// The minimum interval between the start of an interrupted attempt and its repeat, so that a persistent problem cannot
/// cause a busy loop.
const INTERRUPTED_RETRY_DELAY: Duration = Duration::from_secs(1);
/// The maximum number of instances in an event that are listed as not confirmed. Each event is replicated.
const UNCONFIRMED_IDS_MAX: usize = 32;

/// Handles the result of a task's finished attempt.
pub(super) struct AttemptCompletion<'a> {
    pub(super) task_state: &'a mut TaskState,
    pub(super) is_held: bool,
    /// The hashes of the attempt's inputs, if it had instances that a guard keeps.
    pub(super) kept_inputs: Option<KeepHashes>,
    pub(super) run: RunId,
    pub(super) at: Moment,
    pub(super) scheduler: &'a mut Scheduler,
    pub(super) outbox: &'a mut Outbox,
}

impl AttemptCompletion<'_> {
    /// Releases the attempt's targets, and records its effect on the task's chain and device.
    pub(super) fn end_rollout(&mut self, outcome: &Outcome, order: &mut RolloutOrder) {
        self.scheduler.targets.release(self.run);
        let Some(run) = &self.task_state.run else { return };
        if self.scheduler.lease != Some(run.epoch) {
            return;
        }
        if run.kind == RunKind::Apply && self.task_state.definition.exists() {
            self.scheduler.unreachable.record_attempt(self.task_state, outcome, self.at.mono);
        }
        let task = self.task_state.name().clone();
        let has_skipped_failures = *outcome == Outcome::Unchanged && order.service_failures(&task).is_some();
        let effect = match outcome {
            _ if has_skipped_failures => Effect::Untouched,
            Outcome::Success if run.kind.applies() && !self.task_state.is_uneventful_repeat() => Effect::Applied,
            Outcome::Success => Effect::Confirmed,
            Outcome::Unchanged if run.kind.applies() && !self.task_state.history.latest_run_only_planned() => {
                Effect::Confirmed
            }
            Outcome::Planned(_) if run.approval == ApprovalUse::Used => Effect::Partial,
            Outcome::Planned(_) | Outcome::Unchanged => Effect::Untouched,
            _ if run.attempt.exited_at.is_some() && !run.attempt.has_changed_nothing => Effect::Partial,
            Outcome::Interrupted(_) => Effect::None,
            _ => Effect::Untouched,
        };
        order.end_attempt(&task, self.run, effect);
        let Some(run) = self.task_state.run.as_mut() else { return };
        if run.attempt.has_changed_nothing && matches!(effect, Effect::Untouched | Effect::None) {
            run.attempt.basis.results.clone_from(&self.task_state.history.saved().last_success.results);
        }
        let has_new_failures = run.attempt.service_failure.is_some() && order.service_failures(&task).is_some();
        if !has_new_failures && !has_skipped_failures {
            return;
        }
        // The guard baseline of a failed service does not move.
        if self.kept_inputs.is_none() {
            run.attempt.basis.instances = Some(order.last_applied_names(&task));
        }
        if !has_skipped_failures {
            let applied = order.applied(&task, |_| true).unwrap_or_default();
            let unconfirmed = applied.into_iter().filter(|(_, is_certain)| !is_certain).take(UNCONFIRMED_IDS_MAX);
            run.attempt.unconfirmed_ids = unconfirmed.map(|(instance, _)| instance.id.clone()).collect();
        }
    }

    /// Finishes the run or schedules its next attempt, depending on the outcome.
    pub(super) fn handle(&mut self, outcome: Outcome) {
        let is_drift_check = self.task_state.run.as_ref().is_some_and(|run| run.trigger == Trigger::DriftCheck);
        let replaced = self.task_state.run.as_ref().and_then(|run| run.replaced);
        let is_uneventful_extra = self
            .task_state
            .regular_run()
            .is_some_and(|run| run.is_uneventful_extra() && run.attempt.has_failed_to_connect);
        let skips_ticks = !is_drift_check && !matches!(outcome, Outcome::Interrupted(_));
        let skipped_tick = self
            .task_state
            .regular_run()
            .and_then(|run| self.task_state.schedule.first_tick_since(run.started_at, self.at));
        if outcome == Outcome::Success {
            self.task_state.record_run_time(self.at);
        }
        let is_incremental = self.task_state.definition.spec.run.lists_changes && !adds_all(self.task_state);
        if outcome == Outcome::Unchanged || outcome == Outcome::Success && is_incremental {
            self.task_state.repeat_after_failover(self.at);
        }
        match self.outcome_after_cancel(outcome) {
            outcome if self.task_state.regular_run().is_none() => self.finish_one_off(outcome),
            outcome if replaced == Some(ReplacedByReload::Task) => self.finish_for_deleted_task(&outcome),
            Outcome::Cancelled(cancel_message) => {
                abort_run(self.task_state, RunResult::Cancelled, &cancel_message, self.outbox, self.at);
            }
            outcome if is_drift_check => self.finish_drift_check(outcome),
            Outcome::Success if self.task_state.is_uneventful_repeat() => self.finish_repeat(),
            Outcome::Success | Outcome::Drifted(_) => self.finish_applied(),
            Outcome::Planned(_) if self.kept_inputs.is_some() => {
                self.task_state.last_run.discarded_inputs = self.kept_inputs;
                self.finish_interrupted(keep::PLAN_DISCARDED);
            }
            Outcome::Planned(text) => self.finish_planned(text),
            Outcome::Unchanged => self.finish_skipped(),
            Outcome::Interrupted(_) if self.task_state.run.as_ref().is_some_and(|run| run.is_preempted) => {
                self.finish_stalled_repeat();
            }
            Outcome::Interrupted(reason) => self.finish_interrupted(&reason),
            Outcome::Failure(_) if is_uneventful_extra => self.finish_extra_attempt(),
            Outcome::Failure(cause) => self.retry_or_fail(&cause),
            Outcome::TimedOut(text) => abort_run(self.task_state, RunResult::TimedOut, &text, self.outbox, self.at),
        }
        if skips_ticks
            && self.task_state.run.is_none()
            && let Some(tick) = skipped_tick
        {
            let tick = time::in_zone(tick, self.at.zone);
            let text = format!("task was due at {tick} while it was running: scheduled runs since then are skipped");
            self.outbox.log(Level::Info, self.task_state.name(), None, text);
        }
    }

    /// Adjusts the outcome of an attempt whose run may have been canceled in the meantime. A success remains a success.
    fn outcome_after_cancel(&self, outcome: Outcome) -> Outcome {
        let cancelled_by = self.task_state.run.as_ref().and_then(|run| run.cancelled_by.clone());
        match (outcome, cancelled_by) {
            // The start and the cancellation were already reported, so the run needs an event.
            (Outcome::Unchanged, Some(cancel_message)) if self.task_state.regular_run().is_some() => {
                Outcome::Cancelled(cancel_message)
            }
            (outcome @ (Outcome::Success | Outcome::Unchanged | Outcome::Planned(_) | Outcome::Drifted(_)), _)
            | (outcome, None) => outcome,
            (Outcome::Failure(cause), Some(cancel_message)) => {
                Outcome::Cancelled(format!("{cancel_message}; it had failed: {cause}"))
            }
            (Outcome::Interrupted(_) | Outcome::Cancelled(_) | Outcome::TimedOut(_), Some(cancel_message)) => {
                Outcome::Cancelled(cancel_message)
            }
        }
    }

    /// Finishes a run that applied its inputs. One that corrected drift restarts the interval, whatever its trigger.
    fn finish_applied(&mut self) {
        let has_corrected = self.task_state.run.as_ref().is_some_and(|run| run.corrects_drift);
        self.task_state.history.sync_mut().needs_address_check = shared_address::may_be_deleted(self.task_state);
        let failure = self.task_state.run.as_ref().and_then(|run| run.attempt.service_failure.as_ref());
        let exception = failure.map_or_default(|failure| format!(", but {failure}"));
        self.finish_succeeded(RunResult::Success, format!("run succeeded{exception}"));
        let TaskState { history, definition, .. } = &mut *self.task_state;
        if has_corrected && history.latest().is_some_and(|event| !restarts_drift_interval(&definition.spec, event)) {
            history.record_no_drift(self.run, self.at.wall);
        }
    }

    /// Finishes the run with a successful event.
    fn finish_succeeded(&mut self, result: RunResult, text: String) {
        self.task_state.end_run(result, self.at);
        self.task_state.history.attempts_mut().needs_repeat = false;
        self.log(Level::Info, text);
    }

    /// Finishes a successful repeat without an event, because thousands of them would displace the useful ones.
    fn finish_repeat(&mut self) {
        let Some(run) = self.task_state.run.take() else { return };
        self.task_state.history.record_repeat(run.id, run.attempt.basis, self.at.wall);
        self.log(Level::Info, "run succeeded".to_owned());
    }

    /// Finishes an extra attempt that failed to connect. It has no event, so the backoff continues.
    fn finish_extra_attempt(&mut self) {
        let Some(run) = self.task_state.run.take() else { return };
        let attempts = self.task_state.history.attempts_mut();
        attempts.add_partial(run.started_at, run.attempt.basis.results);
        attempts.latest.end_run();
        self.log(Level::Info, "the device is still unreachable".to_owned());
    }

    /// Finishes a run whose plan awaits approval. The run still fails if an earlier attempt failed to apply the
    /// approved plan.
    fn finish_planned(&mut self, text: String) {
        if let Some(run) = &mut self.task_state.run
            && let ApprovalUse::Failed { exit_code } = run.approval
        {
            run.attempt.exit_code = exit_code;
            self.log(Level::Info, text);
            return fail_run(self.task_state, self.outbox, self.at);
        }
        // The attempt applied one plan, and then planned a pending Terraform action.
        if let Some(run) = self.task_state.run.as_ref().filter(|run| run.approval == ApprovalUse::Used) {
            self.task_state.history.attempts_mut().add_partial(run.started_at, run.attempt.basis.results.clone());
        }
        self.finish_succeeded(RunResult::Planned, text);
    }

    /// Finishes a skipped run. The last success now also covers this run's inputs.
    fn finish_skipped(&mut self) {
        let Some(run) = self.task_state.run.take() else { return };
        // CTS clients count the events that a condition triggers.
        if !matches!(run.trigger, Trigger::Failover | Trigger::Reload) {
            self.task_state.history.record_skipped(run.event(RunResult::Success, None, self.at.wall));
        }
        self.task_state.requests.complete(run.request.tickets, None);
        self.task_state.history.confirm_applied(run.attempt.basis);
        self.task_state.history.attempts_mut().needs_repeat = false;
        self.log(Level::Info, "run skipped: nothing has changed since the last successful run".to_owned());
    }

    /// Finishes a deleted task's run, without recording an event for the new task of the same name.
    fn finish_for_deleted_task(&mut self, outcome: &Outcome) {
        let tickets = self.task_state.run.take().map_or_default(|run| run.request.tickets);
        self.task_state.requests.complete(tickets, outcome.result().1.as_deref());
        self.log(Level::Info, "a run of a deleted task with the same name finished".to_owned());
    }

    /// Finishes a run that lost its permission to execute, and triggers the task again. Its requests wait for the new
    /// run.
    fn finish_interrupted(&mut self, reason: &str) {
        let is_leader = self.scheduler.is_leader();
        let task_state = &mut *self.task_state;
        let at = self.at;
        // Skip the delay if the executor is gone or rejected the run, because another member will execute it.
        let is_executor_unavailable = self.scheduler.assigner().zip(task_state.last_run.executor.as_ref()).is_some_and(
            |(assigner, last_executor)| {
                !assigner.is_available(last_executor)
                    || assigner.rejection(task_state.name(), last_executor, at.mono).is_some()
            },
        );
        // An inherited attempt started under a previous leader, so its start time may be unknown.
        let started_at = task_state.run.as_ref().and_then(|run| run.attempt.basis.inputs_taken_at);
        let remaining = started_at.map(|started_at| (started_at + INTERRUPTED_RETRY_DELAY).saturating_sub(at.mono));
        let delay = remaining
            .filter(|remaining| !is_executor_unavailable && !remaining.is_zero())
            .map(|remaining| Buffer { min: remaining, max: remaining });
        let needs_repeat = task_state.run.as_ref().is_none_or(|run| run.replaced.is_none());
        let trigger = task_state.run.take().map_or(Trigger::Failover, |run| {
            // A run that never started has no event. A failed attempt means that it did start.
            if run.attempt.exited_at.is_some() || !run.errors.is_empty() {
                let event = run.event(RunResult::Interrupted, Some(reason.to_owned()), at.wall);
                task_state.history.record_once(event, run.attempt.basis);
            }
            task_state.requests.add(run.request.tickets, run.request.requested_by);
            run.trigger
        });
        // The effects of the run are unknown, so the task runs again even if nothing changed.
        task_state.history.attempts_mut().needs_repeat = needs_repeat;
        task_state.last_run.inherited_run_inputs = None;
        if is_leader && needs_repeat && task_state.definition.may_run() && task_state.pending.is_none() {
            task_state.add_trigger(trigger, delay, at);
        }
        self.log(Level::Warn, format!("run interrupted: {reason}"));
    }

    /// Finishes a repeat that was interrupted because it stalled. The next run takes its place ahead of all tasks that
    /// have waited for its target.
    fn finish_stalled_repeat(&mut self) {
        let started_at = self.task_state.run.as_ref().and_then(|run| run.attempt.basis.inputs_taken_at);
        self.finish_interrupted("the repeat was stalled, so the command runs again");
        if let Some(pending) = self.task_state.pending.as_mut().filter(|it| it.change != ChangeKind::GuardRelease) {
            *pending = PendingTrigger::due(pending.trigger, started_at.unwrap_or(self.at.mono));
        }
    }

    /// Schedules a retry after a failed attempt, or fails the run.
    fn retry_or_fail(&mut self, cause: &str) {
        let task_state = &mut *self.task_state;
        let at = self.at;
        let retry = task_state.definition.spec.retry;
        let retries = task_state.retries_per_run();
        let may_run = task_state.definition.may_run();
        let Some(run) = &mut task_state.run else { return };
        run.errors.push(cause.to_owned());
        task_state.history.attempts_mut().add_partial(run.started_at, run.attempt.basis.results.clone());
        if run.approval == ApprovalUse::Used {
            run.approval = ApprovalUse::Failed { exit_code: run.attempt.exit_code };
        }
        let may_continue = self.scheduler.lease == Some(run.epoch) && may_run && run.replaced.is_none();
        if may_continue && !self.is_held && !run.is_stopped_by_warning() && run.attempt.number < retries {
            let wait = self.scheduler.backoff(retry, run.attempt.number);
            run.phase = RunPhase::BackingOff(at.plus(wait));
            run.attempt.number += 1;
            let text = format!("run failed, retrying in {:.1} s: {cause}", wait.as_secs_f64());
            self.log(Level::Warn, text);
        } else {
            fail_run(self.task_state, self.outbox, self.at);
        }
    }

    /// Stores the result of a drift check without recording an event, and triggers the task if it corrects drift.
    fn finish_drift_check(&mut self, outcome: Outcome) {
        let is_leader = self.scheduler.is_leader();
        let task_state = &mut *self.task_state;
        let at = self.at;
        let had_drift = task_state.history.has_drifted();
        task_state.count_stalled_check(matches!(outcome, Outcome::Interrupted(_)));
        let (level, text) = match outcome {
            Outcome::Drifted(text) => {
                let level = if had_drift { Level::Info } else { Level::Warn };
                let message = format!("drift: {text}");
                end_drift_check(task_state, Ok(Some(text)), at);
                if is_leader && task_state.definition.may_run() && task_state.must_correct_drift() {
                    task_state.add_trigger(Trigger::Drift, None, at);
                }
                (level, message)
            }
            Outcome::Success | Outcome::Unchanged | Outcome::Planned(_) => {
                end_drift_check(task_state, Ok(None), at);
                task_state.history.sync_mut().needs_address_check = false;
                (Level::Info, if had_drift { "drift: resolved" } else { "drift: none" }.to_owned())
            }
            Outcome::Failure(reason) | Outcome::TimedOut(reason) => {
                let message = format!("the drift check failed: {reason}");
                end_drift_check(task_state, Err(reason), at);
                (Level::Warn, message)
            }
            Outcome::Interrupted(reason) | Outcome::Cancelled(reason) => {
                if is_leader {
                    task_state.schedule.next_drift_check = preemption::repeat_at(task_state, at);
                }
                task_state.run = None;
                (Level::Info, format!("the drift check was interrupted: {reason}"))
            }
        };
        self.log(level, text);
    }

    /// Finishes a one-off run and notifies its caller. Only a destroy and the successful first run of a task that is
    /// being created are recorded as task events.
    fn finish_one_off(&mut self, outcome: Outcome) {
        let task_state = &mut *self.task_state;
        let at = self.at;
        let kind = task_state.run.as_ref().map(|run| run.kind);
        let is_first_apply = kind == Some(RunKind::FirstApply);
        let (result, error) = outcome.result();
        // `-once` has no retry that could repair what the command reported.
        let outcome = match task_state.run.as_ref().and_then(|run| run.attempt.service_failure.clone()) {
            Some(failure) if self.scheduler.only_one_offs => Outcome::Failure(failure),
            _ => outcome,
        };
        match &outcome {
            _ if kind == Some(RunKind::Terraform) => {
                let event = task_state.run.take().map(|run| run.event(result, error, at.wall));
                if let Some(event) = event {
                    self.outbox.push(TaskOutput::TerraformFinished(task_state.name().clone(), event));
                }
            }
            Outcome::Unchanged => task_state.run = None,
            _ if let Some(run @ Run { kind: RunKind::Destroy, .. }) = task_state.run.as_deref_mut() => {
                // The resources no longer match any inputs, so no later run may be skipped.
                run.attempt.basis.fingerprint = None;
                run.errors.extend(error);
                task_state.end_run(result, at);
            }
            Outcome::Success | Outcome::Planned(_) if is_first_apply && task_state.definition.is_hidden() => {
                task_state.end_run(result, at);
            }
            _ => task_state.run = None,
        }
        self.outbox.push(TaskOutput::OneOffFinished { run: self.run, outcome });
    }

    fn log(&mut self, level: Level, text: String) {
        self.outbox.log(level, self.task_state.name(), Some(self.run), text);
    }
}

/// Fails a task's run with the errors of its attempts.
fn fail_run(task_state: &mut TaskState, outbox: &mut Outbox, at: Moment) {
    let run = task_state.run.as_ref().map(|run| run.id);
    let error = task_state.end_run(RunResult::Failure, at).unwrap_or_default();
    let text = format!("could not apply changes for task {}: {error}", task_state.name());
    outbox.log(Level::Error, task_state.name(), run, text);
}

/// Fails a run that is between attempts. The task remains due, because its next attempt is still needed.
pub(super) fn end_retries(task_state: &mut TaskState, outbox: &mut Outbox, at: Moment) {
    let Some(trigger) = task_state.regular_run().map(|run| run.trigger) else { return };
    fail_run(task_state, outbox, at);
    task_state.add_trigger(trigger, None, at);
}

/// Finishes a task's run with this result and error, without retrying.
pub(super) fn abort_run(task_state: &mut TaskState, result: RunResult, error: &str, outbox: &mut Outbox, at: Moment) {
    let Some(run) = &mut task_state.run else { return };
    let id = run.id;
    run.errors = vec![error.to_owned()];
    task_state.end_run(result, at);
    let level = if result == RunResult::Cancelled { Level::Warn } else { Level::Error };
    outbox.log(level, task_state.name(), Some(id), format!("run terminated: {error}"));
}

/// Finishes a drift check, and stores the drift that it detected or its error.
fn end_drift_check(task_state: &mut TaskState, check_result: Result<Option<String>, String>, at: Moment) {
    let Some(run) = task_state.run.take() else { return };
    task_state.record_drift_check(run.attempt.basis.inputs_taken_at, check_result.is_err(), at);
    let mut state = DriftState::after_check(task_state.history.saved().drift.as_ref(), check_result, run.id, at.wall);
    if let Some(drift) = state.detected.as_mut().filter(|drift| drift.run == run.id) {
        drift.resources = run.resources.map(ResourceChanges::into_stored);
    }
    task_state.history.record_drift(state);
}
