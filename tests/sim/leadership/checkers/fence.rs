//! Checks that a resource's fence never decreases (I8).

use quorate_proto::Epoch;

use super::{CheckFailure, Checker};
use crate::leadership::facts::Fact;

/// The highest token accepted.
#[derive(Default)]
pub(crate) struct Fence(Epoch);

impl Checker for Fence {
    fn check(&mut self, fact: &Fact<'_>) -> Result<(), CheckFailure> {
        let Fact::Accepted { token } = fact else { return Ok(()) };
        if *token < self.0 {
            return Err(("I8", format!("token {token} was accepted after {}", self.0)));
        }
        self.0 = *token;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::finds;
    use super::*;

    #[test]
    fn accepting_an_older_fencing_token_is_detected() {
        let fact = |token| Fact::Accepted { token: Epoch(token) };
        assert_eq!(finds(&mut Fence::default(), &[fact(1), fact(2), fact(2)]), None);
        assert_eq!(finds(&mut Fence::default(), &[fact(2), fact(1)]), Some("I8"));
    }
}
