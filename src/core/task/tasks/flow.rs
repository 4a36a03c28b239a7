//! The common end of every input of [`Tasks`]: pending triggers become runs, and the ends of runs become events.

use std::sync::Arc;
use std::time::Duration;

use chrono::{DateTime, Local, Utc};
use quorate_proto::{Epoch, MemberId};
use rand::rngs::StdRng;
use rand::{Rng, RngExt};

use super::data::instances;
use super::{Tasks, report_served};
use crate::cluster::Feature;
use crate::revision::RevisionId;
use crate::task::RunId;
use crate::task::fingerprint::{Fingerprint, MODULE_HASH};
use crate::task::history::Basis;
use crate::task::input_changes::{ChangedKind, RunInputs};
use crate::task::output::{Level, Output, Purpose, Start, Trigger};
use crate::task::report::{CutShort, RunEvent};
use crate::task::resource_changes::ResourceChanges;
use crate::task::slot::{Attempt, CLOCK_STEP_MAX, Moment, PendingTrigger, Run, RunRequest, Slot, Step};
use crate::task::spec::{Buffer, Retry};

/// Pause before an interrupted run starts again under the same lease, so that the cause has time to disappear.
const INTERRUPTED_PAUSE: Duration = Duration::from_secs(1);

impl Tasks {
    /// A former leader promised a run of this task under this ticket; the next lease starts it. `by` is for people.
    pub fn note_promise(&mut self, task: &str, ticket: u64, by: Option<String>) {
        if let Some(slot) = self.slots.iter_mut().find(|slot| slot.name() == task) {
            slot.requests.promised = Some((ticket, by));
        }
    }

    /// A run of a former leader is over, and nobody saw its end. Adds it to the events of its task. Returns whether it
    /// is new.
    pub fn note_cut_off(&mut self, task: &str, event: RunEvent) -> bool {
        let slot = self.slots.iter_mut().find(|slot| slot.name() == task && slot.definition.exists());
        let is_news = slot.is_some_and(|slot| slot.history.record_cut_off(event, Basis::default()));
        if is_news {
            self.outputs.push_back(Output::Recorded(task.into()));
            self.changed();
        }
        is_news
    }

    /// The present attempt of a run was in the journal and has ended. Call this before [`Tasks::handle_run_finished`];
    /// without it an interrupted run counts as never begun.
    pub fn note_end(
        &mut self,
        run: RunId,
        executor: MemberId,
        exit_code: Option<i32>,
        fingerprint: Option<Fingerprint>,
        wall: DateTime<Local>,
    ) {
        let is_it = |slot: &&mut Slot| slot.is_started() && slot.run.as_ref().is_some_and(|here| here.id == run);
        let Some(slot) = self.slots.iter_mut().find(is_it) else { return };
        let (before, module) = (slot.history.unchanged_since(), slot.definition.spec.module());
        let Some(here) = &mut slot.run else { return };
        (here.attempt.executor, here.attempt.exit_code) = (Some(executor), exit_code);
        (here.attempt.ended, here.attempt.basis.fingerprint) = (Some(wall), fingerprint);
        if let (Some(changed), Some(module), Some(before), Some(now)) = (&here.changed, module, before, fingerprint)
            && before[..MODULE_HASH] != now[..MODULE_HASH]
            && !changed.names.iter().any(|change| change.kind == ChangedKind::Module)
        {
            here.changed = Some(Arc::new(changed.and_module(module)));
        }
    }

    /// The present attempt of a run uses this revision. `None`: it has a draft.
    pub fn note_revision(&mut self, run: RunId, revision: Option<RevisionId>) {
        let Some(slot) = self.slots.iter_mut().find(|slot| slot.run.as_ref().is_some_and(|here| here.id == run)) else {
            return;
        };
        let is_same = revision.is_some() && slot.history.newest().is_some_and(|before| before.revision == revision);
        let Some(here) = &mut slot.run else { return };
        here.attempt.revision = revision;
        if let Some(changed) = here.changed.as_mut().filter(|_| is_same) {
            *changed = Arc::new(changed.without_revision(&slot.definition.spec));
        }
    }

