//! Checks that every effect starts within the leader's window (I7). The lease must have been valid when checked, and no
//! higher epoch may have had an earlier effect, unless the host's clocks are exempt or a pause intervened.

use quorate_proto::Epoch;

use super::{CheckFailure, Checker};
use crate::leadership::facts::{Fact, ProcessId};

/// The latest epoch that had an effect.
#[derive(Default)]
pub(crate) struct Effects(Option<(Epoch, ProcessId)>);

impl Checker for Effects {
    fn check(&mut self, fact: &Fact<'_>) -> Result<(), CheckFailure> {
        let Fact::Effect { epoch, who, live, excused } = fact else { return Ok(()) };
        if !live {
            return Err(("I7", format!("{who} acted under epoch {epoch} without a live lease")));
        }
        if let Some((newest, by)) = self.0
            && newest > *epoch
        {
            if *excused {
                return Ok(());
            }
            return Err(("I7", format!("{who} acted under epoch {epoch} after {by} did under epoch {newest}")));
        }
        self.0 = Some((*epoch, *who));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::finds;
    use super::*;

    #[test]
    fn a_side_effect_from_an_expired_or_older_epoch_is_detected() {
        let who = ProcessId { host: 0, disk: 0, life: 0 };
        let fact = |epoch, live, excused| Fact::Effect { epoch: Epoch(epoch), who, live, excused };
        assert_eq!(finds(&mut Effects::default(), &[fact(1, true, false), fact(2, true, false)]), None);
        assert_eq!(finds(&mut Effects::default(), &[fact(1, false, false)]), Some("I7"));
        assert_eq!(finds(&mut Effects::default(), &[fact(2, true, false), fact(1, true, false)]), Some("I7"));
        assert_eq!(finds(&mut Effects::default(), &[fact(2, true, false), fact(1, true, true)]), None);
    }
}
