//! The scheduling pass that follows each input: it expires timers, recomputes obstacles and sync status, starts runs,
//! and reports changes. A pass visits only the tasks that are dirty or have a due timer.

use std::sync::Arc;

use quorate_proto::MemberId;

use super::completion;
use super::inputs::{ChangeOrigin, InputHandler};
use crate::rules::Rules;
use crate::task::comparison::SyncCheck;
use crate::task::early_runs::EarlyRunCheck;
use crate::task::gate::{self, Gate};
use crate::task::holds::Holds;
use crate::task::outages::{Outage, OutageTracker};
use crate::task::outbox::Outbox;
use crate::task::scheduler::Scheduler;
use crate::task::sources::Sources;
use crate::task::task_state::{Moment, behind};
use crate::task::task_states::{TaskStateId, TaskStates};
use crate::task::timers::Timers;
use crate::task::{
    Inputs, Level, ObstacleKind, Outcome, RunKind, TaskOutput, default_guard, failing, guards, incremental, keep,
    preemption, skip,
};

/// One pass over the dirty tasks.
pub(super) struct SchedulingPass<'a> {
    pub(super) task_states: &'a mut TaskStates,
    pub(super) sources: &'a mut Sources,
    pub(super) holds: &'a Holds,
    pub(super) scheduler: &'a mut Scheduler,
    pub(super) timers: &'a mut Timers,
    pub(super) outages: &'a mut OutageTracker,
    pub(super) outbox: &'a mut Outbox,
    pub(super) rules: Rules,
}

