//! Refusals that several kinds of requests have in common.

use actix_web::http::StatusCode;

use super::call::Call;
use super::error::Shape;
use crate::agent::handle::{ApiResponse, ChangeError, ClusterSnapshot, Handle, RunMode};

/// The answer if this agent is asked as the leader but does not lead.
pub(crate) fn no_leader(call: &Call<'_>, cluster: &ClusterSnapshot) -> ApiResponse {
    let view = &cluster.view;
    let why = match (&view.leader, view.reason.as_str()) {
        (Some(leader), _) if *leader == view.observer => format!("{leader} is beginning or ending its leadership"),
        (Some(leader), _) => format!("{} is not the leader any more, ask {leader}", view.observer),
        (None, "") => "an election is under way".to_owned(),
        (None, reason) => reason.to_owned(),
    };
    let text = format!("no agent leads at the moment: {why}");
    call.error(StatusCode::SERVICE_UNAVAILABLE, Shape::of(call.path), &text)
}

/// A refused change as an answer.
pub(crate) fn refused_change(handle: &Handle, call: &Call<'_>, error: &ChangeError, run: RunMode) -> ApiResponse {
    let status = match error {
        ChangeError::NotLeading => return no_leader(call, &handle.cluster()),
        ChangeError::Exists(_) | ChangeError::Invalid(_) => StatusCode::BAD_REQUEST,
        ChangeError::Unknown(_) => StatusCode::NOT_FOUND,
        ChangeError::Conflict(_) | ChangeError::Cancelled(_) => StatusCode::CONFLICT,
        // CTS answers 400 if an inspection fails.
        ChangeError::Failed(_) if run == RunMode::Inspect => StatusCode::BAD_REQUEST,
        ChangeError::Failed(_) => StatusCode::INTERNAL_SERVER_ERROR,
        ChangeError::Lost => StatusCode::GATEWAY_TIMEOUT,
    };
    call.error(status, Shape::WithId, &error.to_string())
}
