//! The tasks as a leader shows them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::definition::TaskSpec;
use crate::records::Pause;
use crate::records::plans::PlanView;
use crate::roster::{Differs, TasksByName};
use crate::task::{ExecutorView, RunId, TaskList, TaskName, TaskReport};

/// The tasks after some decision, all of whose writes are committed.
#[derive(Debug, Clone, Default)]
pub struct Snapshot {
    /// The tasks in the order of the configuration.
    pub tasks: TaskList<TaskReport>,
    /// Their definitions, with the current enabled flag.
    pub specs: TaskList<TaskSpec>,
    /// The trial runs. No task's report has them.
    pub trials: BTreeSet<RunId>,
    /// Tasks of the leader's files that were deleted at run time.
    pub deleted: Vec<TaskName>,
    /// How the files of the leader differ from those that last counted.
    pub differs: BTreeMap<TaskName, Differs>,
    /// The pause of the cluster, while there is one.
    pub pause: Option<Arc<Pause>>,
    /// Plans that wait for a decision or were decided and not applied yet, by task.
    pub plans: BTreeMap<TaskName, Arc<PlanView>>,
    /// The revisions of each task.
    pub revisions: TasksByName,
    /// Members that execute runs, sorted by id; empty if only the leader executes runs.
    pub executors: Vec<ExecutorView>,
}
