//! Periodically checks `working_dir`, process creation, and each task's requirements on the local machine and configuration.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate_base::runtime::{self, BlockingTask};
use quorate_core::health::{CheckOutcome, Dependency, KeyChecks};
use quorate_core::task::TaskName;
use quorate_run::runner::Runner;
use quorate_run::runner::machine::{self, MachineCheck, MachineError};
use tokio::time::Instant;

use super::Probe;
use super::observations::SharedObservations;
use super::redefinition::Redefinition;
use super::requirements::Requirements;

/// The check fails after this long, which outlasts the usual storage stall. After a second timeout, every agent has
/// reported a fault that they share, and the runs of an agent that is alone with it can be given up.
const TIMEOUT: Duration = Duration::from_secs(8);
/// The fewest threads that Terraform and one provider use.
const MODULE_THREADS: usize = 16;
/// A shell with a short pipeline.
const COMMAND_PROCESSES: usize = 4;
/// How long a successful test of those numbers stays valid, which keeps an idle agent cheap.
const HEADROOM_INTERVAL: Duration = Duration::from_secs(18);

/// A description of the unmet local requirements, by task.
type UnmetRequirements = BTreeMap<TaskName, String>;
/// Everything that one check of the machine found.
type MachineFindings = (CheckOutcome, UnmetRequirements, KeyChecks);

/// Checks the local machine. Only `working_dir` can fail the check; a task's unmet requirement blocks just that task.
pub(super) struct MachineProbe {
    runner: Arc<Runner>,
    working_dir: PathBuf,
    observations: SharedObservations,
    /// A check that timed out. No other starts until it finishes, so a hung disk blocks only one thread.
    pending_check: Option<BlockingTask<MachineFindings>>,
    /// Whether the current check has finished its writes. Runs may not depend on what it waits for after that.
    has_written: Arc<AtomicBool>,
}

impl MachineProbe {
    pub(super) fn new(runner: Arc<Runner>, working_dir: PathBuf, observations: SharedObservations) -> Self {
        Self { runner, working_dir, observations, pending_check: None, has_written: Arc::default() }
    }

    fn spawn_check(&self, requirements: Arc<Requirements>) -> BlockingTask<MachineFindings> {
        let runner = self.runner.clone();
        let working_dir = self.working_dir.clone();
        let delegation_enabled = self.observations.findings.borrow().delegates_runs();
        let keys = self.observations.key_checks();
        let has_written = self.has_written.clone();
        has_written.store(false, Ordering::Relaxed);
        runtime::spawn_blocking(move || {
            let result = check_directories(&working_dir, &requirements);
            has_written.store(true, Ordering::Relaxed);
            check_tasks(MachineCheck::new(&runner, keys), result, &requirements, delegation_enabled)
        })
    }
}

impl Probe for MachineProbe {
    fn dependency(&self) -> Dependency {
        Dependency::WorkingDir
    }

    async fn check(&mut self, requirements: &Arc<Requirements>) -> CheckOutcome {
        let has_timed_out = self.pending_check.is_some();
        let mut check = self.pending_check.take().unwrap_or_else(|| self.spawn_check(requirements.clone()));
        let Ok((probe_result, unmet, keys)) = tokio::time::timeout(TIMEOUT, &mut check).await else {
            self.pending_check = Some(check);
            let (dir, seconds) = (self.working_dir.display(), TIMEOUT.as_secs());
            let reason = format!("checking `working_dir` ({dir}) and the task files timed out after {seconds} seconds");
            let mut result = CheckOutcome::blocking_runs(reason, requirements.task_names_where(|task| task.runs_here));
            if !self.has_written.load(Ordering::Relaxed) {
                // Even with delegation, a leader can give up its own runs only together with its lease.
                result.blocked.as_leader = result.blocked.as_executor.clone();
                result.blocked.runs_hang = has_timed_out;
            }
            return result;
        };
        let findings = &self.observations.findings;
        findings.send_if_modified(|findings| findings.record_unmet_requirements(unmet) | findings.observe_keys(keys));
        probe_result
    }
}

/// Checks that this machine can start the processes of runs.
pub(super) struct ProcessProbe {
    runner: Arc<Runner>,
    /// When the last test found room for a whole run.
    had_room_at: Option<Instant>,
    /// The number of attempts that had failed by then. `None` if the last test failed.
    failed_attempts: Option<u64>,
}

impl ProcessProbe {
    pub(super) fn new(runner: Arc<Runner>) -> Self {
        Self { runner, had_room_at: None, failed_attempts: Some(0) }
    }

    /// Checks that there is room for a whole run. Active runs may be using that room, so it is tested beside them only
    /// after a failure.
    fn check_headroom(&mut self, requirements: &Requirements) -> Result<(), MachineError> {
        let processes = &self.runner.processes;
        let failed_attempts = Some(processes.failed_attempts.load(Ordering::Relaxed));
        let is_due = self.had_room_at.is_none_or(|at| at.elapsed() >= HEADROOM_INTERVAL);
        if failed_attempts != self.failed_attempts || is_due && processes.guardian.running().is_empty() {
            let count = if requirements.has(Dependency::Terraform) { MODULE_THREADS } else { COMMAND_PROCESSES };
            self.failed_attempts = None;
            machine::check_spare_processes(count)?;
            (self.had_room_at, self.failed_attempts) = (Some(Instant::now()), failed_attempts);
        }
        Ok(())
    }
}

impl Probe for ProcessProbe {
    fn dependency(&self) -> Dependency {
        Dependency::Process
    }

    async fn check(&mut self, requirements: &Arc<Requirements>) -> CheckOutcome {
        let result = machine::check_process().await.and_then(|()| self.check_headroom(requirements));
        let Err(error) = result else { return CheckOutcome::default() };
        CheckOutcome::blocking_runs(error.to_string(), requirements.task_names_where(|task| task.runs_here))
    }
}

/// Checks that runs could write to their directories. Performs blocking disk I/O.
fn check_directories(working_dir: &Path, requirements: &Requirements) -> CheckOutcome {
    if let Err(reason) = machine::check_writable(working_dir) {
        let tasks_in_dir =
            requirements.task_names_where(|task| task.runs_here && task.spec.working_dir.starts_with(working_dir));
        // A task directory may be a separate volume, or may have been created for the agent in advance.
        let blocked = requirements.task_names_where(|task| {
            tasks_in_dir.contains(&task.spec.name) && machine::check_directory(&task.spec.working_dir).is_err()
        });
        if !blocked.is_empty() {
            return CheckOutcome::blocking_runs(reason.to_string(), blocked);
        }
    }
    let local_tasks = requirements.tasks.iter().filter(|task| task.runs_here);
    let failures = machine::test_writes(local_tasks.map(|task| task.spec.working_dir.as_path()));
    let Some(reason) = failures.values().next() else { return CheckOutcome::default() };
    let blocked = requirements.task_names_where(|task| failures.contains_key(task.spec.working_dir.as_path()));
    CheckOutcome::blocking_runs(reason.to_string(), blocked)
}

/// Adds each task's unmet local requirements to a result. Performs blocking disk I/O.
fn check_tasks(
    mut machine: MachineCheck<'_>,
    mut probe_result: CheckOutcome,
    requirements: &Requirements,
    delegation_enabled: bool,
) -> MachineFindings {
    probe_result.blocked.as_leader = requirements.task_names_where(|task| task.missing_config.is_some());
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
    let keys = machine.into_keys();
    probe_result.is_inconclusive = keys.is_inconclusive();
    (probe_result, unmet, keys)
}
