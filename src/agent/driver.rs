//! Starts and wires up the agent's components. [`event_loop`] then drives the coordinator.

mod event_loop;
mod execution;
pub mod files;
mod last_known;
mod lease;
mod peer_handle;
mod probes;
mod publish;
mod readiness;
mod requests;
mod revisions;
mod services;
mod sources;
mod start;
mod states_read;
mod task_reader;

use std::net::SocketAddr;
use std::sync::Arc;

use quorate_base::runtime;
use quorate_cluster::collections::Collect as _;
use quorate_core::coordinator;
use quorate_core::delegation::DelegationTiming;
use quorate_core::registry::{LocalSettings, Providers};
use quorate_core::rules::Rules;
use quorate_core::task::{SchedulerSettings, TaskName};
use quorate_peer::api_request::ForwardedRequest;
use quorate_proto::identity::AgentRole;
use quorate_run::state::RunCredentials;
use quorate_run::state::service::ClusterState;
use quorate_terraform::Provider;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

use self::event_loop::{EventLoop, Queues};
use self::execution::Execution;
use self::lease::LeasePublisher;
use self::peer_handle::PeerHandle;
use self::probes::Probes;
use self::publish::Publisher;
use self::services::Services;
use self::sources::Sources;
pub use self::start::{Seeds, StartError};
use super::handle::Handle;
use super::notifications;
use super::settings::{Mode, Settings};
use super::watchdog::Watchdog;

/// Capacity of the API request queue.
const REQUEST_QUEUE_CAPACITY: usize = 256;

/// An error that stops a running agent.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FatalError {
    /// The agent cannot continue, or `-once` or `-inspect` failed.
    #[error("{0}")]
    Failed(String),
    /// The guardian is gone, so nothing supervises the runs.
    #[error("{0}")]
    GuardianLost(String),
}

/// A running agent.
#[derive(Debug)]
pub struct Agent {
    /// The API's handle to the agent.
    pub handle: Handle,
    /// Requests forwarded by other agents, which the `api` module serves.
    pub forwarded: mpsc::Receiver<ForwardedRequest>,
    /// Serves Terraform state to runs. Its listener's address is published through `state_listener_addr`.
    pub state: Arc<ClusterState>,
    /// The credentials with which runs access their Terraform state.
    pub credentials: RunCredentials,
    /// The state listener's address, once it is ready. Runs that store state in the cluster wait for it.
    pub state_listener_addr: watch::Sender<Option<SocketAddr>>,
    /// The state listener's socket, shared with the guardian.
    pub state_socket: Option<std::net::TcpListener>,
    /// The agent's liveness check.
    pub watchdog: Watchdog,
    /// Triggers a configuration reload (SIGHUP).
    pub reload: mpsc::Sender<()>,
    /// Triggers a graceful shutdown when canceled.
    pub shutdown: CancellationToken,
    /// With `-inspect`, the tasks that were inspected so far, and their plans.
    pub plans: watch::Receiver<Vec<(TaskName, String)>>,
    /// Completes when the agent stops, with `Err` after a fatal error.
    pub done: tokio::task::JoinHandle<Result<(), FatalError>>,
}

