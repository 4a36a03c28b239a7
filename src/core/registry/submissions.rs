//! Operator actions on the registry: planning and submitting revisions, and enabling, disabling and deleting tasks.

use std::sync::Arc;

use quorate_cluster::collections::Collect as _;
use quorate_proto::message::VALUE_MAX;

use super::local_settings::program_of;
use super::{
    Files, LeaderInfo, ModuleScan, ModuleScanRequest, RegistryError, Rejection, RuntimeChange, Secrets, Task,
    TaskDirectory, TaskId, TaskOrigin, TaskRecord, TaskRegistry, TaskRevision, hash,
};
use crate::definition::{Fingerprint, TaskSpec};
use crate::revision::{Digest, PackedModule, RevisionCause};
use crate::rules::Rule;
use crate::task::TaskName;

/// The maximum size of a stored revision, in bytes. The rest of the register is reserved for what the first run adds.
const REVISION_SIZE_MAX: usize = VALUE_MAX - (1 << 20);

/// Where a submitted revision comes from.
#[derive(Debug, Clone)]
pub enum Source {
    /// The request contains the definition.
    Uploaded {
        /// The task definition in the request.
        spec: Box<TaskSpec>,
        /// The uploaded local module. If `None`, the leader reads it from its own disk.
        module: Option<Arc<PackedModule>>,
    },
    /// The leader's configuration files.
    Files,
    /// The earlier revision with this number, or [`Task::rollback_target`].
    Rollback(Option<u64>),
    /// The latest modules and providers that the constraints allow, plus any of the leader's files that no revision has
    /// used, unless an operator owns the task.
    Upgrade,
}

/// A revision that is planned, and not stored yet.
#[derive(Debug, Clone)]
pub struct Submission {
    /// The revision to store.
    pub revision: Arc<TaskRevision>,
    /// The revision's definition, with this agent's paths and secrets filled in.
    pub spec: TaskSpec,
    /// The hash of the one-off run's inputs.
    pub inputs: Option<Fingerprint>,
    /// The task directory that the revision was sent from.
    pub directory: Option<TaskDirectory>,
    /// The commit that the sender has recorded for that directory.
    pub recorded_commit: Option<String>,
    source: Source,
    /// The leader's files, if the revision was created from them.
    files: Option<Files>,
    /// What the leader read from the local module directory, unless an upgrade found it outdated.
    module_scan: Option<ModuleScan>,
    /// The hash of the leader's configured definition at plan time. If a reload changes it, the module that was read no
    /// longer matches the configuration.
    local_definition_digest: Option<Digest>,
    /// The task at plan time. The stored task may get another revision during the plan.
    base: Arc<Task>,
}

/// How a stored submission relates to the leader's files.
pub(super) enum SubmitOutcome {
    /// The revision comes from these files. `with_definition`: see [`super::AdoptionEffect::Revise`].
    FromFiles { files: Files, with_definition: bool },
    /// The revision comes from a request, or only updates pinned versions.
    Independent,
}

impl Submission {
    /// Returns the revision that was the latest when the plan started.
    pub fn base_revision(&self) -> Option<&Arc<TaskRevision>> {
        self.base.latest()
    }

    /// Whether the module is read from the leader's disk instead of being uploaded.
    fn uses_local_module(&self) -> bool {
        self.files.is_some() || matches!(self.source, Source::Uploaded { module: None, .. })
    }

    /// Returns the local module that the leader must read from disk, either to use it or to distinguish earlier edits
    /// from later ones.
    pub fn scan_request(&self, registry: &TaskRegistry) -> Option<ModuleScanRequest> {
        let name = &self.spec.name;
        let task = self.base.clone();
        let mut request = match &self.source {
            _ if self.files.is_some() => ModuleScanRequest::new(&self.spec, task),
            Source::Uploaded { spec, module: None } => ModuleScanRequest::new(spec, task),
            _ if task.is_file_defined() => registry.local_config.scan_request(name, &task),
            _ if self.revision.has_uploaded_module() => None,
            _ => ModuleScanRequest::new(&self.spec, task),
        }?;
        if self.base.is_file_defined() || matches!(self.source, Source::Files) {
            request.config = registry.local_config.config(name);
        }
        Some(request)
    }

    /// Whether the submission would combine the leader's loaded definition with a module that belongs to a different
    /// one.
    pub fn needs_reload(&self) -> bool {
        self.files.is_some() && self.module_scan.as_ref().is_some_and(|module_scan| module_scan.needs_reload)
    }

