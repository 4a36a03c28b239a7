//! Compares this agent's files with the stored tasks. Everything that the agent reports about its files comes from this
//! comparison.

use std::collections::{BTreeMap, BTreeSet};

use quorate_cluster::collections::Collect as _;
use serde::{Deserialize, Serialize};

use super::{Files, FilesReport, Task, TaskRegistry, TaskRevision, plain_variables};
use crate::definition::TaskSpec;
use crate::definition::spec::Work;
use crate::revision::{Digest, Package};
use crate::task::TaskName;

/// How a task in an agent's configuration differs from the files in effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DefinitionDiff {
    /// Defined differently.
    Changed,
    /// Only in this agent's files.
    OnlyHere,
    /// Not in this agent's files.
    MissingHere,
}

impl DefinitionDiff {
    /// Returns a human-readable description.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Changed => "defined differently",
            Self::OnlyHere => "only in this agent's files",
            Self::MissingHere => "not in this agent's files",
        }
    }
}

/// The result of comparing one agent's files with all stored tasks.
#[derive(Debug, Clone, Default)]
pub struct FilesComparison {
    /// The report that a follower sends to the leader. The sender adds its data directory ID and the sequence number.
    pub report: FilesReport,
    /// The tasks that the configuration defines differently.
    pub definitions: BTreeMap<TaskName, DefinitionDiff>,
    /// The tasks whose module, variables or version constraints differ from their revision.
    pub modules: BTreeSet<TaskName>,
}

impl TaskRegistry {
    /// Compares the loaded configuration and the local modules, as last read from disk, with the stored tasks.
    /// `agent_name` is this agent's name.
    pub fn compare_files(&self, agent_name: &str) -> FilesComparison {
        let mut report = FilesReport {
            agent: agent_name.to_owned(),
            addresses: self.local_config.machine().addresses.clone(),
            ..FilesReport::default()
        };
        for name in self.names() {
            let task = self.entry(&name);
            let files = self.local_config.files(&name, &task);
            if self.local_config.scan_needing_reload(&name, &task).is_some() {
                report.unloaded.insert(name);
            } else if files != Files::default() {
                report.tasks.insert(name, files);
            }
        }
        FilesComparison { report, definitions: self.differences(), modules: self.differing_modules() }
    }

    /// Computes only [`FilesComparison::modules`].
    pub fn differing_modules(&self) -> BTreeSet<TaskName> {
        let with_module = self.tasks.iter().filter(|(_, task)| task.desired().is_some_and(|it| it.module.is_some()));
        let differing = with_module.filter(|(name, task)| match self.local_config.scan_needing_reload(name, task) {
            Some(module_scan) => self.module_differs(name, task, &module_scan.digests),
            None => self.module_differs(name, task, &self.local_config.files(name, task).parts),
        });
        differing.map(|(name, _)| name.clone()).collect_set()
    }

    /// Returns only [`FilesComparison::definitions`], which does not require reading any module directory.
    pub fn differences(&self) -> BTreeMap<TaskName, DefinitionDiff> {
        self.index.differences.clone()
    }

    /// Whether a task's only change since `before` is a directory whose module it does not run. This happens when a
    /// leader catches up with files that a deployment already replaced.
    pub(crate) fn only_unused_directory_changed(&self, name: &str, before: &Self) -> bool {
        let without_directory = |registry: &Self| {
            let mut spec = registry.task(name)?;
            if let Work::Terraform(work) = &mut spec.work {
                work.module.clear();
            }
            Some((registry.revision(name)?.number, spec))
        };
        let task = self.entry(name);
        without_directory(self) == without_directory(before)
            && self.module_differs(name, &task, &self.local_config.files(name, &task).parts)
    }

    /// Returns the tasks whose revision lists a provider without a block, if this agent has loaded one since `before`.
    pub(crate) fn tasks_with_new_block(&self, before: &Self) -> Vec<TaskName> {
        let [loaded, previous] = [self, before].map(|registry| &registry.local_config.machine().providers);
        let has_new_block = |revision: &TaskRevision| {
            let is_new = |id: &String| !previous.blocks.contains(id) && !revision.providers.blocks.contains(id);
            loaded.used_by(&revision.spec).blocks.iter().any(is_new)
        };
        let tasks =
            before.tasks.iter().filter(|(_, task)| task.desired().is_some_and(|revision| has_new_block(revision)));
        tasks.map(|(name, _)| name.clone()).filter(|name| self.has(name)).collect()
    }

    /// Returns a task's definition from this agent's configuration, or from the revision for an API-created task.
    pub fn local_spec(&self, name: &str) -> Option<TaskSpec> {
        if self.entry(name).is_file_defined() { self.local_config.spec(name).cloned() } else { self.task(name) }
    }

    /// Whether this agent's module, variables or version constraints differ from the task's revision. A missing package
    /// is a difference only if the cluster has no copy of it.
    fn module_differs(&self, name: &str, task: &Task, local_digests: &BTreeMap<String, Digest>) -> bool {
        let Some(module) = task.desired().and_then(|desired| desired.module.as_ref()) else { return false };
        let Some(spec) = self.local_spec(name) else { return false };
        let Some(source) = self.local_config.machine().providers.definition(&spec) else { return false };
        let package_differs = |(key, package): (&String, &Package)| match local_digests.get(key) {
            Some(digest) => *digest != package.digest,
            None => package.path.is_some() && !package.is_stored,
        };
        source.digest() != module.definition.digest()
            || Digest::of(&plain_variables(&spec)) != module.variables
            || module.packages.iter().any(package_differs)
    }
}
