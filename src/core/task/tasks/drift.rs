//! Drift checks: runs that change nothing, while the task has nothing else to do.

use super::Tasks;
use crate::task::RunId;
use crate::task::output::{Level, Outcome, Trigger};
use crate::task::slot::{Moment, Slot};

impl Slot {
    /// Whether the current run is a drift check.
    pub(super) fn is_checking(&self) -> bool {
        self.run.as_ref().is_some_and(|run| run.trigger == Trigger::DriftCheck)
    }
}

impl Tasks {
    /// A drift check has ended. It is no event of the task. Its result is stored separately.
    pub(super) fn checked(&mut self, index: usize, run: RunId, outcome: Outcome, at: Moment) {
        let leads = self.lease.is_some();
        let slot = &mut self.slots[index];
        let knew = slot.history.kept().drift.as_ref().is_some_and(|drift| drift.found.is_some());
        let (level, text) = match outcome {
            Outcome::Drifted(text) => {
                let level = if knew { Level::Info } else { Level::Warn };
                let said = format!("drift: {text}");
                slot.conclude_check(Ok(Some(text)), at);
                let corrects = slot.definition.spec.run.drift.is_some_and(|drift| drift.corrects);
                if leads && slot.definition.is_wanted() && corrects {
                    slot.ask(Trigger::Drift, None, at);
                }
                (level, said)
            }
            Outcome::Success | Outcome::Unchanged | Outcome::Planned(_) => {
                slot.conclude_check(Ok(None), at);
                (Level::Info, if knew { "drift: none any more" } else { "drift: none" }.to_owned())
            }
            Outcome::Failure(why) | Outcome::TimedOut(why) => {
                let said = format!("the drift check failed: {why}");
                slot.conclude_check(Err(why), at);
                (Level::Warn, said)
            }
            Outcome::Interrupted(why) | Outcome::Cancelled(why) => {
                // It has changed nothing, and the next check comes as usual.
                slot.run = None;
                (Level::Info, format!("the drift check was interrupted: {why}"))
            }
        };
        self.log_at(index, level, run, text);
    }
}
