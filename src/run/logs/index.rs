//! The index of a task's stored logs, which maps runs to slots. Pure.
//!
//! Slots are reused, because every deleted register leaves a tombstone.
//!
//! The log of the latest repeat that printed anything has a reserved slot, and does not count toward `keep`. It comes first
//! in the stored index.

use std::collections::BTreeSet;

use quorate_cluster::collections::Collect as _;
use quorate_core::task::LogLimits as Bounds;
use quorate_core::task::RunId;
use quorate_proto::bincode_derive::{Decode, Encode};
use quorate_proto::codec;

/// A stored log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub(super) struct StoredLog {
    /// A prefix of the run ID.
    run_prefix: [u8; 8],
    pub(super) slot: u32,
    /// The run's finish time in Unix seconds, or [`NOT_ENDED`] if it was still in progress.
    pub(super) finished_at: i64,
    /// The length of the text in bytes.
    pub(super) len: u64,
    /// Number of bytes omitted by truncation.
    pub(super) omitted_bytes: u64,
}

/// The logs of one task, oldest first.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub(super) struct Index {
    logs: Vec<StoredLog>,
}

/// The finish time of a run that is in progress or was never seen to finish. Such a log never expires.
const NOT_ENDED: i64 = i64::MAX;
/// The slot for the log of a repeat.
pub(super) const REPEAT_SLOT: u32 = u32::MAX;

impl StoredLog {
    /// Whether the log is incomplete, in which case the leader will complete it.
    pub(super) fn is_open(&self) -> bool {
        self.finished_at == NOT_ENDED
    }
}

fn id_prefix(run: RunId) -> [u8; 8] {
    let mut prefix = [0; 8];
    prefix.copy_from_slice(&run.into_bytes()[..8]);
    prefix
}

impl Index {
    /// Decodes an index. An unreadable index is treated as empty.
    pub(super) fn decode(bytes: Option<&[u8]>) -> Self {
        bytes.and_then(|bytes| codec::decode_frame(bytes).ok()).unwrap_or_default()
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        codec::encode(self).unwrap_or_default()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.logs.is_empty()
    }

    /// Whether the latest log is incomplete.
    pub(super) fn has_active_run(&self) -> bool {
        self.logs.last().is_some_and(StoredLog::is_open)
    }

    pub(super) fn find(&self, run: RunId) -> Option<&StoredLog> {
        self.logs.iter().find(|log| log.run_prefix == id_prefix(run))
    }

    /// Adds the log of a run that finished at `finished_at`. Returns its slot, or `None` if log retention is disabled,
    /// and the freed slots.
    pub(super) fn allocate_slot(
        &mut self,
        run: RunId,
        (len, omitted_bytes): (u64, u64),
        limits: Bounds,
        finished_at: i64,
    ) -> (Option<u32>, BTreeSet<u32>) {
        let mut freed_slots: BTreeSet<u32> =
            self.logs.iter().filter(|log| log.run_prefix == id_prefix(run)).map(|it| it.slot).collect_set();
        self.logs.retain(|log| log.run_prefix != id_prefix(run));
        freed_slots.extend(self.make_room(1, limits, finished_at));
        if limits.keep == 0 {
            return (None, freed_slots);
        }
        let used_slots: BTreeSet<u32> = self.logs.iter().map(|log| log.slot).collect_set();
        let slot = (0..REPEAT_SLOT).find(|slot| !used_slots.contains(slot)).unwrap_or(0);
        freed_slots.remove(&slot);
        self.logs.push(StoredLog { run_prefix: id_prefix(run), slot, finished_at, len, omitted_bytes });
        (Some(slot), freed_slots)
    }

    /// Like [`Self::allocate_slot`] for a repeat, whose log replaces only that of an earlier repeat.
    pub(super) fn allocate_repeat_slot(
        &mut self,
        run: RunId,
        (len, omitted_bytes): (u64, u64),
        limits: Bounds,
        finished_at: i64,
    ) -> (Option<u32>, BTreeSet<u32>) {
        let freed_slots = self.remove(run).into_iter().collect_set();
        if limits.keep == 0 {
            return (None, freed_slots);
        }
        self.logs.retain(|log| log.slot != REPEAT_SLOT);
        self.logs
            .insert(0, StoredLog { run_prefix: id_prefix(run), slot: REPEAT_SLOT, finished_at, len, omitted_bytes });
        (Some(REPEAT_SLOT), freed_slots)
    }

    /// The log of the latest repeat that printed anything.
    pub(super) fn repeat(&self) -> Option<&StoredLog> {
        self.logs.first().filter(|log| log.slot == REPEAT_SLOT)
    }

    /// Marks a run's log as incomplete.
    pub(super) fn mark_open(&mut self, run: RunId) {
        if let Some(log) = self.logs.iter_mut().find(|log| log.run_prefix == id_prefix(run)) {
            log.finished_at = NOT_ENDED;
        }
    }

    /// Removes the log of a run. Returns the free slot.
    pub(super) fn remove(&mut self, run: RunId) -> Option<u32> {
        let position = self.logs.iter().position(|log| log.run_prefix == id_prefix(run))?;
        Some(self.logs.remove(position).slot)
    }

    /// Removes logs that are too old, and the oldest ones above the limit. Returns the free slots.
    pub(super) fn prune(&mut self, limits: Bounds, now: i64) -> BTreeSet<u32> {
        self.make_room(0, limits, now)
    }

