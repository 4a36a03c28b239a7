//! The requests that the leader has not answered yet, and what each one is waiting for. `callers` and
//! `deployment_queue` resume them.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::access::Caller;
use crate::coordinator::{CallId, Deployment, OneOffResult, Request};
use crate::definition::TaskSpec;
use crate::registry::Submission;
use crate::revision::RevisionId;
use crate::task::manual::ManualRun;
use crate::task::{RunId, TaskName};

/// What a one-off run is for.
#[derive(Debug)]
pub(crate) enum OneOffPurpose {
    /// Plans a task that is about to be created or enabled.
    ShowPlan,
    /// Plans a task's latest revision, even if it was rejected.
    InspectNewest,
    /// Performs a step of a deployment, rollback or upgrade.
    Deploy(DeploymentStep),
    /// Validates or applies a task before creating it.
    Create { caller: Caller, applies: bool },
    /// Validates a task before enabling it.
    Enable(Caller),
    /// Runs a manual Terraform command or a destroy.
    Manual(ManualRequest),
}

/// The deployment step that a one-off run performs, which determines what happens next.
#[derive(Debug)]
pub(crate) enum DeploymentStep {
    /// Generate a plan for an operator to review. With `may_defer`, the plan may fail just because an earlier task is
    /// not deployed yet.
    Review { may_defer: bool },
    /// Only validate the module. The string explains why it cannot be planned yet.
    Validate(String),
    /// Generate a plan and deploy it without review.
    AutoApprove { caller: Caller, force: bool },
    /// Plan again, and deploy the plan with this ID if the two match.
    Confirm { caller: Caller, force: bool, id: RevisionId },
}

/// A manual run in progress.
#[derive(Debug)]
pub(crate) struct ManualRequest {
    pub(crate) caller: Caller,
    pub(crate) run: ManualRun,
    /// Whether the request disabled the task.
    pub(crate) disabled_task: bool,
}

/// A one-off run for one caller.
#[derive(Debug)]
pub(crate) struct OneOffRun {
    /// The task name, or a speculative plan's placeholder name such as `web@plan-1`.
    pub(crate) task: TaskName,
    pub(crate) purpose: OneOffPurpose,
    /// The revision being tried, if it is not stored.
    pub(crate) submission: Option<Submission>,
    /// Whether the task was created, deleted, enabled or disabled during the run. The older request must not undo that
    /// change.
    pub(crate) is_outdated: bool,
    /// For an inspection that can be delegated, the task definition and the number of retries left.
    pub(crate) retries: Option<(TaskSpec, u8)>,
}

/// A caller that is waiting for a regular run of its task, rather than a one-off run.
#[derive(Debug)]
pub(crate) struct Waiter {
    pub(crate) caller: CallId,
    pub(crate) task: TaskName,
    /// The deployment that requested the run.
    pub(crate) deployment: Option<Deployment>,
}

/// A request that is waiting for its task to become idle.
#[derive(Debug)]
pub(crate) struct QueuedRequest {
    pub(crate) caller: CallId,
    /// When the request times out, on the `Now::mono` clock.
    pub(crate) deadline: Duration,
    pub(crate) task: TaskName,
    pub(crate) request: Request,
}

/// All callers that are waiting for a response.
#[derive(Debug, Default)]
pub(crate) struct Callers {
    pub(crate) one_off_runs: BTreeMap<RunId, (CallId, OneOffRun)>,
    /// The results of one-off runs that just finished.
    pub(super) one_off_results: BTreeMap<RunId, OneOffResult>,
    /// For each running inspection of a command, the paragraphs about its instances. Only the leader knows them.
    pub(crate) previews: BTreeMap<RunId, Vec<String>>,
    /// Waiting callers, keyed by run ticket.
    pub(crate) waiters: BTreeMap<u64, Waiter>,
    /// Queued deployments, oldest first.
    pub(crate) queued: Vec<QueuedRequest>,
}

impl OneOffRun {
    pub(crate) fn new(task: TaskName, purpose: OneOffPurpose, submission: Option<Submission>) -> Box<Self> {
        Box::new(Self { task, purpose, submission, is_outdated: false, retries: None })
    }

    /// Whether this run inspects the latest revision even if it was rejected.
    pub(crate) fn inspects_newest(&self) -> bool {
        matches!(self.purpose, OneOffPurpose::InspectNewest)
    }

    /// Whether this run shows what enabling its task would change.
    pub(crate) fn plans_enabling(&self) -> bool {
        matches!(self.purpose, OneOffPurpose::ShowPlan) && self.submission.is_none()
    }

    /// Whether the run may change resources or Terraform state. If so, clients must not retry the request
    /// automatically.
    pub(crate) fn has_effects(&self) -> bool {
        match &self.purpose {
            OneOffPurpose::Create { applies, .. } => *applies,
            OneOffPurpose::Manual(manual) => manual.run.writes_state(),
            _ => false,
        }
    }
}

impl Callers {
    pub(crate) fn one_off_run(&self, run: RunId) -> Option<&OneOffRun> {
        self.one_off_runs.get(&run).map(|(_, one_off)| one_off)
    }

    /// Returns the task or speculative plan name of the one-off run that this caller is waiting for.
    pub(crate) fn one_off_task_name(&self, caller: CallId) -> Option<&TaskName> {
        self.one_off_runs.values().find(|(id, _)| *id == caller).map(|(_, one_off)| &one_off.task)
    }

    /// Keeps what a one-off run produced until the scheduler reports that the run finished.
    pub(crate) fn record_result(&mut self, run: RunId, result: OneOffResult) {
        self.one_off_results.insert(run, result);
    }

    /// Returns whether this run's plan has changes, if the run has planned the enabling of its task.
    pub(crate) fn enabling_plan(&self, run: RunId) -> Option<bool> {
        let OneOffResult::Plan(plan) = self.one_off_results.get(&run)? else { return None };
        self.one_off_run(run)?.plans_enabling().then_some(plan.changes_present)
    }

    pub(crate) fn take_result(&mut self, run: RunId) -> Option<OneOffResult> {
        self.one_off_results.remove(&run)
    }

    pub(crate) fn take_preview(&mut self, run: RunId) -> Vec<String> {
        self.previews.remove(&run).unwrap_or_default()
    }

    pub(crate) fn enqueue(&mut self, request: QueuedRequest) {
        self.queued.push(request);
    }

    /// Empties the queue and returns its requests, oldest first.
    pub(crate) fn take_queued(&mut self) -> Vec<QueuedRequest> {
        std::mem::take(&mut self.queued)
    }

    /// Removes a caller's request from the queue. Returns whether it was queued.
    pub(crate) fn withdraw(&mut self, caller: CallId) -> bool {
        self.queued.extract_if(.., |queued| queued.caller == caller).count() > 0
    }

    /// Whether a deployment is queued or waiting for its plan.
    pub(crate) fn has_deployment(&self) -> bool {
        !self.queued.is_empty()
            || self.one_off_runs.values().any(|(_, one_off)| matches!(one_off.purpose, OneOffPurpose::Deploy(_)))
    }

    /// Returns when the next queued request times out, on the `Now::mono` clock.
    pub(crate) fn poll_timeout(&self) -> Option<Duration> {
        self.queued.iter().map(|queued| queued.deadline).min()
    }

    /// Marks a task's one-off runs as stale after the task is created, deleted, enabled or disabled.
    pub(crate) fn mark_stale(&mut self, task: &TaskName) {
        self.one_off_runs.values_mut().for_each(|(_, one_off)| one_off.is_outdated |= one_off.task == *task);
    }
}
