//! Checks that a version always identifies the same batch, so that a key has one value per version (I3).

use std::collections::BTreeMap;

use quorate_proto::WriteVersion;
use quorate_proto::message::Value;

use super::{CheckFailure, Checker};
use crate::leadership::facts::Fact;

/// The value of each key at each version.
#[derive(Default)]
pub(crate) struct Stamps(BTreeMap<(WriteVersion, String), Option<Value>>);

impl Checker for Stamps {
    fn check(&mut self, fact: &Fact<'_>) -> Result<(), CheckFailure> {
        let Fact::RegisterWritten { key, stamp, value } = fact else { return Ok(()) };
        let known = self.0.entry((*stamp, (*key).to_owned())).or_insert_with(|| value.cloned());
        if known.as_ref() == *value {
            return Ok(());
        }
        Err(("I3", format!("stamp {stamp} of {key} names {known:?} and {value:?}")))
    }
}

#[cfg(test)]
mod tests {
    use super::super::finds;
    use super::*;
    use quorate_proto::{Epoch, Seq};

    #[test]
    fn two_values_with_the_same_version_are_detected() {
        let stamp = WriteVersion { epoch: Epoch(2), seq: Seq(3) };
        let [a, b] = [b"a", b"b"].map(|text| Value::from(text.to_vec()));
        let fact = |value| Fact::RegisterWritten { key: "k", stamp, value: Some(value) };
        assert_eq!(finds(&mut Stamps::default(), &[fact(&a), fact(&a)]), None);
        assert_eq!(finds(&mut Stamps::default(), &[fact(&a), fact(&b)]), Some("I3"));
    }
}
