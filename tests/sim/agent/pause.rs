//! Simulates an operator who pauses the cluster, and checks that only forced runs start during a pause.

use quorate_core::access::Caller;
use quorate_core::coordinator::{ChangeError, ChangeResponse, Request};
use quorate_core::task::{RunKind, StartAttempt};

use super::scenario::{MANUAL, MS};
use super::world::World;

/// The operator sends one request at a time.
#[derive(Debug, Default)]
pub(super) struct Operator {
    /// A pause was acknowledged, and no request to resume was sent since.
    is_paused: bool,
    /// A pause request was sent, and no resume request was acknowledged since.
    may_be_paused: bool,
    requests: u64,
}

impl World {
    /// Pauses, forces a run, or resumes. The cluster is always resumed eventually.
    pub(super) fn operate_pause(&mut self) {
        if self.is_calm() && !self.operator.may_be_paused {
            return;
        }
        self.after_random(1_500 * MS, Self::operate_pause);
        let Some(life) = self.leader() else { return };
        let caller = Caller::member(&self.hosts[life.host].id);
        let pauses = !self.is_calm() && self.rng.percent(65);
        if pauses && self.operator.is_paused {
            return self.deliver_after(life, 0, move |world| world.request_run(life, caller, true));
        }
        self.deliver_after(life, 0, move |world| {
            if pauses && world.is_calm() {
                return;
            }
            world.operator.requests += 1;
            let number = world.operator.requests;
            world.operator.is_paused &= pauses;
            world.operator.may_be_paused |= pauses;
            let then = move |world: &mut Self, result: Result<ChangeResponse, ChangeError>| {
                if result.is_ok() && world.operator.requests == number {
                    (world.operator.is_paused, world.operator.may_be_paused) = (pauses, pauses);
                    world.stats.count(if pauses { "pauses" } else { "resumes" });
                }
            };
            let reason = String::new();
            let request =
                if pauses { Request::Pause { caller, reason, duration: None } } else { Request::Resume { caller } };
            world.request(life, request, Box::new(then));
        });
    }

    /// Checks a leader's decision to start an attempt against the pause. `is_current` means that no later leader can
    /// have acknowledged anything.
    pub(super) fn check_pause(&mut self, start: &StartAttempt, is_current: bool) {
        let is_read_only = matches!(start.kind, RunKind::Inspect | RunKind::Prepare);
        let is_forced = start.task == MANUAL && !start.tickets.is_empty();
        if self.operator.is_paused && is_current && !is_read_only && !is_forced {
            self.fail("pause", format!("{} of {} starts during a pause", start.run, start.task));
        }
    }
}
