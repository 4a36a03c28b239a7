//! The in-memory state of one leadership term. It is loaded during failover and dropped with the lease. Deleting a task
//! removes that task's single entry.
//!
//! The task registry and the scheduler outlive this state, because followers also have configuration files and a
//! process may outlast the lease.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use quorate_cluster::collections::Collect as _;
use quorate_proto::MemberId;

use super::pending_requests::Callers;
use crate::definition::Fingerprint;
use crate::hold::{Hold, Reason};
use crate::journal::Journal;
use crate::parts::PartSet;
use crate::records::history::PersistedHistory;
use crate::records::plans::{self, PlanBasis, PlanView};
use crate::records::tasks::LocalTask;
use crate::records::{self, Pause, Rename, TerraformRuns, Undecodable, Values};
use crate::registry::{Agents, DirectoryCommit, HeldBack, Reporters, Submission, TaskId, TaskRevision};
use crate::revision::{DeploymentRunKind, ReviewedPlan, RevisionId};
use crate::task::{RunId, RunKind, SavedHistory, TaskName};
use crate::workspace::{Workspace, WorkspaceWarnings};

/// State that exists only while this agent is the leader. Loaded from the registers during failover.
#[derive(Debug, Default)]
pub(crate) struct LeaderState {
    tasks: BTreeMap<TaskName, LeaderTaskState>,
    /// The plans that are waiting to be approved or applied.
    pub(crate) plans: BTreeMap<TaskName, Arc<PlanView>>,
    /// Where each task's Terraform state is stored, including for removed tasks.
    pub(crate) workspaces: BTreeMap<TaskName, Arc<Workspace>>,
    /// The warnings in `workspaces` that no operator has dismissed.
    pub(crate) workspace_warnings: Arc<BTreeMap<TaskName, WorkspaceWarnings>>,
    /// See [`records::DENIED_SEARCH_DISMISSED`].
    pub(crate) is_denied_search_dismissed: bool,
    pub(crate) definitions: Definitions,
    /// Why the leader's files have no effect, by task.
    pub(crate) held_back_files: Arc<BTreeMap<TaskName, HeldBack>>,
    /// See [`records::DIRECTORY_COMMIT`].
    pub(crate) commits: Arc<BTreeMap<TaskName, DirectoryCommit>>,
    pub(crate) revisions: Revisions,
    pub(crate) callers: Callers,
    /// The revisions awaiting confirmation, oldest first.
    pub(crate) planned_revisions: VecDeque<PlannedRevision>,
    pub(crate) pause: PauseState,
    /// The tasks that have, or just had, an unsaved-state hold.
    pub(crate) pushes: BTreeMap<TaskName, PushSchedule>,
}

/// When the leader next tries to push a task's unsaved state to its backend.
#[derive(Debug, Default)]
pub(crate) struct PushSchedule {
    pub(crate) due_at: Duration,
    /// How many attempts have settled nothing.
    pub(crate) attempts: usize,
    pub(crate) active: Option<ActivePush>,
    pub(crate) progress: crate::task::PushProgress,
}

/// A run that pushes an unsaved state.
#[derive(Debug)]
pub(crate) struct ActivePush {
    pub(crate) run: RunId,
    /// The hold that the run is for.
    pub(crate) hold: Hold,
    pub(crate) is_cancelled: bool,
}

/// The leader's per-task state, other than revisions and scheduling.
#[derive(Debug, Default)]
pub(crate) struct LeaderTaskState {
    /// The key of a record that this agent cannot decode. The task does not run, so nothing overwrites it.
    pub(crate) undecodable_key: Option<String>,
    /// The stored parts of the task's plan, if the plan is large.
    pub(crate) plan_parts: Option<PartSet>,
    pub(crate) plan_basis: Option<PlanBasis>,
    /// The deployment whose plan the next apply uses.
    pub(crate) confirmed_plan: Option<Box<PlannedRevision>>,
    pub(crate) empty_plan: Option<Box<EmptyPlan>>,
    /// The tickets of the stored requests whose run has not finished.
    pub(crate) request_tickets: BTreeSet<u64>,
    /// The part of the task history that has been written to the registers.
    pub(crate) written_history: PersistedHistory,
    /// Whether the task history is waiting for the result of a previous leader's run.
    pub(crate) expects_previous_result: bool,
    pub(super) terraform_runs: TerraformRuns,
    /// The removed tasks that this task may have been renamed from.
    pub(crate) rename: Option<Rename>,
    /// The agent that last ran the task.
    pub(crate) last_agent: Option<MemberId>,
}

