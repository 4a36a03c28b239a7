//! Waiting plans and their storage on a majority.
//!
//! A reviewed run ([`crate::task::spec::Review`]) that stops at its plan stores it in `plan/<task>`: Terraform's file,
//! its text, and a summary of the changes. `approval/<task>` has the decision and who made it. The next run applies an
//! approved plan; then both registers are deleted. A new plan replaces the old one, whatever was decided about that.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use chrono::{DateTime, Utc};
use quorate_proto::bincode_derive::{Decode, Encode};
use quorate_proto::codec;
use quorate_proto::message::Entry;
use serde::{Deserialize, Serialize};
use tracing::warn;
use uuid::Uuid;

use crate::peer::at_rest::Unreadable;
use crate::peer::replica::Replica;
use crate::task::Fingerprint;
use crate::terraform::Summary;

/// Register prefix of the plans.
pub(crate) const PLAN_PREFIX: &str = "plan/";
/// Register prefix of the decisions about plans.
pub(crate) const APPROVAL_PREFIX: &str = "approval/";

/// A plan in its stored form.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub(crate) struct Record {
    /// The run that made the plan. It is the id of the plan.
    pub(crate) run: [u8; 16],
    /// The agent that made it.
    pub(crate) agent: String,
    /// The epoch under which it was made.
    pub(crate) epoch: u64,
    /// When it was made, in microseconds since 1970.
    pub(crate) made: i64,
    /// The trigger of the run.
    pub(crate) trigger: String,
    /// [`Summary`]: add, change, destroy, outputs.
    pub(crate) counts: [u64; 4],
    /// The fingerprint of its inputs, if known.
    pub(crate) fingerprint: Option<Fingerprint>,
    /// Terraform's text for people.
    pub(crate) text: String,
    /// Its changes as JSON, without sensitive values.
    pub(crate) changes: String,
    /// The plan file. It contains secrets in plain text.
    pub(crate) file: Vec<u8>,
}

impl Record {
    pub(crate) fn summary(&self) -> Summary {
        let [add, change, destroy, outputs] = self.counts;
        Summary { add, change, destroy, outputs }
    }

    pub(crate) fn shown(&self, decision: Option<Decision>) -> PlanView {
        let id = Uuid::from_bytes(self.run);
        PlanView {
            id,
            made: DateTime::from_timestamp_micros(self.made).unwrap_or_default(),
            agent: self.agent.clone(),
            epoch: self.epoch,
            trigger: self.trigger.clone(),
            summary: self.summary(),
            decision: decision.filter(|decision| decision.plan == id),
        }
    }
}

/// The decision about a plan, in the stored form.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Decision {
    /// The id of the plan.
    pub plan: Uuid,
    /// True: approved; false: rejected.
    pub approved: bool,
    /// The caller that decided.
    pub by: String,
    /// When, in seconds since 1970.
    pub at: i64,
}

/// A plan without its contents.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlanView {
    /// The run that made it.
    pub id: Uuid,
    /// When it was made.
    pub made: DateTime<Utc>,
    /// The agent that made it.
    pub agent: String,
    /// The epoch under which it was made.
    pub epoch: u64,
    /// The trigger of that run.
    pub trigger: String,
    /// A summary of its changes.
    pub summary: Summary,
    /// The decision; `None`: it still waits.
    pub decision: Option<Decision>,
}

/// A plan with its text and changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlanDetail {
    /// The plan itself.
    pub shown: PlanView,
    /// Terraform's text.
    pub text: String,
    /// Its changes as JSON, without sensitive values.
    pub changes: String,
}

/// The existing plans, by task, while this agent leads. Shared by runs and the API.
#[derive(Debug, Default)]
pub(crate) struct Plans(Mutex<BTreeMap<String, Arc<PlanView>>>);

impl Plans {
    fn table(&self) -> MutexGuard<'_, BTreeMap<String, Arc<PlanView>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// All plans.
    pub(crate) fn all(&self) -> BTreeMap<String, Arc<PlanView>> {
        self.table().clone()
    }

    /// The plan of a task.
    pub(crate) fn of(&self, task: &str) -> Option<Arc<PlanView>> {
        self.table().get(task).cloned()
    }

    /// Sets the list of stored plans.
    pub(crate) fn restore(&self, plans: BTreeMap<String, PlanView>) {
        *self.table() = plans.into_iter().map(|(task, plan)| (task, Arc::new(plan))).collect();
    }

    /// Sets a new plan, or the decision about the existing one. `None`: there is no plan any more.
    pub(crate) fn set(&self, task: &str, plan: Option<PlanView>) {
        match plan {
            Some(plan) => drop(self.table().insert(task.to_owned(), Arc::new(plan))),
            None => drop(self.table().remove(task)),
        }
    }
}