impl Agent {
    /// Starts all components. The seeds are the core's only source of randomness.
    pub async fn start(settings: Settings, seeds: Seeds) -> Result<Self, StartError> {
        let (peer, channels) = PeerHandle::start(&settings, &seeds).await?;
        let publisher = Publisher::new(&settings, &peer);
        let senders =
            notifications::senders(&settings).map_err(|(name, reason)| StartError::Notify { name, why: reason })?;
        let (requests, request_queue) = mpsc::channel(REQUEST_QUEUE_CAPACITY);
        let services = Services::start(&settings, &peer, &publisher, requests.clone());
        let (execution, run_channels) =
            Execution::start(&settings, &seeds, &peer, &publisher, &services, channels.run_requests)?;
        let (sources, updates) = Sources::start(&settings, &seeds, execution.runner.clone()).await;
        let (reload, reload_signal) = mpsc::channel(1);
        let shutdown = CancellationToken::new();
        let watchdog = Watchdog { replica: peer.replica.clone(), requests: requests.clone() };
        let (state, credentials) = (services.state_service.clone(), services.credentials.clone());
        let authorizer = services.authorizer.clone();
        let handle = services.into_handle(&settings, &peer, &publisher, run_channels.log_reader, requests, senders);
        let handle = Handle { sources: sources.registry.clone(), ..handle };
        let can_lead = settings.network.is_some() && settings.cluster.role == AgentRole::Agent;
        let (registry, member_health) = (&sources.registry, handle.member_health.clone());
        let probes = Probes::start(&settings, &peer, &execution, registry, member_health.filter(|_| can_lead));
        let queues = Queues {
            peer_events: LeasePublisher::new(&peer, &execution).publish_renewals(channels.peer_events),
            requests: request_queue,
            calls: run_channels.calls,
            reload_signal,
            shutdown: shutdown.clone(),
            store_failures: channels.store_failures,
            guardian: run_channels.guardian,
            successes: run_channels.successes,
            death_notification: channels.death_notification,
            updates,
            probes,
        };
        if settings.mode == Mode::Daemon {
            let (runner, tasks) = (execution.runner.clone(), settings.tasks.specs.clone());
            let working_dir = settings.runs.working_dir.clone();
            runtime::spawn(async move { runner.report_unsaved_states(tasks, working_dir).await });
        }
        let event_loop = EventLoop::new(settings, &seeds, peer, authorizer, execution, sources, publisher);
        Ok(Self {
            handle,
            forwarded: channels.forwarded,
            state,
            credentials,
            state_listener_addr: run_channels.state_listener_addr,
            state_socket: run_channels.state_socket,
            watchdog,
            reload,
            shutdown,
            plans: event_loop.watch_plans(),
            done: runtime::spawn(event_loop.run(queues)),
        })
    }
}

/// Builds the coordinator's settings. `delegation_enabled` also implies that this agent is an executor.
fn coordinator_settings(settings: &Settings, delegation_enabled: bool) -> coordinator::Settings {
    let machine = LocalSettings {
        is_clustered: settings.network.is_some(),
        working_dir: settings.runs.working_dir.clone(),
        executor: delegation_enabled.then(|| (settings.id.clone(), settings.runs.executor.labels.clone())),
        ..LocalSettings::default()
    };
    coordinator::Settings {
        local_id: settings.id.clone(),
        mode: settings.mode.clone(),
        clustered: settings.network.is_some(),
        is_witness: settings.cluster.role == AgentRole::Witness,
        stores_terraform_state: execution::stores_states(settings) && settings.runs.terraform.backend.is_none(),
        tasks: SchedulerSettings {
            max_parallel: settings.tasks.max_parallel,
            run_all_on_failover: settings.tasks.run_all_on_failover,
        },
        executor: delegation_enabled.then(|| settings.runs.executor.clone()),
        delegation: DelegationTiming::from_lease_timing(&settings.cluster.timing.lease),
        machine: with_providers(machine, &settings.runs.terraform),
        rules: Rules::default(),
    }
}

/// Returns the local settings with what the coordinator needs to know about these providers.
fn with_providers(machine: LocalSettings, terraform: &quorate_terraform::Settings) -> LocalSettings {
    let requirements = terraform.required_providers.iter();
    let required = requirements.map(|(name, entry)| (name.clone(), (entry.source.clone(), entry.version.clone())));
    let blocks = terraform.providers.iter();
    LocalSettings {
        providers: Providers {
            required: required.collect_map(),
            blocks: blocks.clone().map(Provider::id).collect_set(),
        },
        addresses: terraform.addresses(),
        auto_commit_providers: blocks.filter(|block| block.flag("auto_commit")).map(Provider::id).collect_set(),
        ..machine
    }
}
