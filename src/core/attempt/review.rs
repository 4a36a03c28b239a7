//! Decides which plan an attempt applies, and whether the plan needs approval.

use super::SavedPlan;
use crate::definition::Fingerprint;
use crate::plan::{PlanEffect, Strictness, TerraformPlan};
use crate::records::plans::{OUTDATED_FINGERPRINT, PlanRecord};
use crate::revision::DeploymentRunKind;
use crate::task::{Outcome, StartAttempt};

/// Whether an attempt reviews its plan before applying it.
pub fn is_reviewed(start: &StartAttempt, deployment: Option<DeploymentRunKind>) -> bool {
    start.kind.applies() && (start.spec.run.review.is_on() || deployment.is_some())
}

/// Why an approved plan is not applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StalePlanReason {
    /// The leader cannot confirm that the plan's revision, inputs, state and review settings are current.
    Unconfirmed,
    /// The attempt's fingerprint differs from the plan's.
    FingerprintChanged,
}

/// Checks that an attempt with this fingerprint may apply the approved plan. An unknown fingerprint is treated as
/// changed. The leader only returns a plan without a fingerprint if the revision and inputs are known to be unchanged.
pub fn check_approved(plan: &PlanRecord, fingerprint: Option<Fingerprint>) -> Result<(), StalePlanReason> {
    match plan.fingerprint {
        Some(OUTDATED_FINGERPRINT) => Err(StalePlanReason::Unconfirmed),
        Some(_) if plan.fingerprint != fingerprint => Err(StalePlanReason::FingerprintChanged),
        _ => Ok(()),
    }
}

/// Where the plan of a reviewed attempt comes from.
#[derive(Clone, Copy)]
pub enum PlanSource<'a> {
    /// Generate a new plan.
    New,
    /// Review the plan file that this agent saved when it planned a deployment.
    Saved(&'a SavedPlan),
    /// Apply the approved plan.
    Approved(&'a PlanRecord),
    /// Plan again with fresh secrets, and apply if the changes are identical. Used when the approved plan contains
    /// dynamic secrets, which were revoked when its run finished.
    Replan(&'a PlanRecord),
    /// Like [`Self::Approved`], for a task with no Terraform state in the cluster. Release 0.1 generated a lineage for
    /// such plans that Terraform now rejects. In that case the attempt falls back to [`Self::Replan`].
    ApprovedWithoutState(&'a PlanRecord),
}

impl<'a> PlanSource<'a> {
    /// Chooses among the plans that match the attempt. `is_state_missing` means that the cluster is the state backend
    /// but has no state for the task yet.
    pub fn select(
        approved: Option<&'a PlanRecord>,
        saved: Option<&'a SavedPlan>,
        has_dynamic_secrets: bool,
        is_state_missing: bool,
    ) -> Self {
        match (approved, saved) {
            (Some(plan), _) if has_dynamic_secrets => Self::Replan(plan),
            (Some(plan), _) if is_state_missing => Self::ApprovedWithoutState(plan),
            (Some(plan), _) => Self::Approved(plan),
            (None, Some(plan)) if !has_dynamic_secrets => Self::Saved(plan),
            (None, _) => Self::New,
        }
    }

    /// Whether the approval covers a new plan with these changes. Returns `None` if it cannot cover any new plan.
    pub fn covers(self, changes: &str) -> Option<bool> {
        let (Self::Replan(approved) | Self::ApprovedWithoutState(approved)) = self else { return None };
        let (Ok(approved), Ok(plan)) = (TerraformPlan::from_json(&approved.changes), TerraformPlan::from_json(changes))
        else {
            return Some(false);
        };
        Some(plan.matches(approved.digest(Strictness::Values), Strictness::Values))
    }
}

/// What to do with a plan that has changes and passes the policy check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// The plan is applied.
    Apply,
    /// The plan waits, unless an approval [covers](PlanSource::covers) it.
    NeedsApproval,
    /// The plan differs from the one that the deployment showed, so the run stops.
    DiffersFromPreview,
}

impl Verdict {
    /// Evaluates a plan from its text and its effect. `has_unexplained_changes` means that the
    /// revision's first plan in this location has changes that its inputs do not explain.
    pub fn evaluate(
        start: &StartAttempt,
        deployment: Option<DeploymentRunKind>,
        text: &str,
        effect: PlanEffect,
        has_unexplained_changes: bool,
    ) -> Self {
        match deployment {
            _ if let PlanEffect::Changes { destroy_count } = effect
                && (has_unexplained_changes || start.spec.run.review.approval.is_required(destroy_count)) =>
            {
                Self::NeedsApproval
            }
            Some(DeploymentRunKind::Apply(preview))
                if !TerraformPlan::from_text(text).matches(preview.actions, Strictness::Actions) =>
            {
                Self::DiffersFromPreview
            }
            _ => Self::Apply,
        }
    }
}

/// Whether a reviewed attempt with this outcome invalidates the pending plan. Returns `false` if the attempt's effect
/// is unknown, or if a new plan has already replaced the pending one.
pub fn invalidates_pending_plan(outcome: &Outcome) -> bool {
    !matches!(outcome, Outcome::Planned(_) | Outcome::Interrupted(_))
}
