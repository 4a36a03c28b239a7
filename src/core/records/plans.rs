//! The stored form of plans that wait for a person.
//!
//! A reviewed run ([`crate::definition::spec::ReviewSettings`]) that stops at its plan stores it in `plan/<task>`: Terraform's file,
//! its text, and a summary of the changes. `approval/<task>` has the decision and who made it. The next run applies an
//! approved plan; then its registers are deleted. A new plan replaces the old one, whatever was decided about that.

use std::collections::BTreeMap;

use chrono::{DateTime, Utc};
use quorate_cluster::collections::Collect as _;
use quorate_proto::bincode_derive::{Decode, Encode};
use quorate_proto::message::Entry;
use serde::{Deserialize, Serialize};
use tracing::warn;

use super::{APPROVAL, PLAN, PLAN_BASIS, Values};
use crate::definition::Fingerprint;
use crate::definition::review::ReviewSettings;
use crate::parts::{Manifest, PartSet};
use crate::plan::TerraformPlan;
pub use crate::task::resource_changes::ChangeSummary;
use crate::task::resource_changes::ResourceChange;
use crate::task::{Obstacle, ObstacleKind, RunId, TaskName};

/// A run gets this as [`PlanRecord::fingerprint`] of an approved plan whose [`PlanBasis`] has changed. It fits no inputs.
pub const OUTDATED: Fingerprint = [0; 32];

/// A plan in its stored form.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub struct PlanRecord {
    /// The run that made the plan. It is the id of the plan.
    pub run: RunId,
    /// The agent that made it.
    pub agent: String,
    /// The epoch under which it was made.
    pub epoch: u64,
    /// When it was made, in microseconds since 1970.
    pub made: i64,
    /// The trigger of the run.
    pub trigger: String,
    /// [`ChangeSummary`]: add, change, destroy, outputs.
    pub counts: [u64; 4],
    /// The fingerprint of its inputs, if known.
    pub fingerprint: Option<Fingerprint>,
    /// Terraform's text for people.
    pub text: String,
    /// Its changes as JSON, without sensitive values.
    pub changes: String,
    /// The plan file, or the [`Manifest`] of a large one. It contains secrets in plain text.
    pub file: Vec<u8>,
}

impl PlanRecord {
    /// What it changes. Moves, imports and forgotten resources are only in `changes`.
    pub fn summary(&self) -> ChangeSummary {
        let [add, change, destroy, outputs] = self.counts;
        ChangeSummary { add, change, destroy, outputs, ..ChangeSummary::of(&self.resources()) }
    }

    /// What the plan does to each resource.
    pub fn resources(&self) -> Vec<ResourceChange> {
        TerraformPlan::from_json(&self.changes).unwrap_or_default().changes()
    }

    /// The parts of its file, if that is large.
    pub fn parts(&self) -> Option<PartSet> {
        Manifest::decode(&self.file).map(|manifest| manifest.parts)
    }

    /// The plan without its contents. A decision about another plan does not count.
    pub fn shown(&self, decision: Option<ApprovalDecision>) -> PlanView {
        let id = self.run;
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
pub struct ApprovalDecision {
    /// The id of the plan.
    pub plan: RunId,
    /// True: approved; false: rejected.
    pub approved: bool,
    /// The caller that decided.
    pub by: String,
    /// When, in seconds since 1970.
    pub at: i64,
}

/// What the leader knows about the making of a plan, in the stored form.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlanBasis {
    /// The id of the plan. An older leader replaces a plan and leaves this record.
    pub plan: RunId,
    /// The review that it has passed.
    pub review: ReviewSettings,
    /// [`Inputs::hash`](crate::task::Inputs::hash) of its run, if that is known.
    pub inputs: Option<Fingerprint>,
    /// [`Inputs::data_hash`](crate::task::Inputs::data_hash) of its run, if that is known.
    #[serde(default)]
    pub data: Option<Fingerprint>,
    /// The revision of its run, if that is known.
    #[serde(default)]
    pub revision: Option<String>,
    /// A person has replaced or deleted the state since it was made.
    pub is_state_replaced: bool,
}

/// A plan without its contents.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlanView {
    /// The run that made it.
    pub id: RunId,
    /// When it was made.
    pub made: DateTime<Utc>,
    /// The agent that made it.
    pub agent: String,
    /// The epoch under which it was made.
    pub epoch: u64,
    /// The trigger of that run.
    pub trigger: String,
    /// A summary of its changes.
    pub summary: ChangeSummary,
    /// The decision; `None`: it still waits.
    pub decision: Option<ApprovalDecision>,
}

