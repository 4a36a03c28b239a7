//! Limits the concurrent runs of an agent that executes all runs itself.
//!
//! A written `max_parallel` is the only limit. Otherwise each device has its own, so that a hung one delays no other.

use std::collections::BTreeSet;
use std::time::Duration;

use super::RunKind;
use super::device::DeviceSigns;
use super::task_state::TaskState;
use super::task_states::{TaskStateId, TaskStates};

/// The most runs in progress that started within [`START_WINDOW`]. Logins through a jump host then stay below sshd's
/// `MaxStartups` of 10.
const RECENT_STARTS_MAX: usize = 8;
const START_WINDOW: Duration = Duration::from_secs(1);
const DEVICE_MAX: usize = 8;
/// More modules would not fit in the 2 GB of the Helm chart and the Nomad job.
const MODULES_MAX: usize = 10;
const TOTAL_MAX: usize = 16;

/// A default limit that lasts until a run ends.
#[derive(Debug, Clone, Copy)]
enum SlotLimit {
    Device,
    Modules,
    Total,
}

impl SlotLimit {
    /// Returns a limit that these runs have reached for a waiting task.
    fn reached<'a>(waiting: &DeviceSigns, running: impl Iterator<Item = &'a TaskState>) -> Option<Self> {
        let running: Vec<_> = running.map(|task_state| &task_state.definition.device).collect();
        // The last slot serves a load balancer while a whole site of firewalls hangs.
        let reserved = usize::from(running.iter().any(|other| waiting.has_tool_of(other)));
        let limits =
            [(Self::Device, DEVICE_MAX), (Self::Modules, MODULES_MAX - reserved), (Self::Total, TOTAL_MAX - reserved)];
        let count = |limit: Self| running.iter().filter(|other| limit.counts(waiting, other)).count();
        limits.into_iter().find(|(limit, max)| count(*limit) >= *max).map(|(limit, _)| limit)
    }

    /// Whether a run counts toward this limit of a waiting task.
    fn counts(self, waiting: &DeviceSigns, running: &DeviceSigns) -> bool {
        match self {
            Self::Device => waiting.may_use_device_of(running),
            Self::Modules => waiting.is_module() && running.is_module(),
            Self::Total => true,
        }
    }
}

/// The slots for runs.
#[derive(Debug)]
pub(super) struct Slots {
    max_parallel: Option<usize>,
    /// When a recent start stops counting, on the `Now::mono` clock, if a ready task waits for that.
    next_start_at: Option<Duration>,
}

impl Slots {
    pub(super) fn new(max_parallel: Option<usize>) -> Self {
        Self { max_parallel, next_start_at: None }
    }

    /// Returns the first ready task for which there is a slot.
    pub(super) fn next_to_start(&mut self, task_states: &TaskStates, now: Duration) -> Option<TaskStateId> {
        self.next_start_at = None;
        let first = task_states.ready_ids().next()?;
        if let Some(max) = self.max_parallel {
            return (task_states.process_count() < max.max(1)).then_some(first);
        }
        let starts = task_states.processes().filter_map(|running| running.run.as_ref()?.attempt.basis.inputs_taken_at);
        let window_ends = starts.map(|started_at| started_at + START_WINDOW).filter(|end| now < *end);
        let window_ends: Vec<_> = window_ends.collect();
        if window_ends.len() >= RECENT_STARTS_MAX {
            self.next_start_at = window_ends.into_iter().min();
            return None;
        }
        // Thousands of tasks may wait for one device.
        let mut tried = BTreeSet::new();
        let mut candidates = task_states.ready_keys().filter(|key| tried.insert(key.device)).map(|key| key.id);
        candidates.find(|id| SlotLimit::reached(&task_states[*id].definition.device, task_states.processes()).is_none())
    }

    /// Whether the end of a drift check would bring a ready task closer to a slot that only drift checks keep from it.
    pub(super) fn would_free_one_for(&self, waiting: &TaskState, check: &TaskState, task_states: &TaskStates) -> bool {
        let waiting = &waiting.definition.device;
        let is_check = |running: &TaskState| running.run.as_ref().is_some_and(|run| run.kind == RunKind::DriftCheck);
        let counts = |limit: SlotLimit| limit.counts(waiting, &check.definition.device);
        self.max_parallel.is_some()
            || SlotLimit::reached(waiting, task_states.processes()).is_some_and(counts)
                && SlotLimit::reached(waiting, task_states.processes().filter(|running| !is_check(running))).is_none()
    }

    /// Returns when a ready task may get a slot although no run has ended.
    pub(super) fn poll_timeout(&self) -> Option<Duration> {
        self.next_start_at
    }
}
