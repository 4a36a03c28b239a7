//! Reports detached runs, which no leader tracks anymore, to the current leader, and kills the runs listed in its
//! response. [`ExitTracker`] decides what to report.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_base::{clock, runtime};
use quorate_core::delegation::calls::{Call, Reply};
use quorate_core::delegation::exits::{DetachedRun, ExitTracker, REPORT_INTERVAL};
use quorate_core::state::{StateCall, StateCaller, StateRequest, StateService};
use quorate_core::task::{RunId, TaskName};
use quorate_guardian::{Guardian, RunKey};
use quorate_proto::MemberId;
use tokio::sync::Notify;
use tracing::warn;

use super::Transport;
use crate::state::unsaved::deliver;

/// The timeout of one report. The next one is sent without waiting for it if the leader changes.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);

/// The [`ExitTracker`] of this agent, shared by its runs.
#[derive(Debug, Default)]
pub struct ExitReports {
    exits: Mutex<ExitTracker>,
    changed: Notify,
}

/// A guard that delays a run's exit report until the guard is dropped. See [`ExitTracker::begin_delivery`].
pub(crate) struct PendingDelivery(Arc<ExitReports>, RunId);

impl Drop for PendingDelivery {
    fn drop(&mut self) {
        self.0.update(|exits| exits.end_delivery(self.1));
    }
}

impl ExitReports {
    pub fn update(&self, change: impl FnOnce(&mut ExitTracker)) {
        change(&mut self.exits.lock());
        self.changed.notify_one();
    }

    pub(crate) fn begin_delivery(self: &Arc<Self>, run: RunId) -> PendingDelivery {
        self.update(|exits| exits.begin_delivery(run));
        PendingDelivery(self.clone(), run)
    }

    /// Whether a matching run's exit report is delayed until its unsaved state or hold reaches the leader.
    pub fn is_delivering(&self, matches: impl Fn(RunId) -> bool) -> bool {
        self.exits.lock().runs_with_pending_delivery().into_iter().any(matches)
    }

    /// Sends exit reports to the leader until the agent shuts down.
    pub(super) async fn run(self: Arc<Self>, transport: Transport, guardian: Guardian, states: Arc<dyn StateService>) {
        let mut views = transport.views.clone();
        loop {
            let runs = self.exits.lock().report(clock::now());
            if runs.is_empty() {
                self.changed.notified().await;
                continue;
            }
            let leader = views.borrow_and_update().leader.clone();
            let report = async {
                if let Some(leader) = &leader {
                    for (task, run) in self.send(&runs, leader, &transport, &guardian).await {
                        let caller = StateCaller::Agent(transport.me.clone());
                        let call = StateCall { task, caller, request: StateRequest::NothingLost(run) };
                        runtime::spawn(deliver(states.clone(), call));
                    }
                }
                drop(tokio::time::timeout(REPORT_INTERVAL, self.changed.notified()).await);
            };
            tokio::select! {
                () = report => {}
                Ok(_) = views.wait_for(|view| view.leader != leader) => {}
            }
        }
    }

    /// Sends one report. Returns the runs whose lost-apply warning must be withdrawn.
    async fn send(
        &self,
        runs: &[DetachedRun],
        leader: &MemberId,
        transport: &Transport,
        guardian: &Guardian,
    ) -> Vec<(TaskName, RunId)> {
        let call = Call::Detached { agent: transport.me.clone(), runs: runs.to_vec() };
        let Some(Reply::Kill(stale_runs)) = transport.call_leader(leader, &call, REPORT_TIMEOUT).await else {
            return Vec::new();
        };
        for DetachedRun { task, run, .. } in runs.iter().filter(|it| stale_runs.contains(&it.run)) {
            let key = RunKey::new(task.as_str(), run.uuid());
            if guardian.running().contains(&key) {
                warn!(task = task.as_str(), %run, %leader, "killing a stale run: a later run may have started");
                guardian.stop(&key, "a later run may have started", Some(Duration::ZERO));
            }
        }
        self.exits.lock().acknowledge(runs)
    }
}
