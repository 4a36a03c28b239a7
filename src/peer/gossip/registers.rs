//! The agent's register reads and writes, ordered by [`CommitQueue`].

use std::collections::BTreeMap;

use quorate_base::clock;
use quorate_cluster::collections::Collect as _;
use quorate_core::commit::{CommitQueue, CommittedValues, FinishedOperation};
use quorate_proto::message::{Entry, Put, Value};
use quorate_proto::{Epoch, WriteVersion};
use tokio::sync::oneshot;

use super::Core;
use super::command::{ProposeError, RegisterSnapshot};
use crate::blobs;

type WriteReply = oneshot::Sender<Result<(), ProposeError>>;

/// Pending writes and reads. A read carries the maximum number of bytes to return per inline value.
pub(super) type PendingOperations = CommitQueue<WriteReply, (usize, oneshot::Sender<RegisterSnapshot>)>;

impl Core {
    /// Queues a write. Large values are persisted first.
    pub(super) fn write(
        &mut self,
        epoch: Epoch,
        entries: Vec<Entry>,
        expected_versions: BTreeMap<String, WriteVersion>,
        reply: WriteReply,
        pending: &mut PendingOperations,
    ) {
        let position =
            pending.write(epoch, entries.iter().map(|entry| entry.key.clone()).collect_set(), expected_versions, reply);
        match blobs::needs_disk(&entries) {
            Ok(false) => pending.handle_prepared(position, Ok(entries.iter().map(Put::from).collect())),
            Ok(true) => self.storage.large_values.blobs.put(position, entries),
            Err(reason) => pending.handle_prepared(position, Err(ProposeError::Rejected(reason))),
        }
    }

    /// Processes the cluster's outputs, and all writes and reads that are ready.
    pub(super) fn process_pending(&mut self, pending: &mut PendingOperations) {
        pending.drop_reads(|(_, reply)| reply.is_closed());
        // Publish the view before any reply, so that a reader can see that leadership was lost.
        self.process_outputs(pending);
        while pending.advance(&mut self.cluster, clock::now()) {
            self.process_outputs(pending);
        }
        while let Some(finished) = pending.poll_finished() {
            match finished {
                FinishedOperation::Write(reply, outcome) => drop(reply.send(outcome)),
                FinishedOperation::Read((max_bytes, reply), registers) => {
                    drop(reply.send(self.register_snapshot(registers, max_bytes)));
                }
            }
        }
    }

    fn register_snapshot(&self, registers: CommittedValues, max_bytes: usize) -> RegisterSnapshot {
        let to_entry = |(key, version, mut value): (String, WriteVersion, Value)| {
            let is_local = match &mut value {
                Value::Inline(bytes) => {
                    if bytes.len() > max_bytes {
                        *bytes = bytes[..max_bytes].into();
                    }
                    true
                }
                Value::Blob { hash, .. } => self.cluster.durable().blobs.contains(hash),
            };
            (key, version, value, is_local)
        };
        let files = self.storage.large_values.blobs.files.clone();
        RegisterSnapshot { registers: registers.into_iter().map(to_entry).collect(), files }
    }
}
