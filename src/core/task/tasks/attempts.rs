//! What the coordinator reports about an attempt, up to its end.

use super::Tasks;
use super::ending::Ending;
use crate::task::slot::Moment;
use crate::task::slots::SlotId;
use crate::task::{Level, Outcome, RunId, TaskName};

impl Tasks {
    /// Ends an attempt whose process is over or could not be started. Call it once for each [`Output::Start`](crate::task::Output::Start).
    pub fn handle_run_finished(&mut self, run: RunId, outcome: Outcome, at: Moment) {
        self.release_capacity(run, &outcome);
        let Some(id) = self.slots.started(run) else {
            let text = "the end of a run that is not active was reported".to_owned();
            return self.outbox.log(Level::Warn, &TaskName::default(), Some(run), text);
        };
        self.end_rollout(id, &outcome);
        self.ending(id, run, at).handle(outcome);
        if self.slots[id].definition.removed {
            // A removed task keeps no events, but a request may wait for the end of its run.
            let mut slot = self.slots.remove(id);
            self.outbox.report_served(&mut slot);
            self.slots.keep_remains(slot.name().clone(), slot.history);
        }
        self.slots.request_review();
    }

    /// Borrows what the decision about the end of this attempt needs.
    pub(super) fn ending(&mut self, id: SlotId, run: RunId, at: Moment) -> Ending<'_> {
        let is_held = self.holds.blocking(self.slots[id].name()).is_some();
        let Self { slots, lease, assigner, rng, outbox, .. } = self;
        Ending { slot: &mut slots[id], is_held, run, at, lease: *lease, assigner: assigner.as_ref(), rng, outbox }
    }
}