    /// The present attempt of a run has changed these resources, or has found them drifted. Call this before its end.
    pub fn note_resources(&mut self, run: RunId, changes: ResourceChanges) {
        if let Some(here) = self.slots.iter_mut().find_map(|slot| slot.run.as_mut().filter(|here| here.id == run)) {
            here.resources = Some(here.resources.take().unwrap_or_default().and(changes));
        }
    }

    /// [`Start::tick`] of a current run. Ask after [`Tasks::note_cut_off`] has added the run that it repeats.
    pub fn tick_of(&self, run: RunId) -> Option<DateTime<Utc>> {
        let tick = |slot: &Slot| slot.tick_of(slot.own_run().filter(|here| here.id == run)?);
        self.slots.iter().find_map(tick).map(|tick| tick.to_utc())
    }

    pub(super) fn interrupted(&mut self, index: usize, run: RunId, why: &str, at: Moment) {
        let leads = self.lease.is_some();
        let slot = &mut self.slots[index];
        // There is no pause if the executor is gone or refuses the run, because another member takes it.
        let is_gone = self.assigner.as_ref().zip(slot.last_run.home.as_ref()).is_some_and(|(assigner, home)| {
            !assigner.is_here(home) || assigner.refusal(slot.name(), home, at.mono).is_some()
        });
        let pause = Some(Buffer { min: INTERRUPTED_PAUSE, max: INTERRUPTED_PAUSE }).filter(|_| !is_gone);
        let trigger = slot.run.take().map_or(Trigger::TakeOver, |run| {
            // A run that never began leaves no event. One with a failed attempt has begun.
            if run.attempt.ended.is_some() || !run.causes.is_empty() {
                let event = run.event(Some(why.to_owned()), Some(CutShort::Interrupted), at.wall);
                slot.reporting.history_changed |= slot.history.record_cut_off(event, run.attempt.basis);
            }
            slot.requests.add(run.request.tickets, run.request.asked_by);
            run.trigger
        });
        // It is unknown what the run did. So the task runs again, even if nothing has changed.
        slot.last_run.interrupted = true;
        slot.last_run.adopted_inputs = None;
        if leads && slot.definition.is_wanted() && slot.pending.is_none() {
            slot.ask(trigger, pause, at);
        }
        self.log_at(index, Level::Warn, run, format!("run interrupted: {why}"));
    }

    pub(super) fn failed(&mut self, index: usize, run: RunId, cause: &str, at: Moment) {
        let lease = self.lease;
        let slot = &mut self.slots[index];
        let (retry, is_wanted) = (slot.definition.spec.retry, slot.definition.is_wanted());
        // Another attempt would not know what this one has made.
        let is_behind = slot.holds.iter().any(|hold| hold.blocks || hold.run == Some(run));
        let Some(here) = &mut slot.run else { return };
        here.causes.push(cause.to_owned());
        if !is_behind && is_tried_again(lease, is_wanted, here, retry) {
            let wait = pause(retry, here.attempt.number, &mut self.rng);
            here.step = Step::Pausing(at.plus(wait));
            here.attempt.number += 1;
            let text = format!("run failed, tries again in {:.1} s: {cause}", wait.as_secs_f64());
            self.log_at(index, Level::Warn, run, text);
        } else {
            let error = slot.conclude(false, None, at).unwrap_or_default();
            let text = format!("could not apply changes for task {}: {error}", slot.name());
            self.log_at(index, Level::Error, run, text);
        }
    }

