//! Which plan an attempt applies, and whether a plan waits for a person.

use super::SavedPlan;
use crate::definition::Fingerprint;
use crate::plan::{Strictness, TerraformPlan};
use crate::records::plans::{OUTDATED, PlanRecord};
use crate::revision::Deploying;
use crate::task::{Outcome, Start};

/// Whether an attempt stops at its plan before it applies.
pub fn is_reviewed(start: &Start, deploying: Option<Deploying>) -> bool {
    start.kind.applies() && (start.spec.run.review.is_on() || deploying.is_some())
}

/// Why an approved plan is not applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outdated {
    /// The leader cannot say that its revision, inputs, state and review are the present ones.
    Basis,
    /// The attempt has another fingerprint.
    Fingerprint,
}

/// Checks that an attempt with this fingerprint may apply the approved plan. An unknown one counts as changed. The leader
/// gives out a plan without a fingerprint only if it knows that revision and inputs are the same.
pub fn check_approved(plan: &PlanRecord, fingerprint: Option<Fingerprint>) -> Result<(), Outdated> {
    match plan.fingerprint {
        Some(OUTDATED) => Err(Outdated::Basis),
        Some(_) if plan.fingerprint != fingerprint => Err(Outdated::Fingerprint),
        _ => Ok(()),
    }
}

/// Where the plan of a reviewed attempt comes from.
#[derive(Clone, Copy)]
pub enum PlanSource<'a> {
    /// The attempt makes a plan.
    New,
    /// It reviews the file that this agent has kept from the plan of a deployment.
    Saved(&'a SavedPlan),
    /// It applies the approved plan.
    Stored(&'a PlanRecord),
    /// The approved plan contains dynamic secrets that were revoked when its run ended. So this attempt makes a plan with
    /// its own, and applies it if it makes the same changes.
    SameAs(&'a PlanRecord),
    /// Like [`Self::Stored`], for a task without a state in the cluster. Release 0.1 made up a lineage for such a plan, which
    /// Terraform refuses now. Then the attempt goes on as with [`Self::SameAs`].
    First(&'a PlanRecord),
}

impl<'a> PlanSource<'a> {
    /// Chooses among the plans that fit the attempt. `lacks_state`: the cluster keeps the state, and has none yet.
    pub fn of(
        approved: Option<&'a PlanRecord>,
        saved: Option<&'a SavedPlan>,
        has_dynamic_secrets: bool,
        lacks_state: bool,
    ) -> Self {
        match (approved, saved) {
            (Some(plan), _) if has_dynamic_secrets => Self::SameAs(plan),
            (Some(plan), _) if lacks_state => Self::First(plan),
            (Some(plan), _) => Self::Stored(plan),
            (None, Some(plan)) if !has_dynamic_secrets => Self::Saved(plan),
            (None, _) => Self::New,
        }
    }

    /// Whether the approval counts for a new plan with these changes. `None`: it counts for no new plan.
    pub fn covers(self, changes: &str) -> Option<bool> {
        let (Self::SameAs(approved) | Self::First(approved)) = self else { return None };
        let (Ok(approved), Ok(plan)) = (TerraformPlan::from_json(&approved.changes), TerraformPlan::from_json(changes))
        else {
            return Some(false);
        };
        Some(plan.matches(approved.digest(Strictness::Values), Strictness::Values))
    }
}

/// What becomes of a plan with changes, if the policy accepts it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// It is applied.
    Apply,
    /// The plan waits, unless an approval [covers](PlanSource::covers) it.
    NeedsApproval,
    /// It does something else than the plan that its deployment has shown, so the run ends.
    NotAsShown,
}

impl Verdict {
    /// Judges a plan with this text that destroys so many resources. `is_doubtful`: the check of a first run objects.
    pub fn of(start: &Start, deploying: Option<Deploying>, text: &str, destroys: u64, is_doubtful: bool) -> Self {
        match deploying {
            _ if is_doubtful || start.spec.run.review.approval.holds(destroys) => Self::NeedsApproval,
            Some(Deploying::Apply(shown))
                if !TerraformPlan::from_text(text).matches(shown.actions, Strictness::Actions) =>
            {
                Self::NotAsShown
            }
            _ => Self::Apply,
        }
    }
}

/// Whether an older plan is out of date after a reviewed attempt. It is not if the effect of that attempt is unknown, and a
/// new plan has replaced it already.
pub fn ends_waiting_plan(outcome: &Outcome) -> bool {
    !matches!(outcome, Outcome::Planned(_) | Outcome::Interrupted(_))
}
