//! Bodies for the revision of a task.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::ChangeOutcome;

/// The module, providers and variables that every run of a task uses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "Revision"))]
pub struct RevisionBody {
    /// The revision ID: twelve hexadecimal digits of a hash.
    pub id: String,
    /// 1 for the first revision of the task.
    pub number: u64,
    /// When it was created, RFC 3339 in UTC.
    #[cfg_attr(test, schemars(extend("format" = "date-time")))]
    pub since: String,
    /// The agent whose files the revision came from.
    pub agent: String,
    /// Why it was created: `first`, `definition`, `edit`, `upgrade`, `deploy` or `rollback`.
    pub cause: String,
    /// Whether the cluster stores all its files. If not, only agents with the same files can run the task.
    pub stored: bool,
    /// The module of the task, and the nested modules that have a source of their own.
    pub modules: Vec<RevisionModule>,
    /// The version of each provider, by its address.
    pub providers: BTreeMap<String, String>,
}

/// A module of a revision.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline))]
pub struct RevisionModule {
    /// The name of the task, then the names of the calls that lead to it, joined by dots.
    pub name: String,
    /// A prefix of the hash of the module's files.
    pub hash: String,
    /// The commit, if it came from Git.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commit: Option<String>,
    /// The version, if it came from a registry.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
}

impl RevisionModule {
    /// Returns the version, commit or hash for display.
    pub fn label(&self) -> String {
        let commit =
            self.commit.as_ref().map(|commit| format!("commit {}", commit.chars().take(12).collect::<String>()));
        self.version.clone().or(commit).unwrap_or_else(|| format!("files {}", self.hash))
    }
}

/// `POST /v1/tasks/{name}/upgrade`
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Upgrade {
    /// The request ID.
    pub request_id: String,
    /// The task name.
    pub task: String,
    /// The previous revision, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<RevisionBody>,
    /// The new revision. It has the ID of `from` if there is nothing newer.
    pub to: RevisionBody,
    /// Whether the plan has any changes. Absent if this request made no plan.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub changes_present: Option<bool>,
    /// The plan with the new revision, as Terraform prints it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub plan: Option<String>,
    /// Whether this request stored the new revision for the task.
    pub upgraded: bool,
    /// Whether a run with the revision succeeded. A disabled task does not run. With `approval`, the plan may still
    /// need approval.
    pub ran: bool,
    /// The plan ID. Send it as the parameter `revision` to apply exactly this plan.
    pub id: String,
    /// The outcome of the change. Not stored: `planned`, `deferred`, `unchanged` or `skipped`. Stored: `waiting`,
    /// `applied`, `failed` or `replaced`.
    #[cfg_attr(test, schemars(with = "String"))]
    pub outcome: ChangeOutcome,
    /// A human-readable reason why the change is not applied.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}
