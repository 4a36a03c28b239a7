//! The writes that stage the parts of a large value.

use quorate_proto::hex;
use quorate_proto::message::Entry;

use super::STAGED;
use crate::parts::PartSet;

impl PartSet {
    /// Returns the key of the staging marker, which exists until a manifest references these parts.
    pub fn staged_key(&self) -> String {
        STAGED.register.key(&hex(&self.id))
    }

    /// Returns the writes that store one part of a large value before any manifest references it.
    pub fn stage(&self, number: u16, bytes: Vec<u8>) -> Vec<Entry> {
        let marker = (number == 0).then(|| STAGED.put(&hex(&self.id), self));
        marker.into_iter().chain([Entry::new(self.key(number), Some(bytes))]).collect()
    }

    /// Returns the write that deletes the staging marker. Must be in the same batch as the manifest.
    pub fn commit(&self) -> Entry {
        Entry::new(self.staged_key(), None)
    }
}
