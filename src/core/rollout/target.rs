//! Limits the concurrency and rate of runs against a device.
//!
//! There is no stored lock that could leak. Each run's journal entry lists its targets, and a new leader derives from
//! the journal which runs hold a target and when it was last used.
//!
//! A task acquires all its targets at once, and never overtakes a task that is ahead of it in a target's queue. All
//! queues have the same order, which prevents deadlock. Only drift checks and repeats can starve.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_cluster::collections::Collect as _;

use crate::ids::{RunId, TaskName};

/// The number of tasks at the head of a queue that are reevaluated when their target changes. The rest just stay
/// queued.
const QUEUE_HEAD_LEN: usize = 16;

/// A `target` block.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Target {
    /// The maximum number of concurrent runs; at least 1.
    pub max_parallel: u16,
    /// The minimum interval between run starts.
    pub min_interval: Duration,
}

/// Why a task cannot acquire a target now.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum TargetWait {
    /// Other tasks are ahead in the queue.
    Queued,
    /// Runs of these tasks hold the target.
    Busy(Vec<TaskName>),
    /// The target's `min_interval` expires at this `Now::mono` time.
    Interval(Duration),
}

/// A task's sort key in a queue. The lowest goes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct WaitingSince {
    /// Whether the run is a drift check or a repeat, which goes after all other runs.
    pub goes_last: bool,
    /// When the run became due, on the `Now::mono` clock, or later if it yields to others.
    pub queued_at: Duration,
    /// The stored time of the task's oldest unapplied change, in Unix microseconds, or `i64::MAX` if there is none.
    pub out_of_sync_since: i64,
}

/// The leader's view of target usage. Times are on the `Now::mono` clock.
#[derive(Debug, Default)]
pub struct Targets {
    usage: BTreeMap<String, TargetUsage>,
    /// When each task started waiting, and for which targets.
    waiting: BTreeMap<TaskName, (WaitingSince, BTreeSet<String>)>,
    /// The targets whose usage changed.
    changed: BTreeSet<String>,
    /// The targets that each run holds.
    held: BTreeMap<RunId, BTreeSet<String>>,
    /// The targets by their [`TargetUsage::timer`].
    timers: BTreeSet<(Duration, String)>,
}

#[derive(Debug, Default)]
struct TargetUsage {
    holders: BTreeMap<RunId, Holder>,
    /// A reference time, and how long before it the last run started. The run may predate this machine's boot.
    last_start: Option<(Duration, Duration)>,
    queue: BTreeSet<(WaitingSince, TaskName)>,
    /// When to reevaluate the queue.
    timer: Option<Duration>,
}

#[derive(Debug)]
struct Holder {
    task: TaskName,
    /// Whether the run is in the journal. Until then, it may turn out to have nothing to do.
    is_journaled: bool,
}

impl Targets {
    /// Acquires the targets that a task was waiting for, as its run starts.
    pub fn acquire(&mut self, task: &TaskName, run: RunId) {
        let Some((_, targets)) = self.waiting.get(task).cloned() else { return };
        self.leave_queue(task);
        for target in &targets {
            self.usage_mut(target).holders.insert(run, Holder { task: task.clone(), is_journaled: false });
        }
        self.held.entry(run).or_default().extend(targets);
    }

    /// Records that a run is in the journal, which starts `min_interval`. Returns whether a target changed.
    pub fn record_started(&mut self, run: RunId, now: Duration) -> bool {
        for name in self.held.get(&run).into_iter().flatten() {
            if let Some(target) = self.usage.get_mut(name)
                && let Some(holder) = target.holders.get_mut(&run).filter(|holder| !holder.is_journaled)
            {
                (holder.is_journaled, target.last_start) = (true, Some((now, Duration::ZERO)));
                self.changed.insert(name.clone());
            }
        }
        !self.changed.is_empty()
    }

    /// Records a run that a previous leader started `elapsed` before now. `active_run` identifies the run, unless it is
    /// guaranteed to have exited.
    pub fn inherit(
        &mut self,
        targets: &BTreeSet<String>,
        active_run: Option<(&TaskName, RunId)>,
        elapsed: Duration,
        now: Duration,
    ) {
        for target in targets {
            if let Some((_, run)) = active_run {
                self.held.entry(run).or_default().insert(target.clone());
            }
            let target = self.usage_mut(target);
            target
                .holders
                .extend(active_run.map(|(task, run)| (run, Holder { task: task.clone(), is_journaled: true })));
            target.last_start = Some((now, target.last_start.map_or(elapsed, |(_, other)| other.min(elapsed))));
        }
    }

    /// Releases the targets of a run that is guaranteed to have exited. Returns whether a target changed.
    pub fn release(&mut self, run: RunId) -> bool {
        for target in self.held.remove(&run).unwrap_or_default() {
            self.usage_mut(&target).holders.remove(&run);
        }
        !self.changed.is_empty()
    }

