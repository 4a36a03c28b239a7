//! This agent's leases for delegated runs, and the calls that all runs make to their leader.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_base::clock;
use quorate_cluster::member::MemberState;
use quorate_cluster::{Feature, Lease};
use quorate_core::coordinator::Plan;
use quorate_core::delegation::calls::{Call, ExecutorProcess, Reply};
use quorate_core::delegation::{DelegatedRuns, DelegationRules, DelegationTiming, LeaderResponse};
use quorate_core::resource_changes::ResourceChanges;
use quorate_core::rollout::Outputs;
use quorate_core::state::ResourceId;
use quorate_core::task::{RunId, TaskName};
use quorate_core::workspace::Workspace;
use quorate_guardian::RunKey;
use quorate_proto::identity::AgentRole;
use quorate_proto::{BootNonce, MemberId, codec};
use tokio::sync::Notify;

use super::Transport;
use crate::plans::PlanRecord;

/// Timeout for the leader to write the journal or to store a plan.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval between lease checks.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Timeout for reporting resource changes, which delays run completion.
const CHANGES_TIMEOUT: Duration = Duration::from_secs(1);

/// A run that this agent executes for a leader.
#[derive(Debug, Clone)]
pub(super) struct ExecutorRun {
    /// The task name, or the separate name under which a speculative plan runs.
    pub(super) task: TaskName,
    pub(super) trigger: &'static str,
    pub(super) scheduled_at: i64,
    pub(super) attempt: u32,
    pub(super) grace: Duration,
    pub(super) tickets: Vec<u64>,
    /// The leader that delegated the run, or inherited it from the previous leader.
    pub(super) leader: MemberId,
    /// Number of log bytes that the leader has received.
    pub(super) uploaded_bytes: u64,
}

/// This agent's lease for each delegated run. Shared by the runs and the renewal loop.
pub struct DelegatedLeases {
    boot_nonce: BootNonce,
    pub(super) timing: DelegationTiming,
    pub(super) transport: Transport,
    pub(super) delegated_runs: Mutex<DelegatedRuns>,
    pub(super) runs: Mutex<BTreeMap<RunId, ExecutorRun>>,
    /// Notified when a lease changes.
    pub(super) changed: Notify,
    /// Notified to trigger an immediate renewal.
    pub(super) renew_now: Notify,
}

impl std::fmt::Debug for DelegatedLeases {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("DelegatedLeases").field("me", &self.transport.me).finish_non_exhaustive()
    }
}

impl DelegatedLeases {
    /// Creates an empty set of leases.
    pub fn new(boot_nonce: BootNonce, timing: DelegationTiming, transport: Transport) -> Self {
        let delegated_runs = Mutex::new(DelegatedRuns::new(DelegationRules::default(), timing.adoption_window));
        let (runs, changed, renew_now) = (Mutex::default(), Notify::new(), Notify::new());
        Self { boot_nonce, timing, transport, delegated_runs, runs, changed, renew_now }
    }

    /// Whether this run was delegated to this agent.
    pub fn contains(&self, run: RunId) -> bool {
        self.runs.lock().contains_key(&run)
    }

    /// Whether the cluster has another member that could run a task, even if that member is down now.
    pub(crate) fn has_other_agents(&self) -> bool {
        let view = self.transport.views.borrow();
        let mut others = view.members.iter().filter(|member| member.id != view.observer);
        others.any(|member| member.role == AgentRole::Agent && (member.voter || member.state != MemberState::Left))
    }

    /// Returns the runs delegated to this agent.
    pub fn keys(&self) -> Vec<RunKey> {
        self.runs.lock().iter().map(|(run, it)| RunKey::new(it.task.as_str(), run.uuid())).collect()
    }

    /// Whether this agent has no delegated runs.
    pub fn is_idle(&self) -> bool {
        self.runs.lock().is_empty()
    }

    /// Returns this agent's delegated run of `task`, even if it has not started.
    pub fn run_for_task(&self, task: &str) -> Option<RunId> {
        self.delegated_runs.lock().run_for_task(task)
    }

    pub(super) fn has_started(&self, run: RunId) -> bool {
        self.delegated_runs.lock().lease(run).is_some()
    }

