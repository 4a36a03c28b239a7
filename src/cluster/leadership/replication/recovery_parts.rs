//! Stores a recovery in one transaction, however many messages it takes (R24).
//!
//! A recovery gives old values new versions. If a disk had only half of them, they would override half of an
//! uncommitted batch that the recovery missed, and the next claimant would merge the other half.
//!
//! A large recovery is therefore sent in *parts*: the first batches of its epoch, each with a [`header`]. A member
//! buffers them in memory, and acknowledges each part but the last on receipt, only for flow control. Once it has all
//! parts, it stores them with the recovery marker (R23), and then acknowledges the last one. The leader counts a voter
//! once a single process of that voter has acknowledged every part (`writes`).

use std::collections::BTreeMap;

use quorate_proto::message::{Process, Put, Value};
use quorate_proto::{Epoch, Seq, codec};

use super::Batch;
use crate::durable::Change;
use crate::leadership::node::acceptor::Rejection;
use crate::leadership::node::{AfterPersist, Node};
use crate::leadership::recovery_marker;
use crate::leadership::registers::RECOVERED_KEY;

/// A header starts with an epoch that never has a leader, so that no release mistakes it for a marker.
const HEADER_EPOCH: Epoch = Epoch(0);

/// Returns the entry that identifies a batch as one part of this epoch's recovery. It is appended to each part.
/// `last_seq` is the number of the final part.
pub(crate) fn header(epoch: Epoch, last_seq: Seq) -> Put {
    Put { key: RECOVERED_KEY.to_owned(), value: codec::encode(&(HEADER_EPOCH, epoch, last_seq)).ok().map(Value::from) }
}

/// Splits a part into its registers and the number of the last part. Returns `None` for a regular batch.
fn split(batch: &Batch) -> Option<(&[Put], Seq)> {
    let (header, registers) = batch.entries.split_last().filter(|(header, _)| header.key == RECOVERED_KEY)?;
    let (_, epoch, last_seq): (Epoch, Epoch, Seq) = codec::decode_frame(header.value.as_ref()?.inline()?).ok()?;
    // A recovery may write back the header of an earlier epoch like any register.
    (epoch == batch.epoch && (Seq(1)..=last_seq).contains(&batch.seq)).then_some((registers, last_seq))
}

/// Accepts all parts of a recovery, and its marker. Returns one transaction and its follow-up steps.
pub(crate) fn accept_all_parts(
    node: &mut Node,
    epoch: Epoch,
    parts: &BTreeMap<Seq, Vec<Put>>,
    leader: &Process,
) -> Result<(Vec<Change>, Vec<AfterPersist>), Rejection> {
    let mut changes = Vec::new();
    for (seq, part) in parts {
        changes.extend(node.acceptor.write(epoch, *seq, part, leader)?);
    }
    let marker_seq = Seq(parts.len() as u64).next();
    changes.extend(node.acceptor.write(epoch, marker_seq, &[recovery_marker::recovery_marker(epoch)], leader)?);
    Ok((changes, parts.keys().map(|&seq| AfterPersist::Applied { epoch, seq }).collect()))
}

/// The parts that a member has received and not stored yet.
#[derive(Debug, Clone, Hash, Default)]
pub(super) struct ReceivedParts {
    epoch: Epoch,
    parts: BTreeMap<Seq, Vec<Put>>,
}

impl ReceivedParts {
    /// Accepts a batch, or buffers it if it is one part of a multi-batch recovery. Returns the changes to store and
    /// their follow-up steps.
    pub(super) fn accept(
        &mut self,
        node: &mut Node,
        batch: &Batch,
    ) -> Result<(Vec<Change>, Vec<AfterPersist>), Rejection> {
        let Batch { addr: to, ref leader, epoch, seq, is_relayed, .. } = *batch;
        let completion_step =
            |seq| if is_relayed { AfterPersist::Applied { epoch, seq } } else { AfterPersist::Ack { to, epoch, seq } };
        let (registers, last_seq) = match split(batch) {
            Some(part) if !recovery_marker::has_marker(node.acceptor.registers(), epoch) => part,
            // The marker means that the whole recovery is on this disk or on a majority.
            _ => return Ok((node.acceptor.write(epoch, seq, &batch.entries, leader)?, vec![completion_step(seq)])),
        };
        let mut changes = node.acceptor.write(epoch, seq, &[], leader)?;
        if self.epoch != epoch {
            *self = Self { epoch, parts: BTreeMap::new() };
        }
        self.parts.insert(seq, registers.to_vec());
        let mut after_persist = Vec::new();
        if seq < last_seq && !is_relayed {
            after_persist.push(AfterPersist::Receipt { to, epoch, seq });
        }
        if self.parts.len() as u64 == last_seq.0 {
            let (recovery_changes, applied_steps) = accept_all_parts(node, epoch, &std::mem::take(self).parts, leader)?;
            changes.extend(recovery_changes);
            after_persist.extend(applied_steps);
            after_persist.push(completion_step(last_seq));
        }
        Ok((changes, after_persist))
    }

    /// Drops the buffered parts of a recovery that failed or finished without this member, which then catches up from
    /// the leader.
    pub(super) fn drop_outdated(&mut self, node: &Node) {
        if !self.parts.is_empty()
            && (self.epoch < node.acceptor.promised_epoch()
                || recovery_marker::has_marker(node.acceptor.registers(), self.epoch))
        {
            *self = Self::default();
        }
    }

    pub(super) fn puts(&self) -> impl Iterator<Item = &Put> {
        self.parts.values().flatten()
    }
}
