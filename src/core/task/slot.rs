//! One task: its pending trigger, its wait, and its current run.
//!
//! These three are independent. A *pending trigger* has caused no run yet, and may be in its buffer period. A *wait*
//! is for a run of a former leader that may still be alive. A *run* is a process, or the pause between two attempts.
//! A task starts when it has a pending trigger and nothing prevents it.

mod behind;
mod known_inputs;
mod report;
mod requests;
mod schedule;

use std::sync::Arc;
use std::time::Duration;

use chrono::{DateTime, Local, TimeDelta, TimeZone};
use quorate_proto::{Epoch, MemberId};

use self::known_inputs::KnownInputs;
use self::requests::Requests;
pub(super) use self::schedule::CLOCK_STEP_MAX;
use self::schedule::Schedule;
use super::assigner::NoExecutor;
use super::cron::Cron;
use super::drift::DriftState;
use super::fingerprint::Fingerprint;
use super::history::{Basis, History, failure_text};
use super::input_changes::InputChanges;
use super::manual::ManualRun;
use super::obstacle::Waiver;
use super::output::{Trigger, TriggerTimes};
use super::report::{RunEvent, RunResult};
use super::resource_changes::ResourceChanges;
use super::retry_later;
use super::spec::{Buffer, TaskSpec};
use super::sync::{Behind, Lag, SyncRecord};
use crate::task::{Accepted, Obstacle, ObstacleKind, RunId, RunKind, TaskName};

/// Limit of the requests that an event names.
const TICKETS_MAX: usize = 20;

/// A time on both clocks: the monotonic one for timers, the wall clock for people.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Moment {
    /// By `Now::mono`.
    pub mono: Duration,
    /// By the wall clock.
    pub wall: DateTime<Local>,
}

impl Moment {
    pub(super) fn plus(self, wait: Duration) -> Self {
        let wall = TimeDelta::from_std(wait).ok().and_then(|wait| self.wall.checked_add_signed(wait));
        Self { mono: self.mono.saturating_add(wait), wall: wall.unwrap_or(self.wall) }
    }

    fn earlier(self, other: Self) -> Self {
        if other.mono < self.mono { other } else { self }
    }
}

/// A trigger that no run has served.
#[derive(Debug)]
pub(super) struct PendingTrigger {
    pub(super) trigger: Trigger,
    pub(super) buffer_state: BufferState,
    /// When the first trigger came.
    pub(super) first: Duration,
}

impl PendingTrigger {
    pub(super) fn times(&self) -> TriggerTimes {
        let ends = match self.buffer_state {
            BufferState::Buffering { ends, .. } => ends.mono,
            BufferState::Due(since) => since,
        };
        TriggerTimes { first: self.first, buffered: ends }
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) enum BufferState {
    /// In its buffer period, which ends at `ends` and never later than `latest`.
    Buffering { ends: Moment, latest: Moment },
    /// The task may start since this time.
    Due(Duration),
}

/// A wait for a run of a former leader that may still be alive.
#[derive(Debug)]
pub(super) struct RunWait {
    pub(super) until: Duration,
    pub(super) obstacle: Obstacle,
}

impl RunWait {
    pub(super) fn new(until: Duration, text: String, at: Moment) -> Self {
        let obstacle = match until {
            Duration::MAX => ObstacleKind::FormerRun.by_itself(text),
            _ => ObstacleKind::FormerRun.until(at.plus(until.saturating_sub(at.mono)).wall, text),
        };
        Self { until, obstacle }
    }
}

/// A trial run that has not started.
#[derive(Debug)]
pub(super) struct Trial {
    pub(super) id: RunId,
    pub(super) kind: RunKind,
    pub(super) trigger: Trigger,
    pub(super) manual: Option<ManualRun>,
    /// The definition to try.
    pub(super) spec: Arc<TaskSpec>,
    pub(super) by: Option<String>,
    pub(super) since: Duration,
    /// The obstacles that its request has passed with `-force`.
    pub(super) forced: Vec<ObstacleKind>,
}

/// A current run: one attempt after another, until one is successful or none is left.
#[derive(Debug)]
pub(super) struct Run {
    pub(super) id: RunId,
    pub(super) trigger: Trigger,
    pub(super) kind: RunKind,
    pub(super) epoch: Epoch,
    pub(super) began: DateTime<Local>,
    pub(super) attempt: Attempt,
    pub(super) causes: Vec<String>,
    pub(super) request: RunRequest,
    /// Inputs that have changed since the run before; `None`: unknown.
    pub(super) changed: Option<Arc<InputChanges>>,
    /// The resources that its attempts have changed; `None`: unknown.
    pub(super) resources: Option<ResourceChanges>,
    /// The caller that cancelled it.
    pub(super) cancelled: Option<String>,
    pub(super) approval: Approval,
    /// What it was for is gone, so no attempt follows the present one.
    pub(super) former: Option<Former>,
    pub(super) step: Step,
}

/// What a reload has replaced during a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Former {
    /// The condition that triggered it. The task is a command that runs only at the times of its new schedule.
    Condition,
    /// Its task. A new one has the name, and waits for the process.
    Task,
}

