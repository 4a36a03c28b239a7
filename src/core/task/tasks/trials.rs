//! Trial runs: runs for one caller, who decides afterwards what their result means. They inspect a task, or check it
//! before it is created or enabled.
//!
//! A trial run starts like any other run and has no retries. A task that is tried before its creation is *provisional*:
//! nobody sees it, but it is triggered like any task, so no change during its first run is lost.

use chrono::{DateTime, Local};

use super::flow::run_id;
use super::{TaskError, Tasks};
use crate::cluster::Now;
use crate::rules::Rule;
use crate::task::RunId;
use crate::task::history::Basis;
use crate::task::manual::ManualRun;
use crate::task::output::{Outcome, Output, Purpose, Trigger};
use crate::task::report::CutShort;
use crate::task::slot::{Moment, Slot, Trial};
use crate::task::spec::TaskSpec;

impl Tasks {
    /// Nothing but trial runs starts from now on, and they start on this agent.
    pub fn start_only_trials(&mut self) {
        self.only_trials = true;
    }

    /// Asks for a trial run with this definition. An unknown task becomes provisional, until [`Tasks::confirm`] or
    /// [`Tasks::remove`]. [`Output::Tried`] has the result, unless the lease ends before the run starts.
    pub fn begin_trial(
        &mut self,
        spec: TaskSpec,
        purpose: Purpose,
        by: Option<String>,
        now: Now,
        wall: DateTime<Local>,
    ) -> Result<RunId, TaskError> {
        self.begin(spec, purpose, None, by, Moment { mono: now.mono, wall })
    }

    /// Asks for a manual run, which is a trial run too.
    pub fn begin_manual(
        &mut self,
        spec: TaskSpec,
        run: ManualRun,
        by: String,
        now: Now,
        wall: DateTime<Local>,
    ) -> Result<RunId, TaskError> {
        self.begin(spec, run.purpose(), Some(run), Some(by), Moment { mono: now.mono, wall })
    }

    fn begin(
        &mut self,
        spec: TaskSpec,
        purpose: Purpose,
        manual: Option<ManualRun>,
        by: Option<String>,
        at: Moment,
    ) -> Result<RunId, TaskError> {
        self.lease.filter(|_| !self.stopping).ok_or(TaskError::NotLeading)?;
        let is_busy = |slot: &Slot| match slot.name() {
            name if *name == spec.name => {
                slot.run.is_some() || slot.trial.is_some() || slot.obstacles.hold.is_some() && !self.only_trials
            }
            name => slot.definition.provisional && name.eq_ignore_ascii_case(&spec.name),
        };
        if self.slots.iter().any(is_busy) {
            return Err(TaskError::Active(spec.name));
        }
        let index = self.index(&spec.name).unwrap_or_else(|_| {
            let (mut slot, index) = (self.define(spec.clone(), None), self.first_removed());
            slot.definition.provisional = true;
            self.slots.insert(index, slot);
            index
        });
        let id = run_id(&mut self.rng);
        let trigger = if self.only_trials { Trigger::TakeOver } else { Trigger::Request };
        let trigger = manual.as_ref().map_or(trigger, ManualRun::trigger);
        self.slots[index].trial = Some(Trial { id, purpose, trigger, manual, spec: spec.into(), by, since: at.mono });
        self.settle(true, at);
        Ok(id)
    }

    /// A provisional task is created. It keeps the event of its first run and the triggers that came meanwhile.
    pub fn confirm(&mut self, task: &str, now: Now, wall: DateTime<Local>) {
        let Some(index) = self.slots.iter().position(|slot| slot.name() == task && !slot.definition.removed) else {
            return;
        };
        let mut slot = self.slots.remove(index);
        slot.definition.provisional = false;
        if !self.rules.keep(Rule::FirstRunSeesChanges) {
            slot.pending = None;
        }
        self.slots.insert(self.first_removed(), slot);
        self.settle(true, Moment { mono: now.mono, wall });
    }

    /// Whether this name belongs to a task that is tried before its creation.
    pub fn is_provisional(&self, task: &str) -> bool {
        self.slots.iter().any(|slot| slot.name() == task && slot.definition.provisional && !slot.definition.removed)
    }

    /// Cancels the trial run of a task. Returns it, and whether the caller must stop its process.
    pub fn cancel_trial(&mut self, task: &str, by: &str) -> Option<(RunId, bool)> {
        let index = self.slots.iter().position(|slot| slot.name() == task)?;
        let slot = &mut self.slots[index];
        if let Some(run) = slot.run.as_mut().filter(|run| run.is_trial) {
            run.cancelled.get_or_insert_with(|| by.to_owned());
            return Some((run.id, true));
        }
        let id = slot.trial.as_ref()?.id;
        self.drop_trial(index, Outcome::Cancelled(by.to_owned()));
        Some((id, false))
    }

