//! The `added` and `removed` lists of a task with `changes = true`.
//!
//! They are computed against what the device may have, not against the previous run. Each attempt is recorded before it
//! starts, so no failure or failover loses a removal.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{DependencyNode, KeptInstances, RolloutOrder};
use crate::definition::{Instance, Query, TaskSpec};
use crate::ids::TaskName;
use crate::rollout::instances::Instances;
use crate::rollout::progress::{DependencyProgress, ListedInstance, Provenance, entries, group_by_query};

/// The instances that a command must add to its device and remove from it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InstanceChanges {
    /// The run's instances, except those that the device certainly has.
    pub added: Vec<ChangedInstance>,
    /// The instances that the device may have, except the run's.
    pub removed: Vec<ChangedInstance>,
}

/// An entry of [`InstanceChanges`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangedInstance {
    /// The latest version of the instance that the task received.
    pub instance: Instance,
    /// The instance's `cts_user_defined_meta`. Empty if the task no longer watches its service.
    pub user_meta: BTreeMap<String, String>,
}

impl InstanceChanges {
    /// Whether the device is known to have exactly the run's instances.
    pub fn is_empty(&self) -> bool {
        self.added.is_empty() && self.removed.is_empty()
    }
}

impl RolloutOrder {
    /// Returns the lists for an attempt that starts now, or `None` if the task has no `changes` or a query response is
    /// missing. With `adds_all`, no instance counts as certain.
    pub(crate) fn instance_changes(
        &self,
        task: &TaskSpec,
        kept: Option<&KeptInstances>,
        adds_all: bool,
    ) -> Option<InstanceChanges> {
        let node = self.nodes.get(&task.name).filter(|_| task.run.lists_changes)?;
        let (instances, instance_ids) = node.choice.as_ref()?.or_kept(kept);
        let queries = task.input_service_queries();
        // An instance is listed once for each query and status that it had.
        let mut seen = BTreeSet::new();
        let mut convert = |entry: ListedInstance<'_>| {
            seen.insert(entry.id).then(|| {
                let query = node.assign_to_query(entry).map(|it| it.query);
                let user_meta = queries.iter().find(|(it, _)| Some(it) == query).map(|(_, meta)| (*meta).clone());
                ChangedInstance { instance: entry.instance.clone(), user_meta: user_meta.unwrap_or_default() }
            })
        };
        let added = entries(instances).filter(|it| adds_all || !node.definitely_applied.contains(&it.id));
        let removed = node.progress.possibly_applied().filter(|it| !instance_ids.contains(&it.id));
        Some(InstanceChanges {
            added: added.filter_map(&mut convert).collect(),
            removed: removed.filter_map(&mut convert).collect(),
        })
    }

    /// Starts the record of a task that just got `changes` or `per_service` with the instances of its earlier runs, so
    /// that its first lists remove those that are gone, and it can keep those that fail.
    pub(crate) fn start_record<'a>(&mut self, task: &TaskSpec, applied: impl Iterator<Item = &'a Instance>) {
        let is_new = |node: &&DependencyNode| {
            node.progress.provenance == Provenance::New && node.progress.possibly_applied().next().is_none()
        };
        let Some(node) = self.nodes.get(&task.name).filter(is_new) else { return };
        let (inputs, all_queries) = (&node.position.queries, task.queries());
        let mut by_query = BTreeMap::<Query, Vec<Instance>>::new();
        for instance in applied {
            // An instance that only triggers the task was never passed to it.
            let is_watched = all_queries.iter().any(|query| query.may_list(&instance.name));
            let query = inputs.iter().find(|query| query.may_list(&instance.name));
            if let Some(query) = query.or(inputs.first().filter(|_| !is_watched)) {
                by_query.entry(query.clone()).or_default().push(instance.clone());
            }
        }
        let by_query: Vec<_> =
            by_query.into_iter().map(|(query, it)| (query, Instances::new(it.into(), None))).collect();
        if !by_query.is_empty() {
            self.update(&task.name, |progress| progress.join_chain(group_by_query(entries(&by_query))));
        }
    }

    /// Records that a task's device may have lost any instance, so that each attempt adds all until one succeeds.
    pub(crate) fn clear_certain(&mut self, task: &TaskName) {
        self.update(task, DependencyProgress::clear_certain);
    }
}
