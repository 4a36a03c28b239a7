//! `POST /v1/tasks/{name}/accept-hidden`.

use actix_web::http::StatusCode;

use super::call::{AtLeader, Call, handle_request};
use super::error::{Shape, json};
use super::refusal::refused_change;
use crate::agent::handle::{ApiResponse, Request, RunMode};
use crate::api::bodies::RequestId;

/// Lets a task go on without the data that the leader's token may not read.
pub(crate) async fn accept(at: &AtLeader<'_>, call: &Call<'_>) -> ApiResponse {
    let task = match call.task_name() {
        Ok(name) => name,
        Err(text) => return call.error(StatusCode::BAD_REQUEST, Shape::WithId, &text),
    };
    let by = call.caller.clone();
    match handle_request(at.handle, |reply| Request::AcceptHidden { by, task: task.into(), reply }).await {
        Ok(Ok(())) => json(StatusCode::ACCEPTED, &RequestId { request_id: call.request_id.to_owned() }),
        Ok(Err(error)) => refused_change(at.handle, call, &error, RunMode::Later),
        Err(silence) => call.error(silence.status(), Shape::WithId, silence.text()),
    }
}
