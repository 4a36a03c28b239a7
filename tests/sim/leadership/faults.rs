//! Injects faults at random times, according to the scenario's weights. Faults clear automatically.

use quorate_proto::message::{VOTERS_KEY, Value, decode_voters};

use super::clock::{ClockState, SimTime};
use super::network::LinkQuality;
use super::scenario::{Fault, MS, SECOND, ViewAccuracy};
use super::world::{SimEvent, TransientFault, World};

impl World {
    pub(crate) fn next_fault(&mut self) {
        if self.stopped_faults || self.real >= self.scenario.faults_end {
            return;
        }
        let next = self.rng.exponential(self.scenario.fault_interval);
        self.after(next, SimEvent::NextFault);
        let total: u32 = self.scenario.faults.iter().map(|(_, weight)| weight).sum();
        let mut drawn = u32::try_from(self.rng.range(0, u64::from(total))).unwrap_or(0);
        for (fault, weight) in self.scenario.faults {
            if drawn < *weight {
                self.inject(*fault);
                return;
            }
            drawn -= weight;
        }
    }

    /// Returns the first host with an active leader.
    pub(crate) fn leading_host(&self) -> Option<usize> {
        let leads = |h: &super::node::Host| {
            h.running
                .as_ref()
                .and_then(|r| r.lease)
                .is_some_and(|l| l.is_live(std::time::Duration::ZERO, h.now(self.real)))
        };
        self.hosts.iter().position(leads)
    }

    fn downtime(&mut self) -> SimTime {
        let mean = [100 * MS, 900 * MS, 3 * SECOND, 10 * SECOND][self.rng.index(4)];
        self.rng.exponential(mean).min(20 * SECOND)
    }

    pub(crate) fn inject(&mut self, fault: Fault) {
        self.trace(|| format!("fault {fault:?}"));
        if self.inject_fault(fault) {
            self.stats.count(fault.name());
        }
    }

    /// Causes a fault. Returns whether it had any effect.
    fn inject_fault(&mut self, fault: Fault) -> bool {
        let random_host = self.rng.index(self.hosts.len());
        let leader = self.leading_host().unwrap_or(random_host);
        match fault {
            Fault::Crash => self.crash_and_restart(random_host),
            Fault::CrashLeader => self.crash_and_restart(leader),
            Fault::RestartFollowers => self.restart_followers(),
            Fault::CrashLeaderWithRelease => self.crash_with_release(leader),
            Fault::PowerLoss => {
                for host in 0..self.hosts.len() {
                    self.crash_and_restart(host);
                }
                true
            }
            Fault::LoseDisk => self.crash_and_lose_disk(random_host),
            Fault::Partition => self.partition(),
            Fault::IsolateLeader => self.isolate(leader),
            Fault::OneWay => {
                let other = (random_host + 1 + self.rng.index(self.hosts.len() - 1)) % self.hosts.len();
                self.network.set_cut(random_host, other, true);
                self.schedule_link_heal()
            }
            Fault::RandomCuts => {
                for from in 0..self.hosts.len() {
                    for to in 0..self.hosts.len() {
                        if from != to && self.rng.percent(35) {
                            self.network.set_cut(from, to, true);
                        }
                    }
                }
                self.schedule_link_heal()
            }
            Fault::Storm => {
                self.network.link_quality = LinkQuality::STORM;
                let duration = self.rng.exponential(3 * SECOND);
                self.after(duration, SimEvent::Heal { what: TransientFault::LinkQuality });
                true
            }
            Fault::Pause => self.pause_temporarily(random_host, ClockState::Running),
            Fault::PauseLeader => self.pause_temporarily(leader, ClockState::Running),
            Fault::FreezeLeader => self.pause_temporarily(leader, ClockState::Frozen),
            Fault::Suspend => self.pause_temporarily(leader, ClockState::Suspended),
            Fault::SlowDisk => {
                let until = self.real + self.rng.exponential(1_500 * MS);
                let disk = &mut self.hosts[random_host].disk;
                disk.busy_until = disk.busy_until.max(until);
                true
            }
            Fault::FullDisk => {
                let host = if self.rng.percent(40) { leader } else { random_host };
                let duration = self.rng.exponential(4 * SECOND);
                let filled = !std::mem::replace(&mut self.hosts[host].disk.full, true);
                self.after(duration, SimEvent::SpaceFreed { host });
                filled
            }
            Fault::ClockRate => self.drift(random_host),
            Fault::StepDown => {
                let up = self.hosts[leader].is_up();
                if up {
                    self.with_machine(leader, |machine, now| machine.step_down("asked", false, now));
                }
                up
            }
            Fault::Leave => self.leave(random_host),
            Fault::RemoveVoter => self.remove_voter(random_host),
            Fault::CrashInRemoval => {
                let removal_accepted = self.remove_voter(random_host);
                if let Some(life) = self.hosts[leader].running.as_ref().filter(|_| removal_accepted).map(|r| r.life) {
                    let (exit_delay, restart_delay) = (self.rng.range(0, 20 * MS), self.downtime());
                    self.after(exit_delay, SimEvent::Stop { host: leader, life, restart_delay });
                }
                removal_accepted
            }
            Fault::CompetingClaims => {
                self.view_accuracy = ViewAccuracy::Alone;
                let duration = self.rng.exponential(500 * MS);
                self.after(duration, SimEvent::Heal { what: TransientFault::ViewAccuracy });
                self.crash_and_restart(leader)
            }
            Fault::InaccurateViews => {
                self.view_accuracy = [ViewAccuracy::Erratic, ViewAccuracy::Lying][self.rng.index(2)];
                let duration = self.rng.exponential(4 * SECOND);
                self.after(duration, SimEvent::Heal { what: TransientFault::ViewAccuracy });
                true
            }
        }
    }

