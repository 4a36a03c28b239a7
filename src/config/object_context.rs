//! The context for reading a task from a file or from the API.

use std::path::PathBuf;

use quorate_core::definition::spec::Buffer;

/// The global settings that affect a task.
#[derive(Debug, Clone, PartialEq)]
pub struct ObjectContext {
    /// The top-level `buffer_period`, or `None` if disabled.
    pub buffer: Option<Buffer>,
    /// The top-level `timezone`, or `None` for local time.
    pub timezone: Option<String>,
    /// The absolute path of the directory that contains the task directories.
    pub working_dir: PathBuf,
    /// The current directory, against which relative paths are resolved.
    pub cwd: PathBuf,
    /// The inventory names. `None` in the CLI, which leaves this check to the agent.
    pub inventories: Option<Vec<String>>,
    /// Whether there are other members to watch.
    pub in_cluster: bool,
}
