//! Agents that cannot reach Consul: their health checks, their reports to the leader, and which agent must then be the
//! leader.
//!
//! These outages last longer than the other faults, so they start after the cluster has recovered from those.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::coordinator::{BlockedTasks, CheckFailures, Eligibility, EligibilityReport};
use quorate_core::records::INELIGIBLE;

use super::scenario::{CALM_FROM, MS, SECOND};
use super::world::{Life, World};
use crate::leadership::clock::Real;
use crate::leadership::facts::Violation;

/// The time limit for failback. The `settle` period grows to five minutes for an agent that has failed often.
const HANDS_BACK_WITHIN: Real = 330 * SECOND;

#[derive(Debug, Default)]
pub(super) struct Outages {
    /// The hosts that cannot reach Consul.
    pub(super) blind: BTreeSet<usize>,
    /// Whether each leader hits a limit, which fails its check.
    is_leader_limited: bool,
    /// Each host's latest health check result, with the process that ran the check.
    found: BTreeMap<usize, (Life, Eligibility)>,
}

impl World {
    /// Checks Consul every five seconds.
    pub(super) fn probe(&mut self, life: Life) {
        let is_limited = self.outages.is_leader_limited && self.leader() == Some(life);
        let ability =
            if is_limited || self.outages.blind.contains(&life.host) { Eligibility::Unable } else { Eligibility::Able };
        self.outages.found.insert(life.host, (life, ability));
        self.later(life, 5 * SECOND, move |world| world.probe(life));
    }

    /// Polls the other agents' eligibility every two seconds, as a leader does.
    pub(super) fn collect_abilities(&mut self, life: Life) {
        self.later(life, 2 * SECOND, move |world| world.collect_abilities(life));
        let answers = |(other, _): &&(Life, Eligibility)| {
            let process = self.hosts[other.host].process.as_ref().filter(|process| process.life == *other);
            self.is_connected(life.host, other.host) && process.is_some_and(|process| process.stopped.is_none())
        };
        let reports = self.outages.found.values().filter(answers);
        let report = |ability| {
            let failures = match ability {
                Eligibility::Unable if self.outages.is_leader_limited => {
                    CheckFailures { hit_limit: true, ..CheckFailures::default() }
                }
                Eligibility::Unable => CheckFailures { hit_limit: false, other_checks: ["consul".to_owned()].into() },
                _ => CheckFailures::default(),
            };
            EligibilityReport { eligibility: ability, blocked: Some(BlockedTasks::default()), failures }
        };
        let reports = reports.map(|(other, ability)| (self.hosts[other.host].id.clone(), report(*ability))).collect();
        self.with_coordinator(life, |coordinator, time| coordinator.handle_eligibility_reports(&reports, time));
    }

    pub(super) fn play_outages(&mut self) -> Result<(), Violation> {
        // A leader may still be killed at the end of the last fault.
        self.run_until(self.now.max(CALM_FROM + 3 * SECOND))?;
        self.await_order("after the other faults", HANDS_BACK_WITHIN)?;

        let leaders = self.stats.get("leaders");
        for blind in [&[0, 1, 2][..], &[]] {
            self.set_blind(blind);
            let length = self.rng.range(SECOND, 25 * SECOND);
            self.run_until(self.now + 5 * SECOND + length)?;
        }
        self.require(self.stats.get("leaders") == leaders, "an outage of all has moved the leadership")?;

        let blind = [&[0][..], &[1], &[0, 1], &[0, 2]][self.rng.index(4)];
        self.set_blind(blind);
        let can_work = |world: &mut Self| world.leader().is_some_and(|life| !blind.contains(&life.host));
        self.await_that("a leader that can work", 25 * SECOND, can_work)?;
        // A new leader observes the other agents for ten seconds before it marks one as ineligible.
        self.await_order("after an outage of some", 20 * SECOND)?;

        if let (Some(leader), 1) = (self.leader(), blind.len()) {
            let with_machine = self.rng.percent(50);
            self.kill(leader.host, with_machine);
            self.await_that("a new leader", 10 * SECOND, |world| world.leader().is_some())?;
            let next = self.leader().unwrap().host;
            self.require(!blind.contains(&next), "an agent that cannot work has taken over")?;
        }
        self.set_blind(&[]);
        self.await_order("after the end of the outage", HANDS_BACK_WITHIN)?;
        self.await_that("the newest inputs", 10 * SECOND, |world| world.check_outcome().is_ok())?;
        if self.rng.percent(50) { self.play_limit() } else { Ok(()) }
    }

    /// Rotation must stop when every leader hits a limit. The last leader must still resign when it loses Consul.
    fn play_limit(&mut self) -> Result<(), Violation> {
        self.outages.is_leader_limited = true;
        self.run_until(self.now + 70 * SECOND)?;
        let leaders = self.stats.get("leaders");
        self.run_until(self.now + 40 * SECOND)?;
        self.require(self.stats.get("leaders") == leaders, "leadership keeps rotating at a limit")?;

        let last: Vec<usize> = self.leader().map(|life| life.host).into_iter().collect();
        self.outages.is_leader_limited = false;
        self.set_blind(&last);
        let has_moved = |world: &mut Self| world.leader().is_some_and(|life| !last.contains(&life.host));
        self.await_that("a transfer after the rotation has stopped", 25 * SECOND, has_moved)
    }

    /// Disconnects exactly these hosts from Consul, and changes the Consul value.
    fn set_blind(&mut self, hosts: &[usize]) {
        self.trace(|| format!("without Consul: hosts {hosts:?}"));
        self.outages.blind = hosts.iter().copied().collect();
        self.consul += 1;
        if let Some(leader) = self.leader() {
            self.answer_watch(leader);
        }
    }

    /// Waits until the lowest eligible ID is the leader, and all agents know exactly which agents are ineligible.
    fn await_order(&mut self, when: &str, limit: Real) -> Result<(), Violation> {
        self.await_that(&format!("the lowest id that can work leads {when}"), limit, |world| {
            let (hosts, blind) = (&world.hosts, &world.outages.blind);
            let knows = |process: &super::host::Process| {
                let mark =
                    |host: usize| process.cluster.registers().get(&INELIGIBLE.register.key(hosts[host].id.as_str()));
                (0..hosts.len()).all(|host| mark(host).is_some_and(|(_, it)| it.is_some()) == blind.contains(&host))
            };
            world.leader().map(|life| life.host) == (0..hosts.len()).find(|host| !blind.contains(host))
                && hosts.iter().all(|host| host.process.as_ref().is_some_and(knows))
        })
    }

    fn await_that(&mut self, what: &str, limit: Real, is_so: impl Fn(&mut Self) -> bool) -> Result<(), Violation> {
        let end = self.now + limit;
        while !is_so(self) {
            self.require(self.now < end, &format!("not in time: {what}"))?;
            self.run_until(self.now + 100 * MS)?;
        }
        Ok(())
    }

    fn require(&self, holds: bool, text: &str) -> Result<(), Violation> {
        if holds { Ok(()) } else { Err(Violation { invariant: "able to work", text: text.to_owned(), at: self.now }) }
    }
}
