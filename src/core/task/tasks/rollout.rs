//! Connects the tasks with [`crate::rollout`]: it gets their starts and ends, and its waits become obstacles.

use std::sync::Arc;
use std::time::Duration;

use chrono::{DateTime, Local};

use super::Tasks;
use crate::cluster::Feature;
use crate::definition::spec::Condition;
use crate::definition::{Instance, duration, hashed_name};
use crate::rollout::{Blocks, Changed, Closed, Effect, HeldBack, Order, Outputs, Progress, TargetWait, Targets};
use crate::task::report::RunResult;
use crate::task::slot::{Moment, Slot};
use crate::task::slots::SlotId;
use crate::task::sources::Sources;
use crate::task::{Obstacle, ObstacleKind, RunId, RunKind, TaskName, Trigger};

/// The longest time for which a task lets others go first. It bounds the harm of a run that hangs.
const YIELD_MAX: Duration = Duration::from_mins(10);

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

    /// The present attempt of a run has read these outputs. They count if it succeeds.
    pub fn note_outputs(&mut self, run: RunId, outputs: Outputs) {
        if let Some(id) = self.slots.started(run) {
            self.sources.order.note_outputs(self.slots[id].name(), run, outputs);
        }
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

    /// The next record that must be written before any process starts. Without a value it is deleted.
    pub fn poll_progress(&mut self) -> Option<(TaskName, Option<&Progress>)> {
        self.sources.order.poll_unsaved()
    }

    /// The outputs of the last success of a task.
    pub fn outputs(&self, task: &str) -> Option<&Arc<Outputs>> {
        self.sources.order.outputs(task)
    }

    /// Whether the next success of a task stores its outputs.
    pub fn exports(&self, task: &str) -> bool {
        self.sources.order.exports(task)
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
            affected.extend(self.with_outdated_yield(at));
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

    /// The obstacles that come from the targets, the windows and the chain of a task.
    pub(super) fn rollout_obstacles(&self, slot: &Slot, at: Moment) -> impl Iterator<Item = Obstacle> {
        let task = slot.name();
        let spec = slot.next_spec();
        let order = &self.sources.order;
        let mut missing = self.scheduler.blocks.missing(&spec.run.rollout);
        missing
            .extend(spec.depends_on().filter(|it| self.slots.existing(it).is_err()).map(|it| format!("task {it:?}")));
        let first = |what: &str, other: &TaskName| format!("the task waits for the first {what} of task '{other}'");
        let awaited = order.waits_for(task).map(|other| first("success", other));
        let awaited = awaited.or_else(|| order.undecided(task).map(|other| first("instances", other)));
        [
            (!missing.is_empty()).then(|| {
                let text = format!("the leader's files must define {}, which the task names", missing.join(" and "));
                ObstacleKind::Undefined.by_person("quorate reload", text)
            }),
            self.scheduler.blocks.hours(&spec.run.rollout).closed(at.wall.to_utc()).map(|closed| outside(task, closed)),
            self.lacks_outputs(slot).map(|other| ObstacleKind::NoOutputs.by_itself(first("outputs", other))),
            awaited.map(|text| ObstacleKind::EarlierTask.by_itself(text)),
            self.scheduler
                .targets
                .wait(task, &self.scheduler.blocks.targets, at.mono)
                .map(|(wait, target)| waiting(target, wait, at)),
            self.yield_to_supplier(slot, at),
            held_back(order.held_back(task), spec.run.rollout.remove_within),
        ]
        .into_iter()
        .flatten()
    }

    /// Lets a task wait for one whose outputs it takes, if that is about to serve the same change.
    fn yield_to_supplier(&self, slot: &Slot, at: Moment) -> Option<Obstacle> {
        let pending = slot.pending.as_ref()?;
        let left = (pending.first + YIELD_MAX).saturating_sub(at.mono);
        if slot.is_requested() || slot.run.is_some() || left.is_zero() {
            return None;
        }
        let order = &self.sources.order;
        let serves_the_same = |other: &Slot| {
            let has_same_trigger = next_triggers(other).any(|trigger| trigger == pending.trigger);
            let shares_a_query = || {
                let watched = other.definition.spec.condition.queries();
                slot.definition.spec.condition.queries().iter().any(|query| watched.contains(query))
            };
            let is_same_cause = match pending.trigger {
                Trigger::Reload | Trigger::Members => has_same_trigger,
                Trigger::TakeOver => has_same_trigger && other.applied().difference().is_some(),
                trigger => trigger.is_of_condition() && shares_a_query(),
            };
            is_same_cause || order.owe_the_same_run(slot.name(), other.name())
        };
        let mut suppliers = order.may_go_first(slot.name(), pending.first);
        let first =
            suppliers.find(|it| self.slots.named_if(it, |it| is_about_to_run(it) && serves_the_same(it)).is_some())?;
        let text = format!("task '{first}' serves the same change first, so that this task gets the new outputs");
        // A time that is computed again differs a little, and would count as a change.
        let until = present_yield(slot).and_then(Obstacle::until).filter(|until| *until > at.wall);
        Some(ObstacleKind::EarlierTask.until(until.unwrap_or(at.plus(left).wall), text))
    }

    /// The tasks that must begin or cease to yield, because the state of another task has changed.
    fn with_outdated_yield(&self, at: Moment) -> impl Iterator<Item = SlotId> {
        let is_outdated = move |slot: &Slot| {
            !slot.definition.removed && self.yield_to_supplier(slot, at).as_ref() != present_yield(slot)
        };
        self.sources.order.takers().filter_map(move |task| self.slots.named_if(task, is_outdated))
    }

    /// When one of the windows of a task next opens or closes.
    pub(super) fn next_window(&self, slot: &Slot, at: Moment) -> Option<DateTime<Local>> {
        self.scheduler.blocks.hours(&slot.next_spec().run.rollout).next_change(at.wall.to_utc()).map(Into::into)
    }

    /// Why the trial run of a task would wait for ever for another task.
    pub(super) fn waits_in_vain(&self, slot: &Slot) -> Option<String> {
        let kind = slot.trial.as_ref()?.kind;
        let without_outputs = if ObstacleKind::NoOutputs.stops(kind) { self.lacks_outputs(slot) } else { None };
        let (other, lacks) = match without_outputs {
            Some(other) if !self.exports(other) => {
                return Some(format!("task '{other}' does not store its outputs yet: set `outputs = true` in it"));
            }
            Some(other) => (other, "has no outputs"),
            None if kind.applies() => (self.sources.order.waits_for(slot.name())?, "has not succeeded"),
            None => return None,
        };
        let will_run = |it: &Slot| (it.run.is_some() || it.pending.is_some()) && it.stuck_at().is_none();
        let is_coming = self.slots.named_if(other, will_run).is_some() && !self.scheduler.only_trials;
        (!is_coming).then(|| format!("task '{other}' {lacks} yet, and must run first"))
    }

    fn lacks_outputs<'a>(&self, slot: &'a Slot) -> Option<&'a TaskName> {
        slot.next_spec().takes_outputs_of().find(|task| self.outputs(task).is_none())
    }
}

