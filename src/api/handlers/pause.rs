//! The pause of the cluster: `/v1/cluster/pause` and `/v1/cluster/resume`, and the requests that pass it.

use std::time::Duration;

use actix_web::http::StatusCode;

use super::call::{AtLeader, Call, handle_request};
use super::error::{Shape, json};
use super::query::flag;
use super::refusal::refused_change;
use super::time::rfc3339;
use crate::agent::handle::{ApiResponse, Request, RunMode, TasksSnapshot};
use crate::api::bodies::{PauseBody, PauseStatus, PauseWanted};
use crate::records::Pause;
use crate::task::duration;
use crate::task::report::Activity;

/// Limit of the characters of a reason. Every refusal and a metric repeat it.
const REASON_MAX: usize = 500;

/// Converts a pause for answers.
pub(crate) fn shown(pause: &Pause) -> PauseBody {
    let (by, reason) = (pause.by.clone(), pause.reason.clone());
    PauseBody { by, reason, since: rfc3339(pause.since()), until: pause.until().map(rfc3339) }
}

/// The request, marked to pass a pause if the call has `force=true`. Any other value forces nothing.
pub(crate) fn forced(call: &Call<'_>, request: Request) -> Request {
    if flag(call.query, "force") == Ok(true) { Request::Forced(Box::new(request)) } else { request }
}

/// `GET /v1/cluster/pause`.
pub(crate) fn show(at: &AtLeader<'_>, call: &Call<'_>) -> ApiResponse {
    answer(at.tasks, None, call)
}

/// `POST /v1/cluster/pause`.
pub(crate) async fn pause(at: &AtLeader<'_>, call: &Call<'_>) -> ApiResponse {
    let (reason, duration) = match wanted(call.body) {
        Ok(wanted) => wanted,
        Err(text) => return call.error(StatusCode::BAD_REQUEST, Shape::WithId, &text),
    };
    let by = call.caller.clone();
    match handle_request(at.handle, |reply| Request::Pause { by, reason, duration, reply }).await {
        Ok(Ok(pause)) => answer(&TasksSnapshot { pause, ..TasksSnapshot::clone(&at.handle.tasks()) }, None, call),
        Ok(Err(error)) => refused_change(at.handle, call, &error, RunMode::Later),
        Err(silence) => call.error(silence.status(), Shape::WithId, silence.text()),
    }
}

/// `POST /v1/cluster/resume`.
pub(crate) async fn resume(at: &AtLeader<'_>, call: &Call<'_>) -> ApiResponse {
    match handle_request(at.handle, |reply| Request::Resume { by: call.caller.clone(), reply }).await {
        Ok(Ok(ended)) => answer(&at.handle.tasks(), ended.as_deref(), call),
        Ok(Err(error)) => refused_change(at.handle, call, &error, RunMode::Later),
        Err(silence) => call.error(silence.status(), Shape::WithId, silence.text()),
    }
}

fn answer(tasks: &TasksSnapshot, ended: Option<&Pause>, call: &Call<'_>) -> ApiResponse {
    let running = tasks.tasks.iter().filter(|task| matches!(task.activity, Activity::Running(_)));
    let body = PauseStatus {
        paused: tasks.pause.is_some(),
        pause: tasks.pause.as_deref().map(shown),
        ended: ended.map(shown),
        running: running.map(|task| task.name.to_string()).collect(),
        request_id: call.request_id.to_owned(),
    };
    json(StatusCode::OK, &body)
}

/// The reason and the duration in the request. The body may be empty.
pub(crate) fn wanted(body: &[u8]) -> Result<(String, Option<Duration>), String> {
    let body = if body.trim_ascii().is_empty() { b"{}" } else { body };
    let PauseWanted { reason, duration } = serde_json::from_slice(body).map_err(|error| {
        format!(r#"the request's body must be a JSON object such as {{"reason": "move", "duration": "2h"}}: {error}"#)
    })?;
    if reason.chars().count() > REASON_MAX {
        return Err(format!("the reason has more than {REASON_MAX} characters: shorten it"));
    }
    let parse = |text: String| match duration::parse(&text) {
        Ok(Duration::ZERO) => {
            Err("the duration of a pause cannot be 0: leave it out for a pause without an end".into())
        }
        Ok(duration) => Ok(duration),
        Err(why) => Err(format!("the duration '{}' {why}: write it as 90m or 2h", text.escape_debug())),
    };
    Ok((reason, duration.map(parse).transpose()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_has_a_short_reason_and_a_positive_duration() {
        assert_eq!(wanted(b""), Ok((String::new(), None)));
        assert_eq!(wanted(br#"{"reason": "a", "duration": "2m"}"#), Ok(("a".to_owned(), Some(Duration::from_mins(2)))));
        for (body, why) in [
            (r#"{"duration": "0s"}"#, "cannot be 0"),
            (r#"{"duration": "-1h"}"#, "cannot be negative"),
            (r#"{"duration": "5"}"#, "has no unit"),
            (r#"{"for": "5m"}"#, "unknown field `for`"),
            (&format!(r#"{{"reason": "{}"}}"#, "é".repeat(501)), "more than 500"),
        ] {
            let said = wanted(body.as_bytes()).unwrap_err();
            assert!(said.contains(why), "{body}: {said}");
        }
    }
}
