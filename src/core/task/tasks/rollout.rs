//! Connects the tasks with [`crate::rollout`]: it gets their starts and ends, and its waits become obstacles.

use super::Tasks;
use super::inputs::Origin;
use crate::rollout::{Blocks, Effect, Order, Targets};
use crate::task::slot::Moment;
use crate::task::{RunId, TaskName};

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
        let mut affected = self.inputs().choose_for_chains(Origin::Chain, at);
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
}