    /// Returns a lease with more than `margin` remaining, which a run needs to start a process. Waits for as long as
    /// the run may continue without a renewal, then fails with a human-readable reason.
    pub(crate) async fn wait_for_lease(&self, run: RunId, margin: Duration) -> Result<Lease, String> {
        loop {
            let changed = self.changed.notified();
            let (lease, is_stopped) = {
                let delegated_runs = self.delegated_runs.lock();
                (delegated_runs.lease(run), delegated_runs.is_stopped(run))
            };
            let now = clock::now();
            // The granting leader may have released its lease early, so check with a new leader first. A newer epoch
            // alone does not prove a leader change, because the claim may have failed.
            let is_current = lease.is_some_and(|lease| {
                let delegator = self.granting_leader(run);
                let view = self.transport.views.borrow();
                view.epoch <= lease.epoch() || delegator.is_some() && view.leader == delegator
            });
            match lease.filter(|_| !is_stopped) {
                Some(lease) if is_current && lease.is_live(margin, now) => return Ok(lease),
                Some(lease) if lease.run_deadline().mono > now.mono && lease.run_deadline().boot > now.boot => {}
                Some(_) => return Err("no leader confirmed the run in time".to_owned()),
                None => return Err("the leader no longer confirms this run".to_owned()),
            }
            drop(tokio::time::timeout(POLL_INTERVAL, changed).await);
        }
    }

    /// Requests that the leader journal the run and grant it a lease. The error is a human-readable reason.
    pub(crate) async fn begin(&self, run: RunId, attempt: u32) -> Result<(), String> {
        let requested_at = clock::now();
        let call = Call::Begin { from: self.executor_process(), run, attempt };
        if !self.contains(run) {
            return reply_to_result(Some(self.transport.call_local(call).await));
        }
        let response = tokio::select! {
            response = self.call_delegator(run, &call, WRITE_TIMEOUT) => response,
            () = self.wait_until_stopped(run) => return Err("the leader changed, and the new leader now schedules the task".to_owned()),
        };
        match response {
            Some(Reply::Grant { epoch, lease_remaining, adoption_window, runs, .. }) => {
                let response = LeaderResponse { epoch, lease_remaining, adoption_window, runs, undecided: Vec::new() };
                self.delegated_runs.lock().handle_response(&response, &[(run, attempt)], requested_at, clock::now());
                self.changed.notify_waiters();
                self.renew_now.notify_one();
                Ok(())
            }
            Some(Reply::Rejected(reason)) => Err(reason),
            Some(_) => Err("the agent that delegated the run is no longer the leader".to_owned()),
            None => Err("the leader did not respond when the run was about to start".to_owned()),
        }
    }

    /// Waits until the run is no longer allowed to start.
    async fn wait_until_stopped(&self, run: RunId) {
        loop {
            let changed = self.changed.notified();
            if self.delegated_runs.lock().is_stopped(run) {
                return;
            }
            changed.await;
        }
    }

    /// Stores a plan that awaits approval. The error is human-readable, and means that the plan may not be stored.
    pub(crate) async fn store_plan(&self, run: RunId, record: &PlanRecord) -> Result<(), String> {
        let plan = codec::encode(record).map_err(|error| error.to_string())?;
        let call = Call::StorePlan { from: self.executor_process(), run, plan };
        reply_to_result(self.call_with_retries(run, &call).await)
    }

    /// Stores the location of a run's Terraform state. If another task owns the claimed URL, stores nothing and returns
    /// that task. The error is human-readable, and means that the location may not be stored.
    pub(crate) async fn store_workspace(&self, run: RunId, record: &Workspace) -> Result<Option<String>, String> {
        let workspace = serde_json::to_vec(record).map_err(|error| error.to_string())?;
        match self.call_with_retries(run, &Call::StoreWorkspace { from: self.executor_process(), run, workspace }).await
        {
            Some(Reply::UrlOwnedBy(owner)) => Ok(Some(owner)),
            reply => reply_to_result(reply).map(|()| None),
        }
    }

    /// Reports an attempt's resource changes to the leader. Not retried, because they could be counted twice.
    pub(crate) async fn report_changes(&self, run: RunId, changes: ResourceChanges) {
        let call = Call::Changes { from: self.executor_process(), run, changes };
        self.report_once(run, call).await;
    }

    /// Reports the listening processes that an attempt left behind to the leader.
    pub(crate) async fn report_killed_listeners(&self, run: RunId, listeners: Vec<String>) {
        let call = Call::KilledListeners { from: self.executor_process(), run, listeners };
        self.report_once(run, call).await;
    }

    /// Reports the resources that a successful apply left in the state to the leader.
    pub(crate) async fn report_applied_resources(&self, run: RunId, resources: Vec<ResourceId>) {
        let call = Call::AppliedResources { from: self.executor_process(), run, resources };
        self.report_once(run, call).await;
    }

    /// Reports that an unsuccessful attempt began no change, unless the leader may be too old to understand that.
    pub(crate) async fn report_nothing_changed(&self, run: RunId, attempt: u32) {
        if !self.contains(run) || self.transport.allows(Feature::NothingChanged) {
            self.report_once(run, Call::NothingChanged { from: self.executor_process(), run, attempt }).await;
        }
    }

