//! The removal of members: `POST /v1/cluster/leave` and `POST /v1/cluster/force-leave`.

use actix_web::http::StatusCode;
use quorate_proto::MemberId;

use super::call::{AtAgent, AtLeader, Call, handle_request};
use super::error::{Shape, json};
use super::refusal::refused_change;
use crate::agent::handle::{ApiResponse, Handle, Request, RunMode};
use crate::api::bodies::{ForceLeaveWanted, Left};
use crate::cluster::View;
use crate::cluster::tolerance::Tolerance;

/// This agent leaves.
pub(crate) async fn leave(at: &AtAgent<'_>, call: &Call<'_>) -> ApiResponse {
    let handle = &at.api.handle;
    let before = handle.cluster();
    match handle_request(handle, Request::Leave).await {
        Ok(Ok(())) => left(&before.view.observer, &before.view, handle, call),
        Ok(Err(why)) => call.error(StatusCode::CONFLICT, Shape::WithId, &why),
        Err(silence) => call.error(silence.status(), Shape::WithId, silence.text()),
    }
}

/// The leader removes a member that is down.
pub(crate) async fn force_leave(at: &AtLeader<'_>, call: &Call<'_>) -> ApiResponse {
    let member = match wanted(call.body) {
        Ok(member) => member,
        Err(text) => return call.error(StatusCode::BAD_REQUEST, Shape::WithId, &text),
    };
    let make = |reply| Request::ForceLeave { by: call.caller.clone(), member: member.clone(), reply };
    match handle_request(at.handle, make).await {
        Ok(Ok(())) => left(&member, &at.cluster.view, at.handle, call),
        Ok(Err(error)) => refused_change(at.handle, call, &error, RunMode::Later),
        Err(silence) => call.error(silence.status(), Shape::WithId, silence.text()),
    }
}

/// The member in a request to force-leave.
pub(crate) fn wanted(body: &[u8]) -> Result<MemberId, String> {
    let ForceLeaveWanted { member } = serde_json::from_slice(body)
        .map_err(|error| format!(r#"the request's body must be a JSON object such as {{"member": "a2"}}: {error}"#))?;
    MemberId::new(member.as_str())
        .map_err(|error| format!("'{}' is not a valid member id: {error}", member.escape_debug()))
}

fn left(member: &MemberId, before: &View, handle: &Handle, call: &Call<'_>) -> ApiResponse {
    let view = &handle.cluster().view;
    let [was, is] = [before, view].map(|view| Tolerance::of(view).map(Tolerance::losses_survived));
    let warning = was.zip(is).and_then(|(was, is)| match is {
        0 if was > 0 => Some(format!("the cluster survives fewer losses: none, and before {was}. Add an agent")),
        0 => Some("the cluster survives no loss of a voter. Add an agent".to_owned()),
        _ => (is < was).then(|| format!("the cluster survives fewer losses: {is}, and before {was}")),
    });
    let voters = view.voter_set.iter().map(|voter| voter.id.to_string()).collect();
    let (left, request_id) = (member.to_string(), call.request_id.to_owned());
    json(StatusCode::OK, &Left { left, voters, losses_survived: is, warning, request_id })
}
