//! The state of all tasks, with indexes that route an input to only the affected tasks.
//!
//! A mutably borrowed task is marked as dirty. After each input, a scheduling pass visits the dirty tasks and updates
//! the indexes. Any state that a scheduling pass depends on must mark the affected tasks as dirty when it changes.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, Index, IndexMut};
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use quorate_cluster::collections::Collect as _;

use super::history::History;
use super::next::Actor;
use crate::definition::{Cron, Query, TaskSpec};
use crate::task::report::{RunEvent, TaskReport};
use crate::task::task_state::{Moment, Run, TaskState};
use crate::task::{NoExecutor, ObstacleKind, RunId, RunKind, SavedHistory, TaskError, TaskList, TaskName};

/// Identifies a task's in-memory state. IDs sort in configuration order, with removed tasks last.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct TaskStateId {
    is_removed: bool,
    number: u64,
}

impl TaskStateId {
    /// A number that sorts like the ID.
    fn position(self) -> u64 {
        u64::from(self.is_removed) << 63 | self.number
    }
}

/// A task's position in the ready queue. Tasks whose latest run was interrupted go first, because that run may be
/// partially applied. After that, tasks are ordered by [`TaskState::queued_at`], then by configuration order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ReadyQueueKey {
    goes_last: bool,
    is_uninterrupted: bool,
    queued_at: Duration,
    pub(super) id: TaskStateId,
    /// The [digest](super::device::DeviceSigns::digest) of the task's device.
    pub(super) device: u64,
}

