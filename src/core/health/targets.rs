//! Decides whether failing connections to a target's device are this agent's fault.
//!
//! A device that is down fails for everyone, and moving its tasks would not help. So a failure counts against this agent
//! only if another agent was connecting at the time. Agents notice the start and the end of an outage at different
//! times, but within [`FAILURES`] checks.

/// The number of consecutive failures after which a device is considered unreachable.
const FAILURES: u32 = 3;

/// The recent checks of one address.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TargetChecks {
    /// The consecutive failures.
    failures: u32,
    /// The consecutive failures during which another agent connected.
    own_failures: u32,
    is_conclusive: bool,
}

impl TargetChecks {
    /// Records a connection.
    pub fn record_success(&mut self) {
        *self = Self { failures: 0, own_failures: 0, is_conclusive: true };
    }

    /// Records a failure, and whether another agent's latest check succeeded.
    pub fn record_failure(&mut self, other_connects: bool) {
        self.failures = self.failures.saturating_add(1);
        self.own_failures = if other_connects { self.own_failures.saturating_add(1) } else { 0 };
        self.is_conclusive |= self.is_shortfall() || self.failures >= FAILURES && !other_connects;
    }

    /// Whether there have been enough checks to know if this agent has a shortfall.
    pub fn is_conclusive(self) -> bool {
        self.is_conclusive
    }

    /// Whether another agent should run the target's tasks.
    pub fn is_shortfall(self) -> bool {
        self.own_failures >= FAILURES
    }

    /// Whether this agent reaches the device. `None` before the first check, and after one or two failures.
    pub fn is_reachable(self) -> Option<bool> {
        match self.failures {
            0 => self.is_conclusive.then_some(true),
            failures => (failures >= FAILURES).then_some(false),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `+` is a connection, `x` a failure while another agent connects, and `-` a failure while none does.
    fn after(results: &str) -> TargetChecks {
        let mut checks = TargetChecks::default();
        for result in results.chars() {
            if result == '+' { checks.record_success() } else { checks.record_failure(result == 'x') }
        }
        checks
    }

    #[test]
    fn only_three_failures_beside_an_agent_that_connects_are_a_shortfall() {
        for results in ["xxx", "+xxxx", "---xxx"] {
            assert!(after(results).is_shortfall(), "{results}");
        }
        for results in ["", "+xx", "xx+x", "+xx---", "----xx", "xx-xx", "xxx-", "xxx+"] {
            assert!(!after(results).is_shortfall(), "{results}");
        }
    }

    #[test]
    fn a_starting_agent_has_no_verdict_while_it_may_have_a_shortfall() {
        assert_eq!(["", "xx", "--", "-xx"].map(|it| after(it).is_conclusive()), [false; 4]);
        assert_eq!(["+", "+x", "xxx", "---", "---x"].map(|it| after(it).is_conclusive()), [true; 5]);
    }

    #[test]
    fn one_failure_withdraws_the_evidence_for_other_agents() {
        assert_eq!(["", "+", "+x", "+x--"].map(|it| after(it).is_reachable()), [None, Some(true), None, Some(false)]);
    }
}
