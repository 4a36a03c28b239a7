//! Handles data from Consul: which tasks a change triggers, and which changes are too suspicious to use.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use chrono::{DateTime, Local};

use super::Tasks;
use crate::cluster::Now;
use crate::task::consul_data::{Data, Instance, Query};
use crate::task::output::{Inputs, Trigger};
use crate::task::slot::{Moment, Slot};
use crate::task::spec::{Buffer, Condition, Guards, TaskSpec};

impl Tasks {
    /// All queries to Consul that the tasks need, each once. Also those of disabled tasks, so that they can start at
    /// once.
    pub fn queries(&self) -> BTreeSet<Query> {
        let slots = self.slots.iter().filter(|slot| !slot.definition.removed);
        slots.flat_map(|slot| slot.inputs.queries.iter().cloned()).collect()
    }

    /// Handles a complete new answer. If it differs from the one before, the tasks run whose condition it concerns.
    /// Other tasks that use it get it at their next start. A first answer only lets tasks start that wait for it.
    pub fn handle_data(&mut self, query: &Query, data: &Arc<Data>, now: Now, wall: DateTime<Local>) {
        let at = Moment { mono: now.mono, wall };
        let before = self.sources.data.insert(query.clone(), Arc::clone(data));
        let changed = before.as_ref().filter(|before| *before != data);
        for slot in self.slots.iter_mut().filter(|slot| !slot.definition.removed) {
            let Some(before) = changed else { break };
            if !slot.inputs.queries.contains(query) {
                continue;
            }
            slot.inputs.stale = true;
            if slot.definition.enabled
                && self.lease.is_some()
                && let Some(trigger) = concerns(&slot.definition.spec.condition, query, before, data)
            {
                slot.ask(trigger, slot.definition.spec.buffer.or_else(|| follow(&slot.definition.spec)), at);
            }
        }
        self.settle(before.is_none() || changed.is_some(), at);
    }

    /// Sets the queries that fail at the moment, and why, for people. Their last answers stay valid.
    pub fn handle_faults(&mut self, faults: BTreeMap<Query, String>) {
        self.sources.faults = faults;
        self.fail_stuck_trials();
        self.changed();
    }

    /// Whether this query fails at the moment.
    pub fn is_failing(&self, query: &Query) -> bool {
        self.sources.faults.contains_key(query)
    }

    /// Forgets all answers. Their watches have ended, so the answers would become outdated without notice.
    pub fn forget_data(&mut self) {
        self.sources.data.clear();
        self.sources.faults.clear();
    }

    /// Drops the answers to queries that are no longer needed.
    pub(super) fn retain_data(&mut self) {
        let asked = self.queries();
        self.sources.data.retain(|query, _| asked.contains(query));
    }

    /// The newest inputs of a task with this definition, as far as they are known.
    pub fn inputs_for(&self, spec: &TaskSpec) -> Inputs {
        let data = spec.queries().into_iter().filter_map(|query| {
            let data = Arc::clone(self.sources.data.get(&query)?);
            Some((query, data))
        });
        Inputs { members: self.sources.members.clone().filter(|_| spec.takes_members()), data: data.collect() }
    }

    /// The missing inputs of a task, as text.
    pub(super) fn lacks(&self, slot: &Slot) -> Option<String> {
        if slot.definition.takes_members() && self.sources.members.is_none() {
            return Some("for the first view of the members".to_owned());
        }
        let query = slot.inputs.queries.iter().find(|query| !self.sources.data.contains_key(query))?;
        Some(match self.sources.faults.get(query) {
            Some(why) => format!("for Consul's first answer about {query}: {why}"),
            None => format!("for Consul's first answer about {query}"),
        })
    }

    /// Why the guards of a task prevent its start. They do not apply to a run that an operator requests.
    pub(super) fn guarded(&self, slot: &Slot) -> Option<String> {
        let Guards { min_instances, max_change_percent } = slot.definition.spec.guards;
        if slot.is_requested() || (min_instances.is_none() && max_change_percent.is_none()) {
            return None;
        }
        let now = instances(&slot.definition.spec, &self.sources.data);
        if let Some(min) = min_instances
            && now.len() < usize::try_from(min).unwrap_or(usize::MAX)
        {
            return Some(format!(
                "guard: only {} instances are there and min_instances is {min}; it runs when there are more, or by `quorate task run {}`",
                now.len(),
                slot.name()
            ));
        }
        let (percent, applied) = (max_change_percent?, slot.history.applied()?);
        let gone = applied.iter().filter(|key| !now.contains(key)).count();
        (gone * 100 > applied.len() * usize::from(percent)).then(|| {
            format!(
                "guard: {gone} of the {} instances that were applied last are gone and max_change_percent is {percent}; it runs \
                 when they are back, or by `quorate task run {}`",
                applied.len(),
                slot.name()
            )
        })
    }
}

/// A new service appears in two answers on two connections: in that of the catalog and in that about its instances. The
/// run that the first answer triggers should have the second one too. CTS sleeps a second before each answer of the
/// catalog. This time is longer than the shortest time between two answers of a query.
const INPUTS_DELAY: Duration = Duration::from_millis(500);

/// Time for which a task without a buffer period waits for related data.
fn follow(spec: &TaskSpec) -> Option<Buffer> {
    let waits = matches!(spec.condition, Condition::CatalogServices { .. }) && spec.queries().len() > 1;
    waits.then_some(Buffer { min: INPUTS_DELAY, max: INPUTS_DELAY })
}

/// Whether this change makes tasks with this condition run, as in CTS.
fn concerns(condition: &Condition, query: &Query, before: &Data, after: &Data) -> Option<Trigger> {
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

/// Hashed names of all instances that a task uses or watches.
pub(super) fn instances(spec: &TaskSpec, data: &BTreeMap<Query, Arc<Data>>) -> BTreeSet<u64> {
    let answers = spec.queries().into_iter().filter_map(|query| data.get(&query).cloned());
    let mut all = BTreeSet::new();
    for answer in answers {
        if let Data::Services(found) = answer.as_ref() {
            all.extend(found.iter().map(name));
        }
    }
    all
}

/// The hash is stored, so it must be the same in all versions and on all machines.
fn name(instance: &Instance) -> u64 {
    let mut hasher = blake3::Hasher::new();
    for part in [instance.name.as_bytes(), &[0], instance.key().as_bytes()] {
        hasher.update(part);
    }
    let mut first = [0; 8];
    first.copy_from_slice(&hasher.finalize().as_bytes()[..8]);
    u64::from_le_bytes(first)
}
