//! The slots of all tasks, with the indexes by which an input reaches only the tasks that it concerns.
//!
//! A slot that is borrowed for a change becomes *touched*. After each input a scheduling pass visits the touched slots, which brings
//! the indexes up to date. Whatever a scheduling pass depends on must touch its slots when it changes.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, Index, IndexMut};
use std::sync::Arc;
use std::time::Duration;

use chrono::{DateTime, Local};
use quorate_cluster::collections::Collect as _;

use super::history::History;
use crate::definition::{Cron, Query, TaskSpec};
use crate::task::report::{RunEvent, TaskReport};
use crate::task::slot::{Moment, Run, Slot};
use crate::task::{NoExecutor, RunId, SavedHistory, TaskError, TaskList, TaskName};

/// The place of a slot: in the order of the configuration, with removed tasks last.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SlotId {
    is_removed: bool,
    number: u64,
}

impl SlotId {
    /// A number that sorts like the ID.
    fn position(self) -> u64 {
        u64::from(self.is_removed) << 63 | self.number
    }
}

/// The place of a task among those that could start. Tasks whose newest run was interrupted come first, because that
/// run may have changed a part. Then those that were due first, at equal times in the order of the configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Turn {
    is_uninterrupted: bool,
    since: Duration,
    pub(super) id: SlotId,
}

