//! The history of Terraform commands that were run manually on a task.
//!
//! These runs are stored separately from the task's events. They do not affect its status or inputs, and must not evict
//! the event of its last apply.

use serde::{Deserialize, Serialize};

use crate::task::report::RunEvent;

/// Maximum number of runs retained per task.
const MAX_RUNS: usize = 20;
/// Maximum stored error length, in bytes. The run log has the full error.
const MAX_ERROR_LEN: usize = 512;

/// A task's recent manual Terraform runs, latest first.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TerraformRuns(pub(super) Vec<RunEvent>);

impl TerraformRuns {
    /// Adds a finished run. Returns `false` if it was already recorded.
    pub fn add(&mut self, mut event: RunEvent) -> bool {
        if self.events().any(|existing| existing.id == event.id) {
            return false;
        }
        if let Some(error) = &mut event.error {
            error.truncate(error.floor_char_boundary(MAX_ERROR_LEN));
        }
        self.0.insert(0, event);
        self.0.truncate(MAX_RUNS);
        true
    }

    /// Returns the runs as events.
    pub fn events(&self) -> impl Iterator<Item = RunEvent> {
        self.0.iter().cloned()
    }
}