    /// Enqueues a task that is blocked only by these targets. Returns whether the queues changed.
    pub fn join_queue(&mut self, task: &TaskName, targets: &BTreeSet<String>, since: WaitingSince) -> bool {
        if self.waiting.get(task).is_some_and(|existing| existing.0 == since && existing.1 == *targets) {
            return false;
        }
        self.leave_queue(task);
        for target in targets {
            self.usage_mut(target).queue.insert((since, task.clone()));
        }
        self.waiting.insert(task.clone(), (since, targets.clone()));
        true
    }

    /// Dequeues a task that is no longer due or has another obstacle. Returns whether it was queued.
    pub fn leave_queue(&mut self, task: &TaskName) -> bool {
        let Some((since, targets)) = self.waiting.remove(task) else { return false };
        for target in &targets {
            self.usage_mut(target).queue.remove(&(since, task.clone()));
        }
        true
    }

    /// Returns the target that a queued task is waiting for and why, or `None` if the task may start.
    pub fn wait_reason(
        &self,
        task: &str,
        limits: &BTreeMap<String, Target>,
        now: Duration,
    ) -> Option<(TargetWait, &String)> {
        let (_, targets) = self.waiting.get(task)?;
        targets
            .iter()
            .filter_map(|name| Some((self.usage.get(name)?.wait_reason(task, *limits.get(name)?, now)?, name)))
            .max()
    }

    /// Returns the first tasks in the queue of each of a run's targets that would be available without that run.
    pub fn blocked_by(
        &self,
        run: RunId,
        limits: &BTreeMap<String, Target>,
        now: Duration,
    ) -> impl Iterator<Item = &TaskName> {
        let blocked_targets = self.held.get(&run).into_iter().flatten().filter_map(move |name| {
            let (target, limits) = (self.usage.get(name)?, *limits.get(name)?);
            let is_full = target.holders.len() >= usize::from(limits.max_parallel);
            (is_full && target.cooldown_until(limits, now).is_none()).then_some(target)
        });
        blocked_targets.flat_map(|target| target.queue.iter().take(QUEUE_HEAD_LEN)).map(|(_, task)| task)
    }

    /// Returns when the `min_interval` of all of a run's targets has elapsed, unless it already has.
    pub fn cooldown_until(&self, run: RunId, limits: &BTreeMap<String, Target>, now: Duration) -> Option<Duration> {
        let targets = self.held.get(&run).into_iter().flatten();
        targets.filter_map(|name| self.usage.get(name)?.cooldown_until(*limits.get(name)?, now)).max()
    }

    /// Has all targets reevaluated, because their limits changed.
    pub fn handle_limits_changed(&mut self) {
        self.changed.extend(self.usage.keys().cloned());
    }

    /// Returns the tasks for which the result of [`Self::wait_reason`] may have changed since the last call.
    pub fn take_affected(&mut self, limits: &BTreeMap<String, Target>, now: Duration) -> BTreeSet<TaskName> {
        let mut changed = std::mem::take(&mut self.changed);
        changed.extend(self.timers.iter().take_while(|(at, _)| *at <= now).map(|(_, name)| name.clone()));
        for name in &changed {
            let Some(target) = self.usage.get_mut(name) else { continue };
            if let Some(at) = target.timer {
                self.timers.remove(&(at, name.clone()));
            }
            target.timer = target.queue.first().and_then(|_| target.cooldown_until(*limits.get(name)?, now));
            self.timers.extend(target.timer.map(|at| (at, name.clone())));
        }
        let heads = changed.iter().flat_map(|target| self.usage[target].queue.iter().take(QUEUE_HEAD_LEN + 1));
        heads.map(|(_, task)| task.clone()).collect_set()
    }

    /// Returns the next deadline for calling [`Self::take_affected`].
    pub fn poll_timeout(&self) -> Option<Duration> {
        self.timers.first().map(|(at, _)| *at)
    }

    /// Returns a target's usage mutably, and marks the target as changed.
    fn usage_mut(&mut self, target: &str) -> &mut TargetUsage {
        self.changed.insert(target.to_owned());
        self.usage.entry(target.to_owned()).or_default()
    }
}

impl TargetUsage {
    fn cooldown_until(&self, limits: Target, now: Duration) -> Option<Duration> {
        let (reference_time, elapsed) = self.last_start?;
        Some(reference_time.saturating_add(limits.min_interval.saturating_sub(elapsed))).filter(|until| *until > now)
    }

    fn wait_reason(&self, task: &str, limits: Target, now: Duration) -> Option<TargetWait> {
        let Some(tasks_ahead) = self.queue.iter().take(QUEUE_HEAD_LEN).position(|(_, queued_task)| queued_task == task)
        else {
            return Some(TargetWait::Queued);
        };
        let is_rate_limited = !limits.min_interval.is_zero();
        let free_slots = usize::from(limits.max_parallel).saturating_sub(self.holders.len());
        if free_slots == 0 || is_rate_limited && self.holders.values().any(|holder| !holder.is_journaled) {
            Some(TargetWait::Busy(self.holders.values().map(|holder| holder.task.clone()).collect()))
        } else if let Some(until) = self.cooldown_until(limits, now) {
            Some(TargetWait::Interval(until))
        } else {
            (tasks_ahead >= free_slots || is_rate_limited && tasks_ahead > 0).then_some(TargetWait::Queued)
        }
    }
}
