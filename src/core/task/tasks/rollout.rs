//! Connects the tasks with [`crate::rollout`]: it gets their starts and ends, and its waits become obstacles.

use super::Tasks;
use crate::cluster::Feature;
use crate::definition::spec::Condition;
use crate::definition::{Instance, hashed_name};
use crate::rollout::{Blocks, Changed, Effect, Order, Targets};
use crate::task::report::RunResult;
use crate::task::slot::{Moment, Slot};
use crate::task::slots::SlotId;
use crate::task::sources::Sources;
use crate::task::{RunId, TaskName, Trigger};

impl Tasks {
    /// Sets the targets and windows of this agent's files.
    pub fn set_blocks(&mut self, blocks: Blocks) {
        if self.scheduler.blocks != blocks {
            self.scheduler.blocks = blocks;
            self.slots.request_review();
            self.slots.touch_all();
        }
    }

    /// Takes over what former leaders have stored. Call it before [`Tasks::handle_lease`].
    pub fn restore_rollout(&mut self, order: Order, targets: Targets) {
        self.sources.order = order;
        self.scheduler.targets = targets;
    }

    /// The run of a former leader is certainly over.
    pub fn release_former_run(&mut self, task: &TaskName, run: RunId, has_succeeded: bool) {
        if self.scheduler.targets.release(run) || has_succeeded {
            self.slots.request_review();
        }
        if has_succeeded {
            self.sources.order.end(task, run, Effect::Applied);
        }
    }

    /// Sets whether the next run of a task finds an approved plan.
    pub fn set_approved(&mut self, task: &str, is_approved: bool) {
        if let Some(id) = self.slots.named_if(task, |slot| slot.is_approved != is_approved) {
            self.slots[id].is_approved = is_approved;
            self.slots.request_review();
        }
    }

    /// Brings the inputs and the obstacles up to date that a start or the queue of a target has changed.
    pub(super) fn follow_rollout(&mut self, at: Moment) {
        let mut affected = self.choose_inputs(false, at);
        if !affected.is_empty() {
            self.slots.request_review();
        }
        loop {
            let waiting = self.scheduler.targets.take_affected(&self.scheduler.blocks.targets, at.mono);
            affected.extend(waiting.iter().filter_map(|task| self.slots.named(task)));
            affected.extend(self.gate().with_outdated_yield(at));
            if affected.is_empty() {
                return;
            }
            for id in std::mem::take(&mut affected) {
                self.slots.touch(id);
                self.note_obstacles(id, at);
            }
            self.outbox.changed();
        }
    }

    /// Chooses the inputs of the tasks in chains, and triggers them. Returns those that it has touched. `by_source`: the
    /// cause is a new answer, so buffer periods apply. A change that another task passes on has waited already.
    pub(super) fn choose_inputs(&mut self, by_source: bool, at: Moment) -> Vec<SlotId> {
        if !self.scheduler.leads() || !self.scheduler.version.allows(Feature::Rollout) {
            return Vec::new();
        }
        if !self.sources.order.is_defined() {
            self.define_chains(at);
        }
        let had = |task: &TaskName| {
            let history = &self.slots[self.slots.named(task)?].history;
            let had = move |it: &Instance| history.applied().is_none_or(|applied| applied.contains(&hashed_name(it)));
            history.kept().events.iter().any(|event| event.result == RunResult::Success).then_some(had)
        };
        let Sources { order, data, faults, .. } = &mut self.sources;
        let mut touched = Vec::new();
        for changed in order.choose(data, &|query| faults.contains_key(query), had, at.mono) {
            let Some(id) = self.slots.named(&changed.task) else { continue };
            if !changed.queries.is_empty() || changed.has_other_outputs {
                self.sources.count_change(&changed.task);
            }
            trigger(&mut self.slots[id], &changed, by_source, at);
            touched.push(id);
        }
        touched
    }

    /// A task of which others now need the outputs or the instances runs, to report them.
    fn define_chains(&mut self, at: Moment) {
        // The inspection of a task that does not exist yet must not run another task.
        let only_looks = |slot: &Slot| {
            let kind = slot.trial.as_ref().map(|trial| trial.kind).or(slot.run.as_ref().map(|run| run.kind));
            slot.definition.provisional && kind.is_some_and(|kind| !kind.applies())
        };
        let linked = self.slots.iter().filter(|slot| !slot.definition.removed && !only_looks(slot));
        let order = &mut self.sources.order;
        let specs = linked.map(|slot| &*slot.definition.spec).collect::<Vec<_>>();
        let before = order.unreported();
        order.define(&specs);
        if self.scheduler.only_trials {
            return;
        }
        for task in order.unreported().difference(&before) {
            if let Some(id) = self.slots.named_if(task, |slot| slot.definition.runs_at_reload()) {
                self.slots[id].ask(Trigger::Reload, None, at);
            }
        }
    }
}

fn trigger(slot: &mut Slot, changed: &Changed, by_source: bool, at: Moment) {
    if !slot.definition.enabled || slot.definition.removed {
        return;
    }
    let is_scheduled = matches!(slot.definition.spec.condition, Condition::Schedule { .. });
    // A change that was held back stays as old as it is.
    if changed.has_other_instances
        && !by_source
        && !is_scheduled
        && let Some(since) = slot.history.kept().sync.obstructed
    {
        slot.history.sync().differs_since.get_or_insert(since);
    }
    let spec = &slot.definition.spec;
    let buffer = if by_source { spec.buffer } else { None };
    if changed.is_due {
        slot.ask(Trigger::After, None, at);
    } else if spec.condition.queries().iter().any(|query| changed.queries.contains(query)) {
        slot.ask(Trigger::Services, buffer, at);
    } else if changed.has_other_instances && !is_scheduled {
        // Its instances are only a `module_input`, but other tasks wait until it has applied them.
        slot.ask(Trigger::After, buffer, at);
    }
}
