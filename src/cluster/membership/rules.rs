//! Switches for single rules, so that a test can show what each rule is needed for.
//!
//! Without the cargo feature `testing` all rules are in force, and the switches are constants.

use std::collections::BTreeSet;

/// A rule of the driver (the header of `membership` lists G1 to G14).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rule {
    /// G3: while alone, announce until somebody answers.
    Rejoin,
    /// G4: keep announcing to missing members.
    Reseed,
    /// G5: after joining, ask several members for more.
    Burst,
    /// G6: a suspicion that was refuted is not carried out.
    StaleTimer,
    /// G7: a member that was declared down waits before it renews itself.
    Backoff,
    /// G8: a member adopts a newer generation of itself that others remember.
    Adopt,
    /// G9: a leave is sent several times.
    LeaveRepeats,
    /// G10: an update is repeated often enough.
    Budget,
    /// G11: a suspect is informed.
    Buddy,
    /// G12: probing that stopped is started again.
    Watchdog,
    /// G14: a member that has just returned is not believed that a healthy one is down.
    OldVerdicts,
    /// Other members are not suspected because of time in which this agent did not run.
    Lateness,
}

/// Which rules are switched off: none, outside of tests.
#[derive(Debug, Default)]
pub(super) struct Rules {
    broken: BTreeSet<Rule>,
}

impl Rules {
    pub(super) fn keep(&self, rule: Rule) -> bool {
        !cfg!(feature = "testing") || !self.broken.contains(&rule)
    }

    #[cfg(feature = "testing")]
    pub(super) fn take_away(&mut self, rule: Rule) {
        self.broken.insert(rule);
    }
}
