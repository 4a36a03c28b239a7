//! Simulates an operator who runs Terraform on a module, destroys its resources and upgrades it, and tracks that
//! module's revisions.

use quorate_core::coordinator::{ChangeError, ChangeResponse, DeployOptions, OneOffResult, Request, RunMode};
use quorate_core::registry::{Source, TaskRevision};
use quorate_core::revision::RevisionId;
use quorate_core::task::manual::{DestroyPlan, ManualResult, ManualRun, TerraformCommand, TerraformCommandOutput};
use quorate_core::task::{Outcome, RunKind, StartAttempt};

use super::scenario::{LAB, MS};
use super::world::{ProcessId, World};
use crate::leadership::clock::SimTime;

#[derive(Debug, Default)]
pub(super) struct Lab {
    /// When the last request to enable the task was sent.
    enabled_at: SimTime,
    /// Whether the resources were destroyed, with no enable request since the destroy request.
    is_destroyed: bool,
    /// The upgrade that the operator reviewed.
    planned: Option<RevisionId>,
    /// The latest revision number that was acknowledged to the operator as stored.
    revision: u64,
}

impl Lab {
    pub(super) fn record_enabled(&mut self, now: SimTime) {
        (self.enabled_at, self.is_destroyed) = (now, false);
    }
}

impl World {
    pub(super) fn operate_lab(&mut self) {
        if self.is_calm() {
            return;
        }
        self.after_random(700 * MS, Self::operate_lab);
        let Some(life) = self.leader() else { return };
        self.deliver_after(life, 0, move |world| {
            let request = world.random_lab_request(life);
            let then = |world: &mut Self, result: Result<ChangeResponse, ChangeError>| match result {
                Ok(ChangeResponse::Deployment(report)) if report.plan.is_some() => world.lab.planned = Some(report.id),
                Ok(ChangeResponse::Deployment(report)) => {
                    world.stats.count("upgrades");
                    world.lab.revision = world.lab.revision.max(report.new_revision.number);
                }
                Ok(ChangeResponse::Manual(..)) => world.stats.count("manual runs"),
                _ => {}
            };
            world.request(life, request, Box::new(then));
        });
    }

    fn random_lab_request(&mut self, life: ProcessId) -> Request {
        let (caller, task) = (self.caller(life), LAB.into());
        let run = match self.rng.index(10) {
            0 => ManualRun::Terraform(TerraformCommand::parse(&["output".to_owned()]).unwrap()),
            1 => ManualRun::PlanDestroy,
            // The plan ID is the request time.
            2..=3 => ManualRun::Destroy { plan: self.now.to_string(), deletes_task: false },
            4..=7 if let Some(plan_id) = self.lab.planned.take() => {
                return Request::SubmitRevision { caller, task, plan_id };
            }
            4..=7 => {
                return Request::PlanRevision {
                    caller,
                    task,
                    source: Source::Upgrade,
                    options: DeployOptions::default(),
                };
            }
            n => {
                self.lab.record_enabled(self.now);
                return Request::SetEnabled { caller, task, enabled: true, run: [RunMode::Later, RunMode::Now][n % 2] };
            }
        };
        Request::Manual { caller, task, run }
    }

    /// Checks the task's invariants when one of its processes starts.
    pub(super) fn check_lab(&mut self, start: &StartAttempt) {
        if start.kind.applies() && self.lab.is_destroyed {
            self.fail("destroy", format!("{} creates the destroyed resources again", start.run));
        }
    }

    /// Handles the completion of one of the task's processes. Returns the outcome and the caller's result.
    pub(super) fn finish_lab(&mut self, start: &StartAttempt) -> (Outcome, Option<OneOffResult>) {
        let result = match &start.manual {
            None => return (Outcome::Success, None),
            Some(ManualRun::Destroy { .. }) if self.rng.percent(30) => {
                self.stats.count("destructions rejected");
                self.resources.reject_destroy();
                return (Outcome::Unchanged, Some(OneOffResult::Manual(ManualResult::Rejected("policy".to_owned()))));
            }
            Some(ManualRun::Destroy { plan, .. }) => {
                self.stats.count("destructions");
                self.lab.is_destroyed = self.lab.enabled_at < plan.parse().unwrap();
                ManualResult::Plan(DestroyPlan::default())
            }
            Some(ManualRun::PlanDestroy) => ManualResult::Plan(DestroyPlan::default()),
            Some(_) => ManualResult::Output(TerraformCommandOutput::default()),
        };
        (Outcome::Success, Some(OneOffResult::Manual(result)))
    }

    /// Checks that an apply does not use an outdated revision.
    pub(super) fn check_lab_revision(&mut self, start: &StartAttempt, revision: &TaskRevision) {
        if start.kind == RunKind::Apply && revision.number < self.lab.revision {
            self.fail(
                "revision",
                format!("{} has revision {}, after {}", start.run, revision.number, self.lab.revision),
            );
        }
    }
}
