//! The state of one task: its pending trigger, its wait, and its current run.
//!
//! These three are independent. A *pending trigger* has not caused a run yet, and may be in its buffer period. A *wait*
//! is for a previous leader's run that may still be in progress. A *run* is either executing or backing off between
//! attempts. A task starts when it has a pending trigger and nothing blocks it.

pub(super) mod behind;
mod drift_timer;
pub(super) mod early;
mod queue;
mod report;
mod requests;
mod retry;
mod run;
mod schedule;
mod stall;

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use jiff::tz::TimeZone;
use quorate_proto::{Epoch, MemberId};

use self::early::EarlyTrigger;
use self::requests::Requests;
pub(super) use self::run::{ApprovalUse, CurrentAttempt, ReplacedByReload, Run, RunPhase, RunTickets};
pub(super) use self::schedule::CLOCK_STEP_MAX;
use self::schedule::Schedule;
use super::applied::{AttemptBasis, RevisionKey};
use super::assigner::NoExecutor;
use super::conflicts::Conflicts;
use super::default_guard::InputView;
use super::device::DeviceSigns;
use super::history::{History, failure_text, stored_failure_text};
use super::input_changes::AttemptInputs;
use super::keep::{Keeping, KeptInputs};
use super::manual::ManualRun;
use super::obstacle::Waiver;
use super::output::{Inputs, Trigger, TriggerTimes};
use super::report::RunResult;
use super::sync::{OutOfSync, StoredTime};
use crate::definition::cron::Cron;
use crate::definition::fingerprint::Fingerprint;
use crate::definition::spec::{Buffer, TaskSpec};
use crate::definition::{MODULE_HASH_LEN, Query, Site};
use crate::revision::RevisionId;
use crate::rollout::failing::{FailingInstances, KeepPolicy};
use crate::rollout::{KeepHashes, KeptInstances};
use crate::task::{
    AcceptedLoss, AppliedState, ChangedKind, DesiredState, Obstacle, ObstacleKind, RunId, RunKind, TaskName,
};

/// A point in time on both clocks: monotonic for timers, and wall clock for display.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Moment {
    /// The time on the `Now::mono` clock.
    pub mono: Duration,
    /// The wall-clock time.
    pub wall: Timestamp,
    /// This agent's time zone, for schedules that specify none.
    pub zone: &'static TimeZone,
}

impl Moment {
    pub(crate) fn plus(self, wait: Duration) -> Self {
        Self { mono: self.mono.saturating_add(wait), wall: self.wall.checked_add(wait).unwrap_or(self.wall), ..self }
    }

    fn earlier(self, other: Self) -> Self {
        if other.mono < self.mono { other } else { self }
    }
}

/// A trigger that has not caused a run yet.
#[derive(Debug, Clone)]
pub(super) struct PendingTrigger {
    pub(super) trigger: Trigger,
    pub(super) buffer_state: BufferState,
    /// When the first trigger fired.
    pub(super) first_fired_at: Duration,
    /// The most significant change among the triggers.
    pub(super) change: ChangeKind,
    /// A change that altered no input, and gets its run after this drift check.
    pub(super) deferred_noise: Option<Trigger>,
    /// Set while an instance change may run early.
    pub(super) early: Option<EarlyTrigger>,
    /// Whether the only trigger is the turn for an [extra attempt](super::extra_attempts).
    pub(super) is_extra: bool,
}

/// How a change affects a buffer period.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ChangeKind {
    /// No input changed, as when a health check has new output. This delays nothing else.
    Noise,
    /// An input changed, or the trigger is not a change.
    Inputs,
    /// Enough instances returned for a guard, or for keeping to end. They return one by one, and a run with the first would
    /// remove the others, so no retry, request or success of an upstream task ends the buffer period.
    GuardRelease,
}

impl PendingTrigger {
    /// Creates a trigger that has been due since this time.
    pub(super) fn due(trigger: Trigger, since: Duration) -> Self {
        Self {
            trigger,
            buffer_state: BufferState::Due(since),
            first_fired_at: since,
            change: ChangeKind::Inputs,
            deferred_noise: None,
            early: None,
            is_extra: false,
        }
    }

    fn is_buffering_release(&self) -> bool {
        self.change == ChangeKind::GuardRelease && matches!(self.buffer_state, BufferState::Buffering { .. })
    }

