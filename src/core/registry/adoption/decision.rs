//! The state machine's decisions: adopt, wait or ignore.

use std::sync::Arc;

use super::{AdoptionContext, Files, ReporterRole};
use crate::registry::TaskRevision;
use crate::registry::local_settings::portable_spec;
use crate::registry::task_revision::PROVIDERS_PART;
use crate::revision::{Digest, RevisionCause};
use crate::rules::Rule;

/// What to do with an agent's files for one task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Decision {
    /// These files take effect. The leader has them too.
    Adopt(Files, AdoptionEffect),
    /// The change is pending until these agents have loaded it.
    Wait(Vec<String>),
    /// The files change nothing.
    Ignore(IgnoreReason),
}

/// How a task changes when an agent's files take effect.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AdoptionEffect {
    /// The files create or change the task.
    Revise {
        /// The new revision.
        revision: Box<TaskRevision>,
        /// Whether the configuration defines the task. An API-created task takes only its module and providers from
        /// files.
        with_definition: bool,
    },
    /// The files remove the task.
    Remove,
    /// A deployment, rollback or deletion remains in effect, because the task itself was not edited.
    KeepOverride,
}

/// Why files change nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IgnoreReason {
    /// The files are already in effect, or were reported before.
    Unchanged,
    /// The files differ from those in effect, but are not an edit of up-to-date files.
    Outdated,
    /// The module on disk belongs to a config that is not loaded.
    NeedsReload,
    /// The revision changed after the leader read the module directory. The change stays pending until the next read.
    StaleReading,
    /// The definition needs a higher cluster version. The change stays pending until the version is raised.
    ClusterVersion,
    /// The definition needs a provider block that the leader is missing. The change stays pending until it is loaded.
    MissingBlock,
}

