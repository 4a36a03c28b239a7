//! The resources that an unsaved state has and the stored state does not. If they still exist, nothing manages them.

use quorate_proto::bincode_derive::{Decode, Encode};
use serde::{Deserialize, Serialize};

use super::StateFile;
use crate::resource_changes::{Action, ResourceChange, ResourcesToCheck};

/// Maximum total size of the listed addresses, in bytes. Kept small because every run writes the state index several
/// times.
const ADDRESS_BYTES_MAX: usize = 8 << 10;

/// The resources of one unsaved state that may be orphaned.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub struct Orphans {
    /// The total number of resources.
    pub count: u64,
    /// The resource addresses, truncated to a size limit.
    pub addresses: Vec<String>,
}

impl Orphans {
    /// Compares two states by address and ID. Returns `None` if either state's resources are unknown.
    pub(crate) fn find(unsaved: &[u8], stored: &[u8]) -> Option<Self> {
        let (unsaved, stored) =
            (StateFile::read(unsaved).managed_instances()?, StateFile::read(stored).managed_instances()?);
        let (mut orphans, mut size) = (Self::default(), 0);
        for (address, _) in unsaved.difference(&stored) {
            orphans.count += 1;
            size += address.len();
            orphans.addresses.extend((size <= ADDRESS_BYTES_MAX).then(|| address.clone()));
        }
        Some(orphans)
    }

    /// Lists the resources as creations of the apply that could not save them.
    pub(crate) fn to_check(&self) -> ResourcesToCheck {
        let changes = self.addresses.iter().map(|address| ResourceChange::new(Action::Create, address)).collect();
        ResourcesToCheck::new(changes, self.count.saturating_sub(self.addresses.len() as u64))
    }
}
