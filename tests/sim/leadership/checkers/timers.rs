//! Detects timer storms, in which a process that wakes at its deadline repeatedly requests a deadline in the past.

use std::collections::BTreeMap;

use super::{CheckFailure, Checker};
use crate::leadership::facts::Fact;

/// The maximum number of consecutive past deadlines that is tolerated.
const IN_A_ROW_MAX: u32 = 8;

/// The number of consecutive past deadlines per process.
#[derive(Default)]
pub(crate) struct Timers(BTreeMap<u32, u32>);

impl Checker for Timers {
    fn check(&mut self, fact: &Fact<'_>) -> Result<(), CheckFailure> {
        match fact {
            Fact::FutureDeadline { life } => {
                self.0.remove(life);
                Ok(())
            }
            Fact::PastDeadline { life, reason } => {
                let spins = self.0.entry(*life).or_default();
                *spins += 1;
                if *spins > IN_A_ROW_MAX {
                    return Err(("timers", format!("process {life} wants to be woken without end to {reason:?}")));
                }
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

    #[test]
    fn a_timer_storm_is_detected() {
        let spin = Fact::PastDeadline { life: 1, reason: "a reason" };
        let mut history = vec![spin.clone(); IN_A_ROW_MAX as usize];
        assert_eq!(finds(&mut Timers::default(), &history), None);
        history.push(Fact::FutureDeadline { life: 1 });
        history.push(spin.clone());
        assert_eq!(finds(&mut Timers::default(), &history), None);
        let storm = vec![spin; IN_A_ROW_MAX as usize + 1];
        assert_eq!(finds(&mut Timers::default(), &storm), Some("timers"));
    }
}
