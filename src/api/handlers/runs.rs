//! Runs and their logs: `/v1/runs`, `/v1/runs/{run}`, and single chunks of `/v1/runs/{run}/log`; `server::follow`
//! combines the chunks into streams.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use actix_web::http::StatusCode;
use chrono::{DateTime, Local};
use quorate_cluster::collections::{Collect as _, Sort as _};
use quorate_core::access::{Role, ScopedRoles};
use quorate_core::resource_changes::{ChangeSummary, ResourceChanges};
use quorate_core::task::report::{ActiveRun, RunEvent, RunResult};
use quorate_core::task::{ChangedItem, InputChange, InputChanges, RunId, TaskName};
use quorate_peer::at_rest::UnreadableValue;
use quorate_report::error_summary;
use quorate_run::logs::{LogError, LogReader, LogState};

use super::access;
use super::call::{Call, LeaderContext};
use super::error::{ApiError, ApiResult, json};
use super::query::{form_pairs, parse_number};
use super::time::{rfc3339, rfc3339_nanos};
use crate::bodies::{
    CauseBody, ChangedInputsBody, InputChanged, LogBody, LogPiece, REDACTED_OUTPUT, RunBody, RunState, RunText, Runs,
};

/// Maximum and default number of runs in a response.
const LIMIT_MAX: usize = 1000;
const LIMIT_DEFAULT: usize = 100;
/// Approximate maximum of log bytes in one response.
const LOG_BYTES_MAX: usize = 256 * 1024;

/// The values of the parameter `outcome`.
const OUTCOMES: [&str; 7] = ["running", "success", "failure", "cancelled", "timed-out", "planned", "interrupted"];

/// Selects runs before the limit applies. An empty list selects all.
#[derive(Debug, Default)]
struct Filter {
    outcomes: Vec<String>,
    triggers: Vec<String>,
    with_changes: bool,
}

impl Filter {
    fn matches(&self, outcome: &str, trigger: &str, resources: Option<&ResourceChanges>) -> bool {
        let allows = |list: &[String], value: &str| list.is_empty() || list.iter().any(|it| it == value);
        let has_changes = resources.is_some_and(|it| it.summary != ChangeSummary::default());
        allows(&self.outcomes, outcome) && allows(&self.triggers, trigger) && (has_changes || !self.with_changes)
    }
}

pub(crate) async fn list(context: &LeaderContext<'_>, call: &Call<'_>) -> ApiResult {
    let (mut task_filter, mut limit, mut filter) = (None, LIMIT_DEFAULT, Filter::default());
    for (key, value) in form_pairs(call.query) {
        match key.as_str() {
            "task" => task_filter = Some(value),
            "trigger" => filter.triggers.push(value),
            "outcome" if OUTCOMES.contains(&value.as_str()) => filter.outcomes.push(value),
            "outcome" => {
                let text = format!("outcome must be one of {}, not {value:?}", OUTCOMES.join(", "));
                return Err(ApiError::invalid(text));
            }
            "changes" => {
                let Ok(flag) = value.parse() else {
                    let text = format!("changes must be true or false, not {value:?}");
                    return Err(ApiError::invalid(text));
                };
                filter.with_changes = flag;
            }
            "limit" => limit = LIMIT_MAX.min(parse_number("limit", &value)?),
            _ => {}
        }
    }
    let request = call.query_param("request").map(|text| text.parse::<u64>().ok().filter(|_| task_filter.is_some()));
    let invalid_request = || {
        ApiError::invalid(
            "the request parameter requires the task parameter, and must be the handle returned when the run was \
             requested",
        )
    };
    let request = request.map(|handle| handle.ok_or_else(invalid_request)).transpose()?;
    let is_visible = |task: &str| context.tasks.tasks.contains(task);
    let mut runs: Vec<RunBody> = Vec::new();
    for report in
        context.tasks.tasks.iter().filter(|report| task_filter.as_ref().is_none_or(|task| report.name == *task))
    {
        let run = report.run.as_ref().filter(|run| filter.matches("running", run.trigger.as_str(), None));
        runs.extend(run.map(|run| active_run_body(&report.name, run, context)));
    }
    let reader = context.handle.logs.as_deref();
    let finished_runs: BTreeMap<TaskName, VecDeque<RunEvent>> = match reader {
        Some(reader) => reader.finished_runs(task_filter.as_deref()).await?,
        None => BTreeMap::new(),
    };
    let mut finished_runs: Vec<(&str, &RunEvent)> = finished_runs
        .iter()
        .filter(|(task, _)| is_visible(task))
        .flat_map(|(task, events)| events.iter().map(|it| (&**task, it)))
        .collect();
    // The end of a run is stored shortly before the snapshot shows it.
    let active_ids: BTreeSet<RunId> =
        context.tasks.tasks.iter().filter_map(|report| Some(report.run.as_ref()?.id)).collect_set();
    finished_runs.retain(|(_, event)| !active_ids.contains(&event.id));
    finished_runs.retain(|(_, event)| filter.matches(event.outcome(), &event.trigger, event.resources.as_deref()));
    finished_runs.stable_sort_by_key(|(task, event)| (Reverse(event.start_time), *task));
    if request.is_none() {
        finished_runs.truncate(limit);
    }
    runs.extend(finished_runs.into_iter().map(|(task, event)| finished_run_body(task, event, context.roles)));
    if let Some(handle) = request {
        retain_for_request(handle, &mut runs);
    }
    runs.truncate(limit);
    if let Some(reader) = reader {
        add_logs(reader, &mut runs).await?;
    }
    let body = Runs {
        answered_by: context.cluster.view.observer.to_string(),
        stale_since: context.stale_since.map(rfc3339),
        runs,
        request_id: call.id(),
    };
    Ok(json(StatusCode::OK, &body))
}

