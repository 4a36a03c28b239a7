//! Finds the agents that are missing the program of a command that is about to be created or deployed.

use std::collections::BTreeMap;
use std::time::Duration;

use actix_web::http::StatusCode;
use futures_util::future::join_all;
use quorate_agent::handle::{Handle, TaskToCheck};
use quorate_base::runtime;
use quorate_cluster::member::MemberState;
use quorate_cluster::view::MemberView;
use quorate_core::definition::spec::{TaskSpec, Work};
use quorate_proto::identity::AgentRole;
use serde::{Deserialize, Serialize};

use super::call::{Call, LeaderContext};
use super::error::{ApiError, ApiResult, json};

/// How long an agent waits for its own disk.
const DISK_TIMEOUT: Duration = Duration::from_secs(1);

/// What the leader asks the agents.
#[derive(Serialize, Deserialize)]
struct ProgramQuery {
    task: String,
    /// The program and its first argument, which may be a script.
    argv: Vec<String>,
}

/// Responds to the leader with what this agent is missing.
pub(crate) async fn respond(handle: &Handle, call: &Call<'_>) -> ApiResult {
    let query = serde_json::from_slice(call.body).map_err(|error| ApiError::invalid(error.to_string()))?;
    let reasons = check_locally(handle, &query).await;
    Ok(json(if reasons.is_some() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE }, &reasons))
}

async fn check_locally(handle: &Handle, ProgramQuery { task, argv }: &ProgramQuery) -> Option<Vec<String>> {
    let task = TaskToCheck::Program(TaskSpec::new(task.as_str(), Work::Command { argv: argv.clone() }).into());
    let task_objects = handle.task_objects.clone();
    tokio::time::timeout(DISK_TIMEOUT, runtime::spawn_blocking(move || task_objects.check(&task))).await.ok()
}

/// Adds warnings that list the live agents that may run a task and are missing its program.
pub(super) async fn add_warnings(context: &LeaderContext<'_>, spec: &TaskSpec, warnings: &mut Vec<String>) {
    let (Work::Command { argv }, Some(service)) = (&spec.work, &context.handle.member_health) else { return };
    if argv.is_empty() {
        return;
    }
    let (view, executors) = (&context.cluster.view, &context.tasks.executors);
    let may_run = |member: &&MemberView| {
        let is_executor = executors.iter().any(|it| it.id == member.id && spec.run.run_on.allows(&it.id, &it.labels));
        // Without delegation, any agent may become the leader.
        (is_executor || executors.is_empty())
            && member.role == AgentRole::Agent
            && matches!(member.state, MemberState::Alive | MemberState::Suspect)
    };
    let query = ProgramQuery { task: spec.name.to_string(), argv: argv.iter().take(2).cloned().collect() };
    let ask = async |member: &MemberView| {
        if member.id == view.observer {
            check_locally(context.handle, &query).await
        } else {
            service.query_program(member, serde_json::to_vec(&query).ok()?).await
        }
    };
    let members: Vec<&MemberView> = view.members.iter().filter(may_run).collect();
    let (mut by_reason, mut unchecked) = (BTreeMap::<String, Vec<&str>>::new(), Vec::new());
    for (member, response) in members.iter().zip(join_all(members.iter().copied().map(ask)).await) {
        if response.is_none() {
            unchecked.push(member.id.as_str());
        }
        for reason in response.unwrap_or_default() {
            by_reason.entry(reason).or_default().push(member.id.as_str());
        }
    }
    for (reason, ids) in by_reason {
        // The leader's own check has this text, without the agents.
        let problem = format!("task {:?} cannot run: {reason}", spec.name);
        warnings.retain(|text| *text != problem);
        let advice = "Programs and scripts are not uploaded: install it on each agent that may run the task";
        warnings.push(format!("{problem} on {}. {advice}", ids.join(", ")));
    }
    if !unchecked.is_empty() {
        let ids = unchecked.join(", ");
        warnings.push(format!("the command's program was not checked on {ids}: no response"));
    }
}
