//! What a task of a chain has applied: the register `progress/<task>`.
//!
//! An apply that has not succeeded may have made any part of its changes. So a task *certainly* has the instances that
//! are in its last success and in every apply since, and it *may* have those that are in any of them.
//!
//! An attempt is recorded by the decision that chooses its inputs. No other task can choose in between, and the record is
//! committed before the journal entry, without which no process starts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::Outputs;
use crate::extensible::{UnknownFields, is_default};
use crate::task::{Instance, Query, RunId, TaskName};

/// The hash of the service, key, address and port of an instance.
pub(super) type InstanceId = u64;
/// Instances by the query that has listed them.
pub(super) type Listed = Vec<(Query, Arc<Vec<Instance>>)>;

/// See the module.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Progress {
    /// The epoch of the leader that has written it.
    pub(super) epoch: u64,
    pub(super) basis: Basis,
    /// Its newest successful apply.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) success: Option<RunId>,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) outputs: Option<Arc<Outputs>>,
    /// The successes of earlier tasks after which it has run.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) served: BTreeMap<TaskName, RunId>,
    /// Both sets are without `attempt`.
    certain: BTreeSet<InstanceId>,
    possible: Listed,
    /// The attempt whose end is not known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) attempt: Option<Attempt>,
    #[serde(flatten)]
    unknown: UnknownFields,
}

/// Where the knowledge about the instances of a task comes from.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Basis {
    /// The task has never succeeded. Its state may have come from elsewhere, with any instances.
    #[default]
    New,
    /// It ran before it joined its chain, so it may have the instances that were present then.
    Joined,
    /// A snapshot. The task may have applied anything afterwards.
    Restored,
    /// A success.
    Success,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Attempt {
    pub(super) run: RunId,
    pub(super) instances: Listed,
    pub(super) serves: BTreeMap<TaskName, RunId>,
    /// What it has reported. They count only if it succeeds.
    pub(super) outputs: Option<Arc<Outputs>>,
    #[serde(flatten)]
    pub(super) unknown: UnknownFields,
}

/// What an attempt has done to the network.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    /// It has applied its inputs.
    Applied,
    /// The task has the instances of the attempt, but this is no new success: the run was not needed, or was a destruction.
    Confirmed,
    /// It has applied nothing: it has only made a plan, or has failed before its first process.
    Untouched,
    /// It may have applied any part.
    Partial,
    /// It was interrupted before its first process, so the task still owes the run.
    None,
}

impl Progress {
    /// The instances that the task certainly has.
    pub(super) fn certain(&self) -> BTreeSet<InstanceId> {
        self.attempt.as_ref().map_or_else(|| self.certain.clone(), |attempt| &self.certain & &ids(&attempt.instances))
    }

    /// The instances that it may have, the newest form of each first.
    pub(super) fn possible(&self) -> impl Iterator<Item = (&Query, &Instance)> {
        let listed = self.attempt.iter().flat_map(|attempt| &attempt.instances).chain(&self.possible);
        listed.flat_map(|(query, instances)| instances.iter().map(move |instance| (query, instance)))
    }

    /// The successes of earlier tasks after which its newest attempt began.
    pub(super) fn begun_after(&self) -> &BTreeMap<TaskName, RunId> {
        self.attempt.as_ref().map_or(&self.served, |attempt| &attempt.serves)
    }

    /// A new leader finds this run in the journal. Another attempt may never have begun, so it has served nothing.
    pub fn note_journal(&mut self, newest: Option<RunId>) {
        if let Some(attempt) = self.attempt.as_mut().filter(|attempt| Some(attempt.run) != newest) {
            attempt.serves.clone_from(&self.served);
        }
    }

    pub(super) fn join(&mut self, present: Listed) {
        (self.basis, self.possible) = (Basis::Joined, present);
    }

    pub(super) fn distrust(&mut self) {
        self.end(Effect::Partial);
        self.basis = Basis::Restored;
        self.certain.clear();
    }

    pub(super) fn begin(&mut self, attempt: Attempt) {
        self.end(Effect::Partial);
        self.attempt = Some(attempt);
    }

    pub(super) fn end(&mut self, effect: Effect) {
        if effect == Effect::Partial && self.attempt.is_some() {
            let (mut seen, mut merged) = (BTreeSet::new(), BTreeMap::<&Query, Vec<Instance>>::new());
            for (query, instance) in self.possible().filter(|(query, instance)| seen.insert((*query, id(instance)))) {
                merged.entry(query).or_default().push(instance.clone());
            }
            let merged = merged.into_iter().map(|(query, all)| (query.clone(), Arc::new(all))).collect();
            (self.certain, self.possible) = (self.certain(), merged);
        }
        let Some(attempt) = self.attempt.take() else { return };
        if effect == Effect::Applied {
            (self.success, self.outputs) = (Some(attempt.run), attempt.outputs);
        }
        if matches!(effect, Effect::Applied | Effect::Confirmed) {
            (self.basis, self.certain, self.possible) = (Basis::Success, ids(&attempt.instances), attempt.instances);
        }
        if effect != Effect::None {
            self.served = attempt.serves;
        }
    }

    /// What is stored if the instances do not fit into a register. The next leader then goes on as after a restore.
    #[must_use]
    pub fn without_instances(&self) -> Self {
        Self { basis: Basis::Restored, certain: BTreeSet::new(), possible: Vec::new(), attempt: None, ..self.clone() }
    }
}

/// The id is stored, so it must stay the same in later releases.
pub(super) fn id(instance: &Instance) -> InstanceId {
    let text = format!("{}\0{}\0{}\0{}", instance.name, instance.key(), instance.address, instance.port);
    u64::from_le_bytes(blake3::hash(text.as_bytes()).as_bytes().first_chunk().copied().unwrap_or_default())
}

pub(super) fn ids(listed: &Listed) -> BTreeSet<InstanceId> {
    listed.iter().flat_map(|(_, instances)| instances.iter().map(id)).collect()
}
