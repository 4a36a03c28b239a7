//! Repairs an address that several instances share.
//!
//! A module may have one resource for each instance, while its device has one object for each address. Removing one instance
//! then deletes the object that another needs, and Terraform notices only in its next refresh. So such an apply is followed
//! by one drift check, which corrects only what changed outside of Terraform.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_cluster::collections::Collect as _;

use super::retry_policy::DEFAULT_BASE;
use super::task_state::{Moment, TaskState};
use crate::definition::{Instance, hashed_name};
use crate::time;

/// Whether the apply that is finishing may have deleted an address that is still in use.
pub(super) fn may_be_deleted(task_state: &TaskState) -> bool {
    let Some(run) = &task_state.run else { return false };
    let has_destroyed = run.resources.as_ref().is_some_and(|resources| resources.summary.destroy > 0);
    if !has_destroyed || task_state.definition.spec.run.skips_refresh {
        return false;
    }
    let success = &task_state.history.saved().last_success;
    let basis = &run.attempt.basis;
    let Some((previous, current)) = success.results.as_ref().zip(basis.results.as_ref()) else {
        // After a failover, only the names of the applied instances are known.
        let names = success.baseline().zip(basis.instances.as_ref());
        return names.is_some_and(|(previous, current)| !current.is_empty() && !previous.is_subset(current));
    };
    let current: Vec<&Instance> = current.iter().flat_map(|data| data.instances()).collect();
    let addresses: BTreeSet<&str> = current.iter().map(|instance| instance.address.as_str()).collect_set();
    let remaining = current.iter().map(|instance| (hashed_name(instance), &instance.address)).collect_set();
    previous.iter().flat_map(|data| data.instances()).any(|instance| {
        addresses.contains(instance.address.as_str())
            && !remaining.contains(&(hashed_name(instance), &instance.address))
    })
}

/// Returns when the check is due, if the task needs one. The delay after a failed check grows with the time since the apply.
pub(super) fn check_due(task_state: &TaskState, at: Moment) -> Option<Duration> {
    let history = task_state.history.saved();
    if !history.sync.needs_address_check || !history.latest_run_applied() || task_state.history.has_drifted() {
        return None;
    }
    let applied_at = history.events.front()?.end_time;
    let Some(failed) = history.drift.as_ref().filter(|check| check.error.is_some()) else { return Some(at.mono) };
    let delay = time::elapsed(applied_at, failed.checked_at) + DEFAULT_BASE;
    Some(at.mono + delay.saturating_sub(time::elapsed(failed.checked_at, at.wall)))
}
