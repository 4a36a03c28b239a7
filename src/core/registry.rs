//! The task registry: which tasks exist, and their revisions. Performs no I/O.
//!
//! A [`TaskRevision`] is a task's complete definition, and is never merged with another. The [`TaskRegistry`] stores
//! revisions, and each agent completes them with its own paths and secrets ([`local_settings`]). A new revision comes from an
//! operator ([`submissions`]) or from a change to the configuration files. [`Ownership`] decides when file changes take
//! effect, and the [`Reconciler`] applies its decisions to the registry.
//!
//! Only the leader modifies the registry. It persists each [`RegistryChange`] and notifies the scheduler.
//!
//! `records::tasks` defines the registers, `coordinator` replicates them, and `task` runs the tasks.

mod absence;
mod addresses;
mod adoption;
mod candidates;
mod comparison;
mod index;
mod local_config;
mod local_settings;
mod migration;
mod module_copy;
mod module_scans;
mod overrides;
mod ownership;
mod provider_blocks;
mod reconciler;
mod record;
mod repository;
mod rollback;
mod submissions;
mod task;
mod task_revision;
#[cfg(test)]
mod tests;
mod written_buffer;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_cluster::collections::Sort as _;
use serde::{Deserialize, Serialize};

pub use self::absence::Absence;
pub use self::adoption::{Adoption, Agents, FilesReport, HeldBack, Reporters};
pub use self::comparison::{DefinitionDiff, FilesComparison};
use self::index::RegistryIndex;
pub use self::local_config::LocalConfig;
pub use self::local_settings::{
    LocalSettings, Providers, Secrets, localize_module, module_directory, pin_to_snapshot, plain_variables,
};
pub use self::module_copy::{LoadedConfig, ModuleScan, ModuleScanRequest, ModuleScans, PendingReloadBehavior};
use self::overrides::Setting;
pub use self::overrides::{SettingDigests, apply_agent_overrides};
pub use self::ownership::{Files, Ownership};
pub use self::provider_blocks::MISSING_BLOCK_ADVICE;
pub use self::reconciler::Reconciler;
pub use self::record::{Hash, RuntimeChange, StoredSchedule, TaskId, TaskOrigin, TaskRecord, hash, is_hash_of};
pub use self::repository::{Commit, DirectoryCommit, TaskDirectory};
pub use self::rollback::RevisionOutcome;
pub use self::submissions::{Source, Submission};
pub use self::task::{REVISIONS_MAX, Task};
pub use self::task_revision::{Rejection, TaskRevision};
use crate::definition::TaskSpec;
pub use crate::definition::provider_addresses::{ProviderAddresses, RetiredAddress};
use crate::revision::{RevisionCause, RevisionOrigin};
use crate::rules::{Rule, Rules};
use crate::task::{TaskName, definition_features, has_early_runs};

/// The tasks by name. Copies share their memory, so a change after a snapshot does not copy the other tasks.
pub type TasksByName = rpds::RedBlackTreeMapSync<TaskName, Arc<Task>>;

/// A task whose record or revisions have changed.
#[derive(Debug, Clone)]
pub struct RegistryChange {
    /// The name of the changed task.
    pub name: TaskName,
    /// The task as stored before the change.
    pub before: Arc<Task>,
}

/// The leader that is modifying the registry, as of the time of the change.
#[derive(Debug, Clone, Default)]
pub struct LeaderInfo {
    /// The agents that can become the leader.
    pub agents: Agents,
    /// The leader's name, data directory and epoch, and the current time.
    pub origin: RevisionOrigin,
    /// Whether the cluster stores modules. If not, each agent runs its own files, so the leader's files always take
    /// effect.
    pub stores_modules: bool,
    /// The cluster version whose agents must be able to read each revision.
    pub reader_version: u8,
}

impl LeaderInfo {
    /// Whether a revision may have `has_written_buffer`, which an older leader would drop.
    fn may_store_written_buffer(&self) -> bool {
        !self.stores_modules || has_early_runs(self.reader_version)
    }

    /// Whether a revision may have this definition. One unreadable revision makes its whole task unreadable.
    pub fn may_store(&self, spec: &TaskSpec) -> bool {
        !self.stores_modules || definition_features(spec).all(|feature| feature.since() <= self.reader_version)
    }
}

