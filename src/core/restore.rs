//! What a snapshot holds, what a restore makes of it, and the epoch afterwards. Registers that are not named here are saved
//! and restored as they are.
//!
//! # Not here
//!
//! How a restore takes effect as a whole (`cluster::leadership::restore`), and the file (`store::snapshot`).

use std::collections::BTreeMap;

use quorate_proto::message::{Entry, decode_voters};
use quorate_proto::{ClusterId, Epoch, codec};

use crate::cluster::leadership::restore::{LostCluster, RESTORED_EPOCHS, Restore};
use crate::extensible::UnknownFields;
use crate::hold::Hold;
use crate::ids::TaskName;
use crate::records::{self, Owner, Pause, Register, RestorePoint};
use crate::state::{SetAside, StateIndex};

/// The lost clusters that a cluster remembers, and the voters of each. All of them fit into a small value.
const LOST_MAX: usize = 8;
/// With a clock that is behind, the epoch begins at least so far above that of the snapshot.
const EPOCH_STEP: u64 = 1 << 20;

/// Never in a snapshot. The keys of the traffic would decrypt the rest, and let the owner of the file into the cluster.
const NOT_SAVED: &[Register] =
    &[records::KEYRING, records::RECOVERED, records::RESTORE, records::RESTORING, records::REPLACED];
/// These describe the members of a cluster, so the cluster that restores keeps its own.
const OF_MEMBERS: &[Register] = &[
    records::VOTERS,
    records::TIEBREAKER,
    records::KEYRING,
    records::PAST_LEADER,
    records::DRAINED.register,
    records::STEPPED_DOWN.register,
    records::UNABLE.register,
    records::RESIGNATIONS.register,
];
/// The cluster keeps its own, and gets those that it lacks. Its runs may still be alive, and its tokens are in use.
/// The next leader merges the holds.
fn merged() -> impl Iterator<Item = &'static Register> {
    let journal = records::OF_COORDINATOR.iter().filter(|register| register.owner == Owner::Run);
    journal.chain(&[records::TOKEN, records::ACCESS, records::HOLDS.register])
}

fn is_among(kinds: &[Register], key: &str) -> bool {
    kinds.iter().any(|kind| kind.has(key))
}

/// Whether a snapshot has this register.
pub fn is_saved(key: &str) -> bool {
    !is_among(NOT_SAVED, key)
}

/// The clock is not usable for [`first_epoch`]: it is behind the clock of an earlier restore.
pub fn is_clock_behind(saved: Epoch, unix_ms: u64) -> bool {
    unix_ms <= saved.0 || !RESTORED_EPOCHS.contains(&unix_ms)
}

/// The first epoch after a restore. `None`: there is none that the voters would believe.
///
/// It is the time, because no cluster elects a leader each millisecond. So it is above all epochs of the lost cluster and
/// of earlier restores, of which the snapshot knows nothing.
pub fn first_epoch(saved: Epoch, at_least: Epoch, unix_ms: u64) -> Option<Epoch> {
    let by_clock = if is_clock_behind(saved, unix_ms) {
        saved.0.max(RESTORED_EPOCHS.start).saturating_add(EPOCH_STEP + unix_ms / 1000)
    } else {
        unix_ms
    };
    Some(Epoch(by_clock.max(at_least.0))).filter(|epoch| RESTORED_EPOCHS.contains(&epoch.0))
}

/// Turns the registers of one snapshot into those to stage, and then into the decision.
#[derive(Debug)]
pub struct Selection {
    own: ClusterId,
    source: LostCluster,
    /// The clusters that the source had replaced.
    earlier: Vec<LostCluster>,
    /// The holds of the snapshot.
    holds: BTreeMap<TaskName, Vec<Hold>>,
    /// The unsaved states that this cluster knows, and that no restored index has yet.
    unsaved: BTreeMap<String, Vec<SetAside>>,
}

impl Selection {
    /// For a snapshot of the cluster `source` at this epoch, which the cluster `own` restores.
    pub fn new(own: ClusterId, source: ClusterId, epoch: Epoch) -> Self {
        Self {
            own,
            source: LostCluster { id: source, epoch, voters: Vec::new() },
            earlier: Vec::new(),
            holds: BTreeMap::new(),
            unsaved: BTreeMap::new(),
        }
    }

