//! Bodies for the health of an agent and of the cluster.

use std::collections::BTreeMap;

use quorate_cluster::collections::Collect as _;
use quorate_core::health::{ClusterHealth, HealthStatus, ProblemKind, StandbyReport};
use serde::{Deserialize, Serialize};

use super::OpenEnum;

/// The verdict on the cluster's members. It names no task and contains no error output.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline))]
pub struct ClusterHealthBody {
    /// `unavailable` without a leader that has a quorum, `degraded` with any other problem, and otherwise `healthy`.
    pub status: OpenEnum<HealthStatus>,
    /// How many machines, whichever they are, can fail while a quorum and an agent that can run the tasks remain.
    pub failure_tolerance: usize,
    /// The reasons for the status, most urgent first. Empty if the cluster is healthy.
    pub problems: Vec<HealthProblemBody>,
}

/// One reason why the cluster is not healthy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline))]
pub struct HealthProblemBody {
    /// A stable name, such as `cannot-replicate`. See docs/health.md for the list, which later versions may extend.
    #[cfg_attr(test, schemars(with = "String"))]
    pub kind: OpenEnum<ProblemKind>,
    /// The ID of the affected member. Absent for `no-leader` and `witness`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub member: Option<String>,
    /// A human-readable description.
    pub text: String,
}

impl From<&ClusterHealth> for ClusterHealthBody {
    fn from(health: &ClusterHealth) -> Self {
        let problems = health.problems.iter().map(|problem| HealthProblemBody {
            kind: problem.kind.into(),
            member: problem.member.as_ref().map(ToString::to_string),
            text: problem.text.clone(),
        });
        let (status, failure_tolerance) = (health.status.into(), health.failure_tolerance());
        Self { status, failure_tolerance, problems: problems.collect() }
    }
}

/// `GET /v1/health`: empty, as in CTS.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Health {}

/// `GET /readyz`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Readiness {
    /// Whether the agent can process changes.
    pub ready: bool,
    /// Why the agent is not ready. Empty if it is ready.
    pub reasons: Vec<Reason>,
    /// With `verbose`: every check.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checks: Option<Vec<Check>>,
}

/// A check that failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline))]
pub struct Reason {
    /// The check name.
    #[cfg_attr(test, schemars(extend("enum" = ["majority", "leader", "caught-up", "vote", "disk", "stopping", "eligible"])))]
    pub check: String,
    /// The human-readable result.
    pub reason: String,
}

/// `GET /livez?verbose`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Liveness {
    /// Always true.
    pub alive: bool,
    /// Every check.
    pub checks: Vec<Check>,
}

/// A check with its result.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Check {
    /// The check name.
    pub check: String,
    /// Whether the check passed.
    pub passed: bool,
    /// The human-readable result.
    pub text: String,
    /// Whether the check is informational and never affects readiness.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub advisory: bool,
}

/// How many module tasks an agent could run immediately, without downloading anything.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline))]
pub struct StandbyBody {
    /// The number of tasks whose current revision it has prepared.
    pub ready: usize,
    /// The number of tasks that it has not tried yet.
    pub pending: usize,
    /// The number of tasks that it could not prepare.
    pub failed: usize,
    /// The failure reason for each task that the caller may read.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub reasons: BTreeMap<String, String>,
}

impl StandbyBody {
    /// Builds the body, with reasons only for the tasks that the caller may read.
    pub fn from_report(report: &StandbyReport, is_visible: impl Fn(&String) -> bool) -> Self {
        let reasons = report.failed.clone().into_iter().filter(|(task, _)| is_visible(task)).collect_map();
        Self { ready: report.ready, pending: report.pending, failed: report.failed.len(), reasons }
    }

    /// Returns the total number of tasks.
    pub fn total(&self) -> usize {
        self.ready + self.pending + self.failed
    }

    /// Returns a summary such as "ready for 1 of 3 tasks, and still preparing 1".
    pub fn summary(&self) -> String {
        let pending = if self.pending == 0 { String::new() } else { format!(", and still preparing {}", self.pending) };
        format!(
            "ready for {} of {} task{}{pending}",
            self.ready,
            self.total(),
            if self.total() == 1 { "" } else { "s" }
        )
    }
}