/// Why a registry change was rejected. Nothing changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RegistryError {
    /// The task name is taken. The message matches CTS.
    #[error("task with name {0} already exists")]
    Exists(TaskName),
    /// The task does not exist. The message matches CTS.
    #[error("a task with name '{0}' does not exist or has not been initialized yet")]
    Unknown(TaskName),
    /// The leader's configuration files do not define the task.
    #[error(
        "the leader's configuration files do not define task '{0}': reload the leader, or send the task with \
         -task-file. To remove a task that is no longer configured, use `task delete`"
    )]
    NotInFiles(TaskName),
    /// The task has no such revision.
    #[error(
        "task '{0}' has no matching revision to roll back to: run `quorate task history {0}` to list its revisions"
    )]
    NoRevision(TaskName),
    /// The leader is missing a secret that the revision references.
    #[error("this revision of task '{0}' needs {1}, which the leader does not have")]
    MissingValue(TaskName, String),
    /// The leader is missing a provider block that the task needs.
    #[error(
        "task '{0}' would apply to a provider's default target, because no `terraform_provider` {1:?} is configured on \
         the leader. {MISSING_BLOCK_ADVICE}"
    )]
    MissingBlock(TaskName, String),
    /// The task's executors are missing a provider block that it lists.
    #[error(
        "task '{0}' could not run, because no `terraform_provider` {1:?} is configured on the available members that \
         match its `run_on`. {MISSING_BLOCK_ADVICE}"
    )]
    MissingExecutorBlock(TaskName, String),
    /// A pipeline sent an edit of a task that was rolled back.
    #[error(
        "task '{0}' was rolled back, and its files still differ from that revision. Revert the change in the directory \
         first, or deploy the task with -task-file"
    )]
    RolledBack(TaskName),
    /// Another revision was submitted since the plan.
    #[error("task '{0}' has been changed or deleted since the plan: plan it again")]
    Superseded(TaskName),
}

/// The result of a reload.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReloadDiff {
    /// Tasks that are new.
    pub added: Vec<TaskName>,
    /// Tasks whose definition changed.
    pub changed: Vec<TaskName>,
    /// Tasks that no longer exist.
    pub removed: Vec<TaskName>,
    /// Tasks that are in the configuration files but were deleted at runtime, and remain deleted.
    pub still_deleted: Vec<TaskName>,
    /// Tasks whose new edit on the leader has no effect, because an operator owns them.
    #[serde(skip)]
    pub unapplied: Vec<TaskName>,
    /// The new revision number of each added or changed task.
    pub revisions: BTreeMap<TaskName, u64>,
    /// The tasks whose files on this agent are not in effect, each with the agents that are missing those files.
    pub waiting: BTreeMap<TaskName, Vec<String>>,
    /// The tasks whose definition on this agent waits for provider blocks, each with those blocks. Every agent finds
    /// its own.
    #[serde(skip)]
    pub needs_provider: BTreeMap<TaskName, BTreeSet<String>>,
}

impl ReloadDiff {
    /// Whether nothing changed.
    pub fn is_empty(&self) -> bool {
        self.added.is_empty() && self.changed.is_empty() && self.removed.is_empty()
    }
}

/// All stored tasks with their revisions, and this agent's local configuration and modules. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct TaskRegistry {
    local_config: LocalConfig,
    tasks: TasksByName,
    index: Arc<RegistryIndex>,
    /// The previous value of each changed task.
    changed: BTreeMap<TaskName, Arc<Task>>,
    version: u64,
    rules: Rules,
}

impl TaskRegistry {
    /// Creates a registry with no stored tasks.
    pub fn new(local_config: LocalConfig, rules: Rules) -> Self {
        Self {
            index: RegistryIndex::new(&TasksByName::default(), &local_config).into(),
            local_config,
            rules,
            ..Self::default()
        }
    }

    /// Returns a registry with this agent's files and these stored tasks.
    #[must_use]
    pub fn with_tasks(&self, tasks: TasksByName) -> Self {
        let index = RegistryIndex::new(&tasks, &self.local_config).into();
        Self {
            local_config: self.local_config.clone(),
            tasks,
            index,
            changed: BTreeMap::new(),
            version: self.version + 1,
            rules: self.rules,
        }
    }

    /// Returns this agent's configuration and local modules.
    pub fn local_config(&self) -> &LocalConfig {
        &self.local_config
    }

    /// Replaces this agent's configured tasks, without creating revisions.
    pub fn set_local_specs(&mut self, specs: Vec<TaskSpec>) {
        self.local_config.set_specs(specs);
        self.index = RegistryIndex::new(&self.tasks, &self.local_config).into();
        self.version += 1;
    }

    /// Replaces this agent's local settings, without creating revisions.
    pub fn set_local_settings(&mut self, machine: LocalSettings) {
        self.local_config.set_machine(machine);
        self.version += 1;
    }

