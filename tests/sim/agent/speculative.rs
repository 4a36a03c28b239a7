//! Speculative plans, as for pull requests, whose callers sometimes give up. All other invariants must still hold.

use quorate_core::coordinator::{ChangeError, ChangeResponse, DeployOptions, Request};
use quorate_core::registry::Source;
use quorate_core::task::StartAttempt;

use super::scenario::SECOND;
use super::world::{ProcessId, World};

impl World {
    /// Requests a speculative plan, in the scenarios that have them.
    pub(super) fn speculate(&mut self, life: ProcessId, task: &str, source: Source) {
        if !self.scenario.speculates() || self.is_calm() {
            return;
        }
        let options = DeployOptions { speculative: true, ..DeployOptions::default() };
        let request = Request::PlanRevision { caller: self.caller(life), task: task.into(), source, options };
        let check = |world: &mut Self, result: Result<ChangeResponse, ChangeError>| {
            if matches!(result, Ok(ChangeResponse::Deployment(planned)) if planned.outcome.is_stored()) {
                world.fail("speculative plan", "its revision was stored".to_owned());
            }
        };
        let id = self.call_id();
        self.deliver_after(life, 0, move |world| {
            world.process(life).unwrap().pending_requests.insert(id, Box::new(check));
            world.with_coordinator(life, |coordinator, time| coordinator.handle_request(id, request, time));
            let timeout = world.rng.range(0, 2 * SECOND);
            world.deliver_after(life, timeout, move |world| {
                world.with_coordinator(life, |coordinator, time| coordinator.handle_caller_disconnected(id, time));
            });
        });
    }

    /// Checks that only plans use speculative slots, and counts the applies that start during a speculative plan.
    pub(super) fn check_speculative(&mut self, start: &StartAttempt) {
        self.stats.add("speculative plans", start.is_speculative().into());
        if start.is_speculative() && start.writes_state() {
            self.fail("speculative plan", format!("{} writes the state from {}", start.run, start.run_name));
        }
        if start.kind.applies() && self.children.values().any(|child| child.start.task == start.task) {
            self.stats.count("applies beside plans");
        }
    }
}
