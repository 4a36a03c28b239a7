//! The gate: the one place that finds the obstacles of a task. Scheduler, requests and reports read what it has found.

use chrono::{DateTime, Local};

use super::Tasks;
use crate::definition::TaskSpec;
use crate::hold::Hold;
use crate::task::obstacle::Waiver;
use crate::task::slot::{Moment, Slot};
use crate::task::slots::SlotId;
use crate::task::{Obstacle, ObstacleKind, RunKind, Trigger};

impl Tasks {
    /// The obstacles of a task, in the order of their kinds. Whatever this reads must touch the slot when it changes.
    fn find_obstacles(&self, slot: &Slot, at: Moment) -> Vec<Obstacle> {
        use ObstacleKind::{ClusterVersion, Disabled, Parked};
        if slot.definition.removed {
            return Vec::new();
        }
        let task = slot.name();
        let spec = &*slot.definition.spec;
        let found = [
            (!slot.definition.enabled)
                .then(|| Disabled.by_person(format!("quorate task enable {task}"), "the task is disabled")),
            self.scheduler.check_version(spec).err().map(|why| ClusterVersion.by_itself(why.to_string())),
            slot.former_run.as_ref().map(|wait| wait.obstacle.clone()),
            self.sources.lacks(slot),
            self.sources.guarded(slot),
            slot.parked.filter(|until| self.scheduler.leads() && until.mono > at.mono).map(|until| {
                Parked
                    .until(until.wall, format!("the task is parked: its last {} runs failed", slot.history.failures()))
            }),
            self.sources.failing(slot),
        ];
        let mut all: Vec<Obstacle> = found
            .into_iter()
            .flatten()
            .chain(self.rollout_obstacles(slot, at))
            .chain(self.holds.obstacles(task))
            .collect();
        all.sort_by_key(|obstacle| obstacle.kind);
        all
    }

    /// Brings the obstacles of a slot up to date. Returns whether they have changed.
    pub(super) fn note_obstacles(&mut self, id: SlotId, at: Moment) -> bool {
        let changed = self.store_obstacles(id, at);
        // Only a task without other obstacles waits for its targets.
        if self.scheduler.queue_for_targets(&self.slots[id]) {
            self.store_obstacles(id, at) || changed
        } else {
            changed
        }
    }

    /// Finds the obstacles of a slot, and the next time at which one ends. Returns whether they have changed.
    fn store_obstacles(&mut self, id: SlotId, at: Moment) -> bool {
        let found = self.find_obstacles(&self.slots[id], at);
        let window = self.next_window(&self.slots[id], at);
        self.slots.review(id, |slot| {
            slot.obstacle_ends =
                found.iter().filter_map(Obstacle::until).chain(window).filter(|end| *end > at.wall).min();
            let has_ended =
                |it: &Obstacle| it.kind.waiver() == Waiver::Force && found.iter().all(|now| now.kind != it.kind);
            if slot.obstacles.iter().any(has_ended) {
                catch_up_tick(slot, at.wall);
            }
            std::mem::replace(&mut slot.obstacles, found) != slot.obstacles
        })
    }

    /// The obstacles that refuse a request for a run of this task, which need not exist.
    pub fn refusals(&self, spec: &TaskSpec, run: RunKind, force: bool, at: Moment) -> Vec<Obstacle> {
        let mut found = match self.slots.existing(&spec.name) {
            Ok(id) => self.find_obstacles(&self.slots[id], at),
            Err(_) => self.find_obstacles(&Slot::new(spec.clone(), None), at),
        };
        let is_waived = |kind: ObstacleKind| match kind.waiver() {
            // The request may be the one that enables the task.
            Waiver::None => kind == ObstacleKind::Disabled && spec.enabled,
            Waiver::Request | Waiver::Loss => true,
            Waiver::Force => force,
        };
        found.retain(|it| it.kind.stops(run) && it.is_lasting() && !is_waived(it.kind));
        found
    }

    /// Sets the stored holds and marks of a task. A released task keeps its triggers, and runs again if its last run had failed.
    pub fn handle_holds(&mut self, task: &str, holds: &[Hold], at: Moment) {
        let is_released = self.holds.set(task, holds);
        self.slots.request_review();
        let Some(id) = self.slots.named(task) else { return };
        let slot = &mut self.slots[id];
        if let Some(run) = &mut slot.run {
            run.is_marked = holds.iter().any(|hold| hold.run == Some(run.id));
        }
        if is_released {
            slot.repeat_failed_run(at);
        }
    }

    /// The present obstacles of a task that `-force` passes.
    pub fn forceable(&mut self, task: &str, at: Moment) -> Vec<ObstacleKind> {
        let Some(id) = self.slots.named(task) else { return Vec::new() };
        self.note_obstacles(id, at);
        self.slots[id].forceable()
    }

    /// Lets the requested run with this ticket pass these obstacles, with all its attempts.
    pub fn force(&mut self, task: &str, ticket: u64, passes: &[ObstacleKind]) {
        let Some(slot) = self.slots.named(task).map(|id| &mut self.slots[id]) else { return };
        let before =
            slot.history.sync().forced.take().filter(|(of, _)| *of == ticket).into_iter().flat_map(|(_, names)| names);
        slot.history.sync().forced =
            Some((ticket, before.chain(passes.iter().map(|kind| kind.name().to_owned())).collect()));
        // The trigger of a take-over can be days old by now, and is not why the task runs.
        if let Some(pending) = &mut slot.pending
            && pending.trigger == Trigger::TakeOver
            && !slot.history.attempts().needs_repeat
            && slot.requests.tickets.contains(&ticket)
        {
            pending.trigger = Trigger::Request;
        }
        self.slots.request_review_of(task);
    }
}

/// Turns a waiting trigger into the tick that its task has missed in a pause or outside of its window. The run of the
/// former trigger could be skipped, and the tick would be lost.
fn catch_up_tick(slot: &mut Slot, now: DateTime<Local>) {
    if let (Some(tick), Some(pending)) = (slot.missed_tick(now), &mut slot.pending)
        && matches!(pending.trigger, Trigger::TakeOver | Trigger::Reload | Trigger::DriftCheck)
    {
        pending.trigger = Trigger::Schedule;
        slot.schedule.last_tick = Some(tick);
        slot.note_tick(tick);
    }
}
