//! The task snapshot that the leader publishes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::definition::TaskSpec;
use crate::hold::Hold;
use crate::records::Pause;
use crate::records::plans::PlanView;
use crate::registry::{DefinitionDiff, DirectoryCommit, HeldBack, TasksByName};
use crate::task::{ExecutorView, RunId, TaskList, TaskName, TaskReport};
use crate::workspace::WorkspaceWarnings;

/// The state of all tasks as of a decision whose writes are all committed.
#[derive(Debug, Clone, Default)]
pub struct Snapshot {
    /// The task reports, in configuration order.
    pub tasks: TaskList<TaskReport>,
    /// The task definitions, with the current enabled flag.
    pub specs: TaskList<TaskSpec>,
    /// The one-off runs, which do not appear in any task report.
    pub one_off_runs: BTreeSet<RunId>,
    /// Tasks in the leader's configuration that were deleted at runtime.
    pub deleted: Vec<TaskName>,
    /// How the leader's configuration files differ from those in effect.
    pub config_differences: BTreeMap<TaskName, DefinitionDiff>,
    /// Why the leader's files have no effect, by task.
    pub held_back_files: Arc<BTreeMap<TaskName, HeldBack>>,
    /// The latest commit of each task directory. `None` if the cluster version does not allow them.
    pub commits: Option<Vec<DirectoryCommit>>,
    /// The current cluster pause, if any.
    pub pause: Option<Arc<Pause>>,
    /// Plans that are awaiting a decision, or are decided but not yet applied, keyed by task.
    pub plans: BTreeMap<TaskName, Arc<PlanView>>,
    /// Why tasks that started without a Terraform state may have one elsewhere.
    pub workspace_warnings: Arc<BTreeMap<TaskName, WorkspaceWarnings>>,
    /// The holds of deleted or renamed tasks whose last state is missing from their backend.
    pub removed_task_holds: BTreeMap<TaskName, Vec<Hold>>,
    /// The revisions of each task.
    pub revisions: TasksByName,
    /// Members that execute runs, sorted by ID. Empty if only the leader executes runs.
    pub executors: Vec<ExecutorView>,
}
