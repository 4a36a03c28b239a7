//! The stored names and hashes of the inputs of a task's latest run.

use quorate_cluster::collections::Collect as _;
use quorate_proto::bincode_derive::{Decode, Encode};
use quorate_proto::codec;

use crate::task::{ChangedKind, InputHashes};

/// Maximum size in bytes before encryption, small enough to store inline.
const MAX_SIZE: usize = 1536;

/// A kind and a name, with the hashes of the inputs.
type NamedHashes = (u8, String, Vec<(u32, u32)>);

/// The stored form of [`InputHashes`]: the kind's index in [`ChangedKind::ALL`], name and hashes. `None` if there were
/// too many.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub struct StoredInputHashes(Option<Vec<NamedHashes>>);

impl From<&InputHashes> for StoredInputHashes {
    fn from(run_inputs: &InputHashes) -> Self {
        let kind_index = |kind: ChangedKind| ChangedKind::ALL.iter().position(|candidate| *candidate == kind);
        let stored = run_inputs.by_name.iter().flatten().filter_map(|((kind, name), hashes)| {
            let hashes = hashes.iter().map(|(key_hash, value_hash)| (*key_hash, *value_hash)).collect();
            Some((u8::try_from(kind_index(*kind)?).ok()?, name.clone(), hashes))
        });
        let stored = Self(run_inputs.by_name.is_some().then(|| stored.collect()));
        let fits = codec::encode(&stored).is_ok_and(|bytes| bytes.len() <= MAX_SIZE);
        if fits { stored } else { Self(None) }
    }
}

impl StoredInputHashes {
    pub(super) fn into_hashes(self) -> InputHashes {
        let by_name = self.0.map(|stored| {
            let entries = stored.into_iter().filter_map(|(kind, name, hashes)| {
                Some(((*ChangedKind::ALL.get(usize::from(kind))?, name), hashes.into_iter().collect_map()))
            });
            entries.collect_map()
        });
        InputHashes { by_name }
    }
}
