//! Placement constraints for a task's runs (`run_on`), and the executor attributes that members report.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use quorate_proto::MemberId;
use serde::{Deserialize, Serialize};

/// Which members execute runs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Executors {
    /// The leader alone, as in CTS.
    #[default]
    Leader,
    /// Any member that [`RunOn`] allows.
    Members,
}

/// A task's constraints on its executor. The default is unconstrained, and is not stored.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RunOn {
    /// Label values that the member must match.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// IDs of the allowed members. Empty allows all members.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub ids: BTreeSet<String>,
    /// Whether to assign each run to the member with the fewest active runs, instead of the previous executor.
    #[serde(skip_serializing_if = "is_false")]
    pub spread: bool,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde requires it")]
fn is_false(value: &bool) -> bool {
    !value
}

impl RunOn {
    /// Whether there are no constraints.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// Whether a member with this ID and these labels may run the task.
    pub fn allows(&self, id: &MemberId, labels: &BTreeMap<String, String>) -> bool {
        let id_matches = self.ids.is_empty() || self.ids.contains(id.as_str());
        id_matches && self.labels.iter().all(|(label, value)| labels.get(label) == Some(value))
    }
}

impl fmt::Display for RunOn {
    /// Formats the constraints as `labels site=fra, ids a1 a2`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let labels: Vec<String> = self.labels.iter().map(|(label, value)| format!("{label}={value}")).collect();
        let ids: Vec<&str> = self.ids.iter().map(String::as_str).collect();
        match (labels.is_empty(), ids.is_empty()) {
            (true, true) => f.write_str("any member"),
            (false, true) => write!(f, "labels {}", labels.join(" ")),
            (true, false) => write!(f, "ids {}", ids.join(" ")),
            (false, false) => write!(f, "labels {}, ids {}", labels.join(" "), ids.join(" ")),
        }
    }
}

/// The attributes that an agent advertises as an executor.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Executor {
    /// The agent's configured `labels`.
    pub labels: BTreeMap<String, String>,
    /// The maximum number of concurrent runs.
    pub capacity: usize,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_may_run_a_task_if_it_meets_all_requirements() {
        let map = |pairs: &[(&str, &str)]| {
            pairs.iter().map(|(label, value)| ((*label).to_owned(), (*value).to_owned())).collect::<BTreeMap<_, _>>()
        };
        let (a1, a2) = (MemberId::new("a1").unwrap(), MemberId::new("a2").unwrap());
        let fra = map(&[("site", "fra"), ("rack", "7")]);
        assert!(RunOn::default().allows(&a1, &BTreeMap::new()));
        let run_on = RunOn { labels: map(&[("site", "fra")]), ids: ["a1".to_owned()].into(), spread: false };
        assert!(run_on.allows(&a1, &fra));
        assert!(!run_on.allows(&a2, &fra) && !run_on.allows(&a1, &map(&[("site", "ams")])));
        assert!(!run_on.allows(&a1, &BTreeMap::new()));
        assert_eq!(run_on.to_string(), "labels site=fra, ids a1");
        assert_eq!(serde_json::to_string(&RunOn::default()).unwrap(), "{}");
    }
}
