//! Answers task requests, both of local clients and forwarded ones.
//!
//! Only the leader answers them. If this agent does not lead (any more), the answer is 503; the request is not
//! forwarded a second time.

mod activity;

use actix_web::http::StatusCode;
use chrono::{DateTime, SecondsFormat, Utc};

use self::activity::now_body;
use super::call::{Call, handle_request, name_in_path, unknown_task};
use super::error::{Shape, error, json};
use super::keyring::is_keyring_path;
use super::query::form_pairs;
use super::refusal::no_leader;
use super::runs::RunsContext;
use super::state::{self, is_state_path};
use super::time::{nanos, rfc3339};
use super::{access, approve, cancel, create, events, executors, keyring, patch, reload, runs, tokens};
use crate::agent::access::USED_PATH;
use crate::agent::driver::files::DIFFERENCES_PATH;
use crate::agent::handle::{
    ApiRequest, ApiResponse, ClusterSnapshot, ConsulFault, ConsulReport, Handle, Request, TasksSnapshot,
};
use crate::agent::keyring::PATH as KEYRING_PATH;
use crate::agent::member_health::PATH as VITALS_PATH;
use crate::api::bodies::{
    ClusterTasksBody, ConsulBody, ConsulFaultBody, EnabledCounts, Event, EventConfig, Message, Overall, StatusCounts,
    SteppedDown, TaskStatus, TaskStatuses, TaskSummary,
};
use crate::api::routes::path::{below, is_plain};
use crate::api::server::body;
use crate::run::state::service::PATH as STATE_PATH;
use crate::task::report::{RunEvent, Status, TaskReport};

/// Whether a path is one that only the leader answers.
pub(crate) fn is_task_path(path: &str) -> bool {
    matches!(path, "/v1/status" | "/v1/status/tasks" | "/v1/tasks" | "/v1/cluster/tasks" | "/v1/cluster/step-down")
        || matches!(path, executors::LIST | executors::DRAIN)
        || is_state_path(path)
        || tokens::is_token_path(path)
        || is_keyring_path(path)
        || runs::is_run_path(path)
        || path == events::PATH
        || path.starts_with("/v1/status/tasks/")
        || path.starts_with("/v1/tasks/")
}

fn consul_body(report: &ConsulReport) -> ConsulBody {
    let fault = |fault: &ConsulFault| ConsulFaultBody {
        error: fault.error.clone(),
        queries: fault.queries.clone(),
        since: fault.since.to_rfc3339_opts(SecondsFormat::Millis, true),
    };
    ConsulBody {
        address: report.address.clone(),
        watched: report.watched,
        waiting: report.waiting,
        faults: report.faults.iter().map(fault).collect(),
    }
}

/// Answers a task request as the leader. Errors are part of the answer.
pub(crate) async fn answer(handle: &Handle, mut request: ApiRequest) -> ApiResponse {
    let call = Call::new(&request);
    let limit = body::limits_of(call.path).bytes;
    if request.body.len() > limit {
        let text = format!("the request's body may have {limit} bytes at most");
        return call.error(StatusCode::PAYLOAD_TOO_LARGE, Shape::of(call.path), &text);
    }
    if !is_plain(call.method, call.path) {
        return no_path(call.path, call.request_id);
    }
    if let Some(response) = internal(handle, &call, &request).await {
        return response;
    }
    let roles = match access::admit_request(handle, &mut request) {
        Ok(roles) => roles,
        Err(refused) => return refused,
    };
    let call = Call::new(&request);
    let cluster = handle.cluster();
    // One snapshot for the whole request. It also says whether it comes from a leader.
    let tasks = handle.tasks();
    if cluster.high_availability && !tasks.leading {
        return no_leader(&call, &cluster);
    }
    if call.method == "GET"
        && let Some(response) = read(handle, &call, &cluster, &access::visible(&tasks, &roles), None)
    {
        return response;
    }
    if runs::is_run_path(call.path) || call.path == events::PATH {
        let tasks = access::visible(&tasks, &roles);
        let known = RunsContext { handle, cluster: &cluster, tasks: &tasks, roles: &roles, stale: None };
        return if call.path == events::PATH {
            events::answer(&known, &call)
        } else {
            runs::answer(&known, &call).await
        };
    }
    match (call.method, call.path) {
        (_, "/v1/status") => call.unsupported("overallStatus", "GET"),
        ("POST", "/v1/cluster/step-down") => step_down(handle, &call).await,
        (_, executors::DRAIN) => executors::drain(handle, &call).await,
        (_, path) if is_state_path(path) => match &handle.state {
            Some(service) => match state::refuse_unknown_task(&call, &tasks, &roles) {
                Some(refused) => refused,
                None => state::answer(&**service, &request, &roles).await,
            },
            None => call.error(StatusCode::NOT_IMPLEMENTED, Shape::WithId, "this agent stores no Terraform state"),
        },
        (_, path) if tokens::is_token_path(path) => tokens::answer(handle, &call, &roles).await,
        (_, path) if is_keyring_path(path) => keyring::change(handle, &call).await,
        (_, "/v1/cluster/tasks" | "/v1/cluster/step-down" | executors::LIST) => {
            let text = format!("'{}' is not a method of {}", call.method, call.path);
            call.error(StatusCode::METHOD_NOT_ALLOWED, Shape::WithId, &text)
        }
        (method, path) => {
            if below(path, "/v1/status/tasks").is_some() {
                call.unsupported("task status", "GET")
            } else if let Some(name) = below(path, "/v1/tasks") {
                match method {
                    "GET" if name.ends_with("/plan") => {
                        approve::show(handle, &call, name.strip_suffix("/plan").unwrap_or(name)).await
                    }
                    "GET" if name.ends_with("/inputs") => {
                        approve::inputs(handle, &call, name.strip_suffix("/inputs").unwrap_or(name)).await
                    }
                    "POST" if name.ends_with("/approve") => {
                        approve::decide(handle, &call, name.strip_suffix("/approve").unwrap_or(name), true).await
                    }
                    "POST" if name.ends_with("/reject") => {
                        approve::decide(handle, &call, name.strip_suffix("/reject").unwrap_or(name), false).await
                    }
                    "PATCH" => patch::patch(handle, &call, &tasks, name).await,
                    "POST" if name.is_empty() => create::create(handle, &call, &roles).await,
                    "POST" if name.ends_with("/run") => {
                        create::run(handle, &call, name.strip_suffix("/run").unwrap_or(name)).await
                    }
                    "POST" if name.ends_with("/cancel") => {
                        cancel::cancel(handle, &call, name.strip_suffix("/cancel").unwrap_or(name)).await
                    }
                    "DELETE" => create::delete(handle, &call, name).await,
                    _ => call.unsupported("task", "PATCH"),
                }
            } else {
                call.error(StatusCode::NOT_FOUND, Shape::WithId, &format!("there is no {path}"))
            }
        }
    }
}

