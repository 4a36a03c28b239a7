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
use quorate_cluster::{Event, Success};
use quorate_core::coordinator::{self, CallId, ClusterCommand, Coordinator, Output, RecoverError, RecoveredData, Time};
use quorate_core::delegation::calls::{Call, Reply, RunEnd};
use quorate_core::roster::{DefinitionDiff, ModuleScans};
use quorate_core::task::{MemberInput, RunId};
use quorate_guardian::{Datagram, GuardianEvent, OnDeath};
use quorate_peer::gossip::PeerEvent;
use quorate_peer::gossip::command::{Command, ProposeError};
use quorate_peer::gossip::death_notice::{Datagrams, DeathNotification};
use quorate_peer::persist::ADDRESS_BOOK_PERIOD;
use quorate_peer::replica::reencrypt_until_done;
use quorate_peer::traffic_keys;
use quorate_proto::{Epoch, MemberId};
use quorate_run::delegation::LeaderCall;
use quorate_run::runner::RunOutcome;
use quorate_source::{Update, members};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::MissedTickBehavior;
use tokio_util::sync::CancellationToken;
use tracing::{error, info};

use super::FatalError;
use super::execution::Execution;
use super::files::{Files, ReloadReply};
use super::peer_handle::PeerHandle;
use super::probes::Probes;
use super::publish::Published;
use super::requests::{self, Callers};
use super::sources::Sources;
use super::{Seeds, coordinator_settings, last_known};
use crate::access::Authorizer;
use crate::event_log;
use crate::event_stream::ClusterEvent;
use crate::request::Message;
use crate::settings::{Mode, Reloaded, Settings};

/// Interval at which a follower compares its configuration files with the leader's.
const FILES_PERIOD: Duration = Duration::from_secs(5);
/// Interval for checking whether a source has recovered. Responses and errors are handled immediately.
const SOURCES_PERIOD: Duration = Duration::from_secs(1);
/// Interval at which the progress of current runs is published.
const PROGRESS_PERIOD: Duration = Duration::from_millis(500);
/// Longest sleep of the loop.
const IDLE_WAKE: Duration = Duration::from_mins(1);
/// How long the gossip thread keeps running to retransmit its final messages.
const GOSSIP_LINGER: Duration = Duration::from_millis(250);

/// The inputs of the loop.
pub(super) struct Queues {
    pub(super) peer_events: mpsc::UnboundedReceiver<PeerEvent>,
    pub(super) requests: mpsc::Receiver<Message>,
    pub(super) calls: mpsc::UnboundedReceiver<LeaderCall>,
    pub(super) reload_signal: mpsc::Receiver<()>,
    pub(super) shutdown: CancellationToken,
    pub(super) failed: mpsc::UnboundedReceiver<String>,
    pub(super) guardian: mpsc::Receiver<GuardianEvent>,
    /// Successful runs recorded by the guardians of previous agent processes.
    pub(super) successes: mpsc::UnboundedReceiver<Success>,
    pub(super) death_notice: watch::Receiver<DeathNotification>,
    pub(super) updates: mpsc::UnboundedReceiver<Update>,
    pub(super) probes: Probes,
}

/// The result of background work started by the loop.
#[derive(Debug)]
enum Completion {
    Stored(Epoch, Result<Box<RecoveredData>, RecoverError>),
    StatesRead(Epoch, coordinator::StatesRead),
    Written(Epoch, Result<(), ProposeError>),
    RunEnded(RunId, Box<RunOutcome>),
    NotAssigned { run: RunId, attempt: u32, why: String },
    CancelUnanswered(RunId),
    CallerGone(CallId),
    Reloaded(Result<(Reloaded, ModuleScans), String>, ReloadReply),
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
    me: MemberId,
    settings: coordinator::Settings,
    cluster_name: String,
    coordinator: Coordinator,
    peer: PeerHandle,
    authorizer: Arc<Authorizer>,
    execution: Execution,
    sources: Sources,
    files: Files,
    /// The epoch of the leader that receives this agent's configuration reports.
    reports_to: Option<Epoch>,
    published: Published,
    callers: Callers,
    /// Reply channels for pending calls from runs.
    calls: BTreeMap<CallId, oneshot::Sender<Reply>>,
    completed: mpsc::UnboundedSender<Completion>,
    completions: mpsc::UnboundedReceiver<Completion>,
    /// The member list last passed to the tasks.
    members: Vec<MemberInput>,
    /// The addresses of the other agents, as they were last stored.
    address_book: Vec<(MemberId, SocketAddr)>,
}

