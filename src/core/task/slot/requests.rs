//! The requests of people to run a task.

use crate::task::Accepted;

/// The callers that wait for the next run of a task, or for the result of the last one.
#[derive(Debug, Default)]
pub(in crate::task) struct Requests {
    /// The requests that wait for the end of the next run.
    pub(in crate::task) tickets: Vec<u64>,
    /// The newest request that has overruled the guards, and how far.
    pub(in crate::task) overruling: Option<(u64, Accepted)>,
    /// The newest request of a person who has confirmed a plan.
    pub(in crate::task) confirmed: Option<u64>,
    /// The caller that requested it last.
    pub(in crate::task) asked_by: Option<String>,
    /// A run that a former leader promised and that the next lease must start: its ticket, and who requested it.
    pub(in crate::task) promised: Option<(u64, Option<String>)>,
    /// The tickets whose run is over, with its error. They are not reported yet.
    pub(in crate::task) served: Vec<(u64, Option<String>)>,
}

impl Requests {
    /// Adds requests that wait for the next run.
    pub(in crate::task) fn add(&mut self, tickets: impl IntoIterator<Item = u64>, by: Option<String>) {
        self.tickets.extend(tickets);
        self.asked_by = by.or(self.asked_by.take());
    }

    /// Queues the answers for requests whose run is over.
    pub(in crate::task) fn serve(&mut self, tickets: impl IntoIterator<Item = u64>, error: Option<&str>) {
        self.served.extend(tickets.into_iter().map(|ticket| (ticket, error.map(str::to_owned))));
    }

    /// Answers a request that a former leader's run has served. Returns who had made it, if nobody has asked since.
    pub(in crate::task) fn serve_former(&mut self, ticket: u64) -> Option<String> {
        let promised = self.promised.take_if(|(promised, _)| *promised == ticket);
        let waited = self.tickets.extract_if(.., |it| *it == ticket).count() > 0;
        if promised.is_some() || waited {
            self.serve([ticket], None);
        }
        match promised {
            Some((_, Some(by))) => Some(by),
            _ if waited && self.tickets.is_empty() => self.asked_by.take(),
            _ => None,
        }
    }

    /// Answers all waiting requests with this error.
    pub(in crate::task) fn refuse(&mut self, why: &str) {
        let tickets = std::mem::take(&mut self.tickets);
        self.serve(tickets, Some(why));
    }

    /// Forgets those who wait. The next leader does not know them either.
    pub(super) fn forget(&mut self) {
        self.tickets.clear();
        self.asked_by = None;
    }
}
