//! Starts the parts of an agent in order and connects them. Then the agent is a `Loop`, which `event_loop` runs. The
//! other modules here do its parts.

mod approve;
mod auto_commit;
mod base;
mod cancel;
mod changes;
mod cluster_link;
mod consul;
mod current_runs;
mod delegated_runs;
mod drain;
mod event_loop;
mod execution;
mod hand_back;
mod interrupted;
mod last_known;
mod leading;
mod publish;
mod readiness;
mod records;
mod requested_runs;
mod requests;
pub mod roster;
mod run_end;
mod run_once;
mod services;
mod shutdown;
mod start;
mod unreadable;
mod writer;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use quorate_proto::identity::AgentRole;
use quorate_proto::{Epoch, MemberId};
use tokio::sync::{mpsc, oneshot, watch};
use tokio_util::sync::CancellationToken;

use self::base::Base;
use self::changes::TrialRun;
use self::cluster_link::ClusterLink;
use self::consul::ConsulWatches;
use self::current_runs::CurrentRuns;
use self::delegated_runs::PendingAdoption;
use self::event_loop::{Queues, Signals};
use self::execution::RunServices;
use self::interrupted::FormerRuns;
use self::leading::LeadershipState;
use self::publish::Published;
use self::records::Recording;
use self::requested_runs::RequestedRuns;
use self::roster::Recovered;
use self::run_end::EndedRun;
use self::services::Services;
use self::shutdown::ShutdownState;
use self::start::watches;
pub use self::start::{Seeds, StartError};
use self::writer::{WriteReply, Writer};
use super::access::Authorizer;
use super::handle::Handle;
use super::notices;
use super::request::ReloadReport;
use super::settings::{Mode, Reload, Reloaded, Settings};
use super::watchdog::Watchdog;
use crate::peer::api_request::Forwarded;
use crate::peer::at_rest::Unreadable;
use crate::peer::gossip::command::ProposeError;
use crate::roster::Roster;
use crate::run::runner::{RunOutcome, Runner};
use crate::run::state::RunCredentials;
use crate::run::state::service::ClusterState;
use crate::task::{self, Assigner, RunId, Tasks};

/// Requests of the API that wait for the agent.
const REQUEST_QUEUE: usize = 256;

/// A running agent.
#[derive(Debug)]
pub struct Agent {
    /// For the API.
    pub handle: Handle,
    /// Requests that other agents forwarded, for the module `http` to answer.
    pub forwarded: mpsc::Receiver<Forwarded>,
    /// Answers runs about their Terraform state. The address of its listener goes to `state_listener_addr`.
    pub state: Arc<ClusterState>,
    /// The credentials of the runs that may ask.
    pub credentials: RunCredentials,
    /// The address of the listener for runs, when it is ready. Runs whose state the cluster keeps wait for it.
    pub state_listener_addr: watch::Sender<Option<SocketAddr>>,
    /// Checks whether the agent works.
    pub watchdog: Watchdog,
    /// Send to read the configuration files again (SIGHUP).
    pub reload: mpsc::Sender<()>,
    /// Cancel it to stop cleanly.
    pub shutdown: CancellationToken,
    /// Ends with the agent: `Err` when it had to stop by itself.
    pub done: tokio::task::JoinHandle<Result<(), String>>,
}

impl Agent {
    /// Starts all parts. `seed` is the only randomness of the core.
    pub async fn start(settings: Settings, seed: Seeds) -> Result<Self, StartError> {
        let (base, from_base) = Base::start(&settings, &seed).await?;
        let published = Published::new(&settings, &base);
        let senders = notices::senders(&settings).map_err(|(name, why)| StartError::Notify { name, why })?;
        let services = Services::start(&settings, &base, &published);
        let (execution, from_execution) =
            RunServices::start(&settings, &seed, &base, &published, &services, from_base.runs)?;
        let (consul, consul_queue) = watches(settings.tasks.consul.as_ref(), &seed).await?;
        let (reload, hang_up) = mpsc::channel(1);
        let (requests, request_queue) = mpsc::channel(REQUEST_QUEUE);
        let (finished, finished_queue) = mpsc::unbounded_channel();
        let (internal, internal_queue) = mpsc::unbounded_channel();
        let shutdown = CancellationToken::new();
        let queues = Queues {
            notices: from_base.notices,
            requests: request_queue,
            finished: finished_queue,
            internal: internal_queue,
            signals: Signals { hang_up, shutdown: shutdown.clone() },
            failed: from_base.failed,
            guardian: from_execution.guardian,
            death_notice: from_base.death_notice,
            consul: consul_queue,
            delegation: from_execution.delegation,
        };
        let watchdog = Watchdog { replica: base.replica.clone(), requests: requests.clone() };
        let (state, credentials) = (services.state_service.clone(), services.credentials.clone());
        let resources = LoopResources { authorizer: services.authorizer.clone(), consul, finished, internal };
        let handle = services.handle(&settings, &base, &published, from_execution.log_reader, requests, senders);
        let agent = assemble(settings, &seed, base, published, execution, resources);
        Ok(Self {
            handle,
            forwarded: from_base.forwarded,
            state,
            credentials,
            state_listener_addr: from_execution.state_listener_addr,
            watchdog,
            reload,
            shutdown,
            done: tokio::spawn(agent.run(queues)),
        })
    }
}

