//! Holds back a provider alias that a reload gives a task without its `terraform_provider` block. Runs would apply to
//! the provider's default target.
//!
//! The wait starts only if the provider has other blocks, and only with a reload: CTS accepts such an alias, so a
//! configuration that starts with one keeps working. The task's record then stores the alias, because a restart or a
//! failover must not end the wait. A new task is created and does not run. An existing task keeps its revision.

use std::collections::{BTreeMap, BTreeSet};

use quorate_cluster::collections::Collect as _;

use super::TaskRegistry;
use crate::definition::TaskSpec;
use crate::task::TaskName;

impl TaskRegistry {
    /// Returns the aliases of a definition whose blocks this agent waits for. It waits only if it may run the task,
    /// because any other member rejects a run whose block it is missing.
    pub(crate) fn pending_aliases(&self, spec: &TaskSpec) -> BTreeSet<String> {
        if self.local_config.machine().may_run(spec) { self.suspect_aliases(spec) } else { BTreeSet::new() }
    }

    /// Returns the aliases of a definition that came from a reload, and have no block on this agent. A leader stores
    /// them even if it does not wait, because the next leader may run the task.
    pub(super) fn suspect_aliases(&self, spec: &TaskSpec) -> BTreeSet<String> {
        let machine = self.local_config.machine();
        let task = self.entry(&spec.name);
        let is_new = |id: &String| {
            self.local_config.is_reloaded_alias(&spec.name, id)
                && machine.providers.has_block_for_provider_of(id)
                && task.desired().is_none_or(|revision| !revision.aliases_without_block().any(|alias| alias == id))
        };
        let undefined = spec.provider_aliases().filter(|id| !machine.providers.blocks.contains(*id));
        undefined.filter(|id| task.record.suspect_aliases.contains(*id) || is_new(id)).cloned().collect_set()
    }

    /// Returns an alias that keeps a task's revision from running on this agent.
    pub(crate) fn alias_blocking_revision(&self, name: &str) -> Option<&String> {
        let revision = self.revision(name)?;
        revision.aliases_without_block().find(|id| self.pending_aliases(&revision.spec).contains(*id))
    }

    /// Returns the configured tasks whose definitions wait for provider blocks, each with those aliases.
    pub fn tasks_awaiting_aliases(&self) -> BTreeMap<TaskName, BTreeSet<String>> {
        let aliases = self.local_config.specs().iter().map(|spec| (spec.name.clone(), self.pending_aliases(spec)));
        aliases.filter(|(_, aliases)| !aliases.is_empty()).collect_map()
    }
}
