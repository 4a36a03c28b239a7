//! Records of suspected task renames.

use serde::{Deserialize, Serialize};

use crate::task::TaskName;

/// A suspected rename: a new task would do the same work as removed tasks did.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rename {
    /// The removed tasks that match the new one.
    #[serde(rename = "from")]
    pub predecessors: Vec<RemovedTask>,
    /// Whether the removed tasks' states were checked and the new task was put on hold.
    pub is_held: bool,
}

/// A removed task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemovedTask {
    /// The removed task's name.
    pub name: TaskName,
    /// Whether the task's events indicate that it may have resources. Used if the cluster does not store Terraform
    /// state.
    pub has_applied: bool,
}
