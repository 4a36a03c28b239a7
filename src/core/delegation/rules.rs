//! The rules in force. All are always in force, except that the model can remove one to prove that its checkers notice.

/// A rule that the model can remove.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum DelegationRule {
    /// D2: counted from asking, not from the receipt of the answer.
    CountFromAsking,
    /// D3: no authority without a live lease.
    LeaseBehindAuthority,
    /// D5: only runs that an answer names are extended.
    NamedRunsOnly,
    /// D6: one assignment of a task.
    OneAssignment,
    /// D6: an executor reports an end when everything of the run is reaped.
    EndAfterReaping,
    /// D6: the next run waits until the last authority and W have passed.
    WaitForAuthority,
    /// D7: only a run for which its task waits is adopted.
    AdoptWhileWaiting,
    /// D7: only the newest known leader has authority.
    NewestLeaderOnly,
}

/// The rules in force.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct DelegationRules {
    #[cfg(any(test, feature = "testing"))]
    removed: Option<DelegationRule>,
}

impl DelegationRules {
    /// All rules except one. Only in builds for the model.
    #[cfg(any(test, feature = "testing"))]
    pub fn without(rule: DelegationRule) -> Self {
        Self { removed: Some(rule) }
    }

    /// Whether the rule is in force: `true` in every build that users get.
    pub fn keep(self, rule: DelegationRule) -> bool {
        #[cfg(any(test, feature = "testing"))]
        return self.removed != Some(rule);
        #[cfg(not(any(test, feature = "testing")))]
        {
            let _: (Self, DelegationRule) = (self, rule);
            true
        }
    }
}
