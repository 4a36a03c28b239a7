//! Injects faults at random times, according to the scenario's weights. Faults clear automatically.

use quorate_core::cluster::Cluster;
use quorate_proto::autopilot::Protocol;

use super::host::{GRACE, Input};
use super::registers;
use super::scenario::{Fault, SECOND};
use super::world::{SimEvent, World, address, typical_link};
use crate::leadership::clock::{CALM_DRIFT, ClockState, SimTime};
use crate::net::Link;

impl World {
    pub(super) fn next_fault(&mut self) {
        if self.stopped_faults || self.real() >= self.scenario.faults_end {
            return;
        }
        let next = self.rng.exponential(self.scenario.fault_interval);
        self.after(next, SimEvent::NextFault);
        let total: u32 = self.scenario.faults.iter().map(|(_, weight)| weight).sum();
        let mut drawn = u32::try_from(self.rng.range(0, u64::from(total))).unwrap_or(0);
        for (fault, weight) in self.scenario.faults {
            if drawn < *weight {
                self.trace(|| format!("fault {fault:?}"));
                if self.inject_fault(*fault) {
                    self.stats.count(fault.name());
                }
                return;
            }
            drawn -= weight;
        }
    }

    /// Returns a random duration scaled to the scenario's timing.
    fn random_duration(&mut self) -> SimTime {
        let grant = self.scenario.grant();
        let mean = [grant / 6, grant, grant * 3][self.rng.index(3)];
        self.rng.exponential(mean).min(grant * 8)
    }

    /// Causes a fault. Returns whether it had any effect.
    fn inject_fault(&mut self, fault: Fault) -> bool {
        let random_host = self.rng.index(self.hosts.len());
        let real = self.real();
        let leader = (0..self.hosts.len()).find(|h| self.hosts[*h].live_lease(real).is_some()).unwrap_or(random_host);
        match fault {
            Fault::Kill => self.kill_for_a_while(random_host),
            Fault::KillLeader => self.kill_for_a_while(leader),
            Fault::MassRestart => (0..self.hosts.len()).filter(|h| self.kill_for_a_while(*h)).count() > 0,
            Fault::PowerLoss => self.power_off_for_a_while(random_host),
            Fault::ColdStart => (0..self.hosts.len()).filter(|h| self.power_off_for_a_while(*h)).count() > 0,
            Fault::LoseDisk => self.lose_disk(random_host),
            Fault::Partition => {
                let sides: Vec<bool> = self.hosts.iter().map(|_| self.rng.percent(50)).collect();
                self.cut_where(|from, to| sides[from] != sides[to])
            }
            Fault::IsolateLeader => {
                let (inward, outward) = [(true, true), (true, false), (false, true)][self.rng.index(3)];
                self.cut_where(|from, to| (from == leader && outward) || (to == leader && inward))
            }
            Fault::OneWay => {
                let other = (random_host + 1 + self.rng.index(self.hosts.len() - 1)) % self.hosts.len();
                self.cut_where(|from, to| (from, to) == (random_host, other))
            }
            Fault::RandomCuts => {
                let size = self.hosts.len();
                let cut: Vec<bool> = (0..size * size).map(|_| self.rng.percent(35)).collect();
                self.cut_where(|from, to| cut[from * size + to])
            }
            Fault::BlockTcp => {
                let inward = self.rng.percent(50);
                self.block_for_a_while(Protocol::Tcp, |from, to| random_host == if inward { to } else { from })
            }
            Fault::BlockUdp => {
                let endpoints =
                    [random_host, (random_host + 1 + self.rng.index(self.hosts.len() - 1)) % self.hosts.len()];
                self.block_for_a_while(Protocol::Udp, |from, to| endpoints.contains(&from) && endpoints.contains(&to))
            }
            Fault::Storm => {
                let rtt = self.scenario.profile.timing().gossip.probe_rtt;
                let link = Link { loss: 0.2, delay: rtt / 10, jitter: rtt * 6, duplicate: 0.15 };
                self.net.set_link(link);
                self.corrupt = 5;
                let length = self.random_duration();
                self.after(length, SimEvent::EndStorm);
                true
            }
            Fault::Stop => self.pause(random_host, ClockState::Running),
            Fault::StopLeader => self.pause(leader, ClockState::Running),
            Fault::Freeze => self.pause(leader, ClockState::Frozen),
            Fault::Suspend => self.pause(leader, ClockState::Suspended),
            Fault::SlowDisk => {
                let until = real + self.random_duration();
                let disk = &mut self.hosts[random_host].disk;
                disk.busy_until = disk.busy_until.max(until);
                true
            }
            Fault::ClockRate => {
                let rate = self.random_clock_rate();
                self.hosts[random_host].clock.set_rate(rate, real);
                self.reschedule_wake(random_host);
                true
            }
            Fault::WallJump => self.jump_wall_clock(random_host),
            Fault::StepDown => {
                let up = self.hosts[leader].is_up();
                self.input_if_up(leader, |cluster, now| cluster.step_down("asked", false, now));
                up
            }
            Fault::Leave => {
                let up = self.hosts[random_host].is_up();
                if up {
                    self.begin_stop(random_host);
                    self.schedule_kill(random_host);
                }
                up
            }
            Fault::RemoveVoter => self.remove_voter(random_host, leader),
        }
    }

