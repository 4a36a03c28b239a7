//! A module whose plans need approval and whose resources drift, with the invariants for both.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::attempt::{self, PlanSource, Verdict};
use quorate_core::coordinator::{ChangeError, ChangeResponse, Request};
use quorate_core::definition::spec::ReviewSettings;
use quorate_core::delegation::calls::{Call, Reply};
use quorate_core::plan::PlanEffect;
use quorate_core::records::PLAN;
use quorate_core::records::plans::{self, PlanRecord};
use quorate_core::state::holds::Replacement;
use quorate_core::task::{Outcome, RunId, RunKind, StartAttempt, Trigger};

use super::checks::{CheckFailure, consul_value};
use super::scenario::{MS, REVIEWED};
use super::world::{ProcessId, World};

#[derive(Debug, Default)]
pub(super) struct Reviews {
    /// The Consul value that the resources reflect. `None` if there are no resources, or they drifted.
    real: Option<u64>,
    /// The number of applies. Terraform rejects a plan from before the last one.
    serial: u64,
    /// The serial and the value of each plan.
    plans: BTreeMap<RunId, (u64, u64)>,
    /// The task definition that each plan was created for.
    specs: BTreeMap<RunId, std::sync::Arc<quorate_core::definition::TaskSpec>>,
    /// The plan records, by run ID.
    records: BTreeMap<RunId, PlanRecord>,
    /// The review that each plan has passed.
    review_settings: BTreeMap<RunId, ReviewSettings>,
    /// The plans whose Terraform state an operator replaced with one that has the same serial.
    replaced: BTreeSet<RunId>,
    /// The plan that each active run received to apply.
    plan_by_run: BTreeMap<RunId, RunId>,
    /// The plans whose approval was sent.
    pub(super) approved: BTreeSet<RunId>,
    /// The plans with an acknowledged decision. A stopped leader may acknowledge a decision long after it took effect.
    decided: BTreeSet<RunId>,
    /// The plans whose rejection or deletion was acknowledged.
    closed: BTreeSet<RunId>,
    /// The plans whose approval was acknowledged, and those that a run received.
    acked_approvals: BTreeSet<RunId>,
    pub(super) delivered_plans: BTreeSet<RunId>,
    /// Whether a plan was acknowledged as stored, with no deletion sent since.
    has_plan: bool,
    deletions: u64,
}

impl World {
    /// Approves or rejects the plan that the leader shows. Eventually every plan is approved.
    pub(super) fn review(&mut self) {
        self.after_random(500 * MS, Self::review);
        if !self.is_calm() && self.rng.percent(8) {
            self.reviews.real = None;
        }
        let Some(life) = self.leader() else { return };
        let shown = self.process(life).unwrap().snapshot.as_ref().and_then(|shown| shown.plans.get(REVIEWED).cloned());
        let Some((plan, decision)) = shown.map(|plan| (plan.id, plan.decision.as_ref().map(|it| it.approved))) else {
            return;
        };
        if self.scenario.has_edits() && !self.is_calm() && self.rng.percent(20) {
            return self.replace_state(life, plan);
        }
        let (caller, task, approved) = (self.caller(life), REVIEWED.into(), self.is_calm() || self.rng.percent(80));
        if decision == Some(false) && (self.is_calm() || self.rng.percent(50)) {
            return self.send_request(life, Request::Run { caller, task });
        }
        // A second decision must be rejected.
        self.reviews.approved.extend(approved.then_some(plan));
        let then = move |world: &mut Self, result: Result<ChangeResponse, ChangeError>| {
            if result.is_ok() {
                world.stats.count(if approved { "approvals" } else { "rejections" });
                if !world.reviews.decided.insert(plan) {
                    world.fail("approval", format!("the plan {plan} is decided again"));
                }
                if approved { &mut world.reviews.acked_approvals } else { &mut world.reviews.closed }.insert(plan);
            }
        };
        let request = Request::DecidePlan { caller, task, plan, approved };
        self.deliver_after(life, 0, move |world| world.request(life, request, Box::new(then)));
    }

    /// Replaces the state as the state service does: the write follows the coordinator's response.
    fn replace_state(&mut self, life: ProcessId, plan: RunId) {
        let then = move |world: &mut Self, result: Result<ChangeResponse, ChangeError>| {
            world.stats.add("states replaced", result.is_ok().into());
            world.reviews.replaced.extend(result.is_ok().then_some(plan));
        };
        let request = Request::ReplaceState { task: REVIEWED.into(), replacement: Replacement::Push };
        self.deliver_after(life, 0, move |world| world.request(life, request, Box::new(then)));
    }

