//! Compares the health verdict with what then happens, in a cluster that has been quiet for [`QUIET`].
//!
//! - "healthy": if nothing is broken, also after a rollout, every agent reports `healthy` and the full tolerance.
//! - "tolerance": if an agent that replicates reports a tolerance of N, tasks still run after the loss of N agents.
//! - "slow disks": a stall of five seconds, and one-second writes on all disks, cause no election and stop no task.
//! - "one fault": a change is applied despite any one machine's fault, which includes a hung or full disk.
//! - "rollout": an agent that cannot read the source, which all others can, does not become ready.

use quorate_core::coordinator::Coordinator;
use quorate_core::health::HealthStatus;

use super::host::Host;
use super::scenario::{MODULE, MS, SECOND};
use super::stories::NEVER;
use super::world::{ProcessId, World};
use crate::leadership::clock::SimTime;
use crate::leadership::facts::Violation;

/// Long enough to find a replication fault, and to move leadership to an eligible agent.
const QUIET: SimTime = 40 * SECOND;
/// The time limit for a new agent to become ready, and for a change to be applied after a failure.
const LIMIT: SimTime = 60 * SECOND;

/// A deliberate defect, which shows that an invariant can fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Defect {
    NothingIsPublished,
    NobodyIsRetired,
    NoTaskIsReported,
    EveryStartIsReady,
    NoTieIsBroken,
    AnySuccessorIsTaken,
    FullDiskIsFinal,
    PushIsUnchecked,
}

impl World {
    pub(super) fn play_health(&mut self) -> Result<(), Violation> {
        self.run_until(10 * SECOND)?;
        if self.rng.percent(50) {
            self.roll_out()?;
        }
        self.run_until(self.now + QUIET)?;
        if self.rng.percent(50) {
            self.slow_down_disks()?;
        }
        for life in self.running() {
            let health = self.health_of(life);
            let is_healthy =
                health.status == HealthStatus::Healthy && health.failure_tolerance() == self.scenario.agents / 2;
            self.expect("healthy", is_healthy, || format!("n{} reports {health:?}", life.host + 1))?;
        }
        let faults = self.rng.index(4);
        for _ in 0..faults {
            self.break_something();
        }
        // Otherwise the cluster stays idle, and has to find the fault without a write.
        if faults == 1 && self.rng.percent(50) {
            let is_applied = self.applies_change()?;
            self.expect("one fault", is_applied, || "a change is not applied".to_owned())?;
        }
        self.run_until(self.now + QUIET)?;
        self.lose_tolerated_agents()
    }

    /// Replaces every machine, and waits only for readiness. The new IDs sort first or last.
    fn roll_out(&mut self) -> Result<(), Violation> {
        let (starts_first, is_clean) = (self.rng.percent(50), self.rng.percent(50));
        for old in 0..self.scenario.agents {
            let new = self.hosts.len();
            let id = format!("{}{}", ["a", "z"][self.rng.index(2)], new + 1);
            self.hosts.push(Host::with_id(new, &id, &mut self.rng));
            if !starts_first {
                self.shut_down(old, is_clean);
                self.run_until(self.now + 3 * SECOND)?;
            }
            if self.rng.percent(20) {
                self.outages.disconnected.insert(new);
                self.start(new);
                let is_held = !self.becomes(15 * SECOND, |world| world.is_ready(new))?;
                self.expect("rollout", is_held, || format!("{id} is ready without its source"))?;
                self.outages.disconnected.clear();
                self.notify_watches();
            }
            self.start(new);
            let is_ready = self.becomes(LIMIT, |world| world.is_ready(new))?;
            self.expect("rollout", is_ready, || format!("{id} does not become ready"))?;
            self.shut_down(old, is_clean);
            self.run_until(self.now + 10 * SECOND)?;
        }
        self.stats.count("rollouts");
        Ok(())
    }

