//! The single status that the CLI and the UI show for a task.

use quorate_core::task::ObstacleKind;
use serde::{Deserialize, Serialize};

use super::open_enum::{OpenEnum, api_enum};

/// A task's status and the reason for it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct StatusSummary {
    /// The status. `failing`, `blocked` and `needs-approval` need an operator's attention.
    #[cfg_attr(test, schemars(with = "SummaryStatus"))]
    pub status: OpenEnum<SummaryStatus>,
    /// Why the task has this status, in one line. The wording may change between releases.
    pub reason: String,
    /// The name of the obstacle that `reason` describes, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schemars(with = "Option<String>"))]
    pub obstacle: Option<OpenEnum<ObstacleKind>>,
    /// Why the last run, or else an attempt of the active run, failed, in one line. Absent if the task is in sync.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// The possible statuses of a task, most urgent first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline, rename_all = "kebab-case"))]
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
}

api_enum!(SummaryStatus:
    Failing = "failing", Blocked = "blocked", NeedsApproval = "needs-approval", Waiting = "waiting",
    Running = "running", InSync = "in-sync", Disabled = "disabled"
);

impl OpenEnum<SummaryStatus> {
    /// The status as displayed to users.
    pub fn label(&self) -> &str {
        match self.known() {
            Some(SummaryStatus::NeedsApproval) => "needs approval",
            Some(SummaryStatus::InSync) => "in sync",
            _ => self.as_str(),
        }
    }

    /// Whether the status is known to need attention.
    pub fn needs_attention(&self) -> bool {
        self.known().is_some_and(SummaryStatus::needs_attention)
    }
}

impl SummaryStatus {
    /// Whether an operator should look at a task with this status.
    pub fn needs_attention(self) -> bool {
        matches!(self, Self::Failing | Self::Blocked | Self::NeedsApproval)
    }
}