    /// Whether the submission came from a task block that a reload has since replaced.
    pub fn is_reloaded(&self, registry: &TaskRegistry) -> bool {
        self.files.is_some() && self.local_definition_digest != registry.local_config.digest(&self.spec.name)
    }

    /// Stores what the leader read from the module directory, and adds the module to the revision if that comes from
    /// the leader's files. An upgrade ignores a superseded module.
    pub fn apply_module_scan(&mut self, module_scan: &ModuleScan) {
        if matches!(self.source, Source::Upgrade) && self.is_previous_module(module_scan) {
            self.module_scan = None;
            return;
        }
        self.module_scan = Some(module_scan.clone());
        if self.uses_local_module()
            && self.revision.module.is_some()
            && let Some(packed) = &module_scan.packed
        {
            self.revision = TaskRevision::clone(&self.revision).with_module(Some(&self.revision), Some(packed)).into();
        }
    }

    /// Whether one of the task's revisions already used this module.
    fn is_previous_module(&self, module_scan: &ModuleScan) -> bool {
        let task = &self.base;
        let matches_files =
            |files: &Files| module_scan.digests.iter().all(|(key, digest)| files.parts.get(key) == Some(digest));
        module_scan.digests.values().any(|digest| task.has_replaced(*digest))
            || task.revisions.iter().any(|revision| matches_files(&revision.files()))
    }
}

impl TaskRegistry {
    /// Builds the next revision of a task from a definition and its local module. It keeps the pinned versions that
    /// still apply.
    pub(super) fn build_revision(
        &self,
        spec: &TaskSpec,
        local_module: Option<&PackedModule>,
        leader: &LeaderInfo,
    ) -> TaskRevision {
        let task = self.entry(&spec.name);
        let mut revision = TaskRevision::new(spec, &self.local_config.machine().providers);
        self.add_known_blocks(&mut revision);
        revision.spec.run.has_written_buffer &= leader.may_store_written_buffer();
        if !leader.stores_modules {
            return revision;
        }
        if !task.record.deleted {
            let base = task.desired().or(task.revisions.last());
            return revision.with_module(base.map(AsRef::as_ref), local_module);
        }
        let first_revision = revision.with_module(None, local_module);
        match task.revisions.last() {
            // `state move` has left the pinned versions of another task under this name.
            Some(previous) if previous.spec.name != spec.name => {
                first_revision.with_pins_of(previous).unwrap_or(first_revision)
            }
            Some(previous) if !self.rules.is_enabled(Rule::NewTaskInheritsNothing) => TaskRevision::clone(previous),
            _ => first_revision,
        }
    }

    /// Assigns a revision its number and timestamp.
    fn assign_number_and_time(&self, revision: &mut TaskRevision, leader: &LeaderInfo) {
        revision.number = self.entry(&revision.spec.name).latest().map_or(1, |latest| latest.number + 1);
        revision.created_at = leader.origin.at;
        if revision.number == 1 {
            revision.cause = RevisionCause::First;
        }
        revision.set_origin(&leader.origin);
    }

    /// Appends a revision, creating the task if needed. A revision that equals the latest is skipped. One that is too
    /// large is stored as rejected, without its variables.
    pub(super) fn add(&mut self, mut revision: TaskRevision, leader: &LeaderInfo) {
        self.assign_number_and_time(&mut revision, leader);
        if !serde_json::to_vec(&revision).is_ok_and(|bytes| bytes.len() <= REVISION_SIZE_MAX) {
            if let crate::definition::spec::Work::Terraform(work) = &mut revision.spec.work {
                work.variables.clear();
            }
            let reason = format!("its variables exceed {} MiB, the maximum revision size", REVISION_SIZE_MAX >> 20);
            revision.module = None;
            revision.rejection = Some(Rejection { reason, retry_at: None });
        }
        let id = TaskId(leader.origin.epoch, self.version);
        self.edit(&revision.spec.name.clone(), leader.origin.at, |task| {
            if task.record.deleted {
                let ownership = std::mem::take(&mut task.record.ownership);
                *task = Task {
                    record: TaskRecord { id, ownership, deleted: false, ..TaskRecord::default() },
                    revisions: Vec::new(),
                };
            }
            if !task.latest().is_some_and(|it| it.rejection.is_none() && it.defines_same_as(&revision)) {
                task.push(revision);
            }
        });
    }

