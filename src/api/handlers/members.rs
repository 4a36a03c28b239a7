//! The removal of members: `POST /v1/cluster/leave` and `POST /v1/cluster/force-leave`.

use actix_web::http::StatusCode;
use quorate_agent::handle::{ApiResponse, ClusterSnapshot, Handle, Request};
use quorate_proto::MemberId;

use super::call::{AgentContext, Call, LeaderContext};
use super::error::{ApiError, ApiResult, json};
use crate::bodies::{ForceLeaveWanted, Left};

/// Removes this agent from the cluster.
pub(crate) async fn leave(context: &AgentContext<'_>, call: &Call<'_>) -> ApiResult {
    let handle = &context.api.handle;
    let old_snapshot = handle.cluster();
    handle
        .request::<()>(Request::Leave)
        .await
        .map_err(|error| ApiError::from_rejection(StatusCode::CONFLICT, error))?;
    Ok(leave_response(&old_snapshot.view.observer, &old_snapshot, handle, call))
}

/// Removes a member that is down. Runs on the leader.
pub(crate) async fn force_leave(context: &LeaderContext<'_>, call: &Call<'_>) -> ApiResult {
    let member = parse_request(call.body)?;
    context.handle.request::<()>(Request::ForceLeave { caller: call.to_caller(), member: member.clone() }).await?;
    Ok(leave_response(&member, context.cluster, context.handle, call))
}

/// Parses the member ID from a request to remove a member, or to transfer leadership to it.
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

fn leave_response(member: &MemberId, before: &ClusterSnapshot, handle: &Handle, call: &Call<'_>) -> ApiResponse {
    let after = handle.cluster();
    let [old_tolerance, new_tolerance] =
        [before, &after].map(|cluster| cluster.view.has_voters().then_some(cluster.health.tolerance_with_leader));
    let warning = old_tolerance.zip(new_tolerance).and_then(|(old_tolerance, new_tolerance)| match new_tolerance {
        0 if old_tolerance > 0 => {
            Some(format!("the cluster's failure tolerance dropped from {old_tolerance} to 0. Add an agent"))
        }
        0 => Some("the cluster cannot tolerate a voter failure. Add an agent".to_owned()),
        _ => (new_tolerance < old_tolerance)
            .then(|| format!("the cluster's failure tolerance dropped from {old_tolerance} to {new_tolerance}")),
    });
    let voters = after.view.voter_set.iter().map(|voter| voter.id.to_string()).collect();
    let (removed_member, request_id) = (member.to_string(), call.id());
    json(StatusCode::OK, &Left { left: removed_member, voters, losses_survived: new_tolerance, warning, request_id })
}