impl AdoptionContext<'_> {
    /// Decides whether the files that `agent` last reported take effect.
    pub(in crate::registry) fn decide(&self, agent: &str) -> Decision {
        let pending_changes = &self.task.record.pending_changes;
        let agents = &self.leader.agents;
        if pending_changes.is_due(agents) {
            let check = self.check_loaded().and_then(|()| self.check_recorded());
            check.map_or_else(Decision::Ignore, |()| self.decide_for_leader_only())
        } else if let Some(missing) = pending_changes.waits_for(agent, agents) {
            Decision::Wait(missing)
        } else if pending_changes.is_in_effect(pending_changes.files_of(agent)) {
            Decision::Ignore(IgnoreReason::Unchanged)
        } else {
            Decision::Ignore(IgnoreReason::Outdated)
        }
    }

    /// Checks that the module on the leader's disk belongs to the loaded configuration.
    pub(in crate::registry) fn check_loaded(&self) -> Result<(), IgnoreReason> {
        if self.registry.needs_reload(self.name) { Err(IgnoreReason::NeedsReload) } else { Ok(()) }
    }

    /// Checks that the leader has loaded the definition that is recorded for it. Files that need a reload are not recorded,
    /// and a deletion ends that need, because a deleted task has no module.
    fn check_recorded(&self) -> Result<(), IgnoreReason> {
        let recorded = self.task.record.pending_changes.files_of(&self.leader.agents.leader);
        let is_loaded = recorded.definition == self.registry.local_config.digest(self.name);
        if is_loaded { Ok(()) } else { Err(IgnoreReason::NeedsReload) }
    }

    /// Checks that a cluster's first leader may create the task: its files define the task, and no earlier files did.
    pub(in crate::registry) fn check_first_files(&self) -> Result<(), IgnoreReason> {
        if self.task.record.pending_changes.files_in_effect().definition.is_some()
            || self.registry.local_config.spec(self.name).is_none()
        {
            Err(IgnoreReason::Unchanged)
        } else if self.leader.stores_modules {
            self.check_loaded()
        } else {
            Ok(())
        }
    }

    /// Whether the leader's files take effect just because they differ, as when each agent runs its own files.
    pub(in crate::registry) fn leader_decides_alone(&self, role: ReporterRole) -> bool {
        if self.leader.stores_modules && self.registry.rules.is_enabled(Rule::AdoptOnlyChangedFiles) {
            return false;
        }
        let files = self.local_file_hashes();
        // In `alive` mode, a deletion does not record which files it overrides, so a leader without the task
        // leaves the record unchanged.
        let never_had_task = role == ReporterRole::NewMachine && files.definition.is_none();
        !never_had_task && !self.task.record.pending_changes.is_in_effect(&files)
    }

    /// Decides whether the leader's files take effect, regardless of other agents.
    pub(in crate::registry) fn decide_for_leader_only(&self) -> Decision {
        let Self { name, task, registry, leader } = self;
        let files = self.local_file_hashes();
        if leader.stores_modules {
            if let Some(files) = self.files_if_overridden(&files) {
                return Decision::Adopt(files, AdoptionEffect::KeepOverride);
            }
            // A new task is created, so that it can report its obstacle and other tasks can depend on it.
            if registry.has(name) && self.local_spec().is_some_and(|spec| !leader.may_store(spec)) {
                return Decision::Ignore(IgnoreReason::ClusterVersion);
            }
            if self
                .local_module_scan()
                .is_some_and(|module_scan| module_scan.packed.is_none() && module_scan.differs_from(task))
            {
                return Decision::Ignore(IgnoreReason::StaleReading);
            }
        }
        // A new task is created here too. While one of its aliases has never had a block, it has no revision to keep.
        let has_had_blocks = |revision: &Arc<TaskRevision>| {
            registry.missing_blocks(&revision.spec).is_subset(&revision.providers.blocks)
        };
        if task.desired().is_some_and(has_had_blocks)
            && self.local_spec().is_some_and(|spec| !registry.missing_blocks(spec).is_empty())
        {
            return Decision::Ignore(IgnoreReason::MissingBlock);
        }
        if !registry.rules.is_enabled(Rule::AdoptRevertedFiles)
            && task.revisions.iter().any(|revision| revision.files() == files)
        {
            return Decision::Ignore(IgnoreReason::Outdated);
        }
        let Some(mut revision) = self.local_revision() else { return Decision::Adopt(files, AdoptionEffect::Remove) };
        let source_digest = |it: &TaskRevision| it.providers.definition(&it.spec).map(|it| it.digest());
        let has_same_source = task.desired().is_some_and(|desired| source_digest(desired) == source_digest(&revision));
        revision.cause = if has_same_source { RevisionCause::Edit } else { RevisionCause::Definition };
        revision.author = format!("files of {}", leader.agents.leader);
        let with_definition = registry.local_config.defines(name, task);
        Decision::Adopt(files, AdoptionEffect::Revise { revision: revision.into(), with_definition })
    }

    /// Decides what the leader's files change in a task that has just returned to them.
    pub(in crate::registry) fn decide_after_return(&self) -> Decision {
        let pending_changes = &self.task.record.pending_changes;
        if pending_changes.is_in_effect(&self.local_file_hashes()) {
            Decision::Adopt(pending_changes.files_in_effect().clone(), AdoptionEffect::KeepOverride)
        } else {
            self.decide_for_leader_only()
        }
    }

    /// Returns the files to record if an operator overrode the leader's `files` and the task has not been edited in
    /// them since.
    fn files_if_overridden(&self, files: &Files) -> Option<Files> {
        let task = &self.task;
        let in_effect = task.record.pending_changes.files_in_effect();
        if files.definition != in_effect.definition && !self.has_adopted_block() {
            return None;
        }
        let is_unedited = |(key, digest): (&String, &Digest)| {
            if in_effect.parts.get(key).is_none_or(|old_digest| old_digest == digest) {
                true
            } else if key == PROVIDERS_PART {
                // Changed version constraints are a correction only if the operator overrode the previous ones.
                task.latest().is_some_and(|latest| in_effect.parts.get(key) == Some(&Digest::of(&latest.providers)))
            } else {
                self.local_module_scan().is_some_and(|module_scan| task.has_adopted_code(key, module_scan))
            }
        };
        // An API-created task may have reused the deleted task's name.
        let is_deleted =
            self.registry.local_config.redefines(self.name, task) && (task.record.deleted || !task.is_file_defined());
        let mut parts = in_effect.parts.clone();
        if !is_deleted {
            if !task.overrides_files() || !files.parts.iter().all(is_unedited) {
                return None;
            }
            parts.extend(files.parts.clone());
        }
        Some(Files { parts, ..*files })
    }

    /// Whether the leader's files have the task block and the variables that last took effect.
    fn has_adopted_block(&self) -> bool {
        let Self { name, task, registry, .. } = self;
        let code_hashes = registry.local_config.code_hashes(name, task);
        let in_effect = task.record.pending_changes.files_in_effect();
        let code_in_effect = task.record.pending_changes.code_in_effect();
        if code_in_effect.has_block_hash(in_effect) {
            return code_in_effect.has_same_block(in_effect, &code_hashes);
        }
        // Release 0.3 does not record this hash, so compare with the revision that it created from those files.
        let Some((local_spec, revision)) = registry.local_config.spec(name).zip(task.last_from_files()) else {
            return false;
        };
        let mut previous = portable_spec(&revision.spec);
        previous.run.inherited.clone_from(&local_spec.run.inherited);
        Some(Digest::of(&previous)) == in_effect.definition && Some(previous.block_digest()) == code_hashes.definition
    }
}
