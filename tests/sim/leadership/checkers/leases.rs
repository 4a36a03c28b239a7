//! Checks that no lease exceeds the maximum that any voter may grant.

use super::{CheckFailure, Checker};
use crate::leadership::facts::Fact;

#[derive(Default)]
pub(crate) struct Leases;

impl Checker for Leases {
    fn check(&mut self, fact: &Fact<'_>) -> Result<(), CheckFailure> {
        let Fact::Lease { left, longest } = fact else { return Ok(()) };
        if left <= longest {
            return Ok(());
        }
        Err(("lease", format!("a lease has {left} us left, the longest grant is {longest} us")))
    }
}

#[cfg(test)]
mod tests {
    use super::super::finds;
    use super::*;

    #[test]
    fn a_lease_that_is_too_long_is_detected() {
        assert_eq!(finds(&mut Leases, &[Fact::Lease { left: 9, longest: 9 }]), None);
        assert_eq!(finds(&mut Leases, &[Fact::Lease { left: 10, longest: 9 }]), Some("lease"));
    }
}
