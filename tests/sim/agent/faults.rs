//! Faults that occur at random times and clear automatically.

use jiff::SignedDuration;
use quorate_core::cluster::Cluster;
use quorate_core::cluster::DiskFault;
use quorate_core::coordinator::{Coordinator, Request};

use super::scenario::{MS, SECOND};
use super::world::{ProcessId, World};
use crate::leadership::clock::SimTime;

pub(super) const CLOCK_ERROR_MAX: SignedDuration = SignedDuration::from_secs(5);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    /// SIGKILL for an agent. The guardian survives.
    Kill,
    KillLeader,
    /// The machine goes down, losing its runs and unsynced writes.
    PowerLoss,
    /// A power loss that lasts several seconds.
    LoseMachine,
    /// The first agent restarts without the storage key, or with the key restored.
    LoseKey,
    /// One member is isolated, possibly for longer than a lease.
    Partition,
    CutLeader,
    /// No messages from the leader arrive, for less than a lease. The leader may die during or soon after the stall.
    Stall,
    /// The leader loses TCP but not UDP, and may also lose power.
    LoseTcp,
    /// SIGSTOP for the leader.
    StopLeader,
    SlowDisk,
    StepDown,
    /// SIGTERM for the leader.
    Terminate,
    /// A task is added to or removed from one agent's configuration files.
    Reload,
    /// One agent, often the leader, gets another edition of the configuration files.
    Edit,
    /// Consul is unreachable from all agents.
    LoseConsul,
    /// One pool site returns errors or stops responding.
    LoseSite,
    /// One site is lost, and the leader dies at about the same time.
    LoseSiteAndLeader,
    /// All agents die at once, with or without their machines.
    RestartAll,
    FullDisk,
    /// The Consul witness does not respond.
    LoseWitness,
    /// An agent leaves permanently, and its machine is replaced.
    Leave,
    LoseDisk,
    /// One machine's wall clock steps, with an error of up to [`CLOCK_ERROR_MAX`].
    SetClock,
}

impl World {
    pub(super) fn inject_fault(&mut self) {
        if self.is_calm() || self.scenario.faults.is_empty() {
            return;
        }
        if self.scenario.has_one_fault_at_a_time() {
            self.after(4 * SECOND, |world| world.after_random(SECOND, Self::inject_fault));
        } else {
            self.after_random(2_500 * MS, Self::inject_fault);
        }
        let fault = self.scenario.faults[self.rng.index(self.scenario.faults.len())];
        let any = self.rng.index(self.hosts.len());
        let leader = self.leader().map_or(any, |life| life.host);
        let duration = self.rng.range(100 * MS, 3 * SECOND);
        self.trace(|| format!("fault {fault:?}; any n{}, leader n{}", any + 1, leader + 1));
        self.stats.count("faults");
        match (fault, self.life_of(leader)) {
            (Fault::Kill, _) => self.kill(any, false),
            (Fault::KillLeader, _) => self.kill(leader, false),
            (Fault::PowerLoss, _) => self.kill(any, true),
            (Fault::LoseMachine, _) => {
                self.stats.count("machines lost");
                self.hosts[any].down_until = self.now + 3 * duration;
                self.kill(any, true);
            }
            (Fault::LoseKey, _) => {
                self.kill(0, false);
                self.hosts[0].lacks_key ^= true;
            }
            (Fault::Edit, _) => self.change_edition(if duration > SECOND { leader } else { any }),
            (Fault::LoseConsul, _) => {
                self.consul_down_until = self.consul_down_until.max(self.now + duration);
                self.notify_watches();
                self.after(duration, Self::notify_watches);
            }
            (Fault::LoseSite, _) => self.lose_site(),
            (Fault::LoseSiteAndLeader, _) => {
                self.lose_site();
                self.after_random(300 * MS, move |world| world.kill(leader, duration > 2 * SECOND));
            }
            (Fault::RestartAll, _) => self.restart_all(),
            (Fault::Partition, _) => self.isolate(any, duration, false),
            (Fault::CutLeader, _) => self.isolate(leader, duration, false),
            (Fault::Stall, _) => {
                self.isolate(leader, duration / 7, false);
                self.kill_within(leader, duration / 4);
            }
            (Fault::LoseTcp, _) => {
                self.isolate(leader, duration, true);
                self.kill_within(leader, duration);
            }
            (Fault::SlowDisk, _) => {
                self.hosts[any].disk.busy_until = self.hosts[any].disk.busy_until.max(self.now + duration / 2);
            }
            (Fault::StopLeader, Some(life)) => {
                self.process(life).unwrap().queued_while_stopped.get_or_insert_default();
                self.after(duration, move |world| {
                    for input in
                        world.process(life).and_then(|process| process.queued_while_stopped.take()).unwrap_or_default()
                    {
                        world.deliver(life, input);
                    }
                });
            }
            (Fault::StepDown, Some(life)) => self.send_request(life, Request::StepDown),
            // Without a quorum, run results could not be stored.
            (Fault::Terminate, Some(life)) if self.all_agents_running() => {
                self.deliver_after(life, 0, move |world| world.with_coordinator(life, Coordinator::stop));
            }
            (Fault::Reload, _) => {
                self.hosts[any].has_extra_task ^= true;
                self.reload(any);
            }
            (Fault::FullDisk, _) => self.fill_disk(any, duration),
            (Fault::LoseWitness, _) => self.witness.down_until = self.now + duration,
            (Fault::Leave, _) if self.all_are_voters() => self.leave(self.life_of(any).unwrap()),
            (Fault::LoseDisk, _) if self.all_are_voters() => self.lose_disk(any),
            (Fault::SetClock, _) => self.set_clock(if duration > SECOND { leader } else { any }),
            _ => {}
        }
    }

