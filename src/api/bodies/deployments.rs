//! Bodies for deployments, rollbacks and revision history.

use serde::{Deserialize, Serialize};

use super::{OpenEnum, RevisionStatus, TaskObject};

/// `POST /v1/tasks/{name}/deploy`. If `task` is omitted, the task is deployed from the leader's configuration files.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct DeployRequest {
    /// The whole definition, as for `POST /v1/tasks`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schemars(with = "Option<serde_json::Map<String, serde_json::Value>>"))]
    pub task: Option<TaskObject>,
    /// The local module's files. If omitted, the leader reads the module from its own disk.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub module: Option<SentModule>,
    /// Why this change is made, for the history. At most 4096 bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// The Git commit of the sent files, for the history.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commit: Option<String>,
    /// Marks the task as part of a batch, as with `-task-dir`. The task is left unchanged if this revision was applied
    /// or rolled back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub batch: Option<BatchBody>,
}

/// A task's role in a batch deployment.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline))]
pub struct BatchBody {
    /// Whether the task must store its outputs because a later task consumes them.
    pub gives_outputs: bool,
    /// Whether a dependency is not deployed yet. If the task cannot be planned, it is only validated.
    pub has_pending_dependency: bool,
    /// The task directory, which the cluster records with the task.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub directory: Option<TaskDirectoryBody>,
    /// Only record the deployment of an `unchanged` or `skipped` task. The request fails if the task needs a plan.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub record_only: bool,
    /// The commit that the batch has recorded for its directory. The request fails if another was recorded since.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub recorded_commit: Option<String>,
}

/// `POST /v1/cluster/commits`
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RecordCommitRequest {
    /// The task directory.
    pub directory: TaskDirectoryBody,
    /// The commit that is about to be deployed from it.
    pub commit: CommitBody,
    /// The directory's latest commit, if Git shows that this one descends from it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ancestor: Option<String>,
    /// Record the commit even if it is older than the latest.
    #[serde(default)]
    pub allow_older: bool,
}

/// A Git commit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline))]
pub struct CommitBody {
    /// The full hash.
    pub id: String,
    /// The hashes of its parents.
    pub parents: Vec<String>,
    /// The committer time, in Unix seconds. The leader limits it to its own clock.
    pub time: i64,
}

/// The latest commit that was deployed from a task directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct LatestCommit {
    /// The task directory.
    pub directory: TaskDirectoryBody,
    /// The commit.
    pub commit: CommitBody,
}

/// Why the leader's files for a task have no effect.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline))]
pub struct HeldBackFiles {
    /// `deployed`, `rolled-back`, `deleted`, `outdated`, `waiting` or `overridden`.
    pub reason: String,
    /// The explanation, and what to do.
    pub text: String,
    /// The command that selects the leader's files, if one does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub command: Option<String>,
}

/// Identifies the directory of `task deploy -task-dir` across checkouts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline))]
pub struct TaskDirectoryBody {
    /// The path within the Git repository, or the absolute path if there is no repository. At most 4096 bytes.
    pub path: String,
    /// The host and path of the Git remote, without credentials. At most 4096 bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remote: Option<String>,
}

/// The optional request body of a rollback or an upgrade.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RevisionNote {
    /// Why this change is made, for the history. At most 4096 bytes.
    pub message: Option<String>,
}

/// The outcome of a deployment, rollback or upgrade.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ChangeOutcome {
    /// The change was only planned.
    Planned,
    /// The change is valid, but can only be planned after an upstream task.
    Deferred,
    /// The task has this revision already.
    Unchanged,
    /// The task was left unchanged, although its revision differs.
    Skipped,
    /// Nothing was stored. The API reports this as an error without `change`.
    Refused,
    /// The revision is stored but not applied yet.
    Waiting,
    /// The revision is stored and applied.
    Applied,
    /// The revision is stored, but its run failed.
    Failed,
    /// The revision is stored, but was superseded before it ran.
    Replaced,
    /// No response was received.
    #[serde(other)]
    Unknown,
}

