//! Request priorities: watches first, then the Consul leader check, the node dump, data that is known to have changed,
//! and data that may have changed (recently changed data first). Finding the next request does not scan requests that
//! are not due. Each datacenter has its own queue.

use std::collections::BTreeSet;
use std::time::Duration;

use super::client::Reply;
use super::error::ConsulError;
use super::plan::Kind;
use super::request::Endpoint;
use super::response::Content;

/// The priority of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Priority {
    Watch,
    Leader,
    Dump,
    Urgent,
    Recent,
    Sweep,
}

impl Priority {
    /// The classes that share the few connections for reads, by priority.
    pub(super) const READS: [Self; 5] = [Self::Leader, Self::Dump, Self::Urgent, Self::Recent, Self::Sweep];
}

/// The state of one endpoint.
#[derive(Debug)]
pub(super) struct EndpointState {
    pub(super) kind: Kind,
    pub(super) response: LastResponse,
    pub(super) request: RequestState,
    pub(super) failures: Failures,
    /// When the next request is due, or `None` until the endpoint is invalidated. Set only by [`QuerySchedule`].
    due: Option<Duration>,
    /// The priority of a read.
    priority: Priority,
}

/// The latest request to an endpoint, and how to send the next one.
#[derive(Debug)]
pub(super) struct RequestState {
    /// The ID of the request in flight, if any.
    pub(super) request_id: Option<u64>,
    pub(super) started_at: Duration,
    /// Set if the data may have changed during the current request. Another request must follow this long after its
    /// start.
    pub(super) repeat_after: Option<Duration>,
    /// Whether to query without an index.
    pub(super) omit_index: bool,
    /// When the wait time of the last request ends, if it was a blocking query.
    pub(super) blocks_until: Option<Duration>,
    /// An empty response with a lower index, while the request in flight reads the index that confirms the fall.
    pub(super) suspect_reply: Option<Reply>,
}

impl RequestState {
    /// Records the start of a request. `wait` is the wait time of a blocking query.
    pub(super) fn start(&mut self, request_id: u64, wait: Option<Duration>, now: Duration) {
        self.request_id = Some(request_id);
        self.started_at = now;
        self.omit_index = false;
        self.suspect_reply = None;
        self.blocks_until = wait.map(|wait| now + wait);
    }

    pub(super) fn was_blocking(&self) -> bool {
        self.blocks_until.is_some()
    }
}

/// An endpoint's last response.
#[derive(Debug)]
pub(super) struct LastResponse {
    pub(super) index: u64,
    /// The index of the last response. Unlike `index`, it outlasts a failure.
    pub(super) server_index: u64,
    /// Whether changes since the response may have gone unnoticed, as during a failure.
    pub(super) has_gap: bool,
    /// When the response last changed in such a gap.
    pub(super) changed_in_gap_at: Option<Duration>,
    pub(super) content: Option<Content>,
    /// The start time of the last successful request.
    pub(super) requested_at: Option<Duration>,
    /// When the response last changed.
    pub(super) changed_at: Option<Duration>,
    /// Whether Consul reported that it filtered out entries.
    pub(super) is_filtered: bool,
    /// Whether the token has changed since the response.
    pub(super) has_old_token: bool,
    /// When the response shrank as if permissions were revoked.
    pub(super) acl_suspected_at: Option<Duration>,
}

/// An endpoint's failures since its last successful response.
#[derive(Debug, Default)]
pub(super) struct Failures {
    pub(super) attempts: u32,
    /// The requests that a rate limit rejected. They are not included in `attempts`.
    pub(super) rate_limited: u32,
    /// When Consul first refused a connection since the last response.
    pub(super) refused_at: Option<Duration>,
    pub(super) error: Option<ConsulError>,
    /// Whether Consul rejects this service's name, so that regexp queries skip the service.
    pub(super) is_skipped: bool,
}

impl Failures {
    /// Whether the last request failed with an error that can clear by itself.
    pub(super) fn is_transient(&self) -> bool {
        self.error.as_ref().is_some_and(|error| !error.is_permanent())
    }
}

impl EndpointState {
    /// Creates the state of an endpoint that has not been queried. `content` is the data known from another kind of
    /// request.
    pub(super) fn new(kind: Kind, content: Option<Content>, now: Duration) -> Self {
        Self {
            kind,
            priority: if content.is_none() { Priority::Urgent } else { Priority::Sweep },
            response: LastResponse {
                index: 0,
                server_index: 0,
                has_gap: false,
                changed_in_gap_at: None,
                content,
                requested_at: None,
                changed_at: None,
                is_filtered: false,
                has_old_token: false,
                acl_suspected_at: None,
            },
            request: RequestState {
                request_id: None,
                started_at: now,
                repeat_after: None,
                omit_index: false,
                blocks_until: None,
                suspect_reply: None,
            },
            failures: Failures::default(),
            due: None,
        }
    }

    pub(super) fn is_urgent(&self) -> bool {
        self.priority == Priority::Urgent
    }