impl SchedulingPass<'_> {
    /// Updates the obstacles and sync status of each dirty task, and starts those that are ready.
    pub(super) fn run(mut self, at: Moment) {
        let mut changed = self.task_states.take_pass_request();
        self.inputs().update_kept_instances(at);
        changed |= !self.update_chain_inputs(at).is_empty();
        changed |= self.resume_after_outages(at);
        let sync_check = SyncCheck { sources: self.sources, rules: self.rules };
        changed |= self.timers.advance(self.task_states, sync_check, self.scheduler, self.outbox, at);
        changed |=
            self.scheduler.unreachable.trigger_due(self.task_states, self.holds, &self.scheduler.blocks, at.mono);
        let mut affected = self.task_states.take_dirty();
        let mut early_runs = EarlyRunCheck::default();
        for &id in &affected {
            changed |= self.update_early_trigger(id, &mut early_runs, at);
            changed |= self.update_obstacles(id, at);
            changed |= self.fail_run_blocked_by_guard(id, at);
            self.update_sync_status(id, at);
            changed |= self.drop_trigger_of_loss(id, at);
            // The sync status decides the task's place in the queues of its targets.
            if self.scheduler.queue_for_targets(&self.task_states[id]) {
                changed |= self.update_obstacles(id, at);
            }
        }
        if self.scheduler.is_leader() {
            changed |= self.start_ready(at);
            self.fail_stuck_one_offs();
            preemption::interrupt_blocking_checks(self.task_states, self.scheduler, self.outbox, at);
        }
        // These stay dirty, because their obstacles may have changed.
        for id in self.task_states.dirty_ids() {
            self.update_sync_status(id, at);
            affected.insert(id);
        }
        for id in affected {
            changed |= self.reschedule_and_report(id, at);
        }
        if changed {
            self.outbox.signal_changed();
        }
    }

    /// Decides again whether a task's instance change runs early. Returns whether its buffer period changed.
    fn update_early_trigger(&mut self, id: TaskStateId, check: &mut EarlyRunCheck, at: Moment) -> bool {
        if !self.task_states[id].has_early_trigger() {
            return false;
        }
        let runs_early = check.allows(id, self.task_states, self.sources, self.scheduler, at.mono);
        self.task_states.update(id, |task_state| task_state.set_runs_early(runs_early, at.mono))
    }

    /// Makes the retries, drift checks and repeats due that an ended outage affects. Returns whether one has ended.
    fn resume_after_outages(&mut self, at: Moment) -> bool {
        if !self.scheduler.is_leader() || self.scheduler.only_one_offs {
            return false;
        }
        let ended = self.outages.take_ended(at.mono);
        if ended.is_empty() {
            return false;
        }
        for id in self.task_states.ids() {
            let spec = &self.task_states[id].definition.spec;
            let has_device = spec.run.rollout.targets.iter().any(|it| ended.contains(&Outage::Device(it.clone())));
            let has_secrets = ended.contains(&Outage::Vault(spec.name.clone()));
            if !has_device && !has_secrets {
                continue;
            }
            let task_state = &mut self.task_states[id];
            if has_device {
                task_state.retry_after_device_outage(at);
            }
            if has_secrets {
                task_state.retry_after_vault_outage(at);
                if task_state.has_failed_in_vault_outage() {
                    self.outbox.push(TaskOutput::SecretsReadable(task_state.name().clone()));
                }
            }
            if has_device || task_state.history.saved().drift.as_ref().is_some_and(|check| check.error.is_some()) {
                task_state.check_drift_after_outage(at);
            }
            task_state.update_retry(self.holds.for_task(task_state.name()), at);
            task_state.update_schedule(at);
        }
        true
    }

    /// Starts tasks until the scheduler selects no more. Returns whether it selected any.
    fn start_ready(&mut self, at: Moment) -> bool {
        let mut has_selected = false;
        self.propagate_rollout_changes(at);
        while let Some((id, executor)) = self.scheduler.next_to_start(self.task_states, at) {
            if self.sources.order.stop_collecting(self.task_states[id].name()) {
                self.update_chain_inputs(at);
            }
            // A run started earlier in this pass may now block the task.
            self.update_obstacles(id, at);
            if self.task_states[id].ready_since().is_some() && !self.stop_guarded_first_apply(id) {
                self.start(id, executor, at);
            }
            self.task_states.reindex(id);
            self.scheduler.queue_for_targets(&self.task_states[id]);
            self.propagate_rollout_changes(at);
            has_selected = true;
        }
        // The scheduler may just have found that an upstream task has no free executor.
        if self.gate().tasks_with_stale_upstream_wait(at).next().is_some() {
            self.task_states.request_scheduling();
        }
        has_selected
    }

    /// Stops a first apply whose guard trips, and returns whether there was one. With `-once`, the run fails. A task that
    /// is being created is only validated, so that it can exist while it waits.
    fn stop_guarded_first_apply(&mut self, id: TaskStateId) -> bool {
        let task_state = &mut self.task_states[id];
        let Some(one_off) = task_state.one_off.as_mut().filter(|one_off| one_off.kind == RunKind::FirstApply) else {
            return false;
        };
        if !self.scheduler.only_one_offs && task_state.obstacles.iter().any(|it| it.kind == ObstacleKind::Guard) {
            one_off.kind = RunKind::Prepare;
        } else if !self.scheduler.only_one_offs || self.scheduler.overrides_guards {
            return false;
        } else {
            let Some(shortage) = guards::shortage_without_baseline(task_state, self.sources) else { return false };
            self.outbox.drop_one_off(task_state, Outcome::Failure(shortage));
        }
        self.task_states.request_scheduling();
        true
    }

    /// Starts a ready task. If that would only repeat a canceled run, drops the trigger instead.
    fn start(&mut self, id: TaskStateId, executor: Option<MemberId>, at: Moment) {
        let inputs = self.next_inputs(id, at);
        let task_state = &mut self.task_states[id];
        let basis = SyncCheck { sources: self.sources, rules: self.rules }.attempt_basis(
            task_state,
            task_state.next_spec(),
            task_state.kept_instances(),
            at,
        );
        if let Some(cancelled) = skip::active_cancellation(task_state, self.sources) {
            let cancel_message = cancelled.error.as_deref().unwrap_or_default();
            self.outbox.log(
                Level::Info,
                task_state.name(),
                None,
                format!("task not run after failover: its latest run was {cancel_message}"),
            );
            task_state.pending = None;
        } else if let Some(start) = self.scheduler.start(task_state, basis, inputs, executor, self.sources, at) {
            let is_destroy = start.kind == RunKind::Destroy;
            if start.instance_changes.is_some() && incremental::adds_all(task_state) {
                self.sources.order.clear_certain(&start.task);
            }
            if start.kind.applies() || is_destroy {
                let kept = task_state.kept_instances().filter(|_| !start.kind.is_one_off());
                let hashes =
                    (start.spec.run.keeps_instances && !is_destroy).then(|| keep::hashes(&start.spec, &start.inputs));
                self.sources.order.begin_attempt(&start.task, start.run, is_destroy, kept, hashes);
            }
            self.outbox.push(TaskOutput::Start(start));
        }
    }

    /// Returns the inputs of a task's next attempt.
    fn next_inputs(&self, id: TaskStateId, at: Moment) -> Inputs {
        let task_state = &self.task_states[id];
        let mut inputs = self.sources.run_inputs(task_state.next_spec(), task_state.kept_instances());
        // The placeholder of a speculative plan has applied nothing.
        if let Some(one_off) = task_state.one_off.as_ref().filter(|one_off| one_off.kind == RunKind::Inspect)
            && let Some(task_state) = self.task_states.get(&one_off.spec.name)
        {
            failing::adjust_plan(&mut inputs, task_state, one_off, self.sources, at.mono);
        }
        inputs
    }

    /// Updates the inputs and obstacles of the affected tasks after a run starts, or after the list of tasks waiting
    /// for a target device changes.
    fn propagate_rollout_changes(&mut self, at: Moment) {
        let mut affected = self.update_chain_inputs(at);
        if !affected.is_empty() {
            self.task_states.request_scheduling();
        }
        loop {
            let waiting = self.scheduler.targets.take_affected(&self.scheduler.blocks.targets, at.mono);
            affected.extend(waiting.iter().filter_map(|task| self.task_states.id_by_name(task)));
            affected.extend(self.gate().tasks_with_stale_upstream_wait(at));
            if affected.is_empty() {
                return;
            }
            for id in std::mem::take(&mut affected) {
                self.task_states.mark_dirty(id);
                self.update_obstacles(id, at);
            }
            self.outbox.signal_changed();
        }
    }

    /// Brings the obstacles of one task up to date. Returns whether they have changed.
    fn update_obstacles(&mut self, id: TaskStateId, at: Moment) -> bool {
        let has_other_conflicts = self.task_states.update(id, |task_state| {
            if self.scheduler.is_leader() && default_guard::starts_state_check(task_state, self.sources) {
                self.outbox.push(TaskOutput::CheckState(Arc::clone(&task_state.definition.spec)));
            }
            task_state.conflicts.update(&task_state.definition.spec, self.sources, self.outbox)
        });
        gate::update(id, self.task_states, self.sources, self.holds, self.scheduler, at) || has_other_conflicts
    }

    /// Fails a run whose next attempt is blocked by a guard. Returns whether there was one.
    fn fail_run_blocked_by_guard(&mut self, id: TaskStateId, at: Moment) -> bool {
        let task_state = &self.task_states[id];
        let is_guarded = task_state.long_lived_obstacle().is_some_and(|it| it.kind == ObstacleKind::Guard);
        if !is_guarded || task_state.regular_run().is_none() {
            return false;
        }
        completion::end_retries(&mut self.task_states[id], self.outbox, at);
        self.update_obstacles(id, at);
        true
    }

    /// Drops a trigger if all that changed is the loss of instances that a guard keeps. Returns whether there was one.
    fn drop_trigger_of_loss(&mut self, id: TaskStateId, at: Moment) -> bool {
        let is_only_a_loss = keep::is_only_a_loss(&self.task_states[id]);
        if is_only_a_loss {
            self.task_states[id].pending = None;
            self.task_states[id].repeat_after_failover(at);
            self.update_obstacles(id, at);
        }
        is_only_a_loss
    }

    /// Updates a task's sync status, which only the leader can determine.
    fn update_sync_status(&mut self, id: TaskStateId, at: Moment) {
        if self.scheduler.is_leader() && !self.task_states[id].definition.is_removed() {
            let sync_check = SyncCheck { sources: self.sources, rules: self.rules };
            self.task_states.update(id, |task_state| sync_check.update(task_state, at));
        }
    }

    /// Fails the one-off runs that could wait forever, because their callers are blocked on them.
    fn fail_stuck_one_offs(&mut self) {
        for id in self.task_states.one_off_ids().collect::<Vec<_>>() {
            if let Some(outcome) = self.gate().reject_one_off(&self.task_states[id]) {
                self.outbox.drop_one_off(&mut self.task_states[id], outcome);
                self.task_states.request_scheduling();
            }
        }
    }

    /// Recomputes a task's timers and emits its pending outputs. Returns whether its report changed.
    fn reschedule_and_report(&mut self, id: TaskStateId, at: Moment) -> bool {
        let is_leader = self.scheduler.is_leader();
        self.task_states.update(id, |task_state| {
            if task_state.ready_since().is_none() {
                task_state.no_executor_reason = None;
            }
            let mut changed = self.outbox.log_obstacle(task_state);
            // Responses do not reach a removed task.
            let definition = &task_state.definition;
            let discovered = self.sources.discovered_count(&definition.queries).filter(|_| !definition.is_removed());
            changed |= std::mem::replace(&mut task_state.discovered_instances, discovered) != discovered;
            task_state.count_with_kept = self.sources.order.count_with_kept(task_state.name());
            if is_leader && !self.scheduler.only_one_offs {
                let previous_tick = task_state.schedule.next;
                preemption::interrupt_stalled(task_state, self.scheduler, self.outbox, at);
                changed |= task_state.update_retry(self.holds.for_task(task_state.name()), at);
                task_state.update_schedule(at);
                changed |= task_state.schedule.next != previous_tick;
            }
            let previous_status = task_state.out_of_sync.clone();
            let tracks_sync = is_leader && !self.scheduler.only_one_offs && task_state.definition.exists();
            task_state.next_pass_at = None;
            let failures = self.sources.order.service_failures(task_state.name());
            let notification = if tracks_sync { behind::update(task_state, failures, at) } else { None };
            if tracks_sync && task_state.history.take_sync_dirty() {
                self.outbox.push(TaskOutput::SyncChanged(task_state.name().clone()));
            }
            self.outbox.report_completed_requests(task_state);
            if let Some(notification) = notification {
                self.outbox.push(notification);
            }
            changed || task_state.out_of_sync != previous_status
        })
    }

    /// Propagates inputs along chains. Returns the tasks that were marked as dirty.
    fn update_chain_inputs(&mut self, at: Moment) -> Vec<TaskStateId> {
        self.inputs().update_chain_inputs(ChangeOrigin::Chain, at)
    }

    fn inputs(&mut self) -> InputHandler<'_> {
        InputHandler { task_states: self.task_states, sources: self.sources, scheduler: self.scheduler }
    }

    fn gate(&self) -> Gate<'_> {
        Gate { task_states: self.task_states, sources: self.sources, holds: self.holds, scheduler: self.scheduler }
    }
}
