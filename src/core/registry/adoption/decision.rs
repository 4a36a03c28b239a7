//! Collects the inputs of the ownership rules for one task, and decides how files that are due change it.

use std::sync::Arc;

use super::{Adoption, FilesGap, HeldBack};
use crate::definition::TaskSpec;
use crate::registry::ownership::Situation;
use crate::registry::task_revision::PROVIDERS_PART;
use crate::registry::{Files, LeaderInfo, ModuleScan, Task, TaskRegistry, TaskRevision};
use crate::revision::RevisionCause;
use crate::rules::Rule;
use crate::task::TaskName;

/// One task as the rules see it: what is stored, and the files of each voter.
pub(in crate::registry) struct AdoptionContext<'a> {
    name: &'a TaskName,
    pub(in crate::registry) task: Arc<Task>,
    adoption: &'a Adoption,
    registry: &'a TaskRegistry,
    leader: &'a LeaderInfo,
}

/// How a task changes when the leader's files take effect.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::registry) enum AdoptionEffect {
    /// The files create or change the task.
    Revise {
        revision: Box<TaskRevision>,
        /// Whether the configuration defines the task. An API-created task takes only its module and providers from
        /// files.
        with_definition: bool,
    },
    /// The files remove the task.
    Remove,
    /// An operator owns the task, so the files change only `enabled`.
    KeepRevision,
}

/// Why files that are due cannot take effect yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::registry) enum WaitReason {
    /// The module on disk belongs to a configuration that is not loaded.
    NeedsReload,
    /// The leader has read only the module's hashes. Its next run reads the files.
    StaleReading,
    /// The definition needs a higher cluster version.
    ClusterVersion,
    /// The definition needs a provider block that the leader is missing.
    MissingBlock,
}

impl<'a> AdoptionContext<'a> {
    pub(in crate::registry) fn new(
        name: &'a TaskName,
        adoption: &'a Adoption,
        registry: &'a TaskRegistry,
        leader: &'a LeaderInfo,
    ) -> Self {
        Self { name, task: registry.entry(name), adoption, registry, leader }
    }

