//! The agent's event loop. It passes each input to the [`Coordinator`] and executes its outputs in order, making no
//! decisions itself.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use quorate_base::clock;
use quorate_base::runtime;
use quorate_cluster::member::MemberState;
use quorate_cluster::view::MemberView;
use quorate_cluster::{Event, RunSuccess};
use quorate_core::coordinator::{
    self, CallId, ClusterCommand, Coordinator, Output, RecoverError, RecoveredData, ReloadedFiles, Request, Time,
};
use quorate_core::delegation::calls::{Call, Reply, RunEnd};
use quorate_core::health::{ConfigReport, FailedReload};
use quorate_core::registry::{DefinitionDiff, ModuleScans};
use quorate_core::task::{MemberInput, RunId, TaskName};
use quorate_guardian::{Datagram, GuardianEvent, OnDeath};
use quorate_peer::gossip::PeerEvent;
use quorate_peer::gossip::command::{Command, ProposeError};
use quorate_peer::gossip::death_notification::{Datagrams, DeathNotification};
use quorate_peer::gossip_keys;
use quorate_peer::persist::ADDRESS_BOOK_PERIOD;
use quorate_peer::replica::reencrypt_until_done;
use quorate_proto::{Epoch, MemberId};
use quorate_run::delegation::LeaderCall;
use quorate_run::runner::RunOutcome;
use quorate_source::{Update, members};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::MissedTickBehavior;
use tokio_util::sync::CancellationToken;
use tracing::{error, info, warn};

use super::FatalError;
use super::execution::Execution;
use super::files::{self, Files, ReloadReply};
use super::lease::LeasePublisher;
use super::peer_handle::PeerHandle;
use super::probes::Probes;
use super::publish::Publisher;
use super::requests::{self, Callers};
use super::sources::Sources;
use super::{Seeds, coordinator_settings, last_known, with_providers};
use crate::access::Authorizer;
use crate::event_log;
use crate::event_stream::ClusterEvent;
use crate::request::{Message, ReloadReport};
use crate::settings::{Mode, ReloadedConfig, Settings};

/// Interval at which a follower compares its configuration files with the leader's.
const CONFIG_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Interval for checking whether a source has recovered. Responses and errors are handled immediately.
const SOURCE_HEALTH_INTERVAL: Duration = Duration::from_secs(1);
/// Interval at which the progress of current runs is published.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);
/// Longest sleep of the loop.
const MAX_SLEEP: Duration = Duration::from_mins(1);
/// How long the gossip thread keeps running to retransmit its final messages.
const GOSSIP_LINGER: Duration = Duration::from_millis(250);

/// The inputs of the loop.
pub(super) struct Queues {
    pub(super) peer_events: mpsc::UnboundedReceiver<PeerEvent>,
    pub(super) requests: mpsc::Receiver<Message>,
    pub(super) calls: mpsc::UnboundedReceiver<LeaderCall>,
    pub(super) reload_signal: mpsc::Receiver<()>,
    pub(super) shutdown: CancellationToken,
    pub(super) store_failures: mpsc::UnboundedReceiver<String>,
    pub(super) guardian: mpsc::Receiver<GuardianEvent>,
    /// Successful runs recorded by the guardians of previous agent processes.
    pub(super) successes: mpsc::UnboundedReceiver<RunSuccess>,
    pub(super) death_notification: watch::Receiver<DeathNotification>,
    pub(super) updates: mpsc::UnboundedReceiver<Update>,
    pub(super) probes: Probes,
}

/// The result of background work started by the loop.
#[derive(Debug)]
enum Completion {
    Recovered(Epoch, Result<Box<RecoveredData>, RecoverError>),
    StatesRead(Epoch, coordinator::StateReadResult),
    StateChecked { task: TaskName, may_have_resources: bool },
    Written(Epoch, Result<(), ProposeError>),
    RunEnded(RunId, Box<RunOutcome>),
    NotAssigned { run: RunId, attempt: u32, reason: String },
    CancelUnanswered(RunId),
    CallerDisconnected(CallId),
    Reloaded(Result<Box<(ReloadedConfig, ModuleScans)>, String>, ReloadReply),
}

