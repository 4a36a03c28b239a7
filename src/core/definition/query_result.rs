//! Query results, as cached by the leader.

use std::sync::Arc;

use super::fingerprint::digest;
use super::{Data, Instance, TaskSpec};

/// A query result, with precomputed hashes shared by all tasks that use the query.
#[derive(Debug, Clone)]
#[cfg_attr(any(test, feature = "testing"), derive(PartialEq))]
pub(crate) struct QueryResult {
    pub(crate) data: Arc<Data>,
    /// The hashed name and the hashed contents of each instance.
    pub(crate) hashes: Vec<(u64, u64)>,
    /// A hash of the data that can trigger a condition. Excludes health check output and catalog tags.
    pub(crate) digest: u64,
    /// The [failing](Instance::is_failing) instances, which are not part of `data`. Each has its hashed name, and is in the
    /// form that it had while it passed.
    pub(crate) failing: Vec<(u64, Instance)>,
}

impl QueryResult {
    /// Hashes a result. Most changes affect only a few instances, so the unchanged prefix and suffix reuse their hashes
    /// from `previous`.
    pub(crate) fn new(data: Arc<Data>, previous: Option<&Self>) -> Self {
        let (old, old_hashes) = previous.map_or_default(|it| (it.data.instances(), it.hashes.as_slice()));
        let new = data.instances();
        let (prefix_len, suffix_len) = common_ends(old, new);
        let changed_hashes: Vec<(u64, u64)> =
            new[prefix_len..new.len() - suffix_len].iter().map(|it| (hashed_name(it), it.digest())).collect();
        let hashes =
            [&old_hashes[..prefix_len], changed_hashes.as_slice(), &old_hashes[old_hashes.len() - suffix_len..]]
                .concat();
        let digest = match &*data {
            Data::Services(_) => hashes.iter().map(|(_, contents)| *contents).fold(1, u64::wrapping_add),
            Data::Catalog(names) => digest(&names.keys().collect::<Vec<_>>()),
            Data::Kv(pairs) => digest(pairs),
        };
        Self { data, hashes, digest, failing: Vec::new() }
    }

    /// Returns a hash of the data that can trigger this task. For one with templates, that includes the catalog's tags.
    pub(crate) fn digest_for(&self, spec: &TaskSpec) -> u64 {
        match &*self.data {
            Data::Catalog(tags) if spec.has_templates() => digest(tags),
            _ => self.digest,
        }
    }

    /// Returns the instances in `data`, each with its hashed name.
    pub(crate) fn named_instances(&self) -> impl Iterator<Item = (u64, &Instance)> {
        self.hashes.iter().map(|(name, _)| *name).zip(self.data.instances())
    }
}

/// Returns how many instances two lists have in common at their start, and then at their end.
pub(crate) fn common_ends(old: &[Instance], new: &[Instance]) -> (usize, usize) {
    let is_same = |(old, new): &(&Instance, &Instance)| old == new;
    let prefix_len = old.iter().zip(new).take_while(is_same).count();
    let suffixes = old[prefix_len..].iter().rev().zip(new[prefix_len..].iter().rev());
    (prefix_len, suffixes.take_while(is_same).count())
}

/// Hashes an instance's identity. The hash is persisted, so it must be stable across versions and machines.
pub fn hashed_name(instance: &Instance) -> u64 {
    let mut hasher = blake3::Hasher::new();
    for part in [instance.name.as_bytes(), &[0], instance.key().as_bytes()] {
        hasher.update(part);
    }
    let mut prefix = [0; 8];
    prefix.copy_from_slice(&hasher.finalize().as_bytes()[..8]);
    u64::from_le_bytes(prefix)
}
