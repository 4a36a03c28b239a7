//! The interface of a running agent for the API, the command line and signals: read its state, send it requests.

use std::sync::Arc;
use std::time::Duration;

use quorate_base::clock;
use quorate_cluster::Lease;
pub use quorate_core::access::Caller;
pub use quorate_peer::api_request::{ApiRequest, ApiResponse, ForwardError, ForwardedRequest};
pub use quorate_peer::forward::ForwardRequest;
pub use quorate_report::health::{Check, Health};
pub use quorate_report::metrics::text::MetricsText;
pub use quorate_report::tasks_snapshot::{ExecutorView, SourceFault, SourceReport, TasksSnapshot};
use quorate_run::logs;
use quorate_run::state::service::ClusterState;
use tokio::sync::{mpsc, watch};

use super::access::Authorizer;
use super::backup::Backup;
use super::event_stream::EventStream;
use super::keyring;
use super::member_health::MemberHealthService;
pub use super::past_leader::{PAST_LEADERS_MAX, PastLeader};
use super::request;
pub use super::request::{
    AgentRequestError, CancellationReport, ChangeError, ChangeResponse, FromResponse, InputsView, LastKnownTasks,
    Message, Plan, ReloadReport, ReplyTo, Request, RunMode,
};
pub use super::settings::{TaskObjects, TaskToCheck};
pub use super::snapshot::ClusterSnapshot;
use super::snapshot::index_of_now;

/// Timeout for requests to the agent. A leadership transfer waits for the runs' grace period.
pub const REQUEST_TIMEOUT: Duration = Duration::from_mins(1);

/// A handle to the agent for the API and CLI. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Handle {
    /// The current state of the agent.
    pub snapshots: Snapshots,
    /// The requests to the agent. The queue is bounded, so the API waits when it is full.
    pub requests: mpsc::Sender<Message>,
    /// Requests to forward to the leader while this agent is a follower.
    pub to_leader: mpsc::Sender<ForwardRequest>,
    /// The Terraform state service, or `None` if the cluster does not store state.
    pub state: Option<Arc<ClusterState>>,
    /// Saves and restores snapshots. `None` if this agent stores no data.
    pub backup: Option<Arc<Backup>>,
    /// The sources of this agent.
    pub sources: Arc<quorate_source::Registry>,
    /// The latest events.
    pub event_stream: Arc<EventStream>,
    /// Reads runs and their logs.
    pub logs: Option<Arc<logs::LogReader>>,
    /// Manages the gossip encryption keys.
    pub keyring: Option<Arc<keyring::KeyringService>>,
    /// The health of the members, and past leaders.
    pub member_health: Option<Arc<MemberHealthService>>,
    /// Converts the task objects of the API to definitions and back.
    pub task_objects: Arc<dyn TaskObjects>,
    /// Prometheus text, rendered at each call.
    pub metrics: Arc<dyn MetricsText>,
    /// Authenticates callers and resolves their roles.
    pub authorizer: Arc<Authorizer>,
}

/// The state that the agent publishes. Each receiver has the latest value.
#[derive(Debug, Clone)]
pub struct Snapshots {
    /// The current view of the cluster.
    pub cluster: watch::Receiver<Arc<ClusterSnapshot>>,
    /// The current tasks.
    pub tasks: watch::Receiver<Arc<TasksSnapshot>>,
    /// The current health of this process.
    pub health: watch::Receiver<Health>,
    /// This agent's latest lease, which may have expired.
    pub lease: watch::Receiver<Option<Lease>>,
}

impl Handle {
    /// Sends a request to the coordinator and waits up to [`REQUEST_TIMEOUT`] for the response.
    pub async fn request<T: FromResponse>(&self, request: Request) -> Result<T, AgentRequestError> {
        tokio::time::timeout(REQUEST_TIMEOUT, self.request_without_timeout(request))
            .await
            .map_err(|_| AgentRequestError::NoResponse)?
    }

    /// Sends a request to the coordinator with no timeout, for requests that may wait for a run to finish.
    pub async fn request_without_timeout<T: FromResponse>(&self, request: Request) -> Result<T, AgentRequestError> {
        request::request(&self.requests, request).await
    }

    /// Sends a message that the loop serves by itself, and waits up to [`REQUEST_TIMEOUT`] for its response.
    pub async fn send<T>(&self, message: impl FnOnce(ReplyTo<T>) -> Message) -> Result<T, AgentRequestError> {
        tokio::time::timeout(REQUEST_TIMEOUT, request::send(&self.requests, message))
            .await
            .map_err(|_| AgentRequestError::NoResponse)?
    }

    /// Returns the current cluster snapshot.
    pub fn cluster(&self) -> Arc<ClusterSnapshot> {
        let may_be_deposed = self.may_be_deposed();
        let mut cluster = self.snapshots.cluster.borrow().clone();
        if cluster.is_leader && may_be_deposed {
            Arc::make_mut(&mut cluster).is_leader = false;
        }
        cluster
    }

    /// Returns the cluster as soon as its index is higher than `index` or changes, or after `wait`.
    pub async fn cluster_after(&self, index: u64, wait: Duration) -> Arc<ClusterSnapshot> {
        let mut watch = self.snapshots.cluster.clone();
        let current = watch.borrow().view.index;
        // The clock was set back since the caller got its index, so the caller may have missed anything.
        let is_from_future = index > current.max(index_of_now());
        let index_advanced = watch.wait_for(|snapshot| is_from_future || snapshot.view.index > index.min(current));
        drop(tokio::time::timeout(wait, index_advanced).await);
        self.cluster()
    }

    /// Waits up to `wait` for a leader to be known. Returns `false` if the agent has stopped.
    pub async fn wait_for_leader(&self, wait: Duration) -> bool {
        let mut watch = self.snapshots.cluster.clone();
        let leader_elected = watch.wait_for(|snapshot| snapshot.view.leader.is_some());
        !matches!(tokio::time::timeout(wait, leader_elected).await, Ok(Err(_)))
    }

    /// Returns this agent's current task snapshot.
    pub fn tasks(&self) -> Arc<TasksSnapshot> {
        if self.may_be_deposed() { Arc::default() } else { self.snapshots.tasks.borrow().clone() }
    }

    /// Whether another agent may have become the leader (R11). After a process stall, requests arrive before the loop
    /// publishes the lease expiry, so this checks the clock. Call it before reading a snapshot.
    fn may_be_deposed(&self) -> bool {
        let is_live = self.snapshots.lease.borrow().is_some_and(|lease| lease.is_live(Duration::ZERO, clock::now()));
        !is_live && self.snapshots.cluster.borrow().high_availability
    }

    /// Returns this process's current health.
    pub fn health(&self) -> Health {
        self.snapshots.health.borrow().clone()
    }
}
