//! Terraform state endpoints for operators: `/v1/cluster/state`. Runs use `server::backend`.

use actix_web::http::StatusCode;
use quorate_agent::handle::{ApiResponse, TasksSnapshot};
use quorate_cluster::collections::Sort as _;
use quorate_core::access::{Role, ScopedRoles};
use quorate_core::coordinator;
use quorate_core::extensible::Unencoded;
use quorate_core::hold::HoldChange;
use quorate_core::state::{StateCall, StateCaller, StateRequest, StateResponse, StateService};
use quorate_core::task::TaskName;

use super::call::{Call, LeaderContext};
use super::error::{ApiError, ApiResult, JSON, json};
use super::query::parse_number;
use super::refusal::reject_on_leader;
use crate::bodies::{ErrorCode, RequestId, StatePushed, States, TaskState};

/// How many similar names a warning lists.
const SIMILAR_MAX: usize = 5;
/// How long a dismissal waits for the leader to find that the backend has an unsaved state.
const PUSH_WAIT_SECONDS: usize = 8;

/// Parses an operator's state request. Fails if a parameter is invalid.
pub(crate) type RequestParser = fn(&Call<'_>) -> ApiResult<StateRequest>;

#[expect(clippy::unnecessary_wraps, reason = "the route table needs this signature")]
pub(crate) fn list(_: &Call<'_>) -> ApiResult<StateRequest> {
    Ok(StateRequest::List)
}

pub(crate) fn get(call: &Call<'_>) -> ApiResult<StateRequest> {
    Ok(StateRequest::Get { version: version(call)? })
}

pub(crate) fn push(call: &Call<'_>) -> ApiResult<StateRequest> {
    Ok(StateRequest::Push { content: call.body.to_vec(), force: force(call)? })
}

#[expect(clippy::unnecessary_wraps, reason = "the route table needs this signature")]
pub(crate) fn history(_: &Call<'_>) -> ApiResult<StateRequest> {
    Ok(StateRequest::Show)
}

pub(crate) fn restore(call: &Call<'_>) -> ApiResult<StateRequest> {
    let version = version(call)?
        .ok_or_else(|| ApiError::invalid("the version parameter is missing: restore?version=N (see history)"))?;
    Ok(StateRequest::Restore { version, force: Unencoded(force(call)?) })
}

pub(crate) fn dismiss(call: &Call<'_>) -> ApiResult<StateRequest> {
    force(call).map(|_| StateRequest::DismissUnsaved)
}

/// Rejects an unsupported method or path under a task's state endpoint.
pub(crate) fn reject(context: &LeaderContext<'_>, call: &Call<'_>) -> ApiResult {
    Call { path_param: call.path_param.split('/').next().unwrap_or_default(), ..*call }.task()?;
    reject_on_leader(context, call)
}

/// Handles an operator's request as the leader.
pub(crate) async fn handle_on_leader(context: &LeaderContext<'_>, call: &Call<'_>, parser: RequestParser) -> ApiResult {
    let Some(service) = &context.handle.state else {
        return Err(ApiError::new(StatusCode::NOT_IMPLEMENTED, "this agent stores no Terraform state"));
    };
    let request = parse(call, parser)?;
    let warning = unknown_task_warning(&request, context.tasks, context.roles);
    let response = if request.request == StateRequest::DismissUnsaved {
        check_exists(context, &**service, &request.task).await?;
        dismiss_on_leader(context, call, &service.forwardable(), request).await?
    } else {
        respond(&service.forwardable(), call, request, context.roles).await?
    };
    if warning.is_none() {
        return Ok(response);
    }
    Ok(json(StatusCode::OK, &StatePushed { request_id: call.id(), warning }))
}

/// Dismisses a task's holds. The leader refuses while it pushes an unsaved state, so the caller waits briefly for that push.
async fn dismiss_on_leader(
    context: &LeaderContext<'_>,
    call: &Call<'_>,
    service: &dyn StateService,
    request: StateCall,
) -> ApiResult {
    let mut response = service.handle(request.clone()).await;
    for _ in 0..PUSH_WAIT_SECONDS {
        if !matches!(response, StateResponse::Conflict(_)) {
            break;
        }
        // Requests between agents have no field for `force`.
        if force(call)? {
            let dismissal =
                coordinator::Request::ChangeHolds { task: request.task, changes: vec![HoldChange::Dismiss] };
            context.handle.request::<Option<String>>(coordinator::Request::Forced(dismissal.into())).await?;
            return to_api_response(call, StateResponse::Done);
        }
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
        response = service.handle(request.clone()).await;
    }
    to_api_response(call, response)
}

/// Rejects a name that has no task, no state and no hold. States and holds outlive their task, and a denied search
/// can stop the deployment that would have created it.
async fn check_exists(context: &LeaderContext<'_>, service: &dyn StateService, task: &TaskName) -> ApiResult<()> {
    if context.tasks.specs.contains(task) || context.tasks.workspace_warnings.contains_key(task) {
        return Ok(());
    }
    let response = service
        .handle(StateCall { task: task.clone(), caller: StateCaller::Operator, request: StateRequest::Show })
        .await;
    let is_empty = match response {
        StateResponse::Shown(state) => state.versions.is_empty() && state.errored.is_empty() && state.lock.is_none(),
        other => matches!(other, StateResponse::Nothing | StateResponse::Unavailable(_)),
    };
    let holds_request = coordinator::Request::ShowHold { task: task.clone() };
    if !is_empty || context.handle.request::<Option<String>>(holds_request).await?.is_some() {
        return Ok(());
    }
    let hint = suggestion(task, context.tasks, context.roles);
    Err(ApiError::not_found(format!("there is no task, state or hold with the name '{task}'{hint}")))
}

/// Parses an operator's request into a call to the state service.
pub(crate) fn parse(call: &Call<'_>, parser: RequestParser) -> ApiResult<StateCall> {
    Ok(StateCall { task: call.task()?, caller: StateCaller::Operator, request: parser(call)? })
}

/// Handles a request with one call to `service`. Lists only include the states that the caller may see.
pub(crate) async fn respond(
    service: &dyn StateService,
    call: &Call<'_>,
    request: StateCall,
    roles: &ScopedRoles,
) -> ApiResult {
    let mut response = service.handle(request).await;
    match &mut response {
        StateResponse::Listed(states) => {
            states.retain(|state| roles.allows_task(Role::Read, &state.task));
            for state in states {
                hide_addresses(state, roles);
            }
        }
        StateResponse::Shown(state) => hide_addresses(state, roles),
        _ => {}
    }
    to_api_response(call, response)
}

/// Removes the addresses of orphaned resources, unless the caller may see resource addresses.
fn hide_addresses(state: &mut quorate_core::state::StateSummary, roles: &ScopedRoles) {
    if !roles.allows_task(Role::Operate, &state.task) {
        state.errored.iter_mut().filter_map(|it| it.orphaned.0.as_mut()).for_each(|it| it.addresses.clear());
    }
}

/// Returns a warning if no task has this state's name. The task may be created later, or the name may be a typo.
fn unknown_task_warning(request: &StateCall, tasks: &TasksSnapshot, roles: &ScopedRoles) -> Option<String> {
    let name = &request.task;
    if !matches!(request.request, StateRequest::Push { .. }) || tasks.specs.contains(name) {
        return None;
    }
    Some(format!("the state is stored, but there is no task '{name}'{}", suggestion(name, tasks, roles)))
}

/// Returns the suggestion to append to an unknown-name message, or an empty string if no task name is similar.
fn suggestion(name: &str, tasks: &TasksSnapshot, roles: &ScopedRoles) -> String {
    let task_names =
        tasks.specs.iter().map(|spec| spec.name.as_str()).filter(|task| roles.allows_task(Role::Read, task));
    let similar = similar_names(name, task_names);
    if similar.is_empty() { String::new() } else { format!("; similar names: {}", similar.join(", ")) }
}

/// Returns similar names, closest first: at most a third of the letters differ, or one name contains the other.
fn similar_names<'a>(name: &str, task_names: impl Iterator<Item = &'a str>) -> Vec<&'a str> {
    let lower_name = name.to_ascii_lowercase();
    let distance = |task: &'a str| {
        let lower_task = task.to_ascii_lowercase();
        let distance = strsim::damerau_levenshtein(&lower_name, &lower_task);
        let is_similar =
            distance <= task.len().max(3) / 3 || lower_task.contains(&lower_name) || lower_name.contains(&lower_task);
        is_similar.then_some((distance, task))
    };
    let mut matches: Vec<(usize, &str)> = task_names.filter_map(distance).collect();
    matches.stable_sort();
    matches.into_iter().take(SIMILAR_MAX).map(|(_, task)| task).collect()
}

