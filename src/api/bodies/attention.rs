//! The list of problems that need attention.

use serde::{Deserialize, Serialize};

use super::open_enum::{OpenEnum, api_enum};
use super::{AdviceBody, NextBody, ObstacleBody, ResourceChangeBody, StepBody, StepEffect};

/// `GET /v1/attention`
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "Attention"))]
pub struct AttentionBody {
    /// The problems, most urgent first. Empty if nothing needs attention.
    pub problems: Vec<ProblemBody>,
    /// The request ID.
    pub request_id: String,
}

/// A problem that needs an operator's attention.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "Problem"))]
pub struct ProblemBody {
    /// A stable name, such as `behind`. See docs/monitoring.md for the list, which later versions may extend.
    #[cfg_attr(test, schemars(with = "String"))]
    pub kind: OpenEnum<AttentionKind>,
    /// `critical` if work is blocked or data is at risk, otherwise `warning`.
    #[cfg_attr(test, schemars(with = "Severity"))]
    pub severity: OpenEnum<Severity>,
    /// The affected object.
    pub subject: Subject,
    /// A human-readable description. Includes the subject's name, unless the subject is a task.
    pub text: String,
    /// The command that fixes the problem. Uppercase words are placeholders.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub command: Option<String>,
    /// What to tell an operator. `text` and `command` repeat parts of it.
    pub advice: AdviceBody,
    /// When the problem started, RFC 3339.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<String>,
    /// The obstacle that the problem is about.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub obstacle: Option<ObstacleBody>,
    /// The task's next step, if `obstacle` is its cause. `text` and `command` then come from it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<NextBody>,
    /// The cause of the latest error, in one line.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// The ID of the run with more details.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run: Option<String>,
    /// The first few affected resources.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub resources: Vec<ResourceChangeBody>,
    /// The group number. Problems that differ only in their subject are adjacent and share a number.
    pub group: usize,
}

api_enum! {
    /// The kinds of problem that need attention. They include those that degrade the cluster's health.
    pub enum AttentionKind {
        Alarm = "alarm",
        Behind = "behind",
        BlocksDiffer = "blocks-differ",
        BlocksMissing = "blocks-missing",
        CannotReplicate = "cannot-replicate",
        CannotWork = "cannot-work",
        Certificate = "certificate",
        CopiesDiffer = "copies-differ",
        DeadVoters = "dead-voters",
        Definition = "definition",
        Down = "down",
        Drift = "drift",
        DriftUnknown = "drift-unknown",
        Failed = "failed",
        FailedService = "failed-service",
        UnreadyInstance = "unready-instance",
        FailingInstances = "failing-instances",
        FilesDiffer = "files-differ",
        Held = "held",
        KeyConflict = "key-conflict",
        KilledListener = "killed-listener",
        FailedCheck = "failed-check",
        Marked = "marked",
        MissingVote = "missing-vote",
        ModuleNotStored = "module-not-stored",
        NoLeader = "no-leader",
        NotApplied = "not-applied",
        NotPrepared = "not-prepared",
        NotReady = "not-ready",
        NotifyMissing = "notify-missing",
        Obstacle = "obstacle",
        Registration = "registration",
        ReloadFailed = "reload-failed",
        RestartPending = "restart-pending",
        RolledBack = "rolled-back",
        Slow = "slow",
        SlowDisk = "slow-disk",
        SourceFailing = "source-failing",
        SourceWaiting = "source-waiting",
        SourceWarning = "source-warning",
        StaleSource = "stale-source",
        Stalled = "stalled",
        StateNotSaved = "state-not-saved",
        StateSearchDenied = "state-search-denied",
        States = "states",
        Stopped = "stopped",
        Tasks = "tasks",
        TerraformTooOld = "terraform-too-old",
        TimeZones = "time-zones",
        TooOld = "too-old",
        UnimportedState = "unimported-state",
        UnreachableTarget = "unreachable-target",
        UnusedState = "unused-state",
        Witness = "witness",
    }
}

/// How urgent a problem is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline, rename_all = "lowercase"))]
pub enum Severity {
    /// Work is blocked, or data is at risk.
    Critical,
    /// An operator should investigate or make a decision.
    Warning,
}

api_enum!(Severity: Critical = "critical", Warning = "warning");

/// The object that a problem affects.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline))]
pub struct Subject {
    /// `cluster`, `agent`, `source`, `state` or `task`.
    pub kind: String,
    /// The object's name. Empty for the cluster and for the Consul source.
    pub name: String,
}

impl Subject {
    pub(crate) fn cluster() -> Self {
        Self::new("cluster", "")
    }

    pub(crate) fn agent(id: &str) -> Self {
        Self::new("agent", id)
    }

    pub(crate) fn source(name: &str) -> Self {
        Self::new("source", name)
    }

    /// The Terraform state with this name.
    pub fn state(name: &str) -> Self {
        Self::new("state", name)
    }

    pub(crate) fn task(name: &str) -> Self {
        Self::new("task", name)
    }

    /// Whether the problem concerns a task.
    pub fn is_task(&self) -> bool {
        self.kind == "task"
    }

    fn new(kind: &str, name: &str) -> Self {
        Self { kind: kind.to_owned(), name: name.to_owned() }
    }
}

impl ProblemBody {
    pub(crate) fn warning(kind: impl Into<OpenEnum<AttentionKind>>, subject: Subject, text: impl Into<String>) -> Self {
        Self { kind: kind.into(), severity: Severity::Warning.into(), subject, ..Self::default() }
            .with_advice(AdviceBody { reason: text.into(), ..AdviceBody::default() })
    }

    /// Creates a critical problem.
    pub fn critical(kind: AttentionKind, subject: Subject, text: impl Into<String>) -> Self {
        Self { severity: Severity::Critical.into(), ..Self::warning(kind, subject, text) }
    }

    /// Sets the advice, and the fields that are rendered from it.
    #[must_use]
    pub fn with_advice(self, advice: AdviceBody) -> Self {
        Self { text: advice.reason.clone(), command: advice.command().map(str::to_owned), advice, ..self }
    }

    /// Adds the step that fixes the problem.
    #[must_use]
    pub fn with_step(self, label: impl Into<String>, command: impl Into<String>) -> Self {
        let advice =
            AdviceBody { steps: vec![StepBody::new(StepEffect::Resolve, label, command)], ..self.advice.clone() };
        self.with_advice(advice)
    }
}
