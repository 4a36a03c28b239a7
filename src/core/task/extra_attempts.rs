//! Finds out soon when a device is back, however long the backoff of its tasks has become.
//!
//! While a device cannot be reached, the tasks that failed to connect take turns to make an *extra attempt*. One that
//! fails to connect leaves no event, so the [backoff](super::retry_policy) continues. Any other result is that of an
//! ordinary retry, and ends the extra attempts: a device that rejects logins must not see more of them.
//!
//! Nothing is stored. A new leader runs each failed task, and so learns the same.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_cluster::collections::Sort as _;

use super::device::DeviceSigns;
use super::holds::Holds;
use super::task_state::{PendingTrigger, TaskState};
use super::task_states::TaskStates;
use super::{Backoff, Outcome, RetryPolicy, TaskName, Trigger};
use crate::hold::Reason;
use crate::rollout::RolloutBlocks;

/// How long a device has had no attempt before it gets an extra one. This stays below `ufw limit`, which refuses the
/// sixth connection in 30 s and counts the refused ones.
const INTERVAL: Duration = Duration::from_secs(8);
/// How long a task makes extra attempts after it first failed to connect.
const PERIOD: Duration = Duration::from_mins(10);

/// The tasks that have failed to connect since their last success. Times are on the `Now::mono` clock.
#[derive(Debug, Default)]
pub(super) struct UnreachableTasks {
    tasks: BTreeMap<TaskName, UnreachableTask>,
    /// No turn is due before this time.
    next_at: Option<Duration>,
}

#[derive(Debug)]
struct UnreachableTask {
    device: DeviceSigns,
    /// When its extra attempts end.
    until: Duration,
    failed_at: Duration,
    turn: Turn,
}

/// When a task may make its next extra attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Turn {
    /// The device responded, and the attempt failed anyway.
    None,
    /// At this time, unless another task of the device is first.
    At(Duration),
    /// Now, because another task of the device has succeeded.
    Now,
}

impl UnreachableTasks {
    /// Records the result of a task's current attempt, which is an apply.
    pub(super) fn record_attempt(&mut self, task_state: &TaskState, outcome: &Outcome, now: Duration) {
        let task = task_state.name();
        let device = &task_state.definition.device;
        if task_state.run.as_ref().is_some_and(|run| run.attempt.has_failed_to_connect) {
            let until = self.tasks.get(task).map_or(now + PERIOD, |previous| previous.until);
            let turn = Turn::At(now + INTERVAL);
            self.tasks.insert(task.clone(), UnreachableTask { device: device.clone(), until, failed_at: now, turn });
            return self.set_turns(device, turn, now);
        }
        let Some(previous) = self.tasks.get_mut(task) else { return };
        let was_unreachable = std::mem::replace(&mut previous.turn, Turn::None) != Turn::None;
        let has_succeeded = outcome.result().1.is_none();
        if has_succeeded {
            self.tasks.remove(task);
        }
        if was_unreachable && (has_succeeded || matches!(outcome, Outcome::Failure(_))) {
            self.set_turns(device, if has_succeeded { Turn::Now } else { Turn::None }, now);
        }
    }

    /// Triggers the extra attempts that are due. Returns whether there were any.
    pub(super) fn trigger_due(
        &mut self,
        task_states: &mut TaskStates,
        holds: &Holds,
        blocks: &RolloutBlocks,
        now: Duration,
    ) -> bool {
        if self.next_at.is_none_or(|at| now < at) {
            return false;
        }
        let is_due = |task: &UnreachableTask| task.due_at(now).is_some_and(|at| at <= now);
        let due = self.tasks.iter().filter(|(_, task)| is_due(task));
        let mut due: Vec<_> = due.map(|(name, task)| (task.failed_at, name.clone())).collect();
        due.stable_sort_by_key(|(failed_at, _)| *failed_at);
        let mut has_triggered = false;
        for (_, name) in due {
            let Some(task) = self.tasks.get_mut(&name).filter(|task| is_due(task)) else { continue };
            let takes_turns = std::mem::replace(&mut task.turn, Turn::At(now + INTERVAL)) != Turn::Now;
            let may_attempt = |task_state: &TaskState| may_attempt(task_state, holds, blocks);
            let Some(id) = task_states.id_by_name_if(&name, may_attempt) else { continue };
            if takes_turns {
                let device = &task_states[id].definition.device;
                self.set_turns(device, Turn::At(now + INTERVAL), now);
                if self.has_attempt(device, task_states) {
                    continue;
                }
            }
            let pending = PendingTrigger { is_extra: true, ..PendingTrigger::due(Trigger::Retry, now) };
            task_states[id].pending = Some(pending);
            has_triggered = true;
        }
        self.update_timer(now);
        has_triggered
    }

    pub(super) fn remove(&mut self, task: &TaskName) {
        self.tasks.remove(task);
    }

    pub(super) fn poll_timeout(&self) -> Option<Duration> {
        self.next_at
    }

    /// Changes the turn of each task that is waiting for this device.
    fn set_turns(&mut self, device: &DeviceSigns, turn: Turn, now: Duration) {
        for task in self.tasks.values_mut().filter(|task| task.waits_for(device)) {
            task.turn = turn;
        }
        self.update_timer(now);
    }

    fn update_timer(&mut self, now: Duration) {
        self.next_at = self.tasks.values().filter_map(|task| task.due_at(now)).min();
    }

    /// Whether an attempt to reach this device is in progress or queued.
    fn has_attempt(&self, device: &DeviceSigns, task_states: &TaskStates) -> bool {
        let waiting = self.tasks.iter().filter(|(_, task)| task.waits_for(device));
        waiting.filter_map(|(name, _)| task_states.get(name)).any(|task_state| {
            task_state.is_started() || task_state.due_run().is_some() && task_state.long_lived_obstacle().is_none()
        })
    }
}

impl UnreachableTask {
    fn due_at(&self, now: Duration) -> Option<Duration> {
        let due_at = match self.turn {
            Turn::None => return None,
            Turn::At(at) => at,
            Turn::Now => now,
        };
        (due_at < self.until).then_some(due_at)
    }

    fn waits_for(&self, device: &DeviceSigns) -> bool {
        matches!(self.turn, Turn::At(_))
            && (self.device.may_use_device_of(device) || device.may_use_device_of(&self.device))
    }
}

/// Whether a task only waits for its default backoff. A `check` finds the device by itself, and after a lost apply each
/// attempt may duplicate resources.
fn may_attempt(task_state: &TaskState, holds: &Holds, blocks: &RolloutBlocks) -> bool {
    let spec = &task_state.definition.spec;
    task_state.waits_for_retry()
        && RetryPolicy::of(spec).backoff() == Backoff::Default
        && !spec.run.rollout.targets.iter().any(|target| blocks.checks.contains_key(target))
        && !holds.for_task(task_state.name()).iter().any(|hold| hold.reason == Reason::LostApply)
}
