//! Connects the tasks with the [`Assigner`], which chooses the executors.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use chrono::{DateTime, Local};
use quorate_proto::{Epoch, MemberId};

use super::Tasks;
use crate::cluster::Now;
use crate::task::assigner::Assigner;
use crate::task::fingerprint::Fingerprint;
use crate::task::history::Basis;
use crate::task::output::{Level, Outcome, Trigger};
use crate::task::report::RunEvent;
use crate::task::run_on::Executor;
use crate::task::slot::{Attempt, BufferState, Moment, PendingTrigger, Run, RunRequest, RunWait, Slot};
use crate::task::unplaced::Unplaced;
use crate::task::{RunId, TaskName};

/// A run of a former leader that goes on under this one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AdoptedRun {
    /// The task.
    pub task: TaskName,
    /// The id of the run.
    pub run: RunId,
    /// Its executor.
    pub executor: MemberId,
    /// Its trigger.
    pub trigger: Trigger,
    /// When it was decided.
    pub began: DateTime<Local>,
    /// 0, or the number of the retry.
    pub attempt: u32,
    /// The promises that this run fulfils. Requests after its start have another run.
    pub tickets: Vec<u64>,
    /// [`Inputs::hash`](crate::task::Inputs::hash) at its start. `None`: its leader did not store it.
    pub inputs: Option<Fingerprint>,
}

impl Tasks {
    /// Members execute runs from now on.
    pub fn delegate_with(&mut self, assigner: Assigner) {
        self.assigner = Some(assigner);
    }

    /// The assigner, with delegation.
    pub fn assigner(&self) -> Option<&Assigner> {
        self.assigner.as_ref()
    }

    /// A new leadership begins. `homes`: the last executor of each task. `alive`: the members. `here`: the members that
    /// have already reported that they execute runs; they do not report again. Call this before
    /// [`Tasks::handle_lease`].
    pub fn begin_delegation(
        &mut self,
        homes: BTreeMap<TaskName, MemberId>,
        drained: BTreeSet<MemberId>,
        alive: BTreeSet<MemberId>,
        here: BTreeMap<MemberId, Executor>,
        now: Now,
    ) {
        let Some(assigner) = &mut self.assigner else { return };
        for slot in &mut self.slots {
            slot.last_run.home = homes.get(slot.name()).cloned();
        }
        assigner.begin(homes, drained, alive, now.mono);
        assigner.handle_members(here);
    }

    /// Sets the list of other members that execute runs.
    pub fn handle_executors(&mut self, here: BTreeMap<MemberId, Executor>, now: Now, wall: DateTime<Local>) {
        let Some(assigner) = &mut self.assigner else { return };
        if assigner.handle_members(here) {
            self.settle(true, Moment { mono: now.mono, wall });
        }
    }

    /// A member refuses a run of this task; the reason is for people. Other members are asked, and this one again
    /// later.
    pub fn handle_refusal(&mut self, task: &str, member: &MemberId, why: String, now: Now, wall: DateTime<Local>) {
        let Some(assigner) = &mut self.assigner else { return };
        assigner.refused(task, member, why, now.mono);
        self.settle(true, Moment { mono: now.mono, wall });
    }

    /// A run is over: its member has free capacity again.
    pub(super) fn release_capacity(&mut self, run: RunId, outcome: &Outcome) {
        let Some(assigner) = &mut self.assigner else { return };
        let slot = self.slots.iter().find(|slot| slot.run.as_ref().is_some_and(|here| here.id == run));
        if let Some(slot) = slot.filter(|_| !matches!(outcome, Outcome::Interrupted(_))) {
            assigner.taken(slot.name(), run);
        }
        assigner.finished(run);
    }

    /// A member takes no new runs, or takes them again. Runs under way come to their end.
    pub fn drain(&mut self, id: &MemberId, drained: bool, now: Now, wall: DateTime<Local>) {
        let Some(assigner) = &mut self.assigner else { return };
        assigner.drain(id, drained);
        self.settle(true, Moment { mono: now.mono, wall });
    }

    /// Takes over a run of a former leader, until its end is reported. False: the task is gone or has another run.
    pub fn adopt(&mut self, adopted: AdoptedRun, epoch: Epoch, now: Now, wall: DateTime<Local>) -> bool {
        let at = Moment { mono: now.mono, wall };
        let AdoptedRun { task, run, executor, trigger, began, attempt, tickets, inputs } = adopted;
        let Some(slot) = self.slots.iter_mut().find(|slot| *slot.name() == task && slot.run.is_none()) else {
            return false;
        };
        slot.obstacles.hold = None;
        let (own, others) = std::mem::take(&mut slot.requests.tickets).into_iter().partition(|it| tickets.contains(it));
        slot.requests.tickets = others;
        let is_promised = slot.definition.enabled && !slot.requests.tickets.is_empty();
        let asked_by = if is_promised { slot.requests.asked_by.clone() } else { slot.requests.asked_by.take() };
        // Its instances are unknown here. Its guard goes on with the instances of the run before.
        let basis = Basis { instances: slot.history.applied().cloned(), ..Basis::default() };
        slot.run = Some(Run {
            attempt: Attempt { number: attempt, basis, ..Attempt::default() },
            request: RunRequest { tickets: own, asked_by },
            ..Run::new(run, trigger, epoch, began)
        });
        if trigger != Trigger::DriftCheck {
            slot.skip_ticks();
            slot.last_run.adopted_inputs = inputs;
        }
        if is_promised {
            slot.pending = Some(PendingTrigger {
                trigger: Trigger::Request,
                first: at.mono,
                buffer_state: BufferState::Due(at.mono),
            });
        }
        slot.last_run.home = Some(executor.clone());
        let text = format!("continues on {executor} under epoch {epoch}");
        self.log(Level::Info, &task, Some(run), text);
        if let Some(assigner) = &mut self.assigner {
            assigner.assign(&task, run, executor);
        }
        self.settle(true, at);
        true
    }