fn time() -> Time {
    Time { now: clock::now(), wall: clock::wall() }
}

fn datagrams(all: Datagrams) -> Vec<Datagram> {
    all.into_iter().map(|(to, bytes)| Datagram { to, bytes }).collect()
}

impl EventLoop {
    pub(super) fn new(
        all: Settings,
        seed: &Seeds,
        peer: PeerHandle,
        authorizer: Arc<Authorizer>,
        execution: Execution,
        sources: Sources,
        published: Published,
    ) -> Self {
        let settings = coordinator_settings(&all, execution.delegation_enabled);
        let view = peer.views.borrow().clone();
        let (completed, completions) = mpsc::unbounded_channel();
        let mut coordinator = Coordinator::new(settings.clone(), all.tasks.specs, view, seed.tasks, time());
        coordinator.handle_blocks(all.tasks.blocks);
        let mut this = Self {
            coordinator,
            files: Files::new(all.tasks.reload, &peer, &execution, settings.is_witness),
            reports_to: None,
            me: all.id,
            settings,
            cluster_name: all.cluster.name,
            peer,
            authorizer,
            execution,
            sources,
            published,
            callers: Callers::default(),
            calls: BTreeMap::new(),
            completed,
            completions,
            members: Vec::new(),
            address_book: Vec::new(),
        };
        // The API may serve requests before the loop runs, and an empty list of health checks would report ready.
        this.publish();
        this
    }

    pub(super) async fn run(mut self, mut queues: Queues) -> Result<(), FatalError> {
        let mut address_book = tokio::time::interval(ADDRESS_BOOK_PERIOD);
        let mut files = tokio::time::interval(FILES_PERIOD);
        let mut sources = tokio::time::interval(SOURCES_PERIOD);
        sources.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut progress = tokio::time::interval(PROGRESS_PERIOD);
        progress.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut unstored = self.execution.runner.processes.pending_successes.subscribe();
        self.handle_view(false);
        // Process these before any lease, which could immediately repeat their runs.
        while let Ok(success) = queues.successes.try_recv() {
            self.coordinator.handle_event(&Event::RunSucceeded(success), time());
        }
        let end = loop {
            if let Some(end) = self.execute_outputs().await {
                break end;
            }
            let wake = self.coordinator.poll_timeout().map_or(IDLE_WAKE, |at| at.saturating_sub(clock::now().mono));
            tokio::select! {
                notice = queues.peer_events.recv() => if let Some(end) = self.handle_peer_event(notice) { break end },
                notice = queues.guardian.recv() => if let Some(end) = self.handle_guardian(notice) { break end },
                why = queues.failed.recv() => {
                    break ExitReason::Failed(why.unwrap_or_else(|| "the store thread exited unexpectedly".to_owned()));
                }
                Ok(()) = self.peer.views.changed() => self.handle_view(self.coordinator.leadership().epoch().is_some()),
                Some(completion) = self.completions.recv() => self.handle_completion(completion),
                Some(success) = queues.successes.recv() => self.coordinator.handle_event(&Event::RunSucceeded(success), time()),
                Some(message) = queues.requests.recv() => self.handle_message(message),
                Some((call, reply)) = queues.calls.recv() => self.handle_call(call, reply),
                Some(found) = self.execution.revisions.read_results.recv() => {
                    self.execution.revisions.handle_read(found, &mut self.coordinator, time());
                }
                Some(update) = queues.updates.recv() => self.handle_update(update),
                Some(()) = queues.reload_signal.recv() => self.begin_reload(None),
                Ok(()) = queues.death_notice.changed() => {
                    let notice = queues.death_notice.borrow_and_update().clone();
                    self.prepare_death_notice(notice);
                }
                Ok(()) = unstored.changed() => {
                    let runs = unstored.borrow_and_update().clone();
                    self.command(Command::Unstored(runs)).await;
                }
                () = queues.shutdown.cancelled(), if !self.coordinator.leadership().is_stopping() => self.coordinator.stop(time()),
                _ = address_book.tick() => self.persist_addresses(),
                _ = files.tick() => {
                    self.coordinator.retry_candidates(time());
                    self.files.check(&self.coordinator, false);
                    self.execution.revisions.refresh_health_report(&self.coordinator, false);
                    queues.probes.update_tasks(self.coordinator.registry());
                }
                Ok(()) = queues.probes.findings.changed() => {
                    self.published.findings = queues.probes.findings.borrow_and_update().clone();
                    self.publish();
                }
                Some(reports) = queues.probes.eligibility_reports.recv() => self.coordinator.handle_eligibility_reports(&reports, time()),
                _ = sources.tick(), if self.sources.is_watching() => self.handle_update(Update::Health),
                _ = progress.tick(), if self.coordinator.has_runs() => {
                    if self.published.has_unpublished_progress(&self.execution.runner.progress) {
                        self.publish();
                    }
                }
                () = tokio::time::sleep(wake.min(IDLE_WAKE)) => self.coordinator.handle_timeout(time()),
            }
        };
        self.end(end).await
    }

