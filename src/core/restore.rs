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
const LOST_MAX: usize = 8;
/// The minimum increase over the snapshot's epoch when the clock is behind.
const EPOCH_STEP: u64 = 1 << 20;

/// Registers excluded from snapshots. The gossip encryption keys would let anyone with the file decrypt the rest and
/// join the cluster.
const NOT_SAVED: &[Register] =
    &[records::KEYRING, records::RECOVERED, records::RESTORE, records::RESTORING, records::REPLACED];
/// Registers that describe cluster membership. The restoring cluster keeps its own.
const MEMBERSHIP_REGISTERS: &[Register] = &[
    records::VOTERS,
    records::TIEBREAKER,
    records::KEYRING,
    records::PAST_LEADER,
    records::DRAINED.register,
    records::STEPPED_DOWN.register,
    records::INELIGIBLE.register,
    records::RESIGNATIONS.register,
];
/// Returns the registers that are restored only where the cluster has no value, because its runs may still be alive and
/// its tokens are in use. The next leader merges the holds.
fn merged_registers() -> impl Iterator<Item = &'static Register> {
    let journal = records::COORDINATOR_REGISTERS.iter().filter(|register| register.owner == Owner::Run);
    journal.chain(&[records::TOKEN, records::ACCESS, records::HOLDS.register])
}

fn is_among(kinds: &[Register], key: &str) -> bool {
    kinds.iter().any(|kind| kind.has(key))
}

/// Whether snapshots include this register.
pub fn is_saved(key: &str) -> bool {
    !is_among(NOT_SAVED, key)
}

/// Whether the clock is unusable for [`first_epoch`], for example because it is behind that of an earlier restore.
pub fn is_clock_behind(saved: Epoch, unix_ms: u64) -> bool {
    unix_ms <= saved.0 || !RESTORED_EPOCHS.contains(&unix_ms)
}

/// Returns the first epoch after a restore, or `None` if there is none that the voters would accept.
///
/// The epoch is the Unix time in milliseconds. No cluster elects a leader every millisecond, so it exceeds all epochs
/// of the lost cluster and of earlier restores, even those that the snapshot does not record.
pub fn first_epoch(saved: Epoch, at_least: Epoch, unix_ms: u64) -> Option<Epoch> {
    let by_clock = if is_clock_behind(saved, unix_ms) {
        saved.0.max(RESTORED_EPOCHS.start).saturating_add(EPOCH_STEP + unix_ms / 1000)
    } else {
        unix_ms
    };
    Some(Epoch(by_clock.max(at_least.0))).filter(|epoch| RESTORED_EPOCHS.contains(&epoch.0))
}

/// Selects and transforms a snapshot's registers for staging, and then builds the record that commits the restore.
#[derive(Debug)]
pub struct Selection {
    own: ClusterId,
    source: LostCluster,
    /// The clusters that the source cluster had replaced.
    earlier: Vec<LostCluster>,
    /// The holds of the snapshot.
    holds: BTreeMap<TaskName, Vec<Hold>>,
    /// This cluster's unsaved states that have not yet been added to a restored index.
    unsaved: BTreeMap<String, Vec<UnsavedStateRecord>>,
}

impl Selection {
    /// Starts restoring into the cluster `cluster_id` from a snapshot of `source` taken at `epoch`.
    pub fn new(own: ClusterId, source: ClusterId, epoch: Epoch) -> Self {
        Self {
            own,
            source: LostCluster { id: source, epoch, voters: Vec::new() },
            earlier: Vec::new(),
            holds: BTreeMap::new(),
            unsaved: BTreeMap::new(),
        }
    }

    /// Preserves this cluster's records of Terraform states that runs failed to save, because the state files that
    /// those runs left on disk are newer than any snapshot.
    pub fn keep_unsaved(&mut self, task: &str, index: StateIndex) {
        self.unsaved.extend((!index.set_aside.is_empty()).then(|| (task.to_owned(), index.set_aside)));
    }

    /// Returns the decrypted value to restore, or `None` to skip the register.
    pub fn select(&mut self, key: &str, value: Vec<u8>) -> Option<Vec<u8>> {
        if records::VOTERS.has(key) {
            let voters = decode_voters(&value).ok()?.0.0;
            self.source.voters = voters.iter().map(|voter| voter.instance).take(LOST_MAX).collect();
        }
        if records::RESTORED.has(key) {
            self.earlier = codec::decode_frame::<Restore>(&value).ok()?.lost;
            return None;
        }
        // Restoring a cluster's own snapshot must not bring back revoked tokens.
        let is_own_token = self.own == self.source.id && records::TOKEN.has(key);
        // The lost cluster may have carried out a request or an approval after the snapshot.
        let is_operator_request = records::RUN_REQUEST.register.has(key)
            || records::APPROVAL.register.has(key) && records::APPROVAL.decode(&value).is_some_and(|it| it.approved);
        let is_new = is_among(&[records::PAUSE.register, records::RESTORE_POINT.register, records::SYNC.register], key)
            || key == crate::cluster::leadership::registers::VERSION_KEY;
        if !is_saved(key) || is_among(MEMBERSHIP_REGISTERS, key) || is_own_token || is_operator_request || is_new {
            return None;
        }
        if let Some(task) = key.strip_prefix(records::HOLDS.register.name) {
            self.holds.extend(records::HOLDS.decode(&value).map(|holds| (task.into(), holds)));
        }
        if let Some((task, unsaved)) =
            key.strip_prefix(records::STATE.name).and_then(|it| self.unsaved.remove_entry(it))
        {
            return Some(with_unsaved(&task, Some(&value), unsaved).and_then(|entry| entry.value).unwrap_or(value));
        }
        Some(mark_interrupted(key, &value).unwrap_or(value))
    }

