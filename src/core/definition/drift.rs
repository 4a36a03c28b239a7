//! A task's `drift` block.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The drift settings of a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Drift {
    /// The interval from the last run or drift check to the next check, or to a command's next repeat.
    pub every: Duration,
    /// Whether drift triggers a corrective run. If `false`, drift is only reported.
    #[serde(default)]
    pub corrects: bool,
}
