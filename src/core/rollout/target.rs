//! Limits the runs that touch one device: how many at once, and how often.
//!
//! There is no stored lock that could leak. The journal entry of each run names its targets, and a new leader derives from
//! the journal who holds a target and when it was last used.
//!
//! A task takes all its targets at once, and no task overtakes one that has waited longer for the same target. So tasks
//! neither deadlock nor starve.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_cluster::collections::Collect as _;

use crate::ids::{RunId, TaskName};

/// Only so many tasks at the head of a queue follow each change of their target. The others just wait for their turn.
const QUEUE_HEAD: usize = 16;

/// A `target` block.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Target {
    /// The most runs at the same time; at least 1.
    pub max_parallel: u16,
    /// The shortest time from one start to the next.
    pub min_interval: Duration,
}

/// Why a task cannot take a target now.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum TargetWait {
    /// Other tasks have waited longer.
    Queued,
    /// The runs of these tasks hold it.
    Busy(Vec<TaskName>),
    /// Its `min_interval` ends at this time of `Now::mono`.
    Interval(Duration),
}

/// The place of a task in a queue. The lowest goes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct WaitingSince {
    /// Since when its run is due, by `Now::mono`. After a take-over that is the same for all tasks.
    pub due: Duration,
    /// The stored time of its oldest change that no success has served, in microseconds since 1970. `i64::MAX` without one.
    pub behind: i64,
}

/// The use of all targets, as one leader knows it. Times are those of `Now::mono`.
#[derive(Debug, Default)]
pub struct Targets {
    all: BTreeMap<String, Use>,
    /// Since when each task waits, and for which targets.
    waiting: BTreeMap<TaskName, (WaitingSince, BTreeSet<String>)>,
    /// The targets whose use has changed.
    changed: BTreeSet<String>,
}

#[derive(Debug, Default)]
struct Use {
    holders: BTreeMap<RunId, Holder>,
    /// A time, and how long before it the last run began. That may be before the start of this machine.
    last_start: Option<(Duration, Duration)>,
    queue: BTreeSet<(WaitingSince, TaskName)>,
    /// When the queue is looked at again.
    timer: Option<Duration>,
}

#[derive(Debug)]
struct Holder {
    task: TaskName,
    /// The run is in the journal. Before that it may find that it has nothing to do.
    has_begun: bool,
}

impl Targets {
    /// A run starts, and takes the targets for which its task has waited.
    pub fn take(&mut self, task: &TaskName, run: RunId) {
        let Some((_, targets)) = self.waiting.get(task).cloned() else { return };
        self.leave_queue(task);
        for target in &targets {
            self.change(target).holders.insert(run, Holder { task: task.clone(), has_begun: false });
        }
    }

    /// That run is in the journal, so it counts for `min_interval`. Returns whether a target has changed.
    pub fn note_begun(&mut self, run: RunId, now: Duration) -> bool {
        for (name, target) in &mut self.all {
            if let Some(holder) = target.holders.get_mut(&run).filter(|holder| !holder.has_begun) {
                (holder.has_begun, target.last_start) = (true, Some((now, Duration::ZERO)));
                self.changed.insert(name.clone());
            }
        }
        !self.changed.is_empty()
    }

    /// A former leader began a run so long `ago`. `alive`: that run, unless it is certainly over.
    pub fn inherit(
        &mut self,
        targets: &BTreeSet<String>,
        alive: Option<(&TaskName, RunId)>,
        ago: Duration,
        now: Duration,
    ) {
        for target in targets {
            let target = self.change(target);
            target.holders.extend(alive.map(|(task, run)| (run, Holder { task: task.clone(), has_begun: true })));
            target.last_start = Some((now, target.last_start.map_or(ago, |(_, other)| other.min(ago))));
        }
    }

    /// A run is certainly over. Returns whether a target has changed.
    pub fn release(&mut self, run: RunId) -> bool {
        for (name, target) in &mut self.all {
            self.changed.extend(target.holders.remove(&run).map(|_| name.clone()));
        }
        !self.changed.is_empty()
    }

    /// Nothing but these targets keeps a task from starting. Returns whether that is new.
    pub fn join_queue(&mut self, task: &TaskName, targets: &BTreeSet<String>, since: WaitingSince) -> bool {
        if self.waiting.get(task).is_some_and(|known| known.0 == since && known.1 == *targets) {
            return false;
        }
        self.leave_queue(task);
        for target in targets {
            self.change(target).queue.insert((since, task.clone()));
        }
        self.waiting.insert(task.clone(), (since, targets.clone()));
        true
    }

    /// A task is not due any more, or has another obstacle. Returns whether it has waited.
    pub fn leave_queue(&mut self, task: &TaskName) -> bool {
        let Some((since, targets)) = self.waiting.remove(task) else { return false };
        for target in &targets {
            self.change(target).queue.remove(&(since, task.clone()));
        }
        true
    }

    /// The target for which a task of the queue waits, and why. `None`: it may start.
    pub fn wait(&self, task: &str, limits: &BTreeMap<String, Target>, now: Duration) -> Option<(TargetWait, &String)> {
        let (_, targets) = self.waiting.get(task)?;
        targets.iter().filter_map(|name| Some((self.all.get(name)?.wait(task, *limits.get(name)?, now)?, name))).max()
    }

    /// The tasks for which [`Self::wait`] may have another answer than at the last call of this function.
    pub fn take_affected(&mut self, limits: &BTreeMap<String, Target>, now: Duration) -> BTreeSet<TaskName> {
        for (name, target) in &mut self.all {
            self.changed.extend(target.timer.filter(|at| *at <= now).map(|_| name.clone()));
            target.timer = target.queue.first().and_then(|_| target.rests_until(*limits.get(name)?, now));
        }
        let changed = std::mem::take(&mut self.changed);
        let heads = changed.iter().flat_map(|target| self.all[target].queue.iter().take(QUEUE_HEAD + 1));
        heads.map(|(_, task)| task.clone()).collect_set()
    }

    /// When [`Self::take_affected`] is due without any other input.
    pub fn poll_timeout(&self) -> Option<Duration> {
        self.all.values().filter_map(|target| target.timer).min()
    }

    fn change(&mut self, target: &str) -> &mut Use {
        self.changed.insert(target.to_owned());
        self.all.entry(target.to_owned()).or_default()
    }
}

impl Use {
    fn rests_until(&self, limits: Target, now: Duration) -> Option<Duration> {
        let (at, ago) = self.last_start?;
        Some(at.saturating_add(limits.min_interval.saturating_sub(ago))).filter(|until| *until > now)
    }

    fn wait(&self, task: &str, limits: Target, now: Duration) -> Option<TargetWait> {
        let Some(ahead) = self.queue.iter().take(QUEUE_HEAD).position(|(_, waiting)| waiting == task) else {
            return Some(TargetWait::Queued);
        };
        let is_spaced = !limits.min_interval.is_zero();
        let free = usize::from(limits.max_parallel).saturating_sub(self.holders.len());
        if free == 0 || is_spaced && self.holders.values().any(|holder| !holder.has_begun) {
            Some(TargetWait::Busy(self.holders.values().map(|holder| holder.task.clone()).collect()))
        } else if let Some(until) = self.rests_until(limits, now) {
            Some(TargetWait::Interval(until))
        } else {
            (ahead >= free || is_spaced && ahead > 0).then_some(TargetWait::Queued)
        }
    }
}