/// Why the loop exits.
enum ExitReason {
    /// The agent announced that it is leaving.
    Left,
    Failed(String),
    /// Runs are no longer supervised, so this agent must terminate them.
    GuardianLost(String),
}

/// Passes each input to the coordinator, and executes its outputs.
pub(super) struct EventLoop {
    local_id: MemberId,
    settings: coordinator::Settings,
    cluster_name: String,
    coordinator: Coordinator,
    peer: PeerHandle,
    lease: LeasePublisher,
    authorizer: Arc<Authorizer>,
    execution: Execution,
    sources: Sources,
    files: Files,
    /// The epoch of the leader that receives this agent's configuration reports, and whether this agent has its data.
    report_epoch: Option<(Epoch, bool)>,
    publisher: Publisher,
    callers: Callers,
    /// Reply channels for pending calls from runs.
    pending_calls: BTreeMap<CallId, oneshot::Sender<Reply>>,
    completion_tx: mpsc::UnboundedSender<Completion>,
    completion_rx: mpsc::UnboundedReceiver<Completion>,
    /// The plans of `-inspect`, for [`super::Agent::plans`].
    plans: watch::Sender<Vec<(TaskName, String)>>,
    /// The member list last passed to the tasks.
    members: Vec<MemberInput>,
    /// The addresses of the other agents, as they were last stored.
    address_book: Vec<(MemberId, SocketAddr)>,
    /// The registry version that was last searched for secret variables.
    scanned_registry: Option<u64>,
}

fn time() -> Time {
    Time { now: clock::now(), wall: clock::wall(), zone: clock::zone() }
}

fn to_guardian_datagrams(packets: Datagrams) -> Vec<Datagram> {
    packets.into_iter().map(|(to, bytes)| Datagram { to, bytes }).collect()
}

impl EventLoop {
    pub(super) fn new(
        agent_settings: Settings,
        seeds: &Seeds,
        peer: PeerHandle,
        authorizer: Arc<Authorizer>,
        execution: Execution,
        sources: Sources,
        publisher: Publisher,
    ) -> Self {
        let settings = coordinator_settings(&agent_settings, execution.delegation_enabled);
        let view = peer.views.borrow().clone();
        let (completion_tx, completion_rx) = mpsc::unbounded_channel();
        let mut coordinator = Coordinator::new(settings.clone(), agent_settings.tasks.specs, view, seeds.tasks, time());
        coordinator.set_rollout_blocks(agent_settings.tasks.blocks);
        let mut this = Self {
            coordinator,
            files: Files::new(agent_settings.tasks.reload, &peer, &execution, settings.is_witness),
            report_epoch: None,
            lease: LeasePublisher::new(&peer, &execution),
            local_id: agent_settings.id,
            settings,
            cluster_name: agent_settings.cluster.name,
            peer,
            authorizer,
            execution,
            sources,
            publisher,
            callers: Callers::default(),
            pending_calls: BTreeMap::new(),
            completion_tx,
            completion_rx,
            plans: watch::Sender::default(),
            members: Vec::new(),
            address_book: Vec::new(),
            scanned_registry: None,
        };
        // The API may serve requests before the loop runs, and an empty list of health checks would report ready.
        this.publish();
        this
    }

    pub(super) fn watch_plans(&self) -> watch::Receiver<Vec<(TaskName, String)>> {
        self.plans.subscribe()
    }