/// The answer to a path with an empty part.
pub(crate) fn no_path(path: &str, request_id: &str) -> ApiResponse {
    let text = format!("there is no {path}: a part of it is empty");
    error(StatusCode::NOT_FOUND, Shape::of(path), &text, request_id)
}

/// Whether only agents use this path. Requests of clients for such paths are not forwarded.
pub(crate) fn is_internal(path: &str) -> bool {
    matches!(path, STATE_PATH | DIFFERENCES_PATH | KEYRING_PATH | USED_PATH | VITALS_PATH)
}

/// Answers a request for a path of [`is_internal`].
async fn internal(handle: &Handle, call: &Call<'_>, request: &ApiRequest) -> Option<ApiResponse> {
    match (call.method, call.path) {
        (_, STATE_PATH) => Some(match &handle.state {
            Some(service) => service.as_leader(request).await,
            None => call.error(StatusCode::NOT_FOUND, Shape::WithId, "this agent stores no Terraform state"),
        }),
        ("PUT", DIFFERENCES_PATH) => {
            let cluster = handle.cluster();
            if cluster.high_availability && !handle.tasks().leading {
                return Some(no_leader(call, &cluster));
            }
            Some(reload::note_differences(handle, call).await)
        }
        (_, KEYRING_PATH) => Some(match &handle.keyring {
            Some(service) => service.answer_peer(),
            None => call.error(
                StatusCode::NOT_FOUND,
                Shape::WithId,
                "this agent has no keys: the cluster's traffic is not encrypted",
            ),
        }),
        (_, VITALS_PATH) => Some(match &handle.member_health {
            Some(service) => service.answer_peer(),
            None => call.error(StatusCode::NOT_FOUND, Shape::WithId, "this agent does not report its health"),
        }),
        ("PUT", USED_PATH) => {
            handle.authorizer.note_used(call.body);
            Some(json(StatusCode::OK, &serde_json::json!({})))
        }
        _ => None,
    }
}

/// Answers a request that only reads; `None`: it is another request. `stale`: the tasks do not come from a leader, but
/// were known to be current until then.
pub(crate) fn read(
    handle: &Handle,
    call: &Call<'_>,
    cluster: &ClusterSnapshot,
    tasks: &TasksSnapshot,
    stale: Option<DateTime<Utc>>,
) -> Option<ApiResponse> {
    if call.method != "GET" {
        return None;
    }
    match call.path {
        "/v1/status" => Some(overall(tasks)),
        "/v1/cluster/tasks" => {
            let pairs = form_pairs(call.query);
            let wanted: Vec<&str> = pairs.iter().filter(|(key, _)| key == "task").map(|(_, name)| &**name).collect();
            let is_wanted = |name: &str| wanted.is_empty() || wanted.contains(&name);
            let shown = tasks.tasks.iter().filter(|task| is_wanted(&task.name));
            let body = ClusterTasksBody {
                answered_by: cluster.view.observer.to_string(),
                stale_since: stale.map(rfc3339),
                tasks: shown.map(|task| now_body(task, tasks)).collect(),
                differences: tasks.differences.iter().map(|(agent, how)| (agent.to_string(), how.clone())).collect(),
                consul: tasks.consul.as_ref().map(consul_body),
                executors: tasks.executors.iter().map(executors::shown).collect(),
                deleted: tasks.deleted.clone(),
                trials: tasks.trials.iter().map(ToString::to_string).collect(),
                request_id: call.request_id.to_owned(),
            };
            Some(json(StatusCode::OK, &body))
        }
        executors::LIST => Some(executors::list(call, cluster, tasks)),
        path => match (below(path, "/v1/status/tasks"), below(path, "/v1/tasks")) {
            (Some(name), _) => Some(statuses(call, tasks, name)),
            // Plans and inputs are not in the snapshot.
            (None, Some(name)) if name.ends_with("/plan") || name.ends_with("/inputs") => None,
            (None, Some(name)) => Some(create::get(handle, call, tasks, name)),
            (None, None) => None,
        },
    }
}

