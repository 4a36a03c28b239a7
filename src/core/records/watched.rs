//! The stored memory of what a task with a module watches.

use serde::{Deserialize, Serialize};

use crate::revision::RevisionId;

/// Hashes of the condition and the module inputs of a task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Watched {
    /// Those that are in force.
    pub current: RevisionId,
    /// The data directory of the leader that brought them.
    pub instance: String,
    /// Earlier ones, oldest first.
    pub replaced: Vec<RevisionId>,
}
