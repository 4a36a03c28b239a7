//! The requests of the API to the agent, and their answers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use chrono::{DateTime, Utc};
use quorate_proto::MemberId;
use tokio::sync::oneshot;

use crate::access::Caller;
use crate::coordinator::UpgradeReport;
pub use crate::coordinator::{CancelledReport, ChangeError, InputsView, Plan, RunMode};
use crate::records::Pause;
use crate::report::tasks_snapshot::TasksSnapshot;
use crate::revision::RevisionId;
use crate::roster::{self, Differs};
use crate::run::plans::{PlanDetail, PlanView};
use crate::task::manual::{ManualResult, ManualRun};
use crate::task::{RunId, TaskName, TaskSpec};

/// The result of a reload.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ReloadReport {
    /// Whether this agent leads. Only then the tasks changed at once.
    pub leading: bool,
    /// The changes; none on a follower.
    pub difference: roster::Difference,
    /// The differences between this agent's files and the leader's.
    pub differs: BTreeMap<TaskName, Differs>,
    /// Changed settings, other than tasks, that need a restart.
    pub needs_restart: Vec<String>,
}

/// The last known tasks, while there is no leader.
#[derive(Debug, Clone)]
pub struct LastKnown {
    /// From the registers on this agent.
    pub tasks: TasksSnapshot,
    /// The last moment at which they were known to be current.
    pub since: DateTime<Utc>,
}