    pub(super) async fn run(mut self, mut queues: Queues) -> Result<(), FatalError> {
        let mut address_book_timer = tokio::time::interval(ADDRESS_BOOK_PERIOD);
        let mut config_timer = tokio::time::interval(CONFIG_CHECK_INTERVAL);
        let mut source_health_timer = tokio::time::interval(SOURCE_HEALTH_INTERVAL);
        source_health_timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut progress_timer = tokio::time::interval(PROGRESS_INTERVAL);
        progress_timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut pending_successes = self.execution.runner.processes.pending_successes.subscribe();
        self.handle_view(false);
        // Process these before any lease, which could immediately repeat their runs.
        while let Ok(success) = queues.successes.try_recv() {
            self.coordinator.handle_event(&Event::RunSucceeded(success), time());
        }
        let mut updates = Vec::new();
        let exit_reason = loop {
            if let Some(exit) = self.execute_outputs().await {
                break exit;
            }
            // Cluster events go first. After a slow step, the coordinator would otherwise reject requests and runs because
            // its lease seems to have expired.
            if let Ok(event) = queues.peer_events.try_recv() {
                match self.handle_peer_event(Some(event)) {
                    Some(exit) => break exit,
                    None => continue,
                }
            }
            let timeout = self
                .coordinator
                .poll_timeout()
                .map_or(MAX_SLEEP, |deadline| deadline.saturating_sub(clock::now().mono));
            tokio::select! {
                event = queues.peer_events.recv() => if let Some(exit) = self.handle_peer_event(event) { break exit },
                event = queues.guardian.recv() => if let Some(exit) = self.handle_guardian(event) { break exit },
                reason = queues.store_failures.recv() => {
                    break ExitReason::Failed(reason.unwrap_or_else(|| "the store thread exited unexpectedly".to_owned()));
                }
                Ok(()) = self.peer.views.changed() => self.handle_view(self.coordinator.leadership().epoch().is_some()),
                Some(completion) = self.completion_rx.recv() => self.handle_completion(completion),
                Some(success) = queues.successes.recv() => self.coordinator.handle_event(&Event::RunSucceeded(success), time()),
                Some(message) = queues.requests.recv() => self.handle_message(message),
                Some((call, reply)) = queues.calls.recv() => self.handle_call(call, reply),
                Some(result) = self.execution.revisions.read_results.recv() => {
                    self.execution.revisions.handle_read(result, &mut self.coordinator, time());
                }
                1.. = queues.updates.recv_many(&mut updates, usize::MAX) => self.handle_updates(std::mem::take(&mut updates)),
                Some(()) = queues.reload_signal.recv() => self.begin_reload(None),
                Ok(()) = queues.death_notification.changed() => {
                    let notification = queues.death_notification.borrow_and_update().clone();
                    self.prepare_death_notification(notification);
                }
                Ok(()) = pending_successes.changed() => {
                    let runs = pending_successes.borrow_and_update().clone();
                    self.send_command(Command::UnpersistedRuns(runs)).await;
                }
                () = queues.shutdown.cancelled(), if !self.coordinator.leadership().is_stopping() => self.coordinator.stop(time()),
                _ = address_book_timer.tick() => self.persist_addresses(),
                _ = config_timer.tick() => {
                    self.coordinator.retry_candidates(time());
                    self.files.check(&self.coordinator, false);
                    self.execution.revisions.refresh_health_report(&self.coordinator, false);
                    queues.probes.update_tasks(&self.coordinator);
                    if self.publisher.check_certificate() {
                        self.publish();
                    }
                }
                Ok(()) = queues.probes.findings.changed() => {
                    let findings = queues.probes.findings.borrow_and_update().clone();
                    self.coordinator.handle_outages(findings.outages(), time());
                    self.publisher.set_findings(findings);
                    self.publish();
                }
                Ok(()) = queues.probes.health_record.changed() => {
                    self.publisher.verdict.set_record(queues.probes.health_record.borrow_and_update().clone());
                    self.publish();
                }
                Some(reports) = queues.probes.eligibility_reports.recv() => self.coordinator.handle_eligibility_reports(&reports, time()),
                _ = source_health_timer.tick(), if self.sources.is_watching() => self.update_faults(),
                _ = progress_timer.tick(), if self.coordinator.has_runs() => {
                    if self.publisher.has_unpublished_progress(&self.execution.runner.progress) {
                        self.publish();
                    }
                }
                () = tokio::time::sleep(timeout.min(MAX_SLEEP)) => self.coordinator.handle_timeout(time()),
            }
        };
        Box::pin(self.end(exit_reason)).await
    }

    // Inputs.

