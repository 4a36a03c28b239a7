//! Periodic health checks of the dependencies that tasks need: sources, Vault, Terraform and the local machine.
//!
//! The leader and followers run the same checks, so that results are comparable. The leader collects them for the
//! coordinator, which chooses the leader and executors.

mod dependencies;
mod machine;
mod needs;
mod repoll;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quorate_base::runtime;
use quorate_cluster::Lease;
use quorate_cluster::settings::LeadershipMode;
use quorate_core::coordinator::{BlockedTasks, EligibilityReport};
use quorate_core::roster::TaskRegistry;
use quorate_core::task::TaskName;
use quorate_proto::MemberId;
use quorate_report::health::{Dependency, Finding, Findings};
use quorate_run::runner::Standby;
use quorate_source::Registry;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, MissedTickBehavior, sleep_until};
use tracing::{info, warn};

use self::dependencies::{SourceProbe, TerraformProbe, VaultProbe};
use self::machine::MachineProbe;
use self::needs::{Requirements, RequirementsTracker};
use super::execution::Execution;
use super::peer_handle::PeerHandle;
use crate::member_health::MemberHealthService;
use crate::settings::Settings;

/// Check interval and timeout. `coordinator::ability` relies on all agents detecting an outage within this time of each
/// other.
const PERIOD: Duration = Duration::from_secs(5);
/// Interval at which the leader polls for results.
const REPORT_PERIOD: Duration = Duration::from_secs(2);

/// This agent's dependency checks, which run until it stops.
pub(super) struct Probes {
    task_registry: watch::Sender<Option<TaskRegistry>>,
    pub(super) findings: watch::Receiver<Findings>,
    /// The reports of the members, while this agent is the leader.
    pub(super) eligibility_reports: mpsc::Receiver<BTreeMap<MemberId, EligibilityReport>>,
}

impl Probes {
    /// Starts the checks. `member_health` is `None` on a standalone agent or witness, which runs no checks.
    pub(super) fn start(
        settings: &Settings,
        peer: &PeerHandle,
        execution: &Execution,
        registry: &Arc<Registry>,
        members: Option<Arc<MemberHealthService>>,
    ) -> Self {
        let (roster, task_registries) = watch::channel(None);
        let (found, findings) =
            watch::channel(Findings { delegates: execution.delegation_enabled, ..Findings::default() });
        let (reports, abilities) = mpsc::channel(1);
        if let Some(members) = members {
            let (runner, replica) = (execution.runner.clone(), peer.replica.clone());
            let executor = execution.delegation_enabled.then(|| settings.runs.executor.clone());
            if settings.cluster.mode == LeadershipMode::Quorum && !settings.runs.terraform.is_cold_standby {
                // Several agents on one machine may share a `working_dir`.
                let dir = settings.runs.working_dir.join(format!(".standby-{}", settings.id));
                let contents = execution.revisions.contents.clone();
                let standby = Standby { runner: runner.clone(), contents, dir, executor: executor.clone() };
                runtime::spawn(standby.run(found.clone()));
            }
            let (sender, needs) = watch::channel(Arc::default());
            let finder = RequirementsTracker { runner: runner.clone(), reader: peer.task_reader.clone(), executor };
            runtime::spawn(finder.run(task_registries, sender, found.clone()));
            for of in Dependency::SOURCES {
                let probe = SourceProbe { dependency: of, registry: registry.clone(), replica: replica.clone() };
                runtime::spawn(repeat(probe, needs.clone(), found.clone()));
            }
            runtime::spawn(repoll::run(registry.clone(), needs.clone(), peer.views.clone()));
            let of_machine = MachineProbe::new(runner.clone(), settings.runs.working_dir.clone(), found.clone());
            runtime::spawn(repeat(of_machine, needs.clone(), found.clone()));
            runtime::spawn(repeat(VaultProbe::new(runner.clone()), needs.clone(), found.clone()));
            runtime::spawn(repeat(TerraformProbe::new(runner), needs, found));
            runtime::spawn(collect(members, peer.lease.subscribe(), reports));
        }
        Self { task_registry: roster, findings, eligibility_reports: abilities }
    }

    /// Updates the tasks to check. Call this periodically.
    pub(super) fn update_tasks(&self, task_registry: &TaskRegistry) {
        if !self.task_registry.is_closed() {
            self.task_registry.send_replace(Some(task_registry.clone()));
        }
    }
}

/// The result of one check.
#[derive(Default)]
struct ProbeResult {
    /// The error message, if the check failed.
    failure: Option<String>,
    blocked: BlockedTasks,
}

impl ProbeResult {
    /// Returns a failure that keeps this agent from executing these tasks.
    fn stops_runs(why: String, tasks: BTreeSet<TaskName>) -> Self {
        Self { failure: Some(why), blocked: BlockedTasks { as_executor: tasks, ..BlockedTasks::default() } }
    }
}

/// The check of one dependency.
trait Probe {
    fn dependency(&self) -> Dependency;

    fn check(&mut self, needs: &Arc<Requirements>) -> impl Future<Output = ProbeResult> + Send;
}

/// Repeats a check while a task needs it, and publishes its results.
async fn repeat<P: Probe>(mut probe: P, mut needs: watch::Receiver<Arc<Requirements>>, found: watch::Sender<Findings>) {
    let of = probe.dependency();
    while needs.wait_for(|needs| needs.has(of)).await.is_ok() {
        let next = Instant::now() + PERIOD;
        let present = needs.borrow_and_update().clone();
        let ProbeResult { failure, blocked } = probe.check(&present).await;
        let finding = failure.map_or(Finding::Passed, Finding::Failed);
        let blocked = Arc::new(blocked);
        found.send_if_modified(|findings| {
            let Some(known) = findings.all.get_mut(&of) else { return false };
            if findings.blocked_by.insert(of, blocked.clone()) == Some(blocked) && *known == finding {
                return false;
            }
            let check = of.as_str();
            match (&*known, &finding) {
                (Finding::Failed(_), Finding::Failed(_)) => {}
                (_, Finding::Failed(why)) => warn!(check, "task dependency check failed: {why}"),
                (Finding::Failed(_), _) => info!(check, "this agent can use {} again", of.name()),
                _ => {}
            }
            *known = finding;
            true
        });
        tokio::select! {
            () = sleep_until(next) => {}
            _ = needs.changed() => {}
        }
    }
}

/// Forwards the members' eligibility reports while this agent is the leader.
async fn collect(
    members: Arc<MemberHealthService>,
    mut lease: watch::Receiver<Option<Lease>>,
    reports: mpsc::Sender<BTreeMap<MemberId, EligibilityReport>>,
) {
    let mut period = tokio::time::interval(REPORT_PERIOD);
    period.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        period.tick().await;
        let is_leader = lease.wait_for(Option::is_some).await.is_ok();
        if !is_leader || reports.send(members.eligibility_reports().await).await.is_err() {
            return;
        }
    }
}
