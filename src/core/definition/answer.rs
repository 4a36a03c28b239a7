//! The data of a query as the leader keeps it.

use std::sync::Arc;

use super::fingerprint::digest;
use super::{Data, Instance};

/// The answer to a query, with the hashes that all its tasks need.
#[derive(Debug, Clone)]
pub(crate) struct QueryAnswer {
    pub(crate) data: Arc<Data>,
    /// The hashed name and the hashed contents of each instance.
    pub(crate) hashes: Vec<(u64, u64)>,
    /// A hash of what matters to a condition: not the output of health checks, and not the tags in the catalog.
    pub(crate) digest: u64,
}

impl QueryAnswer {
    /// A change mostly concerns few of many instances. So those at both ends keep their hashes from the answer `before`.
    pub(crate) fn new(data: Arc<Data>, before: Option<&Self>) -> Self {
        let (old, known) = before.map(|it| (it.data.instances(), it.hashes.as_slice())).unwrap_or_default();
        let new = data.instances();
        let head = old.iter().zip(new).take_while(|(old, new)| old == new).count();
        let tail = old[head..].iter().rev().zip(new[head..].iter().rev()).take_while(|(old, new)| old == new).count();
        let changed: Vec<(u64, u64)> =
            new[head..new.len() - tail].iter().map(|it| (hashed_name(it), it.digest())).collect();
        let hashes = [&known[..head], changed.as_slice(), &known[known.len() - tail..]].concat();
        let digest = match &*data {
            Data::Services(_) => hashes.iter().map(|(_, contents)| *contents).fold(1, u64::wrapping_add),
            Data::Catalog(names) => digest(&names.keys().collect::<Vec<_>>()),
            Data::Kv(pairs) => digest(pairs),
        };
        Self { data, hashes, digest }
    }
}

/// The hash is stored, so it must be the same in all versions and on all machines.
pub(crate) fn hashed_name(instance: &Instance) -> u64 {
    let mut hasher = blake3::Hasher::new();
    for part in [instance.name.as_bytes(), &[0], instance.key().as_bytes()] {
        hasher.update(part);
    }
    let mut first = [0; 8];
    first.copy_from_slice(&hasher.finalize().as_bytes()[..8]);
    u64::from_le_bytes(first)
}
