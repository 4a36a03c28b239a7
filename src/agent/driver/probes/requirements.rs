//! The dependencies that the enabled tasks would need if this agent were the leader.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_cluster::collections::Collect as _;
use quorate_core::definition::consul_query::KvQuery;
use quorate_core::definition::spec::Executor;
use quorate_core::definition::{Query, TaskSpec};
use quorate_core::registry::TaskRegistry;
use quorate_core::task::TaskName;
use quorate_report::health::{CheckResult, Dependency, DependencyChecks};
use quorate_run::runner::Runner;
use quorate_source::vault::Access;
use quorate_terraform::template::{self, COMPUTED_PATH, Lookup};
use tokio::sync::watch;

use crate::driver::task_reader::TaskReader;

/// What all enabled tasks need.
#[derive(Debug, Default)]
pub(super) struct Requirements {
    pub(super) tasks: Vec<TaskRequirements>,
    dependencies: BTreeSet<Dependency>,
}

impl Requirements {
    pub(super) fn has(&self, dependency: Dependency) -> bool {
        self.dependencies.contains(&dependency)
    }

    /// Returns the names of the tasks that meet a condition.
    pub(super) fn task_names_where(&self, condition: impl Fn(&TaskRequirements) -> bool) -> BTreeSet<TaskName> {
        self.tasks.iter().filter(|task| condition(task)).map(|task| task.spec.name.clone()).collect_set()
    }
}

/// What one task needs.
#[derive(Debug)]
pub(super) struct TaskRequirements {
    pub(super) spec: TaskSpec,
    /// A value or block that the revision references but the local configuration does not define.
    pub(super) missing_config: Option<String>,
    /// Whether the task's `run_on` matches this agent.
    pub(super) runs_here: bool,
    /// The queries that the leader watches for the task.
    pub(super) queries: BTreeSet<Query>,
    /// The keys in Consul that its templates read.
    pub(super) kv_queries: BTreeSet<Query>,
    /// The paths in Vault that are known before a run.
    pub(super) secrets: BTreeSet<(String, Access)>,
    pub(super) dependencies: BTreeSet<Dependency>,
}

/// Keeps the [`Requirements`] up to date.
pub(super) struct RequirementsTracker {
    pub(super) runner: Arc<Runner>,
    pub(super) reader: TaskReader,
    /// This agent's executor settings, or `None` if the leader executes all runs.
    pub(super) executor: Option<Executor>,
}

impl RequirementsTracker {
    pub(super) async fn run(
        self,
        mut task_registry_rx: watch::Receiver<Option<TaskRegistry>>,
        requirements_tx: watch::Sender<Arc<Requirements>>,
        findings_tx: watch::Sender<DependencyChecks>,
    ) {
        let mut last_inputs = None;
        while task_registry_rx.changed().await.is_ok() {
            let Some(mut task_registry) = task_registry_rx.borrow_and_update().clone() else { continue };
            let files_version = task_registry.version();
            if let Ok(stored) = self.reader.tasks().await {
                task_registry = stored.registry(&task_registry);
            }
            // This comparison is cheap, because an unchanged task is the same object.
            if last_inputs.replace((files_version, task_registry.stored_tasks().clone())) == last_inputs {
                continue;
            }
            let enabled = task_registry.expected_tasks().into_iter().filter(|task| task.enabled);
            let tasks: Vec<_> = enabled.map(|spec| (task_registry.missing_value(&spec.name), spec)).collect();
            let previous = requirements_tx.borrow().clone();
            let previous_tasks = previous.tasks.iter().map(|task| (&task.missing_config, &task.spec));
            if findings_tx.borrow().tasks_loaded
                && previous_tasks.eq(tasks.iter().map(|(missing_config, spec)| (missing_config, spec)))
            {
                continue;
            }
            let tasks: Vec<_> =
                tasks.into_iter().map(|(missing_config, spec)| self.task_requirements(spec, missing_config)).collect();
            let requirements = Requirements {
                dependencies: tasks.iter().flat_map(|task| &task.dependencies).copied().collect_set(),
                tasks,
            };
            findings_tx.send_modify(|findings| {
                findings.tasks_loaded = true;
                findings.by_dependency.retain(|dependency, _| requirements.has(*dependency));
                findings.blocked_by.retain(|dependency, _| requirements.has(*dependency));
                if requirements.tasks.is_empty() {
                    findings.unmet_requirements = Arc::default();
                }
                for dependency in &requirements.dependencies {
                    findings.by_dependency.entry(*dependency).or_insert(CheckResult::Pending);
                }
            });
            requirements_tx.send_replace(Arc::new(requirements));
        }
    }

    fn task_requirements(&self, spec: TaskSpec, missing_config: Option<String>) -> TaskRequirements {
        let mut requirements = TaskRequirements {
            runs_here: self
                .executor
                .as_ref()
                .is_none_or(|executor| spec.run.run_on.allows(&self.runner.me, &executor.labels)),
            queries: spec.queries().into_iter().collect_set(),
            kv_queries: BTreeSet::new(),
            secrets: BTreeSet::new(),
            dependencies: [Dependency::WorkingDir].into(),
            missing_config,
            spec,
        };
        if requirements.runs_here {
            requirements.dependencies.extend(requirements.spec.module().map(|_| Dependency::Terraform));
            // An invalid template fails on every agent.
            for lookup in
                template::lookups(&self.runner.templates(&requirements.spec), true).unwrap_or_default().into_keys()
            {
                if let Lookup::Key(path) = lookup
                    && path != COMPUTED_PATH
                {
                    let path = path.trim_start_matches('/').to_owned();
                    requirements.kv_queries.insert(Query::from(KvQuery { path, ..KvQuery::default() }));
                }
            }
            if let Some(secrets) = self.runner.vault_secrets(&requirements.spec) {
                requirements.dependencies.insert(Dependency::Vault);
                requirements.secrets = secrets;
            }
        }
        requirements.dependencies.extend(
            requirements.queries.union(&requirements.kv_queries).map(|query| Dependency::for_source(&query.source())),
        );
        requirements
    }
}
