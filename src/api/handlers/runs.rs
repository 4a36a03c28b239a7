//! Runs and their logs: `/v1/runs/{run}`, and single chunks of `/v1/runs/{run}/log`; `server::follow` combines the
//! chunks into streams.

use std::collections::{BTreeMap, VecDeque};

use actix_web::http::StatusCode;
use jiff::Timestamp;
use quorate_core::access::{Role, ScopedRoles};
use quorate_core::task::report::{ActiveRun, RunEvent, RunResult};
use quorate_core::task::{ChangedItem, InputChange, InputChanges, RunId, TaskName, Trigger};
use quorate_peer::at_rest::UnreadableValue;
use quorate_report::error_summary;
use quorate_run::logs::{LogError, LogState};

use super::access;
use super::call::{Call, LeaderContext};
use super::error::{ApiError, ApiResult, json};
use super::time::{rfc3339, rfc3339_nanos};
use crate::bodies::{
    CauseBody, ChangedInputsBody, InputChanged, LogBody, LogPiece, REDACTED_OUTPUT, RepeatOutput, RunBody, RunState,
    RunText,
};

/// Approximate maximum of log bytes in one response.
const LOG_BYTES_MAX: usize = 256 * 1024;

/// Reads the events of one task or of all tasks, latest first. Omits the tasks that the caller may not see.
pub(super) async fn finished_runs(
    context: &LeaderContext<'_>,
    task: Option<&str>,
) -> Result<BTreeMap<TaskName, VecDeque<RunEvent>>, UnreadableValue> {
    let Some(reader) = &context.handle.logs else { return Ok(BTreeMap::new()) };
    let mut events = reader.finished_runs(task).await?;
    events.retain(|task, _| context.tasks.tasks.contains(task));
    Ok(events)
}

/// Returns a task's latest repeat that printed anything, if its log can be read.
pub(super) async fn repeat_output(context: &LeaderContext<'_>, task: &str) -> Option<RepeatOutput> {
    let log = context.handle.logs.as_ref()?.repeat_log(task).await.ok()??;
    Some(RepeatOutput { run: log.run.to_string(), end_time: rfc3339(log.finished_at) })
}

impl From<UnreadableValue> for ApiError {
    fn from(error: UnreadableValue) -> Self {
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, error)
    }
}

/// The task and the data of an active run, if the caller may see it.
fn active_run<'a>(context: &'a LeaderContext<'_>, id: RunId) -> Option<(&'a str, &'a ActiveRun)> {
    let mut runs = context.tasks.tasks.iter().filter_map(|task| Some((task.name.as_str(), task.run.as_ref()?)));
    runs.find(|(_, run)| run.id == id)
}

async fn find(context: &LeaderContext<'_>, id: RunId) -> Result<Option<RunBody>, UnreadableValue> {
    let active = active_run(context, id);
    let stored_run = match &context.handle.logs {
        Some(reader) => reader.find(id, active.map(|(task, _)| task)).await?,
        None => None,
    };
    let log = stored_run.as_ref().and_then(|run| run.log.as_ref()).map(log_body);
    if let Some((task, run)) = active {
        return Ok(Some(RunBody { log, ..active_run_body(task, run, context) }));
    }
    let is_visible = |task: &str| context.tasks.tasks.contains(task);
    let Some(stored_run) = stored_run.filter(|run| is_visible(&run.task)) else { return Ok(None) };
    if let Some(event) = &stored_run.event {
        return Ok(Some(RunBody { log, ..finished_run_body(&stored_run.task, event, context.roles) }));
    }
    // The run is a drift check or a repeat, or its result is being stored.
    let mut body = RunBody { state: RunState::Ended.into(), log, ..RunBody::new(&id.to_string(), &stored_run.task) };
    if let Some(repeat) = repeat_output(context, &stored_run.task).await.filter(|repeat| repeat.run == body.id) {
        body.outcome = Some(RunResult::Success.into());
        body.trigger = Some(Trigger::Drift.as_str().to_owned());
        body.end_time = Some(repeat.end_time);
    }
    Ok(Some(body))
}

impl From<LogError> for ApiError {
    fn from(error: LogError) -> Self {
        match error {
            LogError::RunNotFound(_) | LogError::NotStored(_) => Self::not_found(error),
            LogError::Unreadable(_) => Self::new(StatusCode::INTERNAL_SERVER_ERROR, error),
        }
    }
}

fn parse_run_id(call: &Call<'_>) -> ApiResult<RunId> {
    let id = call.path_param;
    id.parse::<RunId>().map_err(|_| {
        let text = format!("{id:?} is not a valid run ID: expected a UUID from `/v1/runs` or an event");
        ApiError::invalid(text)
    })
}

pub(crate) async fn show(context: &LeaderContext<'_>, call: &Call<'_>) -> ApiResult {
    let id = parse_run_id(call)?;
    let run = find(context, id).await?.ok_or(LogError::RunNotFound(id))?;
    let stale_since = context.stale_since.map(rfc3339);
    Ok(json(StatusCode::OK, &RunText { run, stale_since, request_id: call.id() }))
}

