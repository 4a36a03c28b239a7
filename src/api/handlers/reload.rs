//! `POST /v1/cluster/reload`, and the reports of agents whose files differ from the leader's.

use std::collections::BTreeMap;

use actix_web::http::StatusCode;
use quorate_proto::MemberId;

use super::call::{Call, handle_request};
use super::error::{Shape, error, json};
use super::query::form_pairs;
use crate::agent::handle::{ApiResponse, Handle, Request};
use crate::api::ApiContext;
use crate::api::bodies::Reloaded;
use crate::roster::Differs;

/// This agent reloads its own files.
pub(crate) async fn reload(context: &ApiContext, request_id: &str) -> ApiResponse {
    let report = match handle_request(&context.handle, Request::Reload).await {
        Ok(Ok(report)) => report,
        Ok(Err(why)) => return error(StatusCode::BAD_REQUEST, Shape::WithId, &why, request_id),
        Err(silence) => return error(silence.status(), Shape::WithId, silence.text(), request_id),
    };
    let body = Reloaded {
        agent: context.handle.cluster().view.observer.to_string(),
        leading: report.leading,
        added: report.difference.added,
        changed: report.difference.changed,
        removed: report.difference.removed,
        still_deleted: report.difference.still_deleted,
        differs: report.differs,
        needs_restart: report.needs_restart,
        request_id: request_id.to_owned(),
    };
    json(StatusCode::OK, &body)
}

/// Another agent reports over the control connection how its files differ. Clients cannot use this path.
pub(crate) async fn note_differences(handle: &Handle, call: &Call<'_>) -> ApiResponse {
    let agent = form_pairs(call.query).into_iter().find_map(|(key, value)| (key == "agent").then_some(value));
    let agent = agent.and_then(|agent| MemberId::new(agent).ok());
    let differs = serde_json::from_slice::<BTreeMap<String, Differs>>(call.body).ok();
    let (Some(agent), Some(differs)) = (agent, differs) else {
        return call.error(StatusCode::BAD_REQUEST, Shape::WithId, "an agent and how its files differ is expected");
    };
    let sent = handle.requests.send(Request::Differences { agent, differs }).await;
    let status = if sent.is_ok() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    json(status, &serde_json::json!({}))
}
