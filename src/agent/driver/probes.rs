//! Periodic health checks of the dependencies that tasks need: sources, Vault, Terraform and the local machine.
//!
//! The leader and followers run the same checks, so that results are comparable. The leader collects them for the
//! coordinator, which chooses the leader and executors, and publishes them for the cluster's health.

mod dependencies;
mod exchange;
mod machine;
mod redefinition;
mod repoll;
mod requirements;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quorate_base::runtime;
use quorate_cluster::settings::LeadershipMode;
use quorate_core::coordinator::{BlockedTasks, EligibilityReport};
use quorate_core::health::HealthRecord;
use quorate_core::registry::TaskRegistry;
use quorate_core::task::TaskName;
use quorate_proto::MemberId;
use quorate_report::health::{CheckResult, Dependency, DependencyChecks};
use quorate_run::revisions::LocalFilesReport;
use quorate_run::runner::Standby;
use quorate_source::Registry;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until};
use tracing::{info, warn};

use self::dependencies::{ProvidersProbe, SourceProbe, StorageKeyProbe, TerraformProbe, VaultProbe};
use self::exchange::ReportExchange;
use self::machine::MachineProbe;
use self::requirements::{Requirements, RequirementsTracker};
use super::execution::Execution;
use super::peer_handle::PeerHandle;
use crate::member_health::MemberHealthService;
use crate::settings::Settings;

/// Check interval and timeout. `coordinator::eligibility` relies on all agents detecting an outage within this time of
/// each other.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);

/// This agent's dependency checks, which run until it stops.
pub(super) struct Probes {
    task_registry: watch::Sender<Option<TaskRegistry>>,
    pub(super) findings: watch::Receiver<DependencyChecks>,
    /// The reports of the members, while this agent is the leader.
    pub(super) eligibility_reports: mpsc::Receiver<BTreeMap<MemberId, EligibilityReport>>,
    /// The reports that the leader has published.
    pub(super) health_record: watch::Receiver<Arc<HealthRecord>>,
}

impl Probes {
    /// Starts the checks. `member_health` is `None` on a standalone agent or witness, which runs no checks.
    pub(super) fn start(
        settings: &Settings,
        peer: &PeerHandle,
        execution: &Execution,
        registry: &Arc<Registry>,
        member_health: Option<Arc<MemberHealthService>>,
    ) -> Self {
        let (task_registry_tx, task_registry_rx) = watch::channel(None);
        let (findings_tx, findings) = watch::channel(DependencyChecks {
            delegates_runs: execution.delegation_enabled,
            ..DependencyChecks::default()
        });
        let (reports_tx, eligibility_reports) = mpsc::channel(1);
        let (record_tx, health_record) = watch::channel(Arc::default());
        if settings.network.is_some() {
            runtime::spawn(ReportExchange::new(peer, reports_tx, record_tx).run(member_health.clone()));
        }
        if let Some(member_health) = member_health {
            let (runner, replica) = (execution.runner.clone(), peer.replica.clone());
            let executor = execution.delegation_enabled.then(|| settings.runs.executor.clone());
            let (requirements_tx, requirements) = watch::channel(Arc::default());
            let prepares_providers =
                settings.cluster.mode == LeadershipMode::Quorum && !settings.runs.terraform.is_cold_standby;
            if prepares_providers {
                let dir = runner.terraform.standby_dir.clone();
                runtime::spawn(run_probe(
                    ProvidersProbe { dir: dir.clone() },
                    requirements.clone(),
                    findings_tx.clone(),
                ));
                let file_loader = execution.revisions.file_loader.clone();
                let standby = Standby { runner: runner.clone(), file_loader, dir, executor: executor.clone() };
                runtime::spawn(standby.run(findings_tx.clone()));
            }
            let (reader, views) = (peer.task_reader.clone(), peer.views.clone());
            let tracker = RequirementsTracker { runner: runner.clone(), reader, executor, prepares_providers, views };
            runtime::spawn(tracker.run(task_registry_rx, requirements_tx, findings_tx.clone()));
            for dependency in Dependency::SOURCES {
                let probe = SourceProbe { dependency, registry: registry.clone(), replica: replica.clone() };
                runtime::spawn(run_probe(probe, requirements.clone(), findings_tx.clone()));
            }
            runtime::spawn(repoll::run(registry.clone(), requirements.clone(), peer.views.clone()));
            let machine_probe =
                MachineProbe::new(runner.clone(), settings.runs.working_dir.clone(), findings_tx.clone());
            runtime::spawn(run_probe(machine_probe, requirements.clone(), findings_tx.clone()));
            runtime::spawn(run_probe(VaultProbe::new(runner.clone()), requirements.clone(), findings_tx.clone()));
            runtime::spawn(run_probe(StorageKeyProbe, requirements.clone(), findings_tx.clone()));
            runtime::spawn(track_newer_states(member_health.watch_files(), requirements.clone(), findings_tx.clone()));
            runtime::spawn(run_probe(TerraformProbe::new(runner, findings_tx.clone()), requirements, findings_tx));
        }
        Self { task_registry: task_registry_tx, findings, eligibility_reports, health_record }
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
    fn blocking_runs(reason: String, tasks: BTreeSet<TaskName>) -> Self {
        Self { failure: Some(reason), blocked: BlockedTasks { as_executor: tasks, ..BlockedTasks::default() } }
    }
}

/// The check of one dependency.
trait Probe {
    fn dependency(&self) -> Dependency;