    /// Returns the entry for every task name that has stored data.
    pub fn stored_tasks(&self) -> &TasksByName {
        &self.tasks
    }

    /// Returns a counter that increases with every change except revision outcomes.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// Returns all tasks as this agent would run them: file-defined tasks in configuration order, then API-created
    /// tasks by age.
    pub fn tasks(&self) -> Vec<TaskSpec> {
        self.tasks_where(|_| true)
    }

    /// Returns the [`Self::tasks`] that satisfy `condition`.
    pub fn tasks_where(&self, condition: fn(&Task) -> bool) -> Vec<TaskSpec> {
        let mut names: Vec<_> = self.tasks.iter().filter(|(_, task)| condition(task)).collect();
        names.stable_sort_by_key(|(name, task)| {
            (task.record.order(), self.local_config.position(name).unwrap_or(usize::MAX))
        });
        names.into_iter().filter_map(|(name, _)| self.task(name)).collect()
    }

    /// Whether a change leaves its task at the same position in [`Self::tasks`], or adds it at the end.
    pub fn preserves_order(&self, RegistryChange { name, before }: &RegistryChange) -> bool {
        let order = self.entry(name).record.order();
        match before.desired() {
            _ if !self.has(name) => false,
            Some(_) => order == before.record.order(),
            None => order.is_some() && order == self.index.newest_order,
        }
    }

    /// Returns [`Self::tasks`] plus this agent's configured tasks that the cluster has not stored yet.
    pub fn expected_tasks(&self) -> Vec<TaskSpec> {
        let unstored = self.local_config.specs().iter().filter(|spec| !self.tasks.contains_key(&spec.name));
        self.tasks().into_iter().chain(unstored.cloned()).collect()
    }

    /// Returns the definition that this agent would use for the task's next run.
    pub fn task(&self, name: &str) -> Option<TaskSpec> {
        Some(self.spec_of(self.revision(name)?))
    }

    /// Returns the revision for a task's next run.
    pub fn revision(&self, name: &str) -> Option<&Arc<TaskRevision>> {
        self.tasks.get(name)?.desired()
    }

    /// Returns the ID of the task that currently has this name.
    pub fn id(&self, name: &str) -> Option<TaskId> {
        self.tasks.get(name).filter(|task| task.desired().is_some()).map(|task| task.record.id)
    }

    /// Whether a task with this name exists.
    pub fn has(&self, name: &str) -> bool {
        self.revision(name).is_some()
    }

    /// Whether a task with this name exists, including one from an earlier release that only another agent's
    /// configuration defines.
    pub fn is_known(&self, name: &str) -> bool {
        self.tasks.get(name).is_some_and(|task| !task.record.deleted)
    }

    /// Returns the last revision of each removed task that had a module.
    pub fn removed_task_revisions(&self) -> impl Iterator<Item = &Arc<TaskRevision>> {
        self.tasks.values().filter(|task| task.record.deleted).filter_map(|task| task.revisions.last())
    }

    /// Returns this agent's configured tasks that were deleted at runtime.
    pub fn deleted_task_names(&self) -> Vec<TaskName> {
        self.index.deleted.values().cloned().collect()
    }

    /// Returns the definition that this agent uses to run a revision.
    pub fn spec_of(&self, revision: &TaskRevision) -> TaskSpec {
        self.fill_local_values(revision, &self.entry(&revision.spec.name).record).0
    }

    /// Describes a secret or provider block that a task's revision has, and this agent is missing to run it.
    pub fn missing_value(&self, name: &str) -> Option<String> {
        let revision = self.revision(name)?;
        let block = self.missing_blocks(&revision.spec).into_iter().find(|id| revision.providers.blocks.contains(id));
        let missing_secret = || self.fill_local_values(revision, &self.entry(name).record).1;
        block.map(|id| format!("the block terraform_provider {id:?}")).or_else(missing_secret)
    }

    /// Fills in a revision's paths and secrets from this agent's configuration and the task record. Also describes a missing
    /// secret.
    fn fill_local_values(&self, revision: &TaskRevision, record: &TaskRecord) -> (TaskSpec, Option<String>) {
        let mut spec = TaskSpec { enabled: record.is_enabled(), ..revision.spec.clone() };
        let machine = self.local_config.machine();
        let mut secrets = Secrets::default();
        if matches!(record.origin, TaskOrigin::Files { .. }) {
            let local_spec = self.local_config.spec(&spec.name);
            local_settings::localize_paths(&mut spec, local_spec, &machine.working_dir);
            revision.restore_uploaded_program(&mut spec);
            secrets = local_spec.map_or_default(Secrets::from_spec);
            if !self.rules.is_enabled(Rule::RunUsesOnlyRevision)
                && let Some(local_spec) = local_spec
            {
                spec.condition = local_spec.condition.clone();
            }
            if let Some(local_spec) = local_spec {
                apply_agent_overrides(&mut spec, local_spec, &agent_overrides_of(revision, record));
            }
        } else if machine.is_clustered {
            // A standalone agent keeps the stored directory, because it may contain the Terraform state.
            local_settings::localize_paths(&mut spec, None, &machine.working_dir);
        }
        secrets.0.extend(record.secrets.0.clone());
        let missing_secret = secrets.fill(&mut spec).map(|name| format!("the value of {name}"));
        (spec, missing_secret)
    }