    fn handle_peer_event(&mut self, peer_event: Option<PeerEvent>) -> Option<ExitReason> {
        match peer_event {
            None => return Some(ExitReason::Failed("the gossip thread exited unexpectedly".to_owned())),
            Some(PeerEvent::Left) => return Some(ExitReason::Left),
            Some(PeerEvent::SuccessMessages(runs)) => {
                self.execution.prepare_successes(
                    runs.into_iter().map(|(success, packets)| (success, to_guardian_datagrams(packets))),
                );
            }
            Some(PeerEvent::BecameLeader { lease, keyring, released, past_leaders }) => {
                event_log::log(&Event::LeaseGained(lease));
                // This must come before anything is read or written under this lease. If the register cannot be read,
                // that is logged, and the agent keeps the keys that it knows.
                if let Some(cluster_keyring) =
                    keyring.map_or(Some(None), |value| gossip_keys::decode_keyring(&value).map(Some))
                {
                    self.peer.replica.at_rest().update_keyring(cluster_keyring, true);
                }
                self.handle_view(true);
                self.coordinator.handle_lease(lease, released, past_leaders, time());
            }
            Some(PeerEvent::Event(event)) => {
                let was_transferring = self.coordinator.leadership().is_transferring();
                self.coordinator.handle_event(&event, time());
                let leadership = self.coordinator.leadership();
                match &event {
                    // The coordinator has logged why the successor waits.
                    Event::TransferLeadership { wait_for_runs: true, .. }
                        if was_transferring == leadership.is_transferring() => {}
                    // A single agent that stops has no successor, so do not log a warning.
                    Event::LeaderChanged { leader: None, .. }
                        if leadership.is_stopping() && !self.settings.clustered => {}
                    event => event_log::log(event),
                }
                if let Event::Fatal { text } = event {
                    return Some(ExitReason::Failed(text));
                }
                if event == Event::JoinAddressesAccepted {
                    self.peer.store.save_join_addresses(self.peer.join_addresses.clone());
                }
                if self.publisher.observe(&event) {
                    self.publish();
                }
            }
        }
        None
    }

    /// Applies a new view. The member list is expensive in a large cluster, so it is built only on the leader.
    fn handle_view(&mut self, is_leader: bool) {
        let view = self.peer.views.borrow_and_update().clone();
        let changed_members = is_leader.then(|| members::members(&view)).filter(|members| *members != self.members);
        let is_voter = view.members.iter().any(|member| member.voter && member.id == self.local_id);
        let report_epoch = view.leader.as_ref().filter(|_| is_voter).map(|_| (view.epoch, view.has_current_data()));
        if std::mem::replace(&mut self.report_epoch, report_epoch) != report_epoch {
            self.files.check(&self.coordinator, true);
        }
        self.coordinator.handle_view(view, changed_members.as_deref(), time());
        if let Some(members) = changed_members {
            self.members = members;
        }
        self.publish();
    }

    fn handle_guardian(&mut self, event: Option<GuardianEvent>) -> Option<ExitReason> {
        let processes = &self.execution.runner.processes;
        match event {
            None => return Some(ExitReason::Failed("the guardian exited".to_owned())),
            Some(GuardianEvent::Ready { cgroups }) => info!(cgroups, "guardian started"),
            Some(GuardianEvent::Lost { reason }) => {
                processes.handle_guardian_lost();
                return Some(ExitReason::GuardianLost(format!(
                    "the guardian exited ({reason}): runs can no longer be supervised"
                )));
            }
            Some(run_event) => {
                if let GuardianEvent::Output { run, .. } | GuardianEvent::Exited { run, .. } = &run_event {
                    processes.handle(&run.clone(), run_event);
                }
            }
        }
        None
    }

    fn handle_completion(&mut self, completion: Completion) {
        let coordinator = &mut self.coordinator;
        match completion {
            Completion::Recovered(epoch, recovered) => {
                coordinator.handle_recovered_data(epoch, recovered.map(|recovered| *recovered), time());
            }
            Completion::Written(epoch, outcome) => coordinator.handle_write_outcome(epoch, outcome, time()),
            Completion::RunEnded(run, outcome) => {
                self.execution.record_finished(run, &outcome);
                // Without a result, a process may still be alive. The loss of the guardian then stops this agent.
                if let RunOutcome { end: Some(end), result, .. } = *outcome {
                    coordinator.handle_run_ended(run, end, result, time());
                }
            }
            Completion::NotAssigned { run, attempt, reason } => {
                coordinator.handle_assign_failed(run, attempt, reason, time());
            }
            Completion::StatesRead(epoch, states) => coordinator.handle_states(epoch, &states, time()),
            Completion::StateChecked { task, may_have_resources } => {
                coordinator.handle_state_check(&task, may_have_resources, time());
            }
            Completion::CancelUnanswered(run) => coordinator.handle_cancel_unanswered(run, time()),
            Completion::CallerDisconnected(id) => coordinator.handle_caller_disconnected(id, time()),
            Completion::Reloaded(Ok(loaded), reply) => self.finish_reload(*loaded, reply),
            Completion::Reloaded(Err(message), reply) => {
                files::reject_reload(reply, message);
                self.publish_failed_reload();
            }
        }
    }

