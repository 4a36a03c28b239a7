//! What the caller of a deployment asks for, and what it is told.

use std::sync::Arc;

use crate::coordinator::Plan;
use crate::revision::{Digest, RevisionId};
use crate::roster::{TaskDirectory, TaskRevision};

/// The choices of a caller that plans a revision.
#[derive(Debug, Clone, Default)]
pub struct DeployOptions {
    /// Store and apply the revision right after its plan, without a confirmation.
    pub auto_approve: bool,
    /// Plan beside the task's runs, because the caller only wants to read the plan.
    pub speculative: bool,
    /// Why the caller makes this change.
    pub message: Option<String>,
    /// The Git commit of the sent files.
    pub commit: Option<String>,
    /// Becomes [`TaskRevision::change_id`].
    pub change_id: Option<String>,
    /// Becomes [`TaskRevision::sent_code`].
    pub sent_code: Option<Digest>,
    /// The task directory of the batch.
    pub directory: Option<TaskDirectory>,
    /// The task is one of several that are deployed together.
    pub batch: Option<BatchMember>,
}

/// The place of a task among several that are deployed together.
#[derive(Debug, Clone, Copy, Default)]
pub struct BatchMember {
    /// A later task takes its outputs.
    pub gives_outputs: bool,
    /// A task on which it depends has a change that is not applied yet.
    pub has_pending_dependency: bool,
    /// The task was found unchanged or rolled back, so the request must not create a revision or start a run.
    pub record_only: bool,
    /// The rolled-back revision from whose module the sent one differs only in unused files.
    pub same_code_as: Option<RevisionId>,
}

/// The answer to a deployment, a roll-back or an upgrade that was not refused.
#[derive(Debug, Clone, PartialEq)]
pub struct Deployment {
    /// The id with which its plan is confirmed.
    pub id: RevisionId,
    /// The revision before.
    pub from: Option<Arc<TaskRevision>>,
    /// The new revision.
    pub to: Arc<TaskRevision>,
    /// The plan with the new revision, unless an earlier request has shown it.
    pub plan: Option<Plan>,
    /// The ticket of the run that it has requested.
    pub ticket: Option<u64>,
    /// How far it has come.
    pub outcome: DeployOutcome,
}

impl Deployment {
    /// Whether the two revisions differ.
    pub fn is_new(&self) -> bool {
        self.from.as_ref().is_none_or(|from| from.digest() != self.to.digest())
    }
}

/// How far a deployment has come. Each text is the reason, for people.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DeployOutcome {
    /// The plan waits for its confirmation.
    Planned,
    /// The revision is valid, but can be planned only after an earlier task of its batch.
    Deferred(String),
    /// The task has this revision already, and needs no run for it.
    Unchanged,
    /// A roll-back has undone these files, so their batch leaves the task alone.
    RolledBack,
    /// The revision is stored, and the task does not run for a new revision.
    NotRun(String),
    /// The revision is stored, and its run has made a plan that waits for approval.
    AwaitsApproval,
    /// The revision is stored, and its run waits for a lasting obstacle.
    Blocked(String),
    /// The revision is stored, but the one with this number came before its run.
    Replaced(u64),
    /// The revision is stored, and its run has failed.
    Failed(String),
    /// The revision is stored and applied.
    Applied,
}

impl DeployOutcome {
    /// Whether the request has stored the revision.
    pub fn is_stored(&self) -> bool {
        !matches!(self, Self::Planned | Self::Deferred(_) | Self::Unchanged | Self::RolledBack)
    }

    /// Whether a run with the revision has ended without an error.
    pub fn has_run(&self) -> bool {
        matches!(self, Self::Applied | Self::AwaitsApproval)
    }
}