    /// Returns the hashes of the per-agent overrides that an agent may apply to a task's next run.
    pub fn agent_overrides(&self, name: &str) -> Vec<[u8; 16]> {
        self.revision(name).map_or_default(|revision| agent_overrides_of(revision, &self.entry(name).record))
    }

    /// Returns this agent's configured task names in order, followed by the other stored names.
    pub fn names(&self) -> Vec<TaskName> {
        let stored_only = self.tasks.keys().filter(|name| self.local_config.spec(name).is_none());
        self.local_config.specs().iter().map(|spec| &spec.name).chain(stored_only).cloned().collect()
    }

    /// Returns the stored entry for a name, or an empty one.
    pub fn entry(&self, name: &str) -> Arc<Task> {
        self.tasks.get(name).cloned().unwrap_or_default()
    }

    /// Edits a task, and queues it for [`Self::take_changes`] if it changed. `timestamp` is in Unix seconds.
    fn edit(&mut self, name: &TaskName, timestamp: i64, change: impl FnOnce(&mut Task)) {
        let before = self.entry(name);
        let mut task = Task::clone(&before);
        change(&mut task);
        if let Some(desired) = task.desired().cloned() {
            task.record.update_schedule(&desired.spec, timestamp);
        }
        if task == *before {
            return;
        }
        self.changed.entry(name.clone()).or_insert(before);
        self.set_stored(name, task);
        self.version += 1;
    }

    /// Replaces a task without queuing a change. An empty task is removed.
    pub(crate) fn set_stored(&mut self, name: &TaskName, task: Task) {
        let before = self.entry(name);
        if task.is_empty() {
            self.tasks.remove_mut(name);
        } else if task == *before {
            return;
        } else {
            self.tasks.insert_mut(name.clone(), task.into());
        }
        Arc::make_mut(&mut self.index).update(name, &before, &self.tasks, &self.local_config);
    }

    /// Returns the tasks that the queued changes create.
    pub fn added_task_names(&self) -> Vec<TaskName> {
        let added = self.changed.iter().filter(|(name, before)| before.desired().is_none() && self.has(name));
        added.map(|(name, _)| name.clone()).collect()
    }

    /// Returns a task as it was before its queued changes, or `None` if it has none.
    pub fn before_changes(&self, name: &str) -> Option<&Arc<Task>> {
        self.changed.get(name)
    }

    /// Whether any changes are queued for [`Self::take_changes`].
    pub fn has_changes(&self) -> bool {
        !self.changed.is_empty()
    }

    /// Returns the changes since the last call, in configuration order.
    pub fn take_changes(&mut self) -> Vec<RegistryChange> {
        let changed = std::mem::take(&mut self.changed).into_iter();
        let mut changes: Vec<_> = changed.map(|(name, before)| RegistryChange { name, before }).collect();
        changes.stable_sort_by_key(|change| self.local_config.position(&change.name).unwrap_or(usize::MAX));
        changes
    }

    /// Takes the queued change of one task.
    pub fn take_change(&mut self, name: &str) -> Option<RegistryChange> {
        self.changed.remove_entry(name).map(|(name, before)| RegistryChange { name, before })
    }

    /// Queues a task as changed, because something that it depends on changed.
    pub fn mark_changed(&mut self, name: &TaskName) {
        let before = self.entry(name);
        self.changed.entry(name.clone()).or_insert(before);
    }
}

/// Returns the stored per-agent overrides that apply to a revision. A command that an operator deployed or rolled back to is
/// the same on every agent. `run_env` comes only from configuration files, so neither operation affects it.
fn agent_overrides_of(revision: &TaskRevision, record: &TaskRecord) -> Vec<[u8; 16]> {
    let is_manual = matches!(revision.cause, RevisionCause::Deploy | RevisionCause::Rollback);
    let settings: &[Setting] = if is_manual { &[Setting::EnvNames] } else { &Setting::ALL };
    record.ownership.agent_overrides().hashes(settings)
}