/// What a run has done with an approved plan.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Approval {
    Unused,
    /// The present attempt has used it up.
    Used,
    /// That attempt has failed. A retry can only make a new plan.
    Failed {
        exit_code: Option<i32>,
    },
}

/// The newest attempt of a run.
#[derive(Debug, Default)]
pub(super) struct Attempt {
    /// The first attempt has the number 0.
    pub(super) number: u32,
    /// Its inputs.
    pub(super) basis: Basis,
    /// When its process ended, while this is being stored on a majority.
    pub(super) ended: Option<DateTime<Local>>,
    pub(super) executor: Option<MemberId>,
    /// The exit code of its last process.
    pub(super) exit_code: Option<i32>,
    pub(super) revision: Option<crate::revision::RevisionId>,
}

/// The requests for a run. It is empty if there are none.
#[derive(Debug, Default)]
pub(super) struct RunRequest {
    /// The requests that wait for its end.
    pub(super) tickets: Vec<u64>,
    /// The caller that requested it.
    pub(super) asked_by: Option<String>,
}

impl Run {
    /// A run whose first process starts.
    pub(super) fn new(id: RunId, trigger: Trigger, epoch: Epoch, began: DateTime<Local>) -> Self {
        Self {
            id,
            trigger,
            kind: RunKind::of(trigger),
            epoch,
            began,
            attempt: Attempt::default(),
            causes: Vec::new(),
            approval: Approval::Unused,
            request: RunRequest::default(),
            changed: None,
            resources: None,
            cancelled: None,
            former: None,
            step: Step::Started,
        }
    }

