//! What the coordinator puts in the way of tasks: stored holds, other obstacles that it has found, the pause, a hand-over.
//!
//! Each new leader sets all of it again. None of it drops a trigger or ends a process. The gate reads it, beside the obstacles
//! that it finds itself.

use std::collections::{BTreeMap, BTreeSet};

use super::{Obstacle, ObstacleKind, TaskName};
use crate::hold::Hold;

/// The holds of all tasks. A name can have holds before its task exists.
#[derive(Debug, Default)]
pub(super) struct Holds {
    /// The holds and marks that the cluster stores, oldest first.
    stored: BTreeMap<TaskName, Vec<Hold>>,
    /// The other obstacles of single tasks.
    placed: BTreeMap<TaskName, BTreeMap<ObstacleKind, Obstacle>>,
    pause: Option<Obstacle>,
    /// The tasks that wait for the next leader.
    handed_over: Affected,
    /// The tasks whose obstacles have changed since [`Self::take_affected`].
    changed: Affected,
}

/// The tasks that something applies to.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Affected {
    Tasks(BTreeSet<TaskName>),
    All,
}

impl Holds {
    /// The stored holds and marks of a task, oldest first.
    pub(super) fn of(&self, task: &str) -> &[Hold] {
        self.stored.get(task).map_or(&[], Vec::as_slice)
    }

    /// The newest stored hold that keeps a task from applying. A mark does not.
    pub(super) fn blocking(&self, task: &str) -> Option<&Hold> {
        self.of(task).iter().rfind(|hold| hold.blocks)
    }

    /// Whether a task is held because its stored state may not match the device.
    pub(super) fn doubts_state(&self, task: &str) -> bool {
        self.of(task).iter().any(|hold| hold.blocks && hold.reason.is_behind())
    }

    /// Everything here that is in the way of this task.
    pub(super) fn obstacles(&self, task: &str) -> Vec<Obstacle> {
        let mut all: Vec<Obstacle> = self.pause.iter().cloned().collect();
        if let Some(hold) = self.blocking(task) {
            let text = format!("the task is held ({}): {}", hold.reason.as_str(), hold.text);
            all.push(ObstacleKind::Held.by_person(&hold.command, text));
        }
        if self.handed_over.contains(task) {
            all.push(ObstacleKind::HandOver.by_itself("the task waits for the next leader"));
        }
        if let Some(placed) = self.placed.get(task) {
            all.extend(placed.values().cloned());
        }
        all
    }

    /// Replaces the stored holds and marks of a task. Returns whether that releases the task.
    pub(super) fn set(&mut self, task: &str, holds: &[Hold]) -> bool {
        let was_held = self.blocking(task).is_some();
        if holds.is_empty() {
            self.stored.remove(task);
        } else {
            self.stored.insert(task.into(), holds.to_vec());
        }
        self.changed.add(task);
        was_held && self.blocking(task).is_none()
    }

    /// Gives a task an obstacle, in place of an earlier one of the same kind.
    pub(super) fn place(&mut self, task: &TaskName, obstacle: Obstacle) {
        self.placed.entry(task.clone()).or_default().insert(obstacle.kind, obstacle);
        self.changed.add(task);
    }

    /// Removes the placed obstacle of this kind from a task.
    pub(super) fn lift(&mut self, task: &str, kind: ObstacleKind) {
        if self.placed.get_mut(task).is_some_and(|placed| placed.remove(&kind).is_some()) {
            self.changed.add(task);
        }
    }

    /// Drops the placed obstacles of a removed task. Its stored holds stay, because the next task with its name gets its state.
    pub(super) fn forget_placed(&mut self, task: &str) {
        self.placed.remove(task);
    }

    /// Begins, changes or ends the pause of the cluster.
    pub(super) fn set_pause(&mut self, pause: Option<Obstacle>) {
        if self.pause != pause {
            self.pause = pause;
            self.changed = Affected::All;
        }
    }

    /// Makes all tasks wait for the next leader, also their retries.
    pub(super) fn begin_hand_over(&mut self) {
        self.handed_over = Affected::All;
        self.changed = Affected::All;
    }

    /// Whether all tasks wait for the next leader.
    pub(super) fn is_handing_over(&self) -> bool {
        self.handed_over == Affected::All
    }

    /// Sets the tasks that wait for the next leader before the hand-over begins.
    pub(super) fn leave_to_successor(&mut self, tasks: BTreeSet<TaskName>) {
        let Affected::Tasks(before) = &mut self.handed_over else { return };
        for task in before.symmetric_difference(&tasks) {
            self.changed.add(task);
        }
        *before = tasks;
    }

    /// Lets no task wait for the next leader any more.
    pub(super) fn end_hand_over(&mut self) {
        self.handed_over = Affected::default();
    }

    /// Drops the stored holds and the placed obstacles of all tasks.
    pub(super) fn forget_tasks(&mut self) {
        self.stored.clear();
        self.placed.clear();
    }

    /// The tasks whose obstacles have changed since the last call.
    pub(super) fn take_affected(&mut self) -> Affected {
        std::mem::take(&mut self.changed)
    }
}

impl Affected {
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

impl Default for Affected {
    fn default() -> Self {
        Self::Tasks(BTreeSet::new())
    }
}
