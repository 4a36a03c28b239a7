//! Faults. They come at random moments and end by themselves.

use quorate_core::coordinator::{Coordinator, Request};

use super::scenario::{self, MS, SECOND};
use super::world::World;
use crate::leadership::clock::Real;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    /// SIGKILL. The guardian lives on.
    Kill,
    KillLeader,
    /// The machine is gone with its runs and what it had not synced.
    PowerLoss,
    /// One member is cut off, possibly for longer than a lease.
    Partition,
    /// Nothing of the leader arrives, for less than a lease. It may die meanwhile or soon after.
    Stall,
    /// The leader has UDP and no TCP. It may lose its power meanwhile.
    LoseTcp,
    /// SIGSTOP.
    StopLeader,
    SlowDisk,
    StepDown,
    /// SIGTERM for the leader.
    Terminate,
    /// The files of one agent gain or lose a task.
    Reload,
}

impl World {
    pub(super) fn inject_fault(&mut self) {
        if self.is_calm() || self.scenario.faults.is_empty() {
            return;
        }
        self.soon(2_500 * MS, Self::inject_fault);
        let fault = self.scenario.faults[self.rng.index(self.scenario.faults.len())];
        let any = self.rng.index(self.hosts.len());
        let leader = self.leader().map_or(any, |life| life.host);
        let length = self.rng.range(100 * MS, 3 * SECOND);
        self.trace(|| format!("fault {fault:?}; any n{}, leader n{}", any + 1, leader + 1));
        self.stats.count("faults");
        match (fault, self.life_of(leader)) {
            (Fault::Kill, _) => self.kill(any, false),
            (Fault::KillLeader, _) => self.kill(leader, false),
            (Fault::PowerLoss, _) => self.kill(any, true),
            (Fault::Partition, _) => self.cut(any, length, false),
            (Fault::Stall, _) => {
                self.cut(leader, length / 7, false);
                self.kill_within(leader, length / 4);
            }
            (Fault::LoseTcp, _) => {
                self.cut(leader, length, true);
                self.kill_within(leader, length);
            }
            (Fault::SlowDisk, _) => {
                self.hosts[any].disk.busy_until = self.hosts[any].disk.busy_until.max(self.now + length / 2);
            }
            (Fault::StopLeader, Some(life)) => {
                self.process(life).unwrap().stopped.get_or_insert_default();
                self.after(length, move |world| {
                    for input in world.process(life).and_then(|process| process.stopped.take()).unwrap_or_default() {
                        world.deliver(life, input);
                    }
                });
            }
            (Fault::StepDown, Some(life)) => self.send_request(life, Request::StepDown),
            // Without a majority the ends of runs could not be stored.
            (Fault::Terminate, Some(life)) if self.is_whole() => {
                self.later(life, 0, move |world| world.with_coordinator(life, Coordinator::stop));
            }
            (Fault::Reload, _) => {
                self.hosts[any].has_extra_task ^= true;
                self.reload(any);
            }
            _ => {}
        }
    }

    /// An agent reads its files again.
    pub(super) fn reload(&mut self, host: usize) {
        let files = scenario::files(&self.scenario, self.module, self.hosts[host].has_extra_task);
        if let Some(life) = self.life_of(host) {
            self.send_request(life, Request::Reload(files));
        }
    }

    /// Whether all agents run, and none is about to stop.
    pub(super) fn is_whole(&self) -> bool {
        self.hosts.iter().all(|host| host.process.as_ref().is_some_and(|it| !it.coordinator.tenure().is_stopping()))
    }

    fn kill_within(&mut self, host: usize, time: Real) {
        let with_machine = self.rng.percent(50);
        if self.rng.percent(60) {
            self.soon(time, move |world| world.kill(host, with_machine));
        }
    }

    pub(super) fn cut(&mut self, host: usize, length: Real, only_tcp: bool) {
        let others = (0..self.hosts.len()).filter(|other| *other != host);
        for link in others.flat_map(|other| [(host, other), (other, host)]) {
            if only_tcp { &mut self.tcp_cuts } else { &mut self.cuts }.insert(link);
            self.after(length, move |world| {
                let cuts = if only_tcp { &mut world.tcp_cuts } else { &mut world.cuts };
                cuts.remove(&link);
            });
        }
    }
}