fn version(call: &Call<'_>) -> ApiResult<Option<u64>> {
    call.query_param("version").map(|text| parse_number("version", &text)).transpose()
}

fn force(call: &Call<'_>) -> ApiResult<bool> {
    match call.query_param("force") {
        None => Ok(false),
        Some(text) => text.parse().map_err(|_| ApiError::invalid(format!("force must be true or false, not {text:?}"))),
    }
}

fn to_api_response(call: &Call<'_>, response: StateResponse) -> ApiResult {
    let request_id = call.id();
    Ok(match response {
        StateResponse::Content { content, .. } => {
            ApiResponse { status: 200, content_type: JSON.to_owned(), body: content }
        }
        StateResponse::Done => json(StatusCode::OK, &RequestId { request_id }),
        StateResponse::Shown(summary) => json(StatusCode::OK, &TaskState { state: *summary, request_id }),
        StateResponse::Listed(states) => json(StatusCode::OK, &States { states, request_id }),
        other => return Err(to_api_error(&other)),
    })
}

/// The error for a response that is not a success.
pub(crate) fn to_api_error(response: &StateResponse) -> ApiError {
    let (status, message) = error_status(response);
    match response {
        StateResponse::NoLeader(_) => ApiError::with_code(status, ErrorCode::NoLeader, message),
        _ => ApiError::new(status, message),
    }
}

