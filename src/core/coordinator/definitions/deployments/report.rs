//! Request options and response types for deployments.

use std::sync::Arc;

use crate::coordinator::Plan;
use crate::registry::{TaskDirectory, TaskRevision};
use crate::revision::{Digest, RevisionId};

/// Options for planning a revision.
#[derive(Debug, Clone, Default)]
pub struct DeployOptions {
    /// Store and apply the revision right after its plan, without a confirmation.
    pub auto_approve: bool,
    /// Plan concurrently with the task's runs, because the caller only wants to read the plan.
    pub speculative: bool,
    /// The caller's description of the change.
    pub message: Option<String>,
    /// The Git commit of the uploaded files.
    pub commit: Option<String>,
    /// Becomes [`TaskRevision::change_id`].
    pub change_id: Option<String>,
    /// Becomes [`TaskRevision::uploaded_code_digest`].
    pub sent_code: Option<Digest>,
    /// The task directory of the batch.
    pub directory: Option<TaskDirectory>,
    /// The commit that the batch has recorded for that directory.
    pub recorded_commit: Option<String>,
    /// Set if the task is deployed as part of a batch.
    pub batch: Option<BatchMember>,
}

/// A task's role in a batch deployment.
#[derive(Debug, Clone, Copy, Default)]
pub struct BatchMember {
    /// Whether a later task uses this task's outputs.
    pub provides_outputs: bool,
    /// Whether one of this task's dependencies has an unapplied change.
    pub has_pending_dependency: bool,
    /// The task was found unchanged or rolled back, so the request must not create a revision or start a run.
    pub record_only: bool,
    /// The rolled-back revision whose module differs from the uploaded one only in unused files.
    pub same_code_as: Option<RevisionId>,
}

/// The response to an accepted deployment, rollback or upgrade request.
#[derive(Debug, Clone, PartialEq)]
pub struct Deployment {
    /// The ID used to confirm the plan.
    pub id: RevisionId,
    /// The previous revision.
    pub old_revision: Option<Arc<TaskRevision>>,
    /// The new revision.
    pub new_revision: Arc<TaskRevision>,
    /// The new revision's plan, unless an earlier request already returned it.
    pub plan: Option<Plan>,
    /// The ticket of the run that the deployment requested.
    pub ticket: Option<u64>,
    /// How far the deployment got.
    pub outcome: DeployOutcome,
}

impl Deployment {
    /// Whether the two revisions differ.
    pub fn is_new(&self) -> bool {
        self.old_revision.as_ref().is_none_or(|old| !old.defines_same_as(&self.new_revision))
    }
}

/// How far a deployment got. Each string is a human-readable reason.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DeployOutcome {
    /// The plan is awaiting confirmation.
    Planned,
    /// The revision is valid, but can be planned only after an earlier task of its batch.
    Deferred(String),
    /// The task already has this revision and does not need to run.
    Unchanged,
    /// These files were rolled back, so the batch skips the task.
    RolledBack,
    /// The revision is stored, but a new revision does not trigger this task.
    NotRun(String),
    /// The revision is stored, and its run generated a plan that needs approval.
    NeedsApproval,
    /// The revision is stored, but a long-lived obstacle blocks its run.
    Blocked(String),
    /// The revision is stored, but the revision with this number superseded it before it ran.
    Superseded(u64),
    /// The revision is stored, but its run failed.
    Failed(String),
    /// The revision is stored and applied.
    Applied,
}

impl DeployOutcome {
    /// Whether the request stored the revision.
    pub fn is_stored(&self) -> bool {
        !matches!(self, Self::Planned | Self::Deferred(_) | Self::Unchanged | Self::RolledBack)
    }

    /// Whether a run with the revision finished without an error.
    pub fn has_run(&self) -> bool {
        matches!(self, Self::Applied | Self::NeedsApproval)
    }
}
