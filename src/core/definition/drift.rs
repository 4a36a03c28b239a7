//! The block `drift` of a task.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The drift settings of a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Drift {
    /// Interval after a run or the last check.
    pub every: Duration,
    /// Whether a run follows that corrects a difference. Otherwise it is only reported.
    #[serde(default)]
    pub corrects: bool,
}
