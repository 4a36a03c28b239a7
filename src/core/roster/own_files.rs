//! What this agent has for each task: its configuration, and the local modules as the driver has last read them.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::supplied::{Machine, module_directory, portable};
use super::task_revision::PROVIDERS_PART;
use super::{Files, Origin, Task};
use crate::revision::{Digest, Package, Packed};
use crate::task::{TaskName, TaskSpec};

/// The local packages of one task, which the driver shall read.
#[derive(Debug, Clone)]
pub struct ToRead {
    /// The definition that names them.
    pub spec: TaskSpec,
    /// The directory of each, by key.
    pub paths: BTreeMap<String, String>,
    /// The task as it is stored.
    pub task: Arc<Task>,
    /// What was read last.
    pub last: ModuleCopy,
}

impl ToRead {
    /// The packages of the task's module, and the nested ones that its runs have found. `None`: there are none.
    pub fn new(spec: &TaskSpec, task: Arc<Task>) -> Option<Self> {
        spec.module()?;
        let modules = task.wanted().into_iter().filter_map(|wanted| wanted.module.as_ref());
        let nested = modules.flat_map(|module| &module.packages).filter(|(key, _)| spec.name != **key);
        let mut paths: BTreeMap<_, _> = nested.filter_map(|(key, it)| Some((key.clone(), it.path.clone()?))).collect();
        paths.extend(module_directory(spec).map(|path| (spec.name.to_string(), path)));
        (!paths.is_empty()).then(|| Self { spec: spec.clone(), paths, task, last: ModuleCopy::default() })
    }

    /// The stored packages with this key, newest first.
    pub fn stored(&self, key: &str) -> impl Iterator<Item = &Package> {
        self.task.revisions.iter().rev().filter_map(move |revision| revision.module.as_ref()?.packages.get(key))
    }
}

/// The local packages of one task on this agent.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ModuleCopy {
    /// The directories that were read, by key.
    pub paths: BTreeMap<String, String>,
    /// The hash of each package that is there.
    pub digests: BTreeMap<String, Digest>,
    /// Their files. A leader reads them if [`Self::differs_from`] says so.
    pub packed: Option<Arc<Packed>>,
}

impl ModuleCopy {
    /// Whether it has a package that the task's next run would not use.
    pub fn differs_from(&self, task: &Task) -> bool {
        let module = task.wanted().and_then(|wanted| wanted.module.as_ref());
        let stored = |key| module?.packages.get(key).filter(|it| it.path.is_some()).map(|it| it.digest);
        self.digests.iter().any(|(key, digest)| stored(key) != Some(*digest))
    }
}

/// The answers to some [`ToRead`], by task.
pub type ModuleCopies = BTreeMap<TaskName, ModuleCopy>;

/// See the module.
#[derive(Debug, Clone, Default)]
pub struct OwnFiles {
    machine: Arc<Machine>,
    specs: Arc<[TaskSpec]>,
    /// The place of each name in `specs`, and its [`Files::definition`].
    index: Arc<BTreeMap<TaskName, (usize, Digest)>>,
    copies: Arc<ModuleCopies>,
}

impl OwnFiles {
    /// The tasks of a configuration.
    pub fn new(specs: Vec<TaskSpec>, machine: Machine) -> Self {
        let mut own = Self { machine: machine.into(), ..Self::default() };
        own.set_specs(specs);
        own
    }

    pub(super) fn set_specs(&mut self, specs: Vec<TaskSpec>) {
        let entry = |(place, spec): (usize, &TaskSpec)| (spec.name.clone(), (place, Digest::of(&portable(spec))));
        self.index = Arc::new(specs.iter().enumerate().rev().map(entry).collect());
        (self.specs, self.copies) = (specs.into(), Arc::default());
    }

    /// The settings of this agent.
    pub fn machine(&self) -> &Machine {
        &self.machine
    }

    /// The tasks of its configuration.
    pub fn specs(&self) -> &[TaskSpec] {
        &self.specs
    }

    /// One of them.
    pub fn spec(&self, name: &str) -> Option<&TaskSpec> {
        self.place(name).map(|place| &self.specs[place])
    }

    pub(super) fn place(&self, name: &str) -> Option<usize> {
        self.index.get(name).map(|(place, _)| *place)
    }

    /// The hash of a task's definition in the configuration.
    pub fn digest(&self, name: &str) -> Option<Digest> {
        self.index.get(name).map(|(_, digest)| *digest)
    }

    /// Whether the configuration has this task, and otherwise than the files that last counted.
    pub(super) fn redefines(&self, name: &str, task: &Task) -> bool {
        self.digest(name).is_some_and(|own| Some(own) != task.record.offers.counted().definition)
    }

    /// The definition whose module and providers belong to this agent's files of a task. A task of the API has such files
    /// too. A deleted task has none, so the edit of a module that it shares does not bring it back.
    fn user_of_parts<'a>(&'a self, name: &str, task: &'a Task) -> Option<&'a TaskSpec> {
        match &task.record.origin {
            _ if self.redefines(name, task) => self.spec(name),
            Origin::Files { .. } => self.spec(name).filter(|_| !task.record.deleted),
            Origin::Api { .. } => task.newest().filter(|it| !it.has_sent_module()).map(|it| &it.spec),
        }
    }

    /// What the driver must read to know this agent's files of a task.
    pub fn to_read(&self, name: &str, task: &Arc<Task>) -> Option<ToRead> {
        let last = self.copies.get(name).cloned().unwrap_or_default();
        Some(ToRead { last, ..ToRead::new(self.user_of_parts(name, task)?, task.clone())? })
    }

    /// What was last read for this definition.
    pub(super) fn copy(&self, spec: &TaskSpec) -> Option<&ModuleCopy> {
        self.copies.get(&spec.name).filter(|copy| copy.paths.get(spec.name.as_str()) == module_directory(spec).as_ref())
    }

    /// Returns whether the files are others than those that were read before.
    pub(super) fn set_copy(&mut self, name: &TaskName, copy: ModuleCopy) -> bool {
        let is_edited = self.copies.get(name).is_none_or(|last| last.digests != copy.digests);
        if self.copies.get(name) != Some(&copy) {
            Arc::make_mut(&mut self.copies).insert(name.clone(), copy);
        }
        is_edited
    }

    /// The hashes of what this agent has for a task.
    pub fn files(&self, name: &str, task: &Task) -> Files {
        let mut parts = BTreeMap::new();
        if let Some(spec) = self.user_of_parts(name, task).filter(|spec| spec.module().is_some()) {
            parts = self.copy(spec).map(|copy| copy.digests.clone()).unwrap_or_default();
            parts.insert(PROVIDERS_PART.to_owned(), Digest::of(&self.machine.providers.of(spec)));
        }
        Files { definition: self.digest(name), parts }
    }
}
