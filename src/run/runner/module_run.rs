//! The inputs of the steps of a Terraform run: its purpose and its prepared workspace.

use crate::terraform::{self, Chosen};

/// The purpose of the steps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RunPurpose {
    /// Apply the changes.
    Apply,
    /// Only plan the changes.
    Inspect,
    /// Check whether the resources still are as the last run made them.
    Drift,
    /// Initialise and validate.
    Prepare,
}

impl RunPurpose {
    /// The word for the log.
    pub(super) fn as_str(self) -> &'static str {
        match self {
            Self::Apply => "running",
            Self::Inspect => "inspecting",
            Self::Drift => "looking for drift of",
            Self::Prepare => "preparing",
        }
    }
}

/// A written workspace, and the data for the steps.
pub(super) struct PreparedWorkspace {
    pub(super) state: Chosen,
    /// The cluster keeps the state, and the run has a credential for it.
    pub(super) kept: bool,
    pub(super) binary: terraform::Binary,
    pub(super) env: Vec<(String, String)>,
    pub(super) handlers: Vec<terraform::handler::Handler>,
    pub(super) is_initialised: bool,
}