    /// Checks that no task has this name, ignoring case.
    pub fn check_name_available(&self, name: &TaskName) -> Result<(), RegistryError> {
        let lowercase = name.to_ascii_lowercase();
        let is_taken = self.has(&lowercase) || self.index.has_mixed_case_name(&lowercase);
        if is_taken { Err(RegistryError::Exists(name.clone())) } else { Ok(()) }
    }

    /// Builds the revision that an operator requested. Nothing changes until [`super::Reconciler::submit`].
    pub fn plan(
        &self,
        name: &TaskName,
        source: Source,
        author: String,
        leader: &LeaderInfo,
    ) -> Result<Submission, RegistryError> {
        let task = self.entry(name);
        let unknown_task = || RegistryError::Unknown(name.clone());
        let mut record = task.record.clone();
        let mut files = None;
        let local_files = Files {
            definition: self.local_config.digest(name),
            settings: self.local_config.settings(name),
            ..Files::default()
        };
        let (mut revision, cause) = match &source {
            Source::Uploaded { spec, module } => {
                self.record_uploaded_spec(spec, record.deleted || !self.has(name), &mut record);
                (self.build_revision(spec, module.as_deref(), leader), RevisionCause::Deploy)
            }
            Source::Files => {
                let api_spec =
                    task.latest().filter(|it| !task.is_file_defined() && !it.has_uploaded_module()).map(|it| &it.spec);
                let spec =
                    self.local_config.spec(name).or(api_spec).ok_or_else(|| RegistryError::NotInFiles(name.clone()))?;
                if local_files.definition.is_some() {
                    record.update_from_config(spec);
                    record.secrets = Secrets::default();
                }
                files = Some(local_files);
                (self.build_revision(spec, None, leader), RevisionCause::Edit)
            }
            Source::Rollback(number) => {
                task.desired().ok_or_else(unknown_task)?;
                let target = number.map_or_else(|| task.rollback_target(), |number| task.revision_by_number(number));
                let target =
                    target.filter(|it| it.rejection.is_none()).ok_or(RegistryError::NoRevision(name.clone()))?;
                (self.rollback_revision(target, leader), RevisionCause::Rollback)
            }
            Source::Upgrade => {
                let desired = task.desired().ok_or_else(unknown_task)?;
                let spec = self.spec_for_upgrade(&task, desired);
                let mut revision =
                    spec.map_or_else(|| TaskRevision::clone(desired), |it| self.build_revision(it, None, leader));
                revision.clear_pins();
                files = spec.map(|_| local_files);
                (revision, RevisionCause::Upgrade)
            }
        };
        if cause == RevisionCause::Deploy || cause == RevisionCause::Edit && self.local_config.spec(name).is_none() {
            revision.uploaded_program = self.uploaded_program(&revision.spec);
        }
        if files.is_none()
            && let Some(desired) = task.desired()
        {
            keep_confinement(&mut revision.spec, &desired.spec);
        }
        self.add_known_blocks(&mut revision);
        revision.author = author;
        revision.cause = cause;
        self.assign_number_and_time(&mut revision, leader);
        match self.fill_local_values(&revision, &record) {
            (_, Some(missing)) => Err(RegistryError::MissingValue(name.clone(), missing)),
            (spec, None) => Ok(Submission {
                revision: revision.into(),
                spec,
                source,
                files,
                module_scan: None,
                local_definition_digest: self.local_config.digest(name),
                inputs: None,
                directory: None,
                recorded_commit: None,
                base: task,
            }),
        }
    }

    /// Returns the definition for an upgrade that uses the leader's files. Returns `None` if those files are older than
    /// the desired revision, its module was uploaded, or an operator owns the task. Then the upgrade only updates pinned versions.
    fn spec_for_upgrade<'a>(&'a self, task: &Task, desired: &'a TaskRevision) -> Option<&'a TaskSpec> {
        let name = &desired.spec.name;
        let has_local_definition = |it: &TaskRevision| it.files().definition == self.local_config.digest(name);
        let is_new =
            self.local_config.redefines(name, task) && !task.revisions.iter().any(|it| has_local_definition(it));
        let spec = if !task.is_file_defined() {
            &desired.spec
        } else if is_new || has_local_definition(desired) {
            self.local_config.spec(name)?
        } else {
            return None;
        };
        let providers = self.local_config.machine().providers.used_by(spec);
        let is_outdated = providers.definition(spec).is_some_and(|source| task.has_replaced(source.digest()))
            || task.has_replaced(Digest::of(&super::plain_variables(spec)))
            || providers != desired.providers && task.revisions.iter().any(|it| it.providers == providers);
        (!is_outdated && !desired.has_uploaded_module() && task.operator_revision().is_none()).then_some(spec)
    }