    /// Prunes the logs so that `new_count` more fit. Returns the free slots.
    fn make_room(&mut self, new_count: usize, limits: Bounds, now: i64) -> BTreeSet<u32> {
        let cutoff = now.saturating_sub(i64::try_from(limits.max_age.as_secs()).unwrap_or(i64::MAX));
        let first = usize::from(limits.keep > 0 && self.repeat().is_some());
        let end = self.logs.len().saturating_sub(limits.keep.saturating_sub(new_count)).max(first);
        let mut freed_slots: BTreeSet<u32> = self.logs.drain(first..end).map(|log| log.slot).collect_set();
        freed_slots.extend(self.logs.iter().filter(|log| log.finished_at < cutoff).map(|log| log.slot));
        self.logs.retain(|log| log.finished_at >= cutoff);
        freed_slots
    }

    /// The slots of all logs.
    pub(super) fn slots(&self) -> impl Iterator<Item = u32> {
        self.logs.iter().map(|log| log.slot)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const BOUNDS: Bounds = Bounds { keep: 3, max_size: 1000, max_age: Duration::from_secs(100) };

    fn run(n: u8) -> RunId {
        RunId::from_bytes([n; 16])
    }

    #[test]
    fn slots_are_reused_and_the_oldest_log_is_evicted() {
        let mut index = Index::default();
        let mut place = |n: u8, at: i64| index.allocate_slot(run(n), (u64::from(n), 0), BOUNDS, at);
        assert_eq!(place(1, 0), (Some(0), BTreeSet::new()));
        assert_eq!(place(2, 1), (Some(1), BTreeSet::new()));
        assert_eq!(place(3, 2), (Some(2), BTreeSet::new()));
        assert_eq!(place(4, 3), (Some(0), BTreeSet::new()), "the place of the first");
        assert_eq!(place(4, 4), (Some(0), BTreeSet::new()), "another attempt of the same run");
        assert_eq!(place(5, 200), (Some(0), BTreeSet::from([1, 2])), "the others are too old");
        assert!(index.find(run(4)).is_none());
        assert_eq!(index.find(run(5)).map(|log| (log.slot, log.len)), Some((0, 5)));
        assert_eq!(Index::decode(Some(&index.encode())), index);
    }

    #[test]
    fn an_active_run_log_stays_open_until_its_final_write() {
        let mut index = Index::default();
        index.allocate_slot(run(1), (1, 0), BOUNDS, 0);
        index.mark_open(run(1));
        assert!(index.find(run(1)).unwrap().is_open() && index.prune(BOUNDS, 1_000_000).is_empty());
        index.allocate_slot(run(1), (2, 0), BOUNDS, 1_000_000);
        assert!(!index.find(run(1)).unwrap().is_open());
    }

    #[test]
    fn the_log_of_a_repeat_replaces_only_that_of_a_repeat() {
        let one = Bounds { keep: 1, ..BOUNDS };
        let mut index = Index::default();
        index.allocate_slot(run(1), (1, 0), one, 0);
        assert_eq!(index.allocate_repeat_slot(run(2), (1, 0), one, 1), (Some(REPEAT_SLOT), BTreeSet::new()));
        // A long repeat first has an ordinary slot.
        assert_eq!(index.allocate_slot(run(3), (1, 0), one.with_active_run(), 2), (Some(1), BTreeSet::new()));
        assert_eq!(index.allocate_repeat_slot(run(3), (2, 0), one, 3), (Some(REPEAT_SLOT), BTreeSet::from([1])));
        assert_eq!([1, 2, 3].map(|n| index.find(run(n)).is_some()), [true, false, true]);
        assert_eq!(index.allocate_slot(run(4), (1, 0), one, 50), (Some(0), BTreeSet::new()));
        assert_eq!(index.repeat(), index.find(run(3)));
        assert_eq!(index.clone().prune(one, 120), BTreeSet::from([REPEAT_SLOT]), "it expires like any log");
        let none = Bounds { keep: 0, ..BOUNDS };
        assert_eq!(index.prune(none, 0), BTreeSet::from([0, REPEAT_SLOT]));
        assert_eq!(index.allocate_repeat_slot(run(5), (1, 0), none, 0), (None, BTreeSet::new()));
    }

    #[test]
    fn lower_retention_limits_prune_existing_logs() {
        let mut index = Index::default();
        for n in 1..=3 {
            index.allocate_slot(run(n), (1, 0), BOUNDS, 0);
        }
        let one = Bounds { keep: 1, ..BOUNDS };
        assert_eq!(index.clone().prune(one, 0), BTreeSet::from([0, 1]));
        assert_eq!(index.allocate_slot(run(9), (1, 0), one, 0), (Some(0), BTreeSet::from([1, 2])));
        assert_eq!(index.allocate_slot(run(9), (1, 0), Bounds { keep: 0, ..BOUNDS }, 0), (None, BTreeSet::from([0])));
        assert!(index.is_empty());
        index.allocate_slot(run(1), (1, 0), BOUNDS, 0);
        assert_eq!((index.remove(run(2)), index.remove(run(1))), (None, Some(0)));
        assert!(index.is_empty());
    }

    #[test]
    fn an_index_of_a_hundred_logs_fits_inline() {
        let mut index = Index::default();
        for n in 0..100_u64 {
            let mut run = [0; 16];
            run[..8].copy_from_slice(&(n << 56 | n).to_le_bytes());
            index.allocate_slot(RunId::from_bytes(run), (60_000, 0), Bounds::default(), 1_800_000_000);
        }
        assert!(index.encode().len() <= quorate_proto::message::INLINE_MAX, "{}", index.encode().len());
        assert_eq!(Index::decode(Some(b"no index")), Index::default());
    }
}