    fn input_if_up(&mut self, host: usize, call: impl FnOnce(&mut Cluster, quorate_core::cluster::Now)) {
        if self.hosts[host].is_up() {
            self.with_cluster(host, call);
        }
    }

    /// Kills a process later if it has not exited by then.
    fn schedule_kill(&mut self, host: usize) {
        let Some(life) = self.hosts[host].process.as_ref().map(|p| p.life) else { return };
        let kill_delay = 4 * SECOND + self.random_duration();
        let restart_delay = self.random_duration();
        self.after(kill_delay, SimEvent::Exited { host, life, restart_delay });
    }

    fn kill_for_a_while(&mut self, host: usize) -> bool {
        if self.hosts[host].machine_paused || !self.kill(host) {
            return false;
        }
        let restart_delay = self.random_duration();
        self.after(restart_delay, SimEvent::Start { host });
        true
    }

    fn power_off_for_a_while(&mut self, host: usize) -> bool {
        if !self.power_off(host) {
            return false;
        }
        let restart_delay = self.random_duration();
        self.after(restart_delay, SimEvent::Start { host });
        true
    }

    /// Loses a disk only if a majority of every voter set in use keeps its disks.
    fn lose_disk(&mut self, host: usize) -> bool {
        let instance = self.hosts[host].disk.durable.instance;
        let tolerable = self.hosts.iter().all(|h| {
            let stored = h.process.as_ref().map_or(&h.disk.durable, |p| p.cluster.durable());
            let Some((_, voters)) = registers::voters(stored) else { return false };
            let lost_voters = voters.0.iter().filter(|v| self.lost.contains_key(v) || v.instance == instance);
            lost_voters.count() <= (voters.0.len() - 1) / 2
        });
        if !tolerable || !self.power_off_for_a_while(host) {
            return false;
        }
        self.replace_disk(host);
        true
    }

    /// Gives a powered-off machine an empty disk.
    pub(super) fn replace_disk(&mut self, host: usize) {
        let durable = &self.hosts[host].disk.durable;
        let version = registers::voters(durable).map_or(quorate_proto::WriteVersion::default(), |(version, _)| version);
        let voter = quorate_proto::message::Voter { id: durable.id.clone(), instance: durable.instance };
        self.lost.insert(voter, version);
        self.hosts[host].disk = self.new_disk(host);
        self.hosts[host].generation = quorate_proto::Generation(0);
    }

    fn cut_where(&mut self, cut: impl Fn(usize, usize) -> bool) -> bool {
        let mut any_cut = false;
        for from in 0..self.hosts.len() {
            for to in (0..self.hosts.len()).filter(|to| *to != from) {
                if cut(from, to) {
                    any_cut = true;
                    self.cuts.insert((from, to));
                    self.net.cut(address(from), address(to));
                }
            }
        }
        let length = self.random_duration();
        self.after(length, SimEvent::HealLinks);
        any_cut
    }

    /// Drops one protocol in these directions.
    pub(super) fn block(&mut self, protocol: Protocol, drops: impl Fn(usize, usize) -> bool) {
        let hosts = 0..self.hosts.len();
        let paths = hosts.clone().flat_map(|from| hosts.clone().map(move |to| (from, to, protocol)));
        self.blocked.extend(paths.filter(|(from, to, _)| from != to && drops(*from, *to)));
    }

    /// Blocks a protocol temporarily, sometimes for long enough that the probes report it.
    fn block_for_a_while(&mut self, protocol: Protocol, drops: impl Fn(usize, usize) -> bool) -> bool {
        self.block(protocol, drops);
        let length = self.rng.range(SECOND, 18 * SECOND);
        self.after(length, SimEvent::Unblock);
        true
    }