    /// Returns the program in a request's definition, if this or an earlier deployment changed it.
    fn uploaded_program(&self, uploaded_spec: &TaskSpec) -> Option<String> {
        let desired = self.revision(&uploaded_spec.name)?;
        let is_changed =
            desired.uploaded_program.is_some() || program_of(&self.spec_of(desired)) != program_of(uploaded_spec);
        if is_changed { program_of(uploaded_spec).cloned() } else { None }
    }

    /// Records the secrets in a request's definition and, for a new task, that it was created through the API.
    fn record_uploaded_spec(&self, uploaded_spec: &TaskSpec, is_new: bool, record: &mut TaskRecord) {
        record.secrets.0.extend(Secrets::split(uploaded_spec).1.0);
        if is_new {
            let order = self.index.newest_order.map_or(0, |latest| latest + 1);
            record.origin = TaskOrigin::Api {
                order,
                spec: uploaded_spec.clone().into(),
                shadow: self.local_config.spec(&uploaded_spec.name).map(hash),
            };
            record.enabled = None;
            record.enabled_at = None;
        } else if let TaskOrigin::Api { spec, .. } = &mut record.origin {
            **spec = TaskSpec { enabled: spec.enabled, ..uploaded_spec.clone() };
        }
    }

    /// Checks that the task's revision and secrets are unchanged since the plan, and that the leader still has the
    /// files that the submission came from.
    pub fn check_base(&self, submission @ Submission { spec, base, .. }: &Submission) -> Result<(), RegistryError> {
        let latest = |task: &Task| Some((task.record.id, task.latest()?.number, task.record.secrets.clone()));
        let is_superseded =
            latest(&self.entry(&spec.name)) != latest(base) && self.rules.is_enabled(Rule::OneDeploymentWins);
        let is_reloaded = submission.is_reloaded(self);
        if is_superseded || is_reloaded { Err(RegistryError::Superseded(spec.name.clone())) } else { Ok(()) }
    }

    /// Stores a planned revision, unless its task got another revision after the plan.
    pub(super) fn submit(
        &mut self,
        submission: &Submission,
        leader: &LeaderInfo,
    ) -> Result<SubmitOutcome, RegistryError> {
        let Submission { revision, source, files, .. } = submission;
        let name = &submission.spec.name;
        let is_new = submission.base_revision().is_none();
        self.check_base(submission)?;
        if is_new {
            self.check_name_available(name)?;
        }
        let changes_only_pins =
            matches!(source, Source::Upgrade) && self.revision(name).is_some_and(|it| it.files() == revision.files());
        let directory =
            |it: &TaskRevision| if it.has_uploaded_module() { None } else { super::module_directory(&it.spec) };
        let directory_changed = self.entry(name).latest().is_none_or(|latest| directory(latest) != directory(revision));
        self.add(TaskRevision::clone(revision), leader);
        let task = self.entry(name);
        let at = leader.origin.at;
        if let Some(files) = files
            && !changes_only_pins
        {
            self.cache_module_scans(
                submission.module_scan.iter().map(|module_scan| (name.clone(), module_scan.clone())).collect_map(),
            );
            let with_definition = task.is_file_defined() || matches!(source, Source::Files);
            return Ok(SubmitOutcome::FromFiles { files: files.clone(), with_definition });
        }
        let mut record = task.record.clone();
        if let Source::Uploaded { spec, .. } = source {
            self.record_uploaded_spec(spec, is_new, &mut record);
        }
        if matches!(record.origin, TaskOrigin::Api { .. })
            && (directory_changed || matches!(source, Source::Uploaded { .. }))
        {
            record.ownership.reset_parts(&revision.files().parts);
        }
        if is_new {
            record.last_change =
                Some(RuntimeChange { action: "created".to_owned(), author: revision.author.clone(), at });
        }
        self.edit(name, at, |task| task.record = record);
        if matches!(source, Source::Uploaded { .. }) {
            self.record_deployed(submission, at);
        }
        // The files must not count as matching the revision while the leader's module has an earlier edit.
        if let Some(module_scan) = submission.module_scan.as_ref().filter(|_| !changes_only_pins)
            && submission.local_definition_digest == self.local_config.digest(name)
            && let Some(request) = self.local_config.scan_request(name, &self.entry(name))
            && request.paths.get(name.as_str()) == module_scan.paths.get(name.as_str())
        {
            self.local_config.cache_module_scan(name, module_scan.clone());
        }
        Ok(SubmitOutcome::Independent)
    }