    fn drift(&mut self, host: usize) -> bool {
        let (rate, real) = (self.random_clock_rate(), self.real);
        self.hosts[host].clock.set_rate(rate, real);
        // The host now reaches its next deadline at a different time.
        if let Some(running) = &mut self.hosts[host].running {
            running.wake_at = None;
        }
        if self.hosts[host].is_up() {
            self.with_machine(host, |_, _| {});
        }
        true
    }

    fn crash_and_restart(&mut self, host: usize) -> bool {
        let crashed = self.crash(host);
        if crashed {
            let restart_delay = self.downtime();
            self.after(restart_delay, SimEvent::Start { host });
        }
        crashed
    }

    fn crash_with_release(&mut self, host: usize) -> bool {
        let notification = self.hosts[host].running.as_ref().and_then(|r| r.machine.death_notification());
        if !self.crash_and_restart(host) {
            return false;
        }
        let Some(notification) = notification else { return false };
        // While runs are still exiting, the guardian sends only the first message. Nothing here waits for the second.
        let message = if self.rng.percent(50) { notification.lease_ended } else { notification.release };
        for to in notification.recipients {
            self.post(host, to, message.clone());
        }
        true
    }

    /// Loses a disk only if a majority of every voter set in use keeps its disks.
    fn crash_and_lose_disk(&mut self, host: usize) -> bool {
        let is_bootstrapping = self.hosts.iter().all(|h| h.disk.durable.cluster.is_none());
        let instance = self.hosts[host].disk.durable.instance;
        let tolerable = if is_bootstrapping || self.scenario.faults_start == 0 {
            // Only one disk may be lost during bootstrap (docs/internals/protocol.md, "Bootstrap").
            self.lost.is_empty()
        } else {
            self.hosts.iter().all(|h| {
                let set = h.running.as_ref().map_or(&h.disk.durable, |r| r.machine.durable());
                let Some((_, Some(Value::Inline(value)))) = set.registers.get(VOTERS_KEY) else { return true };
                let Ok((voters, _)) = decode_voters(value) else { return true };
                let lost_voters = voters.0.iter().filter(|v| self.lost.contains_key(v) || v.instance == instance);
                lost_voters.count() <= (voters.0.len() - 1) / 2
            })
        };
        if !tolerable || !self.crash_and_restart(host) {
            return false;
        }
        self.lose_disk(host);
        true
    }

