//! Views across all hosts: whose window is open, and what each agent learns about the others.

use std::time::Duration;

use quorate_proto::Epoch;

use super::{SimEvent, World};
use crate::leadership::facts::{Fact, ProcessId};
use crate::leadership::node::Host;
use crate::leadership::oracle;

impl World {
    pub(crate) fn is_exempt(&self, host: usize) -> bool {
        self.scenario.allow_window_overlap || self.hosts[host].excused_until > self.real
    }

    /// Returns the current holders of a valid lease, other than `except`.
    pub(super) fn open_windows(&self, except: usize) -> Vec<(Epoch, ProcessId)> {
        let mut open = Vec::new();
        for (i, host) in self.hosts.iter().enumerate() {
            let Some(lease) = host.running.as_ref().and_then(|r| r.lease) else { continue };
            if i != except && lease.is_live(Duration::ZERO, host.now(self.real)) && !self.is_exempt(i) {
                open.extend(host.process_id(i).map(|who| (lease.epoch(), who)));
            }
        }
        open
    }

    pub(super) fn check_windows(&mut self) {
        if self.hosts.iter().filter(|host| host.running.as_ref().is_some_and(|r| r.lease.is_some())).count() < 2 {
            return;
        }
        let live = |(_, h): &(usize, &Host)| {
            let lease = h.running.as_ref().and_then(|r| r.lease);
            lease.is_some_and(|lease| lease.is_live(Duration::ZERO, h.now(self.real)))
        };
        let holders = self.hosts.iter().enumerate().filter(live).count();
        if holders < 2 {
            return;
        }
        self.stats.count("moments of overlap");
        let open = self.open_windows(usize::MAX);
        self.check_fact(&Fact::Windows { open: &open });
    }

    pub(super) fn update_views(&mut self) {
        self.after(oracle::PERIOD, SimEvent::UpdateViews);
        for observer in 0..self.hosts.len() {
            if !self.hosts[observer].is_up() {
                continue;
            }
            for other in 0..self.hosts.len() {
                if other == observer {
                    continue;
                }
                let reachable = self.hosts[other].is_up()
                    && !self.network.is_cut(observer, other)
                    && !self.network.is_cut(other, observer);
                let mut contact = self.hosts[observer].contacts[other];
                let local = || self.hosts[observer].now(self.real).mono;
                oracle::update_contact(&mut contact, &self.hosts[other], reachable, self.real, local);
                self.hosts[observer].contacts[other] = contact;
            }
            let Some(running) = &self.hosts[observer].running else { continue };
            let peers =
                oracle::next_view(observer, &self.hosts, self.view_accuracy, &running.peers, self.real, &mut self.rng);
            let Some(peers) = peers else { continue };
            if let Some(running) = &mut self.hosts[observer].running {
                running.peers.clone_from(&peers);
            }
            self.with_machine(observer, |machine, now| machine.handle_members(peers, now));
        }
    }

    /// Checks that this host has all the committed data that a leader must now have.
    pub(crate) fn check_committed_data(&self, host: usize) -> Result<(), String> {
        let Some(running) = &self.hosts[host].running else { return Err("nobody is there".to_owned()) };
        let machine = &running.machine;
        let next_epoch = machine.epoch().next();
        self.checkers.data().check_required_data(next_epoch, &machine.durable().registers).map_err(|(_, text)| text)
    }
}