    /// Retains the revision of a run whose task is removed or not yet created, so that its pinned versions stay with
    /// the Terraform state that the run writes.
    pub fn retain_orphan_revision(&mut self, revision: &Arc<TaskRevision>) {
        let name = &revision.spec.name;
        self.edit(name, revision.created_at, |task| {
            let is_same = |kept: &&mut Arc<TaskRevision>| {
                (kept.number, kept.created_at) == (revision.number, revision.created_at)
            };
            match task.revisions.iter_mut().find(is_same) {
                _ if !task.record.deleted => {}
                Some(kept) if task.record.absence.is_some() => *kept = revision.clone(),
                _ => {
                    task.record.absence = None;
                    task.revisions = vec![revision.clone()];
                }
            }
        });
    }

    /// Drops the revisions that were retained for a removed task's Terraform state, now that the state was deleted or
    /// moved. If it moved to the task `moved_to`, that task inherits the pinned versions.
    pub fn record_state_deleted(&mut self, name: &TaskName, moved_to: Option<&TaskName>, leader: &LeaderInfo) {
        // A task that returned to its deployment would hide the rename.
        for name in moved_to.into_iter().chain([name]).filter(|name| !self.has(name)).collect::<Vec<_>>() {
            self.edit(name, leader.origin.at, |task| task.end_absence(name));
        }
        let task = self.entry(name);
        if self.rules.is_enabled(Rule::PinsFollowState)
            && let Some(previous) = task.current().or(task.revisions.last())
            && let Some(to) = moved_to
        {
            self.move_pins(previous, name, to, leader);
        }
        if task.record.deleted {
            self.edit(name, leader.origin.at, |task| task.revisions.clear());
        } else if moved_to.is_some() && !self.has(name) {
            self.edit(name, leader.origin.at, |task| *task = Task::default());
        }
    }

    /// Gives the task `to` a revision with the pinned versions of the given revision. If that task does not exist yet,
    /// the pinned versions are stored under its name.
    fn move_pins(&mut self, previous: &Arc<TaskRevision>, from: &TaskName, to: &TaskName, leader: &LeaderInfo) {
        let at = leader.origin.at;
        if !self.is_known(to) {
            self.edit(to, at, |task| task.revisions = vec![previous.clone()]);
        } else if let Some(revision) = self.revision(to).and_then(|desired| desired.with_pins_of(previous)) {
            // The task keeps its owner.
            let is_operators = self.entry(to).operator_revision().is_some();
            let cause = if is_operators { RevisionCause::Upgrade } else { RevisionCause::Edit };
            self.add(TaskRevision { author: format!("state move from {from}"), cause, ..revision }, leader);
            // Runs must not fall back to a revision with different pinned versions.
            self.edit(to, at, |task| task.record.current = task.latest().map_or(0, |latest| latest.number));
        }
    }

    /// Deletes a task at runtime. `at` is in Unix seconds.
    pub fn delete(&mut self, name: &TaskName, author: String, at: i64) -> Result<(), RegistryError> {
        self.revision(name).ok_or_else(|| RegistryError::Unknown(name.clone()))?;
        let local_spec = self.local_config.spec(name).cloned();
        self.edit(name, at, |task| {
            task.delete();
            if let Some(own) = local_spec {
                task.record.update_from_config(&own);
                task.record.last_change = Some(RuntimeChange { action: "deleted".to_owned(), author, at });
            }
        });
        Ok(())
    }

    /// Sets the enabled flag at run time.
    pub fn set_enabled(&mut self, name: &TaskName, enabled: bool, author: String, at: i64) {
        let action = if enabled { "enabled" } else { "disabled" }.to_owned();
        self.edit(name, at, |Task { record, .. }| {
            record.enabled = Some(enabled);
            record.enabled_at = Some(at);
            record.last_change = Some(RuntimeChange { action, author, at });
        });
    }
}

/// Copies the run confinement settings (such as user, limits, environment and policy) and `enabled` from the current
/// definition. Only configuration files can set confinement, and deployments and rollbacks never enable or disable a
/// task.
fn keep_confinement(spec: &mut TaskSpec, current: &TaskSpec) {
    let current_run = current.run.clone();
    spec.run.run_as = current_run.run_as;
    spec.run.limits = current_run.limits;
    spec.run.no_new_privs = current_run.no_new_privs;
    spec.run.env = current_run.env;
    spec.run.review.policy = current_run.review.policy;
    spec.working_dir.clone_from(&current.working_dir);
    spec.enabled = current.enabled;
}