    /// The work after each input: handles timers and ticks, starts runs, finds the next ticks, and reports changes.
    pub(super) fn settle(&mut self, mut changed: bool, at: Moment) {
        changed |= self.note_holds();
        changed |= self.pass_time(at);
        let leads = self.lease.is_some();
        if leads {
            for slot in &mut self.slots {
                slot.obstacles.is_paused = self.is_paused;
            }
            changed |= self.hold_for_version();
            changed |= self.check_guards();
        }
        if leads && !self.stopping {
            while let Some((index, place)) = self.next_to_start(at) {
                if !self.stays_cancelled(index) {
                    self.start(index, place, at);
                }
                changed = true;
            }
            self.fail_stuck_trials();
            changed |= self.log_unplaced();
        }
        if leads && !self.only_trials {
            // An older member refuses a run with a trigger that it does not know.
            let may_retry = self.assigner.is_none() || self.version.allows(Feature::RetryLater);
            for slot in &mut self.slots {
                changed |= slot.update_retry(may_retry, at);
                let before = slot.schedule.next;
                slot.update_schedule(at);
                changed |= slot.schedule.next != before;
            }
        }
        for slot in &mut self.slots {
            report_served(slot, &mut self.outputs);
        }
        if changed {
            self.changed();
        }
    }

    /// Handles the timers and ticks up to this time, and starts nothing. Returns whether anything changed.
    pub(super) fn pass_time(&mut self, at: Moment) -> bool {
        let mut changed = false;
        let set_back = self.last.replace(at).is_some_and(|last| is_set_back(last, at));
        let leads = self.lease.is_some();
        for index in 0..self.slots.len() {
            let slot = &mut self.slots[index];
            if set_back {
                slot.schedule.restart();
            }
            if !leads {
                continue;
            }
            let (ripened, over) = slot.expire_timers(at);
            let ticked = slot.schedule.next.take_if(|next| *next <= at.wall);
            changed |= ripened || ticked.is_some();
            if let Some(text) = over {
                let name = self.slots[index].name().clone();
                self.log(Level::Info, &name, None, format!("waits no longer: {text}"));
            }
            if let Some(tick) = ticked {
                self.tick(index, tick, at);
            }
            changed |= self.compare_adopted(index);
        }
        changed
    }

    fn tick(&mut self, index: usize, tick: DateTime<Local>, at: Moment) {
        let slot = &mut self.slots[index];
        slot.schedule.last_tick = Some(tick);
        if let Some(run) = slot.own_run() {
            let (run, name) = (run.id, slot.name().clone());
            let text = format!("task '{name}' is active and cannot be run at this time");
            self.log(Level::Error, &name, Some(run), text);
        } else if slot.has_news() {
            slot.ask(Trigger::Schedule, None, at);
        } else {
            let (epoch, id) = (self.lease.unwrap_or_default(), run_id(&mut self.rng));
            slot.conclude_idle(id, epoch, at);
            let name = slot.name().clone();
            self.log(Level::Info, &name, Some(id), "scheduled task triggered but had no changes".to_owned());
        }
    }

    /// Checks the guards of the tasks that could start. Returns whether the result has changed for one of them.
    fn check_guards(&mut self) -> bool {
        let mut changed = false;
        for index in 0..self.slots.len() {
            let slot = &self.slots[index];
            let could_start = slot.ready().is_some() && self.lacks(slot).is_none();
            let guard = if could_start { self.guarded(slot) } else { None };
            if guard == slot.obstacles.guard {
                continue;
            }
            changed = true;
            let name = slot.name().clone();
            match &guard {
                Some(why) => self.log(Level::Warn, &name, None, format!("does not run, {why}")),
                None => self.log(Level::Info, &name, None, "its guard no longer prevents a run".to_owned()),
            }
            self.slots[index].obstacles.guard = guard;
        }
        changed
    }