    /// The event of its end.
    pub(super) fn event(&self, result: RunResult, error: Option<String>, at: DateTime<Local>) -> RunEvent {
        RunEvent {
            end_time: self.attempt.ended.unwrap_or(at),
            error,
            asked_by: self.request.asked_by.clone(),
            tickets: self.request.tickets[self.request.tickets.len().saturating_sub(TICKETS_MAX)..].to_vec(),
            resources: self.resources.clone().map(Arc::new),
            changed: self.changed.clone(),
            agent: self.attempt.executor.clone(),
            exit_code: self.attempt.exit_code,
            revision: self.attempt.revision,
            ..RunEvent::new(self.id, result, self.trigger.as_str(), self.epoch.0, self.began)
        }
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Step {
    /// A process is under way.
    Started,
    /// Pauses until then.
    Pausing(Moment),
    /// The next attempt may start since this time.
    Due(Duration),
}

/// The state of one task.
#[derive(Debug)]
pub(super) struct Slot {
    pub(super) definition: Definition,
    pub(super) schedule: Schedule,
    pub(super) inputs: KnownInputs,
    pub(super) requests: Requests,
    pub(super) pending: Option<PendingTrigger>,
    pub(super) trial: Option<Trial>,
    /// Its next run finds an approved plan.
    pub(super) is_approved: bool,
    pub(super) former_run: Option<RunWait>,
    /// It has failed too often, and is left alone until this time.
    pub(super) parked: Option<Moment>,
    /// Why no member takes its run now.
    pub(super) unplaced: Option<NoExecutor>,
    /// What the gate has found at the last review.
    pub(super) obstacles: Vec<Obstacle>,
    /// The next time at which one of them ends.
    pub(super) obstacle_ends: Option<DateTime<Local>>,
    /// The obstacle about which the log has warned.
    pub(super) logged: Option<Obstacle>,
    /// What the last review has found. `None`: it is in sync.
    pub(super) behind: Option<Behind>,
    /// When that changes by itself: at a tick, or after `warn_behind`.
    pub(super) review_at: Option<DateTime<Local>>,
    /// The record as it was last read or written.
    pub(super) stored_sync: SyncRecord,
    pub(super) run: Option<Run>,
    pub(super) last_run: LastRun,
    pub(super) history: History,
    /// Its history has changed, and that is not reported yet.
    pub(super) history_changed: bool,
}

/// The specification of a task, and whether it may run.
#[derive(Debug)]
pub(super) struct Definition {
    pub(super) spec: Arc<TaskSpec>,
    pub(super) enabled: bool,
    /// No longer configured; stays until its process has ended.
    pub(super) removed: bool,
    /// It is tried before its creation, and hidden.
    pub(super) provisional: bool,
    /// The number and the time of its revision, if there is an earlier one to go back to.
    pub(super) revised: Option<(u64, i64)>,
}

impl Definition {
    /// Whether it uses or watches the members.
    pub(super) fn takes_members(&self) -> bool {
        self.spec.takes_members()
    }

    /// Whether it shall run when something triggers it.
    pub(super) fn is_wanted(&self) -> bool {
        self.enabled && self.exists()
    }

    /// Whether a change of its configuration triggers it.
    pub(super) fn runs_at_reload(&self) -> bool {
        self.is_wanted() && !self.spec.runs_only_on_schedule()
    }

    /// Whether it is one of the tasks.
    pub(super) fn exists(&self) -> bool {
        !self.removed && !self.provisional
    }
}

/// The facts about a task's newest run that affect the next one.
#[derive(Debug, Default)]
pub(super) struct LastRun {
    /// The member that runs it or ran it last, with delegation.
    pub(super) home: Option<MemberId>,
    /// A run of it was interrupted, and it is unknown what it did. So the task runs again, even if nothing has changed.
    pub(super) interrupted: bool,
    /// The hash of the inputs of an adopted run, until this leader has compared it with its own inputs.
    pub(super) adopted_inputs: Option<Fingerprint>,
}

impl Slot {
    /// The queries of its next run. A trial run may have another definition than the task.
    pub(super) fn next_queries(&self) -> std::borrow::Cow<'_, [super::Query]> {
        self.trial.as_ref().map_or(self.inputs.queries.as_slice().into(), |trial| trial.spec.queries().into())
    }

    pub(super) fn new(spec: TaskSpec, cron: Option<Cron>) -> Self {
        Self {
            schedule: Schedule::new(cron),
            inputs: KnownInputs::new(spec.queries()),
            definition: Definition {
                enabled: spec.enabled,
                removed: false,
                provisional: false,
                revised: None,
                spec: Arc::new(spec),
            },
            requests: Requests::default(),
            pending: None,
            trial: None,
            is_approved: false,
            former_run: None,
            parked: None,
            unplaced: None,
            obstacles: Vec::new(),
            obstacle_ends: None,
            logged: None,
            behind: None,
            review_at: None,
            stored_sync: SyncRecord::default(),
            run: None,
            last_run: LastRun::default(),
            history: History::default(),
            history_changed: false,
        }
    }

    pub(super) fn name(&self) -> &TaskName {
        &self.definition.spec.name
    }

    /// Sets the definition of the task.
    pub(super) fn set_spec(&mut self, spec: TaskSpec) {
        if *self.definition.spec != spec {
            (self.inputs.queries, self.inputs.stale) = (spec.queries(), true);
            self.definition.spec = spec.into();
            self.schedule.next_retry = None;
        }
    }

    /// It has become a command with this schedule. Only requests stay of what its former condition has triggered.
    pub(super) fn drop_former_triggers(&mut self, at: Moment) {
        self.history.sync().lag = Lag::default();
        self.last_run.interrupted = false;
        self.pending = None;
        if !self.requests.tickets.is_empty() {
            self.ask(Trigger::Request, None, at);
        }
        if let Some(run) = self.run.as_mut().filter(|run| !run.kind.is_trial() && run.request.tickets.is_empty()) {
            run.former.get_or_insert(Former::Condition);
            if !self.is_started() {
                self.conclude(RunResult::Failure, at);
            }
        }
    }

    /// A run between two attempts makes the next one now.
    pub(super) fn end_back_off(&mut self, at: Moment) {
        if let Some(Run { step: step @ Step::Pausing(_), .. }) = &mut self.run {
            *step = Step::Due(at.mono);
        }
    }

    /// Whether somebody waits for its next or present run. Such a run starts even if nothing has changed, and parking
    /// does not prevent it.
    pub(super) fn is_requested(&self) -> bool {
        self.trial.is_some()
            || !self.requests.tickets.is_empty()
            || self.run.as_ref().is_some_and(|run| !run.request.tickets.is_empty())
    }

    /// The loss for which a person has taken the responsibility in its next attempt.
    pub(super) fn accepted(&self) -> &Accepted {
        match &self.requests.overruling {
            Some((ticket, accepted)) if self.is_open(*ticket) => accepted,
            _ => &Accepted::Nothing,
        }
    }

    /// Whether the request with this ticket waits for its next or present run.
    fn is_open(&self, ticket: u64) -> bool {
        let mut tickets = self.requests.tickets.iter().chain(self.run.iter().flat_map(|run| &run.request.tickets));
        tickets.any(|open| *open == ticket)
    }

    /// The current run, unless it is a trial run.
    pub(super) fn own_run(&self) -> Option<&Run> {
        self.run.as_ref().filter(|run| !run.kind.is_trial())
    }

    /// The current run, unless only its caller sees it.
    pub(super) fn shown_run(&self) -> Option<&Run> {
        self.run.as_ref().filter(|run| run.kind.is_shown())
    }

    /// Its trial run, waiting or started.
    pub(super) fn trial_run(&self) -> Option<RunId> {
        self.run
            .as_ref()
            .filter(|run| run.kind.is_trial())
            .map(|run| run.id)
            .or(self.trial.as_ref().map(|trial| trial.id))
    }

    pub(super) fn is_started(&self) -> bool {
        self.run.as_ref().is_some_and(|run| matches!(run.step, Step::Started))
    }

    /// Notes a trigger. With `buffer`, a buffer period begins or is extended. Without, the task is due now.
    pub(super) fn ask(&mut self, trigger: Trigger, buffer: Option<Buffer>, at: Moment) {
        // These say nothing about a change, or the data itself is compared.
        if !trigger.is_of_condition() && !matches!(trigger, Trigger::TakeOver | Trigger::Request | Trigger::DriftCheck)
        {
            self.require_run(at.wall);
        }
        if trigger != Trigger::DriftCheck {
            // A run that changes something makes the drift check superfluous, and must not count as one.
            self.pending.take_if(|pending| pending.trigger == Trigger::DriftCheck);
        }
        let gathered = self.pending.as_ref().map(|pending| pending.buffer_state);
        let buffer_state = match (gathered, buffer) {
            (Some(BufferState::Due(_)), _) => return,
            (_, None) => BufferState::Due(at.mono),
            (None, Some(buffer)) => {
                let latest = at.plus(buffer.max);
                BufferState::Buffering { ends: at.plus(buffer.min).earlier(latest), latest }
            }
            (Some(BufferState::Buffering { latest, .. }), Some(buffer)) => {
                BufferState::Buffering { ends: at.plus(buffer.min).earlier(latest), latest }
            }
        };
        match &mut self.pending {
            // The buffer period keeps its first trigger. A trigger without a buffer period replaces it.
            Some(pending) if matches!(buffer_state, BufferState::Buffering { .. }) => {
                pending.buffer_state = buffer_state;
            }
            pending => {
                let first = pending.as_ref().map_or(at.mono, |pending| pending.first);
                *pending = Some(PendingTrigger { trigger, buffer_state, first });
            }
        }
    }

    /// Handles the timers that have expired. Returns whether anything changed, and the text of a wait that ended.
    pub(super) fn expire_timers(&mut self, now: Moment) -> (bool, Option<String>) {
        let mut changed = false;
        let over = self.former_run.take_if(|hold| hold.until <= now.mono).map(|wait| wait.obstacle.text);
        changed |= over.is_some();
        changed |= self.parked.take_if(|until| until.mono <= now.mono).is_some();
        if self.schedule.next_check.take_if(|next| *next <= now.mono).is_some() && self.is_idle() {
            self.ask(Trigger::DriftCheck, None, now);
            changed = true;
        }
        if self.schedule.next_retry.take_if(|next| next.mono <= now.mono).is_some() && self.may_retry() {
            self.ask(Trigger::Retry, None, now);
            changed = true;
        }
        let now = now.mono;
        if let Some(pending) = &mut self.pending
            && let BufferState::Buffering { ends, .. } = pending.buffer_state
            && ends.mono <= now
        {
            pending.buffer_state = BufferState::Due(ends.mono);
            changed = true;
        }
        if let Some(run) = &mut self.run
            && let Step::Pausing(until) = run.step
            && until.mono <= now
        {
            run.step = Step::Due(until.mono);
            changed = true;
        }
        (changed, over)
    }

    /// The kind of its next run or attempt and since when that is due, whatever is in the way.
    pub(super) fn due(&self) -> Option<(RunKind, Duration)> {
        match (&self.trial, &self.run, &self.pending) {
            (Some(trial), ..) => Some((trial.kind, trial.since)),
            _ if !self.definition.exists() => None,
            (_, Some(Run { step: Step::Due(since), kind, .. }), _) => Some((*kind, *since)),
            (_, None, Some(PendingTrigger { buffer_state: BufferState::Due(since), trigger, .. })) => {
                Some((RunKind::of(*trigger), *since))
            }
            _ => None,
        }
    }

    /// The obstacles that stop a run of this kind, and that no open request has waived.
    pub(super) fn stopped_by(&self, run: RunKind) -> impl Iterator<Item = &Obstacle> {
        // A run that can only make a plan needs no window, so that people can approve by day what is applied at night.
        let needs_approval = self.definition.spec.run.review.approval == super::spec::Approval::Always;
        let only_plans = run == RunKind::Apply && needs_approval && !self.is_approved;
        let passes = move |kind| self.waives(kind) || kind == ObstacleKind::Window && only_plans;
        self.obstacles.iter().filter(move |it| it.kind.stops(run) && !passes(it.kind))
    }

    /// The definition that its next run gets.
    pub(super) fn next_spec(&self) -> &TaskSpec {
        self.trial.as_ref().map_or(&self.definition.spec, |trial| &trial.spec)
    }

    fn waives(&self, kind: ObstacleKind) -> bool {
        match (kind.waiver(), &self.trial, &self.history.kept().sync.forced) {
            (Waiver::Request, ..) => self.is_requested(),
            (Waiver::Force, Some(trial), _) => trial.forced.contains(&kind),
            (Waiver::Force, _, Some((ticket, passes))) => self.is_open(*ticket) && passes.contains(kind.name()),
            // An accepted loss is no obstacle in the first place.
            (Waiver::Force | Waiver::Loss | Waiver::None, ..) => false,
        }
    }

    /// Its obstacles that `-force` passes.
    pub(super) fn forceable(&self) -> Vec<ObstacleKind> {
        self.obstacles.iter().map(|it| it.kind).filter(|kind| kind.waiver() == Waiver::Force).collect()
    }

    /// Since when it could start, if it can.
    pub(super) fn ready(&self) -> Option<Duration> {
        self.due().filter(|(kind, _)| self.stopped_by(*kind).next().is_none()).map(|(_, since)| since)
    }

    /// The lasting obstacle for which its due run waits.
    pub(super) fn stuck_at(&self) -> Option<&Obstacle> {
        self.stopped_by(self.due()?.0).find(|it| it.is_lasting())
    }

    /// Its timers: when, and why.
    pub(super) fn deadlines(&self) -> impl Iterator<Item = (Duration, &'static str)> {
        let hold = self.former_run.as_ref().map(|hold| (hold.until, "unfinished run over"));
        let pending = self.pending.as_ref().and_then(|pending| match pending.buffer_state {
            BufferState::Buffering { ends, .. } => Some((ends.mono, "buffer period over")),
            BufferState::Due(_) => None,
        });
        let run = self.run.as_ref().and_then(|run| match run.step {
            Step::Pausing(until) => Some((until.mono, "retry")),
            Step::Started | Step::Due(_) => None,
        });
        let parked = self.parked.map(|until| (until.mono, "parked long enough"));
        let check = self.schedule.next_check.map(|next| (next, "check for drift"));
        let retry = self.schedule.next_retry.map(|next| (next.mono, "run again after a failure"));
        [hold, pending, run, parked, check, retry].into_iter().flatten()
    }

    /// Forgets all that came with a lease. A process under way stays known until its end is reported.
    pub(super) fn forget(&mut self) {
        (self.pending, self.trial) = (None, None);
        (self.former_run, self.parked, self.unplaced, self.logged) = (None, None, None, None);
        self.obstacles.clear();
        self.last_run.adopted_inputs = None;
        self.inputs.forget_runs();
        self.requests.forget();
        self.schedule.clear();
        self.run.take_if(|run| !matches!(run.step, Step::Started));
    }

    /// Drops a pending trigger. A run between two attempts ends here, as a failure.
    pub(super) fn drop_pending(&mut self, at: Moment) {
        self.pending = None;
        self.schedule.clear();
        self.parked = None;
        self.requests.refuse("the task was disabled");
        if !self.is_started() {
            self.conclude(RunResult::Failure, at);
        }
    }

    /// Finds the next tick of an idle task. It is computed after each run, so ticks that passed meanwhile are skipped.
    pub(super) fn update_schedule(&mut self, at: Moment) {
        if self.is_idle() {
            self.schedule.next_check = self.schedule.next_check.or_else(|| self.drift_due(at));
            if self.schedule.next.is_none() && self.schedule.cron.is_some() {
                self.continue_schedule(at.wall);
                self.schedule.find_next(at);
            }
        }
    }

    /// Finds the time at which a failed task runs again. It follows from the events, so every leader finds the same.
    /// `is_allowed`: by the cluster version. Returns whether the time has changed.
    pub(super) fn update_retry(&mut self, is_allowed: bool, at: Moment) -> bool {
        let before = self.schedule.next_retry.take();
        if is_allowed && self.may_retry() {
            self.schedule.next_retry = before.or_else(|| self.retry_due(at));
        }
        self.schedule.next_retry != before
    }

    fn may_retry(&self) -> bool {
        self.is_idle() && !self.stopped_by(RunKind::Apply).any(Obstacle::is_lasting)
    }

    /// If the clock was set back, this is at most one wait from now.
    fn retry_due(&self, at: Moment) -> Option<Moment> {
        let failed = self.history.newest().filter(|event| event.is_failure())?;
        let wait = retry_later::wait(&self.definition.spec, self.history.failures())?;
        let due = at.plus(wait.saturating_sub((at.wall - failed.end_time).to_std().unwrap_or_default()));
        Some(self.parked.filter(|until| until.mono > due.mono).unwrap_or(due))
    }

    fn is_idle(&self) -> bool {
        self.definition.is_wanted() && self.former_run.is_none() && self.pending.is_none() && self.run.is_none()
    }

    /// When the next drift check is due. If the clock was set back, this is at most one interval from now.
    fn drift_due(&self, at: Moment) -> Option<Duration> {
        let every = self.definition.spec.run.drift?.every;
        let since = (at.wall - self.history.drift_basis()?).to_std().unwrap_or_default();
        Some(at.mono.saturating_add(every.saturating_sub(since)))
    }

    /// Ends a drift check.
    pub(super) fn conclude_check(&mut self, looked: Result<Option<String>, String>, at: Moment) {
        let Some(run) = self.run.take() else { return };
        let mut state = DriftState::after(self.history.kept().drift.as_ref(), looked, run.id, at.wall);
        if let Some(found) = state.found.as_mut().filter(|found| found.run == run.id) {
            found.resources = run.resources.map(Arc::new);
        }
        self.history.record_drift(state);
        self.history_changed = true;
    }

    /// A tick since the newest event that was missed because there was no leader. Ticks of a disabled task, and of a
    /// schedule that it did not have yet, do not count.
    pub(super) fn missed_tick(&self, now: DateTime<Local>) -> Option<DateTime<Local>> {
        let newest = self.history.newest().map(|event| event.end_time).max(self.ticked_until(now));
        let since = newest.max(self.history.kept().due_since.and_then(|at| Local.timestamp_opt(at, 0).single()))?;
        self.schedule.cron.as_ref()?.next_after(&since).filter(|tick| *tick <= now && !self.has_served_last_tick(now))
    }

    /// Whether a run has served the last tick before this time. A clock that was behind for a while makes that tick seem due.
    pub(super) fn has_served_last_tick(&self, now: DateTime<Local>) -> bool {
        let Some(tick) = self.schedule.last_until(now) else { return false };
        let mut ticked = self.history.kept().events.iter().filter(|event| event.has_trigger(Trigger::Schedule));
        ticked.any(|event| (tick..=now).contains(&event.start_time) && !event.is_interrupted())
    }

    /// The tick that a run serves: its own, or that of the interrupted run that it repeats.
    pub(super) fn tick_of(&self, run: &Run) -> Option<DateTime<Local>> {
        let began = match run.trigger {
            Trigger::Schedule => run.began,
            Trigger::TakeOver | Trigger::Request => {
                let mut interrupted = self.history.kept().events.iter().take_while(|event| event.is_interrupted());
                let began = interrupted.find(|event| event.has_trigger(Trigger::Schedule))?.start_time;
                Some(began).filter(|began| Some(began.timestamp()) > self.history.kept().due_since)?
            }
            _ => return None,
        };
        self.schedule.last_until(began)
    }

    /// The run of a former leader has succeeded after all. Only requests and later ticks stay of what the take-over found.
    pub(super) fn drop_repeat(&mut self, at: Moment) {
        self.last_run.interrupted = false;
        if self.pending.take().is_none() {
            return;
        }
        let missed = self.missed_tick(at.wall);
        self.schedule.last_tick = self.schedule.last_tick.max(missed);
        if missed.is_some() || !self.requests.tickets.is_empty() {
            self.ask(if missed.is_some() { Trigger::Schedule } else { Trigger::Request }, None, at);
        }
    }

    /// The first tick that has come since the start of its run.
    pub(super) fn tick_during_run(&self, now: DateTime<Local>) -> Option<DateTime<Local>> {
        self.schedule.cron.as_ref()?.next_after(&self.own_run()?.began).filter(|tick| *tick <= now)
    }

    /// An adopted run serves the ticks before it, and ticks during a run are skipped. So a command with a schedule
    /// has nothing more to do. Any other task runs afterwards only if its inputs have changed.
    pub(super) fn skip_ticks(&mut self) {
        if self.definition.spec.runs_only_on_schedule() {
            self.pending = None;
        } else if let Some(pending) = self.pending.as_mut().filter(|pending| pending.trigger == Trigger::Schedule) {
            pending.trigger = Trigger::TakeOver;
        }
    }

    /// Ends the run with an event. Returns the error's text.
    pub(super) fn conclude(&mut self, result: RunResult, at: Moment) -> Option<String> {
        let run = self.run.take()?;
        let error = (!matches!(result, RunResult::Success | RunResult::Planned)).then(|| failure_text(&run.causes));
        let event = run.event(result, error.clone(), at.wall);
        self.requests.serve(run.request.tickets, error.as_deref());
        self.history.record(event, run.attempt.basis);
        self.history_changed = true;
        self.inputs.end_run();
        self.park(at);
        error
    }

    /// Whether a tick has something to do. As in CTS, a module with data from Consul does not run if none of its inputs
    /// has changed. A command runs at every tick.
    pub(super) fn has_news(&self) -> bool {
        let always = self.definition.spec.runs_only_on_schedule() || self.inputs.queries.is_empty();
        let is_owed = self.history.kept().sync.lag.needs_run && self.history.kept().has_just_applied();
        let is_in_doubt = self.last_run.interrupted || self.history.kept().sync.is_state_edited;
        always || self.inputs.stale || is_owed || is_in_doubt || !self.history.is_well()
    }

    /// Whether the last success still counts for a trigger of the condition, if the run turns out to have the same fingerprint.
    pub(super) fn may_skip_change(&self) -> bool {
        let is_in_doubt = self.history.kept().sync.lag.needs_run
            || self.history.kept().sync.is_state_edited
            || self.history.has_drifted();
        self.definition.spec.skips_unchanged() && !is_in_doubt
    }

    /// Continues after the newest scheduled run. The clock of its start may have been ahead, and no tick comes twice.
    pub(super) fn continue_schedule(&mut self, now: DateTime<Local>) {
        self.schedule.last_tick = self.schedule.last_tick.max(self.ticked_until(now).filter(|last| *last > now));
    }

    /// The latest start of a scheduled run, by the clock of its leader. One that is hours ahead had a wrong clock.
    fn ticked_until(&self, now: DateTime<Local>) -> Option<DateTime<Local>> {
        let ticked = self.history.kept().events.iter().filter(|event| event.has_trigger(Trigger::Schedule));
        ticked.map(|event| event.start_time).filter(|start| *start - now <= CLOCK_STEP_MAX).max()
    }

    /// Parks the task after too many failed runs in a row, for twice as long each time.
    fn park(&mut self, at: Moment) {
        let (failures, park) = (self.history.failures(), self.definition.spec.park);
        let park = park.filter(|park| failures >= park.after.max(1));
        self.parked = park.map(|park| {
            let doublings = (failures - park.after.max(1)).min(16);
            at.plus(park.base.saturating_mul(1 << doublings).min(park.cap))
        });
    }
}
