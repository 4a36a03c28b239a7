//! A *scan* reads and hashes a task's local module directories. This file defines what the driver must read, and what
//! it found.
//!
//! An agent loads its configuration only at startup and on reload, but scans modules continually. If one commit changes
//! both a module and its variables, the module on disk no longer matches the loaded variables. A scan that finds a
//! change therefore also checks the configuration on disk, and is not used if the task changed there too.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_cluster::collections::Collect as _;

use super::Task;
use super::local_settings::module_directory;
use crate::definition::TaskSpec;
use crate::revision::{Digest, Package, PackedModule};
use crate::task::TaskName;

/// The hashes of a task's block and variable files, as this agent has loaded them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LoadedConfig {
    /// The hash without paths and secrets, which is comparable across agents.
    pub(super) definition: Digest,
    /// The hash with paths and secrets but without global defaults. Never leaves this agent.
    pub(super) block: Digest,
}

/// A request for the driver to read and hash one task's local module directories.
#[derive(Debug, Clone)]
pub struct ModuleScanRequest {
    /// The definition that references the packages.
    pub spec: TaskSpec,
    /// Each package's directory, by package key.
    pub paths: BTreeMap<String, String>,
    /// The task as it is stored.
    pub task: Arc<Task>,
    /// The last accepted result of reading these directories.
    pub last_scan: ModuleScan,
    /// The configuration that the packages must belong to. `None` if the definition came from the API.
    pub config: Option<LoadedConfig>,
}

impl ModuleScanRequest {
    /// Lists the task's module package and the nested packages that its runs discovered. Returns `None` if none is
    /// local.
    pub fn new(spec: &TaskSpec, task: Arc<Task>) -> Option<Self> {
        spec.module()?;
        let modules = task.desired().into_iter().filter_map(|desired| desired.module.as_ref());
        let nested_packages = modules.flat_map(|module| &module.packages).filter(|(key, _)| spec.name != **key);
        let mut paths = nested_packages.filter_map(|(key, it)| Some((key.clone(), it.path.clone()?))).collect_map();
        paths.extend(module_directory(spec).map(|path| (spec.name.to_string(), path)));
        (!paths.is_empty()).then(|| Self {
            spec: spec.clone(),
            paths,
            task,
            last_scan: ModuleScan::default(),
            config: None,
        })
    }

    /// Returns the stored packages with this key, latest first.
    pub fn stored_packages(&self, key: &str) -> impl Iterator<Item = &Package> {
        self.task.revisions.iter().rev().filter_map(move |revision| revision.module.as_ref()?.packages.get(key))
    }

    /// Sets [`ModuleScan::needs_reload`] if the module that was just read from disk may not belong to the loaded
    /// configuration.
    ///
    /// `tasks_on_disk` reads the configuration, and returns `None` if there is none. It is called only if this module
    /// and the loaded definition have not been seen together before.
    pub fn check_config<'a>(
        &self,
        module_scan: &mut ModuleScan,
        tasks_on_disk: impl FnOnce() -> Option<&'a [TaskSpec]>,
    ) {
        module_scan.config = self.config;
        let Some(loaded_config) = self.config else { return };
        let in_effect = self.task.record.ownership.files_in_effect();
        let is_in_effect = in_effect.definition == Some(loaded_config.definition)
            && module_scan.digests.iter().all(|(key, digest)| in_effect.parts.get(key) == Some(digest));
        // If the module of a new task is missing, a commit may have moved it.
        let is_comparable = !module_scan.digests.is_empty() || self.task.desired().is_some();
        if is_in_effect || is_comparable && module_scan.digests == self.last_scan.digests {
            return;
        }
        if let Some(tasks) = tasks_on_disk() {
            let on_disk = tasks.iter().find(|spec| spec.name == self.spec.name);
            module_scan.needs_reload = on_disk.map(TaskSpec::block_digest) != Some(loaded_config.block);
        }
    }
}

/// The hashes and, if needed, the contents of one task's local module directories on this agent.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ModuleScan {
    /// The directories that were read, by key.
    pub paths: BTreeMap<String, String>,
    /// The hash of each package that exists.
    pub digests: BTreeMap<String, Digest>,
    /// Each package's hash without unused documents, backups, dotfiles, and files that appeared during a run.
    pub code_digests: BTreeMap<String, Digest>,
    /// The package contents. A leader reads them if [`Self::differs_from`] returns `true`.
    pub packed: Option<Arc<PackedModule>>,
    /// The configuration that was loaded when the agent started reading the directories.
    pub config: Option<LoadedConfig>,
    /// Whether the task's block or variable files changed on disk after they were loaded. If so, this result must not
    /// be used.
    pub needs_reload: bool,
}

impl ModuleScan {
    /// Whether the directories contain a module package that the task's next run would not use.
    pub fn differs_from(&self, task: &Task) -> bool {
        let module = task.desired().and_then(|desired| desired.module.as_ref());
        let stored_digest = |key| module?.packages.get(key).filter(|it| it.path.is_some()).map(|it| it.digest);
        self.digests.iter().any(|(key, digest)| stored_digest(key) != Some(*digest))
    }

    /// Whether an agent with these files can run the task's next revision, in place or from the stored copy.
    pub(super) fn can_run(&self, task: &Task) -> bool {
        let Some(module) = task.desired().and_then(|desired| desired.module.as_ref()) else { return false };
        let is_available = |(key, digest): (&String, &Digest)| match module.packages.get(key) {
            Some(package) => package.digest == *digest || package.can_run_from_copy(),
            None => !module.definition.is_local(),
        };
        self.digests.iter().all(is_available)
    }
}

/// The results of [`ModuleScanRequest`] requests, keyed by task.
pub type ModuleScans = BTreeMap<TaskName, ModuleScan>;

/// How a task behaves until a reload, when both its module and its configuration changed on the leader's disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PendingReloadBehavior {
    /// Runs use the stored copy of the revision.
    UseStoredRevision,
    /// The task waits, because its revision cannot run without the original files.
    Wait,
}
