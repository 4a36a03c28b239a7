//! The executor's side of delegation: executes runs for the leader and periodically renews their leases.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate_base::clock;
use quorate_base::runtime;
use quorate_core::definition::spec;
use quorate_core::delegation::calls::{Call, Reply, RunEnd, RunQuery, WireOutcome};
use quorate_core::delegation::exits::Receipt;
use quorate_core::delegation::{AssignmentDecision, LeaderResponse, RunDecision};
use quorate_core::registry::{apply_agent_overrides, localize_module, module_directory};
use quorate_core::task::CancelReason;
use quorate_core::task::{RunId, RunKind, StartAttempt};
use quorate_guardian::RunKey;
use quorate_proto::{Epoch, MemberId};
use tracing::{debug, info, warn};

use super::leases::{DelegatedLeases, ExecutorRun};
use super::start::StartRecord;
use crate::revisions::LocalModuleReader;
use crate::runner::{RunOutcome, Runner};

/// Timeout for the leader to accept a run result. The report is retried.
const END_REPORT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long to look for a leader that accepts the result of a run that it may not know. After this timeout, the leader
/// stops waiting for the run anyway.
const LEADER_SEARCH_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay before retrying a report.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// Interval at which a member without runs reports to the leader.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// Interval at which the log of a run is sent to the leader.
const LOG_UPLOAD_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum log bytes per message.
const LOG_CHUNK_MAX: usize = 256 * 1024;

/// Accepts runs from the leader, executes them, and reports their logs and results.
pub struct Executor {
    /// The leases under which delegated runs execute.
    pub leases: Arc<DelegatedLeases>,
    /// Executes the runs.
    pub runner: Arc<Runner>,
    /// Provides the tasks defined in this agent's configuration files.
    pub module_reader: Arc<LocalModuleReader>,
    /// This agent's executor settings.
    pub settings: spec::Executor,
    /// The parent of task directories that are named after their task.
    pub working_dir: PathBuf,
    /// Whether this agent is shutting down and rejects new runs.
    pub stopping: AtomicBool,
}

impl Executor {
    /// Handles a request from the leader.
    pub(crate) async fn handle(self: &Arc<Self>, call: Call) -> Reply {
        match call {
            Call::Assign { epoch, leader, start } => match self.handle_assignment(epoch, leader, &start).await {
                Ok(()) => Reply::Done,
                Err(reason) => Reply::Rejected(reason),
            },
            Call::Cancel { run, reason, grace } => {
                let task = self.leases.runs.lock().get(&run).map(|it| it.task.clone());
                if let Some(task) = task {
                    self.runner.cancel(&task, run, &reason, grace);
                }
                Reply::Done
            }
            _ => Reply::Rejected("only the leader handles this request".to_owned()),
        }
    }

    async fn handle_assignment(self: &Arc<Self>, epoch: Epoch, leader: MemberId, start: &[u8]) -> Result<(), String> {
        let record: StartRecord =
            serde_json::from_slice(start).map_err(|error| format!("failed to decode the run: {error}"))?;
        let (scheduled_at, tickets) = (record.scheduled_at, record.tickets.clone());
        let mut start = record.into_start(&self.working_dir, &self.runner.terraform.settings())?;
        self.apply_local_overrides(&mut start).await;
        // A retried request must not reject a run that is already in progress.
        if !self.leases.contains(start.run) {
            self.runner.accept(&start).await.map_err(|error| error.to_string())?;
        }
        // A task's next run can arrive before the previous run's result is acknowledged.
        let is_busy = || self.leases.runs.lock().iter().any(|(run, it)| it.task == start.run_name && *run != start.run);
        let deadline = clock::now().mono + END_REPORT_TIMEOUT;
        while is_busy() && clock::now().mono < deadline {
            tokio::time::sleep(RETRY_DELAY).await;
        }
        if self.stopping.load(Ordering::Acquire) {
            return Err("the agent is shutting down".to_owned());
        }
        {
            // The locks are always taken in this order.
            let (mut delegated_runs, mut runs) = (self.leases.delegated_runs.lock(), self.leases.runs.lock());
            match delegated_runs.handle_assignment(&start.run_name, start.run, start.attempt, epoch) {
                AssignmentDecision::New => {}
                AssignmentDecision::Duplicate => return Ok(()),
                AssignmentDecision::Busy(run) => {
                    return Err(format!("run {run} of the same task is still in progress on that agent"));
                }
                AssignmentDecision::Stale => return Err(format!("the leader has changed since epoch {epoch}")),
            }
            let (task, trigger, attempt) = (start.run_name.clone(), start.trigger.as_str(), start.attempt);
            let grace = start.spec.grace;
            let run = ExecutorRun { task, trigger, scheduled_at, attempt, grace, tickets, leader, uploaded_bytes: 0 };
            runs.insert(start.run, run);
        }
        let this = Arc::clone(self);
        runtime::spawn(async move { this.execute(start).await });
        Ok(())
    }