/// The triggers of the present and of the next run of a task.
fn next_triggers(slot: &Slot) -> impl Iterator<Item = Trigger> {
    slot.own_run().map(|run| run.trigger).into_iter().chain(slot.pending.as_ref().map(|pending| pending.trigger))
}

/// Whether a task makes its first attempt now, or waits for nothing but its turn.
fn is_about_to_run(slot: &Slot) -> bool {
    let is_brief = |it: &Obstacle| {
        matches!(it.kind, ObstacleKind::Target | ObstacleKind::FormerRun) || Some(it) == present_yield(slot)
    };
    next_triggers(slot).any(|trigger| trigger != Trigger::DriftCheck)
        && slot.own_run().is_none_or(|run| run.causes.is_empty())
        && slot.lacks_executor().is_none()
        && slot.stopped_by(RunKind::Apply).all(is_brief)
}

/// The obstacle from [`Tasks::yield_to_supplier`]. The other one of its kind has no end.
fn present_yield(slot: &Slot) -> Option<&Obstacle> {
    slot.obstacles.iter().find(|it| it.kind == ObstacleKind::EarlierTask && it.until().is_some())
}

fn held_back(changes: &[HeldBack], remove_within: Option<Duration>) -> Option<Obstacle> {
    let text = changes.iter().map(ToString::to_string).reduce(|all, next| format!("{all}, and {next}"))?;
    Some(ObstacleKind::Order.by_itself(match remove_within {
        _ if !changes.iter().any(|it| it.removes) => text,
        Some(limit) => format!("{text}; `remove_within` ends that wait after {}", duration::show(limit)),
        None => format!("{text}; `remove_within` in the task that carries the traffic limits such a wait"),
    }))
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

fn outside(task: &TaskName, Closed { why, until, opens }: Closed) -> Obstacle {
    match until {
        Some(until) if opens => ObstacleKind::Window.until(until.into(), why),
        _ => {
            ObstacleKind::Window.by_person(format!("quorate task run -force {task}"), why + ", and no opening is near")
        }
    }
}

fn waiting(target: &str, wait: TargetWait, at: Moment) -> Obstacle {
    let kind = ObstacleKind::Target;
    match wait {
        TargetWait::Queued => kind.by_itself(format!("other tasks have waited longer for target '{target}'")),
        TargetWait::Busy(tasks) => kind.by_itself(format!("target '{target}' is in use by {}", tasks.join(", "))),
        TargetWait::Interval(until) => {
            let text = format!("the min_interval of target '{target}' has not passed since its last run began");
            kind.until(at.plus(until.saturating_sub(at.mono)).wall, text)
        }
    }
}
