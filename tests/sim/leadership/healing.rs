//! Checks that within a bounded time after the faults, the lowest voter is the leader with all committed data, and all
//! agents recognize it.

use std::time::Duration;

use quorate_core::cluster::leadership::Leadership;
use quorate_core::cluster::leadership::registers::{DEPARTURES_KEY, PREVIOUS_VOTERS_KEY, SWAP_KEY};

use quorate_proto::WriteVersion;
use quorate_proto::identity::AgentRole;
use quorate_proto::message::{VOTERS_KEY, Value, Voter, decode_voters};

use super::clock::{CALM_DRIFT, ClockState, SimTime};
use super::facts::Violation;
use super::network::LinkQuality;
use super::node::Host;
use super::scenario::{SECOND, ViewAccuracy};
use super::world::{GRANT, World};

/// The settle time doubles with each failure of a member, up to five minutes (docs/internals/protocol.md, "Timing").
/// Several lower IDs may take over one after the other.
const RECOVERY_TIMEOUT: SimTime = 700 * SECOND;
/// How long the cluster must stay healthy.
const STABLE_PERIOD: SimTime = 2 * SECOND;
const STEP: SimTime = SECOND / 2;

impl World {
    pub(crate) fn end_faults(&mut self) {
        self.stopped_faults = true;
        self.network.heal();
        self.network.link_quality = LinkQuality::FINE;
        self.view_accuracy = ViewAccuracy::Accurate;
        self.scenario.first_fsync.take_if(|fsync| Duration::from_micros(*fsync) >= GRANT);
        let real = self.real;
        for host in 0..self.hosts.len() {
            self.free_disk_space(host);
            let rate = 1.0 + CALM_DRIFT * self.rng.signed_unit();
            let node = &mut self.hosts[host];
            let was_paused = node.paused;
            if was_paused {
                let pause = node.pause;
                self.after(0, super::world::SimEvent::Resume { host, pause });
            }
            let node = &mut self.hosts[host];
            node.clock.set_rate(rate, real);
            if !was_paused {
                node.clock.set_state(ClockState::Running, real);
            }
            if let Some(running) = &mut node.running {
                running.wake_at = None;
            }
            if self.hosts[host].running.is_some() {
                self.with_machine(host, |_, _| {});
            } else {
                self.start(host);
            }
        }
    }

    /// Runs until the cluster is healthy, and returns the elapsed time.
    pub(crate) fn run_until_healed(&mut self) -> Result<SimTime, Violation> {
        let (started_at, end) = (self.real, self.real + RECOVERY_TIMEOUT);
        let mut healthy_since = None;
        let mut last_problem = String::new();
        while self.real < end {
            self.run_until(self.real + STEP)?;
            match self.health_problem() {
                None => {
                    let since = *healthy_since.get_or_insert(self.real);
                    if self.real >= since + STABLE_PERIOD {
                        return Ok(since - started_at);
                    }
                }
                Some(text) => {
                    healthy_since = None;
                    last_problem = text;
                }
            }
        }
        Err(Violation { invariant: "healing", text: last_problem, at: self.real })
    }

    /// Returns the hosts whose agents have a valid lease.
    pub(super) fn leaders(&self) -> Vec<usize> {
        let live = |i: &usize| {
            let lease = self.hosts[*i].running.as_ref().and_then(|r| r.lease);
            lease.is_some_and(|l| l.is_live(Duration::ZERO, self.hosts[*i].now(self.real)))
        };
        (0..self.hosts.len()).filter(live).collect()
    }

    fn health_problem(&self) -> Option<String> {
        let Some(down) = self.hosts.iter().position(|h| !h.is_up()) else { return self.leader_problem() };
        Some(format!("n{} is not up", down + 1))
    }