/// Results of the loop's own background tasks.
#[derive(Debug)]
enum Internal {
    /// The data that a new leader has read.
    Recovered(Box<Recovered>),
    /// There is no key for a part of that data.
    Unreadable(Epoch, Unreadable),
    /// A trial run has ended.
    Tried(Box<TrialRun>),
    /// The outcome of a change, and the caller that waits for it.
    Written(WriteReply, Result<(), ProposeError>),
    /// Whether the history of this task was stored.
    Kept(String, bool),
    /// The end of a run is stored on a majority, or will not be.
    RunEnded(Box<EndedRun>),
    /// A run of a former leader now belongs to this leader, or will not.
    Adopted(PendingAdoption),
    /// Each task has run once, or one has failed.
    Sequence(Result<(), String>),
    /// The configuration files were read again.
    Reloaded(Result<Reloaded, String>, Option<oneshot::Sender<Result<ReloadReport, String>>>),
}

/// The settings that the loop uses. They never change.
struct LoopSettings {
    me: MemberId,
    mode: Mode,
    /// There are, or may be, other agents.
    clustered: bool,
    /// This agent votes and never leads. It has no tasks, so it has nothing to compare with the leader's files.
    is_witness: bool,
    /// For the names of traces.
    cluster_name: String,
    /// The address from which the guardian sends, if this agent is bound to one.
    from: Option<IpAddr>,
    /// Reads the configuration files again, if there are any.
    reload: Option<Arc<dyn Reload>>,
}

/// The state of a running agent. Only its event loop has it.
struct Loop {
    settings: LoopSettings,
    cluster: ClusterLink,
    leadership: LeadershipState,
    shutdown: ShutdownState,
    /// Decides when tasks run.
    tasks: Tasks,
    sources: TaskSources,
    runs: Runs,
    recording: Recording,
    published: Published,
    /// Gets the results of the loop's own background tasks.
    internal: mpsc::UnboundedSender<Internal>,
}

/// Where the definitions of the tasks and their data come from.
struct TaskSources {
    /// Which tasks exist.
    roster: Roster,
    /// `None`: no Consul is configured.
    consul: Option<ConsulWatches>,
}

/// The runs that the loop follows: its own, those of former leaders, and those that callers have requested.
struct Runs {
    /// Executes runs.
    runner: Arc<Runner>,
    current: CurrentRuns,
    former: FormerRuns,
    requested: RequestedRuns,
}

/// The services and channels that the loop takes over at its start.
struct LoopResources {
    authorizer: Arc<Authorizer>,
    consul: Option<ConsulWatches>,
    finished: mpsc::UnboundedSender<(RunId, RunOutcome)>,
    internal: mpsc::UnboundedSender<Internal>,
}

/// The tasks of the configuration, before this agent leads.
fn tasks(settings: &Settings, seed: &Seeds, is_shared: bool) -> Tasks {
    let numbers =
        task::Settings { max_parallel: settings.tasks.max_parallel, take_over_all: settings.tasks.take_over_all };
    let mut tasks = Tasks::new(settings.tasks.specs.clone(), numbers, seed.tasks);
    if is_shared {
        tasks.delegate_with(Assigner::new(settings.id.clone(), settings.runs.executor.clone()));
    }
    tasks
}

/// The loop, before any run.
fn assemble(
    settings: Settings,
    seed: &Seeds,
    base: Base,
    published: Published,
    execution: RunServices,
    resources: LoopResources,
) -> Loop {
    let tasks = tasks(&settings, seed, execution.is_shared);
    let fixed = LoopSettings {
        me: settings.id,
        mode: settings.mode,
        clustered: settings.network.is_some(),
        is_witness: settings.cluster.role == AgentRole::Witness,
        cluster_name: settings.cluster.name,
        from: Some(base.bound.ip()).filter(|ip| !ip.is_unspecified()),
        reload: settings.tasks.reload,
    };
    if fixed.mode == Mode::Daemon {
        let (runner, tasks) = (execution.runner.clone(), settings.tasks.specs.clone());
        tokio::spawn(async move { runner.report_unsaved_states(tasks).await });
    }
    Loop {
        settings: fixed,
        leadership: LeadershipState::new(base.lease.clone(), base.metrics.clone(), base.began),
        shutdown: ShutdownState::default(),
        tasks,
        sources: TaskSources { roster: Roster::new(settings.tasks.specs, BTreeMap::new()), consul: resources.consul },
        runs: Runs {
            runner: execution.runner,
            current: CurrentRuns::new(resources.finished, execution.executor),
            former: FormerRuns::default(),
            requested: RequestedRuns::default(),
        },
        recording: Recording::new(Writer::new(base.replica.clone(), resources.internal.clone())),
        cluster: ClusterLink::new(base, resources.authorizer),
        published,
        internal: resources.internal,
    }
}
