//! The newest inputs from the cluster and from Consul: which tasks a change triggers, what a task lacks, and which
//! changes are too suspicious to use.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;

use crate::definition::spec::{Buffer, Condition};
use crate::definition::{Answer, Data, Fingerprint, Query, TaskSpec};
use crate::rollout::Order;
use crate::rollout::wait::Waits;
use crate::task::slot::Slot;
use crate::task::{Inputs, Obstacle, ObstacleKind, TaskName, Trigger};

/// A new service appears in two answers on two connections: in that of the catalog and in that about its instances. The
/// run that the first answer triggers should have the second one too. CTS sleeps a second before each answer of the
/// catalog. This time is longer than the shortest time between two answers of a query.
const INPUTS_DELAY: Duration = Duration::from_millis(500);

/// The newest inputs of all tasks.
#[derive(Debug, Default)]
pub(crate) struct Sources {
    pub(super) members: Option<Value>,
    /// A hash of the members.
    pub(super) members_digest: u64,
    /// Chooses the instances and outputs of the tasks in chains.
    pub(crate) order: Order,
    /// The callers that wait until these answers are applied.
    pub(crate) waits: Waits,
    /// The last answer to each query.
    pub(super) data: BTreeMap<Query, Answer>,
    /// Queries that fail at the moment, and why.
    pub(super) faults: BTreeMap<Query, crate::definition::Fault>,
    /// How often the inputs of each task have changed.
    pub(super) versions: BTreeMap<TaskName, u64>,
}

impl Sources {
    /// The answer that runs, guards and the comparison with the last success get.
    fn answer(&self, task: &str, query: &Query) -> Option<&Answer> {
        self.data.get(query).map(|answer| self.order.answer(task, query).unwrap_or(answer))
    }

    /// The newest answer of the source itself, whatever a chain has chosen from it.
    pub(super) fn newest(&self, query: &Query) -> Option<&Answer> {
        self.data.get(query)
    }

    /// A number that grows with each change of a task's inputs, also with one that undoes the change before.
    pub(super) fn version(&self, task: &str) -> u64 {
        self.versions.get(task).copied().unwrap_or_default()
    }

    /// Gives the inputs of a task their next version.
    pub(super) fn count_change(&mut self, task: &TaskName) {
        *self.versions.entry(task.clone()).or_default() += 1;
    }

    /// A hash of the present data that the condition of a task watches.
    pub(super) fn digest(&self, spec: &TaskSpec) -> u64 {
        let members = if matches!(spec.condition, Condition::Members { .. }) { self.members_digest } else { 0 };
        spec.condition
            .queries()
            .iter()
            .filter_map(|query| self.answer(&spec.name, query))
            .map(|it| it.digest)
            .fold(members, u64::wrapping_add)
    }

    /// The newest inputs of a task with this definition, as far as they are known.
    pub(super) fn inputs_for(&self, spec: &TaskSpec) -> Inputs {
        let data = spec.queries().into_iter().filter_map(|query| {
            let data = Arc::clone(&self.answer(&spec.name, &query)?.data);
            Some((query, data))
        });
        let outputs =
            spec.takes_outputs_of().filter_map(|task| Some((task.clone(), self.order.outputs(task)?.clone())));
        let exports = spec.run.rollout.outputs || self.order.exports(&spec.name);
        Inputs {
            members: if spec.takes_members() { self.members.clone() } else { None },
            data: data.collect(),
            outputs: outputs.collect(),
            exports,
            own_outputs: None,
        }
    }

    /// The first input that a task still needs.
    pub(super) fn lacks(&self, slot: &Slot) -> Option<Obstacle> {
        if slot.definition.takes_members() && self.members.is_none() {
            return Some(ObstacleKind::NoInputs.by_itself("the task waits for the first view of the members"));
        }
        let queries = slot.next_queries();
        let query = queries.iter().find(|query| !self.data.contains_key(query))?;
        let why = self.faults.get(query).map(|why| format!(": {why}")).unwrap_or_default();
        Some(
            ObstacleKind::NoInputs
                .by_itself(format!("the task waits for the first answer of {} about {query}{why}", query.source())),
        )
    }

    /// The first query of a task that fails at the moment.
    pub(super) fn failing(&self, slot: &Slot) -> Option<Obstacle> {
        let (query, why) = slot.definition.queries.iter().find_map(|query| self.faults.get_key_value(query))?;
        Some(
            ObstacleKind::SourceFailing
                .by_itself(format!("{} gives no current answer about {query}: {why}", query.source())),
        )
    }

    /// Why an answer that a task lacks may never come.
    pub(super) fn fault(&self, slot: &Slot) -> Option<String> {
        let queries = slot.next_queries();
        let mut missing = queries.iter().filter(|query| !self.data.contains_key(query));
        missing.find_map(|query| {
            Some(format!("unable to retrieve data from {}: {query}: {}", query.source(), self.faults.get(query)?))
        })
    }

    /// A hash of what its condition sees. Other inputs trigger nothing, so they do not count.
    pub(super) fn watched(&self, spec: &TaskSpec) -> Fingerprint {
        let mut hasher = blake3::Hasher::new();
        for query in spec.condition.queries() {
            hasher.update(format!("{query}={:?};", self.answer(&spec.name, &query).map(|it| &it.data)).as_bytes());
        }
        if matches!(spec.condition, Condition::Members { .. }) {
            hasher.update(format!("{:?}", self.members).as_bytes());
        }
        *hasher.finalize().as_bytes()
    }

    /// Hashed names of all instances that a task uses or watches.
    pub(super) fn instances(&self, spec: &TaskSpec) -> BTreeSet<u64> {
        spec.queries()
            .iter()
            .filter_map(|query| self.answer(&spec.name, query))
            .flat_map(|it| &it.hashes)
            .map(|(name, _)| *name)
            .collect()
    }
}

/// Time for which a task without a buffer period waits for related data.
pub(super) fn buffer_for_related_answers(spec: &TaskSpec) -> Option<Buffer> {
    let waits = matches!(spec.condition, Condition::CatalogServices { .. }) && spec.queries().len() > 1;
    waits.then_some(Buffer { min: INPUTS_DELAY, max: INPUTS_DELAY })
}

/// Whether this change makes tasks with this condition run, as in CTS.
pub(super) fn trigger_for_change(condition: &Condition, query: &Query, before: &Data, after: &Data) -> Option<Trigger> {
    if !condition.queries().contains(query) {
        return None;
    }
    match (condition, before, after) {
        // Only names count, not their tags.
        (Condition::CatalogServices { .. }, Data::Catalog(before), Data::Catalog(after)) => {
            (!before.keys().eq(after.keys())).then_some(Trigger::CatalogServices)
        }
        (Condition::ConsulKv { .. }, ..) => Some(Trigger::ConsulKv),
        _ => Some(Trigger::Services),
    }
}
