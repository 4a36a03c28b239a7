//! Adds, changes and removes tasks.

use std::collections::BTreeSet;

use super::Tasks;
use crate::definition::spec::Condition;
use crate::definition::{Cron, TaskSpec};
use crate::rules::Rule;
use crate::task::slot::{Former, Moment, Slot};
use crate::task::slots::SlotId;
use crate::task::{Level, Outcome, Output, TaskName, Trigger};

impl Tasks {
    /// Takes over a new configuration. A task with a known name keeps its events and its run. Its new settings apply
    /// from its next start, and `enabled` at once. A new task waits for its first
    /// trigger. A removed task starts nothing more and disappears when its process has ended.
    pub fn replace(&mut self, specs: Vec<TaskSpec>, at: Moment) {
        self.catch_up(at);
        self.define_all(specs);
    }

    /// Like [`Self::replace`] with one more task at the end. It does not copy or compare the other tasks.
    pub fn add(&mut self, spec: TaskSpec, at: Moment) {
        self.catch_up(at);
        self.define(spec);
    }

    /// Like [`Self::replace`] without this task, which may be provisional.
    pub fn remove(&mut self, task: &str, at: Moment) {
        self.catch_up(at);
        self.undefine(task);
    }

    /// Handles the ticks up to now before a definition changes, because they belong to the old schedule.
    fn catch_up(&mut self, at: Moment) {
        if self.rules.keep(Rule::ScheduleFromNow) {
            self.pass_time(at);
        }
        self.slots.request_review();
    }

    /// Defines these tasks in this order, and removes all others except provisional ones.
    pub(super) fn define_all(&mut self, specs: Vec<TaskSpec>) {
        let mut names = BTreeSet::new();
        for spec in specs {
            if names.insert(spec.name.clone()) {
                self.define(spec);
            } else {
                self.outbox.log(
                    Level::Error,
                    &spec.name,
                    None,
                    "is configured twice, the second is ignored".to_owned(),
                );
            }
        }
        for id in self.slots.ids() {
            if names.contains(self.slots[id].name()) {
                continue;
            }
            let slot = self.slots.remove(id);
            if slot.definition.provisional && !slot.definition.removed {
                self.slots.push(slot);
            } else {
                self.retire(slot);
            }
        }
        self.forget_removed();
    }

    /// Defines a task, which comes after all others. It keeps what a task of this name had.
    pub(super) fn define(&mut self, spec: TaskSpec) -> SlotId {
        self.sources.order.undefine();
        let cron = self.cron_of(&spec);
        let Some(before) = self.slots.named(&spec.name) else { return self.slots.create(spec, cron) };
        let mut slot = self.slots.remove(before);
        if slot.definition.removed {
            // This is another task with the same name. It waits for the process that has not ended.
            slot.history = slot.history.into_remains();
            slot.definition.revision = None;
            slot.run.iter_mut().for_each(|run| run.former = Some(Former::Task));
        }
        let old = &slot.definition.spec;
        let is_same_schedule = old.runs_only_on_schedule() && old.condition == spec.condition;
        if spec.runs_only_on_schedule()
            && !is_same_schedule
            && let Some(last) = self.last
        {
            slot.drop_former_triggers(last);
        }
        slot.definition.enabled = spec.enabled;
        if !spec.enabled
            && let Some(last) = self.last
        {
            slot.drop_pending(last);
        }
        slot.set_spec(spec);
        slot.schedule.set(cron);
        slot.definition.removed = false;
        slot.definition.provisional = false;
        self.slots.push(slot)
    }

    /// Removes one task.
    pub(super) fn undefine(&mut self, task: &str) {
        let Some(id) = self.slots.named_if(task, |slot| !slot.definition.removed) else { return };
        let slot = self.slots.remove(id);
        self.retire(slot);
        self.forget_removed();
    }

    /// Refuses the requests for a removed task. Its slot stays at the end while it has a process.
    fn retire(&mut self, mut slot: Slot) {
        self.holds.forget_placed(slot.name());
        self.sources.forget_task(slot.name());
        self.scheduler.targets.leave_queue(slot.name());
        slot.requests.refuse("the task is gone");
        if let Some(trial) = slot.trial.take() {
            let outcome = Outcome::Interrupted("the task is gone".to_owned());
            self.outbox.push(Output::Tried { run: trial.id, outcome });
        }
        self.outbox.report_served(&mut slot);
        if slot.is_started() {
            slot.forget();
            slot.definition.removed = true;
            self.slots.push(slot);
        } else {
            self.slots.keep_remains(slot.name().clone(), slot.history);
        }
    }

    /// Drops the inputs and the executors of tasks that are gone.
    pub(crate) fn forget_removed(&mut self) {
        self.sources.retain(&self.slots.queries());
        if let Some(assigner) = &mut self.scheduler.assigner {
            assigner.forget(|task| self.slots.named(task).is_some());
        }
    }

    /// Parses the schedule of a task, if it has one. An invalid one is logged.
    fn cron_of(&mut self, spec: &TaskSpec) -> Option<Cron> {
        let Condition::Schedule { cron, timezone } = &spec.condition else { return None };
        match Cron::in_zone(cron, timezone.as_deref()) {
            Ok(cron) => Some(cron),
            Err(error) => {
                self.outbox.log(Level::Error, &spec.name, None, format!("has an invalid schedule: {error}"));
                None
            }
        }
    }

    /// Triggers tasks whose configuration is new or has changed. They do not wait because of the failures of the old one. A
    /// command with a schedule waits for its next time.
    pub fn handle_reload<'a>(&mut self, tasks: impl IntoIterator<Item = &'a TaskName>, at: Moment) {
        if !self.scheduler.leads() {
            return;
        }
        for task in tasks {
            let follows = |slot: &Slot| slot.definition.exists() && !slot.definition.spec.runs_only_on_schedule();
            let Some(slot) = self.slots.named_if(task, follows).map(|id| &mut self.slots[id]) else { continue };

            // An adopted run does not serve this, even with the present inputs.
            slot.last_run.adopted_inputs = None;
            if slot.definition.enabled {
                slot.parked = None;
                slot.end_back_off(at);
                slot.ask(Trigger::Reload, None, at);
            }
        }
        self.slots.request_review();
    }

    /// Sets the number and the time of a task's revision, if there is an earlier one to go back to.
    pub fn set_revised(&mut self, task: &str, revised: Option<(u64, i64)>) {
        if let Some(id) = self.slots.named_if(task, |slot| slot.definition.revised != revised) {
            self.slots[id].definition.revised = revised;
        }
    }
}
