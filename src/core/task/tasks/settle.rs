//! What follows the inputs of [`Tasks`]: timers expire, pending triggers become runs, and changes are reported.
//! It looks only at the slots that the inputs have touched, and at those whose time has come.

use std::sync::Arc;

use chrono::{DateTime, Local};
use quorate_proto::MemberId;
use rand::Rng;
use rand::rngs::StdRng;

use super::{CLOCK_CHECK_INTERVAL, Tasks};
use crate::cluster::Feature;
use crate::definition::fingerprint::digest;
use crate::definition::spec::Guards;
use crate::rules::Rule;
use crate::task::applied::Basis;
use crate::task::holds::Affected;
use crate::task::input_changes::RunInputs;
use crate::task::report::{RunEvent, RunResult};
use crate::task::slot::{Attempt, CLOCK_STEP_MAX, Moment, PendingTrigger, Run, RunRequest, Step, Trial};
use crate::task::slots::SlotId;
use crate::task::{Level, ObstacleKind, Outcome, Output, RunId, RunKind, Start, Trigger, skip};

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
        changed |= !self.choose_inputs(false, at).is_empty();
        changed |= self.pass_time(at);
        let mut concerned = self.slots.take_touched();
        for &id in &concerned {
            changed |= self.note_obstacles(id, at);
            changed |= self.end_guarded_run(id, at);
            self.compare(id, at);
        }
        if self.lease.is_some() {
            self.follow_rollout(at);
            while let Some((id, place)) = self.next_to_start(at) {
                // An earlier start of this round may be in its way.
                self.note_obstacles(id, at);
                if self.slots[id].ready().is_some() && !self.stays_cancelled(id) {
                    self.start(id, place, at);
                }
                self.slots.reindex(id);
                self.queue_for_targets(id);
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

    /// Asks for a review of the tasks whose holds have changed.
    fn collect_changes(&mut self) {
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
        if self.lease.is_none() {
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
            changed |= self.compare_adopted(id, at);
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
            let epoch = self.lease.unwrap_or_default();
            let run = run_id(&mut self.rng);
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

    /// Compares the inputs of an adopted run with the present ones, once they are known. If they are the same, that run serves
    /// the take-over, whatever its result will be. Otherwise the task runs again. Returns whether the take-over was dropped.
    fn compare_adopted(&mut self, id: SlotId, at: Moment) -> bool {
        let slot = &self.slots[id];
        let Some(adopted) = slot.last_run.adopted_inputs else { return false };
        if self.sources.lacks(slot).is_some() {
            return false;
        }
        let spec = &slot.definition.spec;
        let is_same = self.inputs_for(spec).hash(spec) == adopted;
        let is_served = is_same && slot.requests.tickets.is_empty() && !self.sources.order.is_owed(slot.name());
        let basis = is_same.then(|| self.basis(slot, spec, at));
        let slot = &mut self.slots[id];
        match (basis, &mut slot.run) {
            (Some(basis), Some(run)) => run.attempt.basis = basis,
            (Some(basis), None) => slot.history.confirm(basis),

            (None, _) => {}
        }
        slot.last_run.adopted_inputs = None;
        slot.pending.take_if(|pending| is_served && pending.trigger == Trigger::TakeOver).is_some()
    }

    /// Ends a run whose next attempt a guard prevents. Returns whether there was one.
    fn end_guarded_run(&mut self, id: SlotId, at: Moment) -> bool {
        let slot = &self.slots[id];
        let is_guarded = |_: &&Run| slot.stuck_at().is_some_and(|it| it.kind == ObstacleKind::Guard);
        let Some((run, trigger)) = slot.own_run().filter(is_guarded).map(|run| (run.id, run.trigger)) else {
            return false;
        };
        self.ending(id, run, at).give_up();
        // The task still owes that attempt.
        self.slots[id].ask(trigger, None, at);
        self.note_obstacles(id, at);
        true
    }

    /// The next task to start, with its executor. A task without an executor does not block others.
    fn next_to_start(&mut self, at: Moment) -> Option<(SlotId, Option<MemberId>)> {
        let trial = self.next_local_trial();
        if trial.is_some() || self.only_trials {
            return trial.map(|id| (id, None));
        }
        let Some(assigner) = &mut self.assigner else {
            if self.slots.process_count() >= self.settings.max_parallel.max(1) {
                return None;
            }
            return self.slots.next_turn(None, false).map(|turn| (turn.id, None));
        };
        let is_full = assigner.is_full();
        let mut last = None;
        while let Some(turn) = self.slots.next_turn(last, is_full) {
            last = Some(turn);
            let slot = &self.slots[turn.id];
            let task = slot.name();
            let run_on = &slot.next_spec().run.run_on;
            let found = if slot.trial.as_ref().is_some_and(|trial| !trial.kind.applies()) {
                match assigner.find_for_plan(task, run_on, at.mono) {
                    Err(why) if why.is_for_good() => return Some((turn.id, None)),
                    found => found,
                }
            } else {
                assigner.find(task, run_on, at.mono)
            };
            let unplaced = found.clone().err();
            if unplaced != slot.unplaced {
                self.slots[turn.id].unplaced = unplaced;
                self.slots.reindex(turn.id);
                // Its targets may be free for others now.
                if !self.slots[turn.id].next_spec().run.rollout.targets.is_empty() {
                    self.slots.request_review();
                }
            }
            if let Ok(place) = found {
                return Some((turn.id, Some(place)));
            }
        }
        assigner.tried_all();
        None
    }

    /// A trial run that needs no executor and can start. Its caller waits, so it does not count against `max_parallel`.
    fn next_local_trial(&self) -> Option<SlotId> {
        let is_local = |trial: &Trial| !self.needs_executor(trial);
        self.slots
            .tried()
            .find(|id| self.slots[*id].trial.as_ref().is_some_and(is_local) && self.slots[*id].ready().is_some())
    }

    /// Whether the assigner chooses the agent for a trial run. It does for an apply, and for a plan of a module that this leader
    /// may not run: the leader may lack its providers or the way to its devices.
    fn needs_executor(&self, trial: &Trial) -> bool {
        let Some(assigner) = &self.assigner else { return false };
        if self.only_trials {
            return false;
        }
        let plans = trial.kind == RunKind::Inspect && trial.manual.is_none() && trial.spec.module().is_some();
        trial.kind.applies()
            || plans
                && self.version.allows(Feature::DelegatedInspection)
                && !assigner.may_run_here(&trial.spec.run.run_on)
    }

    /// Whether a task that could start stays cancelled: its only trigger is the take-over, and nothing has triggered it
    /// since its newest run was cancelled. Then its trigger is dropped.
    fn stays_cancelled(&mut self, id: SlotId) -> bool {
        let slot = &self.slots[id];
        let is_take_over = slot.pending.as_ref().is_some_and(|pending| pending.trigger == Trigger::TakeOver);
        if !is_take_over || slot.run.is_some() || slot.trial.is_some() {
            return false;
        }
        let Some(cancelled) = slot.history.cancelled() else { return false };
        let wanted = slot.is_requested()
            || slot.history.attempts().needs_repeat
            || cancelled.queued
            || self.sources.order.is_owed(slot.name());
        if wanted || cancelled.watched != self.sources.watched(&slot.definition.spec) {
            return false;
        }
        let by = cancelled.event.error.clone().unwrap_or_default();
        let name = slot.name().clone();
        self.slots[id].pending = None;
        self.outbox.log(Level::Info, &name, None, format!("not run at the take-over: its newest run was {by}"));
        true
    }

    /// Starts the next attempt of a task with the newest inputs: its trial run, a retry, or a new run for its trigger.
    fn start(&mut self, id: SlotId, place: Option<MemberId>, at: Moment) {
        let Some(epoch) = self.lease else { return };
        let mut basis = self.basis(&self.slots[id], self.slots[id].next_spec(), at);
        let slot = &mut self.slots[id];
        let mut trial = slot.trial.take();
        let manual = trial.as_mut().and_then(|trial| trial.manual.take());
        // Each attempt has the newest inputs, so it serves all triggers so far, unless it only looks for a caller.
        let serves = trial.as_ref().is_none_or(|trial| trial.kind.applies());
        let pending = if serves { slot.pending.take() } else { None };
        slot.last_run.adopted_inputs = None;
        let asked = pending.as_ref().map(PendingTrigger::times);
        let trigger = pending.map_or(Trigger::Request, |pending| pending.trigger);
        let spec = trial.as_ref().map_or(&slot.definition.spec, |trial| &trial.spec).clone();
        // The start says which tick a run serves, and the clock may have been set back since that tick.
        let began = slot.schedule.last_tick.filter(|tick| trigger == Trigger::Schedule && *tick > at.wall);
        let run = slot.run.get_or_insert_with(|| match trial {
            Some(trial) => Run {
                kind: trial.kind,
                request: RunRequest { tickets: Vec::new(), asked_by: trial.by },
                ..Run::new(trial.id, trial.trigger, epoch, at.wall)
            },
            None => Run::new(run_id(&mut self.rng), trigger, epoch, began.unwrap_or(at.wall)),
        });
        run.step = Step::Started;
        if run.kind == RunKind::Destroy {
            // It leaves no instances, and its result matches no desired state.
            basis = Basis { answers: Some(Vec::new()), ..Basis::default() };
        }
        if run.kind == RunKind::Inspect && spec.guards != Guards::default() {
            slot.history.sync().inspected = basis.instances.as_ref().map(digest);
        }
        run.attempt = Attempt { number: run.attempt.number, basis, ..Attempt::default() };
        if !run.kind.is_trial() {
            run.request.tickets.append(&mut slot.requests.tickets);
            run.request.asked_by = slot.requests.asked_by.take().or(run.request.asked_by.take());
        }
        let kind = run.kind;
        slot.schedule.next_check = None;
        slot.schedule.next_retry = None;
        let trigger = run.trigger;
        let attempt = run.attempt.number;
        let tickets = run.request.tickets.clone();
        let run = run.id;
        if kind.applies() {
            slot.history.sync().inspected = None;
        }
        let task = slot.name().clone();
        let skip_if_fingerprint = skip::fingerprint(&self.slots[id], &self.sources.order, self.settings);
        let mut inputs = self.inputs_for(&spec);
        if kind == RunKind::Terraform {
            inputs.own_outputs = self.outputs(&task).cloned();
        }
        self.begin_rollout(&task, run, kind);
        let executor = self.assign(id, run, place);
        if kind.applies() {
            self.note_inputs(id, RunInputs { spec: spec.clone(), inputs: inputs.clone() });
        }
        let start = Start {
            task,
            run,
            epoch,
            trigger,
            kind,
            manual,
            tick: None,
            workspace: None,
            attempt,
            spec,
            inputs,
            skip_if_fingerprint,
            executor,
            leeway: crate::task::Leeway::default(),
            asked,
            tickets,
        };
        self.outbox.push(Output::Start(start));
    }

    /// Notes the executor of a run. Returns it if it is another member.
    fn assign(&mut self, id: SlotId, run: RunId, place: Option<MemberId>) -> Option<MemberId> {
        let assigner = self.assigner.as_mut()?;
        let place = place?;
        let slot = &mut self.slots[id];
        assigner.assign(slot.name(), run, place.clone());
        slot.last_run.home = Some(place.clone());
        Some(place).filter(|place| place != assigner.me())
    }

    /// Notes the inputs of an attempt. Every attempt is compared with the run before.
    fn note_inputs(&mut self, id: SlotId, now: RunInputs) {
        let slot = &mut self.slots[id];
        if let Some(run) = &mut slot.run {
            run.attempt.basis.input_hashes = Some(Arc::new(now.hashes()));
            let version = self.sources.version(&now.spec.name);
            run.changed = slot.history.attempts_mut().newest.begin(now, version, run.attempt.number).map(Arc::new);
        }
    }

    /// Fails the trial runs that might wait for ever: for a person, a failing source or an executor.
    fn fail_stuck_trials(&mut self) {
        for id in self.slots.tried().filter(|id| self.slots[*id].trial.is_some()).collect::<Vec<_>>() {
            let slot = &self.slots[id];
            let unplaced = slot.lacks_executor();
            let unplaced = unplaced.map(|why| format!("no member takes the run: {why}"));
            let refused = slot.stuck_at().map(|it| Outcome::Cancelled(format!("the run has not begun: {it}")));
            if let Some(outcome) =
                refused.or(self.sources.fault(slot).or(unplaced).or(self.waits_in_vain(slot)).map(Outcome::Failure))
            {
                self.outbox.drop_trial(&mut self.slots[id], outcome);
                self.slots.request_review();
            }
        }
    }

    /// Finds the next times of a task, and reports what has happened to it. Returns whether its report has changed.
    fn reschedule_and_report(&mut self, id: SlotId, at: Moment) -> bool {
        let leads = self.lease.is_some();
        // An older member refuses a run with a trigger that it does not know.
        let may_retry = self.assigner.is_none() || self.version.allows(Feature::RetryLater);
        self.slots.review(id, |slot| {
            if slot.ready().is_none() {
                slot.unplaced = None;
            }
            let mut changed = self.outbox.log_obstacle(slot);
            if leads && !self.only_trials {
                let before = slot.schedule.next;
                changed |= slot.update_retry(may_retry, at);
                slot.update_schedule(at);
                changed |= slot.schedule.next != before;
            }
            let before = slot.behind.clone();
            let is_watched = leads && !self.only_trials && slot.definition.exists();
            slot.review_at = None;
            let told = if is_watched { slot.review_behind(at.wall) } else { None };
            if is_watched && self.version.allows(Feature::ExtensibleRecords) && slot.history.take_sync_change() {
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

/// Draws the id of a new run.
pub(super) fn run_id(rng: &mut StdRng) -> RunId {
    let mut bytes = [0; 16];
    rng.fill_bytes(&mut bytes);
    uuid::Builder::from_random_bytes(bytes).into_uuid().into()
}
