//! `GET /v1/runs`: lists and searches the runs of all tasks.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use actix_web::http::StatusCode;
use jiff::Timestamp;
use quorate_base::clock;
use quorate_cluster::collections::Sort as _;
use quorate_core::access::Role;
use quorate_core::resource_changes::{ChangeSummary, ResourceChanges};
use quorate_core::rollout::chain::has_instances;
use quorate_core::rollout::wait::{InstanceName, WaitError};
use quorate_core::task::report::{RunEvent, RunResult};
use quorate_core::task::run_search::{Period, TaskRuns};
use quorate_core::task::{ChangedItem, RunId, TaskName};
use quorate_core::time;
use quorate_peer::at_rest::UnreadableValue;
use quorate_run::logs::LogReader;

use super::call::{Call, LeaderContext};
use super::error::{ApiError, ApiResult, json};
use super::query::{form_pairs, parse_number};
use super::runs::{active_run_body, finished_run_body, finished_runs, log_body};
use super::time::{rfc3339, rfc3339_nanos};
use super::wait::wait_error;
use crate::bodies::{RunBody, Runs, RunsCoverage};

/// Maximum and default number of runs in a response.
const LIMIT_MAX: usize = 1000;
const LIMIT_DEFAULT: usize = 100;

/// The values of the parameter `outcome`.
const OUTCOMES: [&str; 7] = ["running", "success", "failure", "cancelled", "timed-out", "planned", "interrupted"];

/// Selects runs before the limit applies. An empty list selects all.
#[derive(Debug, Default)]
struct Filter {
    task: Option<String>,
    outcomes: Vec<String>,
    triggers: Vec<String>,
    with_changes: bool,
    period: Period,
    instance: Option<InstanceName>,
    /// The handle of a request.
    request: Option<u64>,
    limit: usize,
}

impl Filter {
    fn parse(call: &Call<'_>) -> ApiResult<Self> {
        let mut filter = Self { limit: LIMIT_DEFAULT, ..Self::default() };
        for (key, value) in form_pairs(call.query) {
            match key.as_str() {
                "task" => filter.task = Some(value),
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
                "since" => filter.period.since = Some(parse_time("since", &value)?),
                "until" => filter.period.until = Some(parse_time("until", &value)?),
                "instance" => filter.instance = Some(InstanceName::parse(&value).map_err(ApiError::invalid)?),
                "limit" => filter.limit = LIMIT_MAX.min(parse_number("limit", &value)?),
                _ => {}
            }
        }
        if let (Some(since), Some(until)) = (filter.period.since, filter.period.until)
            && since > until
        {
            let [since, until] = [since, until].map(|time| time::in_zone(time, clock::zone()));
            return Err(ApiError::invalid(format!("since ({since}) must not be later than until ({until})")));
        }
        let request =
            call.query_param("request").map(|text| text.parse::<u64>().ok().filter(|_| filter.task.is_some()));
        let invalid_request = || {
            ApiError::invalid(
                "the request parameter requires the task parameter, and must be the handle returned when the run was \
                 requested",
            )
        };
        filter.request = request.map(|handle| handle.ok_or_else(invalid_request)).transpose()?;
        Ok(filter)
    }

    fn matches(&self, outcome: &str, trigger: &str, resources: Option<&ResourceChanges>) -> bool {
        let allows = |list: &[String], value: &str| list.is_empty() || list.iter().any(|it| it == value);
        let has_changes = resources.is_some_and(|it| it.summary != ChangeSummary::default());
        allows(&self.outcomes, outcome) && allows(&self.triggers, trigger) && (has_changes || !self.with_changes)
    }
}

fn parse_time(name: &str, value: &str) -> ApiResult<Timestamp> {
    // The plus sign of an offset becomes a space unless the client escapes it.
    time::parse(value).or_else(|| time::parse(&value.replace(' ', "+"))).ok_or_else(|| {
        ApiError::invalid(format!("{name} must be an RFC 3339 time such as 2026-11-23T03:12:00Z, not {value:?}"))
    })
}

