//! Faults that block no task now, and only decide between equally eligible voters.
//!
//! | Invariant | Requirement |
//! |---|---|
//! | `slow leader` | leadership leaves the only slow disk without interrupting a run, unless the others can do less |
//! | `slow disks` | slow disks everywhere move nothing |
//! | `broken route` | an agent with a broken route runs nothing on its device until it connects, also if nobody can |
//!
//! Health, tolerance and readiness are checked as in `eligibility`, which knows nothing of these faults.

use super::eligibility::{Missing, PUSH, SCRIPT, SETTLES_WITHIN};
use super::scenario::{MS, SECOND};
use super::world::World;
use crate::leadership::clock::SimTime;
use crate::leadership::facts::Violation;

/// Covers two disk probes, the tie's period, a long run and a transfer on a slow disk.
const MOVES_WITHIN: SimTime = 200 * SECOND;

impl World {
    pub(super) fn play_ties(&mut self) -> Result<(), Violation> {
        self.check_whole()?;
        match self.rng.index(5) {
            0 => self.slow_down_all()?,
            1 | 2 if self.scenario.agents == 2 => self.slow_down_leader_of_pair()?,
            1 | 2 => self.slow_down_leader()?,
            _ => self.break_route()?,
        }
        self.hosts.iter_mut().for_each(|host| host.disk.extra_latency = 0);
        self.check_whole()
    }

    /// The disks slow down and recover together, but the agents notice that at different times.
    fn slow_down_all(&mut self) -> Result<(), Violation> {
        let latency = self.rng.range(500 * MS, 3 * SECOND);
        for latency in [latency, 0] {
            self.hosts.iter_mut().for_each(|host| host.disk.extra_latency = latency);
            self.check_leader_stays("slow disks")?;
        }
        self.stats.count("shared slowdowns");
        Ok(())
    }

    /// A slow follower would lose its vote at the Consul witness.
    fn slow_down_leader_of_pair(&mut self) -> Result<(), Violation> {
        self.hosts[0].disk.extra_latency = self.rng.range(500 * MS, 5 * SECOND);
        self.check_leader_stays("slow leader")
    }

    fn slow_down_leader(&mut self) -> Result<(), Violation> {
        let interruptions = self.stats.get("interrupted runs");
        // A busy task always has its next run waiting.
        let is_busy = self.rng.percent(50);
        self.machines.push_duration = is_busy.then_some(60 * SECOND);
        self.hosts[0].disk.extra_latency = self.rng.range(500 * MS, 5 * SECOND);
        let (end, has_moved) = (self.now + MOVES_WITHIN, |world: &Self| world.leader().is_some_and(|it| it.host > 0));
        while !has_moved(self) {
            self.expect("slow leader", self.now < end, || "the slow leader stays".to_owned())?;
            if is_busy {
                self.change_source();
            }
            self.becomes(if is_busy { 55 * SECOND } else { SECOND }, has_moved)?;
            self.machines.push_duration = self.machines.push_duration.filter(|_| !has_moved(self));
        }
        self.run_until(self.now + 2 * SECOND)?;
        let health = self.health_of(self.life_of(0).unwrap());
        self.expect("slow leader", health.failure_tolerance() == 1, || format!("n1 reports {health:?}"))?;
        self.stats.count(if is_busy { "busy slow leaders" } else { "idle slow leaders" });
        self.check_leader_stays("slow leader")?;
        let is_harmless = self.stats.get("interrupted runs") == interruptions;
        self.expect("slow leader", is_harmless, || "a run was interrupted".to_owned())?;
        if self.rng.percent(50) {
            self.hosts.iter_mut().for_each(|host| host.disk.extra_latency = SECOND);
            return self.check_leader_stays("slow disks");
        }
        let others = 1..self.scenario.agents;
        others.clone().for_each(|host| self.set_missing(host, Missing::Consul, true));
        let result = self.check_tasks_run("slow leader", &[SCRIPT]);
        others.for_each(|host| self.set_missing(host, Missing::Consul, false));
        result
    }

    fn break_route(&mut self) -> Result<(), Violation> {
        self.set_missing(0, Missing::Route, true);
        self.run_until(self.now + SETTLES_WITHIN)?;
        self.machines.is_device_down = true;
        self.run_until(self.now + 30 * SECOND)?;
        let attempts = self.stats.get("runs over a broken route");
        // Nobody's memory may be needed.
        let replaceable_leader = self.leader().map(|it| it.host).filter(|_| self.scenario.agents > 2);
        if let Some(host) = [Some(0), replaceable_leader, None][self.rng.index(3)] {
            self.kill(host, true);
        }
        self.run_until(self.now + 2 * SETTLES_WITHIN)?;
        self.check_verdicts()?;
        self.change_source();
        self.run_until(self.now + 5 * SECOND)?;
        self.machines.is_device_down = false;
        self.check_tasks_run("broken route", &[PUSH])?;
        let is_avoided = self.stats.get("runs over a broken route") == attempts;
        self.expect("broken route", is_avoided, || "n1 got the device's task back".to_owned())?;
        self.set_missing(0, Missing::Route, false);
        self.stats.count("broken routes");
        Ok(())
    }

    /// Lets the cluster idle or work for a while, and checks that nothing shows in its health or leadership.
    fn check_leader_stays(&mut self, invariant: &'static str) -> Result<(), Violation> {
        let (leaders, is_idle) = (self.stats.get("leaders"), self.rng.percent(50));
        for _ in 0..10 {
            if !is_idle {
                self.change_source();
            }
            self.run_until(self.now + 11 * SECOND)?;
        }
        self.expect(invariant, self.stats.get("leaders") == leaders, || "leadership moved".to_owned())?;
        self.check_verdicts()
    }
}
