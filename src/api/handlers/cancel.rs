//! Cancelling runs: `POST /v1/tasks/{name}/cancel`, and `?cancel=true` when a task is disabled or deleted.

use actix_web::http::StatusCode;
use serde_json::{Value, json as object};

use super::call::{Call, NoAnswer, handle_request, name_in_path};
use super::error::{Shape, json};
use super::query::flag;
use super::refusal::refused_change;
use super::time::nanos;
use crate::agent::handle::{ApiResponse, CancelledReport, ChangeError, Handle, Request, RunMode};
use crate::api::limits;
use crate::task::duration;
use crate::task::report::ActiveRun;

/// `POST /v1/tasks/{name}/cancel[?force=true]`.
pub(crate) async fn cancel(handle: &Handle, call: &Call<'_>, raw_name: &str) -> ApiResponse {
    let refuse = |text: &str| call.error(StatusCode::BAD_REQUEST, Shape::WithId, text);
    let (name, force) = match (name_in_path(call, raw_name), flag(call.query, "force")) {
        (Ok(name), Ok(force)) => (name, force),
        (Err(text), _) | (_, Err(text)) => return refuse(&text),
    };
    match ask(handle, call, &name, force).await {
        Ok(Ok(report)) => json(StatusCode::ACCEPTED, &shown(&report, call.request_id)),
        Ok(Err(error)) => refused_change(handle, call, &error, RunMode::Later),
        Err(silence) => call.error(silence.status(), Shape::WithId, silence.text()),
    }
}

async fn ask(
    handle: &Handle,
    call: &Call<'_>,
    name: &str,
    force: bool,
) -> Result<Result<CancelledReport, ChangeError>, NoAnswer> {
    let by = call.caller.clone();
    handle_request(handle, |reply| Request::Cancel { task: name.to_owned(), by, force, reply }).await
}

fn shown(report: &CancelledReport, request_id: &str) -> Value {
    let CancelledReport { run, start_time, trigger, by, ends_within, queued } = report;
    let message = match ends_within {
        None => "the run has ended: it was between two attempts",
        Some(grace) if grace.is_zero() => "the run was sent SIGKILL",
        Some(_) => "the run was sent SIGINT; processes that remain after the grace get SIGKILL",
    };
    let next = match queued {
        Some(trigger) => format!("another run is queued (trigger {trigger}) and starts when this one has ended"),
        None => "no other run is queued".to_owned(),
    };
    object!({
        "request_id": request_id,
        "run": {"id": run, "start_time": nanos(*start_time), "trigger": trigger, "cancelled_by": by},
        "ends_within": duration::show(ends_within.unwrap_or_default()),
        "queued": queued.map(|trigger| object!({"trigger": trigger})),
        "message": format!("{message}; {next}"),
    })
}

/// The current run of a task, for answers.
fn active(handle: &Handle, name: &str) -> Option<Value> {
    let tasks = handle.tasks();
    let run = tasks.tasks.iter().find(|task| task.name == name)?.run.as_ref()?;
    Some(run_body(run))
}

fn run_body(run: &ActiveRun) -> Value {
    let mut body = object!({"id": run.id, "start_time": nanos(run.start_time), "trigger": run.trigger});
    if let Some(by) = &run.cancelled_by {
        body["cancelled_by"] = by.clone().into();
    }
    body
}

/// Ends the run of a task that was just disabled or deleted, and waits for its end for a limited time. `Ok`: the
/// cancelled run, if there was one.
async fn end(handle: &Handle, call: &Call<'_>, name: &str) -> Result<Option<Value>, ApiResponse> {
    let report = match ask(handle, call, name, false).await {
        Ok(Ok(report)) => report,
        // Nothing runs, so nothing is to be cancelled.
        Ok(Err(ChangeError::Conflict(_) | ChangeError::Unknown(_))) => return Ok(None),
        // A 503 would say that nothing has changed.
        Ok(Err(ChangeError::NotLeading | ChangeError::Lost)) | Err(_) => {
            let text = format!("the change is stored, but its run may still be active: see `quorate task show {name}`");
            return Err(call.error(StatusCode::GATEWAY_TIMEOUT, Shape::WithId, &text));
        }
        Ok(Err(error)) => return Err(refused_change(handle, call, &error, RunMode::Later)),
    };
    let mut tasks = handle.snapshots.tasks.clone();
    let over = tasks.wait_for(|tasks| {
        let mut runs = tasks.tasks.iter().filter_map(|task| task.run.as_ref());
        !runs.any(|run| run.id == report.run) && !tasks.trials.contains(&report.run)
    });
    // A run that has not ended by then is reported as still active.
    drop(tokio::time::timeout(limits::RUN_END_TIMEOUT, over).await);
    Ok(Some(shown(&report, call.request_id)["run"].clone()))
}

/// Ends the run if that was requested. Adds the cancelled run and the run that is still active to `body`.
pub(crate) async fn and_end(
    handle: &Handle,
    call: &Call<'_>,
    name: &str,
    cancels: bool,
    body: &mut Value,
) -> Result<(), ApiResponse> {
    if cancels && let Some(ended) = end(handle, call, name).await? {
        body["cancelled_run"] = ended;
    }
    if let Some(run) = active(handle, name) {
        body["active_run"] = run;
    }
    Ok(())
}