    pub(super) fn times(&self) -> TriggerTimes {
        TriggerTimes { first_fired_at: self.first_fired_at, buffer_expired_at: self.buffer_state.expires_at() }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum BufferState {
    /// The buffer period is running. Contains when it expires, and how far it can be extended.
    Buffering { expires_at: Moment, max_expires_at: Moment },
    /// The task has been due since this time.
    Due(Duration),
}

impl BufferState {
    fn start(buffer: Buffer, at: Moment) -> Self {
        let max_expires_at = at.plus(buffer.max);
        Self::Buffering { expires_at: at.plus(buffer.min).earlier(max_expires_at), max_expires_at }
    }

    /// Restarts a running buffer period for another trigger, up to its maximum.
    fn extend(self, buffer: Buffer, at: Moment) -> Self {
        let Self::Buffering { max_expires_at, .. } = self else { return self };
        Self::Buffering { expires_at: at.plus(buffer.min).earlier(max_expires_at), max_expires_at }
    }

    fn expires_at(self) -> Duration {
        match self {
            Self::Buffering { expires_at, .. } => expires_at.mono,
            Self::Due(since) => since,
        }
    }
}

/// A wait for a previous leader's run that may still be in progress.
#[derive(Debug)]
pub(super) struct RunWait {
    pub(super) until: Duration,
    pub(super) obstacle: Obstacle,
}

impl RunWait {
    pub(super) fn new(until: Duration, text: String, at: Moment) -> Self {
        let obstacle = match until {
            Duration::MAX => ObstacleKind::FormerRun.self_clearing(text),
            _ => ObstacleKind::FormerRun.until(at.plus(until.saturating_sub(at.mono)).wall, text),
        };
        Self { until, obstacle }
    }
}

/// A one-off run that has not started.
#[derive(Debug)]
pub(super) struct PendingOneOff {
    pub(super) id: RunId,
    pub(super) kind: RunKind,
    pub(super) trigger: Trigger,
    pub(super) manual: Option<ManualRun>,
    /// The definition to try.
    pub(super) spec: Arc<TaskSpec>,
    /// Which failing instances an inspection keeps.
    pub(super) keep_policy: KeepPolicy,
    pub(super) requested_by: Option<String>,
    pub(super) requested_at: Duration,
    /// The obstacles that the request bypassed with `-force`.
    pub(super) forced_obstacles: Vec<ObstacleKind>,
}

impl PendingOneOff {
    /// Converts the pending one-off run into a started run.
    pub(super) fn into_run(self, epoch: Epoch, at: Moment) -> Run {
        let request = RunTickets { tickets: Vec::new(), requested_by: self.requested_by };
        Run { kind: self.kind, request, ..Run::new(self.id, self.trigger, epoch, at.wall) }
    }
}

/// The state of one task. Runs are boxed because they are large and most tasks are idle.
#[derive(Debug)]
pub(super) struct TaskState {
    pub(super) definition: TaskDefinition,
    pub(super) schedule: Schedule,
    pub(super) requests: Requests,
    pub(super) pending: Option<PendingTrigger>,
    pub(super) one_off: Option<Box<PendingOneOff>>,
    /// Whether an approved plan is ready for the next run.
    pub(super) is_approved: bool,
    pub(super) previous_run_wait: Option<RunWait>,
    /// The time until which the task is parked after repeated failures.
    pub(super) parked_until: Option<Moment>,
    /// Why the task's run currently has no executor.
    pub(super) no_executor_reason: Option<NoExecutor>,
    /// The obstacles that were found in the last scheduling pass.
    pub(super) obstacles: Vec<Obstacle>,
    /// What a tripped guard with `guard_mode = "keep"` did at the last scheduling pass.
    pub(super) keeping: Option<Keeping>,
    /// The failing instances that the task keeps.
    pub(super) failing: FailingInstances,
    pub(super) input_view: InputView,
    pub(super) conflicts: Conflicts,
    /// The sites of a pool that were stale at the last scheduling pass.
    pub(super) stale_sites: Vec<Site>,
    /// The number of applied instances at the last scheduling pass, if they differ from the baseline.
    pub(super) count_with_kept: Option<usize>,
    /// The number of instances that the sources listed at the last scheduling pass.
    pub(super) discovered_instances: Option<usize>,
    /// The next time that an obstacle clears or a window opens or closes.
    pub(super) next_obstacle_change: Option<Timestamp>,
    /// The obstacle that was last logged as a warning.
    pub(super) logged_obstacle: Option<Obstacle>,
    /// The sync status from the last scheduling pass, or `None` if the task is in sync.
    pub(super) out_of_sync: Option<OutOfSync>,
    /// When the sync status next changes without any input: at a scheduled time, or after `warn_behind`.
    pub(super) next_pass_at: Option<Timestamp>,
    pub(super) run: Option<Box<Run>>,
    pub(super) last_run: LastRun,
    pub(super) history: History,
}

/// The specification of a task, and whether it may run.
#[derive(Debug)]
pub(super) struct TaskDefinition {
    pub(super) spec: Arc<TaskSpec>,
    /// The queries of `spec`.
    pub(super) queries: Vec<Query>,
    /// Those of `queries` whose results a run receives, in sorted order. The others only trigger it.
    pub(super) input_queries: Vec<Query>,
    pub(super) device: DeviceSigns,
    pub(super) enabled: bool,
    pub(super) stage: TaskLifecycle,
    /// The revision that the task should apply, or `None` if it is not stored yet.
    pub(super) revision: Option<RevisionKey>,
    /// The numbers of the stored revisions that write the same as `revision`. Only known with `guard_mode = "keep"`.
    pub(super) revisions_with_same_effect: Vec<u64>,
    /// The number and time of the revision, if there is an earlier one to roll back to.
    pub(super) revertible_revision: Option<(u64, i64)>,
    /// Whether the next run will find an edit of the leader's module.
    pub(super) has_module_edit: bool,
}

/// A task's lifecycle stage, from creation to removal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TaskLifecycle {
    /// The task exists only for a one-off run before it is created.
    Provisional,
    Created,
    /// The task was removed, but its process has not exited.
    Removed,
    /// The task was discarded instead of created, but its one-off run's process has not exited.
    Discarded,
}

impl TaskDefinition {
    /// Returns the definition with the effective `enabled` flag. A removed task keeps its configured flag.
    pub(super) fn effective_spec(&self) -> Arc<TaskSpec> {
        if self.spec.enabled == self.enabled || self.is_removed() {
            Arc::clone(&self.spec)
        } else {
            Arc::new(TaskSpec { enabled: self.enabled, ..TaskSpec::clone(&self.spec) })
        }
    }