pub(crate) async fn list(context: &LeaderContext<'_>, call: &Call<'_>) -> ApiResult {
    let filter = Filter::parse(call)?;
    let events = finished_runs(context, filter.task.as_deref()).await?;
    let mut coverage = RunsCoverage::default();
    let mut runs: Vec<RunBody> = Vec::new();
    let mut finished: Vec<(&str, &RunEvent)> = Vec::new();
    for report in
        context.tasks.tasks.iter().filter(|report| filter.task.as_ref().is_none_or(|task| report.name == *task))
    {
        let task = &report.name;
        coverage.tasks += 1;
        let all_events = events.get(task).into_iter().flatten();
        let history = TaskRuns::new(all_events.clone());
        let names_instance = |cause: &ChangedItem| {
            filter.instance.as_ref().is_some_and(|name| cause.has_name(name, task, context.roles))
        };
        let mut selected: Vec<&RunEvent> = match &filter.instance {
            None => all_events.collect(),
            Some(_) if history.causes().next().is_none() && !watches_instances(context, task) => continue,
            Some(name) if name.is_ip() && !context.roles.allows_task(Role::Operate, task) => {
                return Err(wait_error(context, call, &WaitError::AddressHidden(task.clone())));
            }
            Some(_) => history.of_instance(names_instance).runs,
        };
        add_gaps(&mut coverage, task, &history, &filter);
        if let Some(run) = &report.run {
            // The end of a run is stored shortly before the snapshot shows it.
            selected.retain(|event| event.id != run.id);
            let mut causes = run.input_changes.iter().flat_map(|changes| &changes.causes);
            if filter.matches("running", run.trigger.as_str(), None)
                && filter.period.until.is_none_or(|until| run.start_time <= until)
                && (filter.instance.is_none() || causes.any(names_instance))
            {
                runs.push(active_run_body(task, run, context));
            }
        }
        selected.retain(|event| {
            filter.period.overlaps(event.start_time, event.end_time)
                && filter.matches(event.outcome(), &event.trigger, event.resources.as_deref())
        });
        finished.extend(selected.into_iter().map(|event| (task.as_str(), event)));
    }
    finished.stable_sort_by_key(|(task, event)| (Reverse(event.start_time), *task));
    if filter.request.is_none() {
        coverage.more_runs = finished.len().saturating_sub(filter.limit);
        finished.truncate(filter.limit);
    }
    runs.extend(finished.into_iter().map(|(task, event)| finished_run_body(task, event, context.roles)));
    if let Some(handle) = filter.request {
        retain_for_request(handle, &mut runs);
    }
    coverage.more_runs += runs.len().saturating_sub(filter.limit);
    runs.truncate(filter.limit);
    if let Some(reader) = &context.handle.logs {
        add_logs(reader, &mut runs).await?;
    }
    let body = Runs {
        answered_by: context.cluster.view.observer.to_string(),
        stale_since: context.stale_since.map(rfc3339),
        runs,
        coverage,
        request_id: call.id(),
    };
    Ok(json(StatusCode::OK, &body))
}

fn watches_instances(context: &LeaderContext<'_>, task: &str) -> bool {
    context.tasks.specs.get(task).is_some_and(|spec| has_instances(spec))
}

/// Records what a search of one task's history can miss.
fn add_gaps(coverage: &mut RunsCoverage, task: &str, history: &TaskRuns<'_>, filter: &Filter) {
    let is_search = filter.period != Period::default() || filter.instance.is_some();
    if is_search && let Some(start) = history.late_start(filter.period) {
        coverage.history_starts.insert(task.to_owned(), rfc3339_nanos(start));
    }
    if history.may_omit(RunResult::is_failure, filter.period) {
        coverage.dropped_failures.push(task.to_owned());
    }
    if history.may_omit(|result| result == RunResult::Success, filter.period) {
        coverage.dropped_successes.push(task.to_owned());
    }
    let unnamed_count = history.count_unnamed(filter.period);
    if unnamed_count > 0 {
        coverage.unnamed_changes.insert(task.to_owned(), unnamed_count);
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

/// Retains the runs of a task that fulfilled a request. A run also fulfills all earlier requests, and a new leader only
/// knows the last one.
fn retain_for_request(handle: u64, runs: &mut Vec<RunBody>) {
    let fulfills_request = |run: &RunBody| run.requests.iter().any(|it| it.parse::<u64>().is_ok_and(|it| it >= handle));
    runs.retain(fulfills_request);
    let last = runs.iter().rposition(|run| !run.has_outcome(RunResult::Interrupted));
    runs.drain(..last.unwrap_or_default());
}
