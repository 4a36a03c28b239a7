//! What keeps a task from starting: a run of a former leader may still be alive, this leader cannot run the task, the
//! cluster is paused, or it is held until a person releases it ([`crate::hold`]).

use std::collections::BTreeMap;

use chrono::{DateTime, Local};

use super::Tasks;
use crate::cluster::Now;
use crate::hold::Hold;
use crate::task::TaskName;
use crate::task::output::{Outcome, Purpose, Trigger};
use crate::task::slot::{Moment, PendingTrigger};

impl Tasks {
    /// The unfinished run of this task is known to be over, so the task may start.
    pub fn handle_unfinished_over(&mut self, task: &str, now: Now, wall: DateTime<Local>) {
        let at = Moment { mono: now.mono, wall };
        let held = self.slots.iter_mut().find(|slot| slot.name() == task).and_then(|slot| slot.obstacles.hold.take());
        self.settle(held.is_some(), at);
    }

    /// During a pause only trial runs and forced runs start. Triggers stay, and active processes go on.
    pub fn set_paused(&mut self, is_paused: bool, now: Now, wall: DateTime<Local>) {
        if std::mem::replace(&mut self.is_paused, is_paused) == is_paused {
            return;
        }
        for index in 0..self.slots.len() {
            let slot = &mut self.slots[index];
            if is_paused {
                if slot.trial.as_ref().is_some_and(|trial| trial.purpose == Purpose::Apply) {
                    self.drop_trial(
                        index,
                        Outcome::Cancelled("the cluster was paused before its run began".to_owned()),
                    );
                }
            } else if let (Some(tick), Some(pending)) = (slot.missed_tick(wall), &mut slot.pending)
                && matches!(pending.trigger, Trigger::TakeOver | Trigger::Reload | Trigger::DriftCheck)
            {
                // A task with a trigger gets no ticks, and these triggers may end without a change.
                (pending.trigger, slot.schedule.last_tick) = (Trigger::Schedule, Some(tick));
            }
        }
        self.settle(true, Moment { mono: now.mono, wall });
    }

    /// The requested run with this ticket starts also during a pause, with all its attempts.
    pub fn force(&mut self, task: &str, ticket: u64, now: Now, wall: DateTime<Local>) {
        let Some(slot) = self.slots.iter_mut().find(|slot| slot.name() == task) else { return };
        slot.requests.forced = Some(ticket);
        if slot.requests.tickets.contains(&ticket) {
            // The trigger of a take-over can be days old by now, and is not why the task runs.
            let is_stale = |it: &&mut PendingTrigger| it.trigger == Trigger::TakeOver && !slot.last_run.interrupted;
            if let Some(pending) = slot.pending.as_mut().filter(is_stale) {
                pending.trigger = Trigger::Request;
            }
            self.settle(true, Moment { mono: now.mono, wall });
        }
    }

    /// Nothing of this task starts until the lease ends, or until a call without a reason. Its triggers stay.
    pub fn block(&mut self, task: &str, why: Option<String>) {
        if let Some(slot) = self.slots.iter_mut().find(|slot| slot.name() == task) {
            slot.obstacles.blocked = why;
            self.changed();
        }
    }

    /// Replaces all holds by those that former leaders stored. Call it before [`Tasks::handle_lease`].
    pub fn restore_holds(&mut self, holds: BTreeMap<TaskName, Vec<Hold>>) {
        self.holds = holds;
        self.note_holds();
    }

    /// The holds and marks of a task, oldest first.
    pub fn holds(&self, task: &str) -> &[Hold] {
        self.holds.get(task).map_or(&[], Vec::as_slice)
    }

    /// Why this task may not apply, and the command that releases it, for people. `None`: it is not held.
    pub fn held(&self, task: &str) -> Option<String> {
        let hold = self.holds(task).iter().rfind(|hold| hold.blocks)?;
        Some(format!("task '{task}' is held: {}", hold.line()))
    }

    /// Replaces the holds of a task. A released task keeps its triggers, and runs again if its last run had failed.
    pub fn set_holds(&mut self, task: &str, holds: Vec<Hold>, now: Now, wall: DateTime<Local>) {
        let at = Moment { mono: now.mono, wall };
        let is_released = self.held(task).is_some() && !holds.iter().any(|hold| hold.blocks);
        if holds.is_empty() {
            self.holds.remove(task);
        } else {
            self.holds.insert(task.into(), holds);
        }
        let slot = self.slots.iter_mut().find(|slot| slot.name() == task && slot.definition.is_wanted());
        if let Some(slot) = slot.filter(|slot| is_released && slot.run.is_none() && slot.pending.is_none())
            && slot.history.newest().is_some_and(|event| event.is_failure() || event.is_interrupted())
        {
            slot.ask(Trigger::Request, None, at);
        }
        self.settle(true, at);
    }

    /// Gives each task its holds, and fails the trial runs that would apply in spite of one. Returns whether anything
    /// has changed.
    pub(super) fn note_holds(&mut self) -> bool {
        let mut changed = false;
        for index in 0..self.slots.len() {
            let slot = &mut self.slots[index];
            let holds = self.holds.get(slot.name()).map_or(&[][..], Vec::as_slice);
            if slot.holds != holds {
                slot.holds = holds.to_vec();
                changed = true;
            }
            let slot = &self.slots[index];
            if slot.trial.as_ref().is_some_and(|trial| trial.purpose == Purpose::Apply)
                && let Some(why) = self.held(slot.name())
            {
                self.drop_trial(index, Outcome::Failure(why));
            }
        }
        changed
    }
}
