//! Task and Terraform state clients, which send requests to the presumed leader and record the responses.
//!
//! The leader responds according to `history::object`. It handles one operation per key at a time, and reads only
//! within its window and when no write is in flight (R11). A call without a response has an unknown outcome.

use std::collections::BTreeMap;

use quorate_core::cluster::output::WriteId;

use super::host::{Input, Purpose};
use super::registers;
use super::scenario::MS;
use super::world::{SimEvent, World};
use crate::history::{self, Answer, Call, Object, Op};
use crate::leadership::checkers::second_write;
use crate::leadership::facts::Fact;

const KEYS: [&str; 4] = ["task/a", "task/b", "state/a", "state/b"];

/// A pending or completed call.
#[derive(Debug, Clone)]
struct ClientCall {
    key: usize,
    op: Op,
    requested_at: u64,
    response: Option<(u64, Answer)>,
    /// Whether the call is known not to have executed.
    not_executed: bool,
    /// The number that the leader wrote for this call.
    written_value: Option<u64>,
}

#[derive(Debug, Default)]
pub(super) struct Clients {
    calls: Vec<ClientCall>,
    /// The objects that the numbers in registers refer to.
    contents: Vec<Object>,
    /// The last observed serial of each key.
    serials: [u32; KEYS.len()],
    lengths: [usize; KEYS.len()],
}

impl Clients {
    /// The number that a call wrote; `None` for deletes and for calls that were not executed.
    pub(super) fn value_of(&self, call: usize) -> Option<u64> {
        self.calls[call].written_value
    }

    fn content(&self, number: Option<u64>) -> Object {
        number.and_then(|n| self.contents.get(usize::try_from(n).ok()?)).copied().unwrap_or_default()
    }

    pub(super) fn histories(&self) -> BTreeMap<&'static str, Vec<Call>> {
        let mut all: BTreeMap<&'static str, Vec<Call>> = BTreeMap::new();
        for call in self.calls.iter().filter(|c| !c.not_executed) {
            // A read without a response gives no information.
            if call.response.is_some() || call.op != Op::Read {
                let seen = Call { op: call.op, requested_at: call.requested_at, response: call.response };
                all.entry(KEYS[call.key]).or_default().push(seen);
            }
        }
        all
    }
}

impl World {
    pub(super) fn send_next_request(&mut self, client: u8) {
        let next = self.rng.exponential(self.scenario.request_interval * 3);
        self.after(next, SimEvent::ClientRequest { client });
        if !self.requires_quorum() {
            return; // Without a quorum, reads have no guarantees (docs/internals/protocol.md, "Special cases").
        }
        let key = self.rng.index(KEYS.len());
        // The last slots in a history are reserved for the reads after the faults.
        if self.clients.lengths[key] + 4 >= history::LONGEST {
            return self.stats.count("histories full");
        }
        let op = self.random_op(client, key);
        // Prefer an agent that considers itself the leader. There may be two.
        let real = self.real();
        let leaders: Vec<usize> = (0..self.hosts.len()).filter(|h| self.hosts[*h].live_lease(real).is_some()).collect();
        let random_host = self.rng.index(self.hosts.len());
        let host = if leaders.is_empty() || self.rng.percent(10) {
            random_host
        } else {
            leaders[self.rng.index(leaders.len())]
        };
        let call = self.call(key, op);
        let latency = self.rng.range(100, 2 * MS);
        self.later(host, latency, Input::Call(call));
    }

    pub(super) fn call(&mut self, key: usize, op: Op) -> usize {
        let requested_at = self.real();
        self.clients.lengths[key] += 1;
        self.clients.calls.push(ClientCall {
            key,
            op,
            requested_at,
            response: None,
            not_executed: true,
            written_value: None,
        });
        self.clients.calls.len() - 1
    }

    fn random_op(&mut self, client: u8, key: usize) -> Op {
        let value = self.clients.calls.len() as u64 + 1;
        let serial = self.clients.serials[key];
        match (key < 2, self.rng.index(10)) {
            (_, 0..=2) => Op::Read,
            (true, 3..=5) => Op::Create(value),
            (true, 6 | 7) => Op::Change(value),
            (true, 8) => Op::Enable(self.rng.percent(50)),
            (true, _) => Op::Delete,
            (false, 3 | 4) => Op::Lock(client),
            (false, 5) => Op::Unlock(client),
            (false, _) => Op::Store { holder: client, serial, value },
        }
    }

