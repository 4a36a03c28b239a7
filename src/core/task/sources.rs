//! The newest inputs of all tasks: the members, the answers of the sources, and what chains have chosen from those.
//!
//! It says what a task gets and what it still lacks. Which tasks a change triggers is in `tasks/inputs.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quorate_cluster::collections::Collect as _;
use serde_json::Value;

use super::report::RunResult;
use super::slots::Slots;
use crate::definition::fingerprint::digest;
use crate::definition::spec::Condition;
use crate::definition::{Data, Fault, Fingerprint, Instance, Query, QueryAnswer, TaskSpec};
use crate::rollout::wait::Waits;
use crate::rollout::{ChangedInputs, Order};
use crate::task::slot::Slot;
use crate::task::{Inputs, MemberInput, Obstacle, ObstacleKind, TaskName};

/// The newest inputs of all tasks.
#[derive(Debug, Default)]
pub(super) struct Sources {
    members: Option<Value>,
    /// A hash of the members.
    members_digest: u64,
    /// Chooses the instances and outputs of the tasks in chains.
    pub(super) order: Order,
    /// The callers that wait until these answers are applied.
    pub(super) waits: Waits,
    /// The last answer to each query.
    data: BTreeMap<Query, QueryAnswer>,
    /// Queries that fail at the moment, and why.
    faults: BTreeMap<Query, Fault>,
    /// How often the inputs of each task have changed.
    versions: BTreeMap<TaskName, u64>,
}

/// What a new value has done to an input.
pub(super) enum Update<T> {
    Same,
    /// It is the first one. That triggers nothing, and only lets the tasks start that wait for it.
    First,
    /// It has replaced this one.
    Changed(T),
}

impl Sources {
    // Changes.

    /// Stores the present members.
    pub(super) fn set_members(&mut self, members: &[MemberInput]) -> Update<Value> {
        let before = self.members.replace(super::members::render(members));
        if before == self.members {
            return Update::Same;
        }
        self.members_digest = digest(&self.members);
        before.map_or(Update::First, Update::Changed)
    }

    /// Stores a complete answer to a query.
    pub(super) fn set_answer(&mut self, query: &Query, data: &Arc<Data>, now: Duration) -> Update<Arc<Data>> {
        let known = self.data.get(query);
        if known.is_some_and(|known| known.data == *data) {
            return Update::Same;
        }
        let answer = QueryAnswer::new(Arc::clone(data), known);
        let before = self.data.insert(query.clone(), answer).map(|it| it.data);
        self.waits.note_answer(query, before.as_deref(), data, now);
        before.map_or(Update::First, Update::Changed)
    }

    /// Stores which queries fail. Returns those that fail now or did so before.
    pub(super) fn set_faults(&mut self, faults: BTreeMap<Query, Fault>) -> Vec<Query> {
        let before = std::mem::replace(&mut self.faults, faults);
        before.into_keys().chain(self.faults.keys().cloned()).collect()
    }

    /// Chooses the inputs of the tasks in chains again. `slots` has what each task had applied before it joined its chain.
    pub(super) fn choose(&mut self, slots: &Slots, now: Duration) -> Vec<ChangedInputs> {
        let may_have = |task: &TaskName| {
            let history = slots.get(task)?.history.saved();
            let has_succeeded = history.events.iter().any(|event| event.result == RunResult::Success);
            has_succeeded.then_some(|instance: &Instance| history.last_success.may_have(instance))
        };
        let changes = self.order.choose(&self.data, &|query| self.faults.contains_key(query), may_have, now);
        for changed in &changes {
            if !changed.queries.is_empty() || changed.has_other_outputs {
                self.count_change(&changed.task);
            }
        }
        changes
    }

    /// Gives the inputs of a task their next version.
    pub(super) fn count_change(&mut self, task: &TaskName) {
        *self.versions.entry(task.clone()).or_default() += 1;
    }

    /// Forgets a removed task, and has the chains built again without it.
    pub(super) fn forget_task(&mut self, task: &str) {
        self.versions.remove(task);
        self.order.undefine();
    }

    /// Drops the answers to all other queries.
    pub(super) fn retain(&mut self, queries: &BTreeSet<Query>) {
        self.data.retain(|query, _| queries.contains(query));
        self.waits.retain(queries);
    }

    /// Drops all answers and faults, and the callers that wait for them.
    pub(super) fn forget_answers(&mut self) {
        self.data.clear();
        self.faults.clear();
        self.waits = Waits::default();
    }

    // Questions.

    /// Whether the answer to this query is held back, because its source may hide data.
    pub(super) fn is_hidden(&self, query: &Query) -> bool {
        self.faults.get(query).is_some_and(|fault| fault.is_hidden)
    }

    /// The answer that runs, guards and the comparison with the last success get.
    fn answer(&self, task: &str, query: &Query) -> Option<&QueryAnswer> {
        self.data.get(query).map(|answer| self.order.answer(task, query).unwrap_or(answer))
    }

    /// The newest answer of the source itself, whatever a chain has chosen from it.
    pub(super) fn newest(&self, query: &Query) -> Option<&QueryAnswer> {
        self.data.get(query)
    }

    /// A number that grows with each change of a task's inputs, also with one that undoes the change before.
    pub(super) fn version(&self, task: &str) -> u64 {
        self.versions.get(task).copied().unwrap_or_default()
    }

    /// A hash of the present data that the condition of a task watches, for "in sync". The output of health checks does not count.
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
            data: data.collect_map(),
            outputs: outputs.collect_map(),
            exports,
            own_outputs: None,
        }
    }

    /// The first input that a task still needs.
    pub(super) fn missing_input(&self, slot: &Slot) -> Option<Obstacle> {
        if slot.definition.spec.takes_members() && self.members.is_none() {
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
    pub(super) fn failing_query(&self, slot: &Slot) -> Option<Obstacle> {
        let (query, why) = slot.definition.queries.iter().find_map(|query| self.faults.get_key_value(query))?;
        Some(
            ObstacleKind::SourceFailing
                .by_itself(format!("{} gives no current answer about {query}: {why}", query.source())),
        )
    }

    /// Why an answer that a task lacks may never come.
    pub(super) fn why_input_may_never_come(&self, slot: &Slot) -> Option<String> {
        let queries = slot.next_queries();
        let mut missing = queries.iter().filter(|query| !self.data.contains_key(query));
        missing.find_map(|query| {
            Some(format!("unable to retrieve data from {}: {query}: {}", query.source(), self.faults.get(query)?))
        })
    }

    /// A hash of all that the condition of a task sees, to notice any trigger after a cancellation.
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
            .collect_set()
    }
}
