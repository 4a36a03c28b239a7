//! Holds: a run of a former leader may still be alive, or this leader cannot run the task.

use chrono::{DateTime, Local};

use super::Tasks;
use crate::cluster::Now;
use crate::task::slot::Moment;

impl Tasks {
    /// The unfinished run of this task is known to be over, so the task may start.
    pub fn handle_unfinished_over(&mut self, task: &str, now: Now, wall: DateTime<Local>) {
        let at = Moment { mono: now.mono, wall };
        let held = self.slots.iter_mut().find(|slot| slot.name() == task).and_then(|slot| slot.obstacles.hold.take());
        self.settle(held.is_some(), at);
    }

    /// Nothing of this task starts until the lease ends, or until a call without a reason. Its triggers stay.
    pub fn block(&mut self, task: &str, why: Option<String>) {
        if let Some(slot) = self.slots.iter_mut().find(|slot| slot.name() == task) {
            slot.obstacles.blocked = why;
            self.changed();
        }
    }
}