    /// Applies this agent's per-agent overrides to a run. Uses the local module directory if the leader's path does not
    /// exist on this machine.
    async fn apply_local_overrides(&self, start: &mut StartAttempt) {
        let Some(registry) =
            self.module_reader.registry().filter(|registry| registry.entry(&start.task).is_file_defined())
        else {
            return;
        };
        let Some(local_spec) = registry.local_config().spec(&start.task) else { return };
        let spec = Arc::make_mut(&mut start.spec);
        apply_agent_overrides(spec, local_spec, &start.executor_options.overrides);
        let Some(leader_path) = module_directory(spec).map(PathBuf::from) else { return };
        if !runtime::spawn_blocking(move || leader_path.exists()).await {
            localize_module(spec, local_spec);
        }
    }

    async fn execute(self: Arc<Self>, start: StartAttempt) {
        let (task, run, attempt, kind) = (start.run_name.clone(), start.run, start.attempt, start.kind);
        let log_uploader = runtime::spawn({
            let this = Arc::clone(&self);
            async move { this.upload_log_periodically(run).await }
        });
        let runner = self.runner.clone();
        let join_result = runtime::spawn(async move { runner.execute(&start).await }).await;
        log_uploader.abort();
        let has_started = self.leases.has_started(run);
        let end = match join_result {
            Ok(RunOutcome { end: None, .. }) => {
                // A run process may still be alive. This agent terminates everything that its guardian left behind
                // before it exits.
                warn!(task = task.as_str(), %run, "run result is unknown");
                return;
            }
            Ok(RunOutcome { end: Some(mut end), result: run_result }) => {
                if kind == RunKind::Inspect
                    && run_result.is_some()
                    && let Err(reason) = self.leases.report_inspection(run, run_result.into()).await
                {
                    end.outcome = WireOutcome::Interrupted(reason);
                }
                self.runner.traces.record_outcome(run, &end.outcome.clone().into());
                end
            }
            Err(error) => {
                warn!(task = task.as_str(), %run, %error, "run failed unexpectedly");
                self.stop_now(&task, run, "the run failed because of an internal error").await;
                let outcome = WireOutcome::Interrupted(error.to_string());
                RunEnd {
                    outcome,
                    fingerprint: None,
                    counts_in_metrics: has_started,
                    interrupted: true,
                    exit_code: None,
                }
            }
        };
        self.runner.traces.close(|other| other != run);
        let receipt = self.report_result(&task, run, attempt, end).await;
        self.runner.processes.exits.update(|exits| exits.end(run, attempt, receipt));
        self.runner.processes.withdraw_success(run);
        self.runner.processes.interruptions.remove(run);
        self.runner.logs.release(run);
        let mut delegated_runs = self.leases.delegated_runs.lock();
        self.leases.runs.lock().remove(&run);
        delegated_runs.remove(run);
    }

