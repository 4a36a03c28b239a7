//! Periodically checks `working_dir` and each task's requirements on the local machine and configuration.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_base::runtime::{self, BlockingTask};
use quorate_core::task::TaskName;
use quorate_report::health::{Dependency, DependencyChecks};
use quorate_run::runner::Runner;
use quorate_run::runner::machine::{self, MachineCheck};
use tokio::sync::watch;
use tracing::{info, warn};

use super::redefinition::Redefinition;
use super::requirements::Requirements;
use super::{PROBE_INTERVAL, Probe, ProbeResult};

/// A description of the unmet local requirements, by task.
type UnmetRequirements = BTreeMap<TaskName, String>;

/// Checks the local machine. Only `working_dir` can fail the check; a task's unmet requirement blocks just that task.
pub(super) struct MachineProbe {
    runner: Arc<Runner>,
    working_dir: PathBuf,
    findings: watch::Sender<DependencyChecks>,
    /// A check that timed out. No other starts until it finishes, so a hung disk blocks only one thread.
    pending_check: Option<BlockingTask<(ProbeResult, UnmetRequirements)>>,
}

impl MachineProbe {
    pub(super) fn new(runner: Arc<Runner>, working_dir: PathBuf, findings: watch::Sender<DependencyChecks>) -> Self {
        Self { runner, working_dir, findings, pending_check: None }
    }

    fn spawn_check(&self, requirements: Arc<Requirements>) -> BlockingTask<(ProbeResult, UnmetRequirements)> {
        let runner = self.runner.clone();
        let working_dir = self.working_dir.clone();
        let delegation_enabled = self.findings.borrow().delegates_runs;
        runtime::spawn_blocking(move || check_tasks(&runner, &working_dir, &requirements, delegation_enabled))
    }

    /// Logs what has changed, and keeps the reasons for `quorate status`.
    fn publish(&self, unmet: UnmetRequirements) {
        let previous = self.findings.borrow().unmet_requirements.clone();
        for (task, reason) in unmet.iter().filter(|(task, _)| !previous.contains_key(*task)) {
            warn!(task = task.as_str(), "this agent is not ready for the task: {reason}");
        }
        for task in previous.keys().filter(|task| !unmet.contains_key(*task)) {
            info!(task = task.as_str(), "this agent now meets the task's requirements");
        }
        if *previous != unmet {
            self.findings.send_modify(|findings| findings.unmet_requirements = unmet.into());
        }
    }
}

impl Probe for MachineProbe {
    fn dependency(&self) -> Dependency {
        Dependency::WorkingDir
    }

    async fn check(&mut self, requirements: &Arc<Requirements>) -> ProbeResult {
        let mut check = self.pending_check.take().unwrap_or_else(|| self.spawn_check(requirements.clone()));
        let Ok(join_result) = tokio::time::timeout(PROBE_INTERVAL, &mut check).await else {
            self.pending_check = Some(check);
            let reason = format!("checking the task files timed out after {} seconds", PROBE_INTERVAL.as_secs());
            return ProbeResult::blocking_runs(reason, requirements.task_names_where(|task| task.runs_here));
        };
        let (probe_result, unmet) = join_result.unwrap_or_default();
        self.publish(unmet);
        probe_result
    }
}

/// Checks each task's local requirements. Performs blocking disk I/O.
fn check_tasks(
    runner: &Runner,
    working_dir: &Path,
    requirements: &Requirements,
    delegation_enabled: bool,
) -> (ProbeResult, UnmetRequirements) {
    let mut probe_result = ProbeResult::default();
    if let Err(reason) = machine::check_writable(working_dir) {
        let tasks_in_dir =
            requirements.task_names_where(|task| task.runs_here && task.spec.working_dir.starts_with(working_dir));
        // A task directory may be a separate volume, or may have been created for the agent in advance.
        let blocked = requirements.task_names_where(|task| {
            tasks_in_dir.contains(&task.spec.name) && machine::check_directory(&task.spec.working_dir).is_err()
        });
        if !blocked.is_empty() {
            probe_result = ProbeResult::blocking_runs(reason.to_string(), blocked);
        }
    }
    probe_result.blocked.as_leader = requirements.task_names_where(|task| task.missing_config.is_some());
    let mut machine = MachineCheck::new(runner);
    let mut unmet = UnmetRequirements::new();
    for task in requirements
        .tasks
        .iter()
        .filter(|task| task.runs_here && !probe_result.blocked.as_executor.contains(&task.spec.name))
    {
        let result = match &task.missing_config {
            // An executor gets the secrets of a task from the leader.
            Some(missing_config) if !delegation_enabled => {
                Err(format!("its configuration files are missing {missing_config}"))
            }
            _ => machine::check_directory(&task.spec.working_dir)
                .and_then(|()| machine.check_task(&task.spec))
                .map_err(|error| error.to_string()),
        };
        unmet.extend(result.err().map(|reason| (task.spec.name.clone(), reason)));
    }
    let blocked = &mut probe_result.blocked;
    blocked.as_executor.extend(unmet.keys().cloned());
    for task in requirements.tasks.iter().filter(|task| task.runs_here) {
        if let Some(Redefinition::Changed { spec, is_earlier }) = &task.redefinition
            && (!is_earlier || blocked.as_executor.contains(&spec.name))
            && machine::check_directory(&spec.working_dir).and_then(|()| machine.check_task(spec)).is_err()
        {
            blocked.as_configured.insert(spec.name.clone());
        }
    }
    (probe_result, unmet)
}
