//! Temporary holds: a run of a former leader that may still be alive, or a trial run.

use std::time::Duration;

use chrono::{DateTime, Local};

use super::{TaskError, Tasks};
use crate::cluster::Now;
use crate::task::slot::{Hold, Moment};

impl Tasks {
    /// The unfinished run of this task is known to be over, so the task may start.
    pub fn handle_unfinished_over(&mut self, task: &str, now: Now, wall: DateTime<Local>) {
        let at = Moment { mono: now.mono, wall };
        let held = self.slots.iter_mut().find(|slot| slot.name() == task).and_then(|slot| slot.obstacles.hold.take());
        self.settle(held.is_some(), at);
    }

    /// Ends the hold that [`Tasks::hold_back`] made with this reason, and no other.
    pub fn end_hold(&mut self, task: &str, why: &str, now: Now, wall: DateTime<Local>) {
        let hold = self.slots.iter().find(|slot| slot.name() == task).and_then(|slot| slot.obstacles.hold.as_ref());
        if hold.is_some_and(|hold| hold.text == why) {
            self.handle_unfinished_over(task, now, wall);
        }
    }

    /// Prevents a task from starting during a trial run, until [`Tasks::end_hold`]. For a task that does
    /// not exist (yet) this does nothing.
    pub fn hold_back(&mut self, task: &str, why: &str) -> Result<(), TaskError> {
        self.lease.ok_or(TaskError::NotLeading)?;
        let Some(slot) = self.slots.iter_mut().find(|slot| slot.name() == task) else { return Ok(()) };
        if slot.run.is_some() || slot.obstacles.hold.is_some() {
            return Err(TaskError::Active(task.to_owned()));
        }
        slot.obstacles.hold = Some(Hold { until: Duration::MAX, text: why.to_owned() });
        self.changed();
        Ok(())
    }
}
