//! `/readyz` and `/livez`: health checks for load balancers and process managers.

use actix_web::http::StatusCode;
use serde_json::{Value, json as object};

use super::error::{json, text};
use super::query::form_pairs;
use crate::agent::handle::{ApiResponse, Check, Handle, TasksSnapshot};

fn is_verbose(query: &str) -> bool {
    form_pairs(query).iter().any(|(key, value)| key == "verbose" && !matches!(value.as_str(), "false" | "0"))
}

/// Whether a change can be served now: 200, or 503 with the reasons. `?verbose` lists every check.
pub(crate) fn ready(handle: &Handle, query: &str) -> ApiResponse {
    let health = handle.health();
    let reason = |check: &Check| object!({"check": check.name, "reason": check.text});
    let reasons: Vec<Value> = health.reasons().map(reason).collect();
    let status = if reasons.is_empty() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    let mut body = object!({"ready": reasons.is_empty(), "reasons": reasons});
    if is_verbose(query) {
        let all = health.checks.iter();
        let own = all.map(|check| object!({"check": check.name, "passed": check.passed, "text": check.text}));
        body["checks"] = own.chain(places(&handle.tasks())).collect();
    }
    json(status, &body)
}

/// An advisory check: whether every task that could run has a member that may run it. It does not make the agent
/// unready, because other tasks run. Only the leader knows the result. It has no names of tasks, because not all
/// callers may see them.
fn places(tasks: &TasksSnapshot) -> Option<Value> {
    if !tasks.leading || tasks.executors.is_empty() {
        return None;
    }
    let count = tasks.tasks.iter().filter(|task| task.unplaced.is_some()).count();
    let text = match count {
        0 => "every task has a member that may run it".to_owned(),
        1 => "1 task waits for a member that may run it: see `quorate task list`".to_owned(),
        _ => format!("{count} tasks wait for members that may run them: see `quorate task list`"),
    };
    Some(object!({"check": "placement", "passed": count == 0, "text": text, "advisory": true}))
}

/// Answers that the process works. A restart would not help against other problems.
pub(crate) fn live(handle: &Handle, query: &str) -> ApiResponse {
    if !is_verbose(query) {
        return text(StatusCode::OK, "alive");
    }
    let loop_runs = !handle.requests.is_closed();
    let checks = object!([
        {"check": "api", "passed": true, "text": "the API answers"},
        {"check": "agent", "passed": loop_runs, "text": if loop_runs { "the agent runs" } else { "the agent is ending" }},
    ]);
    json(StatusCode::OK, &object!({"alive": true, "checks": checks}))
}