/// When a timer expires, and why.
type Timer = (Duration, &'static str);

/// The state of all tasks, with their indexes and cached reports.
#[derive(Debug, Default)]
pub(super) struct TaskStates {
    by_id: BTreeMap<TaskStateId, Box<IndexedTaskState>>,
    /// The ID number of the most recently added task.
    last_number: u64,
    by_name: BTreeMap<TaskName, TaskStateId>,
    /// The tasks that use each query, excluding removed tasks.
    by_query: BTreeMap<Query, BTreeSet<TaskStateId>>,
    /// The tasks that directly depend on each name.
    by_dependency: BTreeSet<(TaskName, TaskStateId)>,
    /// The queries that may have gained or lost a user since [`Self::take_changed_queries`].
    changed_queries: BTreeSet<Query>,
    indexes: Indexes,
    /// The retained history of names that have no task. The next task with the same name inherits it.
    retained_histories: BTreeMap<TaskName, History>,
    dirty: BTreeSet<TaskStateId>,
    /// Whether a change needs a scheduling pass before the next timer.
    needs_pass: bool,
    /// The cached reports, excluding tasks that are not created yet.
    reports: TaskList<TaskReport>,
    /// The definitions of the tasks in `reports`.
    specs: TaskList<TaskSpec>,
    /// The tasks whose report or definition may have changed.
    stale_reports: BTreeSet<TaskStateId>,
}

#[derive(Debug)]
struct IndexedTaskState {
    task_state: TaskState,
    /// The keys under which the task is currently indexed.
    keys: IndexKeys,
}

impl TaskStates {
    /// Appends a task. Its name must be unused, and only [`Self::redefine`] may change its definition.
    pub(super) fn push(&mut self, task_state: TaskState) -> TaskStateId {
        self.last_number += 1;
        let id = TaskStateId { is_removed: task_state.definition.is_removed(), number: self.last_number };
        self.insert(id, task_state);
        id
    }

    /// Changes the definition of a task, which keeps its position in the list.
    pub(super) fn redefine(&mut self, id: TaskStateId, change: impl FnOnce(&mut TaskState)) {
        let mut task_state = self.remove(id);
        change(&mut task_state);
        self.insert(id, task_state);
    }

    fn insert(&mut self, id: TaskStateId, task_state: TaskState) {
        let previous = self.by_name.insert(task_state.name().clone(), id);
        debug_assert!(previous.is_none(), "two tasks have the name {}", task_state.name());
        self.mark_dependents_dirty(task_state.name());
        self.by_dependency.extend(task_state.definition.spec.depends_on().map(|name| (name.clone(), id)));
        if !id.is_removed {
            for query in &task_state.definition.queries {
                self.by_query.entry(query.clone()).or_default().insert(id);
                self.changed_queries.insert(query.clone());
            }
        }
        self.by_id.insert(id, Box::new(IndexedTaskState { task_state, keys: IndexKeys::default() }));
        self.mark_dirty(id);
        self.reindex(id);
    }

    /// Removes a task from the list and all indexes.
    pub(super) fn remove(&mut self, id: TaskStateId) -> TaskState {
        let IndexedTaskState { task_state, keys } = *self.by_id.remove(&id).expect("the task state exists");
        self.indexes.remove(id, keys);
        self.by_name.remove(task_state.name());
        for name in task_state.definition.spec.depends_on() {
            self.by_dependency.remove(&(name.clone(), id));
        }
        self.mark_dependents_dirty(task_state.name());
        for query in &task_state.definition.queries {
            self.changed_queries.insert(query.clone());
            if let Some(task_ids) = self.by_query.get_mut(query)
                && task_ids.remove(&id)
                && task_ids.is_empty()
            {
                self.by_query.remove(query);
            }
        }
        self.dirty.remove(&id);
        self.stale_reports.remove(&id);
        self.reports.remove(id.position());
        self.specs.remove(id.position());
        task_state
    }

    /// Appends a new task, with any history retained from an earlier task of the same name.
    pub(super) fn create(&mut self, spec: TaskSpec, cron: Option<Cron>) -> TaskStateId {
        let history = self.retained_histories.remove(&spec.name).unwrap_or_default();
        self.push(TaskState { history, ..TaskState::new(spec, cron) })
    }

    /// Keeps the part of a history that outlives its task.
    pub(super) fn retain_history(&mut self, task: TaskName, history: History) {
        let retained = history.into_retained();
        if *retained.saved() != SavedHistory::default() {
            self.retained_histories.insert(task, retained);
        }
    }

    /// Replaces all histories with the stored ones.
    pub(super) fn restore_histories(&mut self, mut stored: BTreeMap<TaskName, SavedHistory>) {
        for task_state in self.iter_mut() {
            task_state.history.restore(stored.remove(task_state.name()).unwrap_or_default());
        }
        self.retained_histories.clear();
        for (task, saved) in stored {
            self.edit_history(&task, |history| history.restore(saved));
        }
    }

    // Lookups.

    pub(super) fn ids(&self) -> Vec<TaskStateId> {
        self.by_id.keys().copied().collect()
    }

    pub(super) fn iter(&self) -> impl ExactSizeIterator<Item = &TaskState> {
        self.by_id.values().map(|entry| &entry.task_state)
    }

    pub(super) fn id_by_name(&self, task: &str) -> Option<TaskStateId> {
        self.by_name.get(task).copied()
    }

    /// Returns the task with this name, if it satisfies `condition`.
    pub(super) fn id_by_name_if(&self, task: &str, condition: impl FnOnce(&TaskState) -> bool) -> Option<TaskStateId> {
        self.id_by_name(task).filter(|id| condition(&self[*id]))
    }

    /// Returns the task whose current run is `run`.
    pub(super) fn id_by_run(&self, run: RunId) -> Option<TaskStateId> {
        self.indexes
            .runs
            .get(&run)
            .copied()
            .filter(|id| self[*id].run.as_ref().is_some_and(|current| current.id == run))
    }

    /// Returns the task with this name, which may be removed or not created yet.
    pub(super) fn get(&self, task: &str) -> Option<&TaskState> {
        self.id_by_name(task).map(|id| &self[id])
    }

    /// Returns the task with this name mutably, and marks it as dirty.
    pub(super) fn get_mut(&mut self, task: &str) -> Option<&mut TaskState> {
        self.id_by_name(task).map(|id| &mut self[id])
    }

    /// Returns the task whose current run is `run`.
    pub(super) fn get_by_run(&self, run: RunId) -> Option<&TaskState> {
        self.id_by_run(run).map(|id| &self[id])
    }

    /// Returns the task whose current run is `run` mutably, and marks it as dirty.
    pub(super) fn get_by_run_mut(&mut self, run: RunId) -> Option<&mut TaskState> {
        self.id_by_run(run).map(|id| &mut self[id])
    }

    /// Returns an active run mutably, and marks the task as dirty.
    pub(super) fn run_mut(&mut self, run: RunId) -> Option<&mut Run> {
        self.get_by_run_mut(run)?.run.as_deref_mut()
    }

    /// Returns the persistent history of a task that was created and has not been removed.
    pub(super) fn history(&self, task: &str) -> Option<&SavedHistory> {
        self.existing_id(task).ok().map(|id| self[id].history.saved())
    }

    /// Returns the history of an existing task mutably, and marks the task as dirty.
    pub(super) fn history_mut(&mut self, task: &str) -> Option<&mut History> {
        self.existing_id(task).ok().map(|id| &mut self[id].history)
    }

    /// Returns the run history for a task name, even if no task currently has that name.
    pub(super) fn history_by_name(&self, task: &str) -> Option<&SavedHistory> {
        self.get(task)
            .map(|task_state| &task_state.history)
            .or_else(|| self.retained_histories.get(task))
            .map(History::saved)
    }

    /// Returns all names that have a task or a retained history.
    pub(super) fn names_with_history(&self) -> Vec<TaskName> {
        self.by_name.keys().chain(self.retained_histories.keys()).cloned().collect()
    }

    /// Changes the history under a name, whether a task of that name exists or not.
    pub(super) fn edit_history(&mut self, task: &TaskName, edit: impl FnOnce(&mut History)) {
        if let Some(task_state) = self.get_mut(task) {
            return edit(&mut task_state.history);
        }
        let mut history = self.retained_histories.remove(task).unwrap_or_default();
        edit(&mut history);
        self.retain_history(task.clone(), history);
    }

    /// Returns the ID of a task that was created and has not been removed.
    pub(super) fn existing_id(&self, task: &str) -> Result<TaskStateId, TaskError> {
        self.id_by_name_if(task, |task_state| task_state.definition.exists())
            .ok_or_else(|| TaskError::Unknown(task.into()))
    }

    /// Returns the task in which this run is executing an attempt.
    pub(super) fn id_by_started_run(&self, run: RunId) -> Option<TaskStateId> {
        self.id_by_run(run).filter(|id| self[*id].is_started())
    }

    /// Returns the removed tasks whose process has not exited yet.
    pub(super) fn removed(&self) -> impl Iterator<Item = &TaskState> {
        self.by_id.range(TaskStateId { is_removed: true, number: 0 }..).map(|(_, entry)| &entry.task_state)
    }

    /// Returns the distinct queries of all tasks. Disabled tasks are included, so that they can start immediately when
    /// enabled.
    pub(super) fn queries(&self) -> BTreeSet<Query> {
        self.by_query.keys().cloned().chain(self.one_off_queries()).collect_set()
    }

    fn one_off_queries(&self) -> BTreeSet<Query> {
        self.one_off_ids().flat_map(|id| self[id].next_queries().into_owned()).collect_set()
    }

    /// Returns the queries whose users may have changed since the last call, or `None` if one has no user left.
    pub(super) fn take_changed_queries(&mut self) -> Option<BTreeSet<Query>> {
        // A one-off run can end at any time, so the next call checks its queries again.
        let one_off_queries = self.one_off_queries();
        let mut changed = std::mem::replace(&mut self.changed_queries, one_off_queries.clone());
        let are_used = changed.difference(&one_off_queries).all(|query| self.by_query.contains_key(query));
        changed.extend(one_off_queries);
        are_used.then_some(changed)
    }

    /// Returns the tasks that use this query.
    pub(super) fn ids_using(&self, query: &Query) -> Vec<TaskStateId> {
        self.by_query.get(query).into_iter().flatten().copied().collect()
    }

    /// Returns the tasks that directly depend on this name.
    pub(super) fn dependent_ids(&self, task: &TaskName) -> Vec<TaskStateId> {
        let first = (task.clone(), TaskStateId { is_removed: false, number: 0 });
        self.by_dependency.range(first..).take_while(|(name, _)| name == task).map(|(_, id)| *id).collect()
    }

    /// Returns the tasks that had a pending or started one-off run in their last scheduling pass.
    pub(super) fn one_off_ids(&self) -> impl Iterator<Item = TaskStateId> {
        self.indexes.one_off_tasks.iter().copied()
    }

    /// Returns the tasks whose drift check is in progress.
    pub(super) fn drift_check_ids(&self) -> impl Iterator<Item = TaskStateId> {
        self.indexes.drift_checks.iter().copied()
    }

    /// Returns the tasks that exist only for a one-off run.
    pub(super) fn hidden(&self) -> impl Iterator<Item = &TaskState> {
        self.indexes.hidden_tasks.iter().map(|id| &self[*id])
    }

    /// The number of processes that use a [slot](super::slots).
    pub(super) fn process_count(&self) -> usize {
        self.indexes.processes.len()
    }

    /// Returns the tasks whose process uses a slot.
    pub(super) fn processes(&self) -> impl Iterator<Item = &TaskState> {
        self.indexes.processes.iter().map(|id| &self[*id])
    }

    /// Returns the ready tasks in the order in which they start.
    pub(super) fn ready_ids(&self) -> impl Iterator<Item = TaskStateId> {
        self.ready_keys().map(|key| key.id)
    }

    pub(super) fn ready_keys(&self) -> impl Iterator<Item = &ReadyQueueKey> {
        self.indexes.ready_queue.iter()
    }

    pub(super) fn next_timer(&self) -> Option<Timer> {
        self.indexes.timers.first().map(|(timer, _)| *timer)
    }

    pub(super) fn next_tick(&self) -> Option<Timestamp> {
        self.indexes.ticks.first().map(|(tick, _)| *tick)
    }

    /// Returns the next ready task. If `skip_waiting` is set, skips tasks that are known to be waiting for capacity.
    pub(super) fn next_ready(&self, after: Option<ReadyQueueKey>, skip_waiting: bool) -> Option<ReadyQueueKey> {
        let queue = if skip_waiting { &self.indexes.untried_queue } else { &self.indexes.ready_queue };
        queue.range((after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded)).next().copied()
    }

    // Updates.

    /// Marks a task as dirty for the next scheduling pass, and invalidates its report.
    pub(super) fn mark_dirty(&mut self, id: TaskStateId) {
        self.dirty.insert(id);
        self.stale_reports.insert(id);
    }

    /// Marks the tasks that depend on this name as dirty, because a missing dependency is an obstacle.
    fn mark_dependents_dirty(&mut self, task: &TaskName) {
        for id in self.dependent_ids(task) {
            self.mark_dirty(id);
        }
    }

    pub(super) fn mark_all_dirty(&mut self) {
        self.dirty = self.by_id.keys().copied().collect_set();
        self.stale_reports.clone_from(&self.dirty);
    }

    /// Requests a scheduling pass over the dirty tasks after the current input.
    pub(super) fn request_scheduling(&mut self) {
        self.needs_pass = true;
    }

    /// Marks the task with this name as dirty, if there is one, and requests a scheduling pass.
    pub(super) fn request_pass_for(&mut self, task: &str) {
        if let Some(id) = self.id_by_name(task) {
            self.mark_dirty(id);
            self.request_scheduling();
        }
    }

    /// Marks all tasks as dirty, and requests a scheduling pass.
    pub(super) fn request_pass_for_all(&mut self) {
        self.mark_all_dirty();
        self.request_scheduling();
    }

    pub(super) fn needs_pass(&self) -> bool {
        self.needs_pass
    }

    /// Returns whether a scheduling pass was requested, and clears the request.
    pub(super) fn take_pass_request(&mut self) -> bool {
        std::mem::take(&mut self.needs_pass)
    }

    /// Marks each task as dirty that has a timer or scheduled time that is due by `at`.
    pub(super) fn mark_due_dirty(&mut self, at: Moment) {
        let timers = self.indexes.timers.iter().take_while(|((due, _), _)| *due <= at.mono).map(|(_, id)| *id);
        let ticks = self.indexes.ticks.iter().take_while(|(due, _)| *due <= at.wall).map(|(_, id)| *id);
        for id in timers.chain(ticks).collect::<Vec<_>>() {
            self.mark_dirty(id);
        }
    }

    /// Iterates mutably over all tasks, and marks them as dirty.
    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut TaskState> {
        self.mark_all_dirty();
        self.by_id.values_mut().map(|entry| &mut entry.task_state)
    }

    pub(super) fn dirty_ids(&self) -> Vec<TaskStateId> {
        self.dirty.iter().copied().collect()
    }

    /// The dirty tasks, which the caller must update.
    pub(super) fn take_dirty(&mut self) -> BTreeSet<TaskStateId> {
        std::mem::take(&mut self.dirty)
    }

    /// Changes a task without marking it as dirty, and brings the indexes up to date.
    pub(super) fn update<T>(&mut self, id: TaskStateId, change: impl FnOnce(&mut TaskState) -> T) -> T {
        let result = change(&mut self.entry(id).task_state);
        self.stale_reports.insert(id);
        self.reindex(id);
        result
    }

    /// Brings the indexes up to date for one task.
    pub(super) fn reindex(&mut self, id: TaskStateId) {
        let entry = self.entry(id);
        let keys = IndexKeys::from_state(id, &entry.task_state);
        let old_keys = std::mem::replace(&mut entry.keys, keys);
        if old_keys != keys {
            self.indexes.remove(id, old_keys);
            self.indexes.add(id, keys);
        }
    }

    /// The reports and the definitions in order. `report` is called only for tasks that may have changed.
    pub(super) fn reports_and_specs(
        &mut self,
        report: impl Fn(&Self, &TaskState) -> TaskReport,
    ) -> (TaskList<TaskReport>, TaskList<TaskSpec>) {
        let needs_operator =
            |report: &Arc<TaskReport>| report.next.as_ref().is_some_and(|it| it.actor == Actor::Operator);
        let mut includes_waiting = false;
        while let Some(id) = self.stale_reports.pop_first() {
            let task_state = &self.by_id[&id].task_state;
            if task_state.definition.is_hidden() {
                continue;
            }
            let report = Arc::new(report(self, task_state));
            // The next step of a task that waits for this one says whether an operator must act here.
            if !includes_waiting && self.reports.get(task_state.name()).into_iter().chain([&report]).any(needs_operator)
            {
                includes_waiting = true;
                self.stale_reports.extend(&self.indexes.before_first_run);
            }
            self.reports.set(id.position(), report);
            self.specs.set(id.position(), task_state.definition.effective_spec());
        }
        (self.reports.clone(), self.specs.clone())
    }

    fn entry(&mut self, id: TaskStateId) -> &mut IndexedTaskState {
        self.by_id.get_mut(&id).expect("the task state exists")
    }
}

impl Index<TaskStateId> for TaskStates {
    type Output = TaskState;

    fn index(&self, id: TaskStateId) -> &TaskState {
        &self.by_id[&id].task_state
    }
}

impl IndexMut<TaskStateId> for TaskStates {
    fn index_mut(&mut self, id: TaskStateId) -> &mut TaskState {
        self.mark_dirty(id);
        &mut self.entry(id).task_state
    }
}

/// The index keys of a task.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct IndexKeys {
    run: Option<RunId>,
    run_kind: Option<RunKind>,
    uses_capacity: bool,
    has_one_off: bool,
    is_hidden: bool,
    timer: Option<Timer>,
    tick: Option<Timestamp>,
    ready_key: Option<ReadyQueueKey>,
    waits_for_capacity: bool,
    is_before_first_run: bool,
}

