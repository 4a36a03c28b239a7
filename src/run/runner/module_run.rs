//! The inputs of the steps of a Terraform run.

use crate::terraform::{self, Chosen};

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