impl PlanView {
    /// What it is to its task, unless it is approved.
    pub fn obstacle(&self, task: &str, basis: Option<&PlanBasis>) -> Option<Obstacle> {
        let summary = self.summary;
        // Only the check of a first run lets a plan wait that needs no approval.
        let is_of_first_run = basis.is_some_and(|it| it.plan == self.id && !it.review.approval.holds(summary.destroy));
        match &self.decision {
            None if is_of_first_run => Some(ObstacleKind::Approval.by_person(
                format!("quorate task approve {task}"),
                format!(
                    "a plan ({summary}) waits for approval: it would delete or change resources although the inputs do \
                     not explain that. Agent {} may lack files of the module. Read `quorate task plan {task}` first",
                    self.agent
                ),
            )),
            None => {
                Some(ObstacleKind::Approval.by_person(
                    format!("quorate task approve {task}"),
                    format!("a plan ({summary}) waits for approval"),
                ))
            }
            Some(ApprovalDecision { approved: true, .. }) => None,
            Some(ApprovalDecision { by, .. }) => {
                Some(ObstacleKind::Rejected.by_person(
                    format!("quorate task run {task}"),
                    format!("the plan ({summary}) was rejected by {by}"),
                ))
            }
        }
    }

    /// Whether a person has approved it.
    pub fn is_approved(&self) -> bool {
        self.decision.as_ref().is_some_and(|decision| decision.approved)
    }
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

/// The entries that store a new plan. It has no decision yet.
pub fn keep(task: &str, record: &PlanRecord) -> Vec<Entry> {
    [PLAN.put(task, record), APPROVAL.delete(task)]
        .into_iter()
        .chain(record.parts().map(|parts| parts.keep()))
        .collect()
}

/// The entries that delete the plan of a task.
pub fn forget(task: &str) -> Vec<Entry> {
    vec![PLAN.delete(task), APPROVAL.delete(task), PLAN_BASIS.delete(task)]
}

/// All plans among these values, by task.
pub fn all(values: &Values) -> BTreeMap<TaskName, PlanView> {
    let mut decisions: BTreeMap<&str, Option<ApprovalDecision>> = APPROVAL.each(values).collect_map();
    let mut plans = BTreeMap::new();
    for (task, record) in PLAN.each(values) {
        let decision = decisions.remove(task);
        if decision == Some(None) {
            warn!(task, "the decision about the plan cannot be read: the plan waits");
        }
        if let Some(record) = record {
            plans.insert(task.into(), record.shown(decision.flatten()));
        } else {
            warn!(task, "the waiting plan cannot be read: the next run makes a new one");
        }
    }
    plans
}

/// A plan for tests.
#[cfg(any(test, feature = "testing"))]
pub fn sample(run: u128) -> PlanRecord {
    PlanRecord {
        run: RunId::from_u128(run),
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
        assert_eq!(PLAN.decode(entries[0].value.as_ref().unwrap()), Some(record.clone()));
        assert_eq!((PLAN.decode(b"odd"), APPROVAL.decode(b"odd")), (None, None));
        let decision =
            |plan: u128| ApprovalDecision { plan: RunId::from_u128(plan), approved: true, by: "b".to_owned(), at: 9 };
        let kept = APPROVAL.put("web", &decision(1));
        let read = APPROVAL.decode(kept.value.as_ref().unwrap());
        assert_eq!(record.shown(read).decision, Some(decision(1)));
        assert_eq!(record.shown(Some(decision(2))).decision, None, "it was of the plan before");
        assert_eq!(record.shown(None).summary.to_string(), "+3 ~1 -0");
    }
}
