//! This agent's files for each task: its configuration, and what the driver last read from the local module
//! directories.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_cluster::collections::Collect as _;

use super::local_settings::{LocalSettings, module_directory, portable_spec};
use super::module_copy::{LoadedConfig, ModuleScan, ModuleScanRequest, ModuleScans};
use super::task_revision::PROVIDERS_PART;
use super::{Files, SettingDigests, Task, TaskOrigin};
use crate::definition::TaskSpec;
use crate::revision::Digest;
use crate::task::TaskName;

/// The loaded configuration and the local modules of this agent. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct LocalConfig {
    machine: Arc<LocalSettings>,
    specs: Arc<[TaskSpec]>,
    /// The position of each task in `specs`, and its hashes.
    index: Arc<BTreeMap<TaskName, (usize, LoadedConfig)>>,
    /// The [`Files::settings`] of each of `specs`.
    settings: Arc<[SettingDigests]>,
    /// Each module as last read from disk while it matched the loaded configuration.
    module_scans: Arc<ModuleScans>,
    /// Each module as most recently read from disk. It may contain an edit that no run has used yet, or require a
    /// reload.
    latest_scans: Arc<ModuleScans>,
}

impl LocalConfig {
    /// Creates the state for an agent with these configured tasks that has not read any module directory yet.
    pub fn new(specs: Vec<TaskSpec>, machine: LocalSettings) -> Self {
        let mut config = Self { machine: machine.into(), ..Self::default() };
        config.set_specs(specs);
        config
    }

    /// Replaces the configuration, and discards the modules that were read for the previous one.
    pub(super) fn set_specs(&mut self, specs: Vec<TaskSpec>) {
        let entry = |(index, spec): (usize, &TaskSpec)| {
            let config = LoadedConfig { definition: Digest::of(&portable_spec(spec)), block: spec.block_digest() };
            (spec.name.clone(), (index, config))
        };
        self.settings = specs.iter().map(SettingDigests::from_spec).collect();
        self.index = Arc::new(specs.iter().enumerate().rev().map(entry).collect_map());
        self.specs = specs.into();
        self.module_scans = Arc::default();
        self.latest_scans = Arc::default();
    }

    pub(super) fn set_machine(&mut self, machine: LocalSettings) {
        self.machine = machine.into();
    }

    /// Returns this agent's local settings.
    pub fn machine(&self) -> &LocalSettings {
        &self.machine
    }

    /// Returns the configured tasks.
    pub fn specs(&self) -> &[TaskSpec] {
        &self.specs
    }

    /// Returns the configured task with this name.
    pub fn spec(&self, name: &str) -> Option<&TaskSpec> {
        self.position(name).map(|index| &self.specs[index])
    }

    /// Returns a task's position in the configuration.
    pub(super) fn position(&self, name: &str) -> Option<usize> {
        self.index.get(name).map(|(index, _)| *index)
    }

    pub(super) fn config(&self, name: &str) -> Option<LoadedConfig> {
        self.index.get(name).map(|(_, config)| *config)
    }

    /// Returns the hash of a task's configured definition, excluding paths and secrets.
    pub fn digest(&self, name: &str) -> Option<Digest> {
        self.config(name).map(|config| config.definition)
    }

    /// Returns separate hashes for the settings that agents may override, and for the rest.
    pub(super) fn settings(&self, name: &str) -> Option<SettingDigests> {
        self.position(name).map(|index| self.settings[index])
    }

    /// Whether the configuration defines this task, and differently from the files in effect.
    pub(super) fn redefines(&self, name: &str, task: &Task) -> bool {
        self.digest(name).is_some_and(|digest| Some(digest) != task.record.ownership.files_in_effect().definition)
    }

    /// Whether a revision from this agent's files would take its definition from the configuration. If not, the task
    /// was created through the API, and takes only its module and providers from files.
    pub(super) fn defines(&self, name: &str, task: &Task) -> bool {
        task.is_file_defined() || self.redefines(name, task)
    }

    /// Returns the definition that specifies a task's module and providers on this agent. A deleted task has none, so
    /// that editing a shared module does not recreate it.
    fn module_spec<'a>(&'a self, name: &str, task: &'a Task) -> Option<&'a TaskSpec> {
        if self.redefines(name, task) {
            return self.spec(name);
        }
        match &task.record.origin {
            TaskOrigin::Files { .. } if task.record.deleted => None,
            TaskOrigin::Files { .. } => self.spec(name),
            TaskOrigin::Api { .. } => task.latest().filter(|it| !it.has_uploaded_module()).map(|it| &it.spec),
        }
    }