    pub(super) fn restart_all(&mut self) {
        self.stats.count("full restarts");
        let with_machines = self.rng.percent(50);
        for host in 0..self.hosts.len() {
            self.kill(host, with_machines);
        }
    }

    pub(super) fn fill_disk(&mut self, host: usize, duration: SimTime) {
        let Some(life) = self.life_of(host) else { return };
        self.hosts[host].disk.busy_until = self.hosts[host].disk.busy_until.max(self.now + duration);
        self.deliver_after(life, 0, move |world| {
            world.with_cluster(life, |it, now| it.handle_disk_fault(DiskFault::Full("it is full".to_owned()), now));
        });
        self.deliver_after(life, duration, move |world| world.free_disk(life));
    }

    /// Frees disk space. The agent is notified once the pending writes complete.
    fn free_disk(&mut self, life: ProcessId) {
        if self.hosts[life.host].disk.pending.is_empty() {
            self.with_cluster(life, Cluster::handle_disk_ok);
        } else {
            self.deliver_after(life, 5 * MS, move |world| world.free_disk(life));
        }
    }

    fn set_clock(&mut self, host: usize) {
        self.hosts[host].wall_error = CLOCK_ERROR_MAX * (i32::try_from(self.rng.index(2_001)).unwrap() - 1_000) / 1_000;
        self.stats.count("steps of clocks");
        if let Some(life) = self.life_of(host) {
            self.deliver_after(life, 0, move |world| world.with_cluster(life, Cluster::handle_clock_jump));
        }
    }

    /// Whether all agents are running and none is shutting down.
    pub(super) fn all_agents_running(&self) -> bool {
        self.hosts.iter().all(|host| host.process.as_ref().is_some_and(|it| !it.coordinator.leadership().is_stopping()))
    }

    fn kill_within(&mut self, host: usize, time: SimTime) {
        let with_machine = self.rng.percent(50);
        if self.rng.percent(60) {
            self.after_random(time, move |world| world.kill(host, with_machine));
        }
    }

    pub(super) fn isolate(&mut self, host: usize, duration: SimTime, only_tcp: bool) {
        let others = (0..self.hosts.len()).filter(|other| *other != host);
        for link in others.flat_map(|other| [(host, other), (other, host)]) {
            if only_tcp { &mut self.tcp_cuts } else { &mut self.cuts }.insert(link);
            self.after(duration, move |world| {
                let cuts = if only_tcp { &mut world.tcp_cuts } else { &mut world.cuts };
                cuts.remove(&link);
            });
        }
    }
}
