//! Questions about tasks and runs. They start nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chrono::{DateTime, Utc};

use super::Tasks;
use crate::cluster::Feature;
use crate::cluster::version::TooOld;
use crate::definition::TaskSpec;
use crate::definition::spec::{Condition, Guards};
use crate::hold::Hold;
use crate::task::report::{ActiveRun, TaskReport};
use crate::task::slot::{Definition, Former, Slot};
use crate::task::{Accepted, Assigner, Obstacle, RunId, RunKind, SavedHistory, Settings, TaskName, Trigger};

impl Tasks {
    /// The reports about all tasks, in the order of the configuration. Removed tasks come last, until their process has
    /// ended. For a task without changes, the report is the same object as before.
    pub fn reports(&mut self) -> Arc<[Arc<TaskReport>]> {
        self.slots.reports(|slot| slot.report(self.holds.of(slot.name())))
    }

    /// The reports about tasks with these stored histories and holds, for an agent that knows no leader.
    pub fn last_known_reports(
        specs: Vec<TaskSpec>,
        histories: BTreeMap<TaskName, SavedHistory>,
        holds: &BTreeMap<TaskName, Vec<Hold>>,
    ) -> Arc<[Arc<TaskReport>]> {
        // No run starts here, so the seed is never used.
        let mut tasks = Self::new(specs, Settings::default(), [0; 32]);
        tasks.restore(histories, &BTreeSet::new());
        for (task, holds) in holds {
            tasks.holds.set(task, holds);
        }
        tasks.reports()
    }

    /// The same reports, all built again.
    #[cfg(test)]
    pub(in crate::task) fn uncached_reports(&self) -> Vec<TaskReport> {
        self.slots.iter().map(|slot| slot.report(self.holds.of(slot.name()))).collect()
    }

    /// Makes the next input look at every task.
    #[cfg(test)]
    pub(in crate::task) fn touch_all(&mut self) {
        self.slots.touch_all();
    }

    /// The number of tasks that the next input looks at in any case.
    #[cfg(test)]
    pub(in crate::task) fn touched(&self) -> usize {
        self.slots.touched().len()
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
        let removed = self.slots.removed().map(|slot| &slot.definition);
        removed.filter(|definition| !definition.provisional).map(|definition| &definition.spec)
    }

    /// The definitions of all tasks that may run: also provisional ones, and removed ones whose process has not ended.
    pub fn all_specs(&self) -> impl Iterator<Item = &TaskSpec> {
        self.slots.iter().map(|slot| &*slot.definition.spec)
    }

    /// One of [`Self::all_specs`].
    pub fn spec(&self, task: &str) -> Option<&TaskSpec> {
        self.slots.named(task).map(|id| &*self.slots[id].definition.spec)
    }

    /// The assigner, with delegation.
    pub fn assigner(&self) -> Option<&Assigner> {
        self.assigner.as_ref()
    }

    /// Checks that the cluster version allows the runs of this task.
    pub fn check_version(&self, spec: &TaskSpec) -> Result<(), TooOld> {
        let needs_member = self.assigner.as_ref().is_some_and(|it| !it.may_run_here(&spec.run.run_on));
        let needs = [
            (matches!(spec.condition, Condition::Schedule { timezone: Some(_), .. }), Feature::TimeZone),
            (!spec.run.rollout.is_default() || spec.depends_on().next().is_some(), Feature::Rollout),
            (spec.run.review.is_on(), Feature::Approval),
            (spec.uses_inventory(), Feature::Inventory),
            (needs_member, Feature::Delegation),
        ];
        needs.into_iter().filter(|(is_needed, _)| *is_needed).try_for_each(|(_, feature)| self.version.require(feature))
    }

    /// Whether this task has a run, or is about to start one.
    pub fn is_busy(&self, task: &str) -> bool {
        let is_about_to =
            |slot: &Slot| slot.pending.is_some() && !slot.stopped_by(RunKind::Apply).any(Obstacle::is_lasting);
        self.has_run(task) || self.slots.named_if(task, |slot| is_about_to(slot) || slot.former_run.is_some()).is_some()
    }

    /// Whether this name belongs to a task that is tried before its creation.
    pub fn is_provisional(&self, task: &str) -> bool {
        self.slots.named_if(task, |slot| slot.definition.provisional && !slot.definition.removed).is_some()
    }

    /// The run that the report about this task shows.
    pub fn active_run(&self, task: &str) -> Option<ActiveRun> {
        self.slots[self.slots.named(task)?].active_run()
    }

    /// What the open requests of this task accept, if it has guards.
    pub fn accepted(&self, task: &str) -> Option<&Accepted> {
        let id = self.slots.named_if(task, |slot| slot.definition.spec.guards != Guards::default())?;
        Some(self.slots[id].accepted())
    }

    /// Why its guards refuse the present inputs of this task, also if nothing has triggered it.
    pub fn refusal(&self, task: &str) -> Option<Obstacle> {
        self.sources.refusal(&self.slots[self.slots.named(task)?])
    }

    /// The trigger of this task that no run has served.
    pub fn pending_trigger(&self, task: &str) -> Option<Trigger> {
        Some(self.slots[self.slots.named(task)?].pending.as_ref()?.trigger)
    }

    /// Whether this task has an active run.
    pub fn is_running(&self, task: &str) -> bool {
        self.slots.named_if(task, |slot| slot.own_run().is_some()).is_some()
    }

    /// Whether this task has a run of any kind, or waits for a trial run.
    pub fn has_run(&self, task: &str) -> bool {
        self.slots.named_if(task, |slot| slot.run.is_some() || slot.trial.is_some()).is_some()
    }

    /// Whether this run is not over: it has a process, or another attempt follows.
    pub fn is_open(&self, run: RunId) -> bool {
        self.slots.of_run(run).is_some()
    }

    /// Whether this run goes on, and a new task has the name of its deleted one.
    pub fn is_of_deleted_task(&self, run: RunId) -> bool {
        let run = self.slots.of_run(run).and_then(|id| self.slots[id].run.as_ref());
        run.is_some_and(|run| run.former == Some(Former::Task))
    }

    /// The trial runs that wait or run.
    pub fn trials(&self) -> impl Iterator<Item = RunId> {
        self.slots.tried().filter_map(|id| self.slots[id].trial_run())
    }

    /// The hashed names of the instances that the present attempt of a run has.
    pub fn instances_of(&self, run: RunId) -> Option<&BTreeSet<u64>> {
        self.slots[self.slots.of_run(run)?].run.as_ref()?.attempt.basis.instances.as_ref()
    }

    /// The number of current processes.
    pub fn running(&self) -> usize {
        self.slots.started()
    }

    /// [`tick`](crate::task::Start::tick) of a current run. Ask after [`Tasks::note_cut_off`] has added the run that it repeats.
    pub fn tick_of(&self, run: RunId) -> Option<DateTime<Utc>> {
        let slot = &self.slots[self.slots.of_run(run)?];
        slot.tick_of(slot.own_run()?).map(|tick| tick.to_utc())
    }
}
