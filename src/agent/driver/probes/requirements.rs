//! The dependencies that the enabled tasks would need if this agent were the leader.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_cluster::View;
use quorate_cluster::collections::Collect as _;
use quorate_core::definition::consul_query::KvQuery;
use quorate_core::definition::spec::Executor;
use quorate_core::definition::{Query, TaskSpec};
use quorate_core::health::{CheckedTarget, Dependency, DependencyChecks, TaskScope};
use quorate_core::registry::{RetiredAddress, TaskRegistry};
use quorate_core::rollout::RolloutBlocks;
use quorate_core::task::TaskName;
use quorate_run::runner::Runner;
use quorate_source::vault::Access;
use quorate_terraform::template::{self, COMPUTED_PATH, Lookup, TextLocation};
use tokio::sync::watch;

use super::redefinition::Redefinition;
use crate::driver::task_reader::TaskReader;

/// The parts of this agent's configuration that determine its checks.
#[derive(Clone)]
pub(super) struct LocalFiles {
    pub(super) registry: TaskRegistry,
    pub(super) blocks: RolloutBlocks,
}

/// What all enabled tasks need.
#[derive(Debug, Default)]
pub(super) struct Requirements {
    pub(super) tasks: Vec<TaskRequirements>,
    /// Why the stored tasks cannot be decrypted. `tasks` then has only those in this agent's configuration.
    pub(super) read_error: Option<String>,
    dependencies: BTreeSet<Dependency>,
    /// The provider blocks whose templates were searched for secrets.
    provider_blocks: BTreeSet<String>,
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
    pub(super) redefinition: Option<Redefinition>,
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
    /// The templates that read from Vault.
    pub(super) vault_templates: Vec<(TextLocation, String)>,
    /// The name and address of each target that has a `check`, if the task may run here.
    pub(super) target_checks: BTreeSet<CheckedTarget>,
    pub(super) dependencies: BTreeSet<Dependency>,
}

/// Keeps the [`Requirements`] up to date.
pub(super) struct RequirementsTracker {
    pub(super) runner: Arc<Runner>,
    pub(super) reader: TaskReader,
    /// This agent's executor settings, or `None` if the leader executes all runs.
    pub(super) executor: Option<Executor>,
    pub(super) prepares_providers: bool,
    pub(super) views: watch::Receiver<Arc<View>>,
    /// The targets and windows from the latest [`LocalFiles`].
    pub(super) blocks: RolloutBlocks,
}

impl RequirementsTracker {
    pub(super) async fn run(
        mut self,
        mut files_rx: watch::Receiver<Option<LocalFiles>>,
        requirements_tx: watch::Sender<Arc<Requirements>>,
        findings_tx: watch::Sender<DependencyChecks>,
    ) {
        let (mut last_inputs, mut has_caught_up) = (None, false);
        let is_caught_up = |view: &Arc<View>| view.has_current_data();
        loop {
            tokio::select! {
                changed = files_rx.changed() => if changed.is_err() { return },
                true = async { self.views.wait_for(is_caught_up).await.is_ok() }, if !has_caught_up => has_caught_up = true,
            }
            let Some(LocalFiles { registry: files, blocks }) = files_rx.borrow_and_update().clone() else {
                continue;
            };
            self.blocks = blocks;
            let files_version = files.version();
            let (registry, read_error) = match self.reader.tasks().await {
                Ok(stored) => (stored.registry(&files), None),
                Err(error) => (files, Some(format!("the stored tasks cannot be decrypted: {}", error.reason()))),
            };
            // This comparison is cheap, because an unchanged task is the same object.
            let inputs = (files_version, registry.stored_tasks().clone(), read_error.clone(), has_caught_up);
            if last_inputs.replace(inputs) == last_inputs {
                continue;
            }
            // A member that executes delegated runs sees the other tasks only here.
            self.runner.environment.secret_variables.add_tasks(&registry);
            let mut tasks = registry.expected_tasks();
            tasks.retain(|task| task.enabled);
            let scope = has_caught_up.then(|| self.scope(&tasks, &registry));
            let previous = requirements_tx.borrow().clone();
            let is_unchanged = previous.read_error == read_error && self.still_hold(&previous, &tasks, &registry);
            let requirements = (!is_unchanged).then(|| self.requirements(tasks, &registry, read_error));
            findings_tx.send_modify(|findings| {
                // The probes publish under the same lock, so they can tell whether a result is for these requirements.
                if let Some(requirements) = requirements {
                    findings.require(&requirements.dependencies);
                    requirements_tx.send_replace(Arc::new(requirements));
                }
                findings.record_tasks(scope);
            });
        }
    }

    fn scope(&self, tasks: &[TaskSpec], registry: &TaskRegistry) -> TaskScope {
        let has_run_on = |task: &TaskSpec| !(task.run.run_on.ids.is_empty() && task.run.run_on.labels.is_empty());
        let is_placed = |task: &&TaskSpec| self.executor.is_some() && has_run_on(task) && self.runs_here(task);
        TaskScope {
            unstored: tasks.iter().map(|task| &task.name).filter(|name| !registry.has(name)).cloned().collect_set(),
            placed: tasks.iter().filter(is_placed).map(|task| task.name.clone()).collect_set(),
            redefined: tasks
                .iter()
                .filter_map(|it| Some((it.name.clone(), self.lasting_checks(it, registry)?)))
                .collect_map(),
            has_labels: self.executor.as_ref().is_some_and(|it| !it.labels.is_empty()) && tasks.iter().any(has_run_on),
            missing_blocks: tasks
                .iter()
                .map(|task| {
                    let mut blocks = self.blocks.undefined_blocks(&task.run.rollout);
                    blocks.extend(registry.retired_address(&task.name).map(RetiredAddress::label));
                    (task.name.clone(), blocks)
                })
                .filter(|(_, blocks)| !blocks.is_empty())
                .collect_map(),
        }
    }

