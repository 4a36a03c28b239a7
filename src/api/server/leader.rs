//! Handles requests on the leader, whether they come from its own clients or are forwarded.
//!
//! If this agent is not the leader, it returns 503 rather than forwarding the request again.

use quorate_agent::handle::{ApiRequest, ApiResponse, Handle};
use quorate_core::access::ScopedRoles;
use quorate_core::state::StateService;

use super::body::BodyError;
use crate::handlers::access::{self, AccessDenied};
use crate::handlers::call::{Call, LeaderContext};
use crate::handlers::error::{ApiError, ApiResult};
use crate::handlers::{refusal, state};
use crate::routes::{Handler, Operation};

/// Handles a request, converting any error to a response.
pub(super) async fn respond(handle: &Handle, operation: &Operation, mut request: ApiRequest) -> ApiResponse {
    let result = serve(handle, operation, &mut request).await;
    response(result, handle, &operation.call(&request))
}

/// Turns the result of a handler into its response.
pub(super) fn response(result: ApiResult, handle: &Handle, call: &Call<'_>) -> ApiResponse {
    match result {
        Ok(response) => response,
        Err(ApiError::NotLeader) => refusal::no_leader(&handle.cluster()).response(call),
        Err(error) => error.response(call),
    }
}

async fn serve(handle: &Handle, operation: &Operation, request: &mut ApiRequest) -> ApiResult {
    let call = operation.call(request);
    let limit = operation.route.body_limits.max_bytes;
    if request.body.len() > limit {
        let error = BodyError::TooLarge(limit);
        return Err(ApiError::new(error.status(), error));
    }
    if !operation.is_canonical {
        return Err(refusal::empty_segment(&call));
    }
    if let Handler::Peer(handler) = operation.route.handler {
        return handler(handle, &call).await;
    }
    let roles = authorize_request(handle, operation, request)?;
    let call = operation.call(request);
    let cluster = handle.cluster();
    // Use one snapshot for the whole request. It also records whether this agent is the leader.
    let tasks = handle.tasks();
    if !tasks.is_leader {
        return Err(ApiError::NotLeader);
    }
    let tasks = access::visible_tasks(&tasks, &roles);
    dispatch(
        operation,
        &LeaderContext { handle, cluster: &cluster, tasks: &tasks, roles: &roles, stale_since: None },
        &call,
    )
    .await
}

/// Checks the permission and resolves the caller's identity locally. Every agent that handles a request repeats this
/// check.
pub(super) fn authorize_request(
    handle: &Handle,
    operation: &Operation,
    request: &mut ApiRequest,
) -> Result<ScopedRoles, AccessDenied> {
    let (identity, roles) = handle.authorizer.admit(&request.caller)?;
    request.caller.identity = identity;
    access::authorize(&request.caller, &roles, &operation.required_permission())?;
    Ok(roles)
}

/// Calls the handler of a permitted request.
pub(super) async fn dispatch(operation: &Operation, context: &LeaderContext<'_>, call: &Call<'_>) -> ApiResult {
    match operation.route.handler {
        Handler::Leader(handler) => handler(context, call).await,
        Handler::State(parser) => state::handle_on_leader(context, call, parser).await,
        // No agent of this version forwards such a request.
        Handler::Agent(_) | Handler::Peer(_) => Err(refusal::path_not_found(call)),
    }
}

/// Handles an operator's request about Terraform state with `service`, without an agent.
pub async fn respond_to_state_call(
    service: &dyn StateService,
    request: &ApiRequest,
    roles: &ScopedRoles,
) -> ApiResponse {
    let operation = Operation::from_forwarded(request);
    let call = operation.call(request);
    let result = async {
        let Handler::State(parser) = operation.route.handler else { return Err(refusal::path_not_found(&call)) };
        state::respond(service, &call, state::parse(&call, parser)?, roles).await
    };
    result.await.unwrap_or_else(|error| error.response(&call))
}
