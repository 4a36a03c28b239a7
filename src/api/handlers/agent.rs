//! Agent-local endpoints: metrics, the OpenAPI document and reload.

use std::collections::BTreeMap;

use actix_web::http::{StatusCode, header};
use quorate_agent::handle::{ApiResponse, Message};
use quorate_cluster::collections::Collect as _;
use quorate_core::registry::DefinitionDiff;
use quorate_core::task::TaskName;
use quorate_report::audit::AuditTrail;
use quorate_report::metrics::{CLASSIC_CONTENT_TYPE, CONTENT_TYPE};

use super::call::{AgentContext, Call};
use super::error::{ApiError, ApiResult, JSON, json};
use super::schema;
use crate::bodies::{OpenEnum, Reloaded};

/// Serves the metrics, in OpenMetrics format if the client accepts it.
pub(crate) fn metrics(context: &AgentContext<'_>, _: &Call<'_>) -> ApiResponse {
    let mut accept_headers = context.headers.get_all(header::ACCEPT).filter_map(|value| value.to_str().ok());
    let metrics = &context.api.handle.metrics;
    let (content_type, text) = if accept_headers.any(|value| value.contains("application/openmetrics-text")) {
        (CONTENT_TYPE, metrics.text())
    } else {
        (CLASSIC_CONTENT_TYPE, metrics.classic_text())
    };
    ApiResponse { status: 200, content_type: content_type.to_owned(), body: text.into_bytes() }
}

pub(crate) fn openapi(_: &AgentContext<'_>, _: &Call<'_>) -> ApiResponse {
    ApiResponse { status: 200, content_type: JSON.to_owned(), body: schema::DOCUMENT.as_bytes().to_vec() }
}

/// Reloads this agent's configuration files.
pub(crate) async fn reload(context: &AgentContext<'_>, call: &Call<'_>) -> ApiResult {
    context.api.audit.iter().for_each(AuditTrail::reopen);
    let report = context.api.handle.send(Message::Reload).await;
    let report = report.map_err(|error| ApiError::from_rejection(StatusCode::BAD_REQUEST, error))?;
    let needs_provider = report.reload_diff.needs_provider.into_iter();
    let body = Reloaded {
        agent: context.api.handle.cluster().view.observer.to_string(),
        leading: report.is_leader,
        added: to_strings(&report.reload_diff.added),
        changed: to_strings(&report.reload_diff.changed),
        removed: to_strings(&report.reload_diff.removed),
        unapplied: to_strings(&report.reload_diff.unapplied),
        still_deleted: to_strings(&report.reload_diff.still_deleted),
        revisions: report.reload_diff.revisions.iter().map(|(task, number)| (task.to_string(), *number)).collect_map(),
        waiting: report
            .reload_diff
            .waiting
            .iter()
            .map(|(task, agents)| (task.to_string(), agents.clone()))
            .collect_map(),
        differs: with_string_keys(&report.definition_diffs),
        needs_restart: report.needs_restart,
        needs_version: report.needs_version.into_iter().map(|(task, reason)| (task.to_string(), reason)).collect_map(),
        needs_provider: needs_provider.map(|(task, blocks)| (task.to_string(), Vec::from_iter(blocks))).collect_map(),
        request_id: call.id(),
    };
    Ok(json(StatusCode::OK, &body))
}

/// Converts task names to strings for a response body.
pub(super) fn to_strings(tasks: &[TaskName]) -> Vec<String> {
    tasks.iter().map(ToString::to_string).collect()
}

/// Converts task differences to string keys for a response body.
pub(super) fn with_string_keys(
    diffs: &BTreeMap<TaskName, DefinitionDiff>,
) -> BTreeMap<String, OpenEnum<DefinitionDiff>> {
    diffs.iter().map(|(task, diff)| (task.to_string(), (*diff).into())).collect_map()
}
