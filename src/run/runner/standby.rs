//! Prepares each task's current revision before this agent has to run it, one task at a time.
//!
//! Each task has a separate standby directory, which has no backend and in which no run executes. Preparation therefore
//! never touches Terraform state, and a run never waits for it. Runs reuse the providers and downloads from that
//! directory.

mod background;
mod preparation;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use quorate_base::runtime;
use quorate_cluster::collections::{Collect as _, Sort as _};
use quorate_core::definition::address::redact_credentials;
use quorate_core::definition::spec::{Executor, TaskSpec};
use quorate_core::health::{DependencyChecks, StandbyReport};
use quorate_core::registry::{self, TaskRevision};
use quorate_core::revision::{ModuleDefinition, ModuleSnapshot};
use quorate_core::task::TaskName;
use quorate_terraform::revision::{Providers, remove_all};
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::{debug, info, warn};

use self::preparation::{Preparation, PrepareError};
use super::Runner;
use crate::revisions::RevisionFileLoader;

/// How often to check for new revisions.
const POLL_PERIOD: Duration = Duration::from_secs(1);
/// How often to recheck a task's local files. The interval grows with the number of tasks.
const CHECK_PERIOD: Duration = Duration::from_secs(5);
const CHECK_PERIOD_PER_TASK: Duration = Duration::from_millis(50);
/// Maximum number of times that the backoff doubles after a failed `init`.
const DOUBLINGS_MAX: u32 = 6;

/// A revision for which `init` has succeeded on this agent.
#[derive(Debug)]
pub(super) struct PreparedRevision {
    pub(super) revision: Arc<ModuleSnapshot>,
    pub(super) dir: PathBuf,
    pub(super) providers: Providers,
}

impl PreparedRevision {
    /// Returns `prepared` unless one of its providers has since been removed or modified.
    pub(super) async fn if_intact(prepared: Option<Arc<Self>>) -> Option<Arc<Self>> {
        let prepared = prepared?;
        runtime::spawn_blocking(move || prepared.providers.are_intact().then_some(prepared)).await
    }
}

/// The latest prepared revision of each task.
#[derive(Debug, Default)]
pub(super) struct PreparedTasks(Mutex<BTreeMap<TaskName, Arc<PreparedRevision>>>);

impl PreparedTasks {
    pub(super) fn get(&self, task: &str) -> Option<Arc<PreparedRevision>> {
        self.lock().get(task).cloned()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<TaskName, Arc<PreparedRevision>>> {
        self.0.lock()
    }
}

/// Keeps the modules and providers of all tasks ready, and repairs them.
pub struct Standby {
    /// Runs the preparation steps.
    pub runner: Arc<Runner>,
    /// Provides the module files of revisions.
    pub file_loader: Arc<RevisionFileLoader>,
    /// The standby root, which contains one directory per task and the providers.
    pub dir: PathBuf,
    /// This agent's executor settings, or `None` if the leader executes all runs.
    pub executor: Option<Executor>,
}

/// A revision as this agent would run it.
#[derive(PartialEq)]
struct Target {
    revision: Arc<TaskRevision>,
    module: Arc<ModuleSnapshot>,
    spec: TaskSpec,
    /// The module definition, with this agent's path for a local module.
    definition: ModuleDefinition,
}

/// One task's preparation status.
struct Entry {
    target: Target,
    /// The result of the last attempt, or `None` before the first.
    result: Option<Result<(), PrepareError>>,
    failed_inits: u32,
    due_at: Instant,
}

impl Standby {
    /// Downloads modules and providers in advance until the agent shuts down, and publishes task readiness to
    /// `dependency_checks`.
    pub async fn run(self, dependency_checks: watch::Sender<DependencyChecks>) {
        let mut tasks = BTreeMap::new();
        let mut has_leftovers = false;
        while !dependency_checks.is_closed() {
            let tasks_loaded = self.file_loader.module_reader.registry().is_some();
            has_leftovers |= self.sync_targets(&mut tasks);
            let has_tried_all = tasks_loaded && tasks.values().all(|entry| entry.result.is_some());
            if has_leftovers && has_tried_all {
                self.remove_leftovers().await;
                has_leftovers = false;
            }
            // Without modules or problems the report is empty, and listing thousands of commands is costly.
            let has_report = !tasks.is_empty() || !dependency_checks.borrow().unmet_requirements().is_empty();
            let commands = if has_report { self.commands() } else { Vec::new() };
            dependency_checks
                .send_if_modified(|dependency_checks| publish(&tasks, &commands, has_tried_all, dependency_checks));
            let period = CHECK_PERIOD.max(CHECK_PERIOD_PER_TASK * u32::try_from(tasks.len()).unwrap_or(u32::MAX));
            let now = Instant::now();
            let mut due_entries: Vec<&mut Entry> = tasks.values_mut().filter(|entry| entry.due_at <= now).collect();
            due_entries.stable_sort_by_key(|entry| (entry.result.is_some(), entry.due_at));
            if due_entries.is_empty() {
                tokio::time::sleep(POLL_PERIOD).await;
            }
            for entry in due_entries {
                self.attempt(entry, period).await;
                if now.elapsed() > POLL_PERIOD {
                    break;
                }
            }
        }
    }

