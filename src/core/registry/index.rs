//! An incrementally updated index over all tasks, so that no request or snapshot has to scan the registry.

use std::collections::{BTreeMap, BTreeSet};

use super::{DefinitionDiff, LocalConfig, Task, TasksByName};
use crate::task::TaskName;

/// For registries up to this size, debug builds compare the index with a rebuilt one after every change.
const DEBUG_CHECK_MAX_TASKS: usize = 16;

/// Derived from the stored tasks and this agent's config files.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct RegistryIndex {
    /// The tasks that the config files define differently from the files that last took effect.
    pub(super) differences: BTreeMap<TaskName, DefinitionDiff>,
    /// The tasks in the config files that were deleted at run time, by their position in the files.
    pub(super) deleted: BTreeMap<usize, TaskName>,
    /// The highest [`super::TaskRecord::order`].
    pub(super) newest_order: Option<u64>,
    /// The existing tasks with uppercase letters in their names: the lowercase name, then the real one.
    mixed_case: BTreeSet<(String, TaskName)>,
}

impl RegistryIndex {
    pub(super) fn new(tasks: &TasksByName, local_config: &LocalConfig) -> Self {
        let mut index = Self::default();
        for (name, task) in tasks {
            index.add(name, task, local_config);
        }
        for spec in local_config.specs().iter().filter(|spec| !tasks.contains_key(&spec.name)) {
            index.add(&spec.name, &Task::default(), local_config);
        }
        index
    }

    /// Updates the entries of one task, which has changed from `before` to what `tasks` contains.
    pub(super) fn update(&mut self, name: &TaskName, before: &Task, tasks: &TasksByName, local_config: &LocalConfig) {
        let task = tasks.get(name).cloned().unwrap_or_default();
        self.differences.remove(name);
        self.mixed_case.remove(&(name.to_ascii_lowercase(), name.clone()));
        if let Some(position) = local_config.position(name) {
            self.deleted.remove(&position);
        }
        if before.record.order() == self.newest_order && task.record.order() < self.newest_order {
            self.newest_order = tasks.values().filter_map(|it| it.record.order()).max();
        }
        self.add(name, &task, local_config);
        debug_assert!(
            tasks.size().max(local_config.specs().len()) > DEBUG_CHECK_MAX_TASKS
                || *self == Self::new(tasks, local_config)
        );
    }

    /// Whether an existing task has this lowercase name with some letters in uppercase.
    pub(super) fn has_mixed_case_name(&self, lowercase: &str) -> bool {
        self.mixed_case.range((lowercase.to_owned(), TaskName::default())..).next().is_some_and(|it| it.0 == lowercase)
    }

    fn add(&mut self, name: &TaskName, task: &Task, local_config: &LocalConfig) {
        let in_effect = task.record.ownership.files_in_effect().definition;
        let difference = match (local_config.digest(name), in_effect) {
            (local_digest, in_effect) if local_digest == in_effect => None,
            (None, _) => Some(DefinitionDiff::MissingHere),
            (_, None) if task.desired().is_none() => Some(DefinitionDiff::OnlyHere),
            _ => Some(DefinitionDiff::Changed),
        };
        self.differences.extend(difference.map(|diff| (name.clone(), diff)));
        if task.record.deleted && in_effect.is_some() {
            self.deleted.extend(local_config.position(name).map(|position| (position, name.clone())));
        }
        self.newest_order = self.newest_order.max(task.record.order());
        if name.bytes().any(|byte| byte.is_ascii_uppercase()) && task.desired().is_some() {
            self.mixed_case.insert((name.to_ascii_lowercase(), name.clone()));
        }
    }
}
