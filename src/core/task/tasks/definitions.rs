//! Changes which tasks exist, and how they are defined.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::{Tasks, report_served};
use crate::task::cron::Cron;
use crate::task::history::History;
use crate::task::output::Level;
use crate::task::slot::{Definition, Slot};
use crate::task::spec::{Condition, TaskSpec};

impl Tasks {
    /// Takes over a new configuration. A task with a known name keeps its events and its run. Its new settings apply
    /// from its next start, and `enabled` at once. A new task waits for its first
    /// trigger. A removed task starts nothing more and disappears when its process has ended.
    pub fn replace(&mut self, specs: Vec<TaskSpec>) {
        let mut old: Vec<Option<Slot>> = std::mem::take(&mut self.slots).into_iter().map(Some).collect();
        let named = |(place, slot): (usize, &Option<Slot>)| Some((slot.as_ref()?.name().to_owned(), place));
        let places: BTreeMap<String, usize> = old.iter().enumerate().rev().filter_map(named).collect();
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
        old.into_iter().flatten().for_each(|slot| self.retire(slot));
        self.forget_removed();
        self.settle_definitions();
    }

    /// Like [`Self::replace`] with one more task at the end. It does not copy or compare the other tasks.
    pub fn add(&mut self, spec: TaskSpec) {
        let before = self.slots.iter().position(|slot| slot.name() == spec.name).map(|place| self.slots.remove(place));
        let slot = self.define(spec, before);
        self.slots.insert(self.first_removed(), slot);
        self.settle_definitions();
    }

    /// Like [`Self::replace`] without this task.
    pub fn remove(&mut self, task: &str) {
        let Ok(place) = self.index(task) else { return };
        let slot = self.slots.remove(place);
        self.retire(slot);
        self.forget_removed();
        self.settle_definitions();
    }

    /// The definitions of the tasks in their order, with the enabled flags that apply.
    /// [`Self::being_removed`] has the removed ones.
    pub fn specs(&self) -> impl Iterator<Item = Arc<TaskSpec>> {
        let present = self.slots.iter().map(|slot| &slot.definition).filter(|definition| !definition.removed);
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
        self.slots[self.first_removed()..].iter().map(|slot| &slot.definition.spec)
    }

    /// The slots of removed tasks are the last ones.
    fn first_removed(&self) -> usize {
        self.slots.partition_point(|slot| !slot.definition.removed)
    }

    /// The slot of a task with this definition. `before`: the slot that had its name.
    fn define(&mut self, spec: TaskSpec, before: Option<Slot>) -> Slot {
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
        slot.definition.removed = false;
        slot
    }

    /// Refuses the requests for a removed task. Its slot stays at the end while it has a process.
    fn retire(&mut self, mut slot: Slot) {
        slot.requests.refuse("the task is gone");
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
            let names: BTreeSet<&str> = self.slots.iter().map(Slot::name).collect();
            assigner.forget(|task| names.contains(task));
        }
    }

    fn settle_definitions(&mut self) {
        if let Some(last) = self.last {
            self.settle(true, last);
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