pub(crate) async fn log(context: &LeaderContext<'_>, call: &Call<'_>) -> ApiResult {
    let id = parse_run_id(call)?;
    let offset = call.query_param("offset");
    let Ok(offset) = offset.as_deref().unwrap_or("0").parse::<u64>() else {
        let text = "offset must be a number of bytes: the `next` value of the previous chunk";
        return Err(ApiError::invalid(text));
    };
    let matching_run = find(context, id).await?;
    let (Some(reader), Some(run)) = (&context.handle.logs, matching_run) else {
        return Err(LogError::RunNotFound(id).into());
    };
    if !context.roles.allows_task(Role::Operate, &run.task) {
        let text = format!(
            "this request requires the operate role for task {}; {} has {}",
            run.task, call.caller.identity, context.roles
        );
        return Err(ApiError::new(StatusCode::FORBIDDEN, text));
    }
    let (chunk, is_complete) = reader.read(&run.task, id, offset, LOG_BYTES_MAX).await?;
    let body = LogPiece {
        run: id.to_string(),
        task: run.task,
        offset: chunk.offset,
        left_out: chunk.truncated_bytes,
        text: chunk.text,
        next: chunk.next_offset,
        bytes: chunk.total_bytes,
        over: is_complete,
        request_id: call.id(),
    };
    Ok(json(StatusCode::OK, &body))
}

pub(super) fn log_body(log: &LogState) -> LogBody {
    LogBody { bytes: log.bytes, left_out: log.truncated_bytes, open: log.open }
}

pub(crate) fn active_run_body(task: &str, run: &ActiveRun, context: &LeaderContext<'_>) -> RunBody {
    let cluster = context.cluster;
    RunBody {
        state: RunState::Running.into(),
        start_time: Some(rfc3339_nanos(run.start_time)),
        epoch: Some(cluster.view.epoch.0),
        trigger: Some(run.trigger.as_str().to_owned()),
        error: run.cancelled_by.clone(),
        revision_number: run.revision_number,
        // Without delegation, the leader executes the runs.
        agent: run.agent.as_ref().or(cluster.is_leader.then_some(&cluster.view.observer)).map(ToString::to_string),
        ..base_run_body(run.id, task, &run.tickets, run.input_changes.as_deref(), context.roles)
    }
}

/// Builds a run body with the requests and changes that caused it. Addresses are inputs, which need the operate role.
fn base_run_body(
    id: RunId,
    task: &str,
    tickets: &[u64],
    changes: Option<&InputChanges>,
    roles: &ScopedRoles,
) -> RunBody {
    let visible_cause = |cause: &ChangedItem| {
        let body = cause_body(cause);
        if roles.allows_task(Role::Operate, task) { body } else { CauseBody { address: None, ..body } }
    };
    RunBody {
        requests: tickets.iter().map(u64::to_string).collect(),
        causes: changes.iter().flat_map(|it| &it.causes).map(visible_cause).collect(),
        more_causes: changes.map_or(0, |it| it.omitted_causes),
        changed: changes.map(changed_inputs_body),
        ..RunBody::new(&id.to_string(), task)
    }
}

/// Converts a changed item to its body. The address is only for callers with the operate role.
pub(super) fn cause_body(cause: &ChangedItem) -> CauseBody {
    CauseBody {
        change: cause.change.into(),
        kind: cause.kind.as_str().to_owned(),
        name: cause.name.clone(),
        address: cause.address.clone(),
    }
}

fn changed_inputs_body(changes: &InputChanges) -> ChangedInputsBody {
    let to_body = |change: &InputChange| InputChanged {
        kind: change.kind.into(),
        name: change.name.clone(),
        added: change.added,
        removed: change.removed,
        changed: change.changed,
    };
    ChangedInputsBody { inputs: changes.names.iter().map(to_body).collect(), more: changes.omitted_names }
}

/// Converts a run event to its body. Run output is redacted unless the caller may operate the task.
pub(crate) fn finished_run_body(task: &str, event: &RunEvent, roles: &ScopedRoles) -> RunBody {
    let elapsed_ms = |from: Timestamp, to: Timestamp| u64::try_from((to - from).as_millis()).ok();
    let may_read = roles.allows_task(Role::Operate, task);
    let error = event.error.as_ref().map(|error| if may_read { error.clone() } else { REDACTED_OUTPUT.to_owned() });
    let resources =
        event.resources.as_ref().map(|it| if may_read { it.clone() } else { access::without_addresses(it) });
    RunBody {
        state: RunState::Ended.into(),
        changes: resources.as_deref().map(Into::into),
        outcome: Some(event.result.into()),
        start_time: Some(rfc3339_nanos(event.start_time)),
        end_time: Some(rfc3339_nanos(event.end_time)),
        behind_since: event.out_of_sync_since.map(|since| rfc3339_nanos(since.time())),
        took_ms: elapsed_ms(event.start_time, event.end_time),
        error_summary: error.as_deref().map(error_summary::summarize),
        error,
        service_failure: event.service_failure.clone(),
        epoch: Some(event.epoch),
        trigger: Some(event.trigger.clone()),
        asked_by: event.requested_by.clone(),
        agent: event.agent.as_ref().map(ToString::to_string),
        exit_code: event.exit_code,
        revision: event.revision.map(String::from),
        revision_number: event.revision_number,
        skipped: event.is_skipped,
        ..base_run_body(event.id, task, &event.tickets, event.input_changes.as_deref(), roles)
    }
}
