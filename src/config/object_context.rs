//! The context for reading a task from a file or from the API.

use std::path::PathBuf;

use quorate_core::definition::spec::Buffer;

/// The settings of the configuration that affect a task.
#[derive(Debug, Clone, PartialEq)]
pub struct ObjectContext {
    /// `buffer_period` of the top level; `None`: off.
    pub buffer: Option<Buffer>,
    /// `timezone` of the top level; `None`: local time.
    pub timezone: Option<String>,
    /// Parent of the tasks' directories; absolute.
    pub working_dir: PathBuf,
    /// The process directory: relative paths start here.
    pub cwd: PathBuf,
    /// The names of the inventories. `None`: the command line reads a task for an agent, which checks them.
    pub inventories: Option<Vec<String>>,
    /// Whether there are other members to watch.
    pub in_cluster: bool,
    /// The driver, with the providers that tasks may name.
    pub terraform: quorate_terraform::Settings,
}
