//! The reports about all tasks. Only those of changed tasks are built again.

use std::sync::Arc;

use super::{TaskError, Tasks};
use crate::task::RunId;
use crate::task::report::{ActiveRun, Progress, TaskReport};
use crate::task::slot::Slot;

impl Tasks {
    /// The reports about all tasks, in the order of the configuration. Removed tasks come last, until their process has
    /// ended. `progress`: the progress of a run. For a task without changes, the report is the same object as before.
    pub fn reports(&mut self, progress: impl Fn(&str) -> Option<Progress>) -> Vec<Arc<TaskReport>> {
        let last = self.last;
        let mut slots = std::mem::take(&mut self.slots);
        let report = |slot: &mut Slot| {
            let progress = progress(slot.name());
            slot.report(|slot| self.waits_for(slot), progress, last)
        };
        let reports = slots.iter_mut().filter(|slot| !slot.definition.provisional).map(report).collect();
        self.slots = slots;
        reports
    }

    /// `Err`: this task has a run or is about to start one, or it is disabled.
    pub fn check_idle(&self, task: &str) -> Result<(), TaskError> {
        let slot = &self.slots[self.index(task)?];
        let is_due = slot.pending.is_some() && !slot.is_paused();
        if slot.run.is_some() || slot.trial.is_some() || is_due || slot.obstacles.hold.is_some() {
            return Err(TaskError::Active(task.into()));
        }
        if slot.definition.enabled { Ok(()) } else { Err(TaskError::Disabled(task.into())) }
    }

    /// The run that the report about this task shows.
    pub fn active_run(&self, task: &str) -> Option<ActiveRun> {
        self.slots.iter().find(|slot| slot.name() == task)?.active_run()
    }

    /// Whether this task has an active run.
    pub fn is_running(&self, task: &str) -> bool {
        self.slots.iter().any(|slot| slot.name() == task && slot.own_run().is_some())
    }

    /// Whether this task has a run of any kind, or waits for a trial run.
    pub fn has_run(&self, task: &str) -> bool {
        self.slots.iter().any(|slot| slot.name() == task && (slot.run.is_some() || slot.trial.is_some()))
    }

    /// Whether this run is not over: it has a process, or another attempt follows.
    pub fn is_open(&self, run: RunId) -> bool {
        self.slots.iter().any(|slot| slot.run.as_ref().is_some_and(|here| here.id == run))
    }

    /// The same reports, all built again.
    #[cfg(test)]
    pub(in crate::task) fn uncached_reports(&self) -> Vec<TaskReport> {
        let activity = |slot: &Slot| slot.activity(|slot| self.waits_for(slot), self.last);
        self.slots.iter().map(|slot| slot.report_with(activity(slot), None)).collect()
    }

    /// The reason why a due task waits.
    fn waits_for(&self, slot: &Slot) -> String {
        if self.stopping {
            "for the next leader".to_owned()
        } else if slot.is_paused() {
            "until the pause ends".to_owned()
        } else if let Some(lacking) = self.lacks(slot) {
            lacking
        } else if let Some(guard) = &slot.obstacles.guard {
            guard.clone()
        } else if let Some(unplaced) = &slot.obstacles.unplaced {
            unplaced.text()
        } else {
            "for another run to end".to_owned()
        }
    }
}