    fn pause(&mut self, host: usize, flow: ClockState) -> bool {
        if self.hosts[host].paused || self.hosts[host].process.is_none() {
            return false;
        }
        let length = self.random_duration();
        self.pause_for(host, flow, length);
        true
    }

    pub(super) fn pause_for(&mut self, host: usize, flow: ClockState, length: SimTime) {
        self.trace(|| format!("n{} stands still for {length} us ({flow:?})", host + 1));
        let (pause, real, grant) = (self.next_pause(), self.real(), self.scenario.grant());
        let machine = &mut self.hosts[host];
        machine.paused = true;
        machine.pause = pause;
        if flow != ClockState::Running {
            machine.machine_paused = true;
            machine.clock.set_state(flow, real);
            machine.runs_excused_until = real + length + grant + GRACE + SECOND;
        }
        if flow == ClockState::Frozen {
            machine.excused_until = real + length + 2 * grant;
        }
        self.after(length, SimEvent::Resume { host, pause });
    }

    pub(super) fn resume(&mut self, host: usize, pause: u32) {
        let real = self.real();
        if !self.hosts[host].paused || self.hosts[host].pause != pause {
            return;
        }
        self.trace(|| format!("n{} goes on", host + 1));
        let machine = &mut self.hosts[host];
        let was_machine_paused = machine.machine_paused;
        (machine.paused, machine.machine_paused) = (false, false);
        machine.clock.set_state(ClockState::Running, real);
        // The driver may detect that the wall clock advanced while the machine was frozen.
        if was_machine_paused && self.rng.percent(50) {
            self.with_cluster(host, Cluster::handle_clock_jump);
        }
        if self.rng.percent(50) {
            self.with_cluster(host, Cluster::handle_timeout);
        }
        loop {
            let Some(process) = &mut self.hosts[host].process else { return };
            let Some(input) = process.queued_inputs.pop_front() else { break };
            process.queued_datagrams -= usize::from(matches!(input, Input::Datagram(..)));
            self.handle_input(host, input);
        }
        self.reschedule_wake(host);
        self.with_cluster(host, Cluster::handle_timeout);
    }

    /// Reschedules a host's wakeup after its clock changes.
    pub(super) fn reschedule_wake(&mut self, host: usize) {
        if let Some(process) = &mut self.hosts[host].process {
            process.wake_at = None;
        }
        if self.hosts[host].is_up() {
            self.schedule_wake(host);
        }
    }

    fn jump_wall_clock(&mut self, host: usize) -> bool {
        let offset_ms = i64::try_from(self.rng.range(0, 7_200_000)).unwrap() - 3_600_000;
        self.hosts[host].wall_offset += offset_ms;
        let up = self.hosts[host].is_up();
        // Only a forward jump looks like a frozen machine.
        if up && offset_ms > 500 {
            self.with_cluster(host, Cluster::handle_clock_jump);
        }
        up
    }

    fn remove_voter(&mut self, host: usize, leader: usize) -> bool {
        if host == leader || !self.hosts[leader].is_up() {
            return false;
        }
        let id = self.hosts[host].id.clone();
        let voters = self.hosts[leader].process.as_ref().map_or(0, |p| p.cluster.view().voters);
        let mut accepted = false;
        if voters > 2 {
            self.with_cluster(leader, |cluster, now| accepted = cluster.remove_voter(&id, now).is_ok());
        }
        if accepted && self.hosts[host].is_up() {
            self.begin_stop(host);
            self.schedule_kill(host);
        }
        accepted
    }

    pub(super) fn end_faults(&mut self) {
        self.stopped_faults = true;
        self.cuts.clear();
        self.blocked.clear();
        self.net.heal();
        self.corrupt = 0;
        let link = typical_link(&self.scenario);
        self.net.set_link(Link { loss: 0.0, ..link });
        for host in 0..self.hosts.len() {
            // An agent whose clock seems wrong does not become the leader, so the clocks must now be nearly accurate.
            let rate = 1.0 + CALM_DRIFT * self.rng.signed_unit();
            let real = self.real();
            self.hosts[host].clock.set_rate(rate, real);
            self.reschedule_wake(host);
            let pause = self.hosts[host].pause;
            if self.hosts[host].paused {
                self.resume(host, pause);
            }
            if self.hosts[host].process.is_none() {
                self.start(host);
            }
        }
    }
}