/// When a timer expires, and why.
type Timer = (Duration, &'static str);

/// The slots of all tasks, with their indexes and cached reports.
#[derive(Debug, Default)]
pub(super) struct Slots {
    all: BTreeMap<SlotId, Box<IndexedSlot>>,
    /// The number of the newest slot.
    newest: u64,
    by_name: BTreeMap<TaskName, SlotId>,
    /// Without removed tasks.
    by_query: BTreeMap<Query, BTreeSet<SlotId>>,
    indexes: Indexes,
    /// What is left of the histories of names without a slot. The next task with such a name gets it.
    remains: BTreeMap<TaskName, History>,
    touched: BTreeSet<SlotId>,
    /// A change cannot wait for the next timer.
    needs_pass: bool,
    /// Without provisional tasks.
    reports: TaskList<TaskReport>,
    /// The definitions of the tasks in `reports`.
    specs: TaskList<TaskSpec>,
    /// The slots whose report or definition may have changed.
    outdated: BTreeSet<SlotId>,
}

#[derive(Debug)]
struct IndexedSlot {
    slot: Slot,
    /// What the indexes have about it.
    keys: Keys,
}

impl Slots {
    /// Adds a slot at the end. Its name must be free. Its name and queries do not change while it is here.
    pub(super) fn push(&mut self, slot: Slot) -> SlotId {
        self.newest += 1;
        let id = SlotId { is_removed: slot.definition.is_removed(), number: self.newest };
        let before = self.by_name.insert(slot.name().clone(), id);
        debug_assert!(before.is_none(), "two slots have the name {}", slot.name());
        if !id.is_removed {
            for query in &slot.definition.queries {
                self.by_query.entry(query.clone()).or_default().insert(id);
            }
        }
        self.all.insert(id, Box::new(IndexedSlot { slot, keys: Keys::default() }));
        self.touch(id);
        self.reindex(id);
        id
    }

    /// Takes a slot out of the list and of all indexes.
    pub(super) fn remove(&mut self, id: SlotId) -> Slot {
        let IndexedSlot { slot, keys } = *self.all.remove(&id).expect("the slot exists");
        self.indexes.remove(id, keys);
        self.by_name.remove(slot.name());
        for query in &slot.definition.queries {
            if let Some(users) = self.by_query.get_mut(query)
                && users.remove(&id)
                && users.is_empty()
            {
                self.by_query.remove(query);
            }
        }
        self.touched.remove(&id);
        self.outdated.remove(&id);
        self.reports.remove(id.position());
        self.specs.remove(id.position());
        slot
    }

    /// Adds the slot of a new task at the end, with what an earlier task of its name has left.
    pub(super) fn create(&mut self, spec: TaskSpec, cron: Option<Cron>) -> SlotId {
        let history = self.remains.remove(&spec.name).unwrap_or_default();
        self.push(Slot { history, ..Slot::new(spec, cron) })
    }

    /// Keeps the part of a history that outlives its task.
    pub(super) fn keep_remains(&mut self, task: TaskName, history: History) {
        let remains = history.into_remains();
        if *remains.saved() != SavedHistory::default() {
            self.remains.insert(task, remains);
        }
    }

    /// Replaces all histories by the stored ones.
    pub(super) fn restore_histories(&mut self, mut stored: BTreeMap<TaskName, SavedHistory>) {
        for slot in self.iter_mut() {
            slot.history.restore(stored.remove(slot.name()).unwrap_or_default());
        }
        self.remains.clear();
        for (task, saved) in stored {
            self.edit_history(&task, |history| history.restore(saved));
        }
    }

    // Lookups.

    pub(super) fn ids(&self) -> Vec<SlotId> {
        self.all.keys().copied().collect()
    }

    pub(super) fn iter(&self) -> impl ExactSizeIterator<Item = &Slot> {
        self.all.values().map(|entry| &entry.slot)
    }

    pub(super) fn named(&self, task: &str) -> Option<SlotId> {
        self.by_name.get(task).copied()
    }

    /// The slot of this name, if it fulfils the condition.
    pub(super) fn named_if(&self, task: &str, condition: impl FnOnce(&Slot) -> bool) -> Option<SlotId> {
        self.named(task).filter(|id| condition(&self[*id]))
    }

    /// The slot whose current run this is.
    pub(super) fn of_run(&self, run: RunId) -> Option<SlotId> {
        self.indexes.runs.get(&run).copied().filter(|id| self[*id].run.as_ref().is_some_and(|here| here.id == run))
    }

    /// The task of this name, which may be provisional or removed.
    pub(super) fn get(&self, task: &str) -> Option<&Slot> {
        self.named(task).map(|id| &self[id])
    }

    /// The same, touched.
    pub(super) fn get_mut(&mut self, task: &str) -> Option<&mut Slot> {
        self.named(task).map(|id| &mut self[id])
    }

    /// The task whose current run this is.
    pub(super) fn with_run(&self, run: RunId) -> Option<&Slot> {
        self.of_run(run).map(|id| &self[id])
    }

    /// The same, touched.
    pub(super) fn with_run_mut(&mut self, run: RunId) -> Option<&mut Slot> {
        self.of_run(run).map(|id| &mut self[id])
    }

    /// A run that is not over, with its slot touched.
    pub(super) fn run_mut(&mut self, run: RunId) -> Option<&mut Run> {
        self.with_run_mut(run)?.run.as_mut()
    }

    /// The history of a task that is neither removed nor provisional, as it is stored.
    pub(super) fn history(&self, task: &str) -> Option<&SavedHistory> {
        self.existing(task).ok().map(|id| self[id].history.saved())
    }

    /// The history of such a task, with its slot touched.
    pub(super) fn history_mut(&mut self, task: &str) -> Option<&mut History> {
        self.existing(task).ok().map(|id| &mut self[id].history)
    }

    /// The history under a name, whether a task of that name exists or not.
    pub(super) fn history_of_name(&self, task: &str) -> Option<&SavedHistory> {
        self.get(task).map(|slot| &slot.history).or_else(|| self.remains.get(task)).map(History::saved)
    }

    /// All names that have a slot, or the remains of a history.
    pub(super) fn names_with_history(&self) -> Vec<TaskName> {
        self.by_name.keys().chain(self.remains.keys()).cloned().collect()
    }

    /// Changes the history under a name, whether a task of that name exists or not.
    pub(super) fn edit_history(&mut self, task: &TaskName, edit: impl FnOnce(&mut History)) {
        if let Some(slot) = self.get_mut(task) {
            return edit(&mut slot.history);
        }
        let mut history = self.remains.remove(task).unwrap_or_default();
        edit(&mut history);
        self.keep_remains(task.clone(), history);
    }

    /// The slot of a task that is neither removed nor provisional.
    pub(super) fn existing(&self, task: &str) -> Result<SlotId, TaskError> {
        self.named_if(task, |slot| slot.definition.exists()).ok_or_else(|| TaskError::Unknown(task.into()))
    }

    /// The slot in which this run has a process.
    pub(super) fn started(&self, run: RunId) -> Option<SlotId> {
        self.of_run(run).filter(|id| self[*id].is_started())
    }

    /// The slots of removed tasks whose process has not exited yet.
    pub(super) fn removed(&self) -> impl Iterator<Item = &Slot> {
        self.all.range(SlotId { is_removed: true, number: 0 }..).map(|(_, entry)| &entry.slot)
    }

    /// All queries that the tasks need, each once. Also those of disabled tasks, so that they can start at
    /// once.
    pub(super) fn queries(&self) -> BTreeSet<Query> {
        let tried = self.with_trial().flat_map(|id| self[id].next_queries().into_owned());
        self.by_query.keys().cloned().chain(tried).collect_set()
    }

    /// The slots that need the answer to this query.
    pub(super) fn users(&self, query: &Query) -> Vec<SlotId> {
        self.by_query.get(query).into_iter().flatten().copied().collect()
    }

    /// The slots that had a trial run at their last scheduling pass, waiting or started.
    pub(super) fn with_trial(&self) -> impl Iterator<Item = SlotId> {
        self.indexes.tried.iter().copied()
    }

    /// The number of processes that count against `max_parallel`.
    pub(super) fn process_count(&self) -> usize {
        self.indexes.started
    }

    pub(super) fn next_timer(&self) -> Option<Timer> {
        self.indexes.timers.first().map(|(timer, _)| *timer)
    }

    pub(super) fn next_tick(&self) -> Option<DateTime<Local>> {
        self.indexes.ticks.first().map(|(tick, _)| *tick)
    }

    /// The next task that could start. `is_full`: without those that are known to wait for free capacity.
    pub(super) fn next_turn(&self, after: Option<Turn>, is_full: bool) -> Option<Turn> {
        let turns = if is_full { &self.indexes.turns_when_full } else { &self.indexes.turns };
        turns.range((after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded)).next().copied()
    }

    // Changes.

    /// Has the next scheduling pass look at a slot, and its report built again.
    pub(super) fn touch(&mut self, id: SlotId) {
        self.touched.insert(id);
        self.outdated.insert(id);
    }

    pub(super) fn touch_all(&mut self) {
        self.touched = self.all.keys().copied().collect_set();
        self.outdated.clone_from(&self.touched);
    }

    /// Asks for a scheduling pass over the touched slots at the end of this input.
    pub(super) fn request_pass(&mut self) {
        self.needs_pass = true;
    }

    /// Touches the slot of this name, if there is one, and asks for a scheduling pass.
    pub(super) fn request_pass_over(&mut self, task: &str) {
        if let Some(id) = self.named(task) {
            self.touch(id);
            self.request_pass();
        }
    }

    /// Touches all slots, and asks for a scheduling pass.
    pub(super) fn request_pass_over_all(&mut self) {
        self.touch_all();
        self.request_pass();
    }

    pub(super) fn needs_pass(&self) -> bool {
        self.needs_pass
    }

    /// Returns whether a scheduling pass was asked for, and clears that request.
    pub(super) fn take_pass_request(&mut self) -> bool {
        std::mem::take(&mut self.needs_pass)
    }

    /// Touches the slots with a timer or a tick up to this time.
    pub(super) fn touch_due(&mut self, at: Moment) {
        let timers = self.indexes.timers.iter().take_while(|((due, _), _)| *due <= at.mono).map(|(_, id)| *id);
        let ticks = self.indexes.ticks.iter().take_while(|(due, _)| *due <= at.wall).map(|(_, id)| *id);
        for id in timers.chain(ticks).collect::<Vec<_>>() {
            self.touch(id);
        }
    }

    /// All slots, touched.
    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Slot> {
        self.touch_all();
        self.all.values_mut().map(|entry| &mut entry.slot)
    }

    pub(super) fn touched(&self) -> Vec<SlotId> {
        self.touched.iter().copied().collect()
    }

    /// The touched slots, which the caller must update.
    pub(super) fn take_touched(&mut self) -> BTreeSet<SlotId> {
        std::mem::take(&mut self.touched)
    }

    /// Changes a slot without touching it, and brings the indexes up to date.
    pub(super) fn update<T>(&mut self, id: SlotId, change: impl FnOnce(&mut Slot) -> T) -> T {
        let result = change(&mut self.entry(id).slot);
        self.outdated.insert(id);
        self.reindex(id);
        result
    }

    /// Brings the indexes up to date for one slot.
    pub(super) fn reindex(&mut self, id: SlotId) {
        let entry = self.entry(id);
        let keys = Keys::of(id, &entry.slot);
        let before = std::mem::replace(&mut entry.keys, keys);
        if before != keys {
            self.indexes.remove(id, before);
            self.indexes.add(id, keys);
        }
    }

    /// The reports and the definitions in order. `report` is called only for slots that may have changed.
    pub(super) fn lists(&mut self, report: impl Fn(&Slot) -> TaskReport) -> (TaskList<TaskReport>, TaskList<TaskSpec>) {
        for id in std::mem::take(&mut self.outdated) {
            let slot = &self.all[&id].slot;
            if !slot.definition.is_hidden() {
                self.reports.set(id.position(), Arc::new(report(slot)));
                self.specs.set(id.position(), slot.definition.shown_spec());
            }
        }
        (self.reports.clone(), self.specs.clone())
    }

    fn entry(&mut self, id: SlotId) -> &mut IndexedSlot {
        self.all.get_mut(&id).expect("the slot exists")
    }
}

impl Index<SlotId> for Slots {
    type Output = Slot;

    fn index(&self, id: SlotId) -> &Slot {
        &self.all[&id].slot
    }
}

impl IndexMut<SlotId> for Slots {
    fn index_mut(&mut self, id: SlotId) -> &mut Slot {
        self.touch(id);
        &mut self.entry(id).slot
    }
}

/// The facts by which a slot is found.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Keys {
    run: Option<RunId>,
    uses_capacity: bool,
    is_tried: bool,
    timer: Option<Timer>,
    tick: Option<DateTime<Local>>,
    turn: Option<Turn>,
    waits_for_capacity: bool,
}