/// The registers of a task's plan.
pub(crate) fn keys(task: &str) -> [String; 2] {
    [PLAN_PREFIX, APPROVAL_PREFIX].map(|prefix| format!("{prefix}{task}"))
}

/// The entries that store a new plan. It has no decision yet.
pub(crate) fn keep(task: &str, record: &Record) -> Vec<Entry> {
    let [plan, approval] = keys(task);
    vec![Entry { key: plan, value: codec::encode(record).ok() }, Entry { key: approval, value: None }]
}

/// The entries that delete the plan of a task.
pub(crate) fn forget(task: &str) -> Vec<Entry> {
    keys(task).into_iter().map(|key| Entry { key, value: None }).collect()
}

/// The entry that stores a decision.
pub(crate) fn decide(task: &str, decision: &Decision) -> Entry {
    Entry { key: format!("{APPROVAL_PREFIX}{task}"), value: serde_json::to_vec(decision).ok() }
}

/// The plan of a task with the decision about it. A plan in an unknown format counts as missing.
pub(crate) async fn read(replica: &Replica, task: &str) -> Result<Option<(Record, Option<Decision>)>, Unreadable> {
    let [plan, approval] = keys(task);
    let Some(record) = replica.get(&plan).await?.and_then(|value| decoded(task, &value)) else { return Ok(None) };
    let decision = replica.get(&approval).await?.and_then(|value| decided(task, &value));
    Ok(Some((record, decision)))
}

/// All plans, for a new leader.
pub(crate) async fn all(replica: &Replica) -> Result<BTreeMap<String, PlanView>, Unreadable> {
    let mut decisions: BTreeMap<String, Vec<u8>> = replica.list(APPROVAL_PREFIX).await?.into_iter().collect();
    let found = replica.list(PLAN_PREFIX).await?.into_iter().filter_map(|(key, value)| {
        let task = key.strip_prefix(PLAN_PREFIX)?.to_owned();
        let decision = decisions.remove(&format!("{APPROVAL_PREFIX}{task}")).and_then(|value| decided(&task, &value));
        let shown = decoded(&task, &value)?.shown(decision);
        Some((task, shown))
    });
    Ok(found.collect())
}

fn decoded(task: &str, value: &[u8]) -> Option<Record> {
    let record = codec::decode_frame::<Record>(value);
    record
        .inspect_err(|error| warn!(task, %error, "the waiting plan cannot be read: the next run makes a new one"))
        .ok()
}

/// The approved plan of a task that is not applied yet, and who approved it. `Err`: it cannot be read; the reason is
/// for people.
pub(crate) async fn approved(plans: &Plans, replica: &Replica, task: &str) -> Result<Option<(Record, String)>, String> {
    // The decision may still be on its way to a majority, so the decision in memory counts.
    let Some(shown) = plans.of(task) else { return Ok(None) };
    let Some(decision) = shown.decision.as_ref().filter(|decision| decision.approved) else { return Ok(None) };
    let found = read(replica, task).await.map_err(|why| why.to_string())?;
    let found = found.filter(|(record, _)| record.run == shown.id.into_bytes());
    Ok(found.map(|(record, _)| (record, decision.by.clone())))
}

fn decided(task: &str, value: &[u8]) -> Option<Decision> {
    let decision = serde_json::from_slice(value);
    decision.inspect_err(|error| warn!(task, %error, "the decision about the plan cannot be read: the plan waits")).ok()
}

#[cfg(test)]
pub(crate) fn sample(run: u128) -> Record {
    Record {
        run: *Uuid::from_u128(run).as_bytes(),
        agent: "a1".to_owned(),
        epoch: 7,
        made: 1_000_000,
        trigger: "services".to_owned(),
        counts: [3, 1, 0, 2],
        fingerprint: Some([7; 32]),
        text: "Plan: 3 to add, 1 to change, 0 to destroy.".to_owned(),
        changes: "{}".to_owned(),
        file: b"PK".to_vec(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plan_is_read_back_and_a_decision_is_of_one_plan_only() {
        let record = sample(1);
        let entries = keep("web", &record);
        assert_eq!((entries[0].key.as_str(), entries[1].key.as_str()), ("plan/web", "approval/web"));
        assert_eq!(decoded("web", entries[0].value.as_ref().unwrap()), Some(record.clone()));
        assert_eq!((decoded("web", b"odd"), decided("web", b"odd")), (None, None));
        let decision = |plan: u128| Decision { plan: Uuid::from_u128(plan), approved: true, by: "b".to_owned(), at: 9 };
        let kept = decide("web", &decision(1));
        let read = decided("web", kept.value.as_ref().unwrap());
        assert_eq!(record.shown(read).decision, Some(decision(1)));
        assert_eq!(record.shown(Some(decision(2))).decision, None, "it was of the plan before");
        assert_eq!(record.shown(None).summary.to_string(), "+3 ~1 -0");
    }
}