    fn handle_message(&mut self, message: Message) {
        match message {
            Message::Request(request, reply) if request.is_inspection() => {
                let (id, disconnected) = self.callers.add_cancelable(reply);
                self.spawn(async move { disconnected.await.then_some(Completion::CallerDisconnected(id)) });
                self.coordinator.handle_request(id, request, time());
            }
            Message::Request(request, reply) => {
                let id = self.callers.add(Box::new(|result| drop(reply.send(result))));
                self.coordinator.handle_request(id, request, time());
            }
            Message::Reload(reply) => self.begin_reload(Some(reply)),
            Message::ConfigDifferences(agent, mut differences) => {
                let task_registry = self.coordinator.registry();
                let is_in_files = |task: &str| task_registry.local_config().spec(task).is_some();
                differences.retain(|task, diff| match diff {
                    // A record may remain after its task is removed from every agent's configuration.
                    DefinitionDiff::MissingHere => task_registry.has(task) || is_in_files(task),
                    // The task's first record may not have reached the follower yet.
                    DefinitionDiff::OnlyHere => !(task_registry.has(task) && is_in_files(task)),
                    DefinitionDiff::Changed => true,
                });
                if self.coordinator.leadership().lease().is_some()
                    && self.publisher.record_differences(agent, differences)
                {
                    self.publish();
                }
            }
            Message::ShowPlan(task, reply) => {
                requests::show_plan(self.coordinator.snapshot(), &self.peer.replica, task, reply);
            }
            Message::ReadModule(revision, reply) => {
                requests::read_module(self.execution.revisions.file_loader.clone(), revision, reply);
            }
            Message::LastKnown(reply) => {
                let task_registry = (!self.settings.is_witness).then(|| self.coordinator.registry().clone());
                last_known::respond(&self.peer.replica, task_registry, self.publisher.history.freshness(), reply);
            }
            // The reply proves that the loop is responsive.
            Message::Ping(reply) => drop(reply.send(Ok(()))),
        }
    }

    fn handle_call(&mut self, call: Call, reply: oneshot::Sender<Reply>) {
        match &call {
            Call::ApprovedPlan { from, run } => {
                let approved = self.coordinator.approved_plan(from, *run);
                return requests::send_approved_plan(approved, &self.peer.replica, reply);
            }
            Call::Revision { .. } | Call::RevisionContent { .. } => {
                return self.execution.revisions.respond(&self.coordinator, &call, reply);
            }
            Call::Poll { runs, .. } => {
                for run in runs.iter().filter(|run| self.coordinator.is_run_open(run.run)) {
                    self.execution.runner.progress.record_progress(&run.task, run.progress.as_ref());
                }
            }
            _ => {}
        }
        let id = self.callers.next_id();
        self.pending_calls.insert(id, reply);
        self.coordinator.handle_call(id, call, time());
    }

    fn handle_updates(&mut self, updates: Vec<Update>) {
        let mut responses = Vec::new();
        for update in updates {
            // The other updates describe the responses that precede them.
            if !matches!(update, Update::Data { .. } | Update::Confirming(..)) {
                self.coordinator.handle_data(std::mem::take(&mut responses), time());
            }
            match update {
                // Stale update from a canceled watch. A new watch repeats the query.
                Update::Data { query, .. } if !self.sources.watches(&query) => {}
                Update::Data { query, data, info, received_at } => {
                    tracing::debug!(%query, took = ?received_at.elapsed(), "the tasks have new data from {}", query.source());
                    responses.push((query, data, info));
                }
                Update::Confirming(query, is_confirming) => self.coordinator.handle_confirming(&query, is_confirming),
                Update::Pods(source, endpoints) => self.coordinator.handle_pods(source, endpoints),
                Update::Refreshed { query, requested_at } => self.coordinator.handle_refreshed(&query, requested_at),
                Update::Health => self.update_faults(),
            }
        }
        self.coordinator.handle_data(responses, time());
    }

