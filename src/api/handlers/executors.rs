//! The executors: `GET /v1/cluster/executors`, and `PUT /v1/cluster/drain`.

use actix_web::http::StatusCode;
use quorate_proto::MemberId;

use super::call::{AtLeader, Call, handle_request};
use super::error::{Shape, json};
use super::refusal::refused_change;
use crate::agent::handle::{ApiResponse, ExecutorView, Request, RunMode};
use crate::api::bodies::{DrainWanted, Drained, ExecutorBody, Executors};

/// Converts a member for answers.
pub(crate) fn shown(executor: &ExecutorView) -> ExecutorBody {
    ExecutorBody {
        id: executor.id.to_string(),
        labels: executor.labels.clone(),
        capacity: executor.capacity,
        running: executor.running,
        drained: executor.drained,
        here: executor.here,
    }
}

/// `GET /v1/cluster/executors`, as the leader.
pub(crate) fn list(at: &AtLeader<'_>, call: &Call<'_>) -> ApiResponse {
    let AtLeader { cluster, tasks, .. } = *at;
    let body = Executors {
        answered_by: cluster.view.observer.to_string(),
        shared: !tasks.executors.is_empty(),
        executors: tasks.executors.iter().map(shown).collect(),
        request_id: call.request_id.to_owned(),
    };
    json(StatusCode::OK, &body)
}

/// `PUT /v1/cluster/drain`, as the leader.
pub(crate) async fn drain(at: &AtLeader<'_>, call: &Call<'_>) -> ApiResponse {
    let handle = at.handle;
    let (member, drained) = match wanted(call.body) {
        Ok(wanted) => wanted,
        Err(text) => return call.error(StatusCode::BAD_REQUEST, Shape::WithId, &text),
    };
    let (by, id) = (call.caller.clone(), member.clone());
    match handle_request(handle, |reply| Request::Drain { member: id, drained, by, reply }).await {
        Ok(Ok(())) => {
            let tasks = handle.tasks();
            let running = tasks.executors.iter().find(|it| it.id == member).map_or(0, |it| it.running);
            let (member, request_id) = (member.to_string(), call.request_id.to_owned());
            json(StatusCode::OK, &Drained { member, drained, running, request_id })
        }
        Ok(Err(error)) => refused_change(handle, call, &error, RunMode::Later),
        Err(silence) => call.error(silence.status(), Shape::WithId, silence.text()),
    }
}

/// The member in the request, and whether it is to be drained.
pub(crate) fn wanted(body: &[u8]) -> Result<(MemberId, bool), String> {
    let wanted: DrainWanted = serde_json::from_slice(body).map_err(|error| {
        format!("the request's body must be a JSON object such as {{\"member\": \"a2\", \"drained\": true}}: {error}")
    })?;
    match MemberId::new(wanted.member.as_str()) {
        Ok(member) => Ok((member, wanted.drained)),
        Err(error) => Err(format!("'{}' is not a valid member id: {error}", wanted.member.escape_debug())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_drain_request_needs_exactly_member_and_drained() {
        let a2 = MemberId::new("a2").unwrap();
        assert_eq!(wanted(br#"{"member": "a2", "drained": false}"#), Ok((a2, false)));
        for (body, why) in [
            ("", "must be a JSON object"),
            (r#"{"member": "a2"}"#, "missing field `drained`"),
            (r#"{"drained": true}"#, "missing field `member`"),
            (r#"{"member": "a2", "drained": true, "force": true}"#, "unknown field `force`"),
            (r#"{"member": "a 2", "drained": true}"#, "is not a valid member id"),
        ] {
            let said = wanted(body.as_bytes()).unwrap_err();
            assert!(said.contains(why), "{body}: {said}");
        }
    }

    #[test]
    fn a_load_is_short() {
        let executor = |drained, here| ExecutorBody {
            id: "a2".to_owned(),
            labels: [("site".to_owned(), "fra".to_owned()), ("rack".to_owned(), "7".to_owned())].into(),
            capacity: 8,
            running: 3,
            drained,
            here,
        };
        assert_eq!(executor(false, true).load(), "3/8");
        assert_eq!(
            (executor(true, true).load(), executor(true, false).load()),
            ("3/8 drained".into(), "drained".into())
        );
        assert_eq!(executor(false, true).labels(), "rack=7 site=fra");
    }
}