    /// The trial runs that wait or run.
    pub fn trials(&self) -> impl Iterator<Item = RunId> {
        let running = |slot: &Slot| slot.run.as_ref().filter(|run| run.is_trial).map(|run| run.id);
        self.slots.iter().filter_map(move |slot| running(slot).or(slot.trial.as_ref().map(|trial| trial.id)))
    }

    /// The definitions of all tasks that may run: also provisional ones, and removed ones whose process has not ended.
    pub fn all_specs(&self) -> impl Iterator<Item = &TaskSpec> {
        self.slots.iter().map(|slot| &*slot.definition.spec)
    }

    /// A trial run that needs no executor and can start. Its caller waits, so it does not count against `max_parallel`.
    pub(super) fn next_local_trial(&self) -> Option<usize> {
        let is_local = |trial: &Trial| trial.purpose != Purpose::Apply || self.assigner.is_none() || self.only_trials;
        let can_start = |slot: &Slot| slot.ready().is_some() && self.lacks(slot).is_none();
        self.slots.iter().position(|slot| slot.trial.as_ref().is_some_and(is_local) && can_start(slot))
    }

    /// Fails the trial runs that might wait for ever: for an answer of Consul, or for an executor.
    pub(super) fn fail_stuck_trials(&mut self) {
        for index in 0..self.slots.len() {
            let slot = &self.slots[index];
            if slot.trial.is_none() {
                continue;
            }
            let mut missing = slot.inputs.queries.iter().filter(|query| !self.sources.data.contains_key(query));
            let fault = missing.find_map(|query| {
                Some(format!("unable to retrieve data from Consul: {query}: {}", self.sources.faults.get(query)?))
            });
            let unplaced = slot.obstacles.unplaced.as_ref().filter(|unplaced| unplaced.is_for_good());
            if let Some(why) = fault.or_else(|| unplaced.map(|it| format!("no member takes the run: {}", it.why))) {
                self.drop_trial(index, Outcome::Failure(why));
            }
        }
    }

    /// Ends a trial run that has not started.
    pub(super) fn drop_trial(&mut self, index: usize, outcome: Outcome) {
        if let Some(trial) = self.slots[index].trial.take() {
            self.outputs.push_back(Output::Tried { run: trial.id, outcome });
            self.changed();
        }
    }

    /// The process of a trial run has ended. Only a destruction and the successful first run of a provisional task are
    /// events of their task.
    pub(super) fn tried(&mut self, index: usize, run: RunId, outcome: Outcome, at: Moment) {
        let slot = &mut self.slots[index];
        let purpose = slot.run.as_ref().map(|run| run.purpose);
        let applied = purpose == Some(Purpose::Apply);
        let (error, cut_short) = ending(&outcome);
        match &outcome {
            _ if purpose == Some(Purpose::Terraform) => {
                let event = slot.run.take().map(|run| run.event(error, cut_short, at.wall));
                self.outputs.extend(event.map(|event| Output::TerraformEnded(slot.name().clone(), event)));
            }
            Outcome::Unchanged => slot.run = None,
            _ if let (Some(Purpose::Destroy), Some(run)) = (purpose, &mut slot.run) => {
                // The resources match no inputs any more, so no later run is skipped.
                (run.attempt.basis, slot.inputs.stale) = (Basis::default(), true);
                run.causes.extend(error.clone());
                slot.conclude(error.is_none(), cut_short, at);
            }
            Outcome::Success | Outcome::Planned(_) if applied && slot.definition.provisional => {
                slot.conclude(true, matches!(outcome, Outcome::Planned(_)).then_some(CutShort::Planned), at);
            }
            _ => slot.run = None,
        }
        self.outputs.push_back(Output::Tried { run, outcome });
    }
}

/// The error of a run with this outcome, and why it ended early.
fn ending(outcome: &Outcome) -> (Option<String>, Option<CutShort>) {
    match outcome.clone() {
        Outcome::Success | Outcome::Unchanged | Outcome::Planned(_) | Outcome::Drifted(_) => (None, None),
        Outcome::Failure(why) => (Some(why), None),
        Outcome::Interrupted(why) => (Some(why), Some(CutShort::Interrupted)),
        Outcome::Cancelled(by) => (Some(by), Some(CutShort::Cancelled)),
        Outcome::TimedOut(why) => (Some(why), Some(CutShort::TimedOut)),
    }
}
