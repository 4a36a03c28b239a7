//! Checks that a newly active leader has all of a batch's writes or none (I16). A later write to a key counts as that
//! key's write.

use std::collections::BTreeMap;

use quorate_core::cluster::leadership::registers::Registers;
use quorate_proto::WriteVersion;
use quorate_proto::message::{Put, Value};

use super::{CheckFailure, Checker};
use crate::leadership::facts::Fact;

/// Returns the second write of the batch with this unique number. The keys rotate, so each differs in age from the
/// first key.
pub(crate) fn second_write(number: u64) -> Put {
    let value = Value::from(u128::from(number).to_le_bytes().to_vec());
    Put { key: format!("second/{}", number % 3), value: Some(value) }
}

#[derive(Default)]
pub(super) struct Batches {
    keys: BTreeMap<WriteVersion, Vec<String>>,
    /// The batch of each write. Values are unique. For deletions, only the latest per key is recorded.
    origins: BTreeMap<Vec<u8>, WriteVersion>,
}

/// Encodes a write for use as an ordered map key.
fn encoded(put: &Put) -> Vec<u8> {
    quorate_proto::codec::encode(put).expect("a write can be encoded")
}

impl Batches {
    fn origin(&self, registers: &Registers, key: &str) -> Option<WriteVersion> {
        let value = registers.get(key).and_then(|(_, value)| value.clone());
        self.origins.get(&encoded(&Put { key: key.to_owned(), value })).copied()
    }

    fn check_atomicity(&self, registers: &Registers) -> Result<(), CheckFailure> {
        for (key, _) in registers.iter().filter(|(_, (_, value))| value.is_some()) {
            let Some(batch) = self.origin(registers, key) else { continue };
            if let Some(lacking) = self.keys[&batch].iter().find(|other| self.origin(registers, other) < Some(batch)) {
                return Err(("I16", format!("a leader has {key} of the batch {batch}, but not {lacking}")));
            }
        }
        Ok(())
    }
}

impl Checker for Batches {
    fn check(&mut self, fact: &Fact<'_>) -> Result<(), CheckFailure> {
        match fact {
            Fact::Batch { stamp, puts } => {
                self.keys.insert(*stamp, puts.iter().map(|put| put.key.clone()).collect());
                for put in *puts {
                    let origin = self.origins.entry(encoded(put)).or_default();
                    *origin = (*origin).max(*stamp);
                }
                Ok(())
            }
            Fact::Active { registers, .. } => self.check_atomicity(registers),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::{Epoch, Seq};

    use super::super::finds;
    use super::*;

    #[test]
    fn a_partial_batch_is_detected_unless_a_later_batch_replaced_the_rest() {
        let stamp = |seq| WriteVersion { epoch: Epoch(1), seq: Seq(seq) };
        let first = [0, 1].map(second_write);
        let second = [4, 5].map(second_write);
        for (has, expected) in [(&[][..], None), (&[0, 4, 5], None), (&[0], Some("I16")), (&[0, 1, 5], Some("I16"))] {
            let puts = has.iter().copied().map(second_write);
            let registers: Registers = puts.map(|put| (put.key, (stamp(9), put.value))).collect();
            let history = [
                Fact::Batch { stamp: stamp(1), puts: &first },
                Fact::Batch { stamp: stamp(2), puts: &second },
                Fact::Active { epoch: Epoch(2), registers: &registers },
            ];
            assert_eq!(finds(&mut Batches::default(), &history), expected, "{has:?}");
        }
    }
}
