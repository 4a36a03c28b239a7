//! Questions about tasks and runs. They start nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::Tasks;
use crate::definition::TaskSpec;
use crate::hold::Hold;
use crate::task::report::TaskReport;
use crate::task::{SavedHistory, Settings, TaskName};

impl Tasks {
    /// The reports about all tasks, in the order of the configuration. Removed tasks come last, until their process has
    /// ended. For a task without changes, the report is the same object as before.
    pub fn reports(&mut self) -> Arc<[Arc<TaskReport>]> {
        self.slots.reports(|slot| slot.report(self.holds.of(slot.name())))
    }

    /// The reports about tasks with these stored histories and holds, for an agent that knows no leader.
    pub fn last_known_reports(
        specs: Vec<TaskSpec>,
        histories: BTreeMap<TaskName, SavedHistory>,
        holds: &BTreeMap<TaskName, Vec<Hold>>,
    ) -> Arc<[Arc<TaskReport>]> {
        // No run starts here, so the seed is never used.
        let mut tasks = Self::new(specs, Settings::default(), [0; 32]);
        tasks.restore(histories, &BTreeSet::new());
        for (task, holds) in holds {
            tasks.holds.set(task, holds);
        }
        tasks.reports()
    }

    /// The same reports, all built again.
    #[cfg(test)]
    pub(in crate::task) fn uncached_reports(&self) -> Vec<TaskReport> {
        self.slots.iter().map(|slot| slot.report(self.holds.of(slot.name()))).collect()
    }
}
