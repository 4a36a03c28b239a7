//! Answers reads while there is no leader, from this agent's own data, with headers that say how old it is.

use actix_web::http::StatusCode;
use tracing::debug;

use crate::agent::handle::{ApiRequest, Handle, LastKnown, Request};
use crate::api::handlers::answer::Answer;
use crate::api::handlers::call::{Call, handle_request};
use crate::api::handlers::tasks;
use crate::api::handlers::{access, runs};
use crate::api::limits;

/// Header with the value `true`: the answer does not come from the leader.
pub(crate) const STALE: &str = "x-quorate-stale";
/// Header with the time until which the answer was known to be current, RFC 3339.
pub(crate) const SINCE: &str = "x-quorate-stale-since";

/// Whether a request only reads data of which every agent has a copy.
pub(crate) fn is_read(request: &ApiRequest) -> bool {
    let path = request.target.split('?').next().unwrap_or_default();
    let reads = matches!(path, "/v1/status" | "/v1/status/tasks" | "/v1/tasks" | "/v1/cluster/tasks")
        || path.starts_with("/v1/status/tasks/")
        || runs::is_run_path(path)
        || path.starts_with("/v1/tasks/");
    request.method == "GET" && reads
}

/// Answers from this agent's copy. Returns `otherwise`, the answer without a leader, if the copy cannot be read in
/// time.
pub(crate) async fn instead(handle: &Handle, request: &ApiRequest, otherwise: Answer) -> Answer {
    let known = tokio::time::timeout(limits::READ_TIMEOUT, handle_request(handle, Request::LastKnown)).await;
    let LastKnown { tasks, since } = match known {
        Ok(Ok(Ok(known))) => known,
        Ok(Ok(Err(why))) => {
            debug!(reason = why, "this agent's own data cannot be shown");
            return otherwise;
        }
        Ok(Err(_)) | Err(_) => return otherwise,
    };
    let mut request = request.clone();
    // The missing leader may know a token that this agent does not know. Then the copy is not shown.
    let Ok(roles) = access::admit_request(handle, &mut request) else { return otherwise };
    let cluster = handle.cluster();
    let tasks = access::visible(&tasks, &roles);
    let call = Call::new(&request);
    if runs::is_run_path(call.path) {
        let known = runs::RunsContext { handle, cluster: &cluster, tasks: &tasks, roles: &roles, stale: Some(since) };
        let response = runs::answer(&known, &call).await;
        // The missing leader may have data that this agent does not have.
        let is_here = response.status == StatusCode::OK.as_u16();
        return if is_here { Answer { stale: Some(since), ..response.into() } } else { otherwise };
    }
    match tasks::read(handle, &call, &cluster, &tasks, Some(since)) {
        Some(response) => Answer { stale: Some(since), ..response.into() },
        None => otherwise,
    }
}

/// Whether an answer means that there was no leader to answer.
pub(crate) fn lacks_leader(answer: &Answer) -> bool {
    let none = [StatusCode::SERVICE_UNAVAILABLE, StatusCode::GATEWAY_TIMEOUT];
    none.iter().any(|status| status.as_u16() == answer.response.status)
}
