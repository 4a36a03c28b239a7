//! Run execution: the runner, the executor for delegated runs, and log storage. These components handle the
//! coordinator's run-related outputs.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::os::unix::ffi::OsStringExt as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use quorate_base::runtime;
use quorate_cluster::RunSuccess;
use quorate_cluster::settings::LeadershipMode;
use quorate_core::coordinator::{EventReplay, LogAction, Output, PendingWork, RunReport};
use quorate_core::definition::spec::Executors;
use quorate_core::delegation::DelegationTiming;
use quorate_core::task::RunId;
use quorate_guardian::{Datagram, Guardian, GuardianEvent, OnSuccess, successes};
use quorate_peer::api_request::ForwardedRequest;
use quorate_proto::identity::AgentRole;
use quorate_run::delegation::{self, DelegatedLeases, Executor, LeaderCall, Transport};
use quorate_run::logs::{self, LogWriter};
use quorate_run::revisions::{ConfigOnDisk, LocalModuleReader, RevisionFileLoader};
use quorate_run::runner::{
    Environment, Processes, ProgressTable, RunAuthority, RunOutcome, RunRevisions, Runner, StateAccess, TerraformTools,
};
use quorate_run::traces::{Span, Traces};
use quorate_terraform::revision::LocalModules;
use tokio::sync::{mpsc, watch};
use tracing::{error, warn};

use super::peer_handle::PeerHandle;
use super::publish::Publisher;
use super::revisions::Revisions;
use super::services::Services;
use super::start::{Seeds, StartError};
use crate::settings::{Mode, Settings};

/// The components that execute runs and store their logs.
pub(super) struct Execution {
    pub(super) runner: Arc<Runner>,
    executor: Arc<Executor>,
    pub(super) transport: Transport,
    pub(super) revisions: Revisions,
    /// The spans of runs whose result is being stored.
    result_spans: BTreeMap<RunId, Span>,
    data_dir: PathBuf,
    /// Whether delegation is enabled and this agent is an executor.
    pub(super) delegation_enabled: bool,
}

/// Channels and handles that the execution components expose to the rest of the agent.
pub(super) struct RunChannels {
    pub(super) guardian: mpsc::Receiver<GuardianEvent>,
    pub(super) successes: mpsc::UnboundedReceiver<RunSuccess>,
    pub(super) calls: mpsc::UnboundedReceiver<LeaderCall>,
    pub(super) log_reader: logs::LogReader,
    /// The address of the Terraform state listener, once it is ready.
    pub(super) state_listener_addr: watch::Sender<Option<SocketAddr>>,
    /// The Terraform state listener's socket.
    pub(super) state_socket: Option<TcpListener>,
}

