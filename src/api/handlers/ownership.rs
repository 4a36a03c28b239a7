//! Says why the leader's files have no effect, and records the commits of task directories.

use std::collections::BTreeMap;

use actix_web::http::StatusCode;
use quorate_agent::handle::Request;
use quorate_cluster::collections::Collect as _;
use quorate_core::access::{RequiredPermission, Role, Scope};
use quorate_core::coordinator::CommitRequest;
use quorate_core::registry::{Commit, DefinitionDiff, DirectoryCommit, HeldBack};
use quorate_proto::MemberId;
use quorate_report::tasks_snapshot::TasksSnapshot;

use super::access;
use super::call::{Call, LeaderContext};
use super::deploy::task_directory;
use super::error::{ApiError, ApiResult, json};
use crate::bodies::{CommitBody, HeldBackFiles, LatestCommit, RecordCommitRequest, TaskDirectoryBody};

/// The maximum length of a commit's hash, and the maximum number of its parents.
const COMMIT_MAX: usize = 64;

/// `POST /v1/cluster/commits`
pub(crate) async fn record_commit(context: &LeaderContext<'_>, call: &Call<'_>) -> ApiResult {
    let RecordCommitRequest { directory, commit, ancestor, allow_older } = serde_json::from_slice(call.body)
        .map_err(|error| ApiError::invalid(format!("request body has an error: {error}")))?;
    let is_hash = |id: &String| (1..=COMMIT_MAX).contains(&id.len()) && id.bytes().all(|it| it.is_ascii_hexdigit());
    if commit.parents.len() > COMMIT_MAX || !commit.parents.iter().chain([&commit.id]).all(is_hash) {
        return Err(ApiError::invalid(format!(
            "`commit` needs a hexadecimal hash as its `id`, and at most {COMMIT_MAX} such `parents`"
        )));
    }
    let request = CommitRequest {
        directory: task_directory(directory.clone())?,
        commit: commit.clone().into(),
        ancestor,
        allows_older: allow_older,
    };
    let all_tasks = context.handle.tasks();
    for (name, _) in
        all_tasks.revisions.iter().filter(|(_, it)| it.record.directory.as_ref() == Some(&request.directory))
    {
        access::authorize(
            call.caller,
            context.roles,
            &RequiredPermission::new(Role::Admin, Scope::Task(name.to_string())),
        )?;
    }
    context.handle.request::<()>(Request::RecordCommit(request.into())).await?;
    Ok(json(StatusCode::OK, &LatestCommit { directory, commit }))
}

impl From<CommitBody> for Commit {
    fn from(CommitBody { id, parents, time }: CommitBody) -> Self {
        Self { id, parents, time }
    }
}

pub(super) fn latest_commit(record: &DirectoryCommit) -> LatestCommit {
    let DirectoryCommit { directory, commit: Commit { id, parents, time }, .. } = record.clone();
    let directory = TaskDirectoryBody { path: directory.path, remote: directory.remote };
    LatestCommit { directory, commit: CommitBody { id, parents, time } }
}

/// Explains why the files of the leader, `leader`, have no effect on some tasks.
pub(super) fn held_back_files(tasks: &TasksSnapshot, leader: &MemberId) -> BTreeMap<String, HeldBackFiles> {
    const OWNED: &str = "Edits only change `enabled` or remove the task, until every voter's files match the revision";
    let differences = tasks.differences.get(leader);
    let body = |task: &str, held_back: &HeldBack| {
        let (reason, text) = match held_back {
            HeldBack::Deployed => ("deployed", format!("it was deployed, so its files have no effect. {OWNED}")),
            HeldBack::RolledBack => ("rolled-back", format!("it was rolled back, so its files have no effect. {OWNED}")),
            HeldBack::Deleted => {
                ("deleted", "it was deleted at runtime, so its files have no effect. Remove it from them".to_owned())
            }
            HeldBack::Outdated => (
                "outdated",
                format!("the files of the leader, {leader}, have no effect, because newer ones replaced them. Update them"),
            ),
            HeldBack::Waits(voters) => (
                "waiting",
                format!(
                    "the files of the leader, {leader}, have no effect until {} loaded the same",
                    format_args!("{} {}", voters.join(", "), if voters.len() == 1 { "has" } else { "have" })
                ),
            ),
            HeldBack::Overridden => (
                "overridden",
                "some agents run it with their own `command` arguments or `run_env { set }` names, as an earlier release \
                 did. Give all agents the same: put what differs in a `set` value, or name the script as the program"
                    .to_owned(),
            ),
        };
        let is_removal = differences.and_then(|it| it.get(task)) == Some(&DefinitionDiff::MissingHere);
        let verb = if is_removal { "delete" } else { "deploy" };
        let command = (*held_back != HeldBack::Overridden).then(|| format!("quorate task {verb} {task}"));
        HeldBackFiles { reason: reason.to_owned(), text, command }
    };
    tasks.held_back_files.iter().map(|(task, held_back)| (task.to_string(), body(task, held_back))).collect_map()
}
