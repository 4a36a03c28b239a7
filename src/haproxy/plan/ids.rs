//! Gives each server an ID that depends on its name, so that all machines hash requests alike.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use sha2::{Digest as _, Sha256};

/// Above the IDs that HAProxy assigns, which count from 1. Its hash ring repeats at the end of this range.
const IDS: Range<u64> = 1 << 16..1 << 20;

/// The IDs of all servers in a running backend.
pub(crate) type RunningIds<'a> = BTreeMap<&'a str, u64>;

/// Returns a unique ID for each server in `saved`, which has the IDs of their lines, sorted by name. The operator's lines
/// have the `reserved` ones.
pub(crate) fn assign(saved: &[(&str, Option<u64>)], reserved: BTreeSet<u64>, running: &RunningIds<'_>) -> Vec<u64> {
    let mut taken = reserved;
    let held: BTreeSet<u64> = running.values().copied().collect();
    // A line keeps its ID, unless `add server` would reject it.
    let keep = |(name, id): &(&str, Option<u64>)| {
        id.filter(|id| *id != 0 && (running.contains_key(name) || !held.contains(id)) && taken.insert(*id))
    };
    let mut ids: Vec<_> = saved.iter().map(keep).collect();
    // A returning server keeps the ID that it runs with.
    for (id, (name, _)) in ids.iter_mut().zip(saved).filter(|(id, _)| id.is_none()) {
        *id = running.get(name).copied().filter(|id| IDS.contains(id) && taken.insert(*id));
    }
    let mut taken: BTreeSet<u64> = taken.union(&held).map(|id| id % IDS.end).collect();
    let mut first_free = |name: &str| {
        let mut candidates = (0..u64::MAX).map(|attempt| derive(name, attempt));
        candidates.find(|candidate| taken.insert(*candidate)).expect("a backend has fewer servers than there are IDs")
    };
    ids.into_iter().zip(saved).map(|(id, (name, _))| id.unwrap_or_else(|| first_free(name))).collect()
}

/// Never change this formula: machines with different versions of the program must hash alike.
fn derive(name: &str, attempt: u64) -> u64 {
    let digest = Sha256::digest(format!("{name} {attempt}"));
    IDS.start + digest.iter().fold(0, |rest, byte| (rest * 256 + u64::from(*byte)) % (IDS.end - IDS.start))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// These two derive the same ID.
    const FIRST: &str = "127.0.8.131:8080";
    const SECOND: &str = "127.0.8.182:8080";
    const SHARED: u64 = 70247;

    #[test]
    fn the_formula_is_that_of_all_releases() {
        assert_eq!(["127.0.1.1:8080", FIRST, SECOND].map(|name| derive(name, 0)), [715_607, SHARED, SHARED]);
    }

    #[test]
    fn in_a_collision_the_saved_server_keeps_its_id() {
        let assign = |saved: &[_]| assign(saved, BTreeSet::new(), &RunningIds::new());
        assert_eq!(assign(&[(FIRST, None), (SECOND, None)]), [SHARED, derive(SECOND, 1)]);
        assert_eq!(assign(&[(FIRST, None), (SECOND, Some(SHARED))]), [derive(FIRST, 1), SHARED]);
        assert_eq!(assign(&[(FIRST, Some(8)), (SECOND, Some(8))]), [8, SHARED]);
    }

    #[test]
    fn the_ids_of_the_operator_and_of_running_servers_are_avoided() {
        for reserved in [SHARED, SHARED + IDS.end] {
            assert_eq!(assign(&[(FIRST, None)], [reserved].into(), &RunningIds::new()), [derive(FIRST, 1)]);
        }
        let running = [(SECOND, SHARED)].into();
        assert_eq!(assign(&[(FIRST, Some(SHARED))], BTreeSet::new(), &running), [derive(FIRST, 1)]);
    }

    #[test]
    fn a_returning_server_keeps_its_running_id_unless_haproxy_chose_it() {
        let running = [(FIRST, 3), (SECOND, 100_000)].into();
        assert_eq!(assign(&[(FIRST, None), (SECOND, None)], BTreeSet::new(), &running), [SHARED, 100_000]);
    }
}
