//! Trial runs: inspections, first runs and manual runs, each for one caller.

use super::{TaskError, Tasks};
use crate::definition::TaskSpec;
use crate::rules::Rule;
use crate::task::manual::ManualRun;
use crate::task::slot::{Moment, Slot, Trial};
use crate::task::{Outcome, RunId, RunKind, Trigger};

impl Tasks {
    /// Asks for a trial run with this definition. An unknown task becomes provisional, until [`Tasks::confirm`] or
    /// [`Tasks::remove`]. [`Output::Tried`](crate::task::Output::Tried) has the result, unless the lease ends before the run starts.
    pub fn begin_trial(
        &mut self,
        spec: TaskSpec,
        kind: RunKind,
        by: Option<String>,
        at: Moment,
    ) -> Result<RunId, TaskError> {
        self.begin(spec, kind, None, by, at)
    }

    /// Asks for a manual run, which is a trial run too.
    pub fn begin_manual(&mut self, spec: TaskSpec, run: ManualRun, by: String, at: Moment) -> Result<RunId, TaskError> {
        self.begin(spec, run.kind(), Some(run), Some(by), at)
    }

    /// Queues a trial run, unless its task is busy. An unknown task is defined as a provisional one.
    fn begin(
        &mut self,
        spec: TaskSpec,
        kind: RunKind,
        manual: Option<ManualRun>,
        by: Option<String>,
        at: Moment,
    ) -> Result<RunId, TaskError> {
        if !self.scheduler.leads() || self.holds.is_handing_over() {
            return Err(TaskError::NotLeading);
        }
        let is_busy = |slot: &Slot| match slot.name() {
            name if *name == spec.name => {
                slot.run.is_some() || slot.trial.is_some() || slot.former_run.is_some() && !self.scheduler.only_trials
            }
            name => slot.definition.provisional && name.eq_ignore_ascii_case(&spec.name),
        };
        if self.slots.iter().any(is_busy) {
            return Err(TaskError::Active(spec.name));
        }
        let id = self.slots.existing(&spec.name).unwrap_or_else(|_| {
            let id = self.define(spec.clone());
            self.slots[id].definition.provisional = true;
            id
        });
        let run = self.scheduler.new_run_id();
        let trigger = if self.scheduler.only_trials { Trigger::TakeOver } else { Trigger::Request };
        let trigger = manual.as_ref().map_or(trigger, ManualRun::trigger);
        // The request was admitted, so it passes what is in its way now.
        let forced = self.forceable(&spec.name, at);
        // The trial run goes first. It may have an executor, so it needs its targets.
        self.slots[id].unplaced = None;
        self.slots[id].trial =
            Some(Trial { id: run, kind, trigger, manual, spec: spec.into(), by, since: at.mono, forced });
        self.slots.reindex(id);
        self.slots.request_review();
        Ok(run)
    }

    /// Makes a provisional task an ordinary one. It keeps the event of its first run and the triggers that came meanwhile.
    pub fn confirm(&mut self, task: &str) {
        let Some(id) = self.slots.named_if(task, |slot| !slot.definition.removed) else { return };
        let mut slot = self.slots.remove(id);
        slot.definition.provisional = false;
        self.sources.order.undefine();
        if !self.rules.keep(Rule::FirstRunSeesChanges) {
            slot.pending = None;
        }
        self.slots.push(slot);
        self.slots.request_review();
    }

    /// Cancels the trial run of a task. Returns it, and whether the caller must stop its process.
    pub fn cancel_trial(&mut self, task: &str, by: &str) -> Option<(RunId, bool)> {
        let id = self.slots.named(task)?;
        let slot = &mut self.slots[id];
        if let Some(run) = slot.run.as_mut().filter(|run| run.kind.is_trial()) {
            run.cancelled.get_or_insert_with(|| by.to_owned());
            return Some((run.id, true));
        }
        let run = slot.trial.as_ref()?.id;
        self.outbox.drop_trial(slot, Outcome::Cancelled(by.to_owned()));
        Some((run, false))
    }
}
