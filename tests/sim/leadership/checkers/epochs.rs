//! Checks that a process's highest known epoch never decreases.

use quorate_proto::Epoch;

use super::{CheckFailure, Checker};
use crate::leadership::facts::Fact;

/// The highest known epochs, indexed by process number.
#[derive(Default)]
pub(crate) struct Epochs(Vec<Epoch>);

impl Checker for Epochs {
    fn check(&mut self, fact: &Fact<'_>) -> Result<(), CheckFailure> {
        let Fact::HighestEpoch { life, epoch } = fact else { return Ok(()) };
        let index = *life as usize;
        if self.0.len() <= index {
            self.0.resize(index + 1, Epoch(0));
        }
        let known = &mut self.0[index];
        if epoch < known {
            return Err(("epoch", format!("process {life} knew epoch {known} and now knows only {epoch}")));
        }
        *known = *epoch;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::finds;
    use super::*;

    #[test]
    fn a_decreasing_epoch_is_detected() {
        let fact = |life, epoch| Fact::HighestEpoch { life, epoch: Epoch(epoch) };
        assert_eq!(finds(&mut Epochs::default(), &[fact(1, 5), fact(2, 1), fact(1, 5)]), None);
        assert_eq!(finds(&mut Epochs::default(), &[fact(1, 5), fact(1, 4)]), Some("epoch"));
    }
}
