//! Client requests to run a task, start a one-off run, or cancel a run.

use quorate_cluster::collections::Collect as _;

use super::{TaskError, completion};
use crate::definition::{Fingerprint, TaskSpec};
use crate::rollout::failing::KeepPolicy;
use crate::task::holds::Holds;
use crate::task::manual::ManualRun;
use crate::task::outbox::Outbox;
use crate::task::report::{Activity, RunEvent, RunResult};
use crate::task::scheduler::Scheduler;
use crate::task::sources::Sources;
use crate::task::task_state::{ChangeKind, Moment, PendingOneOff, ReplacedByReload, RunPhase};
use crate::task::task_states::{TaskStateId, TaskStates};
use crate::task::{
    ObstacleKind, Outcome, RunId, RunKind, TaskName, Trigger, default_guard, gate, guards, preemption, removal,
};

/// A run that is being canceled.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PendingCancellation {
    /// The event to record if the run stops now.
    pub event: RunEvent,
    /// Whether a process is running and must be stopped. If not, the run is already finished.
    pub has_process: bool,
    /// The trigger that runs the task again after this run.
    pub queued_trigger: Option<Trigger>,
    /// Whether the queued run was requested by a caller.
    pub has_pending_request: bool,
    /// The previous run.
    pub previous_run: Option<RunId>,
    /// A hash of the data that the task's condition currently watches.
    pub watched_data_hash: Fingerprint,
    /// Whether the task is deleted, in which case the run is not stored.
    pub is_task_deleted: bool,
}

/// Handles run requests and issues their tickets.
pub(crate) struct RequestHandler<'a> {
    pub(super) task_states: &'a mut TaskStates,
    pub(super) sources: &'a Sources,
    pub(super) holds: &'a Holds,
    pub(super) scheduler: &'a mut Scheduler,
    pub(super) outbox: &'a mut Outbox,
    pub(super) last_ticket: &'a mut u64,
}

