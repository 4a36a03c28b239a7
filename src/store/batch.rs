//! The encoded records of one transaction.

use std::collections::BTreeMap;

use super::error::DbError;
use super::format::FORMAT_PRUNED;
use super::record::Record;

/// The last value of each key in a transaction, or `None` if the key is removed.
///
/// A failover rewrites more pages than the cache holds. In key order, each page is read and written only once.
#[derive(Debug, Default)]
pub(super) struct Batch(BTreeMap<String, Option<Vec<u8>>>);

impl Batch {
    /// Encodes records in the order in which they take effect.
    pub(super) fn from_records(records: impl IntoIterator<Item = Record>) -> Result<Self, DbError> {
        let mut batch = Self::default();
        let mut has_removals = false;
        for record in records {
            has_removals |= record.is_removal();
            batch.add(&record)?;
        }
        if has_removals {
            batch.add(&Record::Format(FORMAT_PRUNED))?;
        }
        Ok(batch)
    }

    /// Adds a record, which replaces an earlier one with the same key.
    pub(super) fn add(&mut self, record: &Record) -> Result<(), DbError> {
        let key = record.key();
        let value = if record.is_removal() { None } else { Some(record.encode(&key)?) };
        self.0.insert(key, value);
        Ok(())
    }

    /// The total size of the values.
    pub(super) fn bytes(&self) -> usize {
        self.0.values().flatten().map(Vec::len).sum()
    }

    /// The keys in ascending order, with their values.
    pub(super) fn into_rows(self) -> impl Iterator<Item = (String, Option<Vec<u8>>)> {
        self.0.into_iter()
    }
}
