//! The beginning and the end of a leadership, and what former leaders have left.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_proto::{Epoch, MemberId};

use super::Tasks;
use crate::task::applied::Basis;
use crate::task::report::RunEvent;
use crate::task::slot::{Moment, RunWait, Slot};
use crate::task::{Accepted, Level, Output, SavedHistory, TaskName, Trigger};

/// A run that a former leader started and whose end nobody saw.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unfinished {
    /// Name of the task.
    pub task: TaskName,
    /// It may live until this moment of `Now::mono` (W in docs/protocol.md, "Runs and fencing").
    pub until: Duration,
    /// The reason for waiting, as text.
    pub text: String,
}

impl Tasks {
    /// This agent leads from now on: every enabled task runs once, unless nothing it depends on has changed. A command
    /// with a schedule does not. A task that was due while there was no leader runs in any case.
    pub fn handle_lease(&mut self, epoch: Epoch, unfinished: Vec<Unfinished>, at: Moment) {
        self.forget_lease();
        self.scheduler.lease = Some(epoch);
        // Every leader gives different tickets.
        self.tickets = self.tickets.max(epoch.0.wrapping_shl(32));
        for Unfinished { task, until, text } in unfinished {
            match self.slots.named(&task).map(|id| &mut self.slots[id]) {
                Some(slot) => {
                    let until = slot.former_run.as_ref().map_or(until, |hold| hold.until.max(until));
                    slot.former_run = Some(RunWait::new(until, text.clone(), at));
                    self.outbox.log(Level::Info, &task, None, format!("waits: {text}"));
                }
                None => {
                    self.outbox.log(Level::Warn, &task, None, "has an unfinished run but is not configured".to_owned());
                }
            }
        }
        self.slots.request_review();
        if self.scheduler.only_trials {
            return;
        }
        for slot in self.slots.iter_mut() {
            let promised = slot.requests.promised.take();
            if !slot.definition.is_wanted() {
                slot.requests.serve(promised.map(|(ticket, _)| ticket), Some("the task is disabled"));
                continue;
            }
            slot.continue_schedule(at.wall);
            let missed = slot.missed_tick(at.wall);
            let is_due = missed.is_some() || slot.history.attempts().needs_repeat || promised.is_some();
            if slot.definition.spec.runs_only_on_schedule() && !is_due {
                continue;
            }
            if let Some((ticket, by)) = promised {
                slot.requests.add([ticket], by);
            }
            if let Some(tick) = missed {
                slot.note_tick(tick);
            }
            slot.ask(if missed.is_some() { Trigger::Schedule } else { Trigger::TakeOver }, None, at);
            if let Some(tick) = missed {
                slot.schedule.last_tick = Some(tick);
                // The unfinished run of a task that waits may be the run of this tick.
                if slot.former_run.is_none() {
                    let text = format!("was due at {tick} while there was no leader: it runs now");
                    self.outbox.log(Level::Info, slot.name(), None, text);
                }
            }
        }
    }

    /// Replaces the histories of the tasks by those that former leaders stored. Call it before [`Tasks::handle_lease`].
    /// `interrupted`: tasks whose newest run was interrupted. They run again, even if nothing has changed.
    pub fn restore(&mut self, histories: BTreeMap<TaskName, SavedHistory>, interrupted: &BTreeSet<TaskName>) {
        self.slots.restore_histories(histories);
        for slot in self.slots.iter_mut() {
            slot.requests.promised = None;
            slot.history.attempts_mut().needs_repeat = interrupted.contains(slot.name());
        }
    }

    /// Notes a run that a former leader has promised under this ticket. The next lease starts it. `by` is for people.
    pub fn note_promise(&mut self, task: &str, ticket: u64, by: Option<String>, accepted: Accepted) {
        if let Some(requests) = self.slots.named(task).map(|id| &mut self.slots[id].requests) {
            requests.promised = Some((ticket, by));
            requests.overruling = Some((ticket, accepted));
        }
    }

    /// Adds the event of a former leader's run whose end nobody saw. Returns whether the event is new.
    pub fn note_cut_off(&mut self, task: &str, event: RunEvent) -> bool {
        let Ok(id) = self.slots.existing(task) else { return false };
        let slot = &mut self.slots[id];
        let is_news = slot.history.record_cut_off(event, Basis::default());
        if is_news && slot.history.take_change() {
            self.outbox.push(Output::Recorded(slot.name().clone()));
            self.outbox.changed();
        }
        is_news
    }

    /// Adds the event of a former leader's scheduled command that has succeeded, and has served the request with this ticket.
    /// The task then runs only for a later request or tick. Returns whether the event is new.
    pub fn note_late_success(&mut self, task: &str, mut event: RunEvent, ticket: Option<u64>, at: Moment) -> bool {
        let is_scheduled = |slot: &Slot| slot.definition.exists() && slot.definition.spec.runs_only_on_schedule();
        let Some(id) = self.slots.named_if(task, is_scheduled) else { return self.note_cut_off(task, event) };
        event.tickets.extend(ticket);
        event.asked_by = ticket.and_then(|ticket| self.slots[id].requests.serve_former(ticket));
        let is_news = self.note_cut_off(task, event);
        self.slots[id].drop_repeat(at);
        is_news
    }

    /// Sets the tasks that this leader cannot run while a hand-over is likely. The scheduled commands among them wait,
    /// because the next leader makes up for a missed tick, but not for a failed one. It runs other failed tasks anyway.
    pub fn leave_to_successor(&mut self, mut tasks: BTreeSet<TaskName>) {
        tasks.retain(|task| self.slots.named_if(task, |slot| slot.definition.spec.runs_only_on_schedule()).is_some());
        self.holds.leave_to_successor(tasks);
    }

    /// Drops all triggers, timers and obstacles of this leadership. Nothing starts until the next `handle_lease`.
    pub fn handle_lease_lost(&mut self) {
        self.holds.forget_tasks();
        self.forget_lease();
    }

    /// Drops the triggers, timers and provisional tasks of the last lease.
    fn forget_lease(&mut self) {
        self.scheduler.lease = None;
        self.holds.end_hand_over();
        self.slots.iter_mut().for_each(Slot::forget);
        let provisional = self.slots.iter().filter(|slot| slot.definition.provisional);
        for task in provisional.map(|slot| slot.name().clone()).collect::<Vec<_>>() {
            self.undefine(&task);
        }
        self.outbox.changed();
    }

    /// Ends the wait of a task for a former leader's run, which is known to be over.
    pub fn handle_unfinished_over(&mut self, task: &str) {
        if self.slots.named(task).and_then(|id| self.slots[id].former_run.take()).is_some() {
            self.slots.request_review();
        }
    }

    /// Makes a task wait for a former leader's run, which may be alive until `until`.
    pub fn hold_until(&mut self, task: &str, executor: &MemberId, until: Duration, at: Moment) {
        if let Some(id) = self.slots.named_if(task, |slot| slot.run.is_none()) {
            self.slots[id].former_run = Some(RunWait::new(until, format!("waiting for the run of {executor}"), at));
        }
        self.slots.request_review();
    }
}