    /// Stops a failed run's process and waits for it to exit.
    async fn stop_now(&self, task: &str, run: RunId, reason: &str) {
        let key = RunKey::new(task, run.uuid());
        self.runner.processes.guardian.stop(&key, reason, None);
        while self.runner.processes.guardian.running().contains(&key) {
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Reports a run's result until a leader accepts it, or until it is clear that no leader needs it.
    async fn report_result(&self, task: &str, run: RunId, attempt: u32, end: RunEnd) -> Receipt {
        let call = Call::Ended { from: self.leases.executor_process(), run, attempt, end };
        let mut first_failure_at = None;
        let is_stopped = || self.leases.delegated_runs.lock().is_stopped(run);
        while self.runner.processes.exits.is_delivering(|other| other == run) && !is_stopped() {
            tokio::time::sleep(RETRY_DELAY).await;
        }
        loop {
            self.send_log(run).await;
            let response = self.leases.send_call(run, &call, END_REPORT_TIMEOUT).await;
            let is_stopped = is_stopped();
            let now = clock::now().mono;
            match response {
                Some(Reply::Done) => return Receipt::Stored,
                // A run that never started is not in the journal, and a new leader does not take over a stopped run, so
                // no leader is waiting for the result.
                Some(Reply::Rejected(_)) if is_stopped || !self.leases.has_started(run) => {
                    return Receipt::Missing(None);
                }
                // A single message may have been lost, so this agent gives up only after a while.
                _ if is_stopped
                    && now.saturating_sub(*first_failure_at.get_or_insert(now)) >= LEADER_SEARCH_TIMEOUT =>
                {
                    debug!(task, %run, "no leader accepted the run result");
                    return Receipt::Missing(None);
                }
                _ => tokio::time::sleep(RETRY_DELAY).await,
            }
        }
    }

    async fn upload_log_periodically(&self, run: RunId) {
        loop {
            tokio::time::sleep(LOG_UPLOAD_INTERVAL).await;
            self.send_log(run).await;
        }
    }

    /// Uploads the new part of a log. A new leader responds with offset zero and then receives the whole log.
    async fn send_log(&self, run: RunId) {
        let Some(live_log) = self.runner.logs.get(run) else { return };
        let mut offset = self.leases.runs.lock().get(&run).map_or(0, |it| it.uploaded_bytes);
        loop {
            let Some((chunk, _)) = live_log.read(offset, LOG_CHUNK_MAX) else { return };
            let (next_offset, total_bytes) = (chunk.next_offset, chunk.total_bytes);
            let call = Call::Log { from: self.leases.executor_process(), run, offset, next_offset, text: chunk.text };
            let Some(Reply::LogOffset(received_bytes)) = self.leases.send_call(run, &call, END_REPORT_TIMEOUT).await
            else {
                return;
            };
            if let Some(entry) = self.leases.runs.lock().get_mut(&run) {
                entry.uploaded_bytes = received_bytes;
            }
            // Everything is sent, or the leader does not accept more.
            if received_bytes >= total_bytes || received_bytes == offset {
                return;
            }
            offset = received_bytes;
        }
    }

    /// Stops all delegated runs for shutdown. Their results are reported to the leader.
    pub fn stop(&self, reason: &str) {
        self.stopping.store(true, Ordering::Release);
        for key in self.leases.keys() {
            self.leases.delegated_runs.lock().stop(key.id().into());
            self.runner.processes.guardian.stop(&key, reason, None);
        }
        self.leases.changed.notify_waiters();
    }

    /// Periodically requests lease renewals from the leader, for as long as the agent runs.
    pub(crate) async fn run(self: Arc<Self>) {
        let mut views = self.leases.transport.views.clone();
        let mut leader = views.borrow_and_update().leader.clone();
        let mut is_decided = true;
        loop {
            let interval = if self.leases.is_idle() { HEARTBEAT_INTERVAL } else { self.leases.timing.poll_interval };
            // A new leader may not be ready yet, so retry soon.
            let interval = if is_decided { interval } else { interval.min(RETRY_DELAY) };
            tokio::select! {
                () = tokio::time::sleep(interval) => {}
                () = self.leases.renew_now.notified() => {}
                changed = views.wait_for(|view| view.leader != leader) => {
                    if changed.is_err() {
                        return;
                    }
                }
            }
            leader.clone_from(&views.borrow_and_update().leader);
            let Some(leader_id) = leader.clone() else { continue };
            let mut leader_changes = views.clone();
            is_decided = tokio::select! {
                is_decided = self.renew_leases(&leader_id) => is_decided,
                // The leader changed, so query the new one instead.
                _ = leader_changes.wait_for(|view| view.leader.as_ref() != Some(&leader_id)) => false,
            };
        }
    }

    /// Cancels runs from previous leaders that have not started yet. The leader of `epoch`, which may be this agent,
    /// schedules their tasks.
    fn cancel_unstarted_before(&self, epoch: Epoch) {
        let stale_runs = self.leases.delegated_runs.lock().handle_leader(epoch);
        for run in stale_runs {
            let Some(task) = self.leases.runs.lock().get(&run).map(|it| it.task.clone()) else { continue };
            info!(task = task.as_str(), %run, %epoch, "not starting run: the leader changed");
            self.runner.cancel(&task, run, &CancelReason::Requested("the leader changed".to_owned()), None);
            self.leases.changed.notify_waiters();
        }
    }

    /// Requests one lease renewal. Returns whether the leader responded with a decision for every run.
    async fn renew_leases(&self, leader: &MemberId) -> bool {
        let runs = self.run_queries();
        // The response does not cover runs that start after this point.
        let started_runs = runs.iter().filter(|run| run.has_started);
        let queried_runs: Vec<(RunId, u32)> = started_runs.map(|run| (run.run, run.attempt)).collect();
        let call = Call::Poll {
            from: self.leases.executor_process(),
            labels: self.settings.labels.clone().into_iter().collect(),
            // An agent that is about to stop accepts no new runs.
            capacity: if self.stopping.load(Ordering::Acquire) {
                0
            } else {
                u32::try_from(self.settings.capacity).unwrap_or(u32::MAX)
            },
            runs,
        };
        let request_time = clock::now();
        let timeout = self.leases.timing.adoption_window.max(HEARTBEAT_INTERVAL);
        let Some(Reply::Grant { epoch, lease_remaining, adoption_window, runs, undecided }) =
            self.leases.transport.call_leader(leader, &call, timeout).await
        else {
            return false;
        };
        self.cancel_unstarted_before(epoch);
        let is_decided = undecided.is_empty();
        let response = LeaderResponse { epoch, lease_remaining, adoption_window, runs, undecided };
        let decisions =
            self.leases.delegated_runs.lock().handle_response(&response, &queried_runs, request_time, clock::now());
        for (run, decision) in decisions {
            let Some(entry) = self.leases.runs.lock().get(&run).cloned() else { continue };
            let key = RunKey::new(entry.task.as_str(), run.uuid());
            match decision {
                RunDecision::Extended { lease, adopted } => {
                    self.runner.processes.guardian.extend_delegated(&key, &lease);
                    if adopted {
                        self.leases.runs.lock().entry(run).and_modify(|it| it.leader.clone_from(leader));
                        info!(task = entry.task.as_str(), %run, %epoch, %leader, "the run continues under the new leader");
                    }
                }
                RunDecision::Stop => {
                    warn!(task = entry.task.as_str(), %run, %leader, "stopping run: not confirmed by the leader");
                    self.runner.processes.guardian.stop(&key, "not confirmed by the leader", None);
                    self.runner.processes.exits.update(|exits| exits.detach(|other| other == run));
                }
            }
        }
        self.leases.changed.notify_waiters();
        is_decided
    }

    fn run_queries(&self) -> Vec<RunQuery> {
        let delegated_runs = self.leases.delegated_runs.lock();
        let runs = self.leases.runs.lock();
        let active_runs = runs.iter().filter(|(run, _)| !delegated_runs.is_stopped(**run));
        let queries = active_runs.map(|(run, entry)| RunQuery {
            run: *run,
            task: entry.task.clone(),
            epoch: delegated_runs.epoch(*run).unwrap_or_default(),
            trigger: entry.trigger.to_owned(),
            started_at_micros: entry.scheduled_at,
            attempt: entry.attempt,
            grace: entry.grace,
            has_started: delegated_runs.lease(*run).is_some(),
            tickets: entry.tickets.clone(),
            progress: self.runner.progress.get(&entry.task).map(|it| (it.step.to_owned(), it.done, it.total)),
        });
        queries.collect()
    }
}
