//! Places and releases holds on the module, and checks that it never applies while held.

use quorate_core::coordinator::{ChangeError, ChangeResponse, Request};
use quorate_core::hold::{Hold, HoldChange, Reason};
use quorate_core::task::StartAttempt;

use super::scenario::{MODULE, MS};
use super::world::World;

/// The module's hold status, as implied by the requests so far.
#[derive(Debug, Default)]
pub(super) struct Holds {
    /// A hold was acknowledged, and no request to dismiss it was sent since.
    is_held: bool,
    /// A hold was sent, and no dismissal was acknowledged since.
    may_be_held: bool,
    requests: u64,
}

impl World {
    /// Places a hold, as the state service does for an unsaved state, or dismisses it. Eventually no hold remains.
    pub(super) fn change_holds(&mut self) {
        if self.is_calm() && !self.holds.may_be_held {
            return;
        }
        self.after_random(1_500 * MS, Self::change_holds);
        let Some(life) = self.leader() else { return };
        self.deliver_after(life, 0, move |world| {
            let places = !world.is_calm() && world.rng.percent(65);
            world.holds.requests += 1;
            world.holds.is_held &= places;
            world.holds.may_be_held |= places;
            let number = world.holds.requests;
            let then = move |world: &mut Self, result: Result<ChangeResponse, ChangeError>| {
                if result.is_ok() && world.holds.requests == number {
                    (world.holds.is_held, world.holds.may_be_held) = (places, places);
                    world.stats.count(if places { "holds" } else { "dismissals" });
                }
            };
            let hold = Hold::new(MODULE, Reason::UnsavedState, "not saved".to_owned());
            let changes = vec![if places { HoldChange::Place(hold) } else { HoldChange::Dismiss }];
            world.request(life, Request::ChangeHolds { task: MODULE.into(), changes }, Box::new(then));
        });
    }

    /// Checks that a leader starts no apply of a held task. `is_current` means that no later leader can have
    /// acknowledged anything.
    pub(super) fn check_holds(&mut self, start: &StartAttempt, is_current: bool) {
        if self.holds.is_held && is_current && start.task == MODULE && start.kind.applies() {
            self.fail("hold", format!("attempt {} of {} applies a held task", start.attempt, start.run));
        }
    }
}