    fn leader_problem(&self) -> Option<String> {
        let leaders = self.leaders();
        let [leader] = leaders[..] else {
            let describe_host = |host: &Host| {
                let machine = &host.running.as_ref()?.machine;
                Some(format!("{}: {} (voters {:?})", host.id, machine.reason(host.now(self.real)), machine.voters()))
            };
            let reasons: Vec<String> = self.hosts.iter().filter_map(describe_host).collect();
            return Some(format!("{} leaders; {}", leaders.len(), reasons.join("; ")));
        };
        let machine = &self.hosts[leader].running.as_ref()?.machine;
        let voters = machine.voters();
        let has_disk = |v: &&Voter| self.hosts.iter().any(|h| h.id == v.id && h.disk.durable.instance == v.instance);
        let is_eligible = |v: &&Voter| self.hosts.iter().any(|h| h.id == v.id && h.role == AgentRole::Agent);
        let lowest = voters.iter().filter(has_disk).filter(is_eligible).map(|v| &v.id).min()?;
        if *lowest != self.hosts[leader].id {
            return Some(format!("{} leads, {lowest} is the lowest voter", self.hosts[leader].id));
        }
        if let Some(lost) = voters.iter().find(|v| self.lost.contains_key(v)) {
            return Some(format!("{} {} is a voter, but its disk is lost", lost.id, lost.instance));
        }
        // At most half of all voters are witnesses.
        let agents = self.hosts.iter().filter(|h| h.role == AgentRole::Agent).count();
        let size = self.hosts.len().min(self.scenario.max_voters).min(2 * agents - 1);
        let odd = if size.is_multiple_of(2) { size - 1 } else { size };
        if voters.len() < odd {
            return Some(format!("{} voters of {odd} that could be", voters.len()));
        }
        if let Some(behind) = self.machines().find(|m| !has_same_registers(m, machine)) {
            return Some(format!("{} has not all that {} has", behind.process().id, machine.process().id));
        }
        let is_missing_blobs = |h: &&super::node::Host| h.disk.is_missing_blobs();
        if let Some(host) = self.hosts.iter().find(is_missing_blobs) {
            return Some(format!("{} has not all contents that its registers name", host.id));
        }
        if let Some(other) = self.machines().find(|m| m.leader() != Some(&self.hosts[leader].id)) {
            return Some(format!("{} believes that {:?} leads", other.process().id, other.leader()));
        }
        self.check_committed_data(leader).err()
    }

    fn machines(&self) -> impl Iterator<Item = &Leadership> {
        self.hosts.iter().filter_map(|h| h.running.as_ref()).map(|r| &r.machine)
    }

    /// Whether the cluster cannot recover because too many disks were lost: an initial voter's during bootstrap (F5),
    /// or a majority of the latest voter set. Fault injection avoids that, but a disk may be lost in the second before
    /// a change that needs it.
    pub(crate) fn is_stuck_by_lost_disks(&self) -> bool {
        let newest = self
            .hosts
            .iter()
            .map(|h| h.running.as_ref().map_or(&h.disk.durable, |r| r.machine.durable()))
            .filter_map(|durable| durable.registers.get(VOTERS_KEY))
            .max_by_key(|(version, _)| *version);
        let Some((_, Some(Value::Inline(value)))) = newest else { return !self.lost.is_empty() };
        let Ok((voters, _)) = decode_voters(value) else { return false };
        let lost = voters.0.iter().filter(|v| self.lost.contains_key(v)).count();
        let is_eligible = |v: &&Voter| self.hosts.iter().any(|h| h.id == v.id && h.role == AgentRole::Agent);
        let mut candidates = voters.0.iter().filter(is_eligible);
        lost * 2 >= voters.0.len() || candidates.all(|v| self.lost.contains_key(v))
    }
}

/// Whether a follower's registers match the leader's. The follower may also retain a new key from an earlier epoch's
/// uncommitted batch, which the next recovery deletes (R23).
fn has_same_registers(follower: &Leadership, leader: &Leadership) -> bool {
    let (follower_registers, leader_registers) = (&follower.durable().registers, &leader.durable().registers);
    // The clients write all of their keys again, so only those of a voter change can be left over.
    let is_leftover = |key: &str, version: WriteVersion| {
        [SWAP_KEY, PREVIOUS_VOTERS_KEY, DEPARTURES_KEY].contains(&key)
            && !leader_registers.contains_key(key)
            && version.epoch < leader.epoch()
    };
    follower_registers.iter().filter(|(key, (version, _))| !is_leftover(key, *version)).eq(leader_registers)
}
