//! Lets the coordinator decide what the next turn of a task is for.

use super::{Tasks, ending};
use crate::task::Trigger;
use crate::task::slot::Moment;

impl Tasks {
    /// Ends a run that is between two attempts as a failure, so that a trial run can start. The task stays due.
    pub fn end_retries(&mut self, task: &str, at: Moment) {
        let Some(id) = self.slots.named_if(task, |slot| slot.own_run().is_some() && !slot.is_started()) else { return };
        ending::end_retries(&mut self.slots[id], &mut self.outbox, at);
        self.slots.request_review();
    }

    /// Gives the requests of the run that has just failed one more run, with the same waivers. Call it before
    /// [`Tasks::settle`], which would answer them.
    pub fn reopen_requests(&mut self, task: &str, at: Moment) {
        let Some(id) = self.slots.named_if(task, |slot| slot.definition.is_wanted()) else { return };
        let slot = &mut self.slots[id];
        let served = std::mem::take(&mut slot.requests.served);
        if !served.is_empty() {
            let by = slot.history.newest().and_then(|event| event.asked_by.clone());
            slot.requests.add(served.into_iter().map(|(ticket, _)| ticket), by);
            slot.ask(Trigger::Request, None, at);
        }
    }
}