    /// Whether the task runs when triggered.
    pub(super) fn may_run(&self) -> bool {
        self.enabled && self.exists()
    }

    /// Whether a configuration change triggers the task.
    pub(super) fn runs_on_reload(&self) -> bool {
        self.may_run() && !self.spec.runs_only_on_schedule()
    }

    /// Whether the task was created and has not been removed.
    pub(super) fn exists(&self) -> bool {
        self.stage == TaskLifecycle::Created
    }

    /// Whether the task was removed or discarded, and is only retained until its process exits.
    pub(super) fn is_removed(&self) -> bool {
        matches!(self.stage, TaskLifecycle::Removed | TaskLifecycle::Discarded)
    }

    /// Whether the task was never created, and is therefore omitted from reports.
    pub(super) fn is_hidden(&self) -> bool {
        matches!(self.stage, TaskLifecycle::Provisional | TaskLifecycle::Discarded)
    }
}

/// Details of a task's latest run that affect the next one.
#[derive(Debug, Default)]
pub(super) struct LastRun {
    /// When the latest apply started that was not skipped.
    pub(super) started_at: Option<Moment>,
    /// The current or last executor, if delegation is enabled.
    pub(super) executor: Option<MemberId>,
    /// The input hash of a run inherited from the previous leader, until this leader has compared it with its own
    /// inputs.
    pub(super) inherited_run_inputs: Option<Fingerprint>,
    /// A hint on how to fix this run's failure.
    pub(super) advice: Option<(RunId, String)>,
    /// How many stalled drift checks were interrupted since the last one that finished in time.
    pub(super) stalled_checks: u32,
    /// How long this leader's latest successful run with all instances took. A repeat has no event, and incremental runs
    /// can displace those of all others.
    pub(super) full_run_time: Option<Duration>,
    /// The hashes of the inputs, if the run had kept instances and its plan needed approval.
    pub(super) discarded_inputs: Option<KeepHashes>,
}

impl TaskState {
    /// Returns the queries for the next run. A one-off run may use a different definition than the task.
    pub(super) fn next_queries(&self) -> std::borrow::Cow<'_, [Query]> {
        self.one_off.as_ref().map_or(self.definition.queries.as_slice().into(), |one_off| one_off.spec.queries().into())
    }

    pub(super) fn new(spec: TaskSpec, cron: Option<Cron>) -> Self {
        Self {
            schedule: Schedule::new(cron),
            definition: TaskDefinition {
                enabled: spec.enabled,
                stage: TaskLifecycle::Created,
                revision: None,
                revisions_with_same_effect: Vec::new(),
                revertible_revision: None,
                has_module_edit: false,
                queries: spec.queries(),
                input_queries: spec.input_queries(),
                device: DeviceSigns::of(&spec),
                spec: Arc::new(spec),
            },
            requests: Requests::default(),
            pending: None,
            one_off: None,
            is_approved: false,
            previous_run_wait: None,
            parked_until: None,
            no_executor_reason: None,
            obstacles: Vec::new(),
            keeping: None,
            failing: FailingInstances::default(),
            input_view: InputView::default(),
            conflicts: Conflicts::default(),
            stale_sites: Vec::new(),
            count_with_kept: None,
            discovered_instances: None,
            next_obstacle_change: None,
            logged_obstacle: None,
            out_of_sync: None,
            next_pass_at: None,

            run: None,
            last_run: LastRun::default(),
            history: History::default(),
        }
    }

    pub(super) fn name(&self) -> &TaskName {
        &self.definition.spec.name
    }

    /// Whether this task is only a placeholder for a speculative plan.
    pub(super) fn is_speculative(&self) -> bool {
        super::speculative::is_speculative_name(self.name())
    }

