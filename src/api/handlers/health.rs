//! Health checks for load balancers and process managers.

use actix_web::http::StatusCode;
use quorate_agent::handle::{ApiResponse, TasksSnapshot};
use quorate_cluster::View;
use quorate_cluster::autopilot::faults;
use quorate_core::access::Role;
use quorate_core::health::{Dependency, StandbyReport};

use super::call::{AgentContext, Call};
use super::error::{ApiError, ApiResult, json, text};
use super::query::form_pairs;
use crate::bodies::{Check, Health, Liveness, Readiness, Reason, StandbyBody};

fn is_verbose(query: &str) -> bool {
    form_pairs(query).iter().any(|(key, value)| key == "verbose" && !matches!(value.as_str(), "false" | "0"))
}

fn check(name: &str, passed: bool, text: &str) -> Check {
    Check { check: name.to_owned(), passed, text: text.to_owned(), advisory: false }
}

/// Whether a change can be served now: 200, or 503 with the reasons. `?verbose` lists every check. `?exclude=NAME` skips
/// one. As in Kubernetes, an unknown name is ignored, so that a probe works with every release.
pub(crate) fn ready(context: &AgentContext<'_>, call: &Call<'_>) -> ApiResponse {
    let (health, query) = (context.api.handle.health(), form_pairs(call.query));
    let is_excluded = |name: &str| query.iter().any(|(key, value)| key == "exclude" && value == name);
    let failed_checks = health.failed_checks().filter(|it| !is_excluded(it.name));
    let reasons: Vec<_> =
        failed_checks.map(|it| Reason { check: it.name.to_owned(), reason: it.text.clone() }).collect();
    let status = if reasons.is_empty() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    let checks = is_verbose(call.query).then(|| {
        let required_checks = health
            .checks
            .iter()
            .map(|it| Check { advisory: is_excluded(it.name), ..check(it.name, it.passed, &it.text) });
        let has_failed_check = health.dependency_checks.results().any(|(_, failure)| failure.is_some());
        let standby = health
            .dependency_checks
            .standby()
            .and_then(|report| standby_check(report, has_failed_check, context, call));
        // The `disk` check covers the working directory unless that fails.
        let results = health.dependency_checks.results().filter(|result| *result != (Dependency::WorkingDir, None));
        let cluster_checks = placement_check(&context.api.handle.tasks())
            .into_iter()
            .chain(peers_check(&context.api.handle.cluster().view));
        required_checks.chain(results.map(dependency_check)).chain(standby).chain(cluster_checks).collect()
    });
    json(status, &Readiness { ready: reasons.is_empty(), reasons, checks })
}

/// Builds the advisory check for a task dependency. The reason is omitted, because it mentions services and secrets
/// that not all callers may see.
fn dependency_check((dependency, failure): (Dependency, Option<&str>)) -> Check {
    let text = match failure {
        None => format!("this agent can use {}", dependency.name()),
        Some(_) => format!("this agent failed its check of {}: see `quorate status`", dependency.name()),
    };
    Check { advisory: true, ..check(dependency.as_str(), failure.is_none(), &text) }
}

/// An advisory check that this agent has prepared all tasks. Lists failure reasons only for tasks the caller may read.
fn standby_check(
    report: &StandbyReport,
    has_failed_check: bool,
    context: &AgentContext<'_>,
    call: &Call<'_>,
) -> Option<Check> {
    let roles = context.api.handle.authorizer.admit(call.caller).ok().map(|(_, roles)| roles);
    let body = StandbyBody::from_report(report, |task| {
        roles.as_ref().is_some_and(|roles| roles.allows_task(Role::Read, task))
    });
    let summary = if has_failed_check && body.ready > 0 {
        format!("{} of {} prepared, but a dependency check failed", body.ready, body.total())
    } else {
        format!("this agent is {}", body.summary())
    };
    let mut parts = vec![summary];
    parts.extend(body.reasons.iter().map(|(task, reason)| format!("{task}: {reason}")));
    parts.extend((body.reasons.len() < body.failed).then(|| "see `quorate status` for details".to_owned()));
    let passed = body.ready == body.total();
    (body.total() > 0).then(|| Check { advisory: true, ..check("standby", passed, &parts.join("; ")) })
}

/// An advisory check: whether every task that could run has a member that may run it. It does not make the agent
/// unready, because other tasks run. Only the leader knows the result. It has no task names, because not all
/// callers may see them.
fn placement_check(tasks: &TasksSnapshot) -> Option<Check> {
    if !tasks.is_leader || tasks.executors.is_empty() {
        return None;
    }
    let count = tasks.tasks.iter().filter(|task| task.no_executor_reason.is_some()).count();
    let text = match count {
        0 => "every task has an eligible executor".to_owned(),
        1 => "1 task is waiting for an eligible executor: see `quorate task list`".to_owned(),
        _ => format!("{count} tasks are waiting for eligible executors: see `quorate task list`"),
    };
    Some(Check { advisory: true, ..check("placement", count == 0, &text) })
}

/// An advisory check that appears while any two members cannot replicate.
fn peers_check(view: &View) -> Option<Check> {
    let texts: Vec<String> = faults::describe(view).into_iter().map(|(.., text)| text).collect();
    (!texts.is_empty()).then(|| Check { advisory: true, ..check("peers", false, &texts.join("; ")) })
}

/// Reports that the process is alive. Other problems are ignored, because a restart would not fix them.
pub(crate) fn live(context: &AgentContext<'_>, call: &Call<'_>) -> ApiResponse {
    if !is_verbose(call.query) {
        return text(StatusCode::OK, "alive");
    }
    let is_running = !context.api.handle.requests.is_closed();
    let checks = vec![
        check("api", true, "the API is responding"),
        check("agent", is_running, if is_running { "the agent is running" } else { "the agent is stopping" }),
    ];
    json(StatusCode::OK, &Liveness { alive: true, checks })
}

/// `GET /v1/health`, as in CTS.
pub(crate) fn healthy(context: &AgentContext<'_>, _: &Call<'_>) -> ApiResult {
    match context.api.handle.health().not_ready_reason {
        None => Ok(json(StatusCode::OK, &Health {})),
        Some(reason) => Err(ApiError::Plain(StatusCode::SERVICE_UNAVAILABLE, reason)),
    }
}

/// For load balancers: 200 on the agent whose own lease is live.
pub(crate) fn leader(context: &AgentContext<'_>, _: &Call<'_>) -> ApiResponse {
    let snapshot = context.api.handle.cluster();
    let view = &snapshot.view;
    if snapshot.is_leader {
        return text(StatusCode::OK, &format!("{} leads with epoch {}", view.observer, view.epoch));
    }
    let message = match (&view.leader, view.reason.to_string().as_str()) {
        (Some(leader), _) if *leader != view.observer => format!("{} follows {leader}", view.observer),
        (_, "") => format!("{} is not the leader", view.observer),
        (_, reason) => format!("{} is not the leader: {reason}", view.observer),
    };
    text(StatusCode::SERVICE_UNAVAILABLE, &message)
}