    // Inputs.

    fn handle_peer_event(&mut self, notice: Option<PeerEvent>) -> Option<ExitReason> {
        match notice {
            None => return Some(ExitReason::Failed("the gossip thread exited unexpectedly".to_owned())),
            Some(PeerEvent::Left) => return Some(ExitReason::Left),
            Some(PeerEvent::OnSuccess(runs)) => {
                self.execution.prepare_successes(runs.into_iter().map(|(success, all)| (success, datagrams(all))));
            }
            Some(PeerEvent::BecameLeader { lease, keyring, released, leaderships }) => {
                event_log::log(&Event::LeaseGained(lease));
                // This must come before anything is read or written under this lease. If the register cannot be read,
                // that is logged, and the agent keeps the keys that it knows.
                if let Some(agreed) = keyring.map_or(Some(None), |value| traffic_keys::decode_keyring(&value).map(Some))
                {
                    self.peer.replica.at_rest().update_keyring(agreed, true);
                }
                self.handle_view(true);
                self.coordinator.handle_lease(lease, released, leaderships, time());
            }
            Some(PeerEvent::Event(event)) => {
                let was_transferring = self.coordinator.leadership().is_transferring();
                self.coordinator.handle_event(&event, time());
                let leadership = self.coordinator.leadership();
                match &event {
                    // The coordinator has logged why the successor waits.
                    Event::TransferLeadership { after_runs: true, .. }
                        if was_transferring == leadership.is_transferring() => {}
                    // A single agent that stops has no successor, so do not log a warning.
                    Event::LeaderChanged { leader: None, .. }
                        if leadership.is_stopping() && !self.settings.clustered => {}
                    event => event_log::log(event),
                }
                if let Event::Fatal { text } = event {
                    return Some(ExitReason::Failed(text));
                }
                if self.published.observe(&event) {
                    self.publish();
                }
            }
        }
        None
    }

    /// Applies a new view. The member list is expensive in a large cluster, so it is built only on the leader.
    fn handle_view(&mut self, is_leader: bool) {
        let view = self.peer.views.borrow_and_update().clone();
        let changed = is_leader.then(|| members::members(&view)).filter(|members| *members != self.members);
        let votes = view.members.iter().any(|member| member.voter && member.id == self.me);
        let reports_to = view.leader.as_ref().filter(|_| votes).map(|_| view.epoch);
        if std::mem::replace(&mut self.reports_to, reports_to) != reports_to {
            self.files.check(&self.coordinator, true);
        }
        self.coordinator.handle_view(view, changed.as_deref(), time());
        if let Some(members) = changed {
            self.members = members;
        }
        self.publish();
    }

    fn handle_guardian(&mut self, notice: Option<GuardianEvent>) -> Option<ExitReason> {
        let processes = &self.execution.runner.processes;
        match notice {
            None => return Some(ExitReason::Failed("the guardian is gone".to_owned())),
            Some(GuardianEvent::Ready { cgroups }) => info!(cgroups, "guardian started"),
            Some(GuardianEvent::Lost { why }) => {
                processes.handle_guardian_lost();
                return Some(ExitReason::GuardianLost(format!(
                    "the guardian is gone ({why}): runs can no longer be supervised"
                )));
            }
            Some(notice) => {
                if let GuardianEvent::Output { run, .. } | GuardianEvent::Exited { run, .. } = &notice {
                    processes.handle(&run.clone(), notice);
                }
            }
        }
        None
    }