    /// Returns the module directories that the driver must read for a task.
    pub fn scan_request(&self, name: &str, task: &Arc<Task>) -> Option<ModuleScanRequest> {
        let mut request = ModuleScanRequest::new(self.module_spec(name, task)?, task.clone())?;
        request.last_scan = self.module_scans.get(name).cloned().unwrap_or_default();
        if self.defines(name, task) {
            request.config = self.config(name);
        }
        Some(request)
    }

    /// Returns the cached result of reading the module directory that this definition references. Until one is
    /// cached, returns the latest hashes, because a module without a scan counts as missing from this agent.
    pub(super) fn module_scan(&self, spec: &TaskSpec) -> Option<&ModuleScan> {
        self.module_scans
            .get(&spec.name)
            .or_else(|| self.latest_scans.get(&spec.name).filter(|module_scan| !module_scan.needs_reload))
            .filter(|module_scan| module_scan.paths.get(spec.name.as_str()) == module_directory(spec).as_ref())
    }

    /// Returns what a task's module directory contained when it was last read.
    pub(super) fn latest_scan(&self, name: &str) -> Option<&ModuleScan> {
        self.latest_scans.get(name)
    }

    /// Returns the module on disk, if it cannot be used until a reload.
    pub(super) fn scan_needing_reload(&self, name: &str, task: &Task) -> Option<&ModuleScan> {
        let module_scan = self.latest_scans.get(name).filter(|module_scan| module_scan.needs_reload)?;
        (self.defines(name, task) && self.module_spec(name, task).is_some()).then_some(module_scan)
    }

    /// Whether a reload changed the task after the agent started reading its module directory.
    fn is_stale(&self, name: &str, module_scan: &ModuleScan) -> bool {
        module_scan.config.is_some() && module_scan.config != self.config(name)
    }

    /// Records what a module directory contains, without making it available to runs. Returns whether it changed since
    /// the last read.
    pub(super) fn record_scan(&mut self, name: &TaskName, module_scan: &ModuleScan) -> bool {
        let latest = ModuleScan { packed: None, ..module_scan.clone() };
        if self.is_stale(name, module_scan) || self.latest_scans.get(name) == Some(&latest) {
            return false;
        }
        Arc::make_mut(&mut self.latest_scans).insert(name.clone(), latest);
        true
    }

    /// Like [`Self::files`], with a module edit that the next run will find.
    pub(super) fn next_run_files(&self, name: &str, task: &Task) -> Files {
        let mut files = self.files(name, task);
        if let Some(latest) = self.latest_scans.get(name).filter(|module_scan| !module_scan.needs_reload)
            && latest.paths.get(name) == self.module_spec(name, task).and_then(module_directory).as_ref()
            && !files.parts.is_empty()
        {
            files.parts.extend(latest.digests.clone());
        }
        files
    }

    /// Caches what was read from a module directory, if it matches the loaded configuration. Returns whether it was
    /// cached and contains an edit.
    pub(super) fn cache_module_scan(&mut self, name: &TaskName, module_scan: ModuleScan) -> bool {
        self.record_scan(name, &module_scan);
        if module_scan.needs_reload || self.is_stale(name, &module_scan) {
            return false;
        }
        let is_edited = self.module_scans.get(name).is_none_or(|last| last.digests != module_scan.digests);
        if self.module_scans.get(name) != Some(&module_scan) {
            Arc::make_mut(&mut self.module_scans).insert(name.clone(), module_scan);
        }
        is_edited
    }

    /// Returns the hashes of this agent's files for a task.
    pub fn files(&self, name: &str, task: &Task) -> Files {
        let mut parts = BTreeMap::new();
        if let Some(spec) = self.module_spec(name, task).filter(|spec| spec.module().is_some()) {
            if let Some(module_scan) = self.module_scan(spec) {
                parts.clone_from(&module_scan.digests);
            } else if self.scan_needing_reload(name, task).is_some() {
                // The module that belongs to the loaded configuration is no longer on disk, so report it as unchanged.
                parts.clone_from(&task.record.ownership.files_in_effect().parts);
            }
            parts.insert(PROVIDERS_PART.to_owned(), Digest::of(&self.machine.providers.used_by(spec)));
        }
        Files { definition: self.digest(name), settings: self.settings(name), parts }
    }
}
