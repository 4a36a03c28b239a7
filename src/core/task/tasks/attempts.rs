//! What the coordinator reports about an attempt, up to its end.

use super::Tasks;
use super::ending::Ending;
use crate::task::slot::{Moment, Slot};
use crate::task::{Level, Outcome, RunId, TaskName};

impl Tasks {
    /// Ends an attempt whose process is over or could not be started. Call it once for each [`Output::Start`](crate::task::Output::Start).
    pub fn handle_run_finished(&mut self, run: RunId, outcome: Outcome, at: Moment) {
        self.scheduler.release_executor(run, self.slots.with_run(run).map(Slot::name), &outcome);
        let Some(id) = self.slots.started(run) else {
            let text = "the end of a run that is not active was reported".to_owned();
            return self.outbox.log(Level::Warn, &TaskName::default(), Some(run), text);
        };
        let slot = &mut self.slots[id];
        let is_held = self.holds.blocking(slot.name()).is_some();
        let mut ending = Ending { slot, is_held, run, at, scheduler: &mut self.scheduler, outbox: &mut self.outbox };
        ending.end_rollout(&outcome, &mut self.sources.order);
        ending.handle(outcome);
        if self.slots[id].definition.removed {
            // A removed task keeps no events, but a request may wait for the end of its run.
            let mut slot = self.slots.remove(id);
            self.outbox.report_served(&mut slot);
            self.slots.keep_remains(slot.name().clone(), slot.history);
        }
        self.slots.request_review();
    }
}