impl Keys {
    fn of(id: SlotId, slot: &Slot) -> Self {
        let is_uninterrupted = !slot.history.newest().is_some_and(RunEvent::is_interrupted);
        Self {
            run: slot.run.as_ref().map(|run| run.id),
            uses_capacity: slot.is_started() && !slot.is_speculative(),
            is_tried: slot.trial_run().is_some(),
            timer: slot.deadlines().min(),
            tick: slot.schedule.next.into_iter().chain(slot.obstacle_ends).chain(slot.next_pass_at).min(),
            turn: slot.ready().map(|since| Turn { is_uninterrupted, since, id }),
            waits_for_capacity: matches!(slot.unplaced, Some(NoExecutor::Full(_))),
        }
    }
}

/// The slots by their [`Keys`].
#[derive(Debug, Default)]
struct Indexes {
    runs: BTreeMap<RunId, SlotId>,
    started: usize,
    tried: BTreeSet<SlotId>,
    timers: BTreeSet<(Timer, SlotId)>,
    ticks: BTreeSet<(DateTime<Local>, SlotId)>,
    turns: BTreeSet<Turn>,
    turns_when_full: BTreeSet<Turn>,
}

impl Indexes {
    fn add(&mut self, id: SlotId, keys: Keys) {
        self.runs.extend(keys.run.map(|run| (run, id)));
        self.started += usize::from(keys.uses_capacity);
        self.tried.extend(keys.is_tried.then_some(id));
        self.timers.extend(keys.timer.map(|timer| (timer, id)));
        self.ticks.extend(keys.tick.map(|tick| (tick, id)));
        self.turns.extend(keys.turn);
        if !keys.waits_for_capacity {
            self.turns_when_full.extend(keys.turn);
        }
    }

    fn remove(&mut self, id: SlotId, keys: Keys) {
        self.started -= usize::from(keys.uses_capacity);
        self.tried.remove(&id);
        if let Some(run) = keys.run {
            self.runs.remove(&run);
        }
        if let Some(timer) = keys.timer {
            self.timers.remove(&(timer, id));
        }
        if let Some(tick) = keys.tick {
            self.ticks.remove(&(tick, id));
        }
        if let Some(turn) = keys.turn {
            self.turns.remove(&turn);
            self.turns_when_full.remove(&turn);
        }
    }
}