    fn check(&mut self, requirements: &Arc<Requirements>) -> impl Future<Output = ProbeResult> + Send;
}

/// Repeats a check while a task needs it, and publishes its results.
async fn run_probe<P: Probe>(
    mut probe: P,
    mut requirements: watch::Receiver<Arc<Requirements>>,
    findings_tx: watch::Sender<DependencyChecks>,
) {
    let dependency = probe.dependency();
    while requirements.wait_for(|requirements| requirements.has(dependency)).await.is_ok() {
        let next_check_at = Instant::now() + PROBE_INTERVAL;
        let current_requirements = requirements.borrow_and_update().clone();
        let ProbeResult { failure, blocked } = probe.check(&current_requirements).await;
        let finding = failure.map_or(CheckResult::Passed, CheckResult::Failed);
        let blocked = Arc::new(blocked);
        findings_tx.send_if_modified(|findings| {
            let was_awaited = !requirements.has_changed().unwrap_or_default() && findings.awaited.remove(&dependency);
            let Some(last_finding) = findings.by_dependency.get_mut(&dependency) else { return false };
            if findings.blocked_by.insert(dependency, blocked.clone()) == Some(blocked) && *last_finding == finding {
                return was_awaited;
            }
            let check = dependency.as_str();
            match (&*last_finding, &finding) {
                (CheckResult::Failed(_), CheckResult::Failed(_)) => {}
                (_, CheckResult::Failed(reason)) => warn!(check, "task dependency check failed: {reason}"),
                (CheckResult::Failed(_), _) => info!(check, "this agent can use {} again", dependency.name()),
                _ => {}
            }
            *last_finding = finding;
            true
        });
        tokio::select! {
            () = sleep_until(next_check_at) => {}
            _ = requirements.changed() => {}
        }
    }
}

/// Adds the tasks whose state is too new for this agent's Terraform to the findings.
async fn track_newer_states(
    mut files: watch::Receiver<LocalFilesReport>,
    requirements: watch::Receiver<Arc<Requirements>>,
    findings_tx: watch::Sender<DependencyChecks>,
) {
    while files.changed().await.is_ok() {
        let (mut tasks, required) = (files.borrow_and_update().too_old_for.clone(), requirements.borrow().clone());
        tasks.retain(|name| required.tasks.iter().any(|task| task.runs_here && task.spec.name.as_str() == name));
        if *findings_tx.borrow().newer_states != tasks {
            findings_tx.send_modify(|findings| findings.newer_states = tasks.into());
        }
    }
}
