//! The stored suspicion that a task is another one under a new name.

use serde::{Deserialize, Serialize};

use crate::task::TaskName;

/// The removed tasks that did what this one would do.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rename {
    /// Those tasks.
    pub from: Vec<FormerTask>,
    /// Their states were read, and the new task has got its hold.
    pub is_held: bool,
}

/// A removed task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FormerTask {
    /// Its name.
    pub name: TaskName,
    /// Its events say that it may have resources. This counts if the cluster does not store the states.
    pub has_applied: bool,
}
