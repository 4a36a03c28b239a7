//! The interface of a running agent for the API, the command line and signals: read its state, send it requests.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, watch};

use super::access::Authorizer;
use super::event_stream::EventStream;
use super::member_health::MemberHealthService;
use super::state::service::ClusterState;
use super::{keyring, logs};

pub use super::api_request::{ApiRequest, ApiResponse, ForwardError, Forwarded};
pub use super::caller::Caller;
pub use super::health::{Check, Health};
pub use super::leadership::{LEADERSHIPS_MAX, Leadership};
pub use super::metrics::text::MetricsText;
pub use super::request::{CancelledReport, ChangeError, InputsNow, LastKnown, Plan, ReloadReport, Request, RunMode};
pub use super::settings::TaskObjects;
pub use super::snapshot::ClusterSnapshot;
pub use super::tasks_snapshot::{ConsulFault, ConsulReport, ExecutorShown, TasksSnapshot};

/// The access of the API and the command line to the agent. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Handle {
    /// The current state of the agent.
    pub snapshots: Snapshots,
    /// The requests to the agent. The queue is bounded, so the API waits when it is full.
    pub requests: mpsc::Sender<Request>,
    /// The Terraform state that the cluster keeps; `None`: it keeps none.
    pub state: Option<Arc<ClusterState>>,
    /// The latest events.
    pub event_stream: Arc<EventStream>,
    /// Reads runs and their logs.
    pub logs: Option<Arc<logs::LogReader>>,
    /// The keys of the cluster's traffic.
    pub keyring: Option<Arc<keyring::KeyringService>>,
    /// The health of the members, and past leaders.
    pub member_health: Option<Arc<MemberHealthService>>,
    /// Converts the task objects of the API to definitions and back.
    pub objects: Arc<dyn TaskObjects>,
    /// Prometheus text, rendered at each call.
    pub metrics: Arc<dyn MetricsText>,
    /// The access control.
    pub authorizer: Arc<Authorizer>,
}

/// The state that the agent publishes. Each receiver has the newest value.
#[derive(Debug, Clone)]
pub struct Snapshots {
    /// The current view of the cluster.
    pub cluster: watch::Receiver<Arc<ClusterSnapshot>>,
    /// The current tasks.
    pub tasks: watch::Receiver<Arc<TasksSnapshot>>,
    /// The current health of this process.
    pub health: watch::Receiver<Health>,
}

impl Handle {
    /// The cluster now.
    pub fn cluster(&self) -> Arc<ClusterSnapshot> {
        self.snapshots.cluster.borrow().clone()
    }

    /// The cluster as soon as its index is higher than `index`, or after `wait`.
    pub async fn cluster_after(&self, index: u64, wait: Duration) -> Arc<ClusterSnapshot> {
        let mut watch = self.snapshots.cluster.clone();
        let passed = watch.wait_for(|snapshot| snapshot.view.index > index);
        match tokio::time::timeout(wait, passed).await {
            Ok(Ok(snapshot)) => snapshot.clone(),
            Ok(Err(_)) | Err(_) => self.cluster(),
        }
    }

    /// Waits until this agent leads or has a leader, but not longer than `wait`. False: it has ended.
    pub async fn wait_for_leader(&self, wait: Duration) -> bool {
        let mut watch = self.snapshots.cluster.clone();
        let led = watch.wait_for(|snapshot| snapshot.view.leader.is_some());
        !matches!(tokio::time::timeout(wait, led).await, Ok(Err(_)))
    }

    /// The tasks now, as this agent knows them.
    pub fn tasks(&self) -> Arc<TasksSnapshot> {
        self.snapshots.tasks.borrow().clone()
    }

    /// This process now.
    pub fn health(&self) -> Health {
        self.snapshots.health.borrow().clone()
    }
}
