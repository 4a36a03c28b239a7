//! Records what the driver read from the local module directories, and compares it with the stored revisions.

use super::{ModuleScan, ModuleScanRequest, ModuleScans, PendingReloadBehavior, TaskRegistry};
use crate::definition::TaskSpec;
use crate::task::TaskName;

impl TaskRegistry {
    /// Lists the local modules of all tasks, for the driver to read.
    pub fn scan_requests(&self) -> Vec<ModuleScanRequest> {
        let has_module = |spec: &TaskSpec| spec.module().is_some();
        let configured_names = self.local_config.specs().iter().filter(|spec| has_module(spec)).map(|spec| &spec.name);
        let stored_tasks = self.tasks.iter().filter(|(_, task)| task.latest().is_some_and(|it| has_module(&it.spec)));
        let other_names =
            stored_tasks.map(|(name, _)| name).filter(|name| !self.local_config.spec(name).is_some_and(has_module));
        configured_names
            .chain(other_names)
            .filter_map(|name| self.local_config.scan_request(name, &self.entry(name)))
            .collect()
    }

    /// Caches what the driver read from the module directories, without creating revisions.
    pub fn cache_module_scans(&mut self, module_scans: ModuleScans) {
        for (name, module_scan) in module_scans {
            self.local_config.cache_module_scan(&name, module_scan);
        }
    }

    /// Caches what was read from one task's module directories, unless their paths have since changed. Returns whether
    /// the module was edited.
    pub fn cache_module_scan(&mut self, name: &TaskName, module_scan: ModuleScan) -> bool {
        let has_same_paths =
            self.local_config.scan_request(name, &self.entry(name)).is_some_and(|it| it.paths == module_scan.paths);
        has_same_paths && self.local_config.cache_module_scan(name, module_scan)
    }

    /// Records what a module directory contains, to update the task's obstacles. Any edit in it does not take effect
    /// yet.
    pub fn record_scan(&mut self, name: &TaskName, module_scan: &ModuleScan) {
        if self.local_config.record_scan(name, module_scan) {
            self.mark_changed(name);
        }
    }

    /// Whether the module on the leader's disk has changed since a run or a reload last read it.
    pub fn has_unread_edit(&self, name: &str) -> bool {
        let task = self.entry(name);
        self.local_config.next_run_files(name, &task) != self.local_config.files(name, &task)
    }

    /// Whether the module on the leader's disk belongs to a configuration that is not loaded. If so, `task deploy` is
    /// rejected.
    pub fn needs_reload(&self, name: &str) -> bool {
        self.local_config.scan_needing_reload(name, &self.entry(name)).is_some()
    }

    /// Whether the leader can still run a task's revision, whatever its module directory contains now.
    pub fn can_run_revision(&self, name: &str) -> bool {
        let task = self.entry(name);
        self.local_config.latest_scan(name).is_none_or(|it| !it.differs_from(&task) || it.can_run(&task))
    }

    /// Returns how a task behaves until a reload, or `None` if the module on the leader's disk needs no reload or
    /// matches the revision.
    pub fn pending_reload_behavior(&self, name: &str) -> Option<PendingReloadBehavior> {
        let task = self.tasks.get(name)?;
        let on_disk =
            self.local_config.scan_needing_reload(name, task).filter(|module_scan| module_scan.differs_from(task))?;
        Some(if on_disk.can_run(task) { PendingReloadBehavior::UseStoredRevision } else { PendingReloadBehavior::Wait })
    }
}
