//! The single status that the CLI and the UI show for a task.

use serde::{Deserialize, Serialize};

/// A task's status and the reason for it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct StatusSummary {
    /// The status. `failing`, `blocked` and `needs-approval` need an operator's attention.
    pub status: SummaryStatus,
    /// Why the task has this status, in one line. The wording may change between releases.
    pub reason: String,
    /// Why the last run, or else an attempt of the active run, failed, in one line. Absent if the task is in sync.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// The possible statuses of a task, most urgent first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline))]
pub enum SummaryStatus {
    /// The latest run, attempt or revision failed.
    Failing,
    /// The task cannot get in sync until an operator acts or an outage is resolved.
    Blocked,
    /// A plan is waiting for approval.
    NeedsApproval,
    /// The task is out of sync because of a routine or intentional delay.
    Waiting,
    /// A run other than a drift check is in progress.
    Running,
    /// The task has applied all changes.
    InSync,
    /// The task is disabled.
    Disabled,
    /// A status from a later release. An agent never sends this value.
    #[serde(other)]
    #[cfg_attr(test, schemars(skip))]
    Unknown,
}

impl SummaryStatus {
    /// The status as displayed to users.
    pub fn label(self) -> &'static str {
        match self {
            Self::Failing => "failing",
            Self::Blocked => "blocked",
            Self::NeedsApproval => "needs approval",
            Self::Waiting => "waiting",
            Self::Running => "running",
            Self::InSync => "in sync",
            Self::Disabled => "disabled",
            Self::Unknown => "unknown",
        }
    }

    /// Whether an operator should look at a task with this status.
    pub fn needs_attention(self) -> bool {
        matches!(self, Self::Failing | Self::Blocked | Self::NeedsApproval)
    }
}
