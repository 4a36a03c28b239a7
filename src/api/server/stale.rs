//! Serves reads from the local replica while there is no leader, with headers that report the data's age.

use actix_web::http::StatusCode;
use quorate_agent::handle::{ApiRequest, Handle, LastKnown, Message};
use tracing::debug;

use super::answer::ServerResponse;
use super::leader;
use crate::handlers::access;
use crate::handlers::call::AtLeader;
use crate::limits;
use crate::routes::{Operation, WithoutLeader};

/// Header with the value `true`: the response does not come from the leader.
pub(crate) const STALE: &str = "x-quorate-stale";
/// Header with the time until which the response was known to be current, RFC 3339.
pub(crate) const SINCE: &str = "x-quorate-stale-since";

/// Responds from the local replica. Falls back to the no-leader response if the replica cannot be read in time.
pub(crate) async fn from_local_replica(
    handle: &Handle,
    operation: &Operation,
    request: &ApiRequest,
    otherwise: ServerResponse,
) -> ServerResponse {
    let known = tokio::time::timeout(limits::READ_TIMEOUT, handle.send(Message::LastKnown)).await;
    let LastKnown { tasks, since } = match known {
        Ok(Ok(known)) => known,
        Ok(Err(why)) => {
            debug!(reason = %why, "failed to read the local replica");
            return otherwise;
        }
        Err(_) => return otherwise,
    };
    let mut request = request.clone();
    // The token may be valid but not replicated yet, so return the no-leader error rather than a denial.
    let Ok(roles) = leader::admit(handle, operation, &mut request) else { return otherwise };
    let cluster = handle.cluster();
    let tasks = access::visible_tasks(&tasks, &roles);
    let at = AtLeader { handle, cluster: &cluster, tasks: &tasks, roles: &roles, stale: Some(since) };
    let call = operation.call(&request);
    let response = leader::response(leader::dispatch(operation, &at, &call).await, handle, &call);
    if operation.route.without_leader == WithoutLeader::OwnCopyIfFound && response.status != StatusCode::OK.as_u16() {
        return otherwise;
    }
    ServerResponse { stale: Some(since), ..response.into() }
}

/// Whether a response means that no leader was available.
pub(crate) fn is_leader_unavailable(response: &ServerResponse) -> bool {
    let none = [StatusCode::SERVICE_UNAVAILABLE, StatusCode::GATEWAY_TIMEOUT];
    none.iter().any(|status| status.as_u16() == response.response.status)
}