    /// Whether this is a read whose data may have changed: a request is scheduled or in flight.
    pub(super) fn is_outdated(&self) -> bool {
        self.kind == Kind::Read && (self.due.is_some() || self.request.request_id.is_some())
    }

    pub(super) fn due(&self) -> Option<Duration> {
        self.due
    }

    fn effective_priority(&self, endpoint: &Endpoint) -> Priority {
        match self.kind {
            Kind::Watch => Priority::Watch,
            Kind::Read if matches!(endpoint, Endpoint::Leader(_)) => Priority::Leader,
            Kind::Read if matches!(endpoint, Endpoint::NodeDump(_)) => Priority::Dump,
            Kind::Read => self.priority,
        }
    }
}

/// The pending requests to one datacenter, by priority and due time.
#[derive(Debug)]
pub(super) struct Queue {
    pub(super) datacenter: String,
    requests: BTreeSet<(Priority, Duration, Endpoint)>,
}

impl Queue {
    /// Returns the pending requests with this priority, sorted by due time.
    pub(super) fn with_priority(&self, priority: Priority) -> impl Iterator<Item = (Duration, &Endpoint)> {
        let range_start = (priority, Duration::ZERO, Endpoint::FIRST);
        self.requests
            .range(range_start..)
            .take_while(move |entry| entry.0 == priority)
            .map(|(_, due, endpoint)| (*due, endpoint))
    }
}

/// The pending requests to Consul.
#[derive(Debug, Default)]
pub(super) struct QuerySchedule(Vec<Queue>);

impl QuerySchedule {
    /// Sets when the next request is due. `None` defers it until the endpoint is invalidated.
    pub(super) fn set_due(&mut self, endpoint: &Endpoint, endpoint_state: &mut EndpointState, due: Option<Duration>) {
        self.remove(endpoint, endpoint_state);
        endpoint_state.due = due;
        if let Some(due) = due {
            self.queue_for(endpoint).requests.insert((
                endpoint_state.effective_priority(endpoint),
                due,
                endpoint.clone(),
            ));
        }
    }

    /// Schedules another request to the endpoint, no earlier than `now` and at least `min_interval` after the last one
    /// started.
    pub(super) fn request(
        &mut self,
        endpoint: &Endpoint,
        endpoint_state: &mut EndpointState,
        min_interval: Duration,
        now: Duration,
    ) {
        if endpoint_state.request.request_id.is_some() {
            endpoint_state.request.repeat_after =
                Some(endpoint_state.request.repeat_after.map_or(min_interval, |other| other.min(min_interval)));
            return;
        }
        let due = endpoint_state.response.requested_at.map_or(now, |requested_at| now.max(requested_at + min_interval));
        let due = endpoint_state
            .due
            .filter(|_| endpoint_state.failures.error.is_none())
            .map_or(due, |current_due| current_due.min(due));
        self.set_due(endpoint, endpoint_state, Some(due));
    }

    /// Changes the priority of a read.
    pub(super) fn set_priority(&mut self, endpoint: &Endpoint, endpoint_state: &mut EndpointState, priority: Priority) {
        if endpoint_state.priority != priority {
            self.remove(endpoint, endpoint_state);
            endpoint_state.priority = priority;
            self.set_due(endpoint, endpoint_state, endpoint_state.due);
        }
    }

    /// Removes an endpoint, so that there are no more requests to it.
    pub(super) fn remove(&mut self, endpoint: &Endpoint, endpoint_state: &EndpointState) {
        if let Some(due) = endpoint_state.due {
            self.queue_for(endpoint).requests.remove(&(
                endpoint_state.effective_priority(endpoint),
                due,
                endpoint.clone(),
            ));
            self.0.retain(|queue| !queue.requests.is_empty());
        }
    }

    /// Returns the queues of the datacenters with pending requests.
    pub(super) fn queues(&self) -> &[Queue] {
        &self.0
    }

    fn queue_for(&mut self, endpoint: &Endpoint) -> &mut Queue {
        let position =
            self.0.iter().position(|queue| endpoint.is_in_datacenter(&queue.datacenter)).unwrap_or(self.0.len());
        if position == self.0.len() {
            self.0.push(Queue { datacenter: endpoint.datacenter().to_owned(), requests: BTreeSet::new() });
        }
        &mut self.0[position]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_queued_read_stays_queued_when_its_priority_changes() {
        let endpoint = Endpoint::Kv(quorate_core::definition::consul_query::KvQuery::default());
        let (mut schedule, now) = (QuerySchedule::default(), Duration::from_secs(1));
        let mut endpoint_state = EndpointState::new(Kind::Read, None, now);
        schedule.set_due(&endpoint, &mut endpoint_state, Some(now));
        schedule.set_priority(&endpoint, &mut endpoint_state, Priority::Recent);
        let queued = |priority| schedule.queues()[0].with_priority(priority).collect::<Vec<_>>();
        assert_eq!((queued(Priority::Urgent), queued(Priority::Recent)), (vec![], vec![(now, &endpoint)]));
    }
}
