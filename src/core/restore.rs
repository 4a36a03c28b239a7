//! Decides what a snapshot contains, how a restore transforms it, and which epoch follows. Registers not listed here
//! are saved and restored unchanged.
//!
//! `cluster::leadership::restore` makes a restore atomic, and `store::snapshot` implements the file format.

use std::collections::BTreeMap;

use quorate_proto::message::{Entry, decode_voters};
use quorate_proto::{ClusterId, Epoch, codec};

use crate::cluster::leadership::restore::{LostCluster, RESTORED_EPOCHS, Restore};
use crate::extensible::UnknownFields;
use crate::hold::Hold;
use crate::ids::TaskName;
use crate::records::{self, Owner, Pause, Register, RestorePoint};
use crate::state::{StateIndex, UnsavedStateRecord};

/// Maximum number of lost clusters to record, and of voters for each. Keeps the value small enough to store inline.
const MAX_LOST_CLUSTERS: usize = 8;
/// The minimum increase over the snapshot's epoch when the clock is behind.
const EPOCH_STEP: u64 = 1 << 20;

/// Registers excluded from snapshots. The gossip encryption keys would let anyone with the file decrypt the rest and
/// join the cluster.
const EXCLUDED_REGISTERS: &[Register] = &[
    records::KEYRING,
    records::RECOVERED,
    records::RESTORE,
    records::RESTORING,
    records::REPLACED,
    records::HEALTH.register,
];
/// Registers that describe cluster membership. The restoring cluster keeps its own.
const MEMBERSHIP_REGISTERS: &[Register] = &[
    records::VOTERS,
    records::CONSUL_WITNESS,
    records::KEYRING,
    records::PAST_LEADER,
    records::DRAINED.register,
    records::STEPPED_DOWN.register,
    records::INELIGIBLE.register,
    records::RESIGNATIONS.register,
    records::HEALTH.register,
];
/// Returns the registers that are restored only where the cluster has no value, because its runs may still be alive and
/// its tokens are in use. The next leader merges the holds.
fn merged_registers() -> impl Iterator<Item = &'static Register> {
    let journal = records::COORDINATOR_REGISTERS.iter().filter(|register| register.owner == Owner::Run);
    journal.chain(&[records::TOKEN, records::ACCESS, records::HOLDS.register])
}

fn matches_any(kinds: &[Register], key: &str) -> bool {
    kinds.iter().any(|kind| kind.matches_key(key))
}

/// Whether snapshots include this register.
pub fn is_saved(key: &str) -> bool {
    !matches_any(EXCLUDED_REGISTERS, key)
}

/// Whether the clock is unusable for [`first_epoch`], for example because it is behind that of an earlier restore.
pub fn is_clock_behind(snapshot_epoch: Epoch, unix_ms: u64) -> bool {
    unix_ms <= snapshot_epoch.0 || !RESTORED_EPOCHS.contains(&unix_ms)
}

/// Returns the first epoch after a restore, or `None` if there is none that the voters would accept.
///
/// The epoch is the Unix time in milliseconds. No cluster elects a leader every millisecond, so it exceeds all epochs
/// of the lost cluster and of earlier restores, even those that the snapshot does not record.
pub fn first_epoch(snapshot_epoch: Epoch, min_epoch: Epoch, unix_ms: u64) -> Option<Epoch> {
    let clock_epoch = if is_clock_behind(snapshot_epoch, unix_ms) {
        snapshot_epoch.0.max(RESTORED_EPOCHS.start).saturating_add(EPOCH_STEP + unix_ms / 1000)
    } else {
        unix_ms
    };
    Some(Epoch(clock_epoch.max(min_epoch.0))).filter(|epoch| RESTORED_EPOCHS.contains(&epoch.0))
}

/// Selects and transforms a snapshot's registers for staging, and then builds the record that commits the restore.
#[derive(Debug)]
pub struct RestoreBuilder {
    cluster_id: ClusterId,
    source: LostCluster,
    /// The clusters that the source cluster had replaced.
    replaced_clusters: Vec<LostCluster>,
    /// The holds of the snapshot.
    holds: BTreeMap<TaskName, Vec<Hold>>,
    /// This cluster's unsaved states that have not yet been added to a restored index.
    unsaved_states: BTreeMap<String, Vec<UnsavedStateRecord>>,
}

impl RestoreBuilder {
    /// Starts restoring into the cluster `cluster_id` from a snapshot of `source` taken at `epoch`.
    pub fn new(cluster_id: ClusterId, source: ClusterId, epoch: Epoch) -> Self {
        Self {
            cluster_id,
            source: LostCluster { id: source, epoch, voters: Vec::new() },
            replaced_clusters: Vec::new(),
            holds: BTreeMap::new(),
            unsaved_states: BTreeMap::new(),
        }
    }

