//! Agent-local endpoints: metrics, the OpenAPI document and reload.

use std::collections::BTreeMap;

use actix_web::http::{StatusCode, header};
use quorate_agent::handle::{ApiResponse, Message};
use quorate_cluster::collections::Collect as _;
use quorate_core::roster::DefinitionDiff;
use quorate_core::task::TaskName;
use quorate_report::audit::Trail;
use quorate_report::metrics::{CLASSIC_CONTENT_TYPE, CONTENT_TYPE};

use super::call::{AtAgent, Call};
use super::error::{ApiError, ApiResult, JSON, json};
use super::schema;
use crate::bodies::Reloaded;

/// Serves the metrics, in OpenMetrics format if the client accepts it.
pub(crate) fn metrics(at: &AtAgent<'_>, _: &Call<'_>) -> ApiResponse {
    let mut accepted = at.headers.get_all(header::ACCEPT).filter_map(|value| value.to_str().ok());
    let metrics = &at.api.handle.metrics;
    let (content_type, text) = if accepted.any(|value| value.contains("application/openmetrics-text")) {
        (CONTENT_TYPE, metrics.text())
    } else {
        (CLASSIC_CONTENT_TYPE, metrics.classic_text())
    };
    ApiResponse { status: 200, content_type: content_type.to_owned(), body: text.into_bytes() }
}

pub(crate) fn openapi(_: &AtAgent<'_>, _: &Call<'_>) -> ApiResponse {
    ApiResponse { status: 200, content_type: JSON.to_owned(), body: schema::DOCUMENT.as_bytes().to_vec() }
}

/// Reloads this agent's configuration files.
pub(crate) async fn reload(at: &AtAgent<'_>, call: &Call<'_>) -> ApiResult {
    at.api.audit.iter().for_each(Trail::reopen);
    let report = at.api.handle.send(Message::Reload).await;
    let report = report.map_err(|error| ApiError::refused_with(StatusCode::BAD_REQUEST, error))?;
    let body = Reloaded {
        agent: at.api.handle.cluster().view.observer.to_string(),
        leading: report.leading,
        added: to_strings(&report.difference.added),
        changed: to_strings(&report.difference.changed),
        removed: to_strings(&report.difference.removed),
        still_deleted: to_strings(&report.difference.still_deleted),
        revisions: report.difference.revisions.iter().map(|(task, number)| (task.to_string(), *number)).collect_map(),
        waiting: report
            .difference
            .waiting
            .iter()
            .map(|(task, agents)| (task.to_string(), agents.clone()))
            .collect_map(),
        differs: with_string_keys(&report.differs),
        needs_restart: report.needs_restart,
        request_id: call.id(),
    };
    Ok(json(StatusCode::OK, &body))
}

/// Converts task names to strings for a response body.
pub(super) fn to_strings(tasks: &[TaskName]) -> Vec<String> {
    tasks.iter().map(ToString::to_string).collect()
}

/// Converts task differences to string keys for a response body.
pub(super) fn with_string_keys(differs: &BTreeMap<TaskName, DefinitionDiff>) -> BTreeMap<String, DefinitionDiff> {
    differs.iter().map(|(task, how)| (task.to_string(), *how)).collect_map()
}
