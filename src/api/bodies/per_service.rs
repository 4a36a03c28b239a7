//! The services of a task that are in trouble.

use std::collections::BTreeMap;

use quorate_core::task::TaskReport;
use serde::{Deserialize, Serialize};

/// One fault of the network can give hundreds of instances a reason each. `instance show` has those that are left out.
const UNREADY_LINES_MAX: usize = 10;

/// The services and instances that a task's command reported, and the services whose failing instances it keeps.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct PerServiceBody {
    /// The reason for each name that the command reported in its last successful run. Reasons need the operate role.
    pub failed: BTreeMap<String, String>,
    /// The reason for the key of each instance that the device could not use in that run. Reasons need the operate role.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub unready: BTreeMap<String, String>,
    /// The services whose failing instances the task keeps, because too few of their instances pass.
    pub kept_failing: Vec<String>,
    /// Whether the task keeps them by default, and not because of `per_service`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub kept_by_default: bool,
}

impl PerServiceBody {
    pub(crate) fn new(task: &TaskReport) -> Self {
        Self {
            failed: task.service_failures.as_ref().map_or_default(|failures| failures.reasons.clone()),
            unready: task.unready_instances.as_ref().map_or_default(|unready| unready.reasons.clone()),
            kept_failing: task.services_with_kept_failing.clone(),
            kept_by_default: !task.per_service && !task.services_with_kept_failing.is_empty(),
        }
    }

    /// Whether no service is in trouble.
    pub fn is_empty(&self) -> bool {
        self.failed.is_empty() && self.unready.is_empty() && self.kept_failing.is_empty()
    }

    /// Returns [`Self::failed_lines`] and [`Self::unready_lines`].
    pub fn failure_lines(&self) -> Vec<String> {
        self.failed_lines().chain(self.unready_lines()).collect()
    }

    /// Returns one line for each distinct reason of a failed service.
    pub(crate) fn failed_lines(&self) -> impl Iterator<Item = String> {
        by_reason(&self.failed).map(|(names, reason)| format!("failed for {names}: {reason}"))
    }

    /// Returns one line for each of the first distinct reasons of an unready instance.
    pub(crate) fn unready_lines(&self) -> impl Iterator<Item = String> {
        by_reason(&self.unready).take(UNREADY_LINES_MAX).map(|(keys, reason)| format!("not ready: {keys}: {reason}"))
    }

    /// Returns the warning about kept instances, if there are any.
    pub fn kept_warning(&self) -> Option<String> {
        let reason = if self.kept_by_default {
            "none passes its checks. They leave when one passes. To remove them now, deregister them or set \
             `min_instances = 0`"
        } else {
            "fewer than half pass their checks. They leave five minutes after one passes, or when they are deregistered"
        };
        (!self.kept_failing.is_empty())
            .then(|| format!("it keeps the failing instances of {}, because {reason}", self.kept_failing.join(", ")))
    }

    /// Returns [`Self::failure_lines`] and [`Self::kept_warning`].
    pub fn lines(&self) -> Vec<String> {
        self.failure_lines().into_iter().chain(self.kept_warning()).collect()
    }
}

/// Returns each distinct reason, after a list of the names that have it.
fn by_reason(reasons: &BTreeMap<String, String>) -> impl Iterator<Item = (String, &str)> {
    let mut names = BTreeMap::<&str, Vec<&str>>::new();
    for (name, reason) in reasons {
        names.entry(reason).or_default().push(name);
    }
    names.into_iter().map(|(reason, names)| (names.join(", "), reason))
}
