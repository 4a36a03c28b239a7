//! Carries the messages and disk writes of processes, and reports them to the checkers.

use std::net::SocketAddr;

use quorate_core::cluster::durable::Change;
use quorate_core::cluster::output::Ticket;
use quorate_proto::message::{Body, Message, Put, VOTERS_KEY, Value, Voter, decode_voters};
use quorate_proto::{Epoch, WriteVersion};

use super::{SimEvent, World, host_of};
use crate::leadership::facts::{Fact, ProcessId};
use crate::leadership::hostile;
use crate::leadership::node::Input;

impl World {
    pub(super) fn send(&mut self, host: usize, who: ProcessId, to: SocketAddr, message: Message) {
        self.trace(|| format!("n{} -> {to}: {:?}", host + 1, message.body));
        match &message.body {
            Body::Write { epoch, seq, entries } => {
                let stamp = WriteVersion { epoch: *epoch, seq: *seq };
                for Put { key, value } in entries {
                    self.check_fact(&Fact::RegisterWritten { key, stamp, value: value.as_ref() });
                    if key == VOTERS_KEY && self.sent_voters.insert(stamp) {
                        self.record_voter_set(stamp, value.as_ref().and_then(Value::inline).unwrap_or_default());
                    }
                }
                self.record_leader_action(host, who, *epoch);
            }
            Body::RelayedWrite { epoch, seq, entries, .. } => {
                self.stats.count("relayed writes");
                for Put { key, value } in entries {
                    self.check_fact(&Fact::RegisterWritten {
                        key,
                        stamp: WriteVersion { epoch: *epoch, seq: *seq },
                        value: value.as_ref(),
                    });
                }
            }
            Body::Conflict { .. } => self.stats.count("conflicts told"),
            Body::OldCopy { .. } => self.stats.count("old copies told"),
            Body::Renew { epoch, .. } => self.record_leader_action(host, who, *epoch),
            Body::Grant { epoch, .. } | Body::Ack { epoch, .. } => {
                self.check_fact(&Fact::VoterResponded { disk: who.disk, epoch: *epoch });
            }
            _ => {}
        }
        self.network.sent += 1;
        self.post(host, to, message);
    }

    pub(crate) fn post(&mut self, host: usize, to: SocketAddr, message: Message) {
        let Some(target) = host_of(to).filter(|t| *t < self.hosts.len()) else { return };
        let is_data = matches!(message.body, Body::Write { .. } | Body::Values { .. });
        let [from_first, to_first] = self.scenario.blocked_tcp;
        if is_data && (from_first && host == 0 || to_first && target == 0) {
            return;
        }
        let loss = match &message.body {
            Body::Write { .. } | Body::RelayedWrite { .. } => self.scenario.write_loss,
            Body::Values { .. } => self.scenario.values_loss,
            _ => 0,
        };
        if loss > 0 && !self.stopped_faults && self.rng.percent(loss) {
            return;
        }
        let mut message = message;
        let hostile = self.scenario.hostile > 0 && host + 1 == self.hosts.len() && !self.stopped_faults;
        if hostile && self.rng.percent(self.scenario.hostile) {
            hostile::inject_huge_number(&mut message, &mut self.rng);
        }
        let arrivals = self.network.arrivals(host, target, self.real, &mut self.rng);
        let from = self.hosts[host].addr;
        let [first, second] = arrivals;
        if let Some(at) = second {
            self.at(at, SimEvent::MessageArrived { to: target, from, message: Box::new(message.clone()) });
        }
        if let Some(at) = first {
            self.at(at, SimEvent::MessageArrived { to: target, from, message: Box::new(message) });
        }
    }

    pub(super) fn record_leader_action(&mut self, host: usize, who: ProcessId, epoch: Epoch) {
        self.check_fact(&Fact::Leads { epoch, who });
        let Some(running) = &mut self.hosts[host].running else { return };
        if running.leader_epoch == Some(epoch) {
            return;
        }
        running.leader_epoch = Some(epoch);
        self.stats.count("elections");
        // A majority has granted the new epoch, so no agent may act under an older one.
        let mut open = self.open_windows(host);
        if !self.is_exempt(host) {
            open.push((epoch, who));
        }
        self.check_fact(&Fact::Windows { open: &open });
    }

    pub(super) fn record_voter_set(&mut self, stamp: WriteVersion, value: &[u8]) {
        let Ok((voters, _)) = decode_voters(value) else { return };
        let mut on_disk = self.lost.clone();
        on_disk.extend(self.hosts.iter().filter_map(|h| {
            let stamp = h.disk.durable.registers.get(VOTERS_KEY)?.0;
            Some((Voter { id: h.id.clone(), instance: h.disk.durable.instance }, stamp))
        }));
        self.trace(|| format!("voters {stamp}: {voters:?}"));
        self.stats.count("voter sets");
        self.check_fact(&Fact::VotersSent { stamp, voters: &voters, on_disk: &on_disk });
    }

    pub(super) fn persist(&mut self, host: usize, who: ProcessId, ticket: Ticket, changes: Vec<Change>) {
        self.trace(|| format!("n{} stores {ticket:?} {changes:?}", host + 1));
        let slowest = self.scenario.first_fsync.filter(|_| host == 0).unwrap_or(self.scenario.fsync);
        let delay = self.rng.range(200, slowest);
        let done = self.hosts[host].disk.queue(ticket, changes, delay, self.real);
        self.at(done, SimEvent::DiskDone { host, life: who.life, ticket });
    }

    pub(super) fn disk_done(&mut self, host: usize, life: u32, ticket: Ticket) {
        if !self.is_process_alive(host, life) {
            return;
        }
        if self.detect_full_disk(host) || self.hosts[host].disk.pending.front().is_none_or(|(next, _)| *next != ticket)
        {
            return; // The write is rescheduled when space is freed.
        }
        self.hosts[host].disk.complete();
        self.read_disk(host);
        self.input(host, Input::Persisted(ticket));
    }

    /// Reports a disk's contents to the checkers.
    pub(super) fn read_disk(&mut self, host: usize) {
        let disk = &self.hosts[host].disk;
        let promised = disk.durable.promised.as_ref().map_or(Epoch(0), |p| p.epoch);
        let (number, cluster) = (disk.number, disk.durable.cluster);
        self.check_fact(&Fact::OnDisk { disk: number, promised });
        if let Some(cluster) = cluster {
            self.check_fact(&Fact::Formed { cluster });
        }
    }
}