    /// Handles the start of one of the task's processes. Returns `false` if no leader specifies the plan to apply.
    pub(super) fn begin_reviewed(&mut self, life: ProcessId, start: &StartAttempt) -> bool {
        if start.trigger == Trigger::DriftCheck {
            self.stats.count("drift checks");
            if start.kind != RunKind::DriftCheck || start.writes_state() || !start.tickets.is_empty() {
                self.fail("drift", format!("the check {} would apply, or serve a request", start.run));
            } else if self.reviews.has_plan {
                self.fail("drift", format!("the check {} begins while a plan waits", start.run));
            }
            return true;
        }
        let (from, Some(leader)) =
            (self.executor_process(life), self.leader_of(life, start.run).filter(|it| self.leader() == Some(*it)))
        else {
            return false;
        };
        let Ok(approved) = self.process(leader).unwrap().coordinator.approved_plan(&from, start.run) else {
            return false;
        };
        self.reviews.plan_by_run.remove(&start.run);
        self.reviews.delivered_plans.extend(approved.as_ref().map(|it| it.plan.id));
        let record = approved.map(|it| it.for_run(self.reviews.records[&it.plan.id].clone()));
        if let Some(plan) = record
            .filter(|it| attempt::check_approved(it, self.fingerprint_of(life, start.run)).is_ok())
            .map(|it| it.run)
        {
            if Some(self.reviews.plans[&plan].1) != consul_value(start) || self.reviews.specs[&plan] != start.spec {
                self.fail(
                    "outdated plan",
                    format!("{} gets the plan {plan} of other inputs or another revision", start.run),
                );
            }
            if self.reviews.replaced.contains(&plan) || self.reviews.review_settings[&plan] != start.spec.run.review {
                self.fail("outdated plan", format!("{} gets the plan {plan} of another state or review", start.run));
            }
            if !self.reviews.approved.contains(&plan) || self.reviews.closed.contains(&plan) {
                self.fail("approval", format!("{} gets the plan {plan}, which is not approved, or applied", start.run));
            }
            self.reviews.plan_by_run.insert(start.run, plan);
        }
        true
    }

    /// Completes one of the task's processes, which applies its plan if still valid, or creates a new one.
    pub(super) fn finish_reviewed(&mut self, start: &StartAttempt) -> Outcome {
        let (is_dynamic, reviews) = (self.has_dynamic_secrets(), &mut self.reviews);
        if start.kind == RunKind::DriftCheck {
            return reviews.real.map_or_else(|| Outcome::Drifted("changed".to_owned()), |_| Outcome::Success);
        }
        let desired = (reviews.serial, consul_value(start).unwrap());
        let approved = reviews.plan_by_run.get(&start.run).map(|plan| &reviews.records[plan]);
        let applies = match PlanSource::select(approved, None, is_dynamic, desired.0 == 0) {
            PlanSource::Approved(plan) | PlanSource::ApprovedWithoutState(plan)
                if reviews.plans[&plan.run] == desired =>
            {
                true
            }
            review => {
                Verdict::evaluate(start, None, "", PlanEffect::Changes { destroy_count: 0 }, false) == Verdict::Apply
                    || review.covers(&plan_json(desired)) == Some(true)
            }
        };
        if applies || !attempt::is_reviewed(start, None) {
            if approved.is_none_or(|plan| reviews.plans[&plan.run] != desired) {
                self.fail("approval", format!("{} applies changes that nobody has approved", start.run));
                return Outcome::Success;
            }
            (reviews.serial, reviews.real) = (desired.0 + 1, Some(desired.1));
            self.stats.count("plans applied");
        }
        if reviews.real == Some(desired.1) {
            return Outcome::Success;
        }
        reviews.plans.insert(start.run, desired);
        reviews.review_settings.insert(start.run, start.spec.run.review.clone());
        Outcome::Planned("a plan waits".to_owned())
    }

    /// Stores the new plan or deletes the old one, and finishes the attempt, as the runner does.
    pub(super) fn end_reviewed(&mut self, life: ProcessId, start: &StartAttempt, outcome: Outcome) {
        let (from, run, assigned_plan) =
            (self.executor_process(life), start.run, self.reviews.plan_by_run.get(&start.run).copied());
        let call = match outcome {
            Outcome::Planned(_) => {
                let (fingerprint, changes) = (self.fingerprint_of(life, run), plan_json(self.reviews.plans[&run]));
                let record = PlanRecord { run, fingerprint, changes, ..plans::sample(0) };
                let plan = PLAN.put(REVIEWED, &record).value.unwrap();
                self.reviews.specs.insert(run, start.spec.clone());
                self.reviews.records.insert(run, record);
                Call::StorePlan { from, run, plan }
            }
            _ if attempt::is_reviewed(start, None) && attempt::invalidates_pending_plan(&outcome) => {
                self.reviews.has_plan = false;
                self.reviews.deletions += 1;
                Call::DeletePlan { from, run }
            }
            _ => return self.end_attempt(life, run, outcome),
        };
        let deletions = self.reviews.deletions;
        let then = move |world: &mut Self, reply| {
            let (is_done, is_plan) = (reply == Some(Reply::Done), matches!(outcome, Outcome::Planned(_)));
            world.reviews.closed.extend(assigned_plan.filter(|_| is_done));
            world.reviews.has_plan |= is_done && is_plan && world.reviews.deletions == deletions;
            let lost = Outcome::Interrupted("the plan could not be stored".to_owned());
            world.end_attempt(life, run, if is_plan && !is_done { lost } else { outcome });
        };
        self.call_for_run(life, run, call, Box::new(then));
    }

    pub(super) fn check_reviews(&self) -> Result<(), CheckFailure> {
        // Changing the review settings invalidates an approval.
        let mut undelivered = self.reviews.acked_approvals.difference(&self.reviews.delivered_plans);
        if let Some(plan) = undelivered.next().filter(|_| !self.scenario.has_edits()) {
            return Err(("approval", format!("no run has got the approved plan {plan}")));
        }
        if self.reviews.real != Some(self.consul) {
            return Err((
                "drift",
                format!("the resources have {:?}, and Consul has {}", self.reviews.real, self.consul),
            ));
        }
        Ok(())
    }
}

/// A plan that gives one resource this value.
fn plan_json(value: impl std::fmt::Debug) -> String {
    format!(r#"{{"resource_changes": [{{"address": "a.b", "change": {{"after": "{value:?}"}}}}]}}"#)
}