    /// Sets the definition of the task.
    pub(super) fn set_spec(&mut self, spec: TaskSpec) {
        if *self.definition.spec != spec {
            let old_inputs = std::mem::replace(&mut self.definition.input_queries, spec.input_queries());
            self.input_view.record_edit(&old_inputs, &self.definition.input_queries);
            self.definition.queries = spec.queries();
            self.definition.device = DeviceSigns::of(&spec);
            self.definition.spec = spec.into();
            self.schedule.next_retry = None;
            // Other members may match now.
            self.no_executor_reason = None;
        }
    }

    /// Makes the next attempt due now, if the run is between two attempts.
    pub(super) fn skip_backoff(&mut self, at: Moment) {
        if let Some(Run { phase: phase @ RunPhase::BackingOff(_), .. }) = self.run.as_deref_mut() {
            *phase = RunPhase::Due(at.mono);
        }
    }

    /// Triggers the task if its last run failed or was interrupted, and no other run is pending or in progress.
    pub(super) fn repeat_failed_run(&mut self, at: Moment) {
        let has_failed = self.history.runs().next().is_some_and(|event| event.needs_retry() || event.is_interrupted());
        if has_failed && self.regular_run().is_none() && self.definition.may_run() && self.pending.is_none() {
            self.add_trigger(Trigger::Request, None, at);
        }
    }

    /// Whether a caller is waiting for the next or current run. A requested run starts even if nothing changed or the
    /// task is parked.
    pub(super) fn is_requested(&self) -> bool {
        self.one_off.is_some()
            || !self.requests.tickets.is_empty()
            || self.run.as_ref().is_some_and(|run| !run.request.tickets.is_empty())
    }

    /// Returns the instance loss that an operator accepted for the next attempt.
    pub(super) fn accepted_loss(&self) -> &AcceptedLoss {
        match &self.requests.guard_override {
            Some((ticket, accepted)) if self.is_request_pending(*ticket) => accepted,
            _ => &AcceptedLoss::Nothing,
        }
    }

    /// Returns the inputs of the task's automatic runs, if they pass a tripped guard.
    pub(super) fn kept_inputs(&self) -> Option<&KeptInputs> {
        if let Some(Keeping::Active(inputs)) = &self.keeping { Some(inputs) } else { None }
    }

    /// Returns the instances that the next run receives instead of the listed ones.
    pub(super) fn kept_instances(&self) -> Option<&KeptInstances> {
        self.kept_inputs().filter(|_| self.one_off.is_none())?.instances.as_ref()
    }

    /// Whether the task has applied everything except the removals that its guard withholds.
    pub(super) fn has_applied_kept_inputs(&self) -> bool {
        self.kept_inputs().is_some_and(|it| it.are_applied) && !self.history.saved().sync.needs_run()
    }

    /// Returns the guard that keeps the task out of sync while its runs continue.
    pub(super) fn keeping_guard(&self) -> Option<&Obstacle> {
        let is_keeping = self.kept_inputs().is_some() && self.history.saved().sync.differs_since.is_some();
        self.obstacles
            .iter()
            .find(|it| is_keeping && it.kind == ObstacleKind::Guard || it.kind == ObstacleKind::OnlyKept)
    }

    /// Whether the last scheduling pass found that the task has only kept instances, and no guard that blocks it.
    pub(super) fn has_only_kept(&self) -> bool {
        self.obstacles.iter().any(|obstacle| obstacle.kind == ObstacleKind::OnlyKept)
    }

    /// Whether an operator confirmed a plan that the next or current run applies.
    pub(super) fn has_confirmed_plan(&self) -> bool {
        self.requests.confirmed_ticket.is_some_and(|ticket| self.is_request_pending(ticket))
    }

    /// Whether the task must correct detected drift, and no run has attempted that yet.
    pub(super) fn must_correct_drift(&self) -> bool {
        let corrects_drift = self.definition.spec.run.drift.is_some_and(|drift| drift.corrects)
            || self.history.saved().sync.needs_address_check;
        corrects_drift && self.history.has_drifted() && self.history.saved().latest_run_applied()
    }

    /// Whether the request with this ticket is waiting for the next or current run.
    fn is_request_pending(&self, ticket: u64) -> bool {
        let mut tickets = self.requests.tickets.iter().chain(self.run.iter().flat_map(|run| &run.request.tickets));
        tickets.any(|pending| *pending == ticket)
    }

    /// The current run, unless it is a one-off run.
    pub(super) fn regular_run(&self) -> Option<&Run> {
        self.run.as_deref().filter(|run| !run.kind.is_one_off())
    }

    /// The current run, unless it is visible only to its caller.
    pub(super) fn visible_run(&self) -> Option<&Run> {
        self.run.as_deref().filter(|run| run.kind.is_shown_in_report())
    }

