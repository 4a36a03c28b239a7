//! Checks that at most one process ever acts under an epoch (I1).

use std::collections::BTreeMap;

use quorate_proto::Epoch;

use super::{CheckFailure, Checker};
use crate::leadership::facts::{Fact, ProcessId};

/// The process that acts under each epoch.
#[derive(Default)]
pub(crate) struct OneActor(BTreeMap<Epoch, ProcessId>);

impl Checker for OneActor {
    fn check(&mut self, fact: &Fact<'_>) -> Result<(), CheckFailure> {
        let Fact::Leads { epoch, who } = fact else { return Ok(()) };
        let first = self.0.entry(*epoch).or_insert(*who);
        if first == who {
            return Ok(());
        }
        Err(("I1", format!("two processes act under epoch {epoch}: {first} and {who}")))
    }
}

#[cfg(test)]
mod tests {
    use super::super::finds;
    use super::*;

    #[test]
    fn two_processes_of_one_agent_leading_in_one_epoch_are_detected() {
        let who = |life| ProcessId { host: 0, disk: 1, life };
        let fact = |epoch, life| Fact::Leads { epoch: Epoch(epoch), who: who(life) };
        assert_eq!(finds(&mut OneActor::default(), &[fact(1, 1), fact(1, 1), fact(2, 2)]), None);
        assert_eq!(finds(&mut OneActor::default(), &[fact(1, 1), fact(2, 2), fact(1, 2)]), Some("I1"));
    }
}