/// Status and text for a response that is not a success.
pub(crate) fn error_status(response: &StateResponse) -> (StatusCode, String) {
    match response {
        StateResponse::Content { .. } | StateResponse::Done | StateResponse::Shown(_) | StateResponse::Listed(_) => {
            (StatusCode::OK, String::new())
        }
        StateResponse::Nothing => (StatusCode::NOT_FOUND, "no such state or state version".to_owned()),
        StateResponse::Locked { .. } => (StatusCode::LOCKED, "the state is locked by a run".to_owned()),
        StateResponse::Fenced { reason: message, .. } | StateResponse::Conflict(message) => {
            (StatusCode::CONFLICT, message.clone())
        }
        StateResponse::Invalid(message) => (StatusCode::BAD_REQUEST, message.clone()),
        StateResponse::NoLeader(message) => {
            (StatusCode::SERVICE_UNAVAILABLE, format!("no agent leads at the moment: {message}"))
        }
        StateResponse::Unknown(message) => (StatusCode::GATEWAY_TIMEOUT, message.clone()),
        StateResponse::Unavailable(message) => (StatusCode::NOT_IMPLEMENTED, message.clone()),
        StateResponse::Broken(message) => (StatusCode::INTERNAL_SERVER_ERROR, message.clone()),
    }
}

#[cfg(test)]
mod tests {
    use quorate_agent::handle::ApiRequest;
    use quorate_core::definition::TaskSpec;
    use quorate_core::definition::spec::Work;

    use super::*;
    use crate::routes::{Handler, Operation};

    fn request(method: &str, target: &str) -> ApiRequest {
        ApiRequest {
            method: method.to_owned(),
            target: target.to_owned(),
            body: b"x".to_vec(),
            request_id: String::new(),
            caller: quorate_agent::handle::Caller::unknown(),
        }
    }

