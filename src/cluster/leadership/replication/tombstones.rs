//! Tombstone garbage collection (R22), which keeps the store small however many keys are created and deleted.
//!
//! A tombstone costs about 100 bytes, and prevents a member that was offline from resurrecting the old value. A
//! *tombstone watermark* replaces all old tombstones with a single version in the voter set register. The leader takes
//! three steps:
//!
//! 1. Once there are enough tombstones, it records the version H of its latest batch, and rewrites every live register
//!    with a version up to H, batch by batch. It waits until the rewrites and all batches up to H are committed. Every
//!    live register now has a version above H on a majority.
//! 2. It writes `obsolete_up_to = H`. From then on, every register with a version up to H is stale or deleted. Stores
//!    no longer accept such a register, and a claimant that merges stores treats it as deleted
//!    ([`registers::delete_below_watermark`]).
//! 3. Once that is committed, it writes `collected_up_to = H`. A store that accepts this write removes its registers
//!    with versions up to H in the same transaction.
//!
//! Nothing is collected in `alive` mode, which has no majorities, so the following proofs do not hold there.
//!
//! # Why no value is lost
//!
//! Let *w* be the latest committed write of a live key, and H any watermark that was ever written. When H was written,
//! the latest committed write of that key was a deletion, or above H by step 1. Later writes are also above H, because
//! they have a higher sequence number or a later epoch. A write of an earlier epoch that the recovery (R8) did not find
//! is never committed. So *w* is above every watermark, even one that is on only one disk, and no watermark removes it.
//!
//! # Why no deleted key reappears
//!
//! Let *d* be a committed deletion, and let a claimant merge a majority. Either one of those stores has the key at or
//! above *d*, and the highest version takes precedence as usual. Or the store that is in both majorities has removed
//! the key, because of a `collected_up_to` F at or above *d*. Then a register with `obsolete_up_to = F` was committed
//! earlier (step 3), so the merge finds that register or a newer one. A newer one cannot have a lower watermark,
//! because every later leader also found the older one (I4), and leaders only raise the watermark. So every write older
//! than *d* is below that watermark and is treated as deleted.
//!
//! Steps 2 and 3 must be separate writes. Otherwise, a store could remove registers that others still have, under a
//! watermark that no majority stores. A leader that never found this watermark could then give the store an older one.

use std::ops::Bound::{Excluded, Unbounded};

use quorate_proto::message::{Put, TombstoneWatermark, VOTERS_KEY};
use quorate_proto::{Seq, WriteVersion};

use super::writes::Writes;
use crate::leadership::node::Node;
use crate::leadership::voters;
use crate::leadership::{Rule, registers};
use crate::output::Event;
use crate::settings::LeadershipMode;

/// The maximum number of registers rewritten in one batch.
const BATCH_KEYS: usize = 500;

/// The leader's tombstone garbage collector.
#[derive(Debug, Clone, Default, Hash)]
pub(crate) struct TombstoneCollector(Option<Progress>);

/// The progress of one collection. Each step waits until the preceding writes are committed.
#[derive(Debug, Clone, Hash)]
struct Progress {
    /// The new tombstone watermark, H.
    upto: WriteVersion,
    stage: Stage,
    /// The next step starts once everything up to this batch is committed.
    wait_for_seq: Seq,
    /// How many tombstones there were at the start.
    tombstone_count: usize,
}

#[derive(Debug, Clone, Hash)]
enum Stage {
    /// Rewrite the live registers, continuing after this key.
    Rewrite(String),
    /// Write the watermark.
    WriteWatermark,
    /// Remove the registers below the watermark.
    Remove,
    Done,
}

impl TombstoneCollector {
    /// Advances to the next write, and returns a batch that the caller must write immediately.
    pub(crate) fn next_batch(&mut self, node: &mut Node, writes: &Writes) -> Option<Vec<Put>> {
        if self.0.is_none() {
            self.0 = Progress::begin(node, writes);
        }
        loop {
            let progress = self.0.as_mut().filter(|progress| writes.committed >= progress.wait_for_seq)?;
            let obsolete_up_to = progress.upto;
            let (batch, next_stage) = match &progress.stage {
                Stage::Rewrite(key) => {
                    let (entries, key) = next_to_rewrite(node, key, obsolete_up_to);
                    if entries.is_empty() {
                        (progress.stage, progress.wait_for_seq) = (Stage::WriteWatermark, writes.last_seq);
                        continue;
                    }
                    (entries, Stage::Rewrite(key))
                }
                Stage::WriteWatermark => {
                    let collected_up_to = if node.enforces(Rule::WatermarkFirst) {
                        node.acceptor.tombstone_watermark().collected_up_to
                    } else {
                        obsolete_up_to
                    };
                    (
                        vec![watermark_write(node, writes, TombstoneWatermark { obsolete_up_to, collected_up_to })?],
                        Stage::Remove,
                    )
                }
                Stage::Remove => (
                    vec![watermark_write(
                        node,
                        writes,
                        TombstoneWatermark { obsolete_up_to, collected_up_to: obsolete_up_to },
                    )?],
                    Stage::Done,
                ),
                Stage::Done => {
                    node.outputs.event(Event::TombstonesCollected { keys: progress.tombstone_count });
                    self.0 = None;
                    return None;
                }
            };
            (progress.stage, progress.wait_for_seq) = (next_stage, writes.next_version().seq);
            return Some(batch);
        }
    }
}

impl Progress {
    /// Starts a collection if there are enough tombstones.
    fn begin(node: &Node, writes: &Writes) -> Option<Self> {
        let tombstone_count = node.acceptor.tombstone_count();
        if tombstone_count < node.rules.tombstone_gc_threshold() || node.voting.mode == LeadershipMode::Alive {
            return None;
        }
        let stage =
            if node.enforces(Rule::RewriteFirst) { Stage::Rewrite(String::new()) } else { Stage::WriteWatermark };
        Some(Self {
            upto: WriteVersion { epoch: writes.epoch, seq: writes.last_seq },
            stage,
            wait_for_seq: writes.last_seq,
            tombstone_count,
        })
    }
}

/// Returns the next batch of live registers after `after_key` with versions up to the watermark, and the batch's last
/// key.
fn next_to_rewrite(node: &Node, after_key: &str, upto: WriteVersion) -> (Vec<Put>, String) {
    let (mut entries, mut bytes) = (Vec::new(), 0);
    for (key, (write_version, value)) in node.acceptor.registers().range::<str, _>((Excluded(after_key), Unbounded)) {
        if *write_version > upto || value.is_none() || key == VOTERS_KEY {
            continue;
        }
        let size = registers::estimated_size(key, value.as_ref());
        if !entries.is_empty() && (bytes + size > node.rules.batch_bytes() || entries.len() == BATCH_KEYS) {
            break;
        }
        bytes += size;
        entries.push(Put { key: key.clone(), value: value.clone() });
    }
    let last_key = entries.last().map_or_else(|| after_key.to_owned(), |put| put.key.clone());
    (entries, last_key)
}

/// Returns the voter set register with this watermark, or `None` while a voter change is in progress (R18).
fn watermark_write(node: &Node, writes: &Writes, watermark: TombstoneWatermark) -> Option<Put> {
    let is_committed =
        |write_version: &WriteVersion| write_version.epoch == writes.epoch && write_version.seq <= writes.committed;
    let (_, voters) = node.acceptor.voters().filter(|(write_version, _)| is_committed(write_version))?;
    voters::put(voters, watermark)
}

#[cfg(test)]
mod tests;
