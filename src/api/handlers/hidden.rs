//! `POST /v1/tasks/{name}/accept-hidden`.

use actix_web::http::StatusCode;
use quorate_agent::handle::Request;

use super::call::{Call, LeaderContext};
use super::error::{ApiResult, json};
use crate::bodies::RequestId;

/// Lets a task continue without the data that the leader's token cannot read.
pub(crate) async fn accept(context: &LeaderContext<'_>, call: &Call<'_>) -> ApiResult {
    context.handle.request::<()>(Request::AcceptHidden { caller: call.to_caller(), task: call.task()? }).await?;
    Ok(json(StatusCode::ACCEPTED, &RequestId { request_id: call.id() }))
}