    /// Returns the inputs of the rules for the files that the leader last read for a run or a reload.
    pub(in crate::registry) fn current_situation(&self) -> Situation<'a> {
        self.situation(self.registry.local_config.files(self.name, &self.task))
    }

    /// Returns the inputs of the rules if the leader has these files.
    pub(super) fn situation(&self, files: Files) -> Situation<'a> {
        let Self { name, task, adoption, registry, leader } = self;
        let in_effect = task.record.ownership.files_in_effect();
        let is_unedited = |key: &String| files.parts.get(key).is_none_or(|it| in_effect.parts.get(key) == Some(it));
        let was_current = match adoption.gaps.get(*name) {
            None => true,
            Some(FilesGap::All) => false,
            Some(FilesGap::Packages(keys)) => keys.iter().all(is_unedited),
        };
        // A follower reports no module for a deleted task, and may not know yet that the task exists again.
        let knows_task = |theirs: &&Files| {
            !theirs.parts.is_empty() || in_effect.parts.is_empty() || theirs.definition != in_effect.definition
        };
        let followers = leader.agents.all.iter().filter(|agent| **agent != leader.agents.leader);
        let followers = followers.map(|agent| (agent, adoption.reported_files(agent, name).filter(knows_task)));
        // The comparison is expensive, and only matters for files that are held back.
        let is_settled = task.record.ownership.is_in_effect(&files) && task.operator_revision().is_none();
        Situation {
            was_current,
            matches_revision: !is_settled && registry.files_match_revision(name, task, &files),
            keeps_enabled: registry.local_config.spec(name).is_none_or(|spec| !task.record.changes_enabled(spec)),
            files,
            followers: followers.collect(),
            down: &leader.agents.down,
            rules: registry.rules,
        }
    }

    /// Returns what the leader is missing of the files in effect, if it has them. Provider blocks may differ between
    /// voters that run different tasks, so those only have to match the revision.
    pub(in crate::registry) fn missing_packages(&self, situation: &Situation<'_>) -> Option<Vec<String>> {
        let ownership = &self.task.record.ownership;
        let mut files = situation.files.clone();
        if situation.matches_revision {
            files.parts.remove(PROVIDERS_PART);
        }
        let missing = ownership.files_in_effect().parts.keys().filter(|key| !situation.files.parts.contains_key(*key));
        ownership.is_in_effect(&files).then(|| missing.cloned().collect())
    }

    /// Returns how an operator became the task's owner, if the leader's files must leave that in place.
    pub(in crate::registry) fn operator_change(&self) -> Option<HeldBack> {
        let Self { name, task, registry, leader, .. } = self;
        if !leader.stores_modules || !registry.rules.is_enabled(Rule::OperatorOwnsTask) {
            None
        } else if task.record.deleted || !task.is_file_defined() && registry.local_config.redefines(name, task) {
            // Files that define the name for the first time create the task, or take it over.
            task.record.ownership.files_in_effect().definition.map(|_| HeldBack::Deleted)
        } else if task.operator_revision()?.cause == RevisionCause::Rollback {
            Some(HeldBack::RolledBack)
        } else {
            Some(HeldBack::Deployed)
        }
    }

    /// Decides how the leader's files change the task when they take effect.
    pub(in crate::registry) fn effect(&self) -> Result<AdoptionEffect, WaitReason> {
        let Self { name, task, registry, leader, .. } = self;
        if registry.needs_reload(name) {
            return Err(WaitReason::NeedsReload);
        }
        let Some(spec) = registry.spec_from_files(name, task) else { return Ok(AdoptionEffect::Remove) };
        if self.operator_change().is_some() {
            return Ok(AdoptionEffect::KeepRevision);
        }
        // A new task is created, so that it can report its obstacle and other tasks can depend on it.
        if registry.has(name) && !leader.may_store(spec) {
            return Err(WaitReason::ClusterVersion);
        }
        let edit: Option<&ModuleScan> = registry.local_config.module_scan(spec).filter(|it| it.differs_from(task));
        if leader.stores_modules && edit.is_some_and(|module_scan| module_scan.packed.is_none()) {
            return Err(WaitReason::StaleReading);
        }
        // A new task is created here too. While one of its aliases has never had a block, it has no revision to keep.
        let has_had_blocks = |revision: &Arc<TaskRevision>| {
            registry.missing_blocks(&revision.spec).is_subset(&revision.providers.blocks)
        };
        if task.desired().is_some_and(has_had_blocks) && !registry.missing_blocks(spec).is_empty() {
            return Err(WaitReason::MissingBlock);
        }
        let mut revision = registry.build_revision(spec, edit.and_then(|it| it.packed.as_deref()), leader);
        let source_digest = |it: &TaskRevision| it.providers.definition(&it.spec).map(|it| it.digest());
        let has_same_source = task.desired().is_some_and(|desired| source_digest(desired) == source_digest(&revision));
        revision.cause = if has_same_source { RevisionCause::Edit } else { RevisionCause::Definition };
        revision.author = format!("files of {}", leader.agents.leader);
        let with_definition = registry.local_config.defines(name, task);
        Ok(AdoptionEffect::Revise { revision: revision.into(), with_definition })
    }
}

impl TaskRegistry {
    /// Returns the definition that this agent's files would produce, or `None` if they would remove the task.
    fn spec_from_files<'a>(&'a self, name: &str, task: &'a Task) -> Option<&'a TaskSpec> {
        let is_defined = self.local_config.defines(name, task);
        if is_defined { self.local_config.spec(name) } else { task.latest().map(|it| &it.spec) }
    }

    /// Whether this agent's `files` would give a task its revision, apart from `enabled`. A package that the agent is
    /// missing counts as the one in effect.
    pub(super) fn files_match_revision(&self, name: &str, task: &Task, files: &Files) -> bool {
        let Some((desired, spec)) = task.desired().zip(self.spec_from_files(name, task)) else { return false };
        let in_effect = &task.record.ownership.files_in_effect().parts;
        let has_package = |(key, digest)| match files.parts.get(key).or(in_effect.get(key)) {
            Some(part) => *part == digest,
            // An uploaded module is in no agent's files, and neither is anything else of a task from the API.
            None => !task.is_file_defined(),
        };
        let has_module = desired.module.as_ref().is_none_or(|module| {
            let own_packages = module.packages.iter().filter(|(key, _)| !module.is_fetched(key, name));
            own_packages.map(|(key, package)| (key, package.digest)).all(has_package)
        });
        let mut revision = TaskRevision::new(spec, &self.local_config.machine().providers);
        self.add_known_blocks(&mut revision);
        if desired.module.is_some() {
            revision = revision.with_module(Some(desired), None);
        }
        revision.uploaded_program.clone_from(&desired.uploaded_program);
        // A new provider block is no edit: every revision uses it.
        revision
            .providers
            .blocks
            .retain(|id| desired.providers.blocks.contains(id) || task.operator_revision().is_none());
        has_module && revision.digest() == desired.digest() && !task.has_other_written_buffer(spec)
    }
}
