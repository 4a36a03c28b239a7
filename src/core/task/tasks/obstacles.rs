//! Blocks and unblocks tasks for reasons that the coordinator finds. A blocked task keeps its triggers and its process.

use std::collections::BTreeSet;

use crate::hold::Hold;
use crate::task::holds::{Holds, PushProgress};
use crate::task::task_states::TaskStates;
use crate::task::{Moment, Obstacle, ObstacleKind, Successors, TaskName};

/// Sets holds, the pause, the wait for a leadership transfer, and the obstacles of individual tasks.
pub(crate) struct ObstacleHandler<'a> {
    pub(super) task_states: &'a mut TaskStates,
    pub(super) holds: &'a mut Holds,
}

impl ObstacleHandler<'_> {
    /// Sets a task's stored holds and warnings. A released task keeps its triggers, and runs again if its last run
    /// failed.
    pub(crate) fn set_holds(&mut self, task: &str, holds: &[Hold], at: Moment) {
        let is_released = self.holds.set(task, holds);
        self.task_states.request_scheduling();
        let Some(id) = self.task_states.id_by_name(task) else { return };
        let task_state = &mut self.task_states[id];
        if let Some(run) = &mut task_state.run {
            run.warning = holds.iter().rfind(|hold| hold.run == Some(run.id)).map(|hold| hold.reason);
        }
        // A lost apply has another backoff.
        task_state.schedule.next_retry = None;
        if is_released {
            task_state.repeat_failed_run(at);
        }
    }

    /// Sets the progress of a task's state push, which its next step shows. `None` if the leader attempts none.
    pub(crate) fn set_push(&mut self, task: &TaskName, progress: Option<&PushProgress>) {
        self.holds.set_push(task, progress);
    }

    /// Sets an obstacle on a task, replacing an earlier one of the same kind.
    pub(crate) fn set_obstacle(&mut self, task: &TaskName, obstacle: Obstacle) {
        self.holds.set_obstacle(task, obstacle);
    }

    /// Removes an obstacle that [`Self::set_obstacle`] set on a task.
    pub(crate) fn clear_obstacle(&mut self, task: &str, kind: ObstacleKind) {
        self.holds.clear_obstacle(task, kind);
    }

    /// Sets, updates or clears the cluster-wide pause.
    pub(crate) fn set_pause(&mut self, pause: Option<Obstacle>) {
        self.holds.set_pause(pause);
    }

    /// Sets the tasks that this leader cannot run while a leadership transfer is likely. Only scheduled commands are
    /// deferred, because the next leader catches up on a missed scheduled run but not on a failed one. It reruns other
    /// failed tasks anyway.
    pub(crate) fn defer_to_next_leader(&mut self, mut tasks: BTreeSet<TaskName>) {
        tasks.retain(|task| {
            self.task_states
                .id_by_name_if(task, |task_state| task_state.definition.spec.runs_only_on_schedule())
                .is_some()
        });
        self.holds.defer_to_next_leader(tasks);
    }

    /// Sets the agents that could replace this leader, which the next step of a failing task may name.
    pub(crate) fn set_successors(&mut self, successors: Option<Successors>) {
        self.holds.set_successors(successors);
    }

    /// Makes all tasks and their retries wait for the next leader.
    pub(crate) fn begin_transfer(&mut self) {
        self.holds.begin_transfer();
    }
}
