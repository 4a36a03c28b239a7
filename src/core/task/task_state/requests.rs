//! Client requests to run a task.

use crate::task::{AcceptedLoss, GuardedRemoval};

/// The callers that wait for the next run of a task, or for the result of the last one.
#[derive(Debug, Default)]
pub(in crate::task) struct Requests {
    /// The requests that are waiting for the next run to finish.
    pub(in crate::task) tickets: Vec<u64>,
    /// The latest request that overrode the guards, and the loss that it accepted.
    pub(in crate::task) guard_override: Option<(u64, AcceptedLoss)>,
    /// What the override that is ending a wait for lost entries has confirmed.
    pub(in crate::task) confirmed_removal: Option<GuardedRemoval>,
    /// The latest request that confirmed a plan.
    pub(in crate::task) confirmed_ticket: Option<u64>,
    /// Whether the next apply replaces a lost state. With a source's last response, it would create departed instances.
    pub(in crate::task) needs_current_inputs: bool,
    /// The last caller that requested a run.
    pub(in crate::task) requested_by: Option<String>,
    /// The ticket and caller of a run request that a previous leader accepted. The run must start under the next lease.
    pub(in crate::task) inherited_request: Option<(u64, Option<String>)>,
    /// The unreported tickets whose run finished, each with the run's error.
    pub(in crate::task) completed: Vec<(u64, Option<String>)>,
}

impl Requests {
    /// Adds requests that wait for the next run.
    pub(in crate::task) fn add(&mut self, tickets: impl IntoIterator<Item = u64>, requested_by: Option<String>) {
        self.tickets.extend(tickets);
        self.requested_by = requested_by.or(self.requested_by.take());
    }

    /// Queues the responses to requests whose run finished.
    pub(in crate::task) fn complete(&mut self, tickets: impl IntoIterator<Item = u64>, error: Option<&str>) {
        self.completed.extend(tickets.into_iter().map(|ticket| (ticket, error.map(str::to_owned))));
    }

    /// Responds to a request that a previous leader's run served. Returns its caller, unless there was another request
    /// since.
    pub(in crate::task) fn complete_inherited(&mut self, ticket: u64) -> Option<String> {
        let inherited = self.inherited_request.take_if(|(inherited, _)| *inherited == ticket);
        let was_pending = self.tickets.extract_if(.., |it| *it == ticket).count() > 0;
        if inherited.is_some() || was_pending {
            self.complete([ticket], None);
        }
        match inherited {
            Some((_, Some(requested_by))) => Some(requested_by),
            _ if was_pending && self.tickets.is_empty() => self.requested_by.take(),
            _ => None,
        }
    }

    /// Fails all pending requests with this error.
    pub(in crate::task) fn fail_all(&mut self, error: &str) {
        let tickets = std::mem::take(&mut self.tickets);
        self.complete(tickets, Some(error));
    }

    /// Drops the pending requests. They are not passed on to the next leader.
    pub(super) fn clear_pending(&mut self) {
        self.tickets.clear();
        self.requested_by = None;
    }
}