    fn start(&mut self, index: usize, place: Option<MemberId>, at: Moment) {
        let Some(epoch) = self.lease else { return };
        let slot = &mut self.slots[index];
        let mut trial = slot.trial.take();
        let manual = trial.as_mut().and_then(|trial| trial.manual.take());
        // Each attempt has the newest inputs, so it serves all triggers so far, unless it only looks for a caller.
        let serves = trial.as_ref().is_none_or(|trial| trial.purpose == Purpose::Apply);
        let pending = slot.pending.take_if(|_| serves);
        slot.last_run.adopted_inputs = None;
        let asked = pending.as_ref().map(PendingTrigger::times);
        let trigger = pending.map_or(Trigger::Request, |pending| pending.trigger);
        let spec = trial.as_ref().map_or(&slot.definition.spec, |trial| &trial.spec).clone();
        let run = slot.run.get_or_insert_with(|| match trial {
            Some(trial) => Run {
                purpose: trial.purpose,
                is_trial: true,
                request: RunRequest { tickets: Vec::new(), asked_by: trial.by },
                ..Run::new(trial.id, trial.trigger, epoch, at.wall)
            },
            None => Run::new(run_id(&mut self.rng), trigger, epoch, at.wall),
        });
        run.step = Step::Started;
        let compares = slot.definition.spec.guards.max_change_percent.is_some();
        let instances = compares.then(|| instances(&slot.definition.spec, &self.sources.data));
        let basis = Basis { fingerprint: None, instances, run_inputs: None };
        run.attempt = Attempt { number: run.attempt.number, basis, ..Attempt::default() };
        if !run.is_trial {
            run.request.tickets.append(&mut slot.requests.tickets);
            run.request.asked_by = slot.requests.asked_by.take().or(run.request.asked_by.take());
        }
        let purpose = run.purpose;
        if purpose == Purpose::Apply {
            slot.inputs.stale = false;
        }
        (slot.schedule.next_check, slot.schedule.next_retry) = (None, None);
        let (id, trigger, attempt, tickets) = (run.id, run.trigger, run.attempt.number, run.request.tickets.clone());
        // A retry follows an attempt that may have done half of its work.
        let first = attempt == 0 && !run.is_trial && !slot.last_run.interrupted && tickets.is_empty();
        let may_skip = match trigger {
            Trigger::TakeOver => first && !self.settings.take_over_all,
            Trigger::Reload => first,
            Trigger::DriftCheck => true,
            _ => false,
        };
        let unless = slot.history.unchanged_since().filter(|_| may_skip);
        let task = slot.name().clone();
        let inputs = self.inputs_for(&spec);
        let executor = self.assign(&task, id, place);
        if purpose == Purpose::Apply {
            self.note_inputs(index, attempt == 0, RunInputs { spec: spec.clone(), inputs: inputs.clone() });
        }
        let start = Start {
            task,
            run: id,
            epoch,
            trigger,
            purpose,
            manual,
            tick: None,
            attempt,
            spec,
            inputs,
            unless,
            executor,
            asked,
            tickets,
        };
        self.outputs.push_back(Output::Start(start));
    }

    /// Notes the inputs of an attempt. Every attempt is compared with the run before.
    fn note_inputs(&mut self, index: usize, is_first: bool, now: RunInputs) {
        let slot = &mut self.slots[index];
        if let Some(run) = &mut slot.run {
            run.attempt.basis.run_inputs = Some(Arc::new(now.hashes()));
            run.changed = slot.inputs.note(now, is_first, slot.history.kept().run_inputs.as_deref()).map(Arc::new);
        }
    }
}

/// Whether another attempt follows a failed one.
fn is_tried_again(lease: Option<Epoch>, is_wanted: bool, run: &Run, retry: Retry) -> bool {
    lease == Some(run.epoch) && is_wanted && run.attempt.number < retry.retries
}

/// Whether the wall clock went back by more than a repeated hour could explain.
fn is_set_back(last: Moment, at: Moment) -> bool {
    last.plus(at.mono.saturating_sub(last.mono)).wall - at.wall > CLOCK_STEP_MAX
}

/// CTS's back-off before retry `n`, from 0: a doubling step plus up to half of it at random, never above the cap.
fn pause(retry: Retry, n: u32, rng: &mut StdRng) -> Duration {
    let step = retry.base.saturating_mul(2_u32.saturating_pow(n));
    if step >= retry.cap {
        return retry.cap;
    }
    (step + (step / 2).mul_f64(rng.random::<f64>())).min(retry.cap)
}

pub(super) fn run_id(rng: &mut StdRng) -> RunId {
    let mut bytes = [0; 16];
    rng.fill_bytes(&mut bytes);
    uuid::Builder::from_random_bytes(bytes).into_uuid().into()
}
