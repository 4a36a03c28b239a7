//! Storage for plans that need approval.
//!
//! A reviewed run ([`crate::definition::spec::ReviewSettings`]) that stops after planning stores the plan file, its
//! text and a change summary in `plan/<task>`. `approval/<task>` records the decision and who made it. The next run
//! applies an approved plan, and the registers are then deleted. A new plan replaces the old one, regardless of any
//! decision.

use std::collections::BTreeMap;

use jiff::Timestamp;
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
use crate::plan::actions::{Invocation, summary_text};
pub use crate::resource_changes::ChangeSummary;
use crate::resource_changes::ResourceChange;
use crate::task::{Obstacle, ObstacleKind, RunId, TaskName};

/// A sentinel [`PlanRecord::fingerprint`] that matches no inputs. Sent to a run when the approved plan's revision,
/// inputs, state or review settings ([`PlanBasis`]) have changed.
pub const OUTDATED_FINGERPRINT: Fingerprint = [0; 32];

/// A plan in its stored form.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub struct PlanRecord {
    /// The run that generated the plan. Also serves as the plan ID.
    pub run: RunId,
    /// The agent that generated the plan.
    pub agent: String,
    /// The epoch in which the plan was generated.
    pub epoch: u64,
    /// Creation time, in Unix microseconds.
    pub created_at_micros: i64,
    /// The trigger of the run.
    pub trigger: String,
    /// [`ChangeSummary`]: add, change, destroy, outputs.
    pub counts: [u64; 4],
    /// The fingerprint of the plan's inputs, if known.
    pub fingerprint: Option<Fingerprint>,
    /// Terraform's human-readable plan output.
    pub text: String,
    /// The planned changes as JSON, with sensitive values redacted.
    pub changes: String,
    /// The plan file, or the [`Manifest`] of a large one. It contains secrets in plain text.
    pub file: Vec<u8>,
}

impl PlanRecord {
    /// Counts the planned changes. Moves, imports and `forget` actions are derived from `changes`.
    pub fn summary(&self) -> ChangeSummary {
        let [add, change, destroy, outputs] = self.counts;
        ChangeSummary { add, change, destroy, outputs, ..ChangeSummary::from_changes(&self.resources()) }
    }

    /// Returns the planned change for each resource.
    pub fn resources(&self) -> Vec<ResourceChange> {
        TerraformPlan::from_json(&self.changes).unwrap_or_default().changes()
    }

    /// Returns the planned Terraform actions, with secrets redacted.
    pub fn invocations(&self) -> Vec<Invocation> {
        TerraformPlan::from_json(&self.changes).unwrap_or_default().action_invocations
    }

    /// Returns the parts of a large plan file.
    pub fn parts(&self) -> Option<PartSet> {
        Manifest::decode(&self.file).map(|manifest| manifest.parts)
    }

    /// Returns the plan's metadata. Ignores `decision` if it refers to a different plan.
    pub fn view(&self, decision: Option<ApprovalDecision>) -> PlanView {
        let id = self.run;
        PlanView {
            id,
            created_at: Timestamp::from_microsecond(self.created_at_micros).unwrap_or_default(),
            agent: self.agent.clone(),
            epoch: self.epoch,
            trigger: self.trigger.clone(),
            summary: self.summary(),
            action_count: self.invocations().len(),
            decision: decision.filter(|decision| decision.plan == id),
        }
    }
}

/// The stored approval or rejection of a plan.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApprovalDecision {
    /// The plan ID.
    pub plan: RunId,
    /// Whether the plan was approved rather than rejected.
    pub approved: bool,
    /// The caller that approved or rejected the plan.
    pub by: String,
    /// The time of the decision, in Unix seconds.
    pub at: i64,
}

/// The leader's record of what a plan was generated from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlanBasis {
    /// The plan ID. Needed because earlier releases replaced a plan without updating this record.
    pub plan: RunId,
    /// The settings under which the plan was reviewed.
    pub review: ReviewSettings,
    /// The run's [`Inputs::hash`](crate::task::Inputs::hash), if known.
    pub inputs: Option<Fingerprint>,
    /// The run's [`Inputs::data_hash`](crate::task::Inputs::data_hash), if known.
    #[serde(default)]
    pub data: Option<Fingerprint>,
    /// The run's revision, if known.
    #[serde(default)]
    pub revision: Option<String>,
    /// Whether an operator replaced or deleted the Terraform state after the plan was generated.
    pub is_state_replaced: bool,
}

/// A plan's metadata, without its contents.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlanView {
    /// The run that generated the plan.
    pub id: RunId,
    /// When the plan was generated.
    pub created_at: Timestamp,
    /// The agent that generated the plan.
    pub agent: String,
    /// The epoch in which the plan was generated.
    pub epoch: u64,
    /// What triggered the planning run.
    pub trigger: String,
    /// A summary of the planned changes.
    pub summary: ChangeSummary,
    /// The number of Terraform actions that the plan invokes.
    pub action_count: usize,
    /// The approval or rejection, or `None` while the plan is pending.
    pub decision: Option<ApprovalDecision>,
}

