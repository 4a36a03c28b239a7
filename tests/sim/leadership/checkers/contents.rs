//! Checks that a leader has the large values that its registers reference (I4, I5).

use super::{CheckFailure, Checker};
use crate::leadership::facts::Fact;

#[derive(Default)]
pub(crate) struct Contents;

impl Checker for Contents {
    fn check(&mut self, fact: &Fact<'_>) -> Result<(), CheckFailure> {
        match fact {
            Fact::Contents { key, epoch, on_disk: false } => {
                Err(("contents", format!("the leader of epoch {epoch} has {key}, but not its contents")))
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::finds;
    use super::*;
    use quorate_proto::Epoch;

    #[test]
    fn a_leader_missing_value_contents_on_disk_is_detected() {
        let fact = |on_disk| Fact::Contents { key: "k", epoch: Epoch(2), on_disk };
        assert_eq!(finds(&mut Contents, &[fact(true), fact(true)]), None);
        assert_eq!(finds(&mut Contents, &[fact(true), fact(false)]), Some("contents"));
    }
}