    fn handle_completion(&mut self, completion: Completion) {
        let coordinator = &mut self.coordinator;
        match completion {
            Completion::Stored(epoch, stored) => coordinator.handle_stored(epoch, stored.map(|stored| *stored), time()),
            Completion::Written(epoch, outcome) => coordinator.handle_written(epoch, outcome, time()),
            Completion::RunEnded(run, outcome) => {
                self.execution.record_finished(run, &outcome);
                // Without a result, a process may still be alive. The loss of the guardian then stops this agent.
                if let RunOutcome { end: Some(end), result: found, .. } = *outcome {
                    coordinator.handle_run_ended(run, end, found, time());
                }
            }
            Completion::NotAssigned { run, attempt, why } => coordinator.handle_not_assigned(run, attempt, why, time()),
            Completion::StatesRead(epoch, read) => coordinator.handle_states(epoch, &read, time()),
            Completion::CancelUnanswered(run) => coordinator.handle_cancel_unanswered(run, time()),
            Completion::CallerGone(id) => coordinator.handle_caller_disconnected(id, time()),
            Completion::Reloaded(loaded, reply) => {
                let inventories = loaded.as_ref().map(|(loaded, _)| loaded.inventories.clone()).unwrap_or_default();
                let version = coordinator.registry().version();
                if let Some((request, response)) = self.files.to_reload_request(loaded, reply, coordinator.registry()) {
                    let id = self.callers.add(response);
                    coordinator.handle_request(id, request, time());
                    // If the coordinator rejected the configuration, leave the inventories unchanged too.
                    if coordinator.registry().version() != version {
                        self.sources.reload(&inventories, coordinator.new_queries());
                    }
                    self.files.check(coordinator, false);
                    self.execution.revisions.refresh_health_report(coordinator, true);
                }
            }
        }
    }

    fn handle_message(&mut self, message: Message) {
        match message {
            Message::Request(request, reply) if request.is_inspection() => {
                let (id, is_gone) = self.callers.add_watched(reply);
                self.spawn(async move { is_gone.await.then_some(Completion::CallerGone(id)) });
                self.coordinator.handle_request(id, request, time());
            }
            Message::Request(request, reply) => {
                let id = self.callers.add(Box::new(|result| drop(reply.send(result))));
                self.coordinator.handle_request(id, request, time());
            }
            Message::Reload(reply) => self.begin_reload(Some(reply)),
            Message::Differences(agent, mut differs) => {
                // A record may remain after its task is removed from every agent's configuration.
                let task_registry = self.coordinator.registry();
                differs.retain(|task, how| {
                    *how != DefinitionDiff::MissingHere
                        || task_registry.has(task)
                        || task_registry.local_config().spec(task).is_some()
                });
                if self.coordinator.leadership().lease().is_some() && self.published.record_differences(agent, differs)
                {
                    self.publish();
                }
            }
            Message::ShowPlan(task, reply) => {
                requests::show_plan(self.coordinator.snapshot(), &self.peer.replica, task, reply);
            }
            Message::ReadModule(revision, reply) => {
                requests::read_module(self.execution.revisions.contents.clone(), revision, reply);
            }
            Message::LastKnown(reply) => {
                let task_registry = (!self.settings.is_witness).then(|| self.coordinator.registry().clone());
                last_known::respond(&self.peer.replica, task_registry, self.published.history.current_until(), reply);
            }
            // The reply proves that the loop is responsive.
            Message::Pulse(reply) => drop(reply.send(Ok(()))),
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
            Call::Ask { runs, .. } => {
                for run in runs.iter().filter(|run| self.coordinator.is_open(run.run)) {
                    self.execution.runner.progress.record_progress(&run.task, run.progress.as_ref());
                }
            }
            _ => {}
        }
        let id = self.callers.next_id();
        self.calls.insert(id, reply);
        self.coordinator.handle_call(id, call, time());
    }

    fn handle_update(&mut self, update: Update) {
        match update {
            // Stale update from a canceled watch. A new watch repeats the query.
            Update::Data { query, .. } if !self.sources.watches(&query) => {}
            Update::Data { query, data, answered } => {
                tracing::debug!(%query, took = ?answered.elapsed(), "the tasks have new data from {}", query.source());
                self.coordinator.handle_data(&query, &data, time());
            }
            Update::Pods(source, endpoints) => self.coordinator.handle_pods(source, endpoints),
            Update::Fresh { query, asked } => self.coordinator.handle_fresh(&query, asked),
            Update::Health => {
                if let Some(faults) = self.sources.changed_faults() {
                    self.coordinator.handle_faults(faults, time());
                    self.publish();
                }
            }
        }
    }

