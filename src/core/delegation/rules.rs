//! Switches for the delegation rules. All rules are always enabled, except that the model can disable one to prove that
//! its checkers catch the violation.

/// A rule that the model can disable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum DelegationRule {
    /// Authority is measured from sending the request, not from receiving the response (D2).
    MeasureFromSend,
    /// The leader grants authority only while it holds a valid lease (D3).
    GrantRequiresLease,
    /// A response extends only the runs that it lists (D5).
    ListedRunsOnly,
    /// A task has at most one assignment (D6).
    OneAssignment,
    /// An executor reports a run as finished only after reaping all its processes (D6).
    EndAfterReaping,
    /// The next run waits until the previous run's deadline and termination time (W) have passed (D6).
    WaitForDeadline,
    /// A run is adopted only while its task is waiting for it (D7).
    AdoptWhileWaiting,
    /// Only the latest known leader has authority (D7).
    NewestLeaderOnly,
}

/// The set of enabled delegation rules.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct DelegationRules {
    #[cfg(any(test, feature = "testing"))]
    removed: Option<DelegationRule>,
}

impl DelegationRules {
    /// Enables all rules except `rule`. Only available in test builds, for the model.
    #[cfg(any(test, feature = "testing"))]
    pub fn without(rule: DelegationRule) -> Self {
        Self { removed: Some(rule) }
    }

    /// Whether `rule` is enabled. Always `true` in production builds.
    pub fn is_enabled(self, rule: DelegationRule) -> bool {
        #[cfg(any(test, feature = "testing"))]
        return self.removed != Some(rule);
        #[cfg(not(any(test, feature = "testing")))]
        {
            let _: (Self, DelegationRule) = (self, rule);
            true
        }
    }
}