    /// Handles a call on the leader.
    pub(super) fn handle_call(&mut self, host: usize, call: usize) {
        let real = self.real();
        let now = self.hosts[host].now(real);
        let record = &self.clients.calls[call];
        let (key, op) = (KEYS[record.key], record.op);
        let Some(process) = &mut self.hosts[host].process else { return };
        let busy = process.writes.values().any(|(k, _)| k == key);
        let Some(lease) = process.cluster.lease(now).filter(|_| !busy) else { return self.reject_call(call) };
        let epoch = lease.epoch();
        let number = registers::number(&process.cluster, key);
        let object = self.clients.content(number);
        let (answer, after) = op.apply(object);
        if let Some(value) = number {
            self.check_fact(&Fact::Served { key, value, epoch });
        }
        if after == object {
            // A machine that was frozen may treat an expired window as open, so its response proves nothing.
            if self.hosts[host].excused_until > real {
                return self.reject_call(call);
            }
            self.clients.calls[call].not_executed = false;
            return self.reply(call, answer);
        }
        let written = (after != Object::default()).then_some(self.clients.contents.len() as u64);
        self.clients.contents.push(after);
        let entry = registers::entry(key, written.map(|n| n.to_le_bytes().to_vec()));
        let puts = [entry, second_write(self.clients.contents.len() as u64)];
        let Some(process) = &mut self.hosts[host].process else { return };
        let Some(write) = process.cluster.propose(&puts, now) else { return self.reject_call(call) };
        process.writes.insert(write, (key.to_owned(), Purpose::Call(call)));
        let version = registers::write_version(&process.cluster, key);
        let record = &mut self.clients.calls[call];
        record.not_executed = false;
        // Only the histories check keys that may be deleted.
        record.written_value = written.filter(|_| key.starts_with("state/"));
        if let (Some(value), Some(version)) = (record.written_value, version) {
            self.check_fact(&Fact::Proposed { value, stamp: version });
        }
        if let Some(version) = version {
            self.check_fact(&Fact::Batch { stamp: version, puts: &puts });
        }
        self.stats.count("calls that write");
        self.with_cluster(host, |_, _| {});
    }

    fn reject_call(&mut self, call: usize) {
        self.clients.lengths[self.clients.calls[call].key] -= 1;
        self.stats.count("calls turned away");
    }

    /// Responds to a call whose write was acknowledged.
    pub(super) fn complete_call(&mut self, call: usize) {
        self.reply(call, Answer::Done);
    }

    fn reply(&mut self, call: usize, answer: Answer) {
        if self.rng.percent(2) {
            return self.stats.count("answers lost");
        }
        let at = self.real() + self.rng.range(50, 1_500);
        let record = &mut self.clients.calls[call];
        record.response = Some((at, answer));
        if let (Answer::Is(object), key) = (answer, record.key) {
            self.clients.serials[key] = object.serial;
        }
        self.stats.count("calls answered");
    }

    /// Counts the calls whose outcome is unknown because the process that handled them exited.
    pub(super) fn count_lost_calls(&mut self, writes: &BTreeMap<WriteId, (String, Purpose)>) {
        let calls = writes.values().filter(|(_, purpose)| matches!(purpose, Purpose::Call(_))).count();
        self.stats.add("calls of unknown outcome", calls as u64);
    }

    /// Reads every key from the leader at the end of the simulation.
    pub(super) fn read_all(&mut self, leader: usize) {
        if !self.requires_quorum() {
            return;
        }
        for key in 0..KEYS.len() {
            let call = self.call(key, Op::Read);
            self.handle_call(leader, call);
        }
    }

    /// Checks that every client history is linearizable.
    pub(super) fn check_histories(&mut self) {
        let histories = self.clients.histories();
        for (key, calls) in histories {
            self.stats.count("histories");
            let result = history::check(&calls);
            self.record_check(result.map_err(|text| ("linearizable", format!("{key}: {text}"))));
        }
    }
}
