//! The services of a task that are in trouble.

use std::collections::BTreeMap;

use quorate_core::task::TaskReport;
use serde::{Deserialize, Serialize};

/// The services for which a task's command failed, and those whose failing instances it keeps.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct PerServiceBody {
    /// The reason for each name that the command reported in its last successful run. Reasons need the operate role.
    pub failed: BTreeMap<String, String>,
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
            kept_failing: task.services_with_kept_failing.clone(),
            kept_by_default: !task.per_service && !task.services_with_kept_failing.is_empty(),
        }
    }

    /// Whether no service is in trouble.
    pub fn is_empty(&self) -> bool {
        self.failed.is_empty() && self.kept_failing.is_empty()
    }

    /// Returns one line for each distinct reason, with the names that have it.
    pub fn failure_lines(&self) -> Vec<String> {
        let mut by_reason = BTreeMap::<&str, Vec<&str>>::new();
        for (name, reason) in &self.failed {
            by_reason.entry(reason).or_default().push(name);
        }
        by_reason.into_iter().map(|(reason, names)| format!("failed for {}: {reason}", names.join(", "))).collect()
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
