//! Periodic health checks of the dependencies that tasks need: sources, Vault, Terraform, devices and the local machine.
//!
//! The leader and followers run the same checks, so that results are comparable. The leader collects them for the
//! coordinator, which chooses the leader and executors, and publishes them for the cluster's health.

mod dependencies;
mod exchange;
mod machine;
mod observations;
mod redefinition;
mod repoll;
mod requirements;
mod targets;
mod vault;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_base::runtime;
use quorate_cluster::settings::LeadershipMode;
use quorate_core::coordinator::{Coordinator, Mode};
use quorate_core::health::{CheckOutcome, Dependency, DependencyChecks, EligibilityReport, HealthRecord};
use quorate_core::rollout::RolloutBlocks;
use quorate_proto::MemberId;
use quorate_run::revisions::LocalFilesReport;
use quorate_run::runner::Standby;
use quorate_source::Registry;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until};

use self::dependencies::{ProvidersProbe, SourceProbe, StorageKeyProbe, TerraformProbe};
use self::exchange::ReportExchange;
use self::machine::{MachineProbe, ProcessProbe};
use self::observations::SharedObservations;
use self::requirements::{LocalFiles, Requirements, RequirementsTracker};
use self::targets::TargetProbe;
use self::vault::VaultProbe;
use super::execution::Execution;
use super::peer_handle::PeerHandle;
use crate::member_health::MemberHealthService;
use crate::settings::Settings;

/// Check interval and timeout. `coordinator::eligibility` relies on all agents detecting an outage within this time of
/// each other.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);

/// This agent's dependency checks, which run until it stops.
pub(super) struct Probes {
    files: watch::Sender<Option<LocalFiles>>,
    pub(super) findings: watch::Receiver<DependencyChecks>,
    /// The reports of the members, while this agent is the leader.
    pub(super) eligibility_reports: mpsc::Receiver<BTreeMap<MemberId, EligibilityReport>>,
    /// The reports that the leader has published.
    pub(super) health_record: watch::Receiver<Arc<HealthRecord>>,
}

impl Probes {
    /// Starts the checks. `member_health` is `None` on a witness, which runs no checks, and on a standalone agent, which
    /// checks only its targets, and Vault after a failure.
    pub(super) fn start(
        settings: &Settings,
        peer: &PeerHandle,
        execution: &Execution,
        registry: &Arc<Registry>,
        member_health: Option<Arc<MemberHealthService>>,
    ) -> Self {
        let (files, mut files_rx) = watch::channel(None::<LocalFiles>);
        let (findings_tx, findings) = watch::channel(DependencyChecks::new(execution.delegation_enabled));
        let (reports_tx, eligibility_reports) = mpsc::channel(1);
        let (record_tx, health_record) = watch::channel(Arc::default());
        if settings.network.is_some() {
            runtime::spawn(ReportExchange::new(peer, reports_tx, record_tx).run(member_health.clone()));
        }
        let (runner, replica, views) = (execution.runner.clone(), peer.replica.clone(), peer.views.clone());
        let executor = execution.delegation_enabled.then(|| settings.runs.executor.clone());
        let (requirements_tx, requirements) = watch::channel(Arc::default());
        let prepares_providers =
            settings.cluster.mode == LeadershipMode::Quorum && !settings.runs.terraform.is_cold_standby;
        let tracker = RequirementsTracker {
            runner: runner.clone(),
            reader: peer.task_reader.clone(),
            executor: executor.clone(),
            prepares_providers,
            views: views.clone(),
            blocks: RolloutBlocks::default(),
        };
        let observations = SharedObservations { findings: findings_tx.clone(), record: health_record.clone(), views };
        let target_probe = TargetProbe::new(runner.clone(), observations.clone());
        runtime::spawn(run_probe(target_probe, requirements.clone(), findings_tx.clone()));
        let vault_probe = VaultProbe::new(runner.clone(), observations.clone());
        if let Some(member_health) = member_health {
            if prepares_providers {
                let dir = runner.terraform.standby_dir.clone();
                runtime::spawn(run_probe(
                    ProvidersProbe { dir: dir.clone() },
                    requirements.clone(),
                    findings_tx.clone(),
                ));
                let file_loader = execution.revisions.file_loader.clone();
                let standby = Standby { runner: runner.clone(), file_loader, dir, executor };
                runtime::spawn(standby.run(findings_tx.clone()));
            }
            runtime::spawn(tracker.run(files_rx, requirements_tx, findings_tx.clone()));
            for dependency in Dependency::SOURCES {
                let probe = SourceProbe { dependency, registry: registry.clone(), replica: replica.clone() };
                runtime::spawn(run_probe(probe, requirements.clone(), findings_tx.clone()));
            }
            runtime::spawn(repoll::run(registry.clone(), requirements.clone(), peer.views.clone()));
            let machine_probe = MachineProbe::new(runner.clone(), settings.runs.working_dir.clone(), observations);
            runtime::spawn(run_probe(machine_probe, requirements.clone(), findings_tx.clone()));
            runtime::spawn(run_probe(ProcessProbe::new(runner.clone()), requirements.clone(), findings_tx.clone()));
            runtime::spawn(run_probe(vault_probe, requirements.clone(), findings_tx.clone()));
            runtime::spawn(run_probe(StorageKeyProbe, requirements.clone(), findings_tx.clone()));
            runtime::spawn(track_newer_states(member_health.watch_files(), requirements.clone(), findings_tx.clone()));
            runtime::spawn(run_probe(TerraformProbe::new(runner, findings_tx.clone()), requirements, findings_tx));
        } else if settings.network.is_none() && settings.mode == Mode::Daemon {
            let has_vault = runner.environment.resolver.vault().is_ok();
            runtime::spawn(vault_probe.run_after_failures(requirements));
            runtime::spawn(async move {
                let has_checks = |files: &LocalFiles| has_vault || !files.blocks.checks.is_empty();
                if files_rx.wait_for(|files| files.as_ref().is_some_and(has_checks)).await.is_ok() {
                    tracker.run(files_rx, requirements_tx, findings_tx).await;
                }
            });
        }
        Self { files, findings, eligibility_reports, health_record }
    }

    /// Updates the tasks and targets to check. Call this periodically.
    pub(super) fn update_tasks(&self, coordinator: &Coordinator) {
        if !self.files.is_closed() {
            let registry = coordinator.registry().clone();
            self.files.send_replace(Some(LocalFiles { registry, blocks: coordinator.rollout_blocks().clone() }));
        }
    }
}

/// The check of one dependency.
trait Probe {
    fn dependency(&self) -> Dependency;

    fn check(&mut self, requirements: &Arc<Requirements>) -> impl Future<Output = CheckOutcome> + Send;

    /// Completes when the next check should not wait for the interval.
    fn due_early(&mut self) -> impl Future<Output = ()> + Send {
        std::future::pending()
    }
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
        let outcome = probe.check(&current_requirements).await;
        findings_tx.send_if_modified(|findings| {
            findings.finish_check(dependency, outcome, !requirements.has_changed().unwrap_or_default())
        });
        tokio::select! {
            () = sleep_until(next_check_at) => {}
            () = probe.due_early() => {}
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
        findings_tx.send_if_modified(|findings| findings.record_newer_states(tasks));
    }
}
