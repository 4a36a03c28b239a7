//! Services that handle API requests outside the event loop.

use std::sync::Arc;

use quorate_base::runtime;
use quorate_peer::forward;
use quorate_report::metrics::Sources;
use quorate_report::metrics::text::MetricsText;
use quorate_report::notify::Sender;
use quorate_run::logs::LogReader;
use quorate_run::revisions::LocalFilesReport;
use quorate_run::state::service::ClusterState;
use quorate_run::state::{ChangeHolds, ReplaceState, RunCredentials};
use tokio::sync::{mpsc, watch};

use super::peer_handle::PeerHandle;
use super::publish::Publisher;
use crate::access::Authorizer;
use crate::backup::Backup;
use crate::handle::{Handle, Snapshots};
use crate::keyring::KeyringService;
use crate::member_health::MemberHealthService;
use crate::notifications::{self, Notifier};
use crate::request::{self, AgentRequestError, ChangeError, FromResponse, Message, Request};
use crate::settings::Settings;

/// The services that run outside the event loop.
pub(super) struct Services {
    pub(super) authorizer: Arc<Authorizer>,
    /// Terraform state.
    pub(super) state_service: Arc<ClusterState>,
    pub(super) credentials: RunCredentials,
    keyring: KeyringService,
    /// The status of this agent's local task files and Terraform binary.
    pub(super) health_report: watch::Sender<LocalFilesReport>,
}

impl Services {
    pub(super) fn start(
        settings: &Settings,
        peer: &PeerHandle,
        publisher: &Publisher,
        requests: mpsc::Sender<Message>,
    ) -> Self {
        let (replica, views, control) = (&peer.replica, &peer.views, &peer.control);
        let authorizer =
            Arc::new(Authorizer::new(settings.api.access.clone(), replica.clone(), peer.lease.subscribe()));
        runtime::spawn(authorizer.clone().run(settings.id.clone(), views.clone(), control.clone()));
        peer.metrics.set_sources(Sources {
            data_dir: settings.storage.data_dir.clone(),
            role: settings.cluster.role,
            tasks: publisher.tasks.subscribe(),
            health: publisher.health.subscribe(),
            tokens: authorizer.watch_token_table(),
        });
        let lease = || peer.lease.subscribe();
        let (change_holds, replace_state) = (holds_callback(requests.clone()), replace_state_callback(requests));
        let state_service =
            ClusterState::new(replica.clone(), lease(), views.clone(), control.clone(), change_holds, replace_state);
        let keyring = KeyringService::new(peer.keys.clone(), replica.clone(), lease(), views.clone(), control.clone());
        Self {
            authorizer,
            state_service: Arc::new(state_service),
            credentials: RunCredentials::new(settings.id.clone()),
            keyring,
            health_report: watch::Sender::default(),
        }
    }

    /// Builds the API's handle and starts a notifier for each of `senders`.
    pub(super) fn into_handle(
        self,
        settings: &Settings,
        peer: &PeerHandle,
        publisher: &Publisher,
        log_reader: LogReader,
        requests: mpsc::Sender<Message>,
        senders: Vec<Sender>,
    ) -> Handle {
        let (cluster, tasks) = (publisher.cluster.subscribe(), publisher.tasks.subscribe());
        let event_stream = publisher.events.clone();

        notifications::start(senders, |sender| Notifier {
            sender,
            cluster_name: settings.cluster.name.clone(),
            events: event_stream.clone(),
            replica: peer.replica.clone(),
            lease: peer.lease.subscribe(),
            cluster: cluster.clone(),
            tasks: tasks.clone(),
            metrics: peer.metrics.clone(),
        });
        let metrics: Arc<dyn MetricsText> = peer.metrics.clone();
        let health = publisher.health.subscribe();
        let (views, control, replica) = (peer.views.clone(), peer.control.clone(), peer.replica.clone());
        let member_health = MemberHealthService::new(
            views,
            health.clone(),
            metrics.clone(),
            control,
            replica,
            self.health_report.subscribe(),
            settings.reporting.notify.iter().map(|block| block.name.clone()).collect(),
        );
        Handle {
            sources: Arc::default(),
            snapshots: Snapshots { cluster, tasks, health, lease: peer.lease.subscribe() },
            requests,
            to_leader: forward::start(peer.control.clone(), peer.views.clone()),
            state: Some(self.state_service),
            backup: Some(Arc::new(Backup::new(peer.replica.clone(), peer.lease.subscribe(), peer.views.clone()))),
            event_stream,
            logs: Some(Arc::new(log_reader)),
            keyring: Some(Arc::new(self.keyring)),
            member_health: Some(Arc::new(member_health)),
            task_objects: settings.api.task_objects.clone(),
            metrics,
            authorizer: self.authorizer,
        }
    }
}

/// Returns the callback with which the state service updates the coordinator's holds.
fn holds_callback(requests: mpsc::Sender<Message>) -> ChangeHolds {
    Box::new(move |task, changes| Box::pin(request(requests.clone(), Request::ChangeHolds { task, changes })))
}

/// Returns the callback that reports a replaced state to the coordinator, so that it can update its records.
fn replace_state_callback(requests: mpsc::Sender<Message>) -> ReplaceState {
    Box::new(move |task, replacement| Box::pin(request(requests.clone(), Request::ReplaceState { task, replacement })))
}

/// Sends a coordinator request. An agent whose loop has exited is treated as not being the leader.
async fn request<T: FromResponse>(requests: mpsc::Sender<Message>, request: Request) -> Result<T, ChangeError> {
    request::request(&requests, request).await.map_err(|error| match error {
        AgentRequestError::Rejected(error) => error,
        AgentRequestError::Stopping | AgentRequestError::NoResponse => ChangeError::NotLeader,
    })
}