impl IndexKeys {
    fn from_state(id: TaskStateId, task_state: &TaskState) -> Self {
        let is_uninterrupted = !task_state.history.latest().is_some_and(RunEvent::is_interrupted);
        Self {
            run: task_state.run.as_ref().map(|run| run.id),
            run_kind: task_state.run.as_ref().map(|run| run.kind),
            uses_capacity: task_state.is_started() && !task_state.is_speculative(),
            has_one_off: task_state.one_off_run().is_some(),
            is_hidden: task_state.definition.is_hidden(),
            timer: task_state.deadlines().min(),
            tick: task_state
                .schedule
                .next
                .into_iter()
                .chain(task_state.next_obstacle_change)
                .chain(task_state.next_pass_at)
                .min(),
            ready_key: task_state.ready_since().map(|since| ReadyQueueKey {
                goes_last: task_state.goes_last(),
                is_uninterrupted,
                queued_at: task_state.queued_at(since),
                id,
                device: task_state.definition.device.digest(),
            }),
            waits_for_capacity: task_state.one_off.is_none()
                && matches!(task_state.no_executor_reason, Some(NoExecutor::AtCapacity(_))),
            is_before_first_run: task_state.obstacles.iter().any(|obstacle| {
                matches!(obstacle.kind, ObstacleKind::EarlierTask | ObstacleKind::NoOutputs)
                    && obstacle.until().is_none()
            }),
        }
    }
}