    /// Returns the ID of the pending or started one-off run.
    pub(super) fn one_off_run(&self) -> Option<RunId> {
        self.run
            .as_ref()
            .filter(|run| run.kind.is_one_off())
            .map(|run| run.id)
            .or(self.one_off.as_ref().map(|one_off| one_off.id))
    }

    /// Whether the current run is executing an attempt.
    pub(super) fn is_started(&self) -> bool {
        self.run.as_ref().is_some_and(|run| matches!(run.phase, RunPhase::Started))
    }

    /// Records a trigger. With `buffer`, this starts or extends a buffer period. Otherwise the task is due immediately.
    pub(super) fn add_trigger(&mut self, trigger: Trigger, buffer: Option<Buffer>, at: Moment) {
        let early = self.pending.as_mut().and_then(|pending| pending.take_early(at.mono));
        self.merge_trigger(trigger, buffer, at);
        if let Some(pending) = &mut self.pending {
            pending.change = pending.change.max(ChangeKind::Inputs);
            pending.is_extra = false;
            if trigger == Trigger::Services && buffer == Some(Buffer::DEFAULT) && pending.change == ChangeKind::Inputs {
                pending.buffer_early(early, at);
            }
        }
    }

    fn merge_trigger(&mut self, trigger: Trigger, buffer: Option<Buffer>, at: Moment) {
        let drift_trigger = self.drift_trigger();
        if trigger != drift_trigger {
            // An apply supersedes the pending drift check or repeat, and must not be treated as one.
            self.pending.take_if(|pending| pending.trigger == drift_trigger);
        }
        let previous_state = self.pending.as_ref().map(|pending| pending.buffer_state);
        let buffer_state = match (previous_state, buffer) {
            (Some(BufferState::Due(_)), _) => return,
            (_, None) => BufferState::Due(at.mono),
            (None, Some(buffer)) => BufferState::start(buffer, at),
            (Some(buffering), Some(buffer)) => buffering.extend(buffer, at),
        };
        match &mut self.pending {
            // The buffer period keeps its first trigger. A trigger without a buffer period replaces it.
            Some(pending) if matches!(buffer_state, BufferState::Buffering { .. }) => {
                pending.buffer_state = buffer_state;
            }
            pending => {
                let first_fired_at = pending.as_ref().map_or(at.mono, |pending| pending.first_fired_at);
                *pending = Some(PendingTrigger {
                    buffer_state,
                    change: ChangeKind::Noise,
                    ..PendingTrigger::due(trigger, first_fired_at)
                });
            }
        }
    }

    /// Records a trigger for a change in the watched data. A change that alters no input does not extend the buffer
    /// period of one that does, and displaces no retry, drift check or repeat.
    pub(super) fn add_change(&mut self, trigger: Trigger, buffer: Option<Buffer>, alters_inputs: bool, at: Moment) {
        let drift_trigger = self.drift_trigger();
        match &mut self.pending {
            _ if alters_inputs => self.add_trigger(trigger, buffer, at),
            Some(pending) if pending.trigger == drift_trigger => pending.deferred_noise = Some(trigger),
            Some(pending) if pending.change > ChangeKind::Noise && buffer.is_some() => {}
            _ => self.merge_trigger(trigger, buffer, at),
        }
    }

    /// Whether the only pending trigger is a change that alters no input.
    pub(super) fn has_only_noise(&self) -> bool {
        self.pending.as_ref().is_some_and(|pending| pending.change == ChangeKind::Noise)
    }

    pub(super) fn pending_change(&self) -> ChangeKind {
        self.pending.as_ref().map_or(ChangeKind::Noise, |pending| pending.change)
    }

    /// Makes the next run wait for a full buffer period, even if it is already due. A second release within that period
    /// does not restart it, or a flapping check could delay all changes forever.
    pub(super) fn record_guard_release(&mut self, at: Moment) {
        if let Some((pending, buffer)) = self.pending.as_mut().zip(self.definition.spec.buffer) {
            pending.early = None;
            if !pending.is_buffering_release() {
                pending.buffer_state = BufferState::start(buffer, at);
            }
            pending.change = ChangeKind::GuardRelease;
        }
    }

    /// Handles the timers that have expired. Returns whether anything changed.
    pub(super) fn expire_timers(&mut self, now: Moment) -> bool {
        let mut changed = self.parked_until.take_if(|until| until.mono <= now.mono).is_some();
        changed |= self.expire_drift_timer(now);
        if self.schedule.next_retry.take_if(|next| next.mono <= now.mono).is_some() && self.may_retry() {
            // A change that alters no input may be due already, and its run could be skipped.
            let due_at = self.due_run().map_or(now.mono, |(_, since)| since);
            self.pending = Some(PendingTrigger::due(Trigger::Retry, due_at));
            changed = true;
        }
        let now = now.mono;
        if let Some(pending) = &mut self.pending
            && let BufferState::Buffering { expires_at, .. } = pending.buffer_state
            && expires_at.mono <= now
        {
            pending.buffer_state = BufferState::Due(expires_at.mono);
            changed = true;
        }
        if let Some(run) = &mut self.run
            && let RunPhase::BackingOff(until) = run.phase
            && until.mono <= now
        {
            run.phase = RunPhase::Due(until.mono);
            changed = true;
        }
        changed
    }