    /// Stalls one disk, or makes all disks slow for good.
    fn slow_down_disks(&mut self) -> Result<(), Violation> {
        let (leaders, running) = (self.stats.get("leaders"), self.running());
        let (are_all_slow, witness_changes) = (self.rng.percent(50), self.stats.get("changes of the witness"));
        if are_all_slow {
            self.trace(|| "all disks are slow".to_owned());
            self.hosts.iter_mut().for_each(|host| host.disk.extra_latency = SECOND);
        } else {
            let host = running[self.rng.index(running.len())].host;
            self.trace(|| format!("the disk of n{} stalls", host + 1));
            self.hosts[host].disk.busy_until = self.now + 5 * SECOND;
        }
        let is_applied = self.applies_change()?;
        self.run_until(self.now + 15 * SECOND)?;
        let drops_voter = are_all_slow && self.stats.get("changes of the witness") > witness_changes;
        self.expect("slow disks", !drops_voter, || "the Consul witness listed only one voter".to_owned())?;
        let elections = self.stats.get("leaders") - leaders;
        self.expect("slow disks", is_applied && elections == 0, || {
            format!("{elections} elections, applied: {is_applied}")
        })
    }

    /// Changes the source, and returns whether that is applied in time.
    fn applies_change(&mut self) -> Result<bool, Violation> {
        self.change_source();
        self.becomes(LIMIT, |world| world.has_applied(MODULE))
    }

    pub(super) fn change_source(&mut self) {
        self.consul += 1;
        self.notify_watches();
    }

    pub(super) fn has_applied(&self, name: &str) -> bool {
        self.checks.applied.iter().any(|(task, value)| task.0 == name && *value == self.consul)
    }

    fn break_something(&mut self) {
        let running = self.running();
        let Some(ProcessId { host, .. }) = running.get(self.rng.index(running.len().max(1))).copied() else { return };
        let fault = self.rng.index(10);
        self.trace(|| format!("fault {fault} on n{}", host + 1));
        match fault {
            0 | 1 => self.shut_down(host, fault == 0),
            2 => self.isolate(host, NEVER, true),
            3 => self.witness.down_until = NEVER,
            4 | 5 => self.hosts[host].disk.busy_until = NEVER,
            6 => self.fill_disk(host, NEVER),
            _ => drop(self.outages.disconnected.insert(host)),
        }
    }

    fn lose_tolerated_agents(&mut self) -> Result<(), Violation> {
        let mut survivors = self.running();
        let Some(leader) = self.leader() else { return Ok(()) };
        let replicating = survivors.iter().filter(|it| **it == leader || self.is_connected(it.host, leader.host));
        let tolerance = replicating.map(|life| self.health_of(*life).failure_tolerance()).max().unwrap_or_default();
        let is_fault_shared = survivors.iter().all(|life| self.outages.disconnected.contains(&life.host));
        if tolerance == 0 || is_fault_shared {
            return Ok(());
        }
        for _ in 0..tolerance {
            let lost = survivors.swap_remove(self.rng.index(survivors.len()));
            self.shut_down(lost.host, false);
        }
        self.stats.count("tolerated losses");
        let keeps_running = self.applies_change()?;
        self.expect("tolerance", keeps_running, || {
            format!("the tolerance was {tolerance}, but {survivors:?} run no task")
        })
    }

    pub(super) fn running(&self) -> Vec<ProcessId> {
        (0..self.hosts.len()).filter_map(|host| self.life_of(host)).collect()
    }

    fn shut_down(&mut self, host: usize, is_clean: bool) {
        self.hosts[host].down_until = NEVER;
        match self.life_of(host) {
            Some(life) if is_clean => self.with_coordinator(life, Coordinator::stop),
            _ => self.kill(host, true),
        }
    }

    /// Runs until the condition holds, or for at most `limit`. Returns whether it holds.
    pub(super) fn becomes(&mut self, limit: SimTime, condition: impl Fn(&Self) -> bool) -> Result<bool, Violation> {
        let end = self.now + limit;
        while !condition(self) && self.now < end {
            self.run_until(self.now + 200 * MS)?;
        }
        Ok(condition(self))
    }

    pub(super) fn expect(
        &self,
        invariant: &'static str,
        holds: bool,
        text: impl FnOnce() -> String,
    ) -> Result<(), Violation> {
        if holds { Ok(()) } else { Err(Violation { invariant, text: text(), at: self.now }) }
    }
}
