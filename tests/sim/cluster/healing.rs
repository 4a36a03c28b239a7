//! Checks that within a bounded time after the faults there is exactly one leader, all agents agree, and no
//! acknowledged write is lost.

use std::time::Duration;

use quorate_core::cluster::leadership::registers::SWAP_KEY;
use quorate_core::cluster::settings::LeadershipMode;
use quorate_proto::identity::AgentRole;

use super::registers;
use super::scenario::{MS, SECOND};
use super::world::World;
use crate::leadership::clock::SimTime;
use crate::leadership::facts::Violation;

/// The polling interval, and how long the cluster must stay continuously healthy.
const STEP: SimTime = 250 * MS;
const STABLE_PERIOD: SimTime = 500 * MS;
/// The settle time doubles with every failure, up to this limit (docs/internals/protocol.md, "Timing").
const SETTLE_MAX: SimTime = 300 * SECOND;

impl World {
    /// Runs until the cluster is healthy, and returns the elapsed time.
    pub(super) fn run_until_healed(&mut self, within: SimTime, expect_lowest_id: bool) -> Result<SimTime, Violation> {
        let started_at = self.real();
        let end = started_at + within + if expect_lowest_id { SETTLE_MAX + SETTLE_MAX / 50 } else { 0 };
        let mut healthy_since = None;
        let mut problem = String::new();
        while self.real() < end {
            self.run_until(self.real() + STEP)?;
            match self.find_problem(expect_lowest_id) {
                None => {
                    let since = *healthy_since.get_or_insert(self.real());
                    if self.real() >= since + STABLE_PERIOD {
                        return Ok(since - started_at);
                    }
                }
                Some(text) => {
                    healthy_since = None;
                    problem = text;
                }
            }
        }
        Err(Violation { invariant: "healing", text: problem, at: self.real() })
    }

    pub(super) fn only_leader(&self) -> Option<usize> {
        let real = self.real();
        let open: Vec<usize> = (0..self.hosts.len()).filter(|h| self.hosts[*h].live_lease(real).is_some()).collect();
        if let [leader] = open[..] { Some(leader) } else { None }
    }

    fn find_problem(&self, expect_lowest_id: bool) -> Option<String> {
        if let Some(down) = self.hosts.iter().position(|h| !h.is_up()) {
            return Some(format!("n{} is not up", down + 1));
        }
        let Some(leader) = self.only_leader() else { return Some(format!("not one leader; {}", self.reasons())) };
        let id = &self.hosts[leader].id;
        for host in &self.hosts {
            let Some(process) = &host.process else { continue };
            let view = process.cluster.view();
            if view.leader.as_ref() != Some(id) {
                return Some(format!("{} believes that {:?} leads, not {id}", host.id, view.leader));
            }
            if expect_lowest_id && (view.readiness_obstacle.is_some() || !view.replication_faults.is_empty()) {
                return Some(format!(
                    "{} is not ready: {:?} {:?}",
                    host.id, view.readiness_obstacle, view.replication_faults
                ));
            }
            let alive =
                view.members.iter().filter(|m| m.state == quorate_core::cluster::member::MemberState::Alive).count();
            if alive != self.hosts.len() {
                return Some(format!("{} sees {alive} of {} alive", host.id, self.hosts.len()));
            }
        }
        if self.scenario.mode == LeadershipMode::Alive {
            return (leader != 0 && expect_lowest_id).then(|| format!("{id} leads, n1 is the lowest alive"));
        }
        let process = self.hosts[leader].process.as_ref()?;
        let stored = process.cluster.durable();
        let (_, voters) = registers::voters(stored)?;
        let has_disk = |v: &quorate_proto::message::Voter| {
            self.hosts.iter().any(|h| h.id == v.id && h.disk.durable.instance == v.instance)
        };
        if let Some(gone) = voters.0.iter().find(|v| !has_disk(v)) {
            return Some(format!("{} {} is a voter, but its disk is lost", gone.id, gone.instance));
        }
        let agents = (0..self.hosts.len()).filter(|host| self.scenario.role(*host) == AgentRole::Agent).count();
        let size = self.hosts.len().min(5).min(2 * agents - 1);
        let odd = if size.is_multiple_of(2) { size - 1 } else { size };
        if voters.0.len() < odd {
            return Some(format!("{} voters of {odd} that could be", voters.0.len()));
        }
        if expect_lowest_id && self.hosts.iter().map(|h| &h.id).filter(|id| self.can_lead(id)).min() != Some(id) {
            return Some(format!("{id} leads, a lower agent does not"));
        }
        if expect_lowest_id && stored.registers.get(SWAP_KEY).is_some_and(|(_, value)| value.is_some()) {
            return Some(format!("a swap is half done: {voters:?}"));
        }
        let above = process.window?.epoch().next();
        self.checkers.data().check_required_data(above, &stored.registers).err().map(|(_, text)| text)
    }

    fn reasons(&self) -> String {
        let real = self.real();
        let describe = |h: &super::host::Host| {
            let reason = h.process.as_ref().map_or("not running".to_owned(), |p| p.cluster.view().reason.to_string());
            let left = h.live_lease(real).map_or(Duration::ZERO, |lease| lease.remaining(h.now(real)));
            format!("{}: {reason} ({left:?})", h.id)
        };
        self.hosts.iter().map(describe).collect::<Vec<_>>().join("; ")
    }

    /// Whether too many disks of the latest voter set are lost, so that the cluster cannot recover.
    pub(super) fn is_stuck_by_lost_disks(&self) -> bool {
        let stored = self.hosts.iter().map(|h| h.process.as_ref().map_or(&h.disk.durable, |p| p.cluster.durable()));
        let Some((_, voters)) = stored.filter_map(registers::voters).max_by_key(|(version, _)| *version) else {
            return !self.lost.is_empty();
        };
        let mut candidates = voters.0.iter().filter(|v| self.can_lead(&v.id));
        voters.0.iter().filter(|v| self.lost.contains_key(v)).count() * 2 >= voters.0.len()
            || candidates.all(|v| self.lost.contains_key(v))
    }

    /// Whether the member is a regular agent rather than a witness.
    fn can_lead(&self, id: &quorate_proto::MemberId) -> bool {
        self.hosts.iter().enumerate().any(|(n, h)| h.id == *id && self.scenario.role(n) == AgentRole::Agent)
    }
}
