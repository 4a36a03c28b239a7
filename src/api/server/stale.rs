//! Serves reads from the local replica while there is no leader, with headers that report the data's age.

use actix_web::http::StatusCode;
use quorate_agent::handle::{ApiRequest, Handle, LastKnownTasks, Message};
use tracing::debug;

use super::leader;
use super::response::ServerResponse;
use crate::handlers::access;
use crate::handlers::call::LeaderContext;
use crate::limits;
use crate::routes::{NoLeaderPolicy, Operation};

/// Header with the value `true`: the response does not come from the leader.
pub(crate) const STALE_HEADER: &str = "x-quorate-stale";
/// Header with the time until which the response was known to be current, RFC 3339.
pub(crate) const STALE_SINCE_HEADER: &str = "x-quorate-stale-since";

/// Responds from the local replica. Falls back to the no-leader response if this agent has no data, or cannot read
/// it in time.
pub(crate) async fn from_local_replica(
    handle: &Handle,
    operation: &Operation,
    request: &ApiRequest,
    fallback: ServerResponse,
) -> ServerResponse {
    if handle.cluster().view.no_data_advice.is_some() {
        return fallback;
    }
    let last_known = tokio::time::timeout(limits::READ_TIMEOUT, handle.send(Message::LastKnown)).await;
    let LastKnownTasks { tasks, stale_since } = match last_known {
        Ok(Ok(last_known)) => last_known,
        Ok(Err(error)) => {
            debug!(reason = %error, "failed to read the local replica");
            return fallback;
        }
        Err(_) => return fallback,
    };
    let mut request = request.clone();
    // The token may be valid but not replicated yet, so return the no-leader error rather than a denial.
    let Ok(roles) = leader::authorize_request(handle, operation, &mut request) else { return fallback };
    let cluster = handle.cluster();
    let tasks = access::visible_tasks(&tasks, &roles);
    let leader_context =
        LeaderContext { handle, cluster: &cluster, tasks: &tasks, roles: &roles, stale_since: Some(stale_since) };
    let call = operation.call(&request);
    let response = leader::response(leader::dispatch(operation, &leader_context, &call).await, handle, &call);
    if operation.route.no_leader_policy == NoLeaderPolicy::ServeStaleIfFound
        && response.status != StatusCode::OK.as_u16()
    {
        return fallback;
    }
    ServerResponse { stale_since: Some(stale_since), ..response.into() }
}

/// Whether a response means that no leader was available.
pub(crate) fn is_leader_unavailable(response: &ServerResponse) -> bool {
    let unavailable_statuses = [StatusCode::SERVICE_UNAVAILABLE, StatusCode::GATEWAY_TIMEOUT];
    unavailable_statuses.iter().any(|status| status.as_u16() == response.response.status)
}