/// A plan that showed no changes for a disabled task.
#[derive(Debug)]
pub(crate) struct EmptyPlan {
    /// The short digest of the revision.
    pub(crate) revision: Option<String>,
    /// A hash of the inputs and the definition.
    pub(crate) inputs: Option<Fingerprint>,
    /// The fingerprint of the run that created the plan.
    pub(crate) fingerprint: Option<Fingerprint>,
    pub(crate) expires_at: Duration,
}

/// The leader's view of the agents' configuration files and of the task storage format.
#[derive(Debug, Default)]
pub(crate) struct Definitions {
    pub(crate) agents: Agents,
    pub(crate) reporters: Reporters,
    /// The stored cluster version at which the pending changes were last evaluated.
    pub(crate) cluster_version: u8,
    /// The tasks that are stored without their definition.
    pub(crate) local_tasks: BTreeMap<TaskName, LocalTask>,
}

/// The revision of one attempt.
#[derive(Debug)]
pub(crate) struct RevisionInUse {
    pub(crate) revision: Arc<TaskRevision>,
    /// The task that owns this revision. `None` if the revision is not stored.
    pub(crate) owner: Option<TaskId>,
    pub(crate) attempt: u32,
    pub(crate) kind: RunKind,
    pub(crate) deployment_role: Option<DeploymentRunKind>,
    /// Whether a failed validation rejects the revision. The only plan that does so is the one before a task is
    /// enabled, because a disabled task has no other run.
    pub(crate) may_reject: bool,
}

/// The revision of each attempt in progress.
#[derive(Debug, Default)]
pub(crate) struct Revisions {
    pub(crate) by_run: BTreeMap<RunId, RevisionInUse>,
}

impl Revisions {
    /// Returns the revision that an attempt uses.
    pub(crate) fn for_run(&self, run: RunId) -> Option<&Arc<TaskRevision>> {
        self.by_run.get(&run).map(|in_use| &in_use.revision)
    }

    /// Returns an attempt's role in a deployment.
    pub(crate) fn deployment_role(&self, run: RunId) -> Option<DeploymentRunKind> {
        self.by_run.get(&run)?.deployment_role
    }
}

/// A revision with its plan.
#[derive(Debug, Clone)]
pub(crate) struct PlannedRevision {
    pub(crate) id: RevisionId,
    pub(crate) submission: Submission,
    pub(crate) plan: ReviewedPlan,
}

/// The leader's in-memory pause state.
#[derive(Debug, Default)]
pub(crate) struct PauseState {
    pub(crate) current: Option<Arc<Pause>>,
    /// When to next check whether the pause has expired.
    pub(crate) check_at: Option<Duration>,
}

impl PauseState {
    pub(crate) fn current(&self) -> Option<&Arc<Pause>> {
        self.current.as_ref()
    }

    pub(crate) fn poll_timeout(&self) -> Option<Duration> {
        self.check_at
    }
}

