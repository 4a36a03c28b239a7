//! The gate: the one place that finds the obstacles of a task. Scheduler, requests and reports read what it has found.

use super::Tasks;
use crate::hold::Hold;
use crate::task::slot::Moment;
use crate::task::{ObstacleKind, Trigger};

impl Tasks {
    /// Sets the stored holds and marks of a task. A released task keeps its triggers, and runs again if its last run had failed.
    pub fn handle_holds(&mut self, task: &str, holds: &[Hold], at: Moment) {
        let is_released = self.holds.set(task, holds);
        self.slots.request_review();
        let Some(id) = self.slots.named(task) else { return };
        let slot = &mut self.slots[id];
        if let Some(run) = &mut slot.run {
            run.is_marked = holds.iter().any(|hold| hold.run == Some(run.id));
        }
        if is_released {
            slot.repeat_failed_run(at);
        }
    }

    /// The present obstacles of a task that `-force` passes.
    pub fn forceable(&mut self, task: &str, at: Moment) -> Vec<ObstacleKind> {
        let Some(id) = self.slots.named(task) else { return Vec::new() };
        self.note_obstacles(id, at);
        self.slots[id].forceable()
    }

    /// Lets the requested run with this ticket pass these obstacles, with all its attempts.
    pub fn force(&mut self, task: &str, ticket: u64, passes: &[ObstacleKind]) {
        let Some(slot) = self.slots.named(task).map(|id| &mut self.slots[id]) else { return };
        let before =
            slot.history.sync().forced.take().filter(|(of, _)| *of == ticket).into_iter().flat_map(|(_, names)| names);
        slot.history.sync().forced =
            Some((ticket, before.chain(passes.iter().map(|kind| kind.name().to_owned())).collect()));
        // The trigger of a take-over can be days old by now, and is not why the task runs.
        if let Some(pending) = &mut slot.pending
            && pending.trigger == Trigger::TakeOver
            && !slot.history.attempts().needs_repeat
            && slot.requests.tickets.contains(&ticket)
        {
            pending.trigger = Trigger::Request;
        }
        self.slots.request_review_of(task);
    }
}