/// The changed lines of one file of a module.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct FileDiff {
    /// The file, such as `module/main.tf`.
    pub file: String,
    /// The lines of a unified diff. A long diff is truncated, with a note on the last line.
    pub lines: Vec<String>,
}

/// A local module as `quorate task deploy` packs it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline))]
pub struct SentModule {
    /// The hash of its files.
    pub hash: String,
    /// The hash of its code, without the documents that it does not read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub code_hash: Option<String>,
    /// The compressed files, base64-encoded.
    pub archive: String,
}

/// A planned or finished deployment or rollback.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "Deployment"))]
pub struct DeploymentBody {
    /// The request ID.
    pub request_id: String,
    /// The task name.
    pub task: String,
    /// The plan ID. Send it as the parameter `plan` to deploy exactly this.
    pub id: String,
    /// The previous revision number. Absent if the task is new.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<u64>,
    /// The new revision number. Equals `from` if nothing changed.
    pub to: u64,
    /// The differences from the previous revision.
    pub changes: Vec<DefinitionChange>,
    /// Whether the plan has any changes. Absent if this request made no plan.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub changes_present: Option<bool>,
    /// The plan, as Terraform prints it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub plan: Option<String>,
    /// Whether this request stored the revision for the task.
    pub deployed: bool,
    /// Whether a run with the revision succeeded. With `approval`, its plan may still need approval.
    pub ran: bool,
    /// The outcome of the change. Not stored: `planned`, `deferred`, `unchanged` or `skipped`. Stored: `waiting`,
    /// `applied`, `failed` or `replaced`.
    #[cfg_attr(test, schemars(with = "String"))]
    pub outcome: ChangeOutcome,
    /// A human-readable reason why the change is not applied.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The handle of its run, for the parameter `request` of `GET /v1/runs`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request: Option<String>,
    /// The changed lines of the Terraform files, if this request created the plan.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub diffs: Vec<FileDiff>,
    /// Likely mistakes in the definition, and how to fix them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// One difference between two revisions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct DefinitionChange {
    /// A key such as `variables.group`, a file such as `module/main.tf`, or a module or provider with another version.
    pub name: String,
    /// The previous value, if set, as the `read` role sees it. A changed variable or argument has none. For a long value, only the changed parts are shown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
    /// The new value, if set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
}

/// `GET /v1/tasks/{name}/history`
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct TaskHistory {
    /// The request ID.
    pub request_id: String,
    /// The task name.
    pub task: String,
    /// Recent revisions, latest first.
    pub revisions: Vec<ListedRevision>,
}

/// One revision in the history of a task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline))]
pub struct ListedRevision {
    /// 1 for the first revision of the task.
    pub number: u64,
    /// `current`, `candidate` (it is not validated yet), `rejected` or `replaced`.
    #[cfg_attr(test, schemars(with = "String"))]
    pub status: OpenEnum<RevisionStatus>,
    /// `succeeded` (it was applied at least once), `failed`, `not-run`, or `unknown` if none is recorded.
    pub outcome: String,
    /// The caller that submitted the revision, or the agent whose files it came from.
    pub by: String,
    /// The creation time, RFC 3339 in UTC.
    #[cfg_attr(test, schemars(extend("format" = "date-time")))]
    pub at: String,
    /// Why it was created: `first`, `definition`, `edit`, `upgrade`, `deploy` or `rollback`.
    pub cause: String,
    /// The differences from the previous revision. Empty for the oldest one.
    pub changes: Vec<DefinitionChange>,
    /// The author's message.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// The Git commit from which its files were sent. It ends in `-dirty` if they had changes that were not committed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commit: Option<String>,
    /// The `change_id` parameter of the request that planned it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub change_id: Option<String>,
    /// The changed lines of the Terraform files: with `diff=true`, and only for the `admin` role.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub diffs: Vec<FileDiff>,
    /// Why it was rejected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}