    fn begin_reload(&self, reply: ReloadReply) {
        let load = self.files.load(&self.coordinator);
        self.spawn(async move { Some(Completion::Reloaded(load.await, reply)) });
    }

    // Outputs.

    /// Executes all pending coordinator outputs.
    async fn execute_outputs(&mut self) -> Option<ExitReason> {
        let mut end = None;
        while let Some(output) = self.coordinator.poll_output(|| self.execution.load()) {
            match output {
                Output::Cluster(command) => self.command(Command::Cluster(command)).await,
                Output::Propose(epoch, entries) => {
                    let (command, outcome) = self.peer.replica.proposal(epoch, entries);
                    self.command(command).await;
                    self.spawn(async move { Some(Completion::Written(epoch, outcome.await)) });
                }
                Output::RequestRemoval(leader) => self.peer.control.request_removal(leader, self.me.clone()).await,
                Output::Finished(Ok(())) => self.coordinator.stop(time()),
                Output::Finished(Err(why)) => end = Some(ExitReason::Failed(why.to_string())),
                output => self.execute_sync(output),
            }
        }
        self.execution.close_runs(|run| self.coordinator.is_open(run));
        end
    }

    fn execute_sync(&mut self, output: Output) {
        match output {
            Output::Recover(epoch) => self.recover(epoch),
            Output::ReadStates(epoch, tasks) => {
                let service = self.settings.keeps_states.then(|| self.execution.runner.state.service.clone());
                self.spawn(async move {
                    Some(Completion::StatesRead(epoch, super::states_read::read(service, tasks).await))
                });
            }
            Output::FailoverComplete { epoch, since, tasks, unfinished } => {
                self.published.start_term(epoch, &self.peer);
                self.files.check(&self.coordinator, true);
                self.execution.revisions.refresh_health_report(&self.coordinator, true);
                if self.settings.mode == Mode::Daemon {
                    self.execution.runner.traces.record_failover(&self.cluster_name, epoch, since, tasks, unfinished);
                    runtime::spawn(reencrypt_until_done(self.peer.replica.clone(), epoch));
                }
            }
            Output::Lease(lease) => {
                self.peer.lease.send_replace(lease);
                self.peer.metrics.set_lease_end(lease.map(|lease| lease.expiry_boot()));
                if let Some(lease) = &lease {
                    self.execution.runner.processes.guardian.extend_deadline(lease);
                }
            }
            Output::Publish => self.publish(),
            Output::Recap(recap) => {
                self.execution.start_term(&recap, |run| self.coordinator.is_open(run));
                self.published.events.begin(*recap, &self.published.cluster.borrow(), clock::utc());
            }
            Output::Event(event) => {
                if let Some(took) = event.result().and_then(quorate_core::task::report::RunEvent::time_to_sync) {
                    self.execution.runner.metrics.change_applied(took);
                }
                if let Some(result) = event.result().filter(|result| !self.coordinator.is_open(result.id)) {
                    self.execution.runner.logs.complete(result.id, Epoch(result.epoch));
                }
                self.published.events.add(ClusterEvent::Task(event), clock::utc());
            }
            Output::MemberEvent(change) => self.published.events.add(ClusterEvent::Member(change), clock::utc()),
            Output::Refresh(queries, asked) => self.sources.refresh(queries, asked),
            Output::Expect(expected) => self.sources.expect(expected),
            Output::Watch(queries) => self.sources.watch(queries, self.coordinator.new_queries()),
            Output::WatchAlso(queries) => {
                let new = self.coordinator.new_queries_among(&queries);
                self.sources.watch_also(queries, new);
            }
            Output::Answer(id, result) => self.callers.respond(id, result),
            Output::Reply(id, reply) => drop(self.calls.remove(&id).map(|caller| caller.send(reply))),
            Output::Run(start) => {
                let (runner, run) = (self.execution.runner.clone(), start.run);
                let refusal = self.execution.delegated_run_conflict(&start.slot).map(RunEnd::not_started);
                self.spawn(async move {
                    if let Err(why) = runner.accept(&start).await {
                        let why = format!("{} rejected the run: {why}", runner.me);
                        return Some(Completion::NotAssigned { run, attempt: start.attempt, why });
                    }
                    let outcome = match refusal {
                        Some(end) => RunOutcome { end: Some(end), result: None },
                        None => runner.execute(&start).await,
                    };
                    Some(Completion::RunEnded(run, Box::new(outcome)))
                });
            }
            Output::Assign(start, member) => {
                let transport = self.execution.transport.clone();
                self.spawn(async move {
                    let why = transport.assign(&start, &member).await.err()?.to_string();
                    Some(Completion::NotAssigned { run: start.run, attempt: start.attempt, why })
                });
            }
            Output::CancelAt { member, run, by, grace } => {
                let transport = self.execution.transport.clone();
                self.spawn(async move {
                    (!transport.cancel(&member, run, by, grace).await).then_some(Completion::CancelUnanswered(run))
                });
            }
            output => self.execution.execute(output),
        }
    }