    /// Preserves this cluster's records of Terraform states that runs failed to save, because the state files that
    /// those runs left on disk are newer than any snapshot.
    pub fn keep_unsaved(&mut self, task: &str, index: StateIndex) {
        self.unsaved_states.extend((!index.unsaved_states.is_empty()).then(|| (task.to_owned(), index.unsaved_states)));
    }

    /// Returns the decrypted value to restore, or `None` to skip the register.
    pub fn select(&mut self, key: &str, value: Vec<u8>) -> Option<Vec<u8>> {
        if records::VOTERS.matches_key(key) {
            let voters = decode_voters(&value).ok()?.0.0;
            self.source.voters = voters.iter().map(|voter| voter.instance).take(MAX_LOST_CLUSTERS).collect();
        }
        if records::RESTORED.matches_key(key) {
            self.replaced_clusters = codec::decode_frame::<Restore>(&value).ok()?.lost_clusters;
            return None;
        }
        // Restoring a cluster's own snapshot must not bring back revoked tokens.
        let is_own_token = self.cluster_id == self.source.id && records::TOKEN.matches_key(key);
        // The lost cluster may have carried out a request or an approval after the snapshot.
        let is_operator_request = records::RUN_REQUEST.register.matches_key(key)
            || records::APPROVAL.register.matches_key(key)
                && records::APPROVAL.decode(&value).is_some_and(|it| it.approved);
        let is_regenerated =
            matches_any(&[records::PAUSE.register, records::RESTORE_POINT.register, records::SYNC.register], key)
                || key == crate::cluster::leadership::registers::VERSION_KEY;
        if !is_saved(key)
            || matches_any(MEMBERSHIP_REGISTERS, key)
            || is_own_token
            || is_operator_request
            || is_regenerated
        {
            return None;
        }
        if let Some(task) = key.strip_prefix(records::HOLDS.register.name) {
            self.holds.extend(records::HOLDS.decode(&value).map(|holds| (task.into(), holds)));
        }
        if let Some((task, unsaved)) =
            key.strip_prefix(records::STATE.name).and_then(|it| self.unsaved_states.remove_entry(it))
        {
            return Some(with_unsaved(&task, Some(&value), unsaved).and_then(|entry| entry.value).unwrap_or(value));
        }
        Some(mark_interrupted(key, &value).unwrap_or(value))
    }

    /// Returns the registers to stage after the snapshot's. The restored cluster starts in `epoch` with `pause` active.
    pub fn extra_entries(&mut self, pause: &Pause, epoch: Epoch) -> Vec<Entry> {
        let (at, holds) = (pause.since().as_second(), Some(std::mem::take(&mut self.holds)));
        let restore_point = RestorePoint { at, epoch, holds, unknown: UnknownFields::default() };
        let unsaved = std::mem::take(&mut self.unsaved_states).into_iter();
        let indexes = unsaved.filter_map(|(task, unsaved)| with_unsaved(&task, None, unsaved));
        indexes.chain([records::PAUSE.put("", pause), records::RESTORE_POINT.put("", &restore_point)]).collect()
    }

    /// Builds the record that commits the restore. `previous_restore` is this cluster's, not the snapshot's.
    pub fn build(self, id: u64, staged_count: u64, epoch: Epoch, previous_restore: Option<Restore>) -> Restore {
        let mut lost_clusters: Vec<LostCluster> = Vec::new();
        for cluster in [self.source]
            .into_iter()
            .chain(previous_restore.into_iter().flat_map(|it| it.lost_clusters))
            .chain(self.replaced_clusters)
        {
            if cluster.id != self.cluster_id
                && lost_clusters.len() < MAX_LOST_CLUSTERS
                && lost_clusters.iter().all(|existing| existing.id != cluster.id)
            {
                lost_clusters.push(cluster);
            }
        }
        let retained_keys =
            MEMBERSHIP_REGISTERS.iter().chain(merged_registers()).map(|kind| kind.name.to_owned()).collect();
        Restore { id, staged_count, epoch, retained_keys, lost_clusters }
    }
}

/// Adds unsaved states to a state index. Returns `None` if the index cannot be decoded.
fn with_unsaved(task: &str, index: Option<&[u8]>, unsaved: Vec<UnsavedStateRecord>) -> Option<Entry> {
    let mut index = StateIndex::decode(index).ok()?;
    for record in unsaved {
        index.record_unsaved(record);
    }
    index.entry(task).ok()
}

/// Marks a run that was in progress during the snapshot as interrupted. Its lock is retained, so that the next run
/// detects a lost apply. Returns `None` for any other value.
fn mark_interrupted(key: &str, value: &[u8]) -> Option<Vec<u8>> {
    records::RUN.register.matches_key(key).then(|| records::journal::mark_interrupted(value))?
}

#[cfg(test)]
mod tests {
    use quorate_proto::MemberId;
    use quorate_proto::message::INLINE_MAX;

    use super::*;
    use crate::journal::JournalEntry;
    use crate::task::RunId;

