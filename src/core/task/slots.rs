//! Decides which task may use one of the `max_parallel` slots of an agent that executes all runs itself.
//!
//! The tasks of one hung device can hold every slot, either until their timeout or by taking turns to fail. Once that has
//! lasted for [`JAM_TIME`], *spare slots* open for the tasks that appear to use another device.

use std::time::Duration;

use super::task_state::{CurrentAttempt, TaskState};
use super::task_states::{TaskStateId, TaskStates};
use super::{Outcome, SchedulerSettings};
use crate::definition::TaskSpec;
use crate::definition::spec::Work;

/// How long the regular slots must be full without a success before the spare ones open.
const JAM_TIME: Duration = Duration::from_secs(30);

/// The regular and the spare slots.
#[derive(Debug)]
pub(super) struct Slots {
    regular: usize,
    spare: usize,
    /// Since when the regular slots have been full without a success, on the `Now::mono` clock.
    full_since: Option<Duration>,
}

impl Slots {
    pub(super) fn new(settings: SchedulerSettings) -> Self {
        Self { regular: settings.max_parallel.max(1), spare: settings.spare_slots, full_since: None }
    }

    /// Returns the first ready task for which there is a slot.
    pub(super) fn next_to_start(&mut self, task_states: &TaskStates, now: Duration) -> Option<TaskStateId> {
        let mut ready = task_states.ready_ids();
        if !self.are_full(task_states) {
            let next = ready.next();
            self.full_since = self.full_since.filter(|_| next.is_some());
            return next;
        }
        self.full_since.get_or_insert(now);
        let has_spare = self.is_jammed(now) && task_states.process_count() < self.regular + self.spare;
        if has_spare { ready.find(|id| uses_other_device(&task_states[*id], task_states)) } else { None }
    }

    /// Whether all regular slots are in use.
    pub(super) fn are_full(&self, task_states: &TaskStates) -> bool {
        task_states.process_count() >= self.regular
    }

    /// Closes the spare slots if this outcome shows that the regular ones make progress.
    pub(super) fn record_end(&mut self, attempt: &CurrentAttempt, outcome: &Outcome) {
        if !attempt.has_spare_slot && outcome.result().1.is_none() {
            self.reset();
        }
    }

    /// Closes the spare slots until the regular ones have been full for [`JAM_TIME`] again.
    pub(super) fn reset(&mut self) {
        self.full_since = None;
    }

    /// Whether the end of a run would bring a ready task closer to a slot that it may use.
    pub(super) fn would_free_one_for(&self, waiting: &TaskState, task_states: &TaskStates, now: Duration) -> bool {
        task_states.process_count() <= self.regular || !self.is_jammed(now) || uses_other_device(waiting, task_states)
    }

    /// Returns when the spare slots open, unless a run in a regular slot succeeds first.
    pub(super) fn spare_slots_open_at(&self) -> Option<Duration> {
        self.full_since.filter(|_| self.spare > 0).map(|since| since + JAM_TIME)
    }

    fn is_jammed(&self, now: Duration) -> bool {
        self.spare_slots_open_at().is_some_and(|at| at <= now)
    }
}

fn uses_other_device(waiting: &TaskState, task_states: &TaskStates) -> bool {
    task_states.processes().all(|running| !would_hang_with(waiting.next_spec(), &running.definition.spec))
}

/// Whether a task has the program of another task, or all of its providers.
fn would_hang_with(task: &TaskSpec, other: &TaskSpec) -> bool {
    match (&task.work, &other.work) {
        (Work::Command { argv }, Work::Command { argv: other }) => argv.first() == other.first(),
        (Work::Terraform(work), Work::Terraform(other)) if other.providers.is_empty() => work.providers.is_empty(),
        (Work::Terraform(work), Work::Terraform(other)) => other.providers.iter().all(|it| work.providers.contains(it)),
        _ => false,
    }
}
