//! Reads and writes of registers by the agent.

use std::collections::BTreeMap;

use quorate_proto::message::{Put, Value};
use quorate_proto::{Epoch, Stamp};
use tokio::sync::oneshot;

use super::Core;
use super::command::{ProposeError, Reading};
use crate::clock;
use crate::cluster::WriteId;
use crate::cluster::leadership::registers::Registers;
use crate::peer::blobs;

type Reply = oneshot::Sender<Result<(), ProposeError>>;

/// A write whose large values are on disk.
pub(super) struct Write {
    pub(super) epoch: Epoch,
    pub(super) puts: Vec<Put>,
    /// See [`blobs::Proposal::only`].
    pub(super) only: BTreeMap<String, Stamp>,
    pub(super) reply: Reply,
}

/// The writes that have no outcome yet.
#[derive(Default)]
pub(super) struct Waiting {
    /// Writes that wait while the lease is suspended, in order.
    queued: Vec<Write>,
    /// Writes that wait for a majority.
    pub(super) sent: BTreeMap<WriteId, Reply>,
}

impl Core {
    /// Handles the request for a write. Large values are stored on disk first.
    pub(super) fn proposed(&mut self, proposal: blobs::Proposal, waiting: &mut Waiting) {
        match blobs::needs_disk(&proposal.entries) {
            Ok(false) => {
                let blobs::Proposal { epoch, entries, only, reply } = proposal;
                self.propose(Write { epoch, puts: entries.iter().map(Put::from).collect(), only, reply }, waiting);
            }
            Ok(true) => self.storage.large_values.blobs.put(proposal),
            Err(why) => drop(proposal.reply.send(Err(ProposeError::Refused(why)))),
        }
    }

    /// Writes values that are ready, after all earlier writes.
    pub(super) fn propose(&mut self, write: Write, waiting: &mut Waiting) {
        waiting.queued.push(write);
        self.send_queued(waiting);
    }

    /// Sends the queued writes, unless the lease is suspended. Callers take `NotLeader` for the end of the leadership, and
    /// do not undo their change in memory. So a write must wait until the lease is renewed or lost.
    pub(super) fn send_queued(&mut self, waiting: &mut Waiting) {
        if !self.cluster.is_suspended() {
            for write in waiting.queued.drain(..) {
                self.send_write(write, &mut waiting.sent);
            }
        }
    }

    fn send_write(&mut self, write: Write, sent: &mut BTreeMap<WriteId, Reply>) {
        let Write { epoch, mut puts, only, reply } = write;
        let now = clock::now();
        if let Err(why) = self.cluster.check_keys(&puts) {
            drop(reply.send(Err(ProposeError::Refused(why))));
            return;
        }
        if self.cluster.lease(now).is_none_or(|lease| lease.epoch() != epoch) {
            drop(reply.send(Err(ProposeError::NotLeader)));
            return;
        }
        drop_overtaken(&mut puts, &only, self.cluster.registers());
        if puts.is_empty() && !only.is_empty() {
            drop(reply.send(Ok(())));
            return;
        }
        match self.cluster.propose(&puts, now) {
            Some(id) => drop(sent.insert(id, reply)),
            None => drop(reply.send(Err(ProposeError::NotLeader))),
        }
    }

    /// The registers with this prefix. `most`: maximum number of bytes of a small value.
    pub(super) fn read(&self, prefix: &str, most: usize) -> Reading {
        let durable = self.cluster.durable();
        let begins = |entry: &(&String, _)| entry.0.starts_with(prefix);
        let found = durable.registers.range(prefix.to_owned()..).take_while(begins);
        let register = |(key, (stamp, value)): (&String, &(Stamp, Option<Value>))| {
            let (value, here) = match value.as_ref()? {
                Value::Inline(bytes) => (Value::Inline(bytes.get(..most).unwrap_or(bytes).to_vec()), true),
                blob @ Value::Blob { hash, .. } => (blob.clone(), durable.blobs.contains(hash)),
            };
            Some((key.clone(), *stamp, value, here))
        };
        Reading {
            registers: found.filter_map(register).collect(),
            files: self.storage.large_values.blobs.files.clone(),
        }
    }
}

/// Drops writes of registers that were written again since they were read. The leader's store has everything that it
/// has begun to write, so no newer write is on its way.
fn drop_overtaken(puts: &mut Vec<Put>, only: &BTreeMap<String, Stamp>, registers: &Registers) {
    let stamp = |key: &String| registers.get(key).map(|(stamp, _)| stamp);
    puts.retain(|put| only.get(&put.key).is_none_or(|wanted| stamp(&put.key) == Some(wanted)));
}

#[cfg(test)]
mod tests {
    use quorate_proto::Seq;

    use super::*;

    #[test]
    fn a_register_written_since_the_read_is_left_alone() {
        let stamp = |seq| Stamp { epoch: Epoch(3), seq: Seq(seq) };
        let value = || Some(Value::Inline(vec![1]));
        let registers = Registers::from([
            ("as-read".to_owned(), (stamp(1), value())),
            ("newer".to_owned(), (stamp(5), value())),
            ("deleted".to_owned(), (stamp(6), None)),
        ]);
        let put = |key: &str| Put { key: key.to_owned(), value: value() };
        let keys = ["as-read", "newer", "deleted", "gone"];
        let only = keys.map(|key| (key.to_owned(), stamp(1))).into();
        let mut puts = keys.map(put).to_vec();
        puts.push(put("any"));
        drop_overtaken(&mut puts, &only, &registers);
        assert_eq!(puts, [put("as-read"), put("any")]);
    }
}
