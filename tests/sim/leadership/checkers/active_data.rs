//! Checks that all data that was acknowledged, served or acted on is in every later leader's registers when it becomes
//! active, unless a later write replaced it (I4, I5).
//!
//! Every value is unique, so it has one *origin*: the version of its first write. The origin does not change when the
//! value is rewritten under newer epochs. A later value has a higher origin.
//!
//! A deletion is also a write, but may leave nothing behind, not even a tombstone. If a leader has no value for a key,
//! a sufficiently recent deletion must have been written.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::cluster::leadership::registers::Registers;
use quorate_proto::message;
use quorate_proto::{BlobHash, Epoch, WriteVersion};

use super::{CheckFailure, Checker};
use crate::leadership::facts::{Fact, Value};

/// The obligations: every leader above this epoch must have at least this origin.
type RequiredValues = BTreeMap<String, BTreeMap<Epoch, (WriteVersion, &'static str)>>;

#[derive(Default)]
pub(crate) struct ActiveData {
    origins: BTreeMap<Value, WriteVersion>,
    required: RequiredValues,
    /// When each key was deleted.
    deleted: BTreeMap<String, BTreeSet<WriteVersion>>,
    /// The data of each leader when it became active.
    active: BTreeMap<Epoch, BTreeMap<String, WriteVersion>>,
}

/// Returns the unique value in a user key's register.
pub(crate) fn value_of(value: Option<&message::Value>) -> Option<Value> {
    let bytes = match value? {
        message::Value::Inline(bytes) => &bytes[..],
        message::Value::Blob { hash, .. } => &hash.0[..8],
    };
    Some(Value::from_le_bytes(bytes.try_into().ok()?))
}

/// Returns the hash that represents the blob with this value.
pub(crate) fn hash_of(value: Value) -> BlobHash {
    let mut hash = [0xb1; 32];
    hash[..8].copy_from_slice(&value.to_le_bytes());
    BlobHash(hash)
}

impl ActiveData {
    fn origins_of(&self, registers: &Registers) -> BTreeMap<String, WriteVersion> {
        let origin = |(key, (_, value)): (&String, &(WriteVersion, Option<message::Value>))| {
            Some((key.clone(), *self.origins.get(&value_of(value.as_ref())?)?))
        };
        registers.iter().filter_map(origin).collect()
    }

    /// Checks that the leader of `epoch` has all required data in its registers.
    pub(crate) fn check_required_data(&self, epoch: Epoch, registers: &Registers) -> Result<(), CheckFailure> {
        self.compare(epoch, &self.origins_of(registers))
    }

    fn compare(&self, epoch: Epoch, leader_origins: &BTreeMap<String, WriteVersion>) -> Result<(), CheckFailure> {
        for (key, required) in &self.required {
            for (under, (origin, invariant)) in required.range(..epoch) {
                let found = leader_origins.get(key);
                if !self.is_recent_enough(key, found, origin) {
                    let text = format!(
                        "the leader of epoch {epoch} has {key} as first written by {found:?}, \
                         but {origin} was agreed under epoch {under}"
                    );
                    return Err((invariant, text));
                }
            }
        }
        Ok(())
    }

    /// Whether the value that was found for a key is new enough.
    fn is_recent_enough(&self, key: &str, found: Option<&WriteVersion>, origin: &WriteVersion) -> bool {
        match found {
            Some(found) => found >= origin,
            None => self.deleted.get(key).and_then(BTreeSet::last).is_some_and(|deleted| deleted >= origin),
        }
    }

    fn require_value(
        &mut self,
        key: &str,
        value: Value,
        under: Option<Epoch>,
        invariant: &'static str,
    ) -> Result<(), CheckFailure> {
        let Some(origin) = self.origins.get(&value).copied() else { return Ok(()) };
        let under = under.unwrap_or(origin.epoch);
        let required = self.required.entry(key.to_owned()).or_default();
        let before = required.entry(under).or_insert((origin, invariant));
        if before.0 > origin {
            return Ok(());
        }
        *before = (origin, invariant);
        // A previous leader may acknowledge a write late. Every later leader must already have had the value.
        for (epoch, leader_origins) in self.active.range(under.next()..) {
            let found = leader_origins.get(key);
            if !self.is_recent_enough(key, found, &origin) {
                let text = format!(
                    "{key} of {origin} is agreed under epoch {under}, but the leader of epoch {epoch} \
                     became active with {found:?}"
                );
                return Err((invariant, text));
            }
        }
        Ok(())
    }
}

impl Checker for ActiveData {
    fn check(&mut self, fact: &Fact<'_>) -> Result<(), CheckFailure> {
        match fact {
            Fact::Proposed { value, stamp: version } => {
                self.origins.insert(*value, *version);
                Ok(())
            }
            Fact::Deleted { key, value, stamp: version } => {
                self.origins.insert(*value, *version);
                self.deleted.entry((*key).to_owned()).or_default().insert(*version);
                Ok(())
            }
            Fact::Acknowledged { key, value } => self.require_value(key, *value, None, "I4"),
            Fact::Served { key, value, epoch } => self.require_value(key, *value, Some(*epoch), "I5"),
            Fact::Active { epoch, registers } => {
                let leader_origins = self.origins_of(registers);
                self.compare(*epoch, &leader_origins)?;
                self.active.insert(*epoch, leader_origins);
                Ok(())
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::finds;
    use super::*;
    use quorate_proto::Seq;

    fn stamp(epoch: u64, seq: u64) -> WriteVersion {
        WriteVersion { epoch: Epoch(epoch), seq: Seq(seq) }
    }

    fn registers(value: Value) -> Registers {
        Registers::from([("k".to_owned(), (stamp(2, 1), Some(message::Value::from(value.to_le_bytes().to_vec()))))])
    }

    const WRITTEN: [Fact<'static>; 2] = [
        Fact::Proposed { value: 7, stamp: WriteVersion { epoch: Epoch(1), seq: Seq(1) } },
        Fact::Proposed { value: 8, stamp: WriteVersion { epoch: Epoch(1), seq: Seq(2) } },
    ];

    #[test]
    fn an_acknowledged_write_missing_on_the_next_leader_is_detected() {
        let [seven, eight] = WRITTEN;
        let acknowledged = Fact::Acknowledged { key: "k", value: 8 };
        let (old, new) = (registers(7), registers(8));
        let lost =
            [seven.clone(), eight.clone(), acknowledged.clone(), Fact::Active { epoch: Epoch(2), registers: &old }];
        assert_eq!(finds(&mut ActiveData::default(), &lost), Some("I4"));
        let kept =
            [seven.clone(), eight.clone(), acknowledged.clone(), Fact::Active { epoch: Epoch(2), registers: &new }];
        assert_eq!(finds(&mut ActiveData::default(), &kept), None);
        let late = [seven, eight, Fact::Active { epoch: Epoch(2), registers: &old }, acknowledged];
        assert_eq!(finds(&mut ActiveData::default(), &late), Some("I4"));
    }

    #[test]
    fn a_deleted_value_is_a_violation_only_if_it_reappears() {
        let [seven, eight] = WRITTEN;
        let deleted = Fact::Deleted { key: "k", value: 9, stamp: stamp(1, 3) };
        let acknowledged = |value| Fact::Acknowledged { key: "k", value };
        let (old, none) = (registers(8), Registers::new());
        let active = |registers| Fact::Active { epoch: Epoch(2), registers };
        let history = [seven.clone(), eight.clone(), acknowledged(8), deleted.clone(), acknowledged(9)];
        let with = |last| history.iter().cloned().chain([last]).collect::<Vec<_>>();
        assert_eq!(finds(&mut ActiveData::default(), &with(active(&old))), Some("I4"));
        assert_eq!(finds(&mut ActiveData::default(), &with(active(&none))), None);
        let unanswered = [seven, eight, acknowledged(8), deleted, active(&none)];
        assert_eq!(finds(&mut ActiveData::default(), &unanswered), None, "it may have been carried out");
    }

    #[test]
    fn losing_a_previously_served_value_is_detected() {
        let [seven, eight] = WRITTEN;
        let old = registers(7);
        let served = Fact::Served { key: "k", value: 8, epoch: Epoch(2) };
        let history = [seven, eight, served, Fact::Active { epoch: Epoch(3), registers: &old }];
        assert_eq!(finds(&mut ActiveData::default(), &history), Some("I5"));
    }
}
