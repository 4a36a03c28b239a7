//! Decides whether failing connections to a target's device are this agent's fault.
//!
//! A device that is down fails for everyone, and moving its tasks would not help. So a failure counts against this agent
//! only if another agent was connecting at the time. Agents notice the start and the end of an outage at different
//! times, but within [`FAILURES`] checks.

use std::collections::{BTreeMap, BTreeSet};

use quorate_cluster::collections::Collect as _;
use tracing::{info, warn};

use super::{CheckOutcome, Observations};
use crate::ids::TaskName;

/// The released log target of the connection results.
const LOG_TARGET: &str = "quorate_agent::driver::probes::targets";
/// The number of consecutive failures after which a device is considered unreachable.
const FAILURES: u32 = 3;

/// The name of a target, and the address in its `check`.
pub type CheckedTarget = (String, String);

/// An agent's recent checks of all devices.
#[derive(Debug, Default)]
pub struct TargetChecks {
    /// Each device's checks and last error.
    devices: BTreeMap<CheckedTarget, (DeviceChecks, String)>,
}

impl TargetChecks {
    /// Sets the targets to check, and forgets the others.
    pub fn require(&mut self, targets: &BTreeSet<&CheckedTarget>) {
        self.devices =
            targets.iter().map(|it| ((*it).clone(), self.devices.remove(*it).unwrap_or_default())).collect_map();
    }

    /// Records one attempt to connect, with its error if it failed. `peers` has what the other agents observed.
    pub fn record(&mut self, target @ (name, address): &CheckedTarget, error: Option<&str>, peers: &Observations) {
        let Some((checks, last_error)) = self.devices.get_mut(target) else { return };
        let was_unreachable = checks.is_reachable() == Some(false);
        if let Some(error) = error {
            checks.record_failure(peers.reached_targets.contains(name));
            *last_error = format!("cannot connect to target {name:?} at {address}: {error}");
        } else {
            checks.record_success();
        }
        match (was_unreachable, checks.is_reachable()) {
            (false, Some(false)) => warn!(target: LOG_TARGET, "{last_error}"),
            (true, Some(true)) => info!(target: LOG_TARGET, "connected to target {name:?} at {address} again"),
            _ => {}
        }
    }

    /// Returns what this agent tells the others about the devices.
    pub fn observations(&self) -> Observations {
        let names = |condition: fn(DeviceChecks) -> bool| {
            let devices = self.devices.iter().filter(|(_, (checks, _))| condition(*checks));
            devices.map(|((name, _), _)| name.clone()).collect_set()
        };
        Observations {
            reached_targets: names(|it| it.is_reachable() == Some(true)),
            unreachable_targets: names(|it| it.is_reachable() == Some(false)),
            broken_routes: names(DeviceChecks::is_shortfall),
            ..Observations::default()
        }
    }

    /// Returns the outcome of the `target` check for these tasks, each with its targets.
    pub fn outcome<'a>(
        &self,
        tasks: impl Iterator<Item = (&'a TaskName, &'a BTreeSet<CheckedTarget>)>,
    ) -> CheckOutcome {
        let Some((_, error)) = self.devices.values().find(|(checks, _)| checks.is_shortfall()) else {
            let is_inconclusive = self.devices.values().any(|(checks, _)| !checks.is_conclusive());
            return CheckOutcome { is_inconclusive, ..CheckOutcome::default() };
        };
        let is_shortfall = |target| self.devices.get(target).is_some_and(|(checks, _)| checks.is_shortfall());
        let blocked = tasks.filter(|(_, targets)| targets.iter().any(is_shortfall)).map(|(task, _)| task.clone());
        CheckOutcome::blocking_runs(format!("{error}, although another agent can"), blocked.collect_set())
    }
}

/// The recent checks of one address.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct DeviceChecks {
    /// The consecutive failures.
    failures: u32,
    /// The consecutive failures during which another agent connected.
    own_failures: u32,
    is_conclusive: bool,
}

impl DeviceChecks {
    /// Records a connection.
    fn record_success(&mut self) {
        *self = Self { failures: 0, own_failures: 0, is_conclusive: true };
    }

    /// Records a failure, and whether another agent's latest check succeeded.
    fn record_failure(&mut self, other_connects: bool) {
        self.failures = self.failures.saturating_add(1);
        self.own_failures = if other_connects { self.own_failures.saturating_add(1) } else { 0 };
        self.is_conclusive |= self.is_shortfall() || self.failures >= FAILURES && !other_connects;
    }

    /// Whether there have been enough checks to know if this agent has a shortfall.
    fn is_conclusive(self) -> bool {
        self.is_conclusive
    }

    /// Whether another agent should run the target's tasks.
    fn is_shortfall(self) -> bool {
        self.own_failures >= FAILURES
    }

    /// Whether this agent reaches the device. `None` before the first check, and after one or two failures.
    fn is_reachable(self) -> Option<bool> {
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
    fn after(results: &str) -> DeviceChecks {
        let mut checks = DeviceChecks::default();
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
