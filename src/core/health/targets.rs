//! Decides when to connect to a target's device, and whether failing connections are this agent's fault.
//!
//! A device that is down fails for everyone, and moving its tasks would not help. So a failure counts against this agent
//! only if another agent was connecting at the time. Agents notice the start and the end of an outage at different
//! times, but within [`FAILURES`] checks.
//!
//! An SSH server locks out a client that keeps connecting without a login, so it is checked only on suspicion. Its last
//! connection may be days old, and is evidence against another agent only if it followed that agent's report.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_cluster::collections::Collect as _;
use quorate_proto::{Epoch, MemberId};
use tracing::{info, warn};

use super::{CheckOutcome, Observations};
use crate::ids::TaskName;

/// The number of consecutive failures after which a device is considered unreachable.
const FAILURES: u32 = 3;
/// The minimum time between two checks, which is a little less than one round. A task change starts a round early.
const SPACING: Duration = Duration::from_millis(4_500);
/// The minimum time between the checks of an unreachable SSH server, which is a little less than three rounds.
const SSH_SPACING: Duration = Duration::from_millis(14_500);
/// The ports of SSH and of NETCONF over SSH.
const SSH_PORTS: [u16; 2] = [22, 830];

/// The name of a target, and the address in its `check`.
pub type CheckedTarget = (String, String);
/// The targets that other agents cannot reach, each with that agent.
pub type UnreachableReports = BTreeSet<(String, MemberId)>;

/// The results of this agent's attempts on each target.
#[derive(Debug, Default)]
pub struct FailedRuns {
    /// The targets whose latest attempt failed, each with its epoch. Another leader's runs may have succeeded since.
    failing: BTreeMap<String, Epoch>,
    newly_failing: BTreeSet<String>,
}

impl FailedRuns {
    /// Records an attempt on these targets that finished or stalled. A stall counts as a failure.
    pub fn record(&mut self, targets: &BTreeSet<String>, epoch: Epoch, has_failed: bool) {
        for target in targets {
            if !has_failed {
                self.failing.remove(target);
            } else if self.failing.insert(target.clone(), epoch) != Some(epoch) {
                self.newly_failing.insert(target.clone());
            }
        }
    }

    /// Returns the targets that had the first of consecutive failures since the last call. The next failure on a target
    /// with one of these `outages` is a first one again, because its runs may succeed on another agent meanwhile.
    pub fn take_new(&mut self, outages: &BTreeSet<String>) -> BTreeSet<String> {
        self.failing.retain(|target, _| !outages.contains(target));
        std::mem::take(&mut self.newly_failing)
    }
}

/// An agent's recent checks of all devices.
#[derive(Debug, Default)]
pub struct TargetChecks {
    by_address: BTreeMap<String, CheckedDevice>,
}

#[derive(Debug, Default)]
struct CheckedDevice {
    /// The targets that have this address.
    names: BTreeSet<String>,
    checks: DeviceChecks,
    last_error: String,
    /// When the last check began, on the `Now::mono` clock.
    checked_at: Option<Duration>,
    /// Whether a check has finished since the last reason to doubt the device.
    is_verified: bool,
    /// The other agents' reports about the device, as of the current round.
    reports: UnreachableReports,
}

impl TargetChecks {
    /// Sets the targets to check, and forgets the others.
    pub fn require(&mut self, targets: &BTreeSet<&CheckedTarget>) {
        self.by_address.values_mut().for_each(|device| device.names.clear());
        for (name, address) in targets {
            let device = self.by_address.entry(address.clone()).or_default();
            device.names.insert(name.clone());
            let port = address.rsplit(':').next().and_then(|port| port.parse().ok());
            device.checks.is_ssh |= port.is_some_and(|port| SSH_PORTS.contains(&port));
        }
        self.by_address.retain(|_, device| !device.names.is_empty());
    }

    /// Returns the addresses to connect to now. `failed_runs` is the result of [`FailedRuns::take_new`].
    pub fn begin_round(
        &mut self,
        failed_runs: &BTreeSet<String>,
        reports: &UnreachableReports,
        now: Duration,
    ) -> BTreeSet<String> {
        let mut due = BTreeSet::new();
        for (address, device) in &mut self.by_address {
            let reports = reports.iter().filter(|(target, _)| device.names.contains(target)).cloned().collect_set();
            device.is_verified &= device.names.is_disjoint(failed_runs) && reports.is_subset(&device.reports);
            device.reports = reports;
            let spacing = match device.checks {
                DeviceChecks { is_ssh: true, failures: 0, .. } if device.is_verified => continue,
                DeviceChecks { is_ssh: true, failures: 1.., .. } => SSH_SPACING,
                _ => SPACING,
            };
            if device.checked_at.is_none_or(|at| at + spacing <= now) {
                device.checked_at = Some(now);
                due.insert(address.clone());
            }
        }
        due
    }

