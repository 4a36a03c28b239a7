//! Checks that no process acts on an abandoned claim (docs/internals/protocol.md, "Giving up a claim").

use std::collections::BTreeSet;

use quorate_proto::Epoch;

use super::{CheckFailure, Checker};
use crate::leadership::facts::Fact;

/// The abandoned claims, as process number and epoch.
#[derive(Default)]
pub(crate) struct GivenUp(BTreeSet<(u32, Epoch)>);

impl Checker for GivenUp {
    fn check(&mut self, fact: &Fact<'_>) -> Result<(), CheckFailure> {
        match fact {
            Fact::ClaimAbandoned { epoch, who } => {
                self.0.insert((who.life, *epoch));
                Ok(())
            }
            Fact::Leads { epoch, who } if self.0.contains(&(who.life, *epoch)) => {
                Err(("given up", format!("{who} acts under epoch {epoch}, which it has given up")))
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::finds;
    use super::*;
    use crate::leadership::facts::ProcessId;

    #[test]
    fn leading_under_an_abandoned_claim_is_detected() {
        let who = |life| ProcessId { host: 0, disk: 1, life };
        let leads = |epoch, life| Fact::Leads { epoch: Epoch(epoch), who: who(life) };
        let gives_up = Fact::ClaimAbandoned { epoch: Epoch(3), who: who(7) };
        assert_eq!(finds(&mut GivenUp::default(), &[gives_up.clone(), leads(4, 7), leads(3, 8)]), None);
        assert_eq!(finds(&mut GivenUp::default(), &[gives_up, leads(3, 7)]), Some("given up"));
    }
}