    /// Returns the kind of the next run or attempt and when it became due, ignoring obstacles.
    pub(super) fn due_run(&self) -> Option<(RunKind, Duration)> {
        match (&self.one_off, self.run.as_deref(), &self.pending) {
            (Some(one_off), ..) => Some((one_off.kind, one_off.requested_at)),
            _ if !self.definition.exists() => None,
            (.., Some(pending)) if pending.is_buffering_release() => None,
            (_, Some(Run { phase: RunPhase::Due(since), kind, .. }), _) => Some((*kind, *since)),
            (_, None, Some(PendingTrigger { buffer_state: BufferState::Due(since), trigger, .. })) => {
                Some((RunKind::from_trigger(*trigger), *since))
            }
            _ => None,
        }
    }

    /// Whether the next run repeats a command that is in sync.
    fn is_repeat_due(&self) -> bool {
        self.one_off.is_none() && self.pending_trigger().is_some_and(|trigger| self.is_repeat(trigger))
    }

    fn is_repeat(&self, trigger: Trigger) -> bool {
        trigger == Trigger::Drift && self.definition.spec.repeats() && self.has_applied_inputs()
    }

    /// Whether the task has applied everything that its guard allows.
    pub(super) fn has_applied_inputs(&self) -> bool {
        self.applied().difference().is_none() || self.has_applied_kept_inputs()
    }

    /// Whether the current run, if it succeeds, leaves nothing to record or to pass on to other tasks.
    pub(super) fn is_uneventful_repeat(&self) -> bool {
        self.run.as_ref().is_some_and(|run| {
            run.attempt.is_repeat
                && !run.attempt.is_stalled
                && run.cancelled_by.is_none()
                && run.killed_listeners == self.history.killed_listeners()
                && run.attempt.service_failure.is_none()
                && self.history.run_to_retry().is_none()
        })
    }

    /// Returns the obstacles that block this kind of run and are not bypassed by a pending request.
    pub(super) fn blocking_obstacles(&self, run: RunKind) -> impl Iterator<Item = &Obstacle> {
        // A plan-only run ignores windows, so that operators can approve during the day what is applied at night.
        let needs_approval = self.definition.spec.run.review.approval == crate::definition::spec::Approval::Always;
        let is_plan_only = run == RunKind::Apply && needs_approval && !self.is_approved;
        let is_bypassed = move |kind| match kind {
            ObstacleKind::Window if is_plan_only => true,
            ObstacleKind::Guard => self.kept_inputs().is_some(),
            _ => self.waives(kind),
        };
        self.obstacles.iter().filter(move |it| it.kind.blocks(run) && !is_bypassed(it.kind))
    }

    /// Returns the definition for the next run.
    pub(super) fn next_spec(&self) -> &TaskSpec {
        self.one_off.as_ref().map_or(&self.definition.spec, |one_off| &one_off.spec)
    }

    /// Whether a pending request lets the next run bypass this kind of obstacle.
    fn waives(&self, kind: ObstacleKind) -> bool {
        match (kind.waiver(), &self.one_off, &self.history.saved().sync.forced_request) {
            (Waiver::Request, ..) => self.is_requested(),
            (Waiver::Force, Some(one_off), _) => one_off.forced_obstacles.contains(&kind),
            (Waiver::Force, _, Some((ticket, bypassed_obstacles))) => {
                self.is_request_pending(*ticket) && bypassed_obstacles.contains(kind.name())
            }
            // An overridden guard never produces an obstacle.
            (Waiver::Force | Waiver::AcceptLoss | Waiver::None, ..) => false,
        }
    }

    /// Returns the current obstacles that `-force` bypasses.
    pub(super) fn forceable_obstacles(&self) -> Vec<ObstacleKind> {
        self.obstacles.iter().map(|it| it.kind).filter(|kind| kind.waiver() == Waiver::Force).collect()
    }

    /// Returns when the task became due, if it is ready to start.
    pub(super) fn ready_since(&self) -> Option<Duration> {
        self.due_run().filter(|(kind, _)| self.blocking_obstacles(*kind).next().is_none()).map(|(_, since)| since)
    }

    /// Returns the long-lived obstacle that blocks the due run, if any.
    pub(super) fn long_lived_obstacle(&self) -> Option<&Obstacle> {
        self.blocking_obstacles(self.due_run()?.0).find(|it| it.is_long_lived())
    }