    fn update_faults(&mut self) {
        if let Some(faults) = self.sources.changed_faults() {
            self.coordinator.handle_faults(faults, time());
            self.publish();
        }
    }

    fn begin_reload(&self, reply: ReloadReply) {
        let load = self.files.load(&self.coordinator);
        self.spawn(async move { Some(Completion::Reloaded(load.await.map(Box::new), reply)) });
    }

    /// Passes a reloaded configuration to the coordinator and, unless that rejects it, to the other components. They all
    /// have it before the coordinator's outputs start a run.
    fn finish_reload(&mut self, (config, module_scans): (ReloadedConfig, ModuleScans), reply: ReloadReply) {
        let coordinator = &mut self.coordinator;
        let tools = &self.execution.runner.terraform;
        let terraform = tools.settings().with_new_providers(&config.terraform);
        let machine = with_providers(coordinator.registry().local_config().machine().clone(), &terraform);
        let needs_version = coordinator.unsupported_tasks(&config.tasks);
        let mut report = ReloadReport { needs_version, ..ReloadReport::default() };
        let files = ReloadedFiles { specs: config.tasks, module_scans, blocks: config.blocks, machine };
        let id = self.callers.next_id();
        let previous_version = coordinator.registry().version();
        coordinator.handle_request(id, Request::Reload(files.into()), time());
        let is_accepted = coordinator.registry().version() != previous_version;
        if is_accepted {
            report.needs_restart = config.commit.commit(&terraform, self.peer.keys.report());
            for setting in &report.needs_restart {
                warn!(setting, "configuration change needs a restart of the agent");
            }
            tools.set_settings(terraform);
            self.execution.runner.environment.secret_variables.add(config.secret_variables);
            self.sources.reload(&config.inventories, coordinator.new_queries());
            let blocks = coordinator.rollout_blocks().digests();
            self.publisher.config =
                ConfigReport { failed_reload: None, needs_restart: report.needs_restart.clone(), blocks }.into();
        }
        self.callers.insert(id, self.files.reload_responder(report, reply, coordinator));
        self.files.check(coordinator, false);
        self.execution.revisions.refresh_health_report(coordinator, true);
        if is_accepted { self.publish() } else { self.publish_failed_reload() }
    }

    fn publish_failed_reload(&mut self) {
        let failure = |check_command| FailedReload { at: clock::wall().as_second(), check_command };
        Arc::make_mut(&mut self.publisher.config).failed_reload = self.files.check_command().map(failure);
        self.publish();
    }

    // Outputs.

    /// Executes all pending coordinator outputs.
    async fn execute_outputs(&mut self) -> Option<ExitReason> {
        let mut exit_reason = None;
        while let Some(output) = self.coordinator.poll_output(|| self.execution.pending_work()) {
            match output {
                Output::Cluster(command) => self.send_command(Command::Cluster(command)).await,
                Output::Propose(epoch, entries) => {
                    let (command, outcome) = self.peer.replica.proposal(epoch, entries);
                    self.send_command(command).await;
                    self.spawn(async move { Some(Completion::Written(epoch, outcome.await)) });
                }
                Output::RequestRemoval(leader) => {
                    self.peer.control.request_removal(leader, self.local_id.clone()).await;
                }
                Output::Inspected(task, plan) => self.plans.send_modify(|plans| plans.push((task, plan))),
                Output::Finished(Ok(())) => self.coordinator.stop(time()),
                Output::Finished(Err(reason)) => exit_reason = Some(ExitReason::Failed(reason.to_string())),
                output => self.execute_sync(output),
            }
        }
        self.execution.close_runs(|run| self.coordinator.is_run_open(run));
        exit_reason
    }

