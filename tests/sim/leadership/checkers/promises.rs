//! Checks that a voter's durable promise never decreases, and that every promise in a response is durable (I2).

use std::collections::BTreeMap;

use quorate_proto::Epoch;

use super::{CheckFailure, Checker};
use crate::leadership::facts::Fact;

/// Per disk, the highest epoch that was stored or promised in a response.
#[derive(Default)]
pub(crate) struct Promises(BTreeMap<u32, Epoch>);

impl Checker for Promises {
    fn check(&mut self, fact: &Fact<'_>) -> Result<(), CheckFailure> {
        match fact {
            Fact::VoterResponded { disk, epoch } => {
                let highest = self.0.entry(*disk).or_default();
                *highest = (*highest).max(*epoch);
                Ok(())
            }
            Fact::OnDisk { disk, promised } => {
                let highest = self.0.entry(*disk).or_default();
                if promised < highest {
                    return Err(("I2", format!("disk {disk} holds promise {promised}, it had promised {highest}")));
                }
                *highest = *promised;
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

    fn on_disk(promised: u64) -> Fact<'static> {
        Fact::OnDisk { disk: 1, promised: Epoch(promised) }
    }

    #[test]
    fn a_decreasing_promised_epoch_is_detected() {
        assert_eq!(finds(&mut Promises::default(), &[on_disk(1), on_disk(3), on_disk(3)]), None);
        assert_eq!(finds(&mut Promises::default(), &[on_disk(3), on_disk(2)]), Some("I2"));
    }

    #[test]
    fn a_response_with_an_unpersisted_promise_is_detected_after_a_crash() {
        let answered = Fact::VoterResponded { disk: 1, epoch: Epoch(4) };
        assert_eq!(finds(&mut Promises::default(), &[on_disk(3), answered, on_disk(3)]), Some("I2"));
    }
}