fn overall(tasks: &TasksSnapshot) -> ApiResponse {
    let mut status = StatusCounts::default();
    let mut enabled = EnabledCounts::default();
    for task in &tasks.tasks {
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
    events: bool,
    status: Option<Status>,
}

impl Filter {
    fn parse(query: &str) -> Result<Self, String> {
        let mut filter = Self::default();
        let (mut includes, mut statuses) = (0, 0);
        for (key, value) in form_pairs(query) {
            match key.as_str() {
                "include" => {
                    includes += 1;
                    if value != "events" {
                        return Err(format!("unsupported include value '{value}': only 'events' is supported"));
                    }
                    filter.events = true;
                }
                "status" => {
                    statuses += 1;
                    let known = [Status::Successful, Status::Errored, Status::Critical, Status::Unknown];
                    filter.status = known.into_iter().find(|status| value.eq_ignore_ascii_case(status.as_str()));
                    if filter.status.is_none() {
                        return Err(format!(
                            "unsupported status value '{value}': only 'successful', 'errored', 'critical' and 'unknown' \
                             are supported"
                        ));
                    }
                }
                _ => {}
            }
        }
        if includes > 1 {
            return Err("cannot support more than one include parameter".to_owned());
        }
        if statuses > 1 {
            return Err("cannot support more than one status query parameter".to_owned());
        }
        Ok(filter)
    }

    fn keeps(&self, task: &TaskReport) -> bool {
        self.status.is_none_or(|status| status == task.status)
    }
}

fn statuses(call: &Call<'_>, tasks: &TasksSnapshot, raw_name: &str) -> ApiResponse {
    let bad = |text: &str| call.error(StatusCode::BAD_REQUEST, Shape::Plain, text);
    let name = match name_in_path(call, raw_name) {
        Ok(name) => name,
        Err(text) => return bad(&text),
    };
    let filter = match Filter::parse(call.query) {
        Ok(filter) => filter,
        Err(text) => return bad(&text),
    };
    let body: TaskStatuses = if name.is_empty() {
        let kept = tasks.tasks.iter().filter(|task| filter.keeps(task));
        kept.map(|task| (task.name.clone(), status_body(task, filter.events))).collect()
    } else {
        let Some(task) = tasks.tasks.iter().find(|task| task.name == name) else {
            let text = unknown_task(&name);
            return call.error(StatusCode::NOT_FOUND, Shape::Plain, &text);
        };
        // CTS ignores the filter for a single task that has not run yet.
        let kept = task.events.is_empty() || filter.keeps(task);
        kept.then(|| (task.name.clone(), status_body(task, filter.events))).into_iter().collect()
    };
    json(StatusCode::OK, &body)
}

fn status_body(task: &TaskReport, events: bool) -> TaskStatus {
    let ran = !task.events.is_empty();
    TaskStatus {
        task_name: task.name.clone(),
        status: task.status.as_str().to_owned(),
        enabled: task.enabled,
        providers: if ran { task.providers.clone() } else { Vec::new() },
        services: Vec::new(),
        events_url: if ran { format!("/v1/status/tasks/{}?include=events", task.name) } else { String::new() },
        events: (events && ran).then(|| task.events.iter().map(|event| event_body(task, event)).collect()),
    }
}

fn event_body(task: &TaskReport, event: &RunEvent) -> Event {
    Event {
        id: event.id.to_string(),
        success: event.success,
        start_time: nanos(event.start_time),
        end_time: nanos(event.end_time),
        task_name: task.name.clone(),
        error: event.error.clone().map(|message| Message { message }),
        config: EventConfig { providers: task.providers.clone(), services: Vec::new(), source: task.source.clone() },
    }
}

async fn step_down(handle: &Handle, call: &Call<'_>) -> ApiResponse {
    match handle_request(handle, Request::StepDown).await {
        Ok(Ok(successor)) => {
            let body = SteppedDown {
                former: handle.cluster().view.observer.to_string(),
                successor: successor.map(|id| id.to_string()),
                request_id: call.request_id.to_owned(),
            };
            json(StatusCode::OK, &body)
        }
        Ok(Err(why)) => call.error(StatusCode::CONFLICT, Shape::WithId, &why),
        Err(silence) => call.error(silence.status(), Shape::WithId, silence.text()),
    }
}

#[cfg(test)]
mod tests;
