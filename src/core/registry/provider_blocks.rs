//! Decides which `terraform_provider` blocks a task needs. Without its block, a provider applies to its default address.
//!
//! A task needs the block of each alias that it lists, and of each listed provider for which its current revision has a
//! block. While the leader is missing one, a change in the files waits, and a revision that needs it does not run.

use std::collections::{BTreeMap, BTreeSet};

use quorate_cluster::collections::Collect as _;

use super::{RegistryError, TaskRegistry, TaskRevision};
use crate::definition::TaskSpec;
use crate::definition::spec::Work;
use crate::task::TaskName;

/// What every message about a missing block advises.
pub const MISSING_BLOCK_ADVICE: &str = "Correct `providers` or add the block, and reload the agents. An empty block selects \
                                        the provider's defaults";

impl TaskRegistry {
    /// Returns the blocks that a definition needs.
    pub(crate) fn needed_blocks(&self, spec: &TaskSpec) -> BTreeSet<String> {
        let Work::Terraform(work) = &spec.work else { return BTreeSet::new() };
        let task = self.entry(&spec.name);
        let has_had_block = |provider: &str| {
            let revisions = task.current().into_iter().chain(task.desired());
            revisions.flat_map(|revision| &revision.providers.blocks).any(|id| id.split('.').next() == Some(provider))
        };
        work.providers.iter().filter(|id| id.contains('.') || has_had_block(id)).cloned().collect_set()
    }

    /// Returns the needed blocks that this agent is missing, if it may run the task. Any other executor rejects a run whose
    /// block it is missing.
    pub(crate) fn missing_blocks(&self, spec: &TaskSpec) -> BTreeSet<String> {
        let machine = self.local_config.machine();
        if machine.may_run(spec) { &self.needed_blocks(spec) - &machine.providers.blocks } else { BTreeSet::new() }
    }

    /// Fails if [`Self::missing_blocks`] has any.
    pub(crate) fn check_blocks(&self, spec: &TaskSpec) -> Result<(), RegistryError> {
        self.missing_blocks(spec)
            .pop_first()
            .map_or(Ok(()), |id| Err(RegistryError::MissingBlock(spec.name.clone(), id)))
    }

    /// Adds the blocks that a task has on this agent or had before to its next revision. An agent that may not run the task
    /// creates revisions without having those blocks, and the next leader must still need them.
    pub(super) fn add_known_blocks(&self, revision: &mut TaskRevision) {
        let loaded = self.local_config.machine().providers.used_by(&revision.spec).blocks;
        let mut previous = self.needed_blocks(&revision.spec);
        let current = self.revision(&revision.spec.name);
        previous.retain(|id| !id.contains('.') || current.is_some_and(|current| current.providers.blocks.contains(id)));
        revision.providers.blocks.extend(loaded.into_iter().chain(previous));
    }

    /// Returns the configured tasks whose definitions wait for provider blocks, each with those blocks.
    pub fn tasks_awaiting_blocks(&self) -> BTreeMap<TaskName, BTreeSet<String>> {
        let tasks = self.local_config.specs().iter().map(|spec| (spec.name.clone(), self.missing_blocks(spec)));
        tasks.filter(|(_, blocks)| !blocks.is_empty()).collect_map()
    }

    /// Adds the blocks that arrived after a deployment or rollback to its revision. The files create no revision for such a
    /// task, but its runs use those blocks. `at` is in Unix seconds.
    pub(super) fn record_new_blocks(&mut self, name: &TaskName, at: i64) {
        let task = self.entry(name);
        let Some(desired) = task.desired() else { return };
        let loaded = self.local_config.machine().providers.used_by(&desired.spec).blocks;
        if !loaded.is_subset(&desired.providers.blocks)
            && task.record.ownership.is_in_effect(&self.local_config.files(name, &task))
        {
            let mut revision = TaskRevision::clone(desired);
            revision.providers.blocks.extend(loaded);
            self.edit(name, at, |task| task.replace(revision));
        }
    }
}
