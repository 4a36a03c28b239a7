//! The replicated record of what one `notify` block has delivered.

use std::collections::{BTreeSet, VecDeque};

use quorate_cluster::collections::Collect as _;
use quorate_proto::codec;
use quorate_proto::message::Entry;

/// Key prefix of the delivery records in the replicated store.
pub(super) const PREFIX: &str = "notified/";
/// The number of latest IDs that are kept whether or not they are still needed.
const RECENT_IDS: usize = 1_500;
/// The number of IDs that may be added before the old ones are examined again.
const PRUNE_INTERVAL: usize = 500;

/// Hashed IDs of the delivered notifications, and markers for what was last reported.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct DeliveryHistory {
    /// Oldest first.
    hashes: VecDeque<u64>,
    length_after_pruning: usize,
}

impl DeliveryHistory {
    pub(super) fn contains(&self, id: &str) -> bool {
        self.hashes.contains(&hash(id))
    }

    pub(super) fn add(&mut self, id: &str) {
        if !self.contains(id) {
            self.hashes.push_back(hash(id));
        }
    }

    /// Adds or removes an ID.
    pub(super) fn set(&mut self, id: &str, is_present: bool) {
        let hash = hash(id);
        self.hashes.retain(|it| *it != hash);
        self.hashes.extend(is_present.then_some(hash));
    }

    /// Forgets old IDs from time to time, except those that a new leader would look up.
    pub(super) fn prune(&mut self, needed_ids: impl FnOnce() -> Vec<String>) {
        if self.hashes.len() <= self.length_after_pruning.max(RECENT_IDS) + PRUNE_INTERVAL {
            return;
        }
        let needed: BTreeSet<u64> = needed_ids().iter().map(|id| hash(id)).collect_set();
        let recent = self.hashes.split_off(self.hashes.len() - RECENT_IDS);
        self.hashes.retain(|hash| needed.contains(hash));
        self.hashes.extend(recent);
        self.length_after_pruning = self.hashes.len();
    }

    pub(super) fn decode(value: &[u8]) -> Option<Self> {
        Some(Self { hashes: codec::decode_frame::<Vec<u64>>(value).ok()?.into(), length_after_pruning: 0 })
    }

    pub(super) fn to_register(&self, name: &str) -> Entry {
        let hashes: Vec<u64> = self.hashes.iter().copied().collect();
        Entry::new(format!("{PREFIX}{name}"), codec::encode(&hashes).ok())
    }
}

fn hash(id: &str) -> u64 {
    let mut prefix = [0; 8];
    prefix.copy_from_slice(&blake3::hash(id.as_bytes()).as_bytes()[..8]);
    u64::from_le_bytes(prefix)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delivery_records_are_read_back_and_bounded() {
        let mut delivered = DeliveryHistory::default();
        for n in 0..5_000 {
            delivered.add(&format!("run-{n}"));
            delivered.prune(|| vec!["run-7".to_owned()]);
            assert!(delivered.hashes.len() <= RECENT_IDS + PRUNE_INTERVAL + 1);
        }
        assert_eq!(["run-6", "run-7", "run-4000"].map(|id| delivered.contains(id)), [false, true, true]);
        let value = delivered.to_register("pager").value.unwrap();
        assert_eq!(DeliveryHistory::decode(&value).unwrap().hashes, delivered.hashes);
        assert_eq!(DeliveryHistory::decode(b"odd"), None);
    }
}