impl RequestHandler<'_> {
    /// Runs a task immediately. If a process is running, the task runs once more afterward. Between attempts, the next
    /// attempt starts now. `requested_by` identifies the caller, for display and for the event.
    ///
    /// Returns a ticket, for which [`TaskOutput::RequestCompleted`](crate::task::TaskOutput::RequestCompleted) reports the result. The
    /// ticket is dropped if the lease is lost. The run does not start during a leadership transfer, so the caller must
    /// persist the request for the next leader.
    pub(crate) fn trigger(&mut self, task: &str, requested_by: Option<String>, at: Moment) -> Result<u64, TaskError> {
        let id = self.task_states.existing_id(task)?;
        // The remaining instances return during the buffer period after a guard, so a request does not shorten it.
        let after_guard =
            self.task_states[id].pending.clone().filter(|pending| pending.change == ChangeKind::GuardRelease);
        let ticket = self.request(task, requested_by, at)?;
        if after_guard.is_some() {
            self.task_states[id].pending = after_guard;
        }
        Ok(ticket)
    }

    /// Like [`Self::apply_approved`], and also removes the instances of a task that has only kept ones. That must have
    /// been reported first, because the request may be meant to end a wait whose response has only failing instances.
    pub(crate) fn override_guard(
        &mut self,
        task: &str,
        requested_by: Option<String>,
        at: Moment,
    ) -> Result<u64, TaskError> {
        let ticket = self.apply_approved(task, requested_by, at)?;
        if let Some(task_state) = self.task_states.get_mut(task).filter(|task_state| task_state.has_only_kept()) {
            guards::accept_lost_instances(task_state, ticket, self.sources);
        }
        Ok(ticket)
    }

    /// Checks that an override would remove the set with this ID. An override that ends a wait is checked again with the
    /// response. It may then remove less, because a chain can retain instances.
    pub(crate) fn confirm_removal(&mut self, task: &str, id: &str, at: Moment) -> bool {
        let Some(task_state) = self.task_states.get_mut(task) else { return false };
        let current = removal::of(task_state, self.sources, at.mono);
        let earlier = task_state.requests.confirmed_removal.take();
        let Some(confirmed) = earlier.iter().chain([&current]).find(|removal| removal.id() == id) else { return false };
        if current.ends_wait() {
            task_state.requests.confirmed_removal = Some(confirmed.clone());
        }
        current.is_subset(confirmed)
    }

    /// Like [`Self::trigger`], and accepts the losses for which a guard blocks the task now.
    pub(crate) fn apply_approved(
        &mut self,
        task: &str,
        requested_by: Option<String>,
        at: Moment,
    ) -> Result<u64, TaskError> {
        let ticket = self.request(task, requested_by, at)?;
        let id = self.task_states.existing_id(task)?;
        let task_state = &mut self.task_states[id];
        // A request does not override a guard that trips only before a later attempt.
        if guards::instance_violation(task_state, self.sources).is_some() {
            guards::accept_lost_instances(task_state, ticket, self.sources);
        }
        default_guard::accept_lost_entries(task_state, self.sources);
        Ok(ticket)
    }

    /// Makes a task's pending inspection show what an override would remove, if the task has only kept instances.
    pub(crate) fn preview_override(&mut self, task: &str) {
        if let Some(task_state) = self.task_states.get_mut(task).filter(|task_state| task_state.has_only_kept())
            && let Some(one_off) = &mut task_state.one_off
        {
            one_off.keep_policy = KeepPolicy::Off;
        }
    }

    /// Requests the run of a plan that an operator confirmed. The task is out of sync until that run succeeds.
    pub(crate) fn apply_plan(
        &mut self,
        task: &str,
        requested_by: Option<String>,
        at: Moment,
    ) -> Result<u64, TaskError> {
        let ticket = self.request(task, requested_by, at)?;
        let id = self.task_states.existing_id(task)?;
        self.task_states[id].requests.confirmed_ticket = Some(ticket);
        Ok(ticket)
    }

    /// Adds a run request and returns its ticket.
    fn request(&mut self, task: &str, requested_by: Option<String>, at: Moment) -> Result<u64, TaskError> {
        self.scheduler.lease.ok_or(TaskError::NotLeader)?;
        let id = self.task_states.existing_id(task)?;
        let task_state = &mut self.task_states[id];
        if !task_state.definition.enabled {
            return Err(TaskError::Disabled(task.into()));
        }
        *self.last_ticket += 1;
        task_state.requests.add([*self.last_ticket], requested_by);
        // The run would serve this request too, so it must not use an earlier override.
        if guards::violation(task_state, self.sources).is_some() {
            task_state.requests.guard_override = None;
        }
        task_state.skip_backoff(at);
        if task_state.run.is_none() || task_state.is_started() {
            task_state.add_trigger(Trigger::Request, None, at);
        }
        self.task_states.request_scheduling();
        Ok(*self.last_ticket)
    }

    /// Returns the task's current obstacles that `-force` bypasses.
    pub(crate) fn forceable_obstacles(&mut self, task: &str, at: Moment) -> Vec<ObstacleKind> {
        let Some(id) = self.task_states.id_by_name(task) else { return Vec::new() };
        gate::update(id, self.task_states, self.sources, self.holds, self.scheduler, at);
        self.task_states[id].forceable_obstacles()
    }

    /// Lets all attempts of the run with this ticket bypass these obstacles.
    pub(crate) fn force(&mut self, task: &str, ticket: u64, obstacles: &[ObstacleKind]) {
        let Some(task_state) = self.task_states.get_mut(task) else { return };
        let names = obstacles.iter().map(|kind| kind.name().to_owned());
        match &mut task_state.history.sync_mut().forced_request {
            Some((forced_ticket, bypassed)) if *forced_ticket == ticket => bypassed.extend(names),
            forced_request => *forced_request = Some((ticket, names.collect_set())),
        }
        // A failover trigger may be days old by now, and is not the reason for this run.
        if let Some(pending) = &mut task_state.pending
            && pending.trigger == Trigger::Failover
            && !task_state.history.attempts().needs_repeat
            && task_state.requests.tickets.contains(&ticket)
        {
            pending.trigger = Trigger::Request;
        }
        self.task_states.request_scheduling();
    }

    /// Sets whether an approved plan is ready for a task's next run.
    pub(crate) fn set_approved(&mut self, task: &str, is_approved: bool) {
        if let Some(id) = self.task_states.id_by_name_if(task, |task_state| task_state.is_approved != is_approved) {
            self.task_states[id].is_approved = is_approved;
            self.task_states.request_scheduling();
        }
    }

    /// Requeues the requests of the run that just failed, which still bypass the same obstacles. Call it before the
    /// next scheduling pass, which would respond to them.
    pub(crate) fn requeue_requests(&mut self, task: &str, at: Moment) {
        let Some(id) = self.task_states.id_by_name_if(task, |task_state| task_state.definition.may_run()) else {
            return;
        };
        let task_state = &mut self.task_states[id];
        let completed = std::mem::take(&mut task_state.requests.completed);
        if !completed.is_empty() {
            let requested_by = task_state.history.latest().and_then(|event| event.requested_by.clone());
            task_state.requests.add(completed.into_iter().map(|(ticket, _)| ticket), requested_by);
            task_state.add_trigger(Trigger::Request, None, at);
        }
    }

    /// Fails a run that is between attempts, so that a one-off run can start. The task remains due.
    pub(crate) fn end_retries(&mut self, task: &str, at: Moment) {
        let Some(id) = self
            .task_states
            .id_by_name_if(task, |task_state| task_state.regular_run().is_some() && !task_state.is_started())
        else {
            return;
        };
        completion::end_retries(&mut self.task_states[id], self.outbox, at);
        self.task_states.request_scheduling();
    }

    /// Interrupts a task's drift check, so that a one-off run can start.
    pub(crate) fn interrupt_drift_check(&mut self, task: &str) {
        if let Some(id) = self.task_states.id_by_name(task) {
            self.task_states.update(id, |task_state| preemption::interrupt(task_state, self.outbox));
        }
    }

    /// Runs a task again, unless an operator canceled its latest run. This bypasses no obstacle.
    pub(crate) fn repeat(&mut self, task: &str, at: Moment) {
        let Some(task_state) = self.task_states.get_mut(task) else { return };
        let is_cancelled = task_state.history.latest().is_some_and(|event| event.result == RunResult::Cancelled);
        if task_state.definition.may_run() && !is_cancelled {
            task_state.skip_backoff(at);
            task_state.add_trigger(Trigger::Request, None, at);
        }
        self.task_states.request_scheduling();
    }

    /// Like [`Self::repeat`], for a task whose lost state an operator has given up. The run waits for a failing source.
    pub(crate) fn repeat_without_state(&mut self, task: &str, at: Moment) {
        if let Some(task_state) = self.task_states.get_mut(task) {
            task_state.requests.needs_current_inputs = true;
        }
        self.repeat(task, at);
    }

    /// Checks that a one-off run of this task can be queued: this agent is the leader, and the task has no other run.
    pub(super) fn check_can_queue_one_off(&self, task: &TaskName) -> Result<(), TaskError> {
        if !self.scheduler.is_leader() || self.holds.is_transferring() {
            return Err(TaskError::NotLeader);
        }
        let is_active = self.task_states.get(task).is_some_and(|task_state| {
            task_state.run.is_some()
                || task_state.one_off.is_some()
                || task_state.previous_run_wait.is_some() && !self.scheduler.only_one_offs
        });
        // Two tasks must not differ only in the case of their names.
        let is_name_reserved =
            self.task_states.hidden().any(|it| it.name() != task && it.name().eq_ignore_ascii_case(task));
        if is_active || is_name_reserved { Err(TaskError::Active(task.clone())) } else { Ok(()) }
    }

    /// Queues a one-off run with this definition as the task's next run, and returns its ID.
    pub(super) fn queue_one_off(
        &mut self,
        id: TaskStateId,
        spec: TaskSpec,
        kind: RunKind,
        manual: Option<ManualRun>,
        requested_by: Option<String>,
        at: Moment,
    ) -> RunId {
        let run = self.scheduler.new_run_id();
        let trigger = match &manual {
            Some(manual) => manual.trigger(),
            None if self.scheduler.only_one_offs => Trigger::Failover,
            None => Trigger::Request,
        };
        // The request was accepted, so it bypasses any current pause or closed window.
        let forced_obstacles = self.forceable_obstacles(&spec.name, at);
        let task_state = &mut self.task_states[id];
        // The one-off run goes first. It may have an executor, so it needs its targets.
        task_state.no_executor_reason = None;
        task_state.one_off = Some(Box::new(PendingOneOff {
            id: run,
            kind,
            trigger,
            manual,
            keep_policy: KeepPolicy::of(&spec),
            spec: spec.into(),
            requested_by,
            requested_at: at.mono,
            forced_obstacles,
        }));
        self.task_states.reindex(id);
        self.task_states.request_scheduling();
        run
    }

    /// Cancels the one-off run of a task. Returns it, and whether the caller must stop its process.
    pub(crate) fn cancel_one_off(&mut self, task: &str, cancelled_by: &str) -> Option<(RunId, bool)> {
        let id = self.task_states.id_by_name(task)?;
        let task_state = &mut self.task_states[id];
        if let Some(run) = task_state.run.as_mut().filter(|run| run.kind.is_one_off()) {
            run.cancelled_by.get_or_insert_with(|| cancelled_by.to_owned());
            return Some((run.id, true));
        }
        let run = task_state.one_off.as_ref()?.id;
        self.outbox.drop_one_off(task_state, Outcome::Cancelled(cancelled_by.to_owned()));
        // The one-off run may have been at the head of a target's queue.
        self.task_states.request_scheduling();
        Some((run, false))
    }

    /// Cancels a task's run. `cancelled_by` describes who canceled it, for display. The caller stops the process, if
    /// there is one, and reports its result as usual. This call is idempotent.
    pub(crate) fn cancel(
        &mut self,
        task: &str,
        cancelled_by: &str,
        at: Moment,
    ) -> Result<PendingCancellation, TaskError> {
        self.scheduler.lease.ok_or(TaskError::NotLeader)?;
        let id = self.task_states.id_by_name(task).ok_or_else(|| TaskError::Unknown(task.into()))?;
        let watched_data_hash = self.sources.watched_data_fingerprint(&self.task_states[id].definition.spec);
        let task_state = &mut self.task_states[id];
        let previous_run = task_state.history.latest().map(|event| event.id);
        let pending = match &task_state.pending {
            Some(pending) if task_state.definition.may_run() => Some(pending.trigger),
            _ => None,
        };
        let Some(run) = &mut task_state.run else {
            return Err(TaskError::Idle(task.into(), self.idle_reason(id)));
        };
        let cancel_message = run.cancelled_by.get_or_insert_with(|| cancelled_by.to_owned()).clone();
        let cancellation = PendingCancellation {
            event: run.event(RunResult::Cancelled, Some(cancel_message.clone()), at.wall),
            has_process: matches!(run.phase, RunPhase::Started),
            queued_trigger: pending,
            has_pending_request: !task_state.requests.tickets.is_empty(),
            previous_run,
            watched_data_hash,
            is_task_deleted: task_state.definition.is_removed() || run.replaced == Some(ReplacedByReload::Task),
        };
        if !cancellation.has_process {
            completion::abort_run(task_state, RunResult::Cancelled, &cancel_message, self.outbox, at);
        }
        self.task_states.request_scheduling();
        Ok(cancellation)
    }

    /// Describes what a task without a run is waiting for, as a suffix for an error message.
    fn idle_reason(&self, id: TaskStateId) -> String {
        match self.task_states[id].activity() {
            Activity::Waiting { reason, .. } => format!(" ({reason})"),
            Activity::Buffering(_) => " (its trigger is in the buffer period)".to_owned(),
            Activity::Idle | Activity::Running(_) | Activity::Retrying(_) => String::new(),
        }
    }
}