    fn partition(&mut self) -> bool {
        let sides: Vec<bool> = self.hosts.iter().map(|_| self.rng.percent(50)).collect();
        for (from, one) in sides.iter().enumerate() {
            for (to, other) in sides.iter().enumerate() {
                if one != other {
                    self.network.set_cut(from, to, true);
                }
            }
        }
        self.schedule_link_heal()
    }

    fn isolate(&mut self, host: usize) -> bool {
        let (inward, outward) = [(true, true), (true, false), (false, true)][self.rng.index(3)];
        for other in (0..self.hosts.len()).filter(|o| *o != host) {
            self.network.set_cut(other, host, inward);
            self.network.set_cut(host, other, outward);
        }
        self.schedule_link_heal()
    }

    fn restart_followers(&mut self) -> bool {
        let Some(leader) = self.leading_host() else { return false };
        for other in (0..self.hosts.len()).filter(|o| *o != leader) {
            self.network.set_cut(other, leader, true);
            self.network.set_cut(leader, other, true);
            if self.crash(other) {
                let restart_delay = self.rng.range(10 * MS, 300 * MS);
                self.after(restart_delay, SimEvent::Start { host: other });
            }
        }
        self.schedule_link_heal()
    }

    fn schedule_link_heal(&mut self) -> bool {
        let duration = self.rng.exponential(3 * SECOND);
        self.after(duration, SimEvent::Heal { what: TransientFault::Links });
        true
    }

    fn pause_temporarily(&mut self, host: usize, clock_state: ClockState) -> bool {
        let mean = [300 * MS, SECOND, 3 * SECOND][self.rng.index(3)];
        let duration = self.rng.exponential(mean);
        self.pause(host, clock_state, duration)
    }

    fn leave(&mut self, host: usize) -> bool {
        if !self.hosts[host].is_up() {
            return false;
        }
        self.with_machine(host, |machine, now| machine.step_down("leaving", true, now));
        // The process exits shortly afterward, regardless of its progress, and is restarted.
        let exit_delay = self.rng.exponential(800 * MS);
        let Some(life) = self.hosts[host].running.as_ref().map(|r| r.life) else { return true };
        let restart_delay = self.downtime();
        self.after(exit_delay, SimEvent::Stop { host, life, restart_delay });
        true
    }

    fn remove_voter(&mut self, host: usize) -> bool {
        let Some(leader) = self.leading_host().filter(|l| *l != host && self.hosts[*l].is_up()) else { return false };
        // Keeps two voters, so that the rest of the run is still useful.
        let voters = self.hosts[leader].running.as_ref().map_or(0, |r| r.machine.voters().len());
        let id = self.hosts[host].id.clone();
        let mut accepted = false;
        if voters > 2 {
            self.with_machine(leader, |machine, now| accepted = machine.remove_voter(&id, now).is_ok());
        }
        // The removed member stops, and may come back later.
        let life = self.hosts[host].running.as_ref().map(|r| r.life);
        if let (true, Some(life)) = (accepted, life) {
            let exit_delay = self.rng.exponential(SECOND);
            let restart_delay = self.downtime();
            self.after(exit_delay, SimEvent::Stop { host, life, restart_delay });
        }
        accepted
    }

    pub(crate) fn heal(&mut self, what: TransientFault) {
        match what {
            TransientFault::Links => self.network.heal(),
            TransientFault::LinkQuality => self.network.link_quality = LinkQuality::USUAL,
            TransientFault::ViewAccuracy => self.view_accuracy = self.scenario.view_accuracy,
        }
        self.trace(|| format!("healed: {what:?}"));
    }
}
