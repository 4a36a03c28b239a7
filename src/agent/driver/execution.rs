//! The parts with which an agent executes runs: the runner, both sides of delegation, and the storage of logs.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use quorate_proto::identity::AgentRole;
use tokio::sync::{mpsc, watch};

use super::base::Base;
use super::publish::Published;
use super::services::Services;
use super::start::{Seeds, StartError};
use crate::agent::settings::{Mode, Settings};
use crate::cluster::settings::LeadershipMode;
use crate::delegation::DelegationTiming;
use crate::guardian::{self, Guardian};
use crate::peer::api_request::Forwarded;
use crate::run::delegation::{self, DelegatedLeases, DelegationEvent, Executor};
use crate::run::logs::{self, LogWriter};
use crate::run::plans::Plans;
use crate::run::runner::{
    Authority, Environment, Exits, Interruptions, Observers, Processes, ProgressTable, Runner, SecretsByRun,
    StateAccess, TerraformTools,
};
use crate::run::traces::Traces;
use crate::task::spec::Executors;

/// See the module.
pub(super) struct RunServices {
    pub(super) runner: Arc<Runner>,
    pub(super) executor: Arc<Executor>,
    /// Members execute runs, and this agent is one of them.
    pub(super) is_shared: bool,
}

/// The channels from these parts, and the data that other parts need.
pub(super) struct RunChannels {
    pub(super) guardian: mpsc::Receiver<guardian::Notice>,
    pub(super) delegation: mpsc::UnboundedReceiver<DelegationEvent>,
    pub(super) log_reader: logs::LogReader,
    /// The address of the listener for runs, when it is ready.
    pub(super) state_listener_addr: watch::Sender<Option<SocketAddr>>,
}

impl RunServices {
    /// `runs`: the requests of other members about runs.
    pub(super) fn start(
        settings: &Settings,
        seed: &Seeds,
        base: &Base,
        published: &Published,
        services: &Services,
        runs: mpsc::Receiver<Forwarded>,
    ) -> Result<(Self, RunChannels), StartError> {
        let (guardian, guardian_notices) = match settings.cluster.role {
            AgentRole::Agent => Guardian::start(&settings.runs.exe)
                .map_err(|source| StartError::Guardian { exe: settings.runs.exe.clone(), source })?,
            AgentRole::Witness => Guardian::none(),
        };
        let name = &settings.cluster.name;
        let traces = Traces::start(settings.reporting.telemetry.as_ref(), &settings.id, name, base.metrics.clone());
        let traces = traces.map_err(StartError::Telemetry)?;
        // Without replicated registers, logs stay on the agent that ran the task. An agent that ends with its runs
        // stores none.
        let keeps_logs = settings.mode == Mode::Daemon && settings.cluster.mode == LeadershipMode::Quorum;
        let kept_by = keeps_logs.then(|| base.replica.clone());
        let logs = LogWriter::start(settings.runs.logs, kept_by, base.lease.subscribe(), published.tasks.subscribe());
        let log_reader = logs::LogReader::new(logs.clone(), base.replica.clone());
        let timing = DelegationTiming::of(&settings.cluster.timing.lease);
        let (plans, progress) = (Arc::<Plans>::default(), Arc::<ProgressTable>::default());
        let (events, delegation) = mpsc::unbounded_channel();
        let leader = Arc::new(delegation::Leader::new(delegation::Dependencies {
            me: settings.id.clone(),
            lease: base.lease.subscribe(),
            views: base.views.clone(),
            control: base.control.clone(),
            replica: base.replica.clone(),
            timing,
            observers: delegation::Observers {
                logs: logs.clone(),
                progress: progress.clone(),
                metrics: base.metrics.clone(),
            },
            plans: plans.clone(),
            events,
        }));
        let (views, control) = (base.views.clone(), base.control.clone());
        let leases =
            Arc::new(DelegatedLeases::new(settings.id.clone(), seed.boot, timing, views, control, leader.clone()));
        let (state_listener_addr, address) = watch::channel(None);
        let runner = Arc::new(Runner {
            me: settings.id.clone(),
            processes: Processes { guardian, exits: Exits::default(), interruptions: Interruptions::default() },
            authority: Authority {
                own: base.lease.subscribe(),
                lent: leases.clone(),
                start_margin: settings.cluster.timing.lease.start_margin,
            },
            replica: base.replica.clone(),
            environment: Environment {
                own: settings.runs.environment.inherited.clone(),
                own_secrets: settings.runs.environment.own_secrets.clone(),
                run_env: settings.runs.environment.run_env.clone(),
                fill_in: settings.runs.environment.secrets.clone(),
                known: SecretsByRun::default(),
            },
            terraform: TerraformTools::new(settings.runs.terraform.clone()),
            observers: Observers { metrics: base.metrics.clone(), logs, progress, traces },
            state: state_of_runs(settings, services, address),
            plans,
            leader: leader.clone(),
        });
        let executor = Arc::new(Executor {
            leases,
            runner: runner.clone(),
            own: settings.runs.executor.clone(),
            working_dir: settings.runs.working_dir.clone(),
            stopping: AtomicBool::new(false),
        });
        let is_shared = settings.runs.executors == Executors::Members && settings.cluster.role != AgentRole::Witness;
        delegation::start(is_shared, &executor, &leader, runs);
        let execution = Self { runner, executor, is_shared };
        Ok((execution, RunChannels { guardian: guardian_notices, delegation, log_reader, state_listener_addr }))
    }
}

fn state_of_runs(
    settings: &Settings,
    services: &Services,
    address: watch::Receiver<Option<SocketAddr>>,
) -> StateAccess {
    StateAccess {
        kept: settings.network.is_some() && settings.cluster.mode == LeadershipMode::Quorum,
        clustered: settings.network.is_some(),
        credentials: services.credentials.clone(),
        address,
        service: services.state_service.clone(),
        consul: settings.runs.consul_backend.clone(),
    }
}
