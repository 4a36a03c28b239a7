//! The plans of [`SITE`], whose resources other people change too.
//!
//! The promise, *deployed plan*: while the inputs stay the same, the run of a deployment has the revision and the actions
//! that the person has seen. It applies a plan file only with the inputs and the secrets that are in it.

use std::collections::BTreeMap;

use quorate_core::attempt::{self, Review, SavedPlan, Verdict};
use quorate_core::coordinator::{Deployment, Plan, TrialResult};
use quorate_core::revision::Deploying;
use quorate_core::task::{RunId, Start};

use super::checks::consul_value;
use super::files::Pinned;
use super::scenario::{SECOND, SITE};
use super::world::{Life, World};

#[derive(Debug, Default)]
pub(super) struct Deployments {
    /// The number of changes by other people. Each gives a plan other actions.
    outside: u64,
    /// What a leader is being asked to deploy at this moment.
    pub(super) confirming: Option<Deployment>,
    /// The attempts that such a request has started.
    started: BTreeMap<(RunId, u32), Deployment>,
}

impl Deployments {
    /// A leader decides to start an attempt.
    pub(super) fn note_start(&mut self, start: &Start) {
        let shown = self.confirming.take_if(|_| start.task == SITE && start.kind.applies());
        self.started.extend(shown.map(|shown| ((start.run, start.attempt), shown)));
    }

    /// A line with the inputs, and one with the actions.
    fn plan(&self, start: &Start) -> String {
        format!("{:?}\n  # {} will be created", consul_value(start), self.outside)
    }
}

impl World {
    pub(super) fn change_outside(&mut self) {
        if !self.is_calm() {
            self.deployments.outside += 1;
            self.soon(3 * SECOND, Self::change_outside);
        }
    }

    /// The process of an inspection has made its plan.
    pub(super) fn plan_site(&mut self, life: Life, start: &Start) -> Option<TrialResult> {
        let (run, text) = (start.run, self.deployments.plan(start));
        let Pinned { order, .. } = self.process(life)?.attempts[&run].pinned.clone()?;
        if order.deploying == Some(Deploying::Plan) {
            let (fingerprint, text) = (self.fingerprint_of(life, run), text.clone());
            let plan = SavedPlan { task: SITE.into(), run, module: order.id(), fingerprint, text, file: Vec::new() };
            self.process(life)?.saved_plans.keep(plan);
        }
        Some(TrialResult::Plan(Plan { changes_present: true, text }))
    }

    /// A process of the task is about to begin. `false`: its plan is not applied.
    pub(super) fn choose_site_plan(&mut self, life: Life, start: &Start) -> bool {
        let (fingerprint, now) = (self.fingerprint_of(life, start.run), self.deployments.plan(start));
        let process = self.process(life).unwrap();
        let Some(Pinned { order, revision }) = process.attempts[&start.run].pinned.clone() else { return true };
        let saved = process.saved_plans.begin(start, order.id(), order.deploying).filter(|it| it.fits(fingerprint));
        let (mut applied, has_inputs) = (&now, |plan: &str| plan.lines().next() == now.lines().next());
        if attempt::is_reviewed(start, order.deploying) {
            if let Review::Saved(plan) = Review::of(None, saved.as_ref(), self.has_dynamic_secrets(), false) {
                self.stats.count("saved plans applied");
                applied = &plan.text;
                if !has_inputs(applied) || self.has_dynamic_secrets() {
                    self.fail("deployed plan", format!("{} applies a plan with other inputs or secrets", start.run));
                }
            }
            if Verdict::of(start, order.deploying, applied, 0, false) == Verdict::NotAsShown {
                self.stats.count("plans not as shown");
                return false;
            }
        }
        if let Some(Deployment { to, plan: Some(shown), .. }) =
            self.deployments.started.remove(&(start.run, start.attempt))
            && has_inputs(&shown.text)
            && (shown.text != *applied || to.digest() != revision.digest())
        {
            self.fail("deployed plan", format!("{} applies {applied:?} of {revision:?}, not {shown:?}", start.run));
        }
        true
    }
}
