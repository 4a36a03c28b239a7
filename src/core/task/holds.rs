//! Restrictions that the coordinator places on tasks: stored holds, other obstacles, the cluster pause, and a
//! leadership transfer.
//!
//! Each new leader sets them again. None of them drops a trigger or terminates a process. The gate combines them with
//! the obstacles that it computes itself.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;

use super::{Obstacle, ObstacleKind, Successors, TaskName};
use crate::hold::Hold;

/// The holds of all tasks. A name can have holds before its task exists.
#[derive(Debug, Default)]
pub(super) struct Holds {
    /// The holds and warnings that the cluster stores, oldest first.
    stored: BTreeMap<TaskName, Vec<Hold>>,
    /// The tasks whose unsaved states the leader tries to push.
    pushes: BTreeMap<TaskName, PushProgress>,
    /// The other obstacles that the coordinator has set on each task.
    task_obstacles: BTreeMap<TaskName, BTreeMap<ObstacleKind, Obstacle>>,
    pause: Option<Obstacle>,
    /// The tasks that wait for the next leader.
    deferred: AffectedTasks,
    /// `None` until the leader has the voters' reports, and if runs are delegated.
    successors: Option<Successors>,
    /// The tasks whose obstacles have changed since [`Self::take_affected`].
    changed: AffectedTasks,
}

/// How the leader's attempts to push a task's unsaved state are going.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct PushProgress {
    /// When the next attempt starts, if one has failed.
    pub(crate) next_attempt: Option<Timestamp>,
    /// The hold [with the lock](Hold::with_lock) on which the latest attempt failed.
    pub(crate) locked: Option<Hold>,
    /// The agents that have one of the files, and do not respond.
    pub(crate) absent_agents: BTreeSet<String>,
}

/// A set of affected tasks, or all tasks.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum AffectedTasks {
    Tasks(BTreeSet<TaskName>),
    All,
}

impl Holds {
    /// Returns a task's stored holds and warnings, oldest first.
    pub(super) fn for_task(&self, task: &str) -> &[Hold] {
        self.stored.get(task).map_or(&[], Vec::as_slice)
    }

    /// Returns the latest stored hold that blocks a task from applying. Warnings are ignored.
    pub(super) fn blocking_hold(&self, task: &str) -> Option<&Hold> {
        self.for_task(task).iter().rfind(|hold| hold.blocks)
    }

    /// Whether a task is held because its stored state may not match the device.
    pub(super) fn may_have_stale_state(&self, task: &str) -> bool {
        self.for_task(task).iter().any(|hold| hold.blocks && hold.reason.implies_stale_state())
    }

    /// Returns the obstacles that these restrictions impose on a task.
    pub(super) fn obstacles(&self, task: &str) -> Vec<Obstacle> {
        let mut obstacles: Vec<Obstacle> = self.pause.iter().cloned().collect();
        if let Some(hold) = self.blocking_hold(task) {
            obstacles.push(ObstacleKind::Held.cleared_by(&hold.command, hold.as_obstacle_text(&hold.describe())));
        }
        if self.deferred.contains(task) {
            obstacles.push(ObstacleKind::HandOver.self_clearing("waiting for the next leader"));
        }
        if let Some(by_kind) = self.task_obstacles.get(task) {
            obstacles.extend(by_kind.values().cloned());
        }
        obstacles
    }

    /// Replaces a task's stored holds and warnings. Returns whether that releases the task.
    pub(super) fn set(&mut self, task: &str, holds: &[Hold]) -> bool {
        let was_held = self.blocking_hold(task).is_some();
        if holds.is_empty() {
            self.stored.remove(task);
        } else {
            self.stored.insert(task.into(), holds.to_vec());
        }
        self.changed.add(task);
        was_held && self.blocking_hold(task).is_none()
    }

    /// Returns the progress of a task's state push, or `None` if the leader attempts none.
    pub(super) fn push(&self, task: &str) -> Option<&PushProgress> {
        self.pushes.get(task)
    }

    pub(super) fn set_push(&mut self, task: &TaskName, progress: Option<&PushProgress>) {
        if self.push(task) != progress {
            self.pushes.remove(task);
            self.pushes.extend(progress.map(|progress| (task.clone(), progress.clone())));
            self.changed.add(task);
        }
    }

    /// Places an obstacle on a task, replacing any existing one of the same kind.
    pub(super) fn set_obstacle(&mut self, task: &TaskName, obstacle: Obstacle) {
        self.task_obstacles.entry(task.clone()).or_default().insert(obstacle.kind, obstacle);
        self.changed.add(task);
    }

    /// Removes the placed obstacle of this kind from a task.
    pub(super) fn clear_obstacle(&mut self, task: &str, kind: ObstacleKind) {
        if self.task_obstacles.get_mut(task).is_some_and(|by_kind| by_kind.remove(&kind).is_some()) {
            self.changed.add(task);
        }
    }

    /// Drops the placed obstacles of a removed task. Its stored holds remain, because the next task with that name
    /// inherits its Terraform state.
    pub(super) fn clear_task_obstacles(&mut self, task: &str) {
        self.task_obstacles.remove(task);
    }

    /// Sets, updates or clears the cluster pause.
    pub(super) fn set_pause(&mut self, pause: Option<Obstacle>) {
        if self.pause != pause {
            self.pause = pause;
            self.changed = AffectedTasks::All;
        }
    }

    /// Makes all tasks, including their retries, wait for the next leader.
    pub(super) fn begin_transfer(&mut self) {
        self.deferred = AffectedTasks::All;
        self.changed = AffectedTasks::All;
    }

    /// Whether all tasks wait for the next leader.
    pub(super) fn is_transferring(&self) -> bool {
        self.deferred == AffectedTasks::All
    }

    /// Sets the tasks that already wait for the next leader before the leadership transfer starts.
    pub(super) fn defer_to_next_leader(&mut self, tasks: BTreeSet<TaskName>) {
        let AffectedTasks::Tasks(deferred) = &mut self.deferred else { return };
        for task in deferred.symmetric_difference(&tasks) {
            self.changed.add(task);
        }
        *deferred = tasks;
    }

    /// Returns the agents that could replace this leader, if it executes all runs.
    pub(super) fn successors(&self) -> Option<&Successors> {
        self.successors.as_ref()
    }

    pub(super) fn set_successors(&mut self, successors: Option<Successors>) {
        if self.successors != successors {
            self.successors = successors;
            self.changed = AffectedTasks::All;
        }
    }

    /// Releases all tasks that were waiting for the next leader.
    pub(super) fn end_transfer(&mut self) {
        self.deferred = AffectedTasks::default();
    }

    /// Drops the stored holds and the placed obstacles of all tasks.
    pub(super) fn clear_all_tasks(&mut self) {
        self.stored.clear();
        self.pushes.clear();
        self.successors = None;
        self.task_obstacles.clear();
    }

    /// The tasks whose obstacles have changed since the last call.
    pub(super) fn take_affected(&mut self) -> AffectedTasks {
        std::mem::take(&mut self.changed)
    }
}

impl AffectedTasks {
    fn add(&mut self, task: &str) {
        if let Self::Tasks(tasks) = self {
            tasks.insert(task.into());
        }
    }

    fn contains(&self, task: &str) -> bool {
        match self {
            Self::Tasks(tasks) => tasks.contains(task),
            Self::All => true,
        }
    }
}

impl Default for AffectedTasks {
    fn default() -> Self {
        Self::Tasks(BTreeSet::new())
    }
}
