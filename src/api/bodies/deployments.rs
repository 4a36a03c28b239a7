//! Bodies about deployments and roll-backs, and about the revisions that a task has had.

use serde::{Deserialize, Serialize};

use super::TaskObject;

/// `POST /v1/tasks/{name}/deploy`. Without a task, the files of the leader are deployed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct DeployRequest {
    /// The whole definition, as for `POST /v1/tasks`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schemars(with = "Option<serde_json::Map<String, serde_json::Value>>"))]
    pub task: Option<TaskObject>,
    /// The files of its local module. Without them, the leader reads the module from its own disk.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub module: Option<SentModule>,
    /// Why this change is made, for the history. At most 4096 bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// The Git commit of the sent files, for the history.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commit: Option<String>,
    /// The task is one of several, as with `-task-dir`. It is left alone if this revision was applied or rolled back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub batch: Option<BatchBody>,
}

/// The place of a task among several that are deployed together.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline))]
pub struct BatchBody {
    /// A later task takes its outputs, so it must store them.
    pub gives_outputs: bool,
    /// A task on which it depends is not deployed yet. If it cannot be planned, it is only validated.
    pub has_pending_dependency: bool,
    /// The task directory, which the cluster records with the task.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub directory: Option<TaskDirectoryBody>,
    /// Only record the deployment of an `unchanged` or `skipped` task. The request fails if the task needs a plan.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub record_only: bool,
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

/// The body of a roll-back or an upgrade, which may be left out.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RevisionNote {
    /// Why this change is made, for the history. At most 4096 bytes.
    pub message: Option<String>,
}

/// What has become of a deployment, a roll-back or an upgrade.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ChangeOutcome {
    /// It is only planned.
    Planned,
    /// It is valid, and can be planned only after an earlier task.
    Deferred,
    /// The task has this revision already.
    Unchanged,
    /// The task is left as it is, although it has another revision.
    Skipped,
    /// Nothing is stored. The API says so with an error that has no `change`.
    Refused,
    /// It is stored, and not applied yet.
    Waiting,
    /// It is stored and applied.
    Applied,
    /// It is stored, and its run has failed.
    Failed,
    /// It is stored, and a later revision came before its run.
    Replaced,
    /// No answer has come.
    #[serde(other)]
    Unknown,
}

/// The changed lines of one file of a module.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct FileDiff {
    /// The file, such as `module/main.tf`.
    pub file: String,
    /// The lines of a unified diff. A long one is cut, and its last line says so.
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
    /// Its compressed files, in base64.
    pub archive: String,
}

/// A planned or finished deployment or roll-back.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "Deployment"))]
pub struct DeploymentBody {
    /// Id of the request.
    pub request_id: String,
    /// The task.
    pub task: String,
    /// The id of the plan. Send it as the parameter `plan` to deploy exactly this.
    pub id: String,
    /// The number of the revision before; absent: the task is new.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<u64>,
    /// The number of the revision afterwards. It is that of `from` if nothing differs.
    pub to: u64,
    /// What differs from the revision before.
    pub changes: Vec<DefinitionChange>,
    /// Whether the plan has any changes; absent: this request made no plan.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub changes_present: Option<bool>,
    /// The plan, as Terraform prints it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub plan: Option<String>,
    /// Whether this request has given the task the revision.
    pub deployed: bool,
    /// Whether a run with it has succeeded. With `approval`, the plan of that run may wait.
    pub ran: bool,
    /// What has become of the change. Not stored: `planned`, `deferred`, `unchanged` or `skipped`. Stored: `waiting`,
    /// `applied`, `failed` or `replaced`. An older leader does not say.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schemars(with = "Option<String>"))]
    pub outcome: Option<ChangeOutcome>,
    /// Why it is not applied, for people.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The handle of its run, for the parameter `request` of `GET /v1/runs`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request: Option<String>,
    /// The changed lines of the Terraform files, if this request has made the plan.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub diffs: Vec<FileDiff>,
    /// What is probably a mistake in the definition, and how to mend it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// One difference between two revisions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct DefinitionChange {
    /// A key such as `variables.group`, a file such as `module/main.tf`, or a module or provider with another version.
    pub name: String,
    /// The value of a key before, if it was set. Secrets are hidden. Of a long value only the changed parts are given.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
    /// Its value afterwards, if it is set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
}

/// `GET /v1/tasks/{name}/history`
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct TaskHistory {
    /// Id of the request.
    pub request_id: String,
    /// The task.
    pub task: String,
    /// Its last revisions, newest first.
    pub revisions: Vec<ListedRevision>,
}

/// One revision in the history of a task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline))]
pub struct ListedRevision {
    /// 1 for the first revision of the task.
    pub number: u64,
    /// `current`, `candidate` (it is not validated yet), `rejected` or `replaced`.
    pub status: String,
    /// `succeeded` (it was applied at least once), `failed`, `not-run`, or `unknown` for one of an earlier release.
    #[serde(default)]
    pub outcome: String,
    /// The caller that submitted it, or the agent whose files it has.
    pub by: String,
    /// When, RFC 3339 in UTC.
    #[cfg_attr(test, schemars(extend("format" = "date-time")))]
    pub at: String,
    /// Why it was made: `first`, `definition`, `edit`, `upgrade`, `deploy` or `rollback`.
    pub cause: String,
    /// What differs from the revision before it. Empty for the oldest one.
    pub changes: Vec<DefinitionChange>,
    /// What its author has said about it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// The Git commit from which its files were sent. It ends in `-dirty` if they had changes that were not committed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commit: Option<String>,
    /// The `change_id` parameter of the request that planned it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub change_id: Option<String>,
    /// The changed lines of the Terraform files: with `diff=true`, and only for the role `admin`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub diffs: Vec<FileDiff>,
    /// Why it was rejected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}
