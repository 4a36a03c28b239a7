//! Tasks that wait for the cluster version, because an older leader would undo what their runs rely on.

use chrono::{DateTime, Local};

use super::Tasks;
use crate::cluster::version::TooOld;
use crate::cluster::{ClusterVersion, Feature, Now};
use crate::task::output::Level;
use crate::task::slot::Moment;
use crate::task::spec::{Condition, TaskSpec};

impl Tasks {
    /// Sets the cluster version, whether this agent leads or not. Tasks that waited for it keep their triggers.
    pub fn handle_version(&mut self, version: &ClusterVersion, now: Now, wall: DateTime<Local>) {
        if self.version != *version {
            self.version = version.clone();
            self.settle(true, Moment { mono: now.mono, wall });
        }
    }

    /// Checks that the cluster version allows the runs of this task.
    pub fn check_version(&self, spec: &TaskSpec) -> Result<(), TooOld> {
        let needs_member = self.assigner.as_ref().is_some_and(|it| !it.may_run_here(&spec.run.run_on));
        let needs = [
            (matches!(spec.condition, Condition::Schedule { timezone: Some(_), .. }), Feature::TimeZone),
            (spec.run.review.is_on(), Feature::Approval),
            (needs_member, Feature::Delegation),
        ];
        needs.into_iter().filter(|(is_needed, _)| *is_needed).try_for_each(|(_, feature)| self.version.require(feature))
    }

    /// Notes which tasks wait. Returns whether that has changed for one of them.
    pub(super) fn hold_for_version(&mut self) -> bool {
        let mut changed = false;
        for index in 0..self.slots.len() {
            let slot = &self.slots[index];
            let too_old = self.check_version(&slot.definition.spec).err();
            if too_old == slot.obstacles.too_old {
                continue;
            }
            changed = true;
            let name = slot.name().clone();
            match &too_old {
                Some(why) => self.log(Level::Warn, &name, None, format!("waits: {why}")),
                None => self.log(Level::Info, &name, None, "the cluster version allows its runs now".to_owned()),
            }
            self.slots[index].obstacles.too_old = too_old;
        }
        changed
    }
}
