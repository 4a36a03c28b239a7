//! What follows the inputs of [`Tasks`]: timers expire, pending triggers become runs, and changes are reported.
//! It looks only at the slots that the inputs have touched, and at those whose time has come.

use chrono::{DateTime, Local};
use quorate_proto::MemberId;

use super::inputs::Origin;
use super::{CLOCK_CHECK_INTERVAL, Tasks, ending};
use crate::cluster::Feature;
use crate::rules::Rule;
use crate::task::comparison::Comparison;
use crate::task::holds::Affected;
use crate::task::report::{RunEvent, RunResult};
use crate::task::slot::{CLOCK_STEP_MAX, Moment};
use crate::task::slots::SlotId;
use crate::task::{Level, ObstacleKind, Output, RunKind, Trigger, skip};

impl Tasks {
    /// Acts on the inputs so far. Call it before [`Self::poll_output`].
    pub fn settle(&mut self, at: Moment) {
        self.collect_changes();
        if self.slots.needs_review() {
            self.review(if self.rules.keep(Rule::ScheduleFromNow) { at } else { self.last.unwrap_or(at) });
        }
    }

    /// Updates the obstacles and the comparison of each touched task, and starts those that are ready. Nothing else starts runs.
    pub(super) fn review(&mut self, at: Moment) {
        self.collect_changes();
        let mut changed = self.slots.take_review_request();
        changed |= !self.inputs().choose_for_chains(Origin::Chain, at).is_empty();
        changed |= self.pass_time(at);
        let mut concerned = self.slots.take_touched();
        for &id in &concerned {
            changed |= self.note_obstacles(id, at);
            changed |= self.end_guarded_run(id, at);
            self.compare(id, at);
        }
        if self.scheduler.leads() {
            self.follow_rollout(at);
            while let Some((id, place)) = self.scheduler.next_to_start(&mut self.slots, at) {
                // An earlier start of this round may be in its way.
                self.note_obstacles(id, at);
                if self.slots[id].ready().is_some() {
                    self.start(id, place, at);
                }
                self.slots.reindex(id);
                self.scheduler.queue_for_targets(&self.slots[id]);
                self.follow_rollout(at);
                changed = true;
            }
            self.fail_stuck_trials();
        }
        // These stay touched, because their obstacles may have changed.
        for id in self.slots.touched() {
            self.compare(id, at);
            concerned.insert(id);
        }
        for id in concerned {
            changed |= self.reschedule_and_report(id, at);
        }
        if changed {
            self.outbox.changed();
        }
    }

    /// Asks for a review of the tasks whose holds have changed, or that may have got capacity.
    fn collect_changes(&mut self) {
        if self.scheduler.take_change() {
            self.slots.request_review();
        }
        match self.holds.take_affected() {
            Affected::Tasks(tasks) => tasks.iter().for_each(|task| self.slots.request_review_of(task)),
            Affected::All => self.slots.request_review_of_all(),
        }
    }

    /// Handles the timers and ticks up to this time, and starts nothing. Returns whether anything changed.
    pub(super) fn pass_time(&mut self, at: Moment) -> bool {
        if self.last.replace(at).is_some_and(|last| is_set_back(last, at)) {
            self.slots.iter_mut().for_each(|slot| slot.schedule.restart());
        }
        if !self.scheduler.leads() {
            return false;
        }
        self.slots.touch_due(at);
        let mut changed = false;
        for id in self.slots.touched() {
            let slot = &mut self.slots[id];
            let (ripened, over) = slot.expire_timers(at);
            let ticked = slot.schedule.next.take_if(|next| *next <= at.wall);
            changed |= ripened || ticked.is_some();
            if let Some(text) = over {
                self.outbox.log(Level::Info, slot.name(), None, format!("waits no longer: {text}"));
            }
            if let Some(tick) = ticked {
                self.tick(id, tick, at);
            }
            changed |=
                Comparison { sources: &self.sources, rules: self.rules }.compare_adopted(&mut self.slots[id], at);
        }
        changed
    }

    /// Triggers a task for a time of its schedule, or skips that tick if the task runs or has nothing to do.
    fn tick(&mut self, id: SlotId, tick: DateTime<Local>, at: Moment) {
        let slot = &mut self.slots[id];
        slot.schedule.last_tick = Some(tick);
        let has_jumped = (at.wall - tick).to_std().is_ok_and(|late| late > CLOCK_CHECK_INTERVAL);
        if has_jumped && slot.has_served_last_tick(at.wall) {
            return;
        }
        if let Some(run) = slot.own_run().filter(|run| run.trigger != Trigger::DriftCheck) {
            let text = format!("task '{}' is active and cannot be run at this time", slot.name());
            self.outbox.log(Level::Error, slot.name(), Some(run.id), text);
        } else if skip::tick_needs_run(slot, &self.sources) {
            slot.note_tick(tick);
            slot.ask(Trigger::Schedule, None, at);
        } else {
            let epoch = self.scheduler.lease.unwrap_or_default();
            let run = self.scheduler.new_run_id();
            slot.history.record_skipped(RunEvent::new(
                run,
                RunResult::Success,
                Trigger::Schedule.as_str(),
                epoch.0,
                at.wall,
            ));
            self.outbox.log(
                Level::Info,
                slot.name(),
                Some(run),
                "scheduled task triggered but had no changes".to_owned(),
            );
        }
    }

