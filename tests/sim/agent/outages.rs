//! Agents that cannot reach Consul, and which agent must then be the leader.
//!
//! These outages last longer than the other faults, so they start after the cluster has recovered from those.

use std::collections::BTreeSet;

use quorate_core::records::INELIGIBLE;

use super::scenario::{CALM_FROM, MS, SECOND};
use super::world::World;
use crate::leadership::clock::SimTime;
use crate::leadership::facts::Violation;

/// The time limit for failback. The `settle` period grows to five minutes for an agent that has failed often.
pub(super) const FAILBACK_TIMEOUT: SimTime = 330 * SECOND;

#[derive(Debug, Default)]
pub(super) struct Outages {
    /// The hosts that cannot reach Consul.
    pub(super) disconnected: BTreeSet<usize>,
    /// Whether each leader hits a limit, which fails its check.
    pub(super) is_leader_limited: bool,
}

impl World {
    pub(super) fn run_outages(&mut self) -> Result<(), Violation> {
        // A leader may still be killed at the end of the last fault.
        self.run_until(self.now.max(CALM_FROM + 3 * SECOND))?;
        self.wait_for_preferred_leader("after the other faults", FAILBACK_TIMEOUT)?;

        let leaders = self.stats.get("leaders");
        for disconnected in [&[0, 1, 2][..], &[]] {
            self.set_disconnected(disconnected);
            let length = self.rng.range(SECOND, 25 * SECOND);
            self.run_until(self.now + 5 * SECOND + length)?;
        }
        self.require(self.stats.get("leaders") == leaders, "an outage of all has moved the leadership")?;

        let disconnected = [&[0][..], &[1], &[0, 1], &[0, 2]][self.rng.index(4)];
        self.set_disconnected(disconnected);
        let has_eligible_leader =
            |world: &mut Self| world.leader().is_some_and(|life| !disconnected.contains(&life.host));
        self.wait_until("a leader that can work", 25 * SECOND, has_eligible_leader)?;
        // A new leader observes the other agents for ten seconds before it marks one as ineligible.
        self.wait_for_preferred_leader("after an outage of some", 20 * SECOND)?;

        if let (Some(leader), 1) = (self.leader(), disconnected.len()) {
            let with_machine = self.rng.percent(50);
            self.kill(leader.host, with_machine);
            self.wait_until("a new leader", 10 * SECOND, |world| world.leader().is_some())?;
            let next = self.leader().unwrap().host;
            self.require(!disconnected.contains(&next), "an agent that cannot work has taken over")?;
        }
        self.set_disconnected(&[]);
        self.wait_for_preferred_leader("after the end of the outage", FAILBACK_TIMEOUT)?;
        self.wait_until("the newest inputs", 10 * SECOND, |world| world.check_outcome().is_ok())?;
        if self.rng.percent(50) { self.run_leader_limit() } else { Ok(()) }
    }

    /// Rotation must stop when every leader hits a limit. The last leader must still resign when it loses Consul.
    fn run_leader_limit(&mut self) -> Result<(), Violation> {
        self.outages.is_leader_limited = true;
        self.run_until(self.now + 70 * SECOND)?;
        let leaders = self.stats.get("leaders");
        self.run_until(self.now + 40 * SECOND)?;
        self.require(self.stats.get("leaders") == leaders, "leadership keeps rotating at a limit")?;

        let last: Vec<usize> = self.leader().map(|life| life.host).into_iter().collect();
        self.outages.is_leader_limited = false;
        self.set_disconnected(&last);
        let has_moved = |world: &mut Self| world.leader().is_some_and(|life| !last.contains(&life.host));
        self.wait_until("a transfer after the rotation has stopped", 25 * SECOND, has_moved)
    }

    /// Disconnects exactly these hosts from Consul, and changes the Consul value.
    fn set_disconnected(&mut self, hosts: &[usize]) {
        self.trace(|| format!("without Consul: hosts {hosts:?}"));
        self.outages.disconnected = hosts.iter().copied().collect();
        self.consul += 1;
        if let Some(leader) = self.leader() {
            self.notify_watch(leader);
        }
    }

    /// Waits until the lowest eligible ID is the leader, and all agents know exactly which agents are ineligible.
    fn wait_for_preferred_leader(&mut self, when: &str, limit: SimTime) -> Result<(), Violation> {
        self.wait_until(&format!("the lowest id that can work leads {when}"), limit, |world| {
            let (hosts, disconnected) = (&world.hosts, &world.outages.disconnected);
            let knows_ineligible = |process: &super::host::Process| {
                let mark =
                    |host: usize| process.cluster.registers().get(&INELIGIBLE.register.key(hosts[host].id.as_str()));
                (0..hosts.len())
                    .all(|host| mark(host).is_some_and(|(_, it)| it.is_some()) == disconnected.contains(&host))
            };
            world.leader().map(|life| life.host) == (0..hosts.len()).find(|host| !disconnected.contains(host))
                && hosts.iter().all(|host| host.process.as_ref().is_some_and(knows_ineligible))
        })
    }

    fn wait_until(
        &mut self,
        what: &str,
        limit: SimTime,
        condition: impl Fn(&mut Self) -> bool,
    ) -> Result<(), Violation> {
        let end = self.now + limit;
        while !condition(self) {
            self.require(self.now < end, &format!("not in time: {what}"))?;
            self.run_until(self.now + 100 * MS)?;
        }
        Ok(())
    }

    fn require(&self, condition: bool, text: &str) -> Result<(), Violation> {
        if condition {
            Ok(())
        } else {
            Err(Violation { invariant: "able to work", text: text.to_owned(), at: self.now })
        }
    }
}
