//! The kinds of runs, and what follows from each.

use super::output::{Outcome, Trigger};

/// What a run does, and for whom.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RunKind {
    /// Applies the changes, for a trigger or a request.
    Apply,
    /// Applies them for one caller, without retries: before the API creates the task, or with `-once`.
    FirstApply,
    /// Checks whether the resources still are as the last apply made them.
    DriftCheck,
    /// Only plans the changes.
    Inspect,
    /// Initialises and validates.
    Prepare,
    /// Runs one of Terraform's own commands.
    Terraform,
    /// Destroys the resources.
    Destroy,
}

impl RunKind {
    /// All of them.
    pub const ALL: &[Self] = &[
        Self::Apply,
        Self::FirstApply,
        Self::DriftCheck,
        Self::Inspect,
        Self::Prepare,
        Self::Terraform,
        Self::Destroy,
    ];

    /// The kind of run that a trigger causes.
    pub fn of(trigger: Trigger) -> Self {
        if trigger == Trigger::DriftCheck { Self::DriftCheck } else { Self::Apply }
    }

    /// Whether it makes the resources follow the task. The next leader repeats only such a run.
    pub fn applies(self) -> bool {
        matches!(self, Self::Apply | Self::FirstApply)
    }

    /// Whether one caller waits for it, and decides what its result means.
    pub fn is_trial(self) -> bool {
        !matches!(self, Self::Apply | Self::DriftCheck)
    }

    /// Whether the report about its task shows it while it runs.
    pub fn is_shown(self) -> bool {
        !matches!(self, Self::FirstApply | Self::Inspect | Self::Prepare)
    }

    /// Whether the metrics count it.
    pub fn is_counted(self) -> bool {
        !matches!(self, Self::Inspect | Self::Prepare | Self::Terraform)
    }

    /// Whether its log is stored after this outcome.
    pub fn keeps_log(self, outcome: &Outcome) -> bool {
        match self {
            Self::Apply | Self::Terraform => true,
            Self::FirstApply => matches!(outcome, Outcome::Success | Outcome::Planned(_)),
            Self::Destroy => *outcome != Outcome::Unchanged,
            // Hundreds of drift checks without a difference would displace the useful logs.
            Self::DriftCheck => *outcome != Outcome::Success,
            Self::Inspect | Self::Prepare => false,
        }
    }

    /// The words for the log.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Apply | Self::FirstApply => "running",
            Self::Inspect => "inspecting",
            Self::DriftCheck => "looking for drift of",
            Self::Prepare => "preparing",
            Self::Terraform => "running a command of Terraform on",
            Self::Destroy => "destroying the resources of",
        }
    }
}
