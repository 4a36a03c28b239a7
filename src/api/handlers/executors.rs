//! The executors: `GET /v1/cluster/executors`, and `PUT /v1/cluster/drain`.

use actix_web::http::StatusCode;
use quorate_agent::handle::{ApiResponse, ExecutorView, Request};
use quorate_proto::MemberId;

use super::call::{Call, LeaderContext};
use super::error::{ApiError, ApiResult, json};
use crate::bodies::{DrainWanted, Drained, ExecutorBody, Executors};

/// Converts an executor to its response body.
pub(crate) fn executor_body(executor: &ExecutorView) -> ExecutorBody {
    ExecutorBody {
        id: executor.id.to_string(),
        labels: executor.labels.clone(),
        capacity: executor.capacity,
        running: executor.running,
        drained: executor.drained,
        here: executor.is_available,
    }
}

/// `GET /v1/cluster/executors`, as the leader.
pub(crate) fn list(context: &LeaderContext<'_>, call: &Call<'_>) -> ApiResponse {
    let LeaderContext { cluster, tasks, .. } = *context;
    let body = Executors {
        answered_by: cluster.view.observer.to_string(),
        shared: !tasks.executors.is_empty(),
        executors: tasks.executors.iter().map(executor_body).collect(),
        request_id: call.id(),
    };
    json(StatusCode::OK, &body)
}

/// `PUT /v1/cluster/drain`, as the leader.
pub(crate) async fn drain(context: &LeaderContext<'_>, call: &Call<'_>) -> ApiResult {
    let (member, drained) = parse_request(call.body)?;
    context.handle.request::<()>(Request::Drain { caller: call.to_caller(), member: member.clone(), drained }).await?;
    let running = context.handle.tasks().executors.iter().find(|it| it.id == member).map_or(0, |it| it.running);
    Ok(json(StatusCode::OK, &Drained { member: member.to_string(), drained, running, request_id: call.id() }))
}

/// Parses a drain request into the member ID and the desired drain state.
pub(crate) fn parse_request(body: &[u8]) -> ApiResult<(MemberId, bool)> {
    let request: DrainWanted = serde_json::from_slice(body).map_err(|error| {
        ApiError::invalid(format!(
            "the request body must be a JSON object such as {{\"member\": \"a2\", \"drained\": true}}: {error}"
        ))
    })?;
    Ok((super::members::member_id(&request.member)?, request.drained))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_drain_request_needs_exactly_member_and_drained() {
        let a2 = MemberId::new("a2").unwrap();
        assert_eq!(parse_request(br#"{"member": "a2", "drained": false}"#), Ok((a2, false)));
        for (body, reason) in [
            ("", "must be a JSON object"),
            (r#"{"member": "a2"}"#, "missing field `drained`"),
            (r#"{"drained": true}"#, "missing field `member`"),
            (r#"{"member": "a2", "drained": true, "force": true}"#, "unknown field `force`"),
            (r#"{"member": "a 2", "drained": true}"#, "is not a valid member ID"),
        ] {
            let declared = parse_request(body.as_bytes()).unwrap_err().to_string();
            assert!(declared.contains(reason), "{body}: {declared}");
        }
    }

    #[test]
    fn executor_load_and_labels_are_formatted_compactly() {
        let executor = |drained, here| ExecutorBody {
            id: "a2".to_owned(),
            labels: [("site".to_owned(), "fra".to_owned()), ("rack".to_owned(), "7".to_owned())].into(),
            capacity: 8,
            running: 3,
            drained,
            here,
        };
        assert_eq!(executor(false, true).format_load(), "3/8");
        assert_eq!(
            (executor(true, true).format_load(), executor(true, false).format_load()),
            ("3/8 drained".into(), "drained".into())
        );
        assert_eq!(executor(false, true).format_labels(), "rack=7 site=fra");
    }
}
