//! The kinds of run, and their properties.

use super::output::{Outcome, Trigger};

/// What a run does, and for whom.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RunKind {
    /// Applies the changes, for a trigger or a request.
    Apply,
    /// Applies the changes for one caller, without retries: before the API creates the task, or with `-once`.
    FirstApply,
    /// Checks whether the resources still match the last apply.
    DriftCheck,
    /// Only plans the changes.
    Inspect,
    /// Initializes and validates the module.
    Prepare,
    /// Runs a manual Terraform command.
    Terraform,
    /// Destroys the resources.
    Destroy,
    /// Pushes a state that an apply could not save to its backend.
    PushState,
}

impl RunKind {
    /// All run kinds.
    pub const ALL: &[Self] = &[
        Self::Apply,
        Self::FirstApply,
        Self::DriftCheck,
        Self::Inspect,
        Self::Prepare,
        Self::Terraform,
        Self::Destroy,
        Self::PushState,
    ];

    /// The kind of run that a trigger causes.
    pub fn from_trigger(trigger: Trigger) -> Self {
        if trigger == Trigger::DriftCheck { Self::DriftCheck } else { Self::Apply }
    }

    /// Whether the run applies the task's desired state. The next leader repeats only these runs.
    pub fn applies(self) -> bool {
        matches!(self, Self::Apply | Self::FirstApply)
    }

    /// Whether this is a one-off run, such as an inspection or a destroy: a single caller waits for it and interprets
    /// its result.
    pub fn is_one_off(self) -> bool {
        !matches!(self, Self::Apply | Self::DriftCheck)
    }

    /// Whether the task report shows the run while it is in progress.
    pub fn is_shown_in_report(self) -> bool {
        !matches!(self, Self::FirstApply | Self::Inspect | Self::Prepare | Self::PushState)
    }

    /// Whether the run is included in metrics.
    pub fn is_counted_in_metrics(self) -> bool {
        !matches!(self, Self::Inspect | Self::Prepare | Self::Terraform | Self::PushState)
    }

    /// Whether the run log is stored for this outcome.
    pub fn keeps_log(self, outcome: &Outcome) -> bool {
        match self {
            Self::Apply | Self::Terraform => true,
            Self::FirstApply => matches!(outcome, Outcome::Success | Outcome::Planned(_)),
            Self::Destroy => *outcome != Outcome::Unchanged,
            // Hundreds of drift checks without a difference would displace the useful logs.
            Self::DriftCheck => *outcome != Outcome::Success,
            Self::Inspect | Self::Prepare | Self::PushState => false,
        }
    }

    /// Returns the verb phrase for log messages.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Apply | Self::FirstApply => "running",
            Self::Inspect => "inspecting",
            Self::DriftCheck => "checking for drift in",
            Self::Prepare => "preparing",
            Self::Terraform => "running a Terraform command on",
            Self::Destroy => "destroying the resources of",
            Self::PushState => "pushing the unsaved state of",
        }
    }
}