    /// Applies `then` to the parsed request. Returns the status code if the request is rejected.
    fn parsed_and<T>(method: &str, target: &str, then: impl Fn(&Call<'_>, StateCall) -> T) -> Result<T, u16> {
        let request = request(method, target);
        let operation = Operation::from_forwarded(&request);
        let call = operation.call(&request);
        let Handler::State(parser) = operation.route.handler else {
            return Err(if call.is_known_path { 405 } else { 404 });
        };
        parse(&call, parser).map(|asked| then(&call, asked)).map_err(|refused| refused.status().as_u16())
    }

    fn parsed(method: &str, target: &str) -> Result<(String, StateRequest), u16> {
        parsed_and(method, target, |_, request| (request.task.to_string(), request.request))
    }

    #[test]
    fn every_operator_request_is_parsed() {
        let ok = |task: &str, request| Ok((task.to_owned(), request));
        for (method, target, expected) in [
            ("GET", "/v1/cluster/state", ok("", StateRequest::List)),
            ("GET", "/v1/cluster/state/fw", ok("fw", StateRequest::Get { version: None })),
            ("GET", "/v1/cluster/state/fw?version=3", ok("fw", StateRequest::Get { version: Some(3) })),
            ("PUT", "/v1/cluster/state/fw", ok("fw", StateRequest::Push { content: b"x".to_vec(), force: false })),
            (
                "PUT",
                "/v1/cluster/state/fw?force=true",
                ok("fw", StateRequest::Push { content: b"x".to_vec(), force: true }),
            ),
            ("GET", "/v1/cluster/state/fw/history", ok("fw", StateRequest::Show)),
            (
                "POST",
                "/v1/cluster/state/fw/restore?version=2",
                ok("fw", StateRequest::Restore { version: 2, force: Unencoded(false) }),
            ),
            ("POST", "/v1/cluster/state/fw/dismiss", ok("fw", StateRequest::DismissUnsaved)),
            ("POST", "/v1/cluster/state/fw/restore", Err(400)),
            ("GET", "/v1/cluster/state/fw?version=x", Err(400)),
            ("PUT", "/v1/cluster/state/fw?force=maybe", Err(400)),
            ("PUT", "/v1/cluster/state", Err(405)),
            ("PATCH", "/v1/cluster/state/fw", Err(405)),
            ("GET", "/v1/cluster/state/fw/else", Err(404)),
            ("GET", "/v1/cluster/state/a%2Fb", Err(400)),
        ] {
            assert_eq!(parsed(method, target), expected, "{method} {target}");
        }
    }

    #[test]
    fn a_state_for_an_unknown_task_gets_a_warning() {
        let spec = |name: &str| std::sync::Arc::new(TaskSpec::new(name, Work::Command { argv: Vec::new() }));
        let tasks =
            TasksSnapshot { specs: [spec("fw"), spec("web")].into_iter().collect(), ..TasksSnapshot::default() };
        let warning = |method: &str, target: &str| {
            parsed_and(method, target, |_, request| {
                unknown_task_warning(&request, &tasks, &ScopedRoles::unrestricted())
            })
            .unwrap()
        };
        let text = warning("PUT", "/v1/cluster/state/wep").unwrap();
        assert_eq!(text, "the state is stored, but there is no task 'wep'; similar names: web");
        for (method, target) in [
            ("PUT", "/v1/cluster/state/web"),
            ("GET", "/v1/cluster/state/wep"),
            ("POST", "/v1/cluster/state/wep/dismiss"),
        ] {
            assert_eq!(warning(method, target), None, "{method} {target}");
        }
    }

    #[test]
    fn similar_task_names_are_suggested() {
        let task_names = ["firewall", "firewall-2", "web", "wall", "db"];
        let near = |name: &str| similar_names(name, task_names.into_iter());
        assert_eq!(near("firewal"), ["firewall", "firewall-2"]);
        assert_eq!(near("Web"), ["web"]);
        assert_eq!(near("fire"), ["firewall", "firewall-2"]);
        assert!(near("nosuch").is_empty());
    }
}