/// Requests to the agent.
#[derive(Debug)]
pub enum Request {
    /// Read the configuration files again. `Err`: they cannot be read, nothing changed.
    Reload(oneshot::Sender<Result<ReloadReport, String>>),
    /// Another agent reports how its files differ from this leader's. Only from the control connection.
    Differences {
        /// The other agent.
        agent: MemberId,
        /// The differences; empty: there are none any more.
        differs: BTreeMap<TaskName, Differs>,
    },
    /// Create a task (leader only). The answer has a plan for [`RunMode::Inspect`].
    Create {
        /// The caller.
        by: Caller,
        /// The new task.
        spec: Box<TaskSpec>,
        /// How to run it.
        run: RunMode,
        /// Answered when a majority has stored the task and the requested run has ended.
        reply: oneshot::Sender<Result<Option<Plan>, ChangeError>>,
    },
    /// Delete a task (leader only). It is removed when its last run has ended.
    Delete {
        /// The caller.
        by: Caller,
        /// The task.
        task: TaskName,
        /// Answered when a majority has stored the deletion.
        reply: oneshot::Sender<Result<(), ChangeError>>,
    },
    /// Run a task now, by hand (leader only). Answered when the run is decided, not when it ends.
    Run {
        /// The caller.
        by: Caller,
        /// The task.
        task: TaskName,
        /// `Err`: it cannot run.
        reply: oneshot::Sender<Result<(), ChangeError>>,
    },
    /// Use Terraform on a task (leader only).
    Manual {
        /// The caller.
        by: Caller,
        /// The task.
        task: TaskName,
        /// What to do.
        run: ManualRun,
        /// Answered at the end of the run, with its id and its result.
        reply: oneshot::Sender<Result<(RunId, ManualResult), ChangeError>>,
    },
    /// A person is about to replace or delete the state of a task (leader only).
    ReplaceState {
        /// The task.
        task: TaskName,
        /// Answered when a majority has stored that its waiting plan, if there is one, is out of date.
        reply: oneshot::Sender<Result<(), ChangeError>>,
    },
    /// The state of a task is deleted or moved (leader only).
    StateGone {
        /// The task.
        task: TaskName,
        /// The task that has the state now.
        to: Option<TaskName>,
        /// Answered when a majority has stored that no task waits for this any more.
        reply: oneshot::Sender<Result<(), ChangeError>>,
    },
    /// Cancel the current run of a task (leader only). Answered when a majority has stored it, not when the run has
    /// ended.
    Cancel {
        /// The task.
        task: TaskName,
        /// The caller.
        by: Caller,
        /// Whether to send SIGKILL at once.
        force: bool,
        /// `Err`: the task has no run, or it is unknown whether the run was cancelled.
        reply: oneshot::Sender<Result<CancelledReport, ChangeError>>,
    },
    /// Let a task go on without the data that Consul hides (leader only).
    AcceptHidden {
        /// The caller.
        by: Caller,
        /// The task.
        task: TaskName,
        /// Answered when a majority has stored it.
        reply: oneshot::Sender<Result<(), ChangeError>>,
    },
    /// The plan of a task (leader only).
    ShowPlan {
        /// The task.
        task: TaskName,
        /// `Err`: there is none.
        reply: oneshot::Sender<Result<PlanDetail, ChangeError>>,
    },
    /// The current inputs of a task (leader only).
    ShowInputs {
        /// Which task.
        task: TaskName,
        /// `Err`: there is no such task.
        reply: oneshot::Sender<Result<InputsView, ChangeError>>,
    },
    /// Approve or reject the waiting plan (leader only). An approved plan is applied at once.
    Decide {
        /// The task.
        task: TaskName,
        /// The id of the plan. If another plan waits, the request is refused.
        plan: RunId,
        /// True: approve; false: reject.
        approved: bool,
        /// The caller who decides.
        by: Caller,
        /// Answered when a majority has stored the decision.
        reply: oneshot::Sender<Result<PlanView, ChangeError>>,
    },
    /// Plan an upgrade of a task, or confirm a planned one (leader only).
    Upgrade {
        /// The caller.
        by: Caller,
        /// The task.
        task: TaskName,
        /// The planned revision; `None`: plan one.
        revision: Option<RevisionId>,
        /// Answered when the plan is made, or when the run with the new revision has ended.
        reply: oneshot::Sender<Result<UpgradeReport, ChangeError>>,
    },
    /// Drain a member, or end that (leader only). A drained member gets no new runs.
    Drain {
        /// The member.
        member: MemberId,
        /// True: no new runs; false: new runs again.
        drained: bool,
        /// The caller.
        by: Caller,
        /// Answered when a majority has stored it.
        reply: oneshot::Sender<Result<(), ChangeError>>,
    },
    /// Change the holds of a task (leader only).
    ChangeHolds {
        /// The task.
        task: TaskName,
        /// The changes, in order.
        changes: Vec<crate::hold::Change>,
        /// Answered when a majority has stored them: why the task is held afterwards, if it is.
        reply: oneshot::Sender<Result<Option<String>, ChangeError>>,
    },
    /// Pause the cluster (leader only).
    Pause {
        /// The caller.
        by: Caller,
        /// Why, for people.
        reason: String,
        /// After this time the pause ends by itself.
        duration: Option<Duration>,
        /// The pause, when a majority has stored it.
        reply: oneshot::Sender<Result<Option<Arc<Pause>>, ChangeError>>,
    },
    /// End the pause (leader only).
    Resume {
        /// The caller.
        by: Caller,
        /// The pause that has ended, when a majority has stored that.
        reply: oneshot::Sender<Result<Option<Arc<Pause>>, ChangeError>>,
    },
    /// This request for a run, which a pause does not refuse.
    Forced(Box<Self>),
    /// Check that the loop of the agent answers.
    Pulse(oneshot::Sender<()>),
    /// This agent's own data about the tasks, while there is no leader. `Err`: it cannot be given, for this reason.
    LastKnown(oneshot::Sender<Result<LastKnown, String>>),
    /// Hand over the leadership now. The answer is the successor, or the reason why there is none.
    StepDown(oneshot::Sender<Result<Option<MemberId>, String>>),
    /// Remove a member that is down, and its vote (leader only).
    ForceLeave {
        /// The caller.
        by: Caller,
        /// The member.
        member: MemberId,
        /// Answered when a majority has stored it.
        reply: oneshot::Sender<Result<(), ChangeError>>,
    },
    /// Leave the cluster for good, then stop the process.
    Leave(oneshot::Sender<Result<(), String>>),
    /// Enable or disable a task (leader only).
    SetEnabled {
        /// The caller.
        by: Caller,
        /// The task.
        task: TaskName,
        /// True: enable; false: disable.
        enabled: bool,
        /// How to run it.
        run: RunMode,
        /// Answered when a majority has stored it. The answer has a plan for [`RunMode::Inspect`].
        reply: oneshot::Sender<Result<Option<Plan>, ChangeError>>,
    },
}
