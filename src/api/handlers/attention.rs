//! `GET /v1/attention`: collects the responses that [`attention`] builds its list from.

use actix_web::http::StatusCode;
use quorate_agent::handle::{AgentRequestError, ApiRequest};
use quorate_base::clock;
use serde::de::DeserializeOwned;

use super::call::{AgentContext, Call};
use super::cluster;
use super::error::{ApiError, ApiResult, json};
use crate::attention::{self, AttentionInputs};
use crate::bodies::{AttentionBody, Cluster, ClusterTasksBody, ErrorCode, ProblemBody, States, Subject, TasksResponse};
use crate::endpoints::{GET_CLUSTER_TASKS, GET_STATES, GET_TASKS};
use crate::routes::Operation;
use crate::server::forward;
use crate::{Endpoint, FollowerRequests, limits};

/// Lists the problems. Each agent handles this locally, so it also works without a leader.
pub(crate) async fn list(context: &AgentContext<'_>, call: &Call<'_>) -> ApiResult {
    let task = call.query_param("task");
    let cluster = cluster::detailed_status(context.api, &context.api.handle.cluster(), call, task.is_none()).await;
    let mut problems = if call.flag("local")? {
        attention::local_problems(&cluster, clock::wall())
    } else {
        all_problems(context, call, &cluster, task.as_deref()).await
    };
    if let Some(name) = task {
        // Cluster-wide problems affect every task.
        let subjects = [Subject::task(&name), Subject::state(&name), Subject::cluster()];
        problems.retain(|problem| subjects.contains(&problem.subject));
    }
    Ok(json(StatusCode::OK, &AttentionBody { problems, request_id: call.id() }))
}

async fn all_problems(
    context: &AgentContext<'_>,
    call: &Call<'_>,
    cluster: &Cluster,
    task: Option<&str>,
) -> Vec<ProblemBody> {
    let tasks = query_leader::<ClusterTasksBody>(context, call, GET_CLUSTER_TASKS.with_optional("task", task));
    let states = tokio::time::timeout(limits::READ_TIMEOUT, query_leader::<States>(context, call, GET_STATES));
    let (tasks, states) = tokio::join!(tasks, states);
    let tasks = tasks.map_err(|error| match error.code() {
        ErrorCode::NoLeader if cluster.leader.is_none() => attention::NO_LEADER.to_owned(),
        _ => error.to_string(),
    });
    let states = match states.unwrap_or_else(|_| Err(AgentRequestError::NoResponse.into())) {
        Ok(response) => Ok(response.states),
        // This cluster stores no states.
        Err(error) if error.code() == ErrorCode::Unsupported => Ok(Vec::new()),
        Err(error) => Err(error.to_string()),
    };
    let definitions = if attention::needs_definitions(cluster) {
        query_leader::<TasksResponse>(context, call, GET_TASKS).await.map_or_default(|response| response.tasks)
    } else {
        Vec::new()
    };
    let inputs = AttentionInputs {
        cluster,
        tasks: tasks.as_ref().map_err(String::as_str),
        states: states.as_deref().map_err(String::as_str),
        definitions: &definitions,
    };
    attention::problems(inputs, clock::wall())
}

/// Queries a leader route on behalf of the caller, with the caller's permissions.
async fn query_leader<T: DeserializeOwned>(
    context: &AgentContext<'_>,
    call: &Call<'_>,
    endpoint: Endpoint,
) -> ApiResult<T> {
    let (method, target) = endpoint.into_parts();
    let request = ApiRequest {
        method: method.to_owned(),
        target,
        body: Vec::new(),
        request_id: call.id(),
        caller: call.to_caller(),
    };
    let operation = Operation::from_forwarded(&request);
    let reply = Box::pin(forward::resolve(&context.api.handle, FollowerRequests::Forward, &operation, request)).await;
    serde_json::from_slice(&reply.response.body).map_err(|error| {
        let parse_error =
            || ApiError::new(StatusCode::BAD_GATEWAY, format!("failed to parse the leader's response: {error}"));
        ApiError::from_response(&reply.response).unwrap_or_else(parse_error)
    })
}
