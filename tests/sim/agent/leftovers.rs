//! Checks that a task that no longer exists leaves no records or run logs behind, and that other tasks keep their logs.

use quorate_core::records::{self, Owner, Values};
use quorate_core::task::TaskName;

use super::checks::CheckFailure;
use super::scenario::API_TASKS;
use super::world::{ProcessId, World};

impl World {
    /// Records that a task has a stored log. Only the leader's writes take effect.
    pub(super) fn store_log(&mut self, life: ProcessId, task: &TaskName) {
        if self.leader() == Some(life) {
            self.checks.tasks_with_logs.insert(task.clone());
        }
    }

    pub(super) fn delete_logs(&mut self, life: ProcessId, task: &TaskName) {
        if self.scenario.is_permanent_task(task) {
            self.fail("logs", format!("the logs of {task} are deleted, although it exists"));
        }
        if self.leader() == Some(life) {
            self.checks.tasks_with_logs.remove(task);
        }
    }

    pub(super) fn check_leftovers(&mut self, leader: ProcessId, values: &Values) -> Result<(), CheckFailure> {
        for task in API_TASKS {
            if self.process(leader).unwrap().coordinator.registry().is_known(task) {
                continue;
            }
            let mut owned = [Owner::Task, Owner::Run].into_iter().flat_map(|owner| records::delete_owned(owner, task));
            if let Some(entry) = owned.find(|entry| values.contains_key(&entry.key)) {
                return Err(("leftovers", format!("{} outlives its task", entry.key)));
            }
            if self.checks.tasks_with_logs.contains(task) {
                return Err(("leftovers", format!("the logs of {task} outlive it")));
            }
        }
        Ok(())
    }
}