    fn execute_sync(&mut self, output: Output) {
        match output {
            Output::Recover(epoch) => self.recover(epoch),
            Output::ReadStates(epoch, tasks) => {
                let service = self.settings.stores_terraform_state.then(|| self.execution.runner.state.service.clone());
                self.spawn(async move {
                    Some(Completion::StatesRead(epoch, super::states_read::read(service, tasks).await))
                });
            }
            Output::CheckState(spec) => {
                let states = self.sources.existing_states();
                self.spawn(async move {
                    let may_have_resources = states.may_have_resources(&spec.name, &spec.working_dir).await;
                    Some(Completion::StateChecked { task: spec.name.clone(), may_have_resources })
                });
            }
            Output::FailoverComplete { epoch, since, tasks, unfinished } => {
                self.publisher.start_term(epoch, &self.peer);
                self.files.check(&self.coordinator, true);
                self.execution.revisions.refresh_health_report(&self.coordinator, true);
                if self.settings.mode == Mode::Daemon {
                    self.execution.runner.traces.record_failover(&self.cluster_name, epoch, since, tasks, unfinished);
                    runtime::spawn(reencrypt_until_done(self.peer.replica.clone(), epoch));
                }
            }
            Output::Lease(lease) => self.lease.set(lease),
            Output::Publish => self.publish(),
            Output::Replay(recap) => {
                self.execution.start_term(&recap, |run| self.coordinator.is_run_open(run));
                self.publisher.events.start_epoch(*recap, &self.publisher.cluster.borrow(), clock::wall());
            }
            Output::Event(event) => {
                if let Some(time_to_sync) = event.result().and_then(quorate_core::task::report::RunEvent::time_to_sync)
                {
                    self.execution.runner.metrics.change_applied(time_to_sync);
                }
                if let Some(result) = event.result().filter(|result| !self.coordinator.is_run_open(result.id)) {
                    self.execution.runner.logs.complete(result.id, Epoch(result.epoch));
                }
                self.publisher.events.add(ClusterEvent::Task(event), clock::wall());
            }
            Output::MemberEvent(change) => self.publisher.events.add(ClusterEvent::Member(change), clock::wall()),
            Output::Refresh(queries, requested_at) => self.sources.refresh(queries, requested_at),
            Output::StopAwaiting(queries) => self.sources.stop_awaiting(queries),
            Output::ExpectNames(expected) => self.sources.expect(expected),
            Output::Watch(queries) => self.sources.watch(queries, self.coordinator.new_queries()),
            Output::AddWatches(queries) => {
                let new_queries = self.coordinator.new_queries_among(&queries);
                self.sources.add_watches(queries, new_queries);
            }
            Output::Response(id, result) => self.callers.respond(id, result),
            Output::Reply(id, reply) => drop(self.pending_calls.remove(&id).map(|caller| caller.send(reply))),
            Output::Run(start) => {
                let (runner, run) = (self.execution.runner.clone(), start.run);
                let registry = self.coordinator.registry();
                if self.scanned_registry.replace(registry.version()) != self.scanned_registry {
                    runner.environment.secret_variables.add_tasks(registry);
                }
                let rejection = self.execution.delegated_run_conflict(&start.run_name).map(RunEnd::not_started);
                self.spawn(async move {
                    if let Err(reason) = runner.accept(&start).await {
                        let reason = format!("{} rejected the run: {reason}", runner.me);
                        return Some(Completion::NotAssigned { run, attempt: start.attempt, reason });
                    }
                    let outcome = match rejection {
                        Some(end) => RunOutcome { end: Some(end), result: None },
                        None => runner.execute(&start).await,
                    };
                    Some(Completion::RunEnded(run, Box::new(outcome)))
                });
            }
            Output::Assign(start, member) => {
                let transport = self.execution.transport.clone();
                self.spawn(async move {
                    let reason = transport.assign(&start, &member).await.err()?.to_string();
                    Some(Completion::NotAssigned { run: start.run, attempt: start.attempt, reason })
                });
            }
            Output::CancelRemote { member, run, reason, grace } => {
                let transport = self.execution.transport.clone();
                self.spawn(async move {
                    (!transport.cancel(&member, run, reason, grace).await).then_some(Completion::CancelUnanswered(run))
                });
            }
            output => self.execution.execute(output),
        }
    }