    /// Ends a run whose next attempt a guard prevents. Returns whether there was one.
    fn end_guarded_run(&mut self, id: SlotId, at: Moment) -> bool {
        let slot = &self.slots[id];
        let is_guarded = slot.stuck_at().is_some_and(|it| it.kind == ObstacleKind::Guard);
        if !is_guarded || slot.own_run().is_none() {
            return false;
        }
        ending::end_retries(&mut self.slots[id], &mut self.outbox, at);
        self.note_obstacles(id, at);
        true
    }

    /// Brings "in sync" up to date for one task. Only a leader knows that.
    fn compare(&mut self, id: SlotId, at: Moment) {
        if self.scheduler.leads() && !self.slots[id].definition.removed {
            let comparison = Comparison { sources: &self.sources, rules: self.rules };
            self.slots.review(id, |slot| comparison.update(slot, at));
        }
    }

    /// Has the scheduler start a ready task, unless that would only repeat a cancelled run. Then its trigger is dropped.
    fn start(&mut self, id: SlotId, executor: Option<MemberId>, at: Moment) {
        let slot = &mut self.slots[id];
        let basis = Comparison { sources: &self.sources, rules: self.rules }.basis(slot, slot.next_spec(), at);
        if let Some(cancelled) = skip::cancellation_in_force(slot, &self.sources) {
            let by = cancelled.error.as_deref().unwrap_or_default();
            self.outbox.log(
                Level::Info,
                slot.name(),
                None,
                format!("not run at the take-over: its newest run was {by}"),
            );
            slot.pending = None;
        } else if let Some(start) = self.scheduler.start(slot, basis, executor, &self.sources, at) {
            let destroys = start.kind == RunKind::Destroy;
            if start.kind.applies() || destroys {
                self.sources.order.begin(&start.task, start.run, destroys);
            }
            self.outbox.push(Output::Start(start));
        }
    }

    /// Ends the trial runs that might wait for ever, because their callers wait too.
    fn fail_stuck_trials(&mut self) {
        for id in self.slots.tried().collect::<Vec<_>>() {
            if let Some(outcome) = self.gate().refuse_trial(&self.slots[id]) {
                self.outbox.drop_trial(&mut self.slots[id], outcome);
                self.slots.request_review();
            }
        }
    }

    /// Brings the obstacles of one task up to date. Returns whether they have changed.
    pub(super) fn note_obstacles(&mut self, id: SlotId, at: Moment) -> bool {
        crate::task::gate::update(id, &mut self.slots, &self.sources, &self.holds, &mut self.scheduler, at)
    }

    /// Finds the next times of a task, and reports what has happened to it. Returns whether its report has changed.
    fn reschedule_and_report(&mut self, id: SlotId, at: Moment) -> bool {
        let leads = self.scheduler.leads();
        // An older member refuses a run with a trigger that it does not know.
        let may_retry = self.scheduler.assigner.is_none() || self.scheduler.version.allows(Feature::RetryLater);
        self.slots.review(id, |slot| {
            if slot.ready().is_none() {
                slot.unplaced = None;
            }
            let mut changed = self.outbox.log_obstacle(slot);
            if leads && !self.scheduler.only_trials {
                let before = slot.schedule.next;
                changed |= slot.update_retry(may_retry, at);
                slot.update_schedule(at);
                changed |= slot.schedule.next != before;
            }
            let before = slot.behind.clone();
            let is_watched = leads && !self.scheduler.only_trials && slot.definition.exists();
            slot.review_at = None;
            let told = if is_watched { slot.review_behind(at.wall) } else { None };
            if is_watched
                && self.scheduler.version.allows(Feature::ExtensibleRecords)
                && slot.history.take_sync_change()
            {
                self.outbox.push(Output::SyncChanged(slot.name().clone()));
            }
            self.outbox.report_served(slot);
            if let Some(told) = told {
                self.outbox.push(told);
            }
            changed || slot.behind != before
        })
    }
}

/// Whether the wall clock went back by more than a repeated hour could explain.
fn is_set_back(last: Moment, at: Moment) -> bool {
    last.plus(at.mono.saturating_sub(last.mono)).wall - at.wall > CLOCK_STEP_MAX
}
