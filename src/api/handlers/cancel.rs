//! Canceling runs: `POST /v1/tasks/{name}/cancel`, and `?cancel=true` when a task is disabled or deleted.

use actix_web::http::StatusCode;
use quorate_agent::handle::{AgentRequestError, CancellationReport, ChangeError, Handle, Request};
use quorate_core::definition::duration;

use super::call::{Call, LeaderContext};
use super::error::{ApiError, ApiResult, json};
use super::time::rfc3339_nanos;
use crate::bodies::{AffectedRuns, Cancelled, CurrentRun, Queued};
use crate::limits;

/// `POST /v1/tasks/{name}/cancel[?force=true][&run_id=ID]`.
pub(crate) async fn cancel(context: &LeaderContext<'_>, call: &Call<'_>) -> ApiResult {
    let parse =
        |id: String| id.parse().map_err(|_| ApiError::invalid(format!("run_id must be a run's whole ID, not {id:?}")));
    let run = call.query_param("run_id").map(parse).transpose()?;
    let request = Request::Cancel { caller: call.to_caller(), task: call.task()?, run, force: call.flag("force")? };
    let report = context.handle.request(request).await?;
    Ok(json(StatusCode::ACCEPTED, &cancelled_body(&report, call.request_id)))
}

fn cancelled_body(report: &CancellationReport, request_id: &str) -> Cancelled {
    let CancellationReport { run, start_time, trigger, cancelled_by, grace_period, queued_trigger } = report;
    let message = match grace_period {
        None => "the run has stopped: it was between two attempts",
        Some(grace) if grace.is_zero() => "the run was sent SIGKILL",
        Some(_) => "the run was sent SIGINT; processes that remain after the grace period get SIGKILL",
    };
    let queue_note = match queued_trigger {
        Some(trigger) => format!("another run is queued (trigger {trigger}) and starts when this one finishes"),
        None => "no other run is queued".to_owned(),
    };
    Cancelled {
        request_id: request_id.to_owned(),
        run: CurrentRun {
            id: run.to_string(),
            start_time: rfc3339_nanos(*start_time),
            trigger: trigger.clone(),
            cancelled_by: Some(cancelled_by.clone()),
        },
        ends_within: duration::show(grace_period.unwrap_or_default()),
        queued: queued_trigger.map(|trigger| Queued { trigger: trigger.to_owned() }),
        message: format!("{message}; {queue_note}"),
    }
}

/// The current run of a task, for responses.
fn current_run(handle: &Handle, name: &str) -> Option<CurrentRun> {
    let tasks = handle.tasks();
    let run = tasks.tasks.get(name)?.run.as_ref()?;
    Some(CurrentRun {
        id: run.id.to_string(),
        start_time: rfc3339_nanos(run.start_time),
        trigger: run.trigger.as_str().to_owned(),
        cancelled_by: run.cancelled_by.clone(),
    })
}

/// Cancels the run of a task that was just disabled or deleted, and waits for it to exit, with a timeout. Returns the
/// canceled run, if any.
async fn cancel_and_wait(handle: &Handle, call: &Call<'_>, name: &str) -> ApiResult<Option<CurrentRun>> {
    let request = Request::Cancel { caller: call.to_caller(), task: name.into(), run: None, force: false };
    let report: CancellationReport = match handle.request(request).await {
        // There is no run to cancel.
        Err(AgentRequestError::Rejected(ChangeError::Conflict(_) | ChangeError::Unknown(_))) => return Ok(None),
        // A 503 would imply that nothing changed.
        Err(
            AgentRequestError::Rejected(ChangeError::NotLeader | ChangeError::LeadershipLost)
            | AgentRequestError::Stopping
            | AgentRequestError::NoResponse,
        ) => {
            let text = format!("the change is stored, but its run may still be active: see `quorate task show {name}`");
            return Err(ApiError::new(StatusCode::GATEWAY_TIMEOUT, text));
        }
        response => response?,
    };
    let mut tasks = handle.snapshots.tasks.clone();
    let run_exited = tasks.wait_for(|tasks| {
        let mut runs = tasks.tasks.iter().filter_map(|task| task.run.as_ref());
        !runs.any(|run| run.id == report.run) && !tasks.unlisted_runs.contains(&report.run)
    });
    // A run that has not ended by then is reported as still active.
    drop(tokio::time::timeout(limits::RUN_END_TIMEOUT, run_exited).await);
    Ok(Some(cancelled_body(&report, call.request_id).run))
}

/// Cancels the run if requested. Returns the canceled run and any run that is still active.
pub(crate) async fn cancel_if_requested(
    handle: &Handle,
    call: &Call<'_>,
    name: &str,
    should_cancel: bool,
) -> ApiResult<AffectedRuns> {
    let cancelled_run = if should_cancel { cancel_and_wait(handle, call, name).await? } else { None };
    Ok(AffectedRuns { cancelled_run, active_run: current_run(handle, name) })
}
