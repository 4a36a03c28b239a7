//! Checks that a process produces no outputs after it reports a fatal error.

use std::collections::BTreeSet;

use super::{CheckFailure, Checker};
use crate::leadership::facts::Fact;

/// The processes that reported a fatal error.
#[derive(Default)]
pub(crate) struct Silence(BTreeSet<u32>);

impl Checker for Silence {
    fn check(&mut self, fact: &Fact<'_>) -> Result<(), CheckFailure> {
        match fact {
            Fact::Fatal { life } => {
                self.0.insert(*life);
                Ok(())
            }
            Fact::Output { life } if self.0.contains(life) => {
                Err(("fatal", format!("process {life} goes on after it said that it must stop")))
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
    fn output_after_a_fatal_error_is_detected() {
        let (fatal, output) = (Fact::Fatal { life: 1 }, Fact::Output { life: 1 });
        let others = [fatal.clone(), Fact::Output { life: 2 }];
        assert_eq!(finds(&mut Silence::default(), &others), None);
        assert_eq!(finds(&mut Silence::default(), &[output.clone(), fatal, output]), Some("fatal"));
    }
}
