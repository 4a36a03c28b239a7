//! Internal calls between agents.

use std::collections::BTreeMap;

use actix_web::http::StatusCode;
use quorate_agent::handle::{ApiResponse, Handle, Message};
use quorate_core::registry::DefinitionDiff;
use quorate_core::task::TaskName;
use quorate_proto::MemberId;
use quorate_run::state::service::FORWARD_QUERY;

use super::call::Call;
use super::error::{ApiError, ApiResult, json};
use super::refusal::no_leader;

/// Handles a Terraform state request from a run on another agent.
pub(crate) async fn state(handle: &Handle, call: &Call<'_>) -> ApiResult {
    match &handle.state {
        Some(service) => Ok(service.handle_peer_request(call.body, call.query == FORWARD_QUERY).await),
        None => Err(ApiError::not_found("this agent stores no Terraform state")),
    }
}

pub(crate) fn keyring(handle: &Handle, _: &Call<'_>) -> ApiResult {
    match &handle.keyring {
        Some(service) => Ok(service.respond_to_peer()),
        None => Err(ApiError::not_found("this agent has no keyring: cluster traffic is not encrypted")),
    }
}

pub(crate) fn health(handle: &Handle, _: &Call<'_>) -> ApiResult {
    match &handle.member_health {
        Some(service) => Ok(service.respond_to_peer()),
        None => Err(ApiError::not_found("this agent does not report its health")),
    }
}

/// Another agent reports which tokens its clients have used.
pub(crate) fn tokens_used(handle: &Handle, call: &Call<'_>) -> ApiResponse {
    handle.authorizer.record_usage(call.body);
    json(StatusCode::OK, &serde_json::json!({}))
}

/// Handles another agent's report of how its configuration differs from the leader's.
pub(crate) async fn differences(handle: &Handle, call: &Call<'_>) -> ApiResult {
    let cluster = handle.cluster();
    if cluster.high_availability && !handle.tasks().is_leader {
        return Err(no_leader(&cluster));
    }
    let agent = call.query_param("agent").and_then(|agent| MemberId::new(agent).ok());
    let diffs = serde_json::from_slice::<BTreeMap<TaskName, DefinitionDiff>>(call.body).ok();
    let (Some(agent), Some(diffs)) = (agent, diffs) else {
        return Err(ApiError::invalid("expected an agent ID and its configuration differences"));
    };
    let send_result = handle.requests.send(Message::ConfigDifferences(agent, diffs)).await;
    let status = if send_result.is_ok() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    Ok(json(status, &serde_json::json!({})))
}