    const NOW: u64 = 1_800_000_000_000;

    #[test]
    fn a_later_restore_starts_above_any_epoch_reachable_from_an_earlier_one() {
        let first = first_epoch(Epoch(7), Epoch(2), NOW).unwrap();
        let a_leader_every_10_ms = Epoch(first.0 + 100);
        for snapshot_epoch in [Epoch(7), first, a_leader_every_10_ms] {
            assert!(first_epoch(snapshot_epoch, Epoch(2), NOW + 1000).unwrap() > a_leader_every_10_ms);
        }
        assert_eq!(first_epoch(Epoch(7), Epoch(NOW * 2), NOW), Some(Epoch(NOW * 2)));
        assert_eq!(first_epoch(Epoch(7), Epoch(1 << 53), NOW), None);
    }

    #[test]
    fn a_wrong_clock_still_gives_an_epoch_far_above_that_of_the_snapshot() {
        for (snapshot_epoch, clock) in [(7, 0), (NOW, 0), (NOW, NOW - 5000), (NOW, 1 << 50)] {
            let [one, later] =
                [clock, clock + 1000].map(|at| first_epoch(Epoch(snapshot_epoch), Epoch(2), at).unwrap());
            assert!(
                one.0 >= snapshot_epoch + EPOCH_STEP && later > one && later.0 < 1 << 53,
                "{snapshot_epoch} {clock}"
            );
        }
    }

    fn selection(own: u8) -> RestoreBuilder {
        RestoreBuilder::new(ClusterId([own; 16]), ClusterId([1; 16]), Epoch(7))
    }

    #[test]
    fn restore_skips_membership_and_operator_requests_but_keeps_unknown_registers() {
        let is_restored = |own, key| selection(own).select(key, vec![1]).is_some();
        for key in ["voters", "keyring", "access/cluster-version", "drained/a", "asked/a", "pause", "restore"] {
            assert!(!is_restored(2, key), "{key}");
        }
        for key in ["task/a", "state-content/a/1", "token/a", "access/bootstrap", "of-a-later-version/a"] {
            assert!(is_restored(2, key), "{key}");
        }
        assert!(!is_restored(1, "token/a"), "it may have been revoked");
    }

    #[test]
    fn an_in_flight_run_is_restored_as_interrupted() {
        let agent = MemberId::new("a1").unwrap();
        let run = JournalEntry::new(Epoch(7), RunId::from_bytes([1; 16]), agent, 1);
        let restored = selection(2).select("run/a", records::RUN.put("a", &run).value.unwrap()).unwrap();
        assert_eq!(records::RUN.decode(&restored), Some(run.into_finished(true)));
    }

    #[test]
    fn unsaved_states_stay_listed_whether_or_not_the_snapshot_has_their_task() {
        let content = crate::state::StateMetadata::parse(br#"{"lineage": "l", "serial": 3}"#).unwrap();
        let token = crate::state::Token { epoch: Epoch(7), run: RunId::from_u128(1) };
        let record =
            UnsavedStateRecord::new(&content, token, MemberId::new("a1").unwrap(), "errored.tfstate".to_owned(), 0);
        let (own, mut selection) = (StateIndex { unsaved_states: vec![record], ..StateIndex::default() }, selection(2));
        selection.keep_unsaved("a", own.clone());
        selection.keep_unsaved("b", own.clone());
        let snapshot_epoch = StateIndex { latest_version: 4, ..StateIndex::default() }.entry("a").unwrap();
        let restored = selection.select(&snapshot_epoch.key, snapshot_epoch.value.unwrap());
        assert_eq!(StateIndex::decode(restored.as_deref()).unwrap(), StateIndex { latest_version: 4, ..own.clone() });
        let added = selection
            .extra_entries(&Pause::new(String::new(), String::new(), jiff::Timestamp::UNIX_EPOCH, None), Epoch(NOW));
        assert_eq!((&added[0], added.len()), (&own.entry("b").unwrap(), 3));
    }

    #[test]
    fn a_restore_record_excludes_the_local_cluster_and_fits_inline() {
        assert_eq!(selection(1).build(1, 1, Epoch(NOW), None).lost_clusters, []);
        let voters = vec![quorate_proto::Instance([9; 16]); MAX_LOST_CLUSTERS];
        let lost = (2..20).map(|id| LostCluster { id: ClusterId([id; 16]), epoch: Epoch(NOW), voters: voters.clone() });
        let last = Restore { lost_clusters: lost.collect(), ..selection(2).build(1, 1, Epoch(NOW), None) };
        let next = selection(2).build(u64::MAX, 1, Epoch(NOW), Some(last));
        assert_eq!(next.lost_clusters.iter().map(|lost| lost.id.0[0]).collect::<Vec<_>>(), [1, 3, 4, 5, 6, 7, 8, 9]);
        assert!(codec::encode(&next).unwrap().len() < INLINE_MAX);
    }
}
