//! Holds a `/v1/wait` request open by polling the current leader, so that it survives a failover.

use std::time::Duration;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use quorate_agent::handle::ApiRequest;
use quorate_base::clock;
use quorate_core::definition::duration;

use super::forward;
use super::response::ServerResponse;
use crate::bodies::WaitBody;
use crate::handlers::error::{ApiError, message};
use crate::handlers::wait::response;
use crate::routes::Operation;
use crate::{ApiContext, limits};

/// The polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The minimum timeout. Sources need time to respond, so a shorter wait could never succeed.
const TIMEOUT_MIN: Duration = Duration::from_secs(1);

/// Returns when the wait completes, is rejected or times out, or when this agent stops.
pub(super) async fn until_done(context: &ApiContext, operation: &Operation, request: &ApiRequest) -> ServerResponse {
    let call = operation.call(request);
    let timeout = match call.query_param("timeout").map_or(Ok(limits::WAIT_DEFAULT), |text| duration::parse(&text)) {
        Ok(timeout) => timeout.max(TIMEOUT_MIN),
        Err(error) => {
            return ApiError::invalid(format!("timeout must be like 90s or 2m: {error}")).response(&call).into();
        }
    };
    let deadline = clock::now().mono.saturating_add(timeout);
    let id = call.query_param("resume").unwrap_or_else(|| call.id());
    let mut last_body = WaitBody { request_id: call.id(), id, ..WaitBody::default() };
    loop {
        let poll_response = forward::resolve(
            &context.handle,
            context.follower_requests,
            operation,
            next_poll_request(request, &last_body),
        )
        .await;
        match serde_json::from_slice::<WaitBody>(&poll_response.response.body) {
            // A new leader may never have seen an instance that the previous leader removed.
            Ok(body) => last_body = WaitBody { seen: body.seen.max(last_body.seen), ..body },
            Err(_) if matches!(poll_response.response.status, 503 | 504) => {
                last_body.unanswered = message(&poll_response.response.body);
            }
            Err(_) => return poll_response,
        }
        if last_body.done || clock::now().mono >= deadline || context.shutdown.is_cancelled() {
            return response(&last_body).into();
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Builds the next poll request. Once the instance is found, the wait ID carries that fact to a new leader.
fn next_poll_request(request: &ApiRequest, last_body: &WaitBody) -> ApiRequest {
    let mut request = request.clone();
    if last_body.seen == Some(true) {
        request.target = format!("{}&resume={}", request.target, utf8_percent_encode(&last_body.id, NON_ALPHANUMERIC));
    }
    request
}