impl PlanView {
    /// Summarizes the changes and actions, as in `+1 ~0 -0, 1 action`.
    pub fn summary_text(&self) -> String {
        summary_text(self.summary, self.action_count)
    }

    /// Whether the plan only invokes an action that an earlier apply left incomplete.
    pub fn repeats_action(&self) -> bool {
        self.action_count > 0 && (self.summary.add, self.summary.change, self.summary.destroy) == (0, 0, 0)
    }

    /// Returns the obstacle that the plan imposes on its task, or `None` if it is approved.
    pub fn obstacle(&self, task: &str, basis: Option<&PlanBasis>) -> Option<Obstacle> {
        let summary = self.summary_text();
        // If the task's settings require no approval, the plan was stopped for changes that its inputs do not explain.
        let is_first_run_plan =
            basis.is_some_and(|it| it.plan == self.id && !it.review.approval.is_required(self.summary.destroy));
        match &self.decision {
            None if is_first_run_plan => Some(ObstacleKind::Approval.cleared_by(
                format!("quorate task approve {task}"),
                format!(
                    "a plan ({summary}) is waiting for approval: it would delete or change resources in a \
                     way that the inputs do not explain. Agent {} may be missing module files. Review it with \
                     `quorate task plan {task}` first",
                    self.agent
                ),
            )),
            None => Some(ObstacleKind::Approval.cleared_by(
                format!("quorate task approve {task}"),
                format!("a plan ({summary}) is waiting for approval"),
            )),
            Some(ApprovalDecision { approved: true, .. }) => None,
            Some(ApprovalDecision { by, .. }) => Some(
                ObstacleKind::Rejected
                    .cleared_by(crate::task::retry_command(task), format!("the plan ({summary}) was rejected by {by}")),
            ),
        }
    }

    /// Whether an operator has approved the plan.
    pub fn is_approved(&self) -> bool {
        self.decision.as_ref().is_some_and(|decision| decision.approved)
    }
}

/// A plan with its text and changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlanDetail {
    /// The plan's metadata.
    pub view: PlanView,
    /// Terraform's human-readable plan output.
    pub text: String,
    /// The planned changes as JSON, with sensitive values redacted.
    pub changes: String,
}

/// Returns the writes that store a new plan and clear any previous decision.
pub fn store(task: &str, record: &PlanRecord) -> Vec<Entry> {
    [PLAN.put(task, record), APPROVAL.delete(task)]
        .into_iter()
        .chain(record.parts().map(|parts| parts.commit()))
        .collect()
}

/// Returns the writes that delete a task's plan.
pub fn delete(task: &str) -> Vec<Entry> {
    vec![PLAN.delete(task), APPROVAL.delete(task), PLAN_BASIS.delete(task)]
}

/// Returns all plans in `values`, by task.
pub fn all(values: &Values) -> BTreeMap<TaskName, PlanView> {
    let mut decisions: BTreeMap<&str, Option<ApprovalDecision>> = APPROVAL.scan(values).collect_map();
    let mut plans = BTreeMap::new();
    for (task, record) in PLAN.scan(values) {
        let decision = decisions.remove(task);
        if decision == Some(None) {
            warn!(task, "failed to decode the approval decision; the plan remains pending");
        }
        if let Some(record) = record {
            plans.insert(task.into(), record.view(decision.flatten()));
        } else {
            warn!(task, "failed to decode the pending plan; the next run will generate a new one");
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
        created_at_micros: 1_000_000,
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
    fn a_plan_round_trips_and_a_decision_applies_only_to_that_plan() {
        let record = sample(1);
        let entries = store("web", &record);
        assert_eq!((entries[0].key.as_str(), entries[1].key.as_str()), ("plan/web", "approval/web"));
        assert_eq!(PLAN.decode(entries[0].value.as_ref().unwrap()), Some(record.clone()));
        assert_eq!((PLAN.decode(b"odd"), APPROVAL.decode(b"odd")), (None, None));
        let decision =
            |plan: u128| ApprovalDecision { plan: RunId::from_u128(plan), approved: true, by: "b".to_owned(), at: 9 };
        let saved_history = APPROVAL.put("web", &decision(1));
        let read = APPROVAL.decode(saved_history.value.as_ref().unwrap());
        assert_eq!(record.view(read).decision, Some(decision(1)));
        assert_eq!(record.view(Some(decision(2))).decision, None, "it was of the plan before");
        assert_eq!(record.view(None).summary.to_string(), "+3 ~1 -0");
    }
}