impl LeaderState {
    /// Decodes the leader state from its registers. `undecodable` lists the other registers that failed to decode.
    pub(crate) fn read(
        values: &Values,
        written_histories: BTreeMap<TaskName, PersistedHistory>,
        mut undecodable: Undecodable,
    ) -> Self {
        let is_denied_search_dismissed = records::DENIED_SEARCH_DISMISSED.get(values, "").is_some();
        let mut leader_state = Self {
            is_denied_search_dismissed,
            commits: records::DIRECTORY_COMMIT.all(values).into(),
            ..Self::default()
        };
        records::APPROVAL.decode_all(values, &mut undecodable);
        leader_state.plans.extend(plans::all(values).into_iter().map(|(task, plan)| (task, plan.into())));
        leader_state
            .fill(records::PLAN.decode_all(values, &mut undecodable), |task, plan| task.plan_parts = plan.parts());
        leader_state
            .fill(records::PLAN_BASIS.decode_all(values, &mut undecodable), |task, it| task.plan_basis = Some(it));
        leader_state
            .fill(records::TERRAFORM_RUNS.decode_all(values, &mut undecodable), |task, it| task.terraform_runs = it);
        leader_state.fill(records::RENAME.decode_all(values, &mut undecodable), |task, it| task.rename = Some(it));
        leader_state.fill(records::RUN_REQUEST.all(values), |task, it| task.request_tickets = [it.ticket].into());
        leader_state.fill(written_histories, |task, it| task.written_history = it);
        leader_state.fill(undecodable, |task, key| task.undecodable_key = Some(key));
        leader_state
    }

    /// Calls `set` with each task's entry and decoded value, creating the entry if needed.
    fn fill<T>(&mut self, values: BTreeMap<TaskName, T>, set: impl Fn(&mut LeaderTaskState, T)) {
        for (task, value) in values {
            set(self.tasks.entry(task).or_default(), value);
        }
    }

    /// Records the agent that last ran each task that has succeeded.
    pub(crate) fn record_last_agents(&mut self, histories: &BTreeMap<TaskName, SavedHistory>, journal: &Journal) {
        let last_agent = |(task, history): (&TaskName, &SavedHistory)| {
            let mut successes = history.events.iter().filter(|event| event.is_success()).peekable();
            successes.peek()?;
            // The first release recorded the agent only in the journal.
            let journal_agent = journal.0.get(task).filter(|run| !run.is_non_applying()).map(|run| run.agent.clone());
            Some((task.clone(), journal_agent.or_else(|| successes.find_map(|event| event.agent.clone()))?))
        };
        self.fill(histories.iter().filter_map(last_agent).collect_map(), |task, agent| task.last_agent = Some(agent));
    }

    pub(crate) fn get(&self, task: &str) -> Option<&LeaderTaskState> {
        self.tasks.get(task)
    }

    pub(crate) fn get_mut(&mut self, task: &str) -> Option<&mut LeaderTaskState> {
        self.tasks.get_mut(task)
    }

    pub(crate) fn entry(&mut self, task: &TaskName) -> &mut LeaderTaskState {
        self.tasks.entry(task.clone()).or_default()
    }

    pub(crate) fn remove(&mut self, task: &str) -> LeaderTaskState {
        self.tasks.remove(task).unwrap_or_default()
    }

    /// Schedules a push if one of a task's holds is for an unsaved state. The delay lets the failed run finish.
    pub(super) fn schedule_push(&mut self, task: &TaskName, holds: &[Hold], now: Duration) {
        if holds.iter().any(|hold| hold.reason == Reason::UnsavedState) {
            self.pushes.entry(task.clone()).or_default().due_at = now + Duration::from_secs(1);
        }
    }

    /// Forgets a task's empty plan, because its Terraform state is about to change.
    pub(crate) fn drop_empty_plan(&mut self, task: &str) {
        self.get_mut(task).into_iter().for_each(|it| it.empty_plan = None);
    }

    pub(crate) fn is_undecodable(&self, task: &str) -> bool {
        self.get(task).is_some_and(|it| it.undecodable_key.is_some())
    }

    pub(crate) fn undecodable(&self) -> impl Iterator<Item = (&TaskName, &String)> {
        self.tasks.iter().filter_map(|(task, it)| Some((task, it.undecodable_key.as_ref()?)))
    }

    pub(crate) fn plan(&self, task: &str) -> Option<&Arc<PlanView>> {
        self.plans.get(task)
    }

    pub(crate) fn rename(&self, task: &str) -> Option<&Rename> {
        self.get(task)?.rename.as_ref()
    }

    pub(crate) fn renames(&self) -> BTreeMap<TaskName, Rename> {
        self.tasks.iter().filter_map(|(task, it)| it.rename.clone().map(|rename| (task.clone(), rename))).collect_map()
    }
}