    fn spawn(&self, work: impl Future<Output = Option<Completion>> + Send + 'static) {
        let completed = self.completed.clone();
        runtime::spawn(async move {
            if let Some(completion) = work.await {
                completed.send(completion).ok();
            }
        });
    }

    /// Sends a command to the gossip thread. Commands arrive in order.
    async fn command(&mut self, command: Command) {
        // This fails only if the thread has exited, after leaving or after `Command::Halt`.
        drop(self.peer.commands.send(command).await);
    }

    fn recover(&self, epoch: Epoch) {
        let (read, authorizer) = (self.files.recover(&self.coordinator), self.authorizer.clone());
        self.spawn(async move {
            // This leader must not accept tokens that were revoked under the previous leader.
            authorizer.refresh().await;
            Some(Completion::Stored(epoch, read.await.map_err(|why| RecoverError(why.to_string())).transpose()?))
        });
    }

    fn publish(&mut self) {
        let (view, sources) = (self.peer.views.borrow().clone(), self.sources.reports());
        self.published.publish(&view, &self.coordinator, sources, &self.execution.runner.progress);
    }

    fn prepare_death_notice(&self, notice: DeathNotification) {
        let from: Option<IpAddr> = Some(self.peer.bound.ip()).filter(|ip| !ip.is_unspecified());
        let on_death = OnDeath { from, lease_ended: datagrams(notice.lease_ended), release: datagrams(notice.release) };
        self.execution.runner.processes.guardian.on_death(on_death);
    }

    /// Stores the addresses of the other agents if they have changed.
    fn persist_addresses(&mut self) {
        let view = self.peer.views.borrow().clone();
        let should_persist =
            |m: &&MemberView| m.id != self.me && m.state != MemberState::Left && m.gossip_addr.port() != 0;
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
            ExitReason::Failed(why) => {
                error!(reason = why, why, "stopping agent");
                // An exiting agent must not vote or renew its lease, even if its runs are slow to terminate.
                self.command(Command::Halt).await;
                self.drop_leadership(&why);
                guardian.shutdown().await;
                Err(FatalError::Failed(why))
            }
            // Give up the lease first. Then terminate the runs, and notify peers once they have all exited.
            ExitReason::GuardianLost(why) => {
                error!(reason = why, why, "stopping agent");
                let epoch = self.coordinator.leadership().epoch();
                self.drop_leadership(&why);
                self.command(Command::Cluster(ClusterCommand::EndLease(why.clone()))).await;
                if self.execution.kill_orphans().await {
                    if let Some(epoch) = epoch {
                        self.command(Command::Cluster(ClusterCommand::RunsEnded(epoch))).await;
                    }
                    self.command(Command::NothingRuns).await;
                }
                tokio::time::sleep(GOSSIP_LINGER).await;
                self.command(Command::Halt).await;
                Err(FatalError::GuardianLost(why))
            }
        };
        self.execution.runner.traces.flush().await;
        result
    }

    /// Drops leadership locally without notifying the cluster, because run processes may still be alive.
    fn drop_leadership(&mut self, why: &str) {
        self.coordinator.handle_lease_lost(why, time());
        while let Some(output) = self.coordinator.poll_output(|| self.execution.load()) {
            self.execute_sync(output);
        }
    }
}
