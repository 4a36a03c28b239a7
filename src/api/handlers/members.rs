//! The removal of members: `POST /v1/cluster/leave` and `POST /v1/cluster/force-leave`.

use actix_web::http::StatusCode;
use quorate_agent::handle::{ApiResponse, Handle, Request};
use quorate_cluster::View;
use quorate_cluster::tolerance::Tolerance;
use quorate_proto::MemberId;

use super::call::{AtAgent, AtLeader, Call};
use super::error::{ApiError, ApiResult, json};
use crate::bodies::{ForceLeaveWanted, Left};

/// Removes this agent from the cluster.
pub(crate) async fn leave(at: &AtAgent<'_>, call: &Call<'_>) -> ApiResult {
    let handle = &at.api.handle;
    let before = handle.cluster();
    handle.request::<()>(Request::Leave).await.map_err(|error| ApiError::refused_with(StatusCode::CONFLICT, error))?;
    Ok(leave_response(&before.view.observer, &before.view, handle, call))
}

/// Removes a member that is down. Runs on the leader.
pub(crate) async fn force_leave(at: &AtLeader<'_>, call: &Call<'_>) -> ApiResult {
    let member = parse_request(call.body)?;
    at.handle.request::<()>(Request::ForceLeave { by: call.to_caller(), member: member.clone() }).await?;
    Ok(leave_response(&member, &at.cluster.view, at.handle, call))
}

/// Parses the member ID from a force-leave request.
pub(crate) fn parse_request(body: &[u8]) -> ApiResult<MemberId> {
    let ForceLeaveWanted { member } = serde_json::from_slice(body).map_err(|error| {
        ApiError::invalid(format!(r#"the request body must be a JSON object such as {{"member": "a2"}}: {error}"#))
    })?;
    member_id(&member)
}

pub(super) fn member_id(member: &str) -> ApiResult<MemberId> {
    MemberId::new(member)
        .map_err(|error| ApiError::invalid(format!("'{}' is not a valid member ID: {error}", member.escape_debug())))
}

fn leave_response(member: &MemberId, before: &View, handle: &Handle, call: &Call<'_>) -> ApiResponse {
    let view = &handle.cluster().view;
    let [was, is] = [before, view].map(|view| Tolerance::from_view(view).map(Tolerance::tolerated_failures));
    let warning = was.zip(is).and_then(|(was, is)| match is {
        0 if was > 0 => Some(format!("the cluster's failure tolerance dropped from {was} to 0. Add an agent")),
        0 => Some("the cluster cannot tolerate a voter failure. Add an agent".to_owned()),
        _ => (is < was).then(|| format!("the cluster's failure tolerance dropped from {was} to {is}")),
    });
    let voters = view.voter_set.iter().map(|voter| voter.id.to_string()).collect();
    let (left, request_id) = (member.to_string(), call.id());
    json(StatusCode::OK, &Left { left, voters, losses_survived: is, warning, request_id })
}
