//! Checks that a witness never claims or holds leadership, whatever input the agents receive.

use super::{CheckFailure, Checker};
use crate::leadership::facts::Fact;

#[derive(Default)]
pub(crate) struct Witnesses;

impl Checker for Witnesses {
    fn check(&mut self, fact: &Fact<'_>) -> Result<(), CheckFailure> {
        match fact {
            Fact::WitnessClaims { epoch, who } => {
                Err(("witness", format!("{who} is a witness, and claims or leads epoch {epoch}")))
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::Epoch;

    use super::super::finds;
    use super::*;
    use crate::leadership::facts::ProcessId;

    #[test]
    fn a_witness_that_claims_leadership_is_detected() {
        let who = ProcessId { host: 1, disk: 1, life: 1 };
        let leads = Fact::Leads { epoch: Epoch(1), who };
        assert_eq!(finds(&mut Witnesses, &[leads.clone(), leads.clone()]), None);
        assert_eq!(finds(&mut Witnesses, &[leads, Fact::WitnessClaims { epoch: Epoch(2), who }]), Some("witness"));
    }
}
