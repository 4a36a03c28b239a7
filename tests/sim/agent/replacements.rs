//! An operator who replaces machines, one at a time: an agent leaves, or loses its disk and is removed. Its successor
//! has the same ID and an empty disk.

use quorate_core::cluster::member::MemberState;
use quorate_core::coordinator::{ChangeError, ChangeResponse, Request};
use quorate_proto::Instance;

use super::scenario::{MS, SECOND};
use super::world::{ProcessId, World};

impl World {
    /// Whether every agent has the data and sees every agent's current instance in the voter set.
    pub(super) fn all_are_voters(&self) -> bool {
        self.hosts.iter().all(|host| {
            host.process.as_ref().is_some_and(|process| {
                let view = process.cluster.view();
                let is_voter = |host: &super::host::Host| {
                    view.voter_set.iter().any(|voter| voter.instance == host.disk.durable.instance)
                };
                let all_alive = view.members.iter().all(|member| member.state == MemberState::Alive);
                view.caught_up
                    && all_alive
                    && self.hosts.iter().all(is_voter)
                    && !process.coordinator.leadership().is_leaving()
            })
        })
    }

    pub(super) fn leave(&mut self, life: ProcessId) {
        let then = move |world: &mut Self, result: Result<ChangeResponse, ChangeError>| {
            if result.is_ok() {
                world.stats.count("agents that left");
                world.hosts[life.host].is_replaced = true;
            } else {
                // The agent cannot become the leader again until it restarts.
                world.kill(life.host, false);
            }
        };
        self.deliver_after(life, 0, move |world| world.request(life, Request::Leave, Box::new(then)));
    }

    /// Notifies the leader that a voter is leaving.
    pub(super) fn remove_voter(&mut self, life: ProcessId, leader: usize) {
        let (id, Some(leader)) = (self.hosts[life.host].id.clone(), self.life_of(leader)) else { return };
        self.send(life.host, leader, move |world| {
            world.with_cluster(leader, |cluster, now| {
                // A rejected request is retried.
                cluster.replace_voter(&id, now).ok();
            });
        });
    }

    pub(super) fn lose_disk(&mut self, host: usize) {
        self.kill(host, true);
        self.hosts[host].is_replaced = true;
        self.stats.count("disks lost");
        // The replacement usually becomes a voter first. A leader that never saw the lost voter would wait for minutes.
        let max_delay = if self.rng.percent(50) { SECOND } else { 20 * SECOND };
        self.hosts[host].down_until = self.now + self.rng.range(0, 4 * SECOND);
        let lost = self.hosts[host].disk.durable.instance;
        self.after_random(max_delay, move |world| world.force_leave(host, lost));
    }

    /// Retries until the lost voter is removed.
    pub(super) fn force_leave(&mut self, host: usize, lost: Instance) {
        if let Some(life) = self.leader() {
            if self.process(life).unwrap().cluster.view().voter_set.iter().all(|voter| voter.instance != lost) {
                return;
            }
            let then = |world: &mut Self, result: Result<ChangeResponse, ChangeError>| {
                world.stats.add("voters removed", result.is_ok().into());
            };
            let request = Request::ForceLeave { caller: self.caller(life), member: self.hosts[host].id.clone() };
            self.deliver_after(life, 0, move |world| world.request(life, request, Box::new(then)));
        }
        self.after(500 * MS, move |world| world.force_leave(host, lost));
    }
}
