//! The plans of [`SITE`], whose resources also change out of band.
//!
//! The *deployed plan* invariant: while the inputs are unchanged, a deployment's run has the revision and actions that
//! the operator reviewed. A plan file is applied only with the inputs and secrets that it contains.

use std::collections::BTreeMap;

use quorate_core::attempt::{self, PlanSource, SavedPlan, Verdict};
use quorate_core::coordinator::{Deployment, OneOffResult, Plan};
use quorate_core::plan::PlanEffect;
use quorate_core::revision::{DeploymentRunKind, Digest};
use quorate_core::task::{RunId, StartAttempt};

use super::checks::consul_value;
use super::files::PinnedRevision;
use super::scenario::{SECOND, SITE};
use super::world::{ProcessId, World};

#[derive(Debug, Default)]
pub(super) struct Deployments {
    /// The number of out-of-band changes. Each one changes a plan's actions.
    outside: u64,
    /// The first attempt for each ticket, unless it serves other requests too.
    first_attempts: BTreeMap<u64, Option<(RunId, u32)>>,
    /// The plan and the revision that each attempt has applied.
    applied: BTreeMap<(RunId, u32), (String, Digest)>,
}

impl Deployments {
    /// Records a leader's decision to start an attempt.
    pub(super) fn record_start(&mut self, start: &StartAttempt) {
        for ticket in &start.tickets {
            self.first_attempts
                .entry(*ticket)
                .or_insert((start.tickets.len() == 1).then_some((start.run, start.attempt)));
        }
    }

    /// Returns a plan with one line for the inputs and one for the actions.
    fn plan(&self, start: &StartAttempt) -> String {
        format!("{:?}\n  # {} will be created", consul_value(start), self.outside)
    }
}

impl World {
    pub(super) fn change_out_of_band(&mut self) {
        if !self.is_calm() {
            self.deployments.outside += 1;
            self.after_random(3 * SECOND, Self::change_out_of_band);
        }
    }

    /// Generates the plan when an inspection process finishes.
    pub(super) fn plan_site(&mut self, life: ProcessId, start: &StartAttempt) -> Option<OneOffResult> {
        let (run, text) = (start.run, self.deployments.plan(start));
        let PinnedRevision { assignment, .. } = self.process(life)?.attempts[&run].pinned.clone()?;
        if assignment.deployment_role == Some(DeploymentRunKind::Plan) && !start.is_speculative() {
            let (fingerprint, text) = (self.fingerprint_of(life, run), text.clone());
            let plan =
                SavedPlan { task: SITE.into(), run, module: assignment.id(), fingerprint, text, file: Vec::new() };
            self.process(life)?.saved_plans.insert(plan);
        }
        // An apply immediately follows its plan, so a randomly timed change would rarely fall between them.
        if !self.is_calm() && self.rng.percent(20) {
            self.deployments.outside += 1;
        }
        Some(OneOffResult::Plan(Plan { changes_present: true, text }))
    }

    /// Chooses the plan for a process that is about to start. Returns `false` if its plan is not applied.
    pub(super) fn choose_site_plan(&mut self, life: ProcessId, start: &StartAttempt) -> bool {
        let (fingerprint, current_plan) = (self.fingerprint_of(life, start.run), self.deployments.plan(start));
        let process = self.process(life).unwrap();
        let Some(PinnedRevision { assignment, revision }) = process.attempts[&start.run].pinned.clone() else {
            return true;
        };
        let saved = process
            .saved_plans
            .begin(start, assignment.id(), assignment.deployment_role)
            .filter(|it| it.matches(fingerprint));
        let (mut applied, has_inputs) =
            (&current_plan, |plan: &str| plan.lines().next() == current_plan.lines().next());
        if attempt::is_reviewed(start, assignment.deployment_role) {
            if let PlanSource::Saved(plan) = PlanSource::select(None, saved.as_ref(), self.has_dynamic_secrets(), false)
            {
                self.stats.count("saved plans applied");
                applied = &plan.text;
                if !has_inputs(applied) || self.has_dynamic_secrets() {
                    self.fail("deployed plan", format!("{} applies a plan with other inputs or secrets", start.run));
                }
            }
            if Verdict::evaluate(
                start,
                assignment.deployment_role,
                applied,
                PlanEffect::Changes { destroy_count: 0 },
                false,
            ) == Verdict::DiffersFromPreview
            {
                self.stats.count("plans not as shown");
                return false;
            }
        }
        self.deployments.applied.insert((start.run, start.attempt), (applied.clone(), revision.digest()));
        true
    }

    /// Checks that the run with this ticket applied the reviewed plan, if the inputs were unchanged.
    pub(super) fn check_applied_plan(&mut self, planned: &Deployment, ticket: Option<u64>) {
        let attempt = ticket.and_then(|ticket| self.deployments.first_attempts.remove(&ticket)?);
        if let Some((applied, revision)) = attempt.and_then(|attempt| self.deployments.applied.remove(&attempt))
            && let Some(shown) = &planned.plan
            && shown.text.lines().next() == applied.lines().next()
            && (shown.text != applied || planned.new_revision.digest() != revision)
        {
            self.fail("deployed plan", format!("{attempt:?} applies {applied:?}, not {shown:?}"));
        }
    }
}
