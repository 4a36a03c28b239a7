//! Task status endpoints: the CTS-compatible format, and an extended one with each task's current activity.

use actix_web::http::StatusCode;
use quorate_agent::handle::{ApiResponse, SourceFault, SourceReport};
use quorate_cluster::collections::Collect as _;
use quorate_core::definition::SourceId;
use quorate_core::task::report::{RunEvent, Status, TaskReport};

use super::activity::task_body;
use super::agent::{to_strings, with_string_keys};
use super::call::{Call, LeaderContext};
use super::error::{ApiError, ApiResult, json};
use super::executors;
use super::ownership;
use super::query::form_pairs;
use super::time::{rfc3339, rfc3339_nanos};
use crate::bodies::{
    ClusterTasksBody, EnabledCounts, Event, EventConfig, Message, Overall, SourceBody, SourceFaultBody, StatusCounts,
    TaskStatus, TaskStatuses, TaskSummary, WarningKind,
};

/// `GET /v1/cluster/tasks`.
pub(crate) async fn cluster_tasks(context: &LeaderContext<'_>, call: &Call<'_>) -> ApiResult {
    let LeaderContext { cluster, tasks, stale_since, .. } = *context;
    let pairs = form_pairs(call.query);
    let requested_names: Vec<&str> = pairs.iter().filter(|(key, _)| key == "task").map(|(_, name)| &**name).collect();
    let is_requested = |name: &str| requested_names.is_empty() || requested_names.contains(&name);
    let selected_tasks = tasks.tasks.iter().filter(|task| is_requested(&task.name));
    let task_bodies = selected_tasks.map(|task| {
        let mut body = task_body(task, tasks);
        if let Some(spec) = tasks.specs.get(&task.name) {
            let unreachable = spec.run.rollout.targets.intersection(&cluster.health.unreachable_targets);
            let describe =
                |name| format!("no agent that checks target {name:?} can connect to it: is the device down?");
            body.warnings = body
                .warnings
                .with(WarningKind::Target, unreachable.map(describe))
                .with(WarningKind::Definition, context.handle.task_objects.status_warnings(spec));
        }
        if !requested_names.is_empty() {
            body.schedule = super::activity::schedule_body(&task.name, tasks);
            body.rollout = super::rollout::body(&task.name, tasks);
            body.unmatched_names = super::inventories::unmatched_names(&task.name, context);
        }
        body
    });
    let mut task_bodies: Vec<_> = task_bodies.collect();
    if !requested_names.is_empty() {
        for body in &mut task_bodies {
            if let Some(drift) = body.drift.as_mut().filter(|drift| drift.repeated) {
                drift.last_output = super::runs::repeat_output(context, &body.name).await;
            }
        }
    }
    let body = ClusterTasksBody {
        answered_by: cluster.view.observer.to_string(),
        stale_since: stale_since.map(rfc3339),
        tasks: task_bodies,
        differences: tasks
            .differences
            .iter()
            .map(|(agent, diffs)| (agent.to_string(), with_string_keys(diffs)))
            .collect_map(),
        held_back_files: ownership::held_back_files(tasks, &cluster.view.observer),
        commits: tasks.commits.as_ref().map(|commits| commits.iter().map(ownership::latest_commit).collect()),
        consul: tasks.sources.get_key_value(&SourceId::Consul).map(source_body),
        sources: tasks.sources.iter().map(source_body).collect(),
        executors: tasks.executors.iter().map(executors::executor_body).collect(),
        pause: tasks.pause.as_deref().map(super::pause::pause_body),
        deleted: to_strings(&tasks.deleted),
        removed_task_holds: tasks
            .removed_task_holds
            .iter()
            .map(|(task, holds)| (task.to_string(), holds.iter().map(super::activity::hold_body).collect()))
            .collect_map(),
        trials: tasks.unlisted_runs.iter().map(ToString::to_string).collect(),
        request_id: call.id(),
    };
    Ok(json(StatusCode::OK, &body))
}

fn source_body((id, report): (&SourceId, &SourceReport)) -> SourceBody {
    let fault = |fault: &SourceFault| SourceFaultBody {
        error: fault.error.clone(),
        limit_advice: Some(fault.limit.map_or_default(|limit| limit.advice().to_owned())),
        queries: fault.queries.clone(),
        datacenters: fault.datacenters.iter().filter(|name| !name.is_empty()).cloned().collect(),
        default_datacenter: fault.datacenters.contains(""),
        since: rfc3339(fault.since),
    };
    SourceBody {
        kind: id.kind().to_owned(),
        name: id.name().to_owned(),
        warnings: report.warnings.clone(),
        address: report.address.clone(),
        watched: report.watched,
        waiting: report.waiting,
        faults: report.faults.iter().map(fault).collect(),
    }
}

