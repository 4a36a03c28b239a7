//! Pauses and resumes the cluster: `/v1/cluster/pause` and `/v1/cluster/resume`.

use std::sync::Arc;
use std::time::Duration;

use actix_web::http::StatusCode;
use quorate_agent::handle::{ApiResponse, Request, TasksSnapshot};
use quorate_core::definition::duration;
use quorate_core::records::Pause;
use quorate_core::task::report::Activity;

use super::call::{Call, LeaderContext};
use super::error::{ApiError, ApiResult, json};
use super::time::rfc3339;
use crate::bodies::{PauseBody, PauseStatus, PauseWanted};

/// The maximum length of a reason in characters. The reason appears in every rejection and in a metric.
const REASON_MAX: usize = 500;

/// Converts a pause to its response body.
pub(crate) fn pause_body(pause: &Pause) -> PauseBody {
    let (paused_by, reason) = (pause.by.clone(), pause.reason.clone());
    PauseBody { by: paused_by, reason, since: rfc3339(pause.since()), until: pause.until().map(rfc3339) }
}

/// `GET /v1/cluster/pause`.
pub(crate) fn show(context: &LeaderContext<'_>, call: &Call<'_>) -> ApiResponse {
    respond(context.tasks, None, call)
}

/// `POST /v1/cluster/pause`.
pub(crate) async fn pause(context: &LeaderContext<'_>, call: &Call<'_>) -> ApiResult {
    let (reason, duration) = parse_request(call.body)?;
    check_shown_pause(context, call)?;
    let pause = context.handle.request(Request::Pause { caller: call.to_caller(), reason, duration }).await?;
    Ok(respond(&TasksSnapshot { pause, ..TasksSnapshot::clone(&context.handle.tasks()) }, None, call))
}

/// `POST /v1/cluster/resume`.
pub(crate) async fn resume(context: &LeaderContext<'_>, call: &Call<'_>) -> ApiResult {
    check_shown_pause(context, call)?;
    let lifted_pause: Option<Arc<Pause>> = context.handle.request(Request::Resume { caller: call.to_caller() }).await?;
    Ok(respond(&context.handle.tasks(), lifted_pause.as_deref(), call))
}

/// Rejects a request that was confirmed for another pause than the current one.
fn check_shown_pause(context: &LeaderContext<'_>, call: &Call<'_>) -> ApiResult<()> {
    let since = context.tasks.pause.as_ref().map_or_default(|pause| rfc3339(pause.since()));
    if call.query_param("paused_since").is_some_and(|shown| shown != since) {
        return Err(ApiError::conflict(
            "the pause has changed since it was shown, so nothing was done. Review it again",
        ));
    }
    Ok(())
}

fn respond(tasks: &TasksSnapshot, lifted_pause: Option<&Pause>, call: &Call<'_>) -> ApiResponse {
    let running = tasks.tasks.iter().filter(|task| matches!(task.activity, Activity::Running(_)));
    let body = PauseStatus {
        paused: tasks.pause.is_some(),
        pause: tasks.pause.as_deref().map(pause_body),
        ended: lifted_pause.map(pause_body),
        running: running.map(|task| task.name.to_string()).collect(),
        request_id: call.id(),
    };
    json(StatusCode::OK, &body)
}

/// Parses the reason and duration from a pause request. The body may be empty.
pub(crate) fn parse_request(body: &[u8]) -> ApiResult<(String, Option<Duration>)> {
    let body = if body.trim_ascii().is_empty() { b"{}" } else { body };
    let PauseWanted { reason, duration } = serde_json::from_slice(body).map_err(|error| {
        ApiError::invalid(format!(
            r#"the request body must be a JSON object such as {{"reason": "move", "duration": "2h"}}: {error}"#
        ))
    })?;
    if reason.chars().count() > REASON_MAX {
        return Err(ApiError::invalid(format!("the reason has more than {REASON_MAX} characters: shorten it")));
    }
    let parse = |text: String| match duration::parse(&text) {
        Ok(Duration::ZERO) => Err(ApiError::invalid("the pause duration cannot be 0: omit it to pause indefinitely")),
        Ok(duration) => Ok(duration),
        Err(error) => {
            Err(ApiError::invalid(format!("the duration '{}' {error}: write it as 90m or 2h", text.escape_debug())))
        }
    };
    Ok((reason, duration.map(parse).transpose()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_has_a_short_reason_and_a_positive_duration() {
        assert_eq!(parse_request(b""), Ok((String::new(), None)));
        assert_eq!(
            parse_request(br#"{"reason": "a", "duration": "2m"}"#),
            Ok(("a".to_owned(), Some(Duration::from_mins(2))))
        );
        for (body, error) in [
            (r#"{"duration": "0s"}"#, "cannot be 0"),
            (r#"{"duration": "-1h"}"#, "cannot be negative"),
            (r#"{"duration": "5"}"#, "has no unit"),
            (r#"{"for": "5m"}"#, "unknown field `for`"),
            (&format!(r#"{{"reason": "{}"}}"#, "é".repeat(501)), "more than 500"),
        ] {
            let declared = parse_request(body.as_bytes()).unwrap_err().to_string();
            assert!(declared.contains(error), "{body}: {declared}");
        }
    }
}
