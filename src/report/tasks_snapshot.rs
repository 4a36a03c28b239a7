//! The tasks for the API, as the leader sees them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use jiff::Timestamp;
pub use quorate_core::coordinator::ExecutorView;
use quorate_core::definition::Limit;
use quorate_core::definition::{SourceId, TaskSpec};
use quorate_core::hold::Hold;
use quorate_core::records::Pause;
use quorate_core::records::plans::PlanView;
use quorate_core::registry::{self, DefinitionDiff};
use quorate_core::task::report::{RunProgress, TaskReport};
use quorate_core::task::{RunId, TaskList, TaskName};
use quorate_core::workspace::WorkspaceWarnings;
use quorate_proto::MemberId;

/// The tasks as the leader sees them (empty on a follower).
#[derive(Debug, Clone, Default)]
pub struct TasksSnapshot {
    /// Whether this agent is the leader and has loaded the tasks. If not, all other fields are empty.
    pub is_leader: bool,
    /// The tasks in the order of the configuration.
    pub tasks: TaskList<TaskReport>,
    /// The definitions of these tasks, with the current enabled flag.
    pub specs: TaskList<TaskSpec>,
    /// Agents whose files define tasks differently from the leader's.
    pub differences: BTreeMap<MemberId, BTreeMap<TaskName, DefinitionDiff>>,
    /// Why the leader's files have no effect, by task.
    pub held_back_files: Arc<BTreeMap<TaskName, registry::HeldBack>>,
    /// The latest commit of each task directory. `None` if the cluster version does not allow them.
    pub commits: Option<Vec<registry::DirectoryCommit>>,
    /// The state of each source that a task uses.
    pub sources: BTreeMap<SourceId, SourceReport>,
    /// Runs that appear in no task report: inspections, and the first run of a task that is being created.
    pub unlisted_runs: BTreeSet<RunId>,
    /// The progress of the current Terraform runs, by task.
    pub progress: BTreeMap<TaskName, RunProgress>,
    /// Tasks that the leader's configuration files define but that were deleted at runtime.
    pub deleted: Vec<TaskName>,
    /// The active cluster pause, if any.
    pub pause: Option<Arc<Pause>>,
    /// Plans that wait for a decision or were decided and not applied yet, by task.
    pub plans: BTreeMap<TaskName, Arc<PlanView>>,
    /// Why tasks that started without a Terraform state may have one elsewhere.
    pub workspace_warnings: Arc<BTreeMap<TaskName, WorkspaceWarnings>>,
    /// The holds of deleted or renamed tasks whose last state is missing from their backend.
    pub removed_task_holds: BTreeMap<TaskName, Vec<Hold>>,
    /// The revision of each task that has one.
    pub revisions: registry::TasksByName,
    /// Members that execute runs, sorted by ID; empty if only the leader executes runs.
    pub executors: Vec<ExecutorView>,
}

/// The state of a source, as the leader sees it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SourceReport {
    /// The configured address or program.
    pub address: String,
    /// The number of different queries that are watched.
    pub watched: usize,
    /// The number of queries without a first response.
    pub waiting: usize,
    /// Current errors of queries.
    pub faults: Vec<SourceFault>,
    /// Warnings that do not block tasks.
    pub warnings: Vec<String>,
}

/// Queries that fail for the same reason.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SourceFault {
    /// The error, for display.
    pub error: String,
    /// The error without the output of the inventory's command or server, which may contain secrets.
    pub summary: String,
    /// The limit that the agent hit, if that is the cause.
    pub limit: Option<Limit>,
    /// The queries, for display.
    pub queries: Vec<String>,
    /// The datacenters of the queries. The name is empty for a query that names none.
    pub datacenters: BTreeSet<String>,
    /// The time of the first failure.
    pub since: Timestamp,
}
