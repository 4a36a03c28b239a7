//! Changes which tasks exist, and how they are defined.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chrono::{DateTime, Local};

use super::{Tasks, report_served};
use crate::cluster::Now;
use crate::rules::Rule;
use crate::task::TaskName;
use crate::task::cron::Cron;
use crate::task::history::History;
use crate::task::output::{Level, Outcome, Output};
use crate::task::slot::{Definition, Moment, Slot};
use crate::task::spec::{Condition, TaskSpec};

impl Tasks {
    /// Takes over a new configuration. A task with a known name keeps its events and its run. Its new settings apply
    /// from its next start, and `enabled` at once. A new task waits for its first
    /// trigger. A removed task starts nothing more and disappears when its process has ended.
    pub fn replace(&mut self, specs: Vec<TaskSpec>, now: Now, wall: DateTime<Local>) {
        self.redefine(now, wall, |tasks| tasks.define_all(specs));
    }

    pub(super) fn define_all(&mut self, specs: Vec<TaskSpec>) {
        let mut old: Vec<Option<Slot>> = std::mem::take(&mut self.slots).into_iter().map(Some).collect();
        let named = |(place, slot): (usize, &Option<Slot>)| Some((slot.as_ref()?.name().clone(), place));
        let places: BTreeMap<TaskName, usize> = old.iter().enumerate().rev().filter_map(named).collect();
        let mut names = BTreeSet::new();
        for spec in specs {
            if !names.insert(spec.name.clone()) {
                self.log(Level::Error, &spec.name, None, "is configured twice, the second is ignored".to_owned());
                continue;
            }
            let before = places.get(&spec.name).and_then(|place| old.get_mut(*place)?.take());
            let slot = self.define(spec, before);
            self.slots.push(slot);
        }
        let is_tried = |slot: &Slot| slot.definition.provisional && !slot.definition.removed;
        let (tried, gone): (Vec<Slot>, Vec<Slot>) = old.into_iter().flatten().partition(is_tried);
        self.slots.extend(tried);
        for slot in gone {
            self.retire(slot);
        }
        self.forget_removed();
    }

    /// Like [`Self::replace`] with one more task at the end. It does not copy or compare the other tasks.
    pub fn add(&mut self, spec: TaskSpec, now: Now, wall: DateTime<Local>) {
        self.redefine(now, wall, |tasks| {
            let place = tasks.slots.iter().position(|slot| *slot.name() == spec.name);
            let before = place.map(|place| tasks.slots.remove(place));
            let slot = tasks.define(spec, before);
            tasks.slots.insert(tasks.first_removed(), slot);
        });
    }

    /// Like [`Self::replace`] without this task, which may be provisional.
    pub fn remove(&mut self, task: &str, now: Now, wall: DateTime<Local>) {
        self.redefine(now, wall, |tasks| tasks.undefine(task));
    }

    pub(super) fn undefine(&mut self, task: &str) {
        let place = self.slots.iter().position(|slot| slot.name() == task && !slot.definition.removed);
        let Some(place) = place else { return };
        let slot = self.slots.remove(place);
        self.retire(slot);
        self.forget_removed();
    }

    /// Makes a change at the present time: ticks up to now belong to the old schedules, later ones to the new.
    fn redefine(&mut self, now: Now, wall: DateTime<Local>, change: impl FnOnce(&mut Self)) {
        let stale = self.last.filter(|_| !self.rules.keep(Rule::ScheduleFromNow));
        let at = stale.unwrap_or(Moment { mono: now.mono, wall });
        self.pass_time(at);
        change(self);
        self.settle(true, at);
    }

    /// The definitions of the tasks in their order, with the enabled flags that apply.
    /// [`Self::being_removed`] has the removed ones.
    pub fn specs(&self) -> impl Iterator<Item = Arc<TaskSpec>> {
        let present = self.slots.iter().map(|slot| &slot.definition).filter(|definition| definition.exists());
        present.map(|Definition { spec, enabled, .. }| {
            if spec.enabled == *enabled {
                Arc::clone(spec)
            } else {
                Arc::new(TaskSpec { enabled: *enabled, ..TaskSpec::clone(spec) })
            }
        })
    }

    /// Removed tasks whose process has not ended yet.
    pub fn being_removed(&self) -> impl Iterator<Item = &Arc<TaskSpec>> {
        let removed = self.slots[self.first_removed()..].iter().map(|slot| &slot.definition);
        removed.filter(|definition| !definition.provisional).map(|definition| &definition.spec)
    }

    /// The slots of removed tasks are the last ones.
    pub(super) fn first_removed(&self) -> usize {
        self.slots.partition_point(|slot| !slot.definition.removed)
    }

    /// The slot of a task with this definition. `before`: the slot that had its name.
    pub(super) fn define(&mut self, spec: TaskSpec, before: Option<Slot>) -> Slot {
        let cron = self.cron_of(&spec);
        let Some(mut slot) = before else { return Slot::new(spec, cron) };
        if slot.definition.removed {
            // This is another task with the same name. It inherits only the process that has not ended.
            slot.history = History::default();
        }
        slot.definition.enabled = spec.enabled;
        if let Some(last) = self.last.filter(|_| !slot.definition.enabled) {
            slot.drop_pending(last);
        }
        slot.set_spec(spec);
        slot.schedule.set(cron);
        (slot.definition.removed, slot.definition.provisional) = (false, false);
        slot
    }

    /// Refuses the requests for a removed task. Its slot stays at the end while it has a process.
    fn retire(&mut self, mut slot: Slot) {
        slot.requests.refuse("the task is gone");
        if let Some(trial) = slot.trial.take() {
            let outcome = Outcome::Interrupted("the task is gone".to_owned());
            self.outputs.push_back(Output::Tried { run: trial.id, outcome });
        }
        report_served(&mut slot, &mut self.outputs);
        if slot.is_started() {
            slot.forget();
            slot.definition.removed = true;
            self.slots.push(slot);
        }
    }

    /// Drops the inputs and the executors of tasks that are gone.
    fn forget_removed(&mut self) {
        self.retain_data();
        if let Some(assigner) = &mut self.assigner {
            let names: BTreeSet<&str> = self.slots.iter().map(|slot| slot.name().as_str()).collect();
            assigner.forget(|task| names.contains(task));
        }
    }

    fn cron_of(&mut self, spec: &TaskSpec) -> Option<Cron> {
        let Condition::Schedule { cron, timezone } = &spec.condition else { return None };
        match Cron::in_zone(cron, timezone.as_deref()) {
            Ok(cron) => Some(cron),
            Err(error) => {
                self.log(Level::Error, &spec.name, None, format!("has an invalid schedule: {error}"));
                None
            }
        }
    }
}
