//! Forwards requests from a follower to the leader, and handles them there.

use actix_web::http::StatusCode;
use futures_util::StreamExt;
use futures_util::stream;
use quorate_agent::handle::{
    AgentRequestError, ApiRequest, ApiResponse, ClusterSnapshot, ForwardError, ForwardRequest, ForwardedRequest, Handle,
};
use quorate_run::state::service::PATH as STATE_PATH;
use tokio::sync::{Semaphore, mpsc, oneshot};

use super::response::ServerResponse;
use super::{large_state, leader, presence, stale};
use crate::bodies::ErrorCode;
use crate::handlers::call::Call;
use crate::handlers::error::ApiError;
use crate::routes::{NoLeaderPolicy, Operation};
use crate::{FollowerRequests, limits};

/// Handles a local client's request for a leader route. A follower forwards or redirects it, as configured.
pub(crate) async fn resolve(
    handle: &Handle,
    mode: FollowerRequests,
    operation: &Operation,
    mut request: ApiRequest,
) -> ServerResponse {
    let cluster = handle.cluster();
    let is_redirected = mode == FollowerRequests::Redirect && !cluster.is_leader;
    if !is_redirected && let Err(rejection) = large_state::stage(handle, operation, &mut request).await {
        return rejection.into();
    }
    let request_id = request.request_id.clone();
    let fallback_request = operation.route.may_be_stale().then(|| request.clone());
    let mut response: ServerResponse = match mode {
        _ if cluster.is_leader || !cluster.high_availability => {
            leader::respond(handle, operation, request).await.into()
        }
        FollowerRequests::Redirect if !operation.route.never_redirected => {
            redirect(&operation.call(&request), &cluster).into()
        }
        FollowerRequests::Redirect | FollowerRequests::Forward => send(handle, operation, request).await,
    };
    large_state::expand(handle, operation, &mut response.response, &request_id).await;
    match fallback_request {
        Some(request) if stale::is_leader_unavailable(&response) => {
            stale::from_local_replica(handle, operation, &request, response).await
        }
        Some(_) | None => response,
    }
}

/// Builds the redirect response, with the wording of CTS Enterprise.
fn redirect(call: &Call<'_>, cluster: &ClusterSnapshot) -> ApiResponse {
    let leader = cluster.view.members.iter().find(|member| Some(&member.id) == cluster.view.leader.as_ref());
    let text = match leader {
        None => "redirect requests to leader".to_owned(),
        Some(leader) if leader.address.is_empty() || leader.api_addr.port() == 0 => {
            format!("redirect requests to leader '{}'", leader.id)
        }
        Some(leader) => {
            format!("redirect requests to leader '{}' at {}:{}", leader.id, leader.address, leader.api_addr.port())
        }
    };
    ApiError::invalid(text).into_plain().response(call)
}

/// The result of a request to the leader.
type ForwardResult = Result<Result<ApiResponse, ForwardError>, AgentRequestError>;

/// Sends the request to the leader once.
async fn send_request(handle: &Handle, operation: &Operation, request: &ApiRequest) -> ForwardResult {
    let (reply, response) = oneshot::channel();
    let round_trip = async {
        let reason = handle.cluster().view.reason.to_string();
        let forward = ForwardRequest { request: request.clone(), reason, reply };
        handle.to_leader.send(forward).await.map_err(|_| AgentRequestError::Stopping)?;
        response.await.map_err(|_| AgentRequestError::NoResponse)
    };
    match operation.timeout(request) {
        Some(timeout) => tokio::time::timeout(timeout, round_trip).await.unwrap_or(Err(AgentRequestError::NoResponse)),
        None => round_trip.await,
    }
}

/// Sends the request to the next leader, which can be this agent.
async fn send_to_next_leader(handle: &Handle, operation: &Operation, request: &ApiRequest) -> ForwardResult {
    loop {
        if handle.cluster().is_leader {
            return Ok(Ok(leader::respond(handle, operation, request.clone()).await));
        }
        match send_request(handle, operation, request).await {
            Ok(Err(ForwardError::NoLeader { .. } | ForwardError::LeaderLost { .. })) => {
                tokio::time::sleep(limits::RETRY_DELAY).await;
            }
            outcome => return outcome,
        }
    }
}

/// Sends the request to the leader. If the leader is lost and a retry is safe, retries on the next leader.
pub(crate) async fn send(handle: &Handle, operation: &Operation, request: ApiRequest) -> ServerResponse {
    let call = operation.call(&request);
    let can_retry = operation.route.no_leader_policy == NoLeaderPolicy::RetryOnNextLeader && call.query.is_empty();
    let mut outcome = send_request(handle, operation, &request).await;
    if matches!(outcome, Ok(Err(ForwardError::LeaderLost { .. }))) && can_retry {
        let retry_outcome =
            tokio::time::timeout(limits::NEXT_LEADER_TIMEOUT, send_to_next_leader(handle, operation, &request)).await;
        outcome = retry_outcome.unwrap_or(outcome);
    }
    match outcome {
        Ok(Ok(response)) => response.into(),
        Ok(Err(error @ ForwardError::LeaderLost { .. })) => ServerResponse {
            response: ApiError::with_code(StatusCode::SERVICE_UNAVAILABLE, ErrorCode::OutcomeUnknown, error)
                .response(&call),
            // The leader may have done the work already, so the client must not repeat the request automatically.
            retry_after: None,
            stale_since: None,
        },
        Ok(Err(error @ ForwardError::NoLeader { retry_after, .. })) => ServerResponse {
            response: ApiError::with_code(StatusCode::SERVICE_UNAVAILABLE, ErrorCode::NoLeader, error).response(&call),
            retry_after: Some(retry_after),
            stale_since: None,
        },
        Ok(Err(error @ ForwardError::NoResponse { .. })) => {
            ApiError::new(StatusCode::GATEWAY_TIMEOUT, error).response(&call).into()
        }
        Err(request_error) => ApiError::from(request_error).response(&call).into(),
    }
}

/// Handles requests that other agents forward to this one, until the channel is closed.
pub(crate) async fn serve_forwarded(handle: &Handle, requests: mpsc::Receiver<ForwardedRequest>) {
    let incoming = stream::unfold(requests, async |mut requests| Some((requests.recv().await?, requests)));
    // A client request can last as long as a run, and must not block that run's state access.
    let client_permits = Semaphore::new(limits::FORWARDED_MAX);
    incoming
        .for_each_concurrent(limits::FORWARDED_MAX * 8, async |ForwardedRequest { request, mut reply }| {
            let is_state_call = request.target.starts_with(STATE_PATH);
            let _permit = if is_state_call { None } else { client_permits.acquire().await.ok() };
            let operation = Operation::from_forwarded(&request);
            let response = if operation.is_inspection(&request) {
                Box::pin(inspect(handle, &operation, request, &mut reply)).await
            } else {
                leader::respond(handle, &operation, request).await
            };
            // The other agent may have stopped waiting.
            drop(reply.send(response));
        })
        .await;
    std::future::pending::<()>().await;
}

/// Handles a forwarded inspection, unless the follower abandons it or is lost.
async fn inspect(
    handle: &Handle,
    operation: &Operation,
    request: ApiRequest,
    reply: &mut oneshot::Sender<ApiResponse>,
) -> ApiResponse {
    let abandoned = presence::abandoned_response(operation, &request.request_id);
    let follower = request.caller.agent.clone();
    tokio::select! {
        response = leader::respond(handle, operation, request) => response,
        () = reply.closed() => abandoned,
        () = presence::member_gone(handle, &follower) => abandoned,
    }
}
