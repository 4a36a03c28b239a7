//! Reads and writes of registers by the agent. [`CommitQueue`] decides when each has its turn.

use std::collections::BTreeMap;

use quorate_base::clock;
use quorate_cluster::collections::Collect as _;
use quorate_core::commit::{CommitQueue, Committed, Finished};
use quorate_proto::message::{Entry, Put, Value};
use quorate_proto::{Epoch, Stamp};
use tokio::sync::oneshot;

use super::Core;
use super::command::{ProposeError, Reading};
use crate::blobs;

type WriteReply = oneshot::Sender<Result<(), ProposeError>>;

/// The writes and reads that are not answered yet. A read has the maximum number of bytes of a small value.
pub(super) type Waiting = CommitQueue<WriteReply, (usize, oneshot::Sender<Reading>)>;

impl Core {
    /// Gives a write its place. Large values are stored on disk first.
    pub(super) fn write(
        &mut self,
        epoch: Epoch,
        entries: Vec<Entry>,
        only: BTreeMap<String, Stamp>,
        reply: WriteReply,
        waiting: &mut Waiting,
    ) {
        let place = waiting.write(epoch, entries.iter().map(|entry| entry.key.clone()).collect_set(), only, reply);
        match blobs::needs_disk(&entries) {
            Ok(false) => waiting.handle_prepared(place, Ok(entries.iter().map(Put::from).collect())),
            Ok(true) => self.storage.large_values.blobs.put(place, entries),
            Err(why) => waiting.handle_prepared(place, Err(ProposeError::Refused(why))),
        }
    }

    /// Carries out the outputs of the cluster, and all writes and reads that have their turn.
    pub(super) fn settle(&mut self, waiting: &mut Waiting) {
        waiting.drop_reads(|(_, reply)| reply.is_closed());
        // The view is published before any answer, so the reader of a lost leadership sees that it is lost.
        self.obey(waiting);
        while waiting.advance(&mut self.cluster, clock::now()) {
            self.obey(waiting);
        }
        while let Some(finished) = waiting.poll_finished() {
            match finished {
                Finished::Write(reply, outcome) => drop(reply.send(outcome)),
                Finished::Read((most, reply), registers) => drop(reply.send(self.reading(registers, most))),
            }
        }
    }

    fn reading(&self, registers: Committed, most: usize) -> Reading {
        let register = |(key, stamp, mut value): (String, Stamp, Value)| {
            let here = match &mut value {
                Value::Inline(bytes) => {
                    bytes.truncate(most);
                    true
                }
                Value::Blob { hash, .. } => self.cluster.durable().blobs.contains(hash),
            };
            (key, stamp, value, here)
        };
        let files = self.storage.large_values.blobs.files.clone();
        Reading { registers: registers.into_iter().map(register).collect(), files }
    }
}