impl Execution {
    /// Starts the execution components. The channel delivers run-related requests from other members.
    pub(super) fn start(
        settings: &Settings,
        seeds: &Seeds,
        peer: &PeerHandle,
        publisher: &Publisher,
        services: &Services,
        run_requests: mpsc::Receiver<ForwardedRequest>,
    ) -> Result<(Self, RunChannels), StartError> {
        // If this fails, the listener retries and reports the error.
        let is_agent = settings.cluster.role == AgentRole::Agent;
        let state_socket = is_agent.then(|| TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).ok()).flatten();
        let data_dir = settings.storage.data_dir.clone();
        let successes = successes::follow(&data_dir);
        let (guardian, guardian_events) = match settings.cluster.role {
            AgentRole::Agent => Guardian::start_recorded(&settings.runs.exe, &data_dir, state_socket.as_ref())
                .map_err(|source| StartError::Guardian { exe: settings.runs.exe.clone(), source })?,
            AgentRole::Witness => Guardian::none(),
        };
        let name = &settings.cluster.name;
        let traces = Traces::start(settings.reporting.telemetry.as_ref(), &settings.id, name, peer.metrics.clone());
        let traces = traces.map_err(StartError::Telemetry)?;
        // Without replicated registers, logs stay on the agent that ran the task. One-shot modes store no logs.
        let stores_logs = settings.mode == Mode::Daemon && settings.cluster.mode == LeadershipMode::Quorum;
        let log_replica = stores_logs.then(|| peer.replica.clone());
        let logs =
            LogWriter::start(settings.runs.logs, log_replica, peer.lease.subscribe(), publisher.tasks.subscribe());
        let log_reader = logs::LogReader::new(logs.clone(), peer.replica.committed());
        let timing = DelegationTiming::from_lease_timing(&settings.cluster.timing.lease);
        let progress = Arc::<ProgressTable>::default();
        let (coordinator, calls) = mpsc::unbounded_channel();
        let (views, control) = (peer.views.clone(), peer.control.clone());
        let transport = Transport { me: settings.id.clone(), views, control, coordinator };
        let leases = Arc::new(DelegatedLeases::new(seeds.boot, timing, transport.clone()));
        let (state_listener_addr, address) = watch::channel(None);
        let variable_files = settings.tasks.reload.as_ref().map_or_default(|files| files.variable_files());
        let sources = LocalModules::new(&data_dir, &settings.runs.working_dir, variable_files);
        let config = settings.tasks.reload.clone().map(|files| files as Arc<dyn ConfigOnDisk>);
        let module_reader = Arc::new(LocalModuleReader::new(sources, config));
        let file_loader =
            Arc::new(RevisionFileLoader::new(module_reader.clone(), peer.replica.clone(), transport.clone()));
        let runner = Arc::new(Runner {
            me: settings.id.clone(),
            working_dir: settings.runs.working_dir.clone(),
            processes: Processes::new(guardian),
            authority: RunAuthority {
                leader_lease: peer.lease.subscribe(),
                delegated_leases: leases.clone(),
                start_margin: settings.cluster.timing.lease.start_margin,
            },
            environment: Environment {
                agent_env: settings.runs.environment.inherited.clone(),
                agent_secrets: settings.runs.environment.agent_secrets.clone(),
                secret_variables: quorate_run::runner::SecretVariables::new(
                    &settings.runs.environment.inherited,
                    settings.runs.environment.secret_variables.clone(),
                ),
                run_env: settings.runs.environment.run_env.clone(),
                resolver: settings.runs.environment.secrets.clone(),
            },
            terraform: TerraformTools::new(
                settings.runs.terraform.clone(),
                // Several agents on one machine may share a `working_dir`.
                settings.runs.working_dir.join(format!(".standby-{}", settings.id)),
                RunRevisions::new(module_reader.clone(), leases.clone(), peer.replica.clone()),
            ),
            metrics: peer.metrics.clone(),
            logs,
            progress,
            traces,
            state: build_state_access(settings, services, address),
            consul: std::sync::OnceLock::new(),
        });
        if settings.mode == crate::settings::Mode::Daemon {
            runtime::spawn(quorate_run::runner::prune_providers(Arc::downgrade(&runner)));
            runtime::spawn(quorate_run::runner::restrict_existing_files(Arc::downgrade(&runner)));
        }
        let revisions =
            Revisions::new(file_loader, peer.replica.clone(), runner.clone(), services.health_report.clone());
        let executor = Arc::new(Executor {
            leases,
            runner: runner.clone(),
            module_reader: module_reader.clone(),
            settings: settings.runs.executor.clone(),
            working_dir: settings.runs.working_dir.clone(),
            stopping: AtomicBool::new(false),
        });
        let delegation_enabled =
            settings.runs.executors == Executors::Members && settings.cluster.role != AgentRole::Witness;
        delegation::start(delegation_enabled, &executor, module_reader, run_requests);
        let execution = Self {
            runner,
            executor,
            transport,
            revisions,
            result_spans: BTreeMap::new(),
            data_dir,
            delegation_enabled,
        };
        Ok((
            execution,
            RunChannels { guardian: guardian_events, successes, calls, log_reader, state_listener_addr, state_socket },
        ))
    }

    /// Gives the guardian the datagrams to send and the file to write if a run succeeds and this agent cannot store the
    /// result.
    pub(super) fn prepare_successes(&self, runs: impl Iterator<Item = (RunSuccess, Vec<Datagram>)>) {
        let to_instruction = |(success, datagrams): (RunSuccess, _)| {
            let file = successes::marker_path(&self.data_dir, success).into_os_string().into_vec();
            (success.run, OnSuccess { run: success.run.into_bytes(), datagrams, file })
        };
        let (ids, instructions) = runs.map(to_instruction).unzip();
        self.runner.processes.guardian.on_success(instructions);
        self.runner.processes.prepared_successes.send_replace(ids);
    }

    /// Returns the pending work that delays a leadership transfer or shutdown.
    pub(super) fn pending_work(&self) -> PendingWork {
        let has_unreplicated_logs = !self.runner.logs.is_flushed();
        let has_undelivered_states = self.runner.processes.exits.is_delivering(|_| true);
        PendingWork {
            has_unreplicated_logs,
            has_delegated_runs: !self.executor.leases.is_idle(),
            has_undelivered_states,
        }
    }

    /// Returns a reason not to start the task if this agent is still running it for a previous leader.
    pub(super) fn delegated_run_conflict(&self, task: &str) -> Option<String> {
        let run = self.executor.leases.run_for_task(task)?;
        Some(format!("run {run} of the task, which a previous leader delegated to this agent, is still in progress"))
    }

    /// Records that a local attempt finished. Its result is stored next.
    pub(super) fn record_finished(&mut self, run: RunId, outcome: &RunOutcome) {
        self.runner.processes.interruptions.remove(run);
        if outcome.end.is_some() {
            self.result_spans.insert(run, self.runner.traces.span(run, "event"));
        }
    }

    /// Executes a coordinator output that concerns runs, run logs or traces.
    pub(super) fn execute(&mut self, output: Output) {
        let (runner, logs) = (&self.runner, &self.runner.logs);
        match output {
            Output::Cancel { task, run, reason, grace } => runner.cancel(&task, run, &reason, grace),
            Output::StopRuns { epoch, reason } => {
                runner.processes.guardian.stop_all_except(self.executor.leases.keys(), epoch, &reason, None);
                runner.processes.exits.update(|exits| exits.detach(|run| !self.executor.leases.contains(run)));
            }
            Output::StopExecuting(reason) => self.executor.stop(&reason),
            Output::Delegated { task, run, is_adopted } => {
                logs.begin_as_leader(&task, run, is_adopted);
                if !is_adopted {
                    runner.metrics.run_started(&task);
                }
            }
            Output::Log(run, text) => {
                // If this agent was executing the run before it became the leader, its log already has the text.
                if let Some(live_log) = logs.get(run).filter(|_| !self.executor.leases.contains(run)) {
                    live_log.push(&text);
                }
            }
            Output::RunEnded(report) => self.report_end(&report),
            Output::RunFound { task, run, agent, epoch } => {
                runner.traces.record_interrupted(&task, run, &agent, epoch);
            }
            Output::CloseLog { epoch, task, run, line } => logs.close_interrupted(epoch, &task, run, &line),
            Output::DeleteLogs(epoch, task) => logs.delete_task_logs(epoch, &task),
            Output::PrepareDisabled(tasks) => {
                let runner = runner.clone();
                runtime::spawn(async move { runner.prepare_disabled(tasks).await });
            }
            // The loop executes the others.
            _ => {}
        }
    }

    fn report_end(&mut self, report: &RunReport) {
        let (run, runner) = (report.run, &self.runner);
        match self.result_spans.remove(&run) {
            Some(span) => span.end(None),
            None => runner.progress.record_progress(&report.task, None),
        }
        if let Some(receipt) = report.receipt {
            runner.processes.exits.update(|exits| exits.end(run, report.attempt, receipt));
        }
        runner.report_end(&report.task, run, report.started_at, &report.outcome);
        match report.log {
            LogAction::Store { epoch, is_last_attempt } => runner.logs.queue_write(run, epoch, is_last_attempt),
            LogAction::StoreRepeat(epoch) => runner.logs.finish_repeat(run, epoch),
            LogAction::Continue => {}
            LogAction::Close if self.executor.leases.contains(run) => runner.logs.release_as_leader(run),
            LogAction::Close => runner.logs.close(run),
            LogAction::Discard => runner.logs.discard(run),
        }
    }

    /// Starts a leadership term. `is_open` reports whether the coordinator tracks a run.
    pub(super) fn start_term(&self, recap: &EventReplay, is_open: impl Fn(RunId) -> bool) {
        let finished_runs =
            recap.end_events.iter().filter_map(|end| Some((end.task.clone(), end.result()?.id))).collect();
        self.runner
            .logs
            .handle_failover(recap.epoch, finished_runs, |run| is_open(run) || self.executor.leases.contains(run));
    }

    /// See [`Runner::close`].
    pub(super) fn close_runs(&self, is_open: impl Fn(RunId) -> bool) {
        self.runner.close(|run| is_open(run) || self.executor.leases.contains(run));
    }

    /// Kills the processes of the lost guardian, which this agent has inherited as a subreaper. Returns whether none is
    /// left.
    pub(super) async fn kill_orphans(&mut self) -> bool {
        let guardian = self.runner.processes.guardian.clone();
        let sweep_result =
            runtime::spawn_blocking(move || guardian.sweep_orphans().map_err(|error| error.to_string())).await;
        match &sweep_result {
            Ok(0) => {}
            Ok(killed) => warn!(killed, "terminated the lost guardian's runs"),
            Err(error) => error!(%error, "failed to terminate the lost guardian's runs"),
        }
        sweep_result.is_ok()
    }
}

/// Whether the cluster stores Terraform state when no backend is configured.
pub(super) fn stores_states(settings: &Settings) -> bool {
    settings.network.is_some() && settings.cluster.mode == LeadershipMode::Quorum
}

fn build_state_access(
    settings: &Settings,
    services: &Services,
    address: watch::Receiver<Option<SocketAddr>>,
) -> StateAccess {
    StateAccess {
        is_cluster_stored: stores_states(settings),
        is_clustered: settings.network.is_some(),
        credentials: services.credentials.clone(),
        address,
        service: services.state_service.clone(),
        consul: settings.runs.consul_backend.clone(),
        secrets: settings.runs.environment.secrets.clone(),
    }
}