/// The tasks by their [`IndexKeys`].
#[derive(Debug, Default)]
struct Indexes {
    runs: BTreeMap<RunId, TaskStateId>,
    processes: BTreeSet<TaskStateId>,
    drift_checks: BTreeSet<TaskStateId>,
    one_off_tasks: BTreeSet<TaskStateId>,
    hidden_tasks: BTreeSet<TaskStateId>,
    /// The tasks that wait for the first success or outputs of another.
    before_first_run: BTreeSet<TaskStateId>,
    timers: BTreeSet<(Timer, TaskStateId)>,
    ticks: BTreeSet<(Timestamp, TaskStateId)>,
    ready_queue: BTreeSet<ReadyQueueKey>,
    /// The ready tasks that are not known to be waiting for capacity.
    untried_queue: BTreeSet<ReadyQueueKey>,
}

impl Indexes {
    fn add(&mut self, id: TaskStateId, keys: IndexKeys) {
        self.runs.extend(keys.run.map(|run| (run, id)));
        self.processes.extend(keys.uses_capacity.then_some(id));
        self.drift_checks.extend((keys.run_kind == Some(RunKind::DriftCheck)).then_some(id));
        self.one_off_tasks.extend(keys.has_one_off.then_some(id));
        self.hidden_tasks.extend(keys.is_hidden.then_some(id));
        self.before_first_run.extend(keys.is_before_first_run.then_some(id));
        self.timers.extend(keys.timer.map(|timer| (timer, id)));
        self.ticks.extend(keys.tick.map(|tick| (tick, id)));
        self.ready_queue.extend(keys.ready_key);
        if !keys.waits_for_capacity {
            self.untried_queue.extend(keys.ready_key);
        }
    }

    fn remove(&mut self, id: TaskStateId, keys: IndexKeys) {
        self.processes.remove(&id);
        self.drift_checks.remove(&id);
        self.one_off_tasks.remove(&id);
        self.hidden_tasks.remove(&id);
        self.before_first_run.remove(&id);
        if let Some(run) = keys.run {
            self.runs.remove(&run);
        }
        if let Some(timer) = keys.timer {
            self.timers.remove(&(timer, id));
        }
        if let Some(tick) = keys.tick {
            self.ticks.remove(&(tick, id));
        }
        if let Some(ready_key) = keys.ready_key {
            self.ready_queue.remove(&ready_key);
            self.untried_queue.remove(&ready_key);
        }
    }
}