    /// An adopted run with the present inputs serves the take-over, whatever its result will be. With other inputs the
    /// former leader had a trigger, so the task runs again. Returns whether the take-over was dropped.
    pub(super) fn compare_adopted(&mut self, index: usize) -> bool {
        let slot = &self.slots[index];
        let Some(adopted) = slot.last_run.adopted_inputs.filter(|_| self.lacks(slot).is_none()) else { return false };
        let spec = &slot.definition.spec;
        let is_served = slot.requests.tickets.is_empty() && self.inputs_for(spec).hash(spec) == adopted;
        let slot = &mut self.slots[index];
        slot.last_run.adopted_inputs = None;
        slot.pending.take_if(|pending| is_served && pending.trigger == Trigger::TakeOver).is_some()
    }

    /// A run of a former leader may be alive until `until`, so its task waits.
    pub fn hold_until(&mut self, task: &str, executor: &MemberId, until: Duration, now: Now, wall: DateTime<Local>) {
        let slot = self.slots.iter_mut().find(|slot| slot.name() == task && slot.run.is_none());
        if let Some(slot) = slot {
            slot.obstacles.hold = Some(RunWait { until, text: format!("waiting for the run of {executor}") });
        }
        self.settle(true, Moment { mono: now.mono, wall });
    }

    /// The next task to start. Tasks whose newest run was interrupted come first, because that run may have changed a
    /// part. Then those that were due first, at equal times in order of configuration. A task without an executor does
    /// not block others.
    pub(super) fn next_to_start(&mut self, at: Moment) -> Option<(usize, Option<MemberId>)> {
        let trial = self.next_local_trial();
        if trial.is_some() || self.only_trials {
            return trial.map(|index| (index, None));
        }
        if self.assigner.is_none() && self.running() >= self.settings.max_parallel.max(1) {
            return None;
        }
        let is_cut_off = |slot: &Slot| slot.history.newest().is_some_and(RunEvent::is_interrupted);
        let turn = |slot: &Slot| Some((!is_cut_off(slot), slot.ready()?));
        let ready = self.slots.iter().enumerate().filter_map(|(index, slot)| Some((turn(slot)?, index, slot)));
        let ready = ready.filter(|(_, _, slot)| slot.obstacles.guard.is_none() && self.lacks(slot).is_none());
        let mut ready: Vec<((bool, Duration), usize)> = ready.map(|(turn, index, _)| (turn, index)).collect();
        let Some(assigner) = &mut self.assigner else {
            return ready.into_iter().min().map(|(_, index)| (index, None));
        };
        ready.sort_unstable();
        let is_full = assigner.is_full();
        for (_, index) in ready {
            let slot = &mut self.slots[index];
            if is_full && slot.obstacles.unplaced.as_ref().is_some_and(Unplaced::waits_for_capacity) {
                continue;
            }
            match assigner.find(&slot.definition.spec.name, &slot.definition.spec.run.run_on, at.mono) {
                Ok(place) => {
                    slot.obstacles.unplaced = None;
                    return Some((index, Some(place)));
                }
                Err(why) => slot.obstacles.unplaced = Some(Unplaced::after(slot.obstacles.unplaced.as_ref(), why)),
            }
        }
        assigner.tried_all();
        None
    }

    /// Logs the tasks that no member can take, each once. Returns whether there were any.
    pub(super) fn log_unplaced(&mut self) -> bool {
        let mut news = Vec::new();
        for slot in &mut self.slots {
            if slot.ready().is_none() {
                slot.obstacles.unplaced = None;
            }
            if let Some(unplaced) = slot.obstacles.unplaced.as_mut().filter(|unplaced| !unplaced.is_logged) {
                unplaced.is_logged = true;
                news.push((slot.definition.spec.name.clone(), unplaced.why.clone()));
            }
        }
        let is_news = !news.is_empty();
        for (task, why) in news {
            let level = if why.is_for_good() { Level::Warn } else { Level::Info };
            self.log(level, &task, None, why.to_string());
        }
        is_news
    }

    /// Notes the executor of a run. Returns it if it is another member.
    pub(super) fn assign(&mut self, task: &str, run: RunId, place: Option<MemberId>) -> Option<MemberId> {
        let (assigner, place) = (self.assigner.as_mut()?, place?);
        assigner.assign(task, run, place.clone());
        if let Some(slot) = self.slots.iter_mut().find(|slot| slot.name() == task) {
            slot.last_run.home = Some(place.clone());
        }
        Some(place).filter(|place| place != assigner.me())
    }
}
