//! What a new leader takes over from former ones: histories, promised runs, missed ticks, and runs that are not over.
//!
//! Every enabled task gets a trigger, in the order of the configuration. A command with a schedule gets one only if it was
//! due while there was no leader, or if its run was interrupted. If a run of a former leader may still be alive, only its
//! task waits for it. Unlike in CTS, a failed first run is retried like any other, because a failure never ends the process.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use chrono::{DateTime, Local};
use quorate_proto::{Epoch, MemberId};

use crate::definition::Fingerprint;
use crate::definition::spec::Executor;
use crate::rollout::{Effect, Order, Targets};
use crate::task::applied::AttemptBasis;
use crate::task::outbox::Outbox;
use crate::task::report::RunEvent;
use crate::task::scheduler::Scheduler;
use crate::task::slot::{BufferState, CurrentAttempt, Moment, PendingTrigger, Run, RunTickets, RunWait, Slot};
use crate::task::slots::Slots;
use crate::task::sources::Sources;
use crate::task::{Accepted, Level, RunId, SavedHistory, TaskName, TaskOutput, Trigger};

/// A run that a former leader started and whose end nobody saw.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FormerRunWait {
    /// Name of the task.
    pub task: TaskName,
    /// It may live until this moment of `Now::mono` (W in docs/protocol.md, "Runs and fencing").
    pub until: Duration,
    /// The reason for waiting, as text.
    pub text: String,
}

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
    /// The hashed names of its instances, if its leader has stored them.
    pub instances: Option<BTreeSet<u64>>,
}

/// Gives the tasks what former leaders have left.
pub(crate) struct TakeOverHandler<'a> {
    pub(super) slots: &'a mut Slots,
    pub(super) sources: &'a mut Sources,
    pub(super) scheduler: &'a mut Scheduler,
    pub(super) outbox: &'a mut Outbox,
}

impl TakeOverHandler<'_> {
    // Before the lease.

    /// Replaces the histories of the tasks by those that former leaders stored.
    /// `interrupted`: tasks whose newest run was interrupted. They run again, even if nothing has changed.
    pub(crate) fn restore(&mut self, histories: BTreeMap<TaskName, SavedHistory>, interrupted: &BTreeSet<TaskName>) {
        self.slots.restore_histories(histories);
        for slot in self.slots.iter_mut() {
            slot.requests.promised = None;
            slot.history.attempts_mut().needs_repeat = interrupted.contains(slot.name());
        }
    }

    /// Notes a run that a former leader has promised under this ticket. The next lease starts it. `by` is for people.
    pub(crate) fn note_promise(&mut self, task: &str, ticket: u64, by: Option<String>, accepted: Accepted) {
        if let Some(requests) = self.slots.named(task).map(|id| &mut self.slots[id].requests) {
            requests.promised = Some((ticket, by));
            requests.overruling = Some((ticket, accepted));
        }
    }

    /// Replaces the progress of chains and the use of targets by what former leaders have stored.
    pub(crate) fn restore_rollout(&mut self, order: Order, targets: Targets) {
        self.sources.order = order;
        self.scheduler.targets = targets;
    }

    /// Tells the assigner what a new leader knows. `homes`: the last executor of each task. `alive`: the members. `here`: the
    /// members that have already reported that they execute runs; they do not report again.
    pub(crate) fn begin_delegation(
        &mut self,
        homes: BTreeMap<TaskName, MemberId>,
        drained: BTreeSet<MemberId>,
        alive: BTreeSet<MemberId>,
        here: BTreeMap<MemberId, Executor>,
        at: Moment,
    ) {
        let Some(assigner) = &mut self.scheduler.assigner else { return };
        for slot in self.slots.iter_mut() {
            slot.last_run.home = homes.get(slot.name()).cloned();
        }
        assigner.begin(homes, drained, alive, at.mono);
        assigner.handle_members(here);
    }

    // With the lease.

    /// Makes tasks wait for their unfinished runs, and triggers those that a new leader must run.
    pub(super) fn begin(&mut self, unfinished: Vec<FormerRunWait>, at: Moment) {
        for FormerRunWait { task, until, text } in unfinished {
            let Some(slot) = self.slots.get_mut(&task) else {
                self.outbox.log(Level::Warn, &task, None, "has an unfinished run but is not configured".to_owned());
                continue;
            };
            self.outbox.log(Level::Info, &task, None, format!("waits: {text}"));
            let until = slot.former_run.as_ref().map_or(until, |wait| wait.until.max(until));
            slot.former_run = Some(RunWait::new(until, text, at));
        }
        if !self.scheduler.only_trials {
            for slot in self.slots.iter_mut() {
                trigger_first_run(slot, self.outbox, at);
            }
        }
        self.slots.request_pass();
    }

    // The runs of former leaders.

    /// Takes over a run of a former leader, until its end is reported. False: the task is gone or has another run.
    pub(crate) fn adopt(&mut self, adopted: AdoptedRun, epoch: Epoch, at: Moment) -> bool {
        let AdoptedRun { task, run, executor, trigger, began, attempt, tickets, inputs, instances } = adopted;
        let Some(id) = self.slots.named_if(&task, |slot| slot.run.is_none()) else { return false };
        let slot = &mut self.slots[id];
        slot.former_run = None;
        let own = slot.requests.tickets.extract_if(.., |it| tickets.contains(it)).collect();
        let is_promised = slot.definition.enabled && !slot.requests.tickets.is_empty();
        let asked_by = if is_promised { slot.requests.asked_by.clone() } else { slot.requests.asked_by.take() };
        let basis = AttemptBasis {
            instances: instances.or_else(|| slot.history.saved().last_success.instances.clone()),
            ..AttemptBasis::default()
        };
        slot.run = Some(Run {
            attempt: CurrentAttempt { number: attempt, basis, ..CurrentAttempt::default() },
            request: RunTickets { tickets: own, asked_by },
            ..Run::new(run, trigger, epoch, began)
        });
        if trigger != Trigger::DriftCheck {
            skip_ticks(slot);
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
        self.outbox.log(Level::Info, &task, Some(run), text);
        if let Some(assigner) = &mut self.scheduler.assigner {
            assigner.assign(&task, run, executor);
        }
        self.slots.reindex(id);
        self.slots.request_pass();
        true
    }

    /// Makes a task wait for a former leader's run, which may be alive until `until`.
    pub(crate) fn wait_for_former_run(&mut self, task: &str, executor: &MemberId, until: Duration, at: Moment) {
        if let Some(id) = self.slots.named_if(task, |slot| slot.run.is_none()) {
            self.slots[id].former_run = Some(RunWait::new(until, format!("waiting for the run of {executor}"), at));
        }
        self.slots.request_pass();
    }

    /// Ends the wait of a task for a former leader's run, which is known to be over.
    pub(crate) fn end_wait_for_former_run(&mut self, task: &str) {
        if self.slots.named(task).and_then(|id| self.slots[id].former_run.take()).is_some() {
            self.slots.request_pass();
        }
    }

    /// Frees the targets of a former leader's run that is certainly over. Its success counts for its chain.
    pub(crate) fn release_former_run(&mut self, task: &TaskName, run: RunId, has_succeeded: bool) {
        if self.scheduler.targets.release(run) || has_succeeded {
            self.slots.request_pass();
        }
        if has_succeeded {
            self.sources.order.end(task, run, Effect::Applied);
        }
    }

    /// Adds the event of a former leader's run whose end nobody saw. Returns whether the event is new.
    pub(crate) fn record_former_run(&mut self, task: &str, event: RunEvent) -> bool {
        let Ok(id) = self.slots.existing(task) else { return false };
        let slot = &mut self.slots[id];
        let is_news = slot.history.record_once(event, AttemptBasis::default());
        if is_news && slot.history.take_change() {
            self.outbox.push(TaskOutput::Recorded(slot.name().clone()));
            self.outbox.changed();
        }
        is_news
    }

    /// Adds the event of a former leader's scheduled command that has succeeded, and has served the request with this ticket.
    /// The task then runs only for a later request or tick. Returns whether the event is new.
    pub(crate) fn record_late_success(
        &mut self,
        task: &str,
        mut event: RunEvent,
        ticket: Option<u64>,
        at: Moment,
    ) -> bool {
        let is_scheduled = |slot: &Slot| slot.definition.exists() && slot.definition.spec.runs_only_on_schedule();
        let Some(id) = self.slots.named_if(task, is_scheduled) else { return self.record_former_run(task, event) };
        event.tickets.extend(ticket);
        event.asked_by = ticket.and_then(|ticket| self.slots[id].requests.serve_former(ticket));
        let is_news = self.record_former_run(task, event);
        drop_repeat(&mut self.slots[id], at);
        is_news
    }
}