/// `GET /v1/status`.
pub(crate) fn overall(context: &LeaderContext<'_>, _: &Call<'_>) -> ApiResponse {
    let mut status = StatusCounts::default();
    let mut enabled = EnabledCounts::default();
    for task in context.tasks.tasks.iter() {
        *match task.status {
            Status::Successful => &mut status.successful,
            Status::Errored => &mut status.errored,
            Status::Critical => &mut status.critical,
            Status::Unknown => &mut status.unknown,
        } += 1;
        *if task.enabled { &mut enabled.yes } else { &mut enabled.no } += 1;
    }
    json(StatusCode::OK, &Overall { task_summary: TaskSummary { status, enabled } })
}

/// The filter for the statuses of tasks.
#[derive(Debug, Default)]
struct Filter {
    include_events: bool,
    status: Option<Status>,
}

impl Filter {
    fn parse(query: &str) -> ApiResult<Self> {
        let mut filter = Self::default();
        let (mut include_count, mut status_count) = (0, 0);
        for (key, value) in form_pairs(query) {
            match key.as_str() {
                "include" => {
                    include_count += 1;
                    if value != "events" {
                        return Err(ApiError::invalid(format!(
                            "unsupported include value '{value}': only 'events' is supported"
                        )));
                    }
                    filter.include_events = true;
                }
                "status" => {
                    status_count += 1;
                    let valid_statuses = [Status::Successful, Status::Errored, Status::Critical, Status::Unknown];
                    filter.status =
                        valid_statuses.into_iter().find(|status| value.eq_ignore_ascii_case(status.as_str()));
                    if filter.status.is_none() {
                        return Err(ApiError::invalid(format!(
                            "unsupported status value '{value}': only 'successful', 'errored', 'critical' and 'unknown' \
                             are supported"
                        )));
                    }
                }
                _ => {}
            }
        }
        if include_count > 1 {
            return Err(ApiError::invalid("cannot support more than one include parameter"));
        }
        if status_count > 1 {
            return Err(ApiError::invalid("cannot support more than one status query parameter"));
        }
        Ok(filter)
    }

    fn matches(&self, task: &TaskReport) -> bool {
        self.status.is_none_or(|status| status == task.status)
    }
}

/// `GET /v1/status/tasks`, and the same for one task.
pub(crate) fn statuses(context: &LeaderContext<'_>, call: &Call<'_>) -> ApiResult {
    let tasks = context.tasks;
    let name = call.task()?;
    let filter = Filter::parse(call.query)?;
    let body: TaskStatuses = if name.is_empty() {
        let matching_tasks = tasks.tasks.iter().filter(|task| filter.matches(task));
        matching_tasks.map(|task| (task.name.to_string(), status_body(task, filter.include_events))).collect_map()
    } else {
        let task = tasks.tasks.get(&name).ok_or_else(|| ApiError::unknown_task(&name))?;
        // CTS ignores the filter for a single task that has not run yet.
        let is_included = task.events.is_empty() || filter.matches(task);
        is_included.then(|| (task.name.to_string(), status_body(task, filter.include_events))).into_iter().collect_map()
    };
    Ok(json(StatusCode::OK, &body))
}

fn status_body(task: &TaskReport, include_events: bool) -> TaskStatus {
    let has_run = !task.events.is_empty();
    TaskStatus {
        task_name: task.name.to_string(),
        status: task.status.into(),
        enabled: task.enabled,
        providers: task.providers.clone(),
        services: Vec::new(),
        events_url: if has_run { format!("/v1/status/tasks/{}?include=events", task.name) } else { String::new() },
        events: (include_events && has_run).then(|| task.events.iter().map(|event| event_body(task, event)).collect()),
    }
}

fn event_body(task: &TaskReport, event: &RunEvent) -> Event {
    Event {
        id: event.id.to_string(),
        success: event.is_success(),
        start_time: rfc3339_nanos(event.start_time),
        end_time: rfc3339_nanos(event.end_time),
        task_name: task.name.to_string(),
        error: event.error.clone().map(|message| Message { message }),
        config: EventConfig {
            providers: task.providers.clone(),
            services: Vec::new(),
            source: task.source_with_arguments(),
        },
    }
}