    /// Returns the current revisions that this agent may have to run.
    fn targets(&self) -> Vec<Target> {
        let registry = self.file_loader.module_reader.registry().unwrap_or_default();
        let target = |revision: &Arc<TaskRevision>| {
            // The first run of a task chooses its versions.
            let module = revision.module.clone().filter(|it| it.is_validated || !it.providers.is_empty())?;
            let (spec, definition) = registry::pin_to_snapshot(&registry.spec_of(revision), &module, None);
            self.may_run(&spec).then(|| Target { revision: revision.clone(), module, spec, definition })
        };
        registry.stored_tasks().values().filter_map(|task| target(task.current()?)).collect()
    }

    /// Returns the command tasks that this agent may have to run.
    fn commands(&self) -> Vec<TaskName> {
        let is_command = |task: &registry::Task| task.desired().is_some_and(|it| it.spec.module().is_none());
        let specs = self.file_loader.module_reader.registry().unwrap_or_default().tasks_where(is_command).into_iter();
        specs.filter(|spec| self.may_run(spec)).map(|spec| spec.name).collect()
    }

    fn may_run(&self, spec: &TaskSpec) -> bool {
        spec.enabled
            && self.executor.as_ref().is_none_or(|executor| spec.run.run_on.allows(&self.runner.me, &executor.labels))
    }

    /// Updates `tasks` with the revisions that this agent may have to run. Returns whether they changed.
    fn sync_targets(&self, tasks: &mut BTreeMap<TaskName, Entry>) -> bool {
        let (mut previous_entries, mut is_changed) = (std::mem::take(tasks), false);
        for target in self.targets() {
            let existing = previous_entries.remove(&target.spec.name).filter(|existing| existing.target == target);
            is_changed |= existing.is_none();
            let entry = existing.unwrap_or(Entry { target, result: None, failed_inits: 0, due_at: Instant::now() });
            tasks.insert(entry.target.spec.name.clone(), entry);
        }
        is_changed || !previous_entries.is_empty()
    }

    async fn attempt(&self, entry: &mut Entry, period: Duration) {
        let preparation = Preparation::new(self, &entry.target);
        let result = Box::pin(preparation.execute(matches!(entry.result, Some(Ok(()))))).await;
        let task = entry.target.spec.name.as_str();
        match (&entry.result, &result) {
            (None, Ok(())) => debug!(task, "prepared task"),
            (Some(Err(_)), Ok(())) => info!(task, "this agent is ready for the task again"),
            (None | Some(Ok(())), Err(error)) => {
                warn!(task, "this agent is not ready for the task: {}", redacted_message(error));
            }
            _ => {}
        }
        entry.failed_inits = if matches!(result, Err(PrepareError::Init(_))) { entry.failed_inits + 1 } else { 0 };
        let backoff = CHECK_PERIOD * (1 << entry.failed_inits.saturating_sub(1).min(DOUBLINGS_MAX));
        (entry.due_at, entry.result) = (Instant::now() + backoff.max(period), Some(result));
    }

    /// Removes the standby directories of deleted tasks.
    async fn remove_leftovers(&self) {
        let registry = self.file_loader.module_reader.registry().unwrap_or_default();
        self.runner.terraform.revisions.prepared.lock().retain(|task, _| registry.has(task));
        let standby_dir = self.dir.clone();
        let remove = move || {
            for entry in std::fs::read_dir(&standby_dir)?.flatten() {
                if entry.file_name().to_str().is_some_and(|name| !name.starts_with('.') && !registry.has(name)) {
                    remove_all(&entry.path())?;
                }
            }
            Ok(())
        };
        if let Err(error) = background::work(remove).await.flatten() {
            debug!(%error, "failed to remove the files of deleted tasks from {}", self.dir.display());
        }
    }
}

/// Publishes task readiness to this agent's health check results. Returns whether they changed.
fn publish(
    tasks: &BTreeMap<TaskName, Entry>,
    commands: &[TaskName],
    has_tried_all: bool,
    dependency_checks: &mut DependencyChecks,
) -> bool {
    let failed_tasks =
        tasks.iter().filter(|(_, entry)| matches!(&entry.result, Some(Err(error)) if error.blocks_runs()));
    let unprepared = failed_tasks.map(|(task, _)| task.clone()).collect_set();
    let report = report(tasks, commands, dependency_checks.unmet_requirements());
    dependency_checks.record_preparation(report, unprepared, has_tried_all)
}

/// Counts the tasks by readiness. A task with missing prerequisites is not ready, even if `init` has succeeded. The
/// report is empty if there is nothing to prepare and nothing is missing.
fn report(
    tasks: &BTreeMap<TaskName, Entry>,
    commands: &[TaskName],
    unmet_requirements: &BTreeMap<TaskName, String>,
) -> StandbyReport {
    if tasks.is_empty() && unmet_requirements.is_empty() {
        return StandbyReport::default();
    }
    let ready = commands.iter().filter(|task| !unmet_requirements.contains_key(*task)).count();
    let failed = unmet_requirements.iter().map(|(task, error)| (task.to_string(), error.clone())).collect_map();
    let mut report = StandbyReport { ready, pending: 0, failed };
    for (task, entry) in tasks.iter().filter(|(task, _)| !unmet_requirements.contains_key(*task)) {
        match &entry.result {
            None => report.pending += 1,
            Some(Ok(())) => report.ready += 1,
            Some(Err(error)) => drop(report.failed.insert(task.to_string(), redacted_message(error))),
        }
    }
    report
}

fn redacted_message(error: &PrepareError) -> String {
    redact_credentials(&error.to_string())
}