/// Triggers the first run of a task under this leader: for a missed tick, or else for the take-over.
fn trigger_first_run(slot: &mut Slot, outbox: &mut Outbox, at: Moment) {
    let promised = slot.requests.promised.take();
    if !slot.definition.may_run() {
        return slot.requests.serve(promised.map(|(ticket, _)| ticket), Some("the task is disabled"));
    }
    let is_owed = slot.history.attempts().needs_repeat || promised.is_some();
    if let Some((ticket, by)) = promised {
        slot.requests.add([ticket], by);
    }
    slot.schedule.resume(&slot.history, at.wall);
    if let Some(tick) = slot.schedule.missed_tick(&slot.history, at.wall) {
        slot.note_tick(tick);
        slot.schedule.last_tick = Some(tick);
        slot.add_trigger(Trigger::Schedule, None, at);
        // The unfinished run of a task that waits may be the run of this tick.
        if slot.former_run.is_none() {
            let text = format!("was due at {tick} while there was no leader: it runs now");
            outbox.log(Level::Info, slot.name(), None, text);
        }
    } else if is_owed || !slot.definition.spec.runs_only_on_schedule() {
        slot.add_trigger(Trigger::TakeOver, None, at);
    }
}

/// Drops the tick that a take-over has found, because an adopted run serves it. A scheduled command then has nothing
/// more to do. Any other task runs afterwards only if its inputs have changed.
fn skip_ticks(slot: &mut Slot) {
    slot.history.sync_mut().tick = None;
    if slot.definition.spec.runs_only_on_schedule() {
        slot.pending = None;
    } else if let Some(pending) = slot.pending.as_mut().filter(|pending| pending.trigger == Trigger::Schedule) {
        pending.trigger = Trigger::TakeOver;
    }
}

/// Drops the repeat of a former leader's run that has succeeded after all. Requests and later ticks still trigger the task.
fn drop_repeat(slot: &mut Slot, at: Moment) {
    slot.history.attempts_mut().needs_repeat = false;
    slot.history.sync_mut().tick = None;
    if slot.pending.take().is_none() {
        return;
    }
    let missed = slot.schedule.missed_tick(&slot.history, at.wall);
    slot.schedule.last_tick = slot.schedule.last_tick.max(missed);
    if let Some(tick) = missed {
        slot.note_tick(tick);
        slot.add_trigger(Trigger::Schedule, None, at);
    } else if !slot.requests.tickets.is_empty() {
        slot.add_trigger(Trigger::Request, None, at);
    }
}