    /// Records one attempt to connect, with its error if it failed. `peers` has what the other agents observed.
    pub fn record(&mut self, address: &str, error: Option<&str>, peers: &Observations) {
        let Some(device) = self.by_address.get_mut(address) else { return };
        let was_unreachable = device.checks.is_reachable() == Some(false);
        device.is_verified = true;
        if let Some(error) = error {
            device.checks.record_failure(!device.names.is_disjoint(&peers.reached_targets));
            error.clone_into(&mut device.last_error);
        } else {
            device.checks.record_success();
        }
        for name in &device.names {
            match (was_unreachable, device.checks.is_reachable()) {
                (false, Some(false)) => warn!("{}", device.describe_error(name, address)),
                (true, Some(true)) => info!("connected to target {name:?} at {address} again"),
                _ => {}
            }
        }
    }

    /// Records that the server at this address greeted a connection as an SSH server.
    pub fn record_ssh_greeting(&mut self, address: &str) {
        if let Some(device) = self.by_address.get_mut(address) {
            device.checks.is_ssh = true;
        }
    }

    /// Returns what this agent tells the others about the devices.
    pub fn observations(&self) -> Observations {
        Observations {
            reached_targets: self.names(CheckedDevice::is_evidence),
            unreachable_targets: self.names(|it| it.checks.is_reachable() == Some(false)),
            broken_routes: self.names(|it| it.checks.is_shortfall()),
            ..Observations::default()
        }
    }

    /// Returns the targets whose latest check failed.
    pub fn outages(&self) -> BTreeSet<String> {
        self.names(|it| it.checks.failures > 0)
    }

    fn names(&self, condition: fn(&CheckedDevice) -> bool) -> BTreeSet<String> {
        self.by_address.values().filter(|it| condition(it)).flat_map(|it| &it.names).cloned().collect_set()
    }

    /// Returns the outcome of the `target` check for these tasks, each with its targets.
    pub fn outcome<'a>(
        &self,
        tasks: impl Iterator<Item = (&'a TaskName, &'a BTreeSet<CheckedTarget>)>,
    ) -> CheckOutcome {
        let mut shortfalls = self.by_address.iter().filter(|(_, it)| it.checks.is_shortfall());
        let Some(error) = shortfalls.find_map(|(address, it)| Some(it.describe_error(it.names.first()?, address)))
        else {
            let is_inconclusive = self.by_address.values().any(|it| !it.checks.is_conclusive());
            return CheckOutcome { is_inconclusive, ..CheckOutcome::default() };
        };
        let is_shortfall =
            |(_, address): &CheckedTarget| self.by_address.get(address).is_some_and(|it| it.checks.is_shortfall());
        let blocked = tasks.filter(|(_, targets)| targets.iter().any(is_shortfall)).map(|(task, _)| task.clone());
        CheckOutcome::blocking_runs(format!("{error}, although another agent can"), blocked.collect_set())
    }
}

impl CheckedDevice {
    /// Whether this agent's last connection shows that another agent's failures are that agent's fault.
    fn is_evidence(&self) -> bool {
        let follows_reports = self.is_verified && !self.reports.is_empty();
        self.checks.is_reachable() == Some(true) && (!self.checks.is_ssh || follows_reports)
    }

    fn describe_error(&self, name: &str, address: &str) -> String {
        format!("cannot connect to target {name:?} at {address}: {}", self.last_error)
    }
}

/// The recent checks of one address.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct DeviceChecks {
    is_ssh: bool,
    /// The consecutive failures.
    failures: u32,
    /// The consecutive failures during which another agent connected.
    own_failures: u32,
    is_conclusive: bool,
}

impl DeviceChecks {
    /// Records a connection.
    fn record_success(&mut self) {
        *self = Self { failures: 0, own_failures: 0, is_conclusive: true, ..*self };
    }

    /// Records a failure, and whether another agent's latest check succeeded. The first failure at an SSH server only
    /// asks the other agents to connect, and they have done so by the second.
    fn record_failure(&mut self, other_connects: bool) {
        let is_report = self.is_ssh && self.failures == 0;
        self.failures = self.failures.saturating_add(1);
        self.own_failures = if other_connects && !is_report { self.own_failures.saturating_add(1) } else { 0 };
        self.is_conclusive |= self.is_shortfall() || self.failures >= self.threshold() && !other_connects;
    }

    /// Returns how many failures decide whose fault they are.
    fn threshold(self) -> u32 {
        if self.is_ssh { FAILURES - 1 } else { FAILURES }
    }

    /// Whether there have been enough checks to know if this agent has a shortfall.
    fn is_conclusive(self) -> bool {
        self.is_conclusive
    }

    /// Whether another agent should run the target's tasks.
    fn is_shortfall(self) -> bool {
        self.own_failures >= self.threshold()
    }

    /// Whether this agent reaches the device. `None` before the first check, and after too few failures.
    fn is_reachable(self) -> Option<bool> {
        match self.failures {
            0 => self.is_conclusive.then_some(true),
            failures => (self.is_ssh || failures >= FAILURES).then_some(false),
        }
    }
}

#[cfg(test)]
mod tests;