    /// Returns the registers to stage after the snapshot's. The restored cluster starts in `epoch` with `pause` active.
    pub fn additions(&mut self, pause: &Pause, epoch: Epoch) -> Vec<Entry> {
        let (at, holds) = (pause.since().timestamp(), Some(std::mem::take(&mut self.holds)));
        let point = RestorePoint { at, epoch, holds, unknown: UnknownFields::default() };
        let unsaved = std::mem::take(&mut self.unsaved).into_iter();
        let indexes = unsaved.filter_map(|(task, unsaved)| with_unsaved(&task, None, unsaved));
        indexes.chain([records::PAUSE.put("", pause), records::RESTORE_POINT.put("", &point)]).collect()
    }

    /// Builds the record that commits the restore. `previous_restore` is this cluster's, not the snapshot's.
    pub fn decide(self, id: u64, staged: u64, epoch: Epoch, last: Option<Restore>) -> Restore {
        let mut lost: Vec<LostCluster> = Vec::new();
        for cluster in [self.source].into_iter().chain(last.into_iter().flat_map(|it| it.lost)).chain(self.earlier) {
            if cluster.id != self.own && lost.len() < LOST_MAX && lost.iter().all(|known| known.id != cluster.id) {
                lost.push(cluster);
            }
        }
        let kept = MEMBERSHIP_REGISTERS.iter().chain(merged_registers()).map(|kind| kind.name.to_owned()).collect();
        Restore { id, staged, epoch, kept, lost }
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
    records::RUN.register.has(key).then(|| records::journal::interrupt(value))?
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
    fn a_later_restore_begins_above_all_that_an_earlier_one_can_reach() {
        let first = first_epoch(Epoch(7), Epoch(2), NOW).unwrap();
        let a_leader_every_10_ms = Epoch(first.0 + 100);
        for saved in [Epoch(7), first, a_leader_every_10_ms] {
            assert!(first_epoch(saved, Epoch(2), NOW + 1000).unwrap() > a_leader_every_10_ms);
        }
        assert_eq!(first_epoch(Epoch(7), Epoch(NOW * 2), NOW), Some(Epoch(NOW * 2)));
        assert_eq!(first_epoch(Epoch(7), Epoch(1 << 53), NOW), None);
    }

    #[test]
    fn a_wrong_clock_still_gives_an_epoch_far_above_that_of_the_snapshot() {
        for (saved, clock) in [(7, 0), (NOW, 0), (NOW, NOW - 5000), (NOW, 1 << 50)] {
            let [one, later] = [clock, clock + 1000].map(|at| first_epoch(Epoch(saved), Epoch(2), at).unwrap());
            assert!(one.0 >= saved + EPOCH_STEP && later > one && later.0 < 1 << 53, "{saved} {clock}");
        }
    }

    fn selection(own: u8) -> Selection {
        Selection::new(ClusterId([own; 16]), ClusterId([1; 16]), Epoch(7))
    }

    #[test]
    fn members_and_orders_are_left_out_and_unknown_registers_are_restored() {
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
    fn a_run_that_was_under_way_is_interrupted() {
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
        let (own, mut selection) = (StateIndex { set_aside: vec![record], ..StateIndex::default() }, selection(2));
        selection.keep_unsaved("a", own.clone());
        selection.keep_unsaved("b", own.clone());
        let saved = StateIndex { newest: 4, ..StateIndex::default() }.entry("a").unwrap();
        let restored = selection.select(&saved.key, saved.value.unwrap());
        assert_eq!(StateIndex::decode(restored.as_deref()).unwrap(), StateIndex { newest: 4, ..own.clone() });
        let added = selection
            .additions(&Pause::new(String::new(), String::new(), chrono::DateTime::UNIX_EPOCH, None), Epoch(NOW));
        assert_eq!((&added[0], added.len()), (&own.entry("b").unwrap(), 3));
    }

    #[test]
    fn a_cluster_never_replaces_itself_and_its_decision_is_a_small_value() {
        assert_eq!(selection(1).decide(1, 1, Epoch(NOW), None).lost, []);
        let voters = vec![quorate_proto::Instance([9; 16]); LOST_MAX];
        let lost = (2..20).map(|id| LostCluster { id: ClusterId([id; 16]), epoch: Epoch(NOW), voters: voters.clone() });
        let last = Restore { lost: lost.collect(), ..selection(2).decide(1, 1, Epoch(NOW), None) };
        let next = selection(2).decide(u64::MAX, 1, Epoch(NOW), Some(last));
        assert_eq!(next.lost.iter().map(|lost| lost.id.0[0]).collect::<Vec<_>>(), [1, 3, 4, 5, 6, 7, 8, 9]);
        assert!(codec::encode(&next).unwrap().len() < INLINE_MAX);
    }
}
