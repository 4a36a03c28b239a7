//! The outputs of a task, and its place in a chain.

use actix_web::http::StatusCode;
use serde_json::Value;

use super::call::{AtLeader, Call};
use super::error::{ApiResult, json};
use crate::agent::handle::Request;
use crate::api::bodies::{OutputBody, OutputsBody};
use crate::rollout::Outputs;

/// `GET /v1/tasks/{name}/outputs`.
pub(crate) async fn outputs(at: &AtLeader<'_>, call: &Call<'_>) -> ApiResult {
    let task = call.task()?;
    let Outputs { values, sensitive } = at.handle.ask(Request::ShowOutputs { task: task.clone() }).await?;
    let shown = |(name, value)| {
        let sensitive = sensitive.contains(&name);
        (name, OutputBody { value: if sensitive { Value::Null } else { value }, sensitive })
    };
    let outputs = values.into_iter().map(shown).collect();
    Ok(json(StatusCode::OK, &OutputsBody { request_id: call.id(), task: task.to_string(), outputs }))
}