impl From<UnreadableValue> for ApiError {
    fn from(error: UnreadableValue) -> Self {
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, error)
    }
}

async fn add_logs(reader: &LogReader, runs: &mut [RunBody]) -> Result<(), UnreadableValue> {
    let mut ids_by_task: BTreeMap<TaskName, Vec<RunId>> = BTreeMap::new();
    for run in &*runs {
        ids_by_task.entry(run.task.as_str().into()).or_default().extend(run.id.parse::<RunId>());
    }
    let mut logs = BTreeMap::new();
    for (task, ids) in &ids_by_task {
        logs.extend(reader.log_states(task, ids).await?.into_iter().map(|(run, log)| (run.to_string(), log)));
    }
    for run in runs {
        run.log = logs.get(&run.id).map(log_body);
    }
    Ok(())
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
    let body = match &stored_run.event {
        Some(event) => finished_run_body(&stored_run.task, event, context.roles),
        // The run is a drift check, or its result is being stored.
        None => RunBody { state: RunState::Ended.into(), ..RunBody::new(&id.to_string(), &stored_run.task) },
    };
    Ok(Some(RunBody { log, ..body }))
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

fn log_body(log: &LogState) -> LogBody {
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
    let cause_body = |cause: &ChangedItem| CauseBody {
        change: cause.change.into(),
        kind: cause.kind.as_str().to_owned(),
        name: cause.name.clone(),
        address: cause.address.clone().filter(|_| roles.allows_task(Role::Operate, task)),
    };
    RunBody {
        requests: tickets.iter().map(u64::to_string).collect(),
        causes: changes.iter().flat_map(|it| &it.causes).map(cause_body).collect(),
        more_causes: changes.map_or(0, |it| it.omitted_causes),
        changed: changes.map(changed_inputs_body),
        ..RunBody::new(&id.to_string(), task)
    }
}

/// Retains the runs of a task that fulfilled a request. A run also fulfills all earlier requests, and a new leader only
/// knows the last one.
fn retain_for_request(handle: u64, runs: &mut Vec<RunBody>) {
    let fulfills_request = |run: &RunBody| run.requests.iter().any(|it| it.parse::<u64>().is_ok_and(|it| it >= handle));
    runs.retain(fulfills_request);
    let last = runs.iter().rposition(|run| !run.has_outcome(RunResult::Interrupted));
    runs.drain(..last.unwrap_or_default());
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
    let elapsed_ms = |from: DateTime<Local>, to: DateTime<Local>| u64::try_from((to - from).num_milliseconds()).ok();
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
