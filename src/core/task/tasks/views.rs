//! Questions about tasks and runs. They start nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::Tasks;
use crate::cluster::Feature;
use crate::cluster::version::TooOld;
use crate::definition::TaskSpec;
use crate::definition::spec::Condition;
use crate::hold::Hold;
use crate::task::report::TaskReport;
use crate::task::{Assigner, Obstacle, SavedHistory, Settings, TaskName};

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

    /// Why its guards refuse the present inputs of this task, also if nothing has triggered it.
    pub fn refusal(&self, task: &str) -> Option<Obstacle> {
        self.sources.refusal(&self.slots[self.slots.named(task)?])
    }
}
