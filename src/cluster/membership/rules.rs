//! Switches for single rules, so that a test can show what each rule is needed for.
//!
//! Without the cargo feature `testing` all rules are in force, and the switches are constants.

use std::collections::BTreeSet;

/// A rule of the driver (the header of `membership` lists G1 to G14).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rule {
    /// While alone, announce until a member responds (G3).
    Rejoin,
    /// Keep announcing to missing members (G4).
    Reseed,
    /// After joining, request more members from several peers (G5).
    Burst,
    /// A refuted suspicion does not mark the member down (G6).
    StaleTimer,
    /// A member that was declared down backs off before it renews its identity (G7).
    Backoff,
    /// A member adopts a newer generation of itself that peers remember (G8).
    AdoptGeneration,
    /// A leave is sent several times (G9).
    LeaveRepeats,
    /// An update is retransmitted often enough for the cluster size (G10).
    RetransmitBudget,
    /// A suspect is notified, so that it can refute (G11).
    NotifySuspects,
    /// Stalled probing is restarted (G12).
    Watchdog,
    /// A member that has just returned, or missed a refutation, cannot declare a healthy member down (G14).
    IgnoreStaleVerdicts,
    /// Other members are not suspected because of time in which this agent did not run.
    Lateness,
}

/// Which rules are switched off: none, outside of tests.
#[derive(Debug, Default)]
pub(super) struct Rules {
    disabled: BTreeSet<Rule>,
}

impl Rules {
    pub(super) fn enforces(&self, rule: Rule) -> bool {
        !cfg!(feature = "testing") || !self.disabled.contains(&rule)
    }

    #[cfg(feature = "testing")]
    pub(super) fn disable(&mut self, rule: Rule) {
        self.disabled.insert(rule);
    }
}