    /// Keeps the unsaved states of one of the cluster's own indexes: their files are newer than any snapshot.
    pub fn keep_unsaved(&mut self, task: &str, index: StateIndex) {
        self.unsaved.extend((!index.set_aside.is_empty()).then(|| (task.to_owned(), index.set_aside)));
    }

    /// The decrypted value to restore. `None`: the register is left out.
    pub fn select(&mut self, key: &str, value: Vec<u8>) -> Option<Vec<u8>> {
        if records::VOTERS.has(key) {
            let voters = decode_voters(&value).ok()?.0.0;
            self.source.voters = voters.iter().map(|voter| voter.instance).take(LOST_MAX).collect();
        }
        if records::RESTORED.has(key) {
            self.earlier = codec::decode_frame::<Restore>(&value).ok()?.lost;
            return None;
        }
        // A cluster knows best which of its own tokens were revoked.
        let is_own_token = self.own == self.source.id && records::TOKEN.has(key);
        // The lost cluster may have carried out a request or an approval after the snapshot.
        let is_order = records::RUN_REQUEST.register.has(key)
            || records::APPROVAL.register.has(key) && records::APPROVAL.decode(&value).is_some_and(|it| it.approved);
        let is_new = is_among(&[records::PAUSE.register, records::RESTORE_POINT.register, records::SYNC.register], key)
            || key == crate::cluster::leadership::registers::VERSION_KEY;
        if !is_saved(key) || is_among(OF_MEMBERS, key) || is_own_token || is_order || is_new {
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
        Some(interrupted(key, &value).unwrap_or(value))
    }

    /// The registers to stage after those of the snapshot. The restore begins this pause, and this epoch.
    pub fn additions(&mut self, pause: &Pause, epoch: Epoch) -> Vec<Entry> {
        let (at, holds) = (pause.since().timestamp(), Some(std::mem::take(&mut self.holds)));
        let point = RestorePoint { at, epoch, holds, unknown: UnknownFields::default() };
        let unsaved = std::mem::take(&mut self.unsaved).into_iter();
        let indexes = unsaved.filter_map(|(task, unsaved)| with_unsaved(&task, None, unsaved));
        indexes.chain([records::PAUSE.put("", pause), records::RESTORE_POINT.put("", &point)]).collect()
    }

    /// The decision. `last`: the last restore of this cluster.
    pub fn decide(self, id: u64, staged: u64, epoch: Epoch, last: Option<Restore>) -> Restore {
        let mut lost: Vec<LostCluster> = Vec::new();
        for cluster in [self.source].into_iter().chain(last.into_iter().flat_map(|it| it.lost)).chain(self.earlier) {
            if cluster.id != self.own && lost.len() < LOST_MAX && lost.iter().all(|known| known.id != cluster.id) {
                lost.push(cluster);
            }
        }
        let kept = OF_MEMBERS.iter().chain(merged()).map(|kind| kind.name.to_owned()).collect();
        Restore { id, staged, epoch, kept, lost }
    }
}

/// The index of a state, with more unsaved states. `None`: it cannot be decoded.
fn with_unsaved(task: &str, index: Option<&[u8]>, unsaved: Vec<SetAside>) -> Option<Entry> {
    let mut index = StateIndex::decode(index).ok()?;
    for aside in unsaved {
        index.set_aside(aside);
    }
    index.entry(task).ok()
}

/// A run that was under way at the time of the snapshot counts as interrupted. Its lock stays, so that the next run finds a
/// lost apply. `None`: the value is not that of such a run.
fn interrupted(key: &str, value: &[u8]) -> Option<Vec<u8>> {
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
        assert_eq!(records::RUN.decode(&restored), Some(run.ended(true)));
    }

    #[test]
    fn unsaved_states_stay_listed_whether_or_not_the_snapshot_has_their_task() {
        let content = crate::state::StateMetadata::of(br#"{"lineage": "l", "serial": 3}"#).unwrap();
        let token = crate::state::Token { epoch: Epoch(7), run: RunId::from_u128(1) };
        let aside = SetAside::of(&content, token, MemberId::new("a1").unwrap(), "errored.tfstate".to_owned(), 0);
        let (own, mut selection) = (StateIndex { set_aside: vec![aside], ..StateIndex::default() }, selection(2));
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