    /// Returns the checks whose results also hold for a task's next definition, or `None` if it is not redefined.
    fn lasting_checks(&self, task: &TaskSpec, registry: &TaskRegistry) -> Option<BTreeSet<Dependency>> {
        let Redefinition::Changed { spec, .. } = self.redefinition(task, registry)? else {
            return Some(BTreeSet::new());
        };
        let [stored, next] = [task.clone(), *spec].map(|spec| self.task_requirements(spec, registry));
        let keeps_sites = stored.queries.iter().all(|query| next.queries.iter().any(|it| it.site() == query.site()));
        let is_lasting = |dependency: &Dependency| match dependency {
            Dependency::Consul | Dependency::Inventory => keeps_sites && stored.kv_queries.is_subset(&next.kv_queries),
            Dependency::Vault => stored.secrets.is_subset(&next.secrets),
            Dependency::Target => stored.target_checks.is_subset(&next.target_checks),
            Dependency::Terraform | Dependency::Providers | Dependency::StorageKey | Dependency::Process => true,
            // This probe checks the next definition separately.
            Dependency::WorkingDir => false,
        };
        Some(next.dependencies.iter().copied().filter(is_lasting).collect_set())
    }

    /// A task that moves to other executors counts as removed from this agent.
    fn redefinition(&self, task: &TaskSpec, registry: &TaskRegistry) -> Option<Redefinition> {
        Some(match Redefinition::of(task, registry)? {
            Redefinition::Changed { spec, .. } if self.runs_here(task) && !self.runs_here(&spec) => {
                Redefinition::Removed
            }
            other => other,
        })
    }

    /// Whether these tasks need exactly what the previous ones needed.
    fn still_hold(&self, previous: &Requirements, tasks: &[TaskSpec], registry: &TaskRegistry) -> bool {
        previous.provider_blocks == registry.local_config().machine().providers.blocks
            && previous.tasks.len() == tasks.len()
            && previous.tasks.iter().zip(tasks).all(|(previous, spec)| {
                previous.spec == *spec
                    && previous.redefinition == self.redefinition(spec, registry)
                    && previous.target_checks == self.checks_for(spec)
                    && previous.missing_config == registry.missing_value(&spec.name)
                    && previous.dependencies.contains(&Dependency::Providers) == self.needs_providers(spec, registry)
            })
    }

    fn runs_here(&self, spec: &TaskSpec) -> bool {
        self.executor.as_ref().is_none_or(|executor| spec.run.run_on.allows(&self.runner.me, &executor.labels))
    }

    fn checks_for(&self, spec: &TaskSpec) -> BTreeSet<CheckedTarget> {
        let targets = spec.run.rollout.targets.iter().filter(|_| self.runs_here(spec));
        targets.filter_map(|name| Some((name.clone(), self.blocks.checks.get(name)?.clone()))).collect_set()
    }

    fn needs_providers(&self, spec: &TaskSpec, registry: &TaskRegistry) -> bool {
        let module = registry.revision(&spec.name).and_then(|revision| revision.module.as_ref());
        self.prepares_providers && self.runs_here(spec) && module.is_some_and(|module| !module.providers.is_empty())
    }

    fn requirements(&self, tasks: Vec<TaskSpec>, registry: &TaskRegistry, read_error: Option<String>) -> Requirements {
        let tasks: Vec<_> = tasks.into_iter().map(|spec| self.task_requirements(spec, registry)).collect();
        let of_tasks = tasks.iter().flat_map(|task| &task.dependencies).copied();
        let dependencies = of_tasks.chain(read_error.as_ref().map(|_| Dependency::StorageKey)).collect_set();
        let provider_blocks = registry.local_config().machine().providers.blocks.clone();
        Requirements { tasks, read_error, dependencies, provider_blocks }
    }

    fn task_requirements(&self, spec: TaskSpec, registry: &TaskRegistry) -> TaskRequirements {
        let providers = self.needs_providers(&spec, registry).then_some(Dependency::Providers);
        let mut requirements = TaskRequirements {
            redefinition: self.redefinition(&spec, registry),
            runs_here: self.runs_here(&spec),
            queries: spec.queries().into_iter().collect_set(),
            kv_queries: BTreeSet::new(),
            secrets: BTreeSet::new(),
            vault_templates: Vec::new(),
            target_checks: self.checks_for(&spec),
            dependencies: providers.into_iter().chain(Dependency::MACHINE).collect_set(),
            missing_config: registry.missing_value(&spec.name),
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
                requirements.vault_templates = template::vault_templates(self.runner.templates(&requirements.spec));
            }
            requirements.dependencies.extend(requirements.target_checks.first().map(|_| Dependency::Target));
        }
        requirements.dependencies.extend(
            requirements.queries.union(&requirements.kv_queries).map(|query| Dependency::for_source(&query.source())),
        );
        requirements
    }
}
