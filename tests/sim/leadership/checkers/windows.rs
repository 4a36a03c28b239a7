//! Checks that the windows of two epochs never overlap in real time (I6).
//!
//! The world excludes hosts whose clocks were frozen or drifted beyond the bound. The guarantee does not apply to them,
//! so their overlaps are only counted.

use super::{CheckFailure, Checker};
use crate::leadership::facts::Fact;

#[derive(Default)]
pub(crate) struct Windows;

impl Checker for Windows {
    fn check(&mut self, fact: &Fact<'_>) -> Result<(), CheckFailure> {
        let Fact::Windows { open } = fact else { return Ok(()) };
        let Some((first, rest)) = open.split_first() else { return Ok(()) };
        match rest.iter().find(|other| *other != first) {
            None => Ok(()),
            Some((epoch, who)) => {
                let text = format!("{} may act under epoch {} and {who} under {epoch} at once", first.1, first.0);
                Err(("I6", text))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::finds;
    use super::*;
    use crate::leadership::facts::ProcessId;
    use quorate_proto::Epoch;

    #[test]
    fn overlapping_leader_leases_are_detected() {
        let one = (Epoch(1), ProcessId { host: 0, disk: 0, life: 0 });
        let two = (Epoch(2), ProcessId { host: 1, disk: 1, life: 1 });
        assert_eq!(finds(&mut Windows, &[Fact::Windows { open: &[] }, Fact::Windows { open: &[one] }]), None);
        assert_eq!(finds(&mut Windows, &[Fact::Windows { open: &[one, two] }]), Some("I6"));
    }
}