    /// Returns why no member would accept the next run, even with free capacity.
    pub(super) fn missing_executor(&self) -> Option<&NoExecutor> {
        self.no_executor_reason.as_ref().filter(|reason| reason.is_permanent())
    }

    /// Whether the task has a run of any kind, or is about to start one.
    pub(super) fn is_busy(&self) -> bool {
        let is_about_to_run =
            self.pending.is_some() && !self.blocking_obstacles(RunKind::Apply).any(Obstacle::is_long_lived);
        self.run.is_some() || self.one_off.is_some() || self.previous_run_wait.is_some() || is_about_to_run
    }

    /// Returns the trigger that has not caused a run yet.
    pub(super) fn pending_trigger(&self) -> Option<Trigger> {
        self.pending.as_ref().map(|pending| pending.trigger)
    }

    /// Returns the scheduled time that the current run is for.
    pub(super) fn scheduled_time(&self, zone: &TimeZone) -> Option<Timestamp> {
        self.schedule.tick_for_run(self.regular_run()?, &self.history, zone)
    }

    /// The last success of the task and its attempts since.
    pub(super) fn applied(&self) -> AppliedState<'_> {
        let mutating_run = self.run.as_ref().filter(|run| run.kind.applies() || run.kind == RunKind::Destroy);
        AppliedState {
            success: &self.history.saved().last_success,
            attempts: self.history.attempts(),
            running: mutating_run.map(|run| &run.attempt.basis),
            difference: self.history.saved().sync.difference,
        }
    }

    /// Records a scheduled time that needs a run.
    pub(super) fn record_tick(&mut self, tick: Timestamp) {
        self.history.sync_mut().tick = Some(StoredTime::from_time(tick));
    }

    /// Whether a blocked trigger, such as a failover, prevents the task's schedule from firing.
    pub(super) fn is_schedule_blocked(&self) -> bool {
        self.run.is_none() && self.pending.is_some() && self.ready_since().is_none()
    }

    /// Returns the deadline and reason of each of the task's timers.
    pub(super) fn deadlines(&self) -> impl Iterator<Item = (Duration, &'static str)> {
        let previous_run =
            self.previous_run_wait.as_ref().map(|previous_run| (previous_run.until, "previous run wait expired"));
        let pending = self.pending.as_ref().and_then(|pending| match pending.buffer_state {
            BufferState::Buffering { expires_at, .. } => Some((expires_at.mono, "buffer period expired")),
            BufferState::Due(_) => None,
        });
        let run = self.run.as_ref().and_then(|run| match run.phase {
            RunPhase::BackingOff(until) => Some((until.mono, "retry")),
            RunPhase::Started => run.attempt.stall_check_at.map(|at| (at, "check for a stalled run")),
            RunPhase::Due(_) => None,
        });
        let parked = self.parked_until.map(|until| (until.mono, "parking period expired"));
        let check = self.schedule.next_drift_check.map(|next| (next, "check for drift"));
        let retry = self.schedule.next_retry.map(|next| (next.mono, "run again after a failure"));
        let failing = self.failing.poll_timeout().map(|at| (at, "stop keeping failing instances"));
        [previous_run, pending, run, parked, check, retry, failing].into_iter().flatten()
    }

    /// Clears all state that is tied to the lease. A running process is tracked until its exit is reported.
    pub(super) fn end_lease(&mut self) {
        self.pending = None;
        self.one_off = None;
        self.previous_run_wait = None;
        self.parked_until = None;
        self.no_executor_reason = None;
        self.logged_obstacle = None;
        self.obstacles.clear();
        self.keeping = None;
        self.stale_sites.clear();
        self.last_run.discarded_inputs = None;
        self.failing = FailingInstances::default();
        self.input_view = InputView::default();
        self.conflicts = Conflicts::default();
        self.last_run.inherited_run_inputs = None;
        self.history.attempts_mut().latest.end_lease();
        self.requests.clear_pending();
        self.schedule.clear();
        self.run.take_if(|run| !matches!(run.phase, RunPhase::Started));
    }

    /// Computes an idle task's next scheduled time. This happens after each run, so times that passed during the run
    /// are skipped.
    pub(super) fn update_schedule(&mut self, at: Moment) {
        self.set_drift_timer(at);
        if self.is_idle() && self.schedule.next.is_none() && self.schedule.cron.is_some() {
            self.schedule.resume(&self.history, at.wall);
            self.schedule.find_next(at);
        }
    }

    /// Whether the task may run, and has no trigger, no run, and no run from a previous leader.
    fn is_idle(&self) -> bool {
        self.is_idle_apart_from_noise() && self.pending.is_none()
    }

    fn is_idle_apart_from_noise(&self) -> bool {
        let has_no_run = self.previous_run_wait.is_none() && self.run.is_none();
        self.definition.may_run() && has_no_run && (self.pending.is_none() || self.has_only_noise())
    }

    /// Makes `run` the current run, and starts a new attempt with these inputs. The attempt serves all pending
    /// requests.
    pub(super) fn begin_attempt(
        &mut self,
        mut run: Run,
        mut basis: AttemptBasis,
        inputs: AttemptInputs,
        sources: &super::sources::Sources,
        at: Moment,
    ) {
        // The sync status does not cover `module_input` data.
        let has_same_data =
            |previous: &Inputs| previous.data_hash(&inputs.spec) == inputs.inputs.data_hash(&inputs.spec);
        // A new leader has made no attempt if a guard keeps all that changed.
        let latest = self.history.attempts().latest.get();
        let is_repeat = self.is_repeat(run.trigger)
            && run.attempt.number == 0
            && latest.map_or_else(|| self.has_applied_kept_inputs(), has_same_data);
        if run.kind == RunKind::Apply && self.is_correction_due(at) {
            run.corrects_drift = true;
            self.schedule.drift_after_outage = None;
        }
        if run.kind.applies() {
            basis.input_hashes = Some(Arc::new(inputs.hashes()));
            basis.follows_stale_runs = true;
            self.last_run.discarded_inputs = None;
            let changes = self.history.attempts_mut().latest.start_attempt(inputs, sources, run.attempt.number);
            run.input_changes = changes.map(Arc::new);
        } else if run.kind == RunKind::Destroy {
            // A destroy leaves no instances, and its result matches no desired state.
            basis = AttemptBasis { results: Some(Vec::new()), ..AttemptBasis::default() };
        }
        self.requests.needs_current_inputs &= !run.kind.applies();
        if !run.kind.is_one_off() {
            run.request.tickets.append(&mut self.requests.tickets);
            run.request.requested_by = self.requests.requested_by.take().or(run.request.requested_by);
        }
        run.phase = RunPhase::Started;
        run.attempt = CurrentAttempt { number: run.attempt.number, basis, is_repeat, ..CurrentAttempt::default() };
        self.run = Some(Box::new(run));
        self.set_stall_timer(Duration::ZERO, at);
        self.last_run.inherited_run_inputs = None;
        self.schedule.next_drift_check = None;
        self.schedule.next_retry = None;
    }

    /// Records the module revision that the current attempt uses, or `None` if the module is not validated yet.
    pub(super) fn record_revision(&mut self, revision: Option<RevisionId>) {
        let Some(run) = &mut self.run else { return };
        run.attempt.revision = revision;
        let is_same = revision.is_some() && self.history.latest().is_some_and(|previous| previous.revision == revision);
        if is_same && let Some(input_changes) = &mut run.input_changes {
            *input_changes = Arc::new(input_changes.without_revision(&self.definition.spec));
        }
    }

    /// Records that the current attempt uses the task's current revision, which a module edit may have created after
    /// the attempt started.
    pub(super) fn record_uses_current_revision(&mut self) {
        if let Some(current) = self.definition.revision
            && let Some(Run { phase: RunPhase::Started, attempt, .. }) = self.run.as_deref_mut()
            && let Some(DesiredState { revision: Some(attempt_revision), .. }) = &mut attempt.basis.desired
        {
            attempt_revision.number = current.number;
        }
    }

    /// Records how the current attempt's process exited. Without this, an interrupted run is treated as never started.
    pub(super) fn record_process_exit(
        &mut self,
        executor: MemberId,
        exit_code: Option<i32>,
        fingerprint: Option<Fingerprint>,
        wall: Timestamp,
    ) {
        let Some(run @ Run { phase: RunPhase::Started, .. }) = self.run.as_deref_mut() else { return };
        run.attempt.executor = Some(executor);
        run.attempt.exit_code = exit_code;
        run.attempt.exited_at = Some(wall);
        run.attempt.basis.fingerprint = fingerprint;
        // Only the executor reads the module, so a module edit can only be added to the run's changes now.
        if let Some(module) = self.definition.spec.module()
            && let Some(previous) = self.history.latest_success_fingerprint()
            && fingerprint.is_some_and(|current| previous[..MODULE_HASH_LEN] != current[..MODULE_HASH_LEN])
            && let Some(input_changes) = &mut run.input_changes
            && !input_changes.names.iter().any(|change| change.kind == ChangedKind::Module)
        {
            *input_changes = Arc::new(input_changes.with_module_change(module));
        }
    }

    /// Finishes the run and records its event. Returns the error message, if any.
    pub(super) fn end_run(&mut self, result: RunResult, at: Moment) -> Option<String> {
        let run = self.run.take()?;
        let error = (!matches!(result, RunResult::Success | RunResult::Planned)).then(|| failure_text(&run.errors));
        let event = run.event(result, error.is_some().then(|| stored_failure_text(&run.errors)), at.wall);
        self.requests.complete(run.request.tickets, error.as_deref());
        self.history.record(event, run.attempt.basis);
        self.history.attempts_mut().latest.end_run();
        self.park(at);
        error
    }
}
