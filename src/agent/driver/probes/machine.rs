//! Periodically checks `working_dir` and each task's requirements on the local machine and configuration.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_base::runtime::{self, BlockingTask};
use quorate_core::task::TaskName;
use quorate_report::health::{Dependency, Findings};
use quorate_run::runner::Runner;
use quorate_run::runner::machine::{self, MachineCheck};
use tokio::sync::watch;
use tracing::{info, warn};

use super::needs::Requirements;
use super::{PERIOD, Probe, ProbeResult};

/// A description of the unmet local requirements, by task.
type UnmetRequirements = BTreeMap<TaskName, String>;

/// Checks the local machine. Only `working_dir` can fail the check; a task's unmet requirement blocks just that task.
pub(super) struct MachineProbe {
    runner: Arc<Runner>,
    working_dir: PathBuf,
    findings: watch::Sender<Findings>,
    /// A check that timed out. No other starts until it finishes, so a hung disk blocks only one thread.
    unfinished: Option<BlockingTask<(ProbeResult, UnmetRequirements)>>,
}

impl MachineProbe {
    pub(super) fn new(runner: Arc<Runner>, working_dir: PathBuf, findings: watch::Sender<Findings>) -> Self {
        Self { runner, working_dir, findings, unfinished: None }
    }

    fn begin(&self, needs: Arc<Requirements>) -> BlockingTask<(ProbeResult, UnmetRequirements)> {
        let runner = self.runner.clone();
        let working_dir = self.working_dir.clone();
        let delegates = self.findings.borrow().delegates;
        runtime::spawn_blocking(move || check_tasks(&runner, &working_dir, &needs, delegates))
    }

    /// Logs what has changed, and keeps the reasons for `quorate status`.
    fn publish(&self, unmet: UnmetRequirements) {
        let before = self.findings.borrow().unmet_requirements.clone();
        for (task, why) in unmet.iter().filter(|(task, _)| !before.contains_key(*task)) {
            warn!(task = task.as_str(), "this agent is not ready for the task: {why}");
        }
        for task in before.keys().filter(|task| !unmet.contains_key(*task)) {
            info!(task = task.as_str(), "this agent now meets the task's requirements");
        }
        if *before != unmet {
            self.findings.send_modify(|findings| findings.unmet_requirements = unmet.into());
        }
    }
}

impl Probe for MachineProbe {
    fn dependency(&self) -> Dependency {
        Dependency::WorkingDir
    }

    async fn check(&mut self, needs: &Arc<Requirements>) -> ProbeResult {
        let mut check = self.unfinished.take().unwrap_or_else(|| self.begin(needs.clone()));
        let Ok(ended) = tokio::time::timeout(PERIOD, &mut check).await else {
            self.unfinished = Some(check);
            let why = format!("checking the task files timed out after {} seconds", PERIOD.as_secs());
            return ProbeResult::stops_runs(why, needs.names(|task| task.runs_here));
        };
        let (checked, unmet) = ended.unwrap_or_default();
        self.publish(unmet);
        checked
    }
}

/// Checks each task's local requirements. Performs blocking disk I/O.
fn check_tasks(
    runner: &Runner,
    working_dir: &Path,
    needs: &Requirements,
    delegates: bool,
) -> (ProbeResult, UnmetRequirements) {
    let mut checked = ProbeResult::default();
    if let Err(why) = machine::check_writable(working_dir) {
        let below = needs.names(|task| task.runs_here && task.spec.working_dir.starts_with(working_dir));
        // A task directory may be a separate volume, or may have been created for the agent in advance.
        let blocked = needs
            .names(|task| below.contains(&task.spec.name) && machine::check_directory(&task.spec.working_dir).is_err());
        if !blocked.is_empty() {
            checked = ProbeResult::stops_runs(why.to_string(), blocked);
        }
    }
    checked.blocked.as_leader = needs.names(|task| task.missing_config.is_some());
    let mut machine = MachineCheck::new(runner);
    let mut unmet = UnmetRequirements::new();
    for task in
        needs.tasks.iter().filter(|task| task.runs_here && !checked.blocked.as_executor.contains(&task.spec.name))
    {
        let result = match &task.missing_config {
            // An executor gets the secrets of a task from the leader.
            Some(what) if !delegates => Err(format!("its configuration files are missing {what}")),
            _ => machine::check_directory(&task.spec.working_dir)
                .and_then(|()| machine.check_task(&task.spec))
                .map_err(|error| error.to_string()),
        };
        unmet.extend(result.err().map(|why| (task.spec.name.clone(), why)));
    }
    checked.blocked.as_executor.extend(unmet.keys().cloned());
    (checked, unmet)
}