    fn spawn(&self, work: impl Future<Output = Option<Completion>> + Send + 'static) {
        let completion_tx = self.completion_tx.clone();
        runtime::spawn(async move {
            if let Some(completion) = work.await {
                completion_tx.send(completion).ok();
            }
        });
    }

    /// Sends a command to the gossip thread. Commands arrive in order.
    async fn send_command(&mut self, command: Command) {
        // This fails only if the thread has exited, after leaving or after `Command::Halt`.
        drop(self.peer.commands.send(command).await);
    }

    fn recover(&self, epoch: Epoch) {
        let (recovery, authorizer) = (self.files.recover(&self.coordinator), self.authorizer.clone());
        self.spawn(async move {
            // This leader must not accept tokens that were revoked under the previous leader.
            authorizer.refresh().await;
            Some(Completion::Recovered(
                epoch,
                recovery.await.map_err(|reason| RecoverError(reason.to_string())).transpose()?,
            ))
        });
    }

    fn publish(&mut self) {
        let (view, sources) = (self.peer.views.borrow().clone(), self.sources.reports());
        self.publisher.publish(&view, &self.coordinator, sources, &self.execution.runner.progress);
    }

    fn prepare_death_notification(&self, notification: DeathNotification) {
        let from: Option<IpAddr> = Some(self.peer.bound_addr.ip()).filter(|ip| !ip.is_unspecified());
        let on_death = OnDeath {
            from,
            lease_ended: to_guardian_datagrams(notification.lease_ended),
            release: to_guardian_datagrams(notification.release),
        };
        self.execution.runner.processes.guardian.on_death(on_death);
    }

    /// Stores the addresses of the other agents if they have changed.
    fn persist_addresses(&mut self) {
        let view = self.peer.views.borrow().clone();
        let should_persist =
            |m: &&MemberView| m.id != self.local_id && m.state != MemberState::Left && m.gossip_addr.port() != 0;
        let peers: Vec<_> = view.members.iter().filter(should_persist).map(|m| (m.id.clone(), m.gossip_addr)).collect();
        if peers != self.address_book {
            self.address_book.clone_from(&peers);
            self.peer.store.save_address_book(peers);
        }
    }

    // Shutdown.

    async fn end(mut self, end: ExitReason) -> Result<(), FatalError> {
        let guardian = self.execution.runner.processes.guardian.clone();
        let result = match end {
            ExitReason::Left => {
                guardian.shutdown().await;
                Ok(())
            }
            ExitReason::Failed(reason) => {
                error!(reason, "stopping agent");
                // An exiting agent must not vote or renew its lease, even if its runs are slow to terminate.
                self.send_command(Command::Halt).await;
                self.drop_leadership(&reason);
                guardian.shutdown().await;
                Err(FatalError::Failed(reason))
            }
            // Give up the lease first. Then terminate the runs, and notify peers once they have all exited.
            ExitReason::GuardianLost(reason) => {
                error!(reason, "stopping agent");
                let epoch = self.coordinator.leadership().epoch();
                self.drop_leadership(&reason);
                self.send_command(Command::Cluster(ClusterCommand::EndLease(reason.clone()))).await;
                if self.execution.kill_orphans().await {
                    if let Some(epoch) = epoch {
                        self.send_command(Command::Cluster(ClusterCommand::RunsEnded(epoch))).await;
                    }
                    self.send_command(Command::AllRunsEnded).await;
                }
                tokio::time::sleep(GOSSIP_LINGER).await;
                self.send_command(Command::Halt).await;
                Err(FatalError::GuardianLost(reason))
            }
        };
        self.execution.runner.traces.flush().await;
        result
    }

    /// Drops leadership locally without notifying the cluster, because run processes may still be alive.
    fn drop_leadership(&mut self, reason: &str) {
        self.coordinator.handle_lease_lost(reason, time());
        while let Some(output) = self.coordinator.poll_output(|| self.execution.pending_work()) {
            self.execute_sync(output);
        }
    }
}
