//! One reading of a task's local module from this agent's disk: what the driver must read, and what it has found.
//!
//! An agent loads its configuration only at its start and at a reload, but reads modules all the time. If one commit
//! changes a module and its variables, the module on the disk does not belong to the loaded variables. So a reading that
//! finds something new also checks the configuration on the disk, and is not used if the task has changed there too.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_cluster::collections::Collect as _;

use super::Task;
use super::supplied::module_directory;
use crate::definition::TaskSpec;
use crate::revision::{Digest, Package, PackedModule};
use crate::task::TaskName;

/// The hashes of a task's block and variable files, as this agent has loaded them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LoadedConfig {
    /// Without paths and secrets, so that agents can compare it.
    pub(super) definition: Digest,
    /// With paths and secrets, and without global defaults. It never leaves this agent.
    pub(super) block: Digest,
}

/// The local packages of one task, which the driver shall read.
#[derive(Debug, Clone)]
pub struct ToRead {
    /// The definition that names them.
    pub spec: TaskSpec,
    /// The directory of each, by key.
    pub paths: BTreeMap<String, String>,
    /// The task as it is stored.
    pub task: Arc<Task>,
    /// The last reading that was used.
    pub last: ModuleCopy,
    /// The configuration to which they must belong. `None`: the definition came through the API.
    pub config: Option<LoadedConfig>,
}

impl ToRead {
    /// Lists the package of the task's module, and the nested ones that its runs have found. `None`: none is local.
    pub fn new(spec: &TaskSpec, task: Arc<Task>) -> Option<Self> {
        spec.module()?;
        let modules = task.wanted().into_iter().filter_map(|wanted| wanted.module.as_ref());
        let nested = modules.flat_map(|module| &module.packages).filter(|(key, _)| spec.name != **key);
        let mut paths = nested.filter_map(|(key, it)| Some((key.clone(), it.path.clone()?))).collect_map();
        paths.extend(module_directory(spec).map(|path| (spec.name.to_string(), path)));
        (!paths.is_empty()).then(|| Self { spec: spec.clone(), paths, task, last: ModuleCopy::default(), config: None })
    }

    /// The stored packages with this key, newest first.
    pub fn stored(&self, key: &str) -> impl Iterator<Item = &Package> {
        self.task.revisions.iter().rev().filter_map(move |revision| revision.module.as_ref()?.packages.get(key))
    }

    /// Completes a reading: sets [`ModuleCopy::needs_reload`] if it may not belong to the loaded configuration.
    ///
    /// `tasks_on_disk` reads the configuration, and gives `None` if there is none. It is called only if this module and
    /// the loaded definition have not been seen together before.
    pub fn check_config<'a>(&self, copy: &mut ModuleCopy, tasks_on_disk: impl FnOnce() -> Option<&'a [TaskSpec]>) {
        copy.config = self.config;
        let Some(loaded) = self.config else { return };
        let counted = self.task.record.offers.counted();
        let has_counted = counted.definition == Some(loaded.definition)
            && copy.digests.iter().all(|(key, digest)| counted.parts.get(key) == Some(digest));
        // If the module of a new task is missing, a commit may have moved it.
        let is_comparable = !copy.digests.is_empty() || self.task.wanted().is_some();
        if has_counted || is_comparable && copy.digests == self.last.digests {
            return;
        }
        if let Some(tasks) = tasks_on_disk() {
            let on_disk = tasks.iter().find(|spec| spec.name == self.spec.name);
            copy.needs_reload = on_disk.map(TaskSpec::block_digest) != Some(loaded.block);
        }
    }
}

/// The local packages of one task, as the driver has found them on this agent.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ModuleCopy {
    /// The directories that were read, by key.
    pub paths: BTreeMap<String, String>,
    /// The hash of each package that is there.
    pub digests: BTreeMap<String, Digest>,
    /// The hash of each without unused documents, backups and dotfiles, and without files that appeared during a run.
    pub code_digests: BTreeMap<String, Digest>,
    /// The code hashes as release 0.4 recorded them, with all backups and dotfiles.
    pub former_code_digests: BTreeMap<String, Digest>,
    /// Their files. A leader reads them if [`Self::differs_from`] says so.
    pub packed: Option<Arc<PackedModule>>,
    /// The configuration that was loaded when the reading began.
    pub config: Option<LoadedConfig>,
    /// The task's block or variable files have changed on the disk since then, so nothing may use this reading.
    pub needs_reload: bool,
}

impl ModuleCopy {
    /// Whether it has a package that the task's next run would not use.
    pub fn differs_from(&self, task: &Task) -> bool {
        let module = task.wanted().and_then(|wanted| wanted.module.as_ref());
        let stored = |key| module?.packages.get(key).filter(|it| it.path.is_some()).map(|it| it.digest);
        self.digests.iter().any(|(key, digest)| stored(key) != Some(*digest))
    }

    /// Whether an agent with these files can run the task's next revision, in place or from the stored copy.
    pub(super) fn allows_run_of(&self, task: &Task) -> bool {
        let Some(module) = task.wanted().and_then(|wanted| wanted.module.as_ref()) else { return false };
        let is_available = |(key, digest): (&String, &Digest)| match module.packages.get(key) {
            Some(package) => package.digest == *digest || package.can_run_from_copy(),
            None => !module.definition.is_local(),
        };
        self.digests.iter().all(is_available)
    }
}

/// The answers to some [`ToRead`], by task.
pub type ModuleCopies = BTreeMap<TaskName, ModuleCopy>;

/// What it means for a task that its module and its configuration have both changed on the leader's disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UntilReload {
    /// Runs use the stored copy of its revision.
    KeepsRevision,
    /// Its revision cannot run without the files that were there.
    Waits,
}