    /// Sends a detail of the run's result.
    async fn report_once(&self, run: RunId, call: Call) {
        if self.contains(run) {
            self.send_call(run, &call, CHANGES_TIMEOUT).await;
        } else {
            self.transport.call_local(call).await;
        }
    }

    /// Sends the outputs of a successful apply to the leader. The error is human-readable, and means that they may not
    /// have arrived.
    pub(crate) async fn report_outputs(&self, run: RunId, outputs: &Outputs) -> Result<(), String> {
        let outputs = serde_json::to_vec(outputs).map_err(|error| error.to_string())?;
        reply_to_result(
            self.call_with_retries(run, &Call::Outputs { from: self.executor_process(), run, outputs }).await,
        )
    }

    /// Sends an inspection's plan to the leader. The error is human-readable, and means that it may not have arrived.
    pub(super) async fn report_inspection(
        &self,
        run: RunId,
        Plan { changes_present, text }: Plan,
    ) -> Result<(), String> {
        reply_to_result(
            self.call_with_retries(run, &Call::Inspected { from: self.executor_process(), run, changes_present, text })
                .await,
        )
    }

    /// Deletes the pending plan after it was applied or superseded.
    pub(crate) async fn delete_plan(&self, run: RunId) -> Result<(), String> {
        let call = Call::DeletePlan { from: self.executor_process(), run };
        reply_to_result(self.call_with_retries(run, &call).await)
    }

    /// Returns the approved plan that this run must apply, and who approved it.
    pub(crate) async fn approved_plan(&self, run: RunId) -> Result<Option<(PlanRecord, String)>, String> {
        let call = Call::ApprovedPlan { from: self.executor_process(), run };
        match self.call_with_retries(run, &call).await {
            Some(Reply::Plan(None)) => Ok(None),
            Some(Reply::Plan(Some((record, approved_by)))) => codec::decode_frame(&record)
                .map(|record| Some((record, approved_by)))
                .map_err(|error| error.to_string()),
            other => reply_to_result(other).map(|()| None),
        }
    }

    /// Queries which revision a run should use.
    pub(crate) async fn request_revision(&self, run: RunId, picks_up_edits: bool) -> Option<Reply> {
        self.call_with_retries(run, &Call::Revision { from: self.executor_process(), run, picks_up_edits }).await
    }

    pub(crate) fn executor_process(&self) -> ExecutorProcess {
        ExecutorProcess { id: self.transport.me.clone(), boot: self.boot_nonce }
    }

    fn granting_leader(&self, run: RunId) -> Option<MemberId> {
        self.runs.lock().get(&run).map(|it| it.leader.clone())
    }

    /// Retries the request while no leader is tracking the run, until the run's deadline. This gives the next leader
    /// time to take over the run.
    pub(crate) async fn call_with_retries(&self, run: RunId, call: &Call) -> Option<Reply> {
        if !self.contains(run) {
            return Some(self.transport.call_local(call.clone()).await);
        }
        loop {
            let response = self.send_call(run, call, WRITE_TIMEOUT).await;
            let may_continue = {
                let (delegated_runs, now) = (self.delegated_runs.lock(), clock::now());
                let deadline = delegated_runs
                    .lease(run)
                    .filter(|_| !delegated_runs.is_stopped(run))
                    .map(|lease| lease.run_deadline());
                deadline.is_some_and(|deadline| deadline.mono > now.mono && deadline.boot > now.boot)
            };
            if !matches!(response, None | Some(Reply::NotLeader)) || !may_continue {
                return response;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn call_delegator(&self, run: RunId, call: &Call, timeout: Duration) -> Option<Reply> {
        let delegator = self.granting_leader(run)?;
        self.transport.call_leader(&delegator, call, timeout).await
    }

    /// Sends a request to the current leader, or to the leader that delegated the run if no leader is known.
    pub(super) async fn send_call(&self, run: RunId, call: &Call, timeout: Duration) -> Option<Reply> {
        let leader = self.transport.views.borrow().leader.clone();
        let target = leader.or_else(|| self.granting_leader(run))?;
        let mut views = self.transport.views.clone();
        tokio::select! {
            biased;
            reply = self.transport.call_leader(&target, call, timeout) => reply,
            // A partitioned leader never responds, and its successor is waiting for this call.
            Ok(_) = views.wait_for(|view| view.leader.as_ref().is_some_and(|leader| *leader != target)) => None,
        }
    }
}

fn reply_to_result(reply: Option<Reply>) -> Result<(), String> {
    match reply {
        Some(Reply::Done) => Ok(()),
        Some(Reply::Rejected(reason)) => Err(reason),
        Some(_) => Err("leadership was lost, and no leader knows the run".to_owned()),
        None => Err("the leader did not respond".to_owned()),
    }
}
