//! The request pipeline: from the client to a handler or the leader, and back.

use std::time::Duration;

use actix_web::http::header::{self, HeaderValue};
use actix_web::http::{Method, StatusCode};
use actix_web::{HttpRequest, HttpResponse, HttpResponseBuilder, web};
use futures_util::future::OptionFuture;
use quorate_agent::handle::{ApiRequest, ApiResponse};
use quorate_base::clock;

use super::audited::PendingAuditLine;
use super::body::BodyError;
use super::follow::OpenStream;
use super::response::ServerResponse;
use super::snapshot::{Download, Transfer};
use super::stream::{RequestGuard, TableEntry};
use super::{authentication, body, caller, follow, forward, heartbeat, presence, stale};
use crate::handlers::call::AgentContext;
use crate::handlers::error::{ApiError, ErrorFormat, error};
use crate::handlers::query::values;
use crate::handlers::refusal;
use crate::handlers::time::rfc3339;
use crate::routes::{Handler, Operation, StreamKind};
use crate::{ApiContext, ui};

/// A streamed body that replaces a response's buffered body.
enum StreamedBody {
    Nothing,
    Stream(Box<OpenStream>),
    Snapshot(Box<Download>),
}

/// The entry point for every request.
pub(crate) async fn respond(http: HttpRequest, payload: web::Payload, context: web::Data<ApiContext>) -> HttpResponse {
    if heartbeat::is_requested(&http) {
        return heartbeat::keep_alive(&http.clone(), payload, |payload| serve(http, payload, context)).await;
    }
    serve(http, payload, context).await
}

async fn serve(http: HttpRequest, mut payload: web::Payload, context: web::Data<ApiContext>) -> HttpResponse {
    let request_guard = http.conn_data::<TableEntry>().map(TableEntry::begin_request);
    let operation = Operation::parse(http.method().as_str(), http.path());
    let record_metric = |status| context.handle.metrics.http_request(operation.route.label, status);
    // If the guard rejects the request, it is rejected below like any other.
    if let Some(file) = ui::respond(&http).filter(|_| context.guard.check(&http).is_ok()) {
        record_metric(file.status().as_u16());
        return file;
    }
    let request_id = new_request_id();
    let request = ApiRequest {
        method: handled_method(&http).to_owned(),
        target: http.uri().path_and_query().map_or(http.path(), |target| target.as_str()).to_owned(),
        body: Vec::new(),
        request_id: request_id.clone(),
        caller: caller::identify(&http, &context),
    };
    let mut audit_line = PendingAuditLine::new(&context, &http, &operation, &request);
    let mut accepted =
        accept(&http, &mut payload, &context, &operation, request, request_guard.as_ref(), &mut audit_line).await;
    if let Ok(request) = &accepted
        && let Err(rejection) = audit_line.begin(&request.body).await
    {
        accepted = Err(rejection.into());
    }
    // Heartbeats start only after the payload is read or dropped.
    let mut unread = (accepted.is_err() || operation.route.stream == Some(StreamKind::Restore)).then_some(payload);
    let transfer = |request| Transfer::new(&context.handle, &operation, request);
    let (response, streamed_body) = match accepted {
        Ok(request) if let Some(upload) = unread.take() => {
            (Box::pin(transfer(request).restore(upload, audit_line.take())).await, StreamedBody::Nothing)
        }
        Ok(request) if operation.route.stream == Some(StreamKind::Save) => {
            match Box::pin(transfer(request).save()).await {
                Ok((head, download)) => (head, StreamedBody::Snapshot(Box::new(download))),
                Err(rejection) => (rejection, StreamedBody::Nothing),
            }
        }
        Ok(request) => {
            let (response, stream) = dispatch(&http, &context, &operation, request, &mut audit_line).await;
            (response, stream.map_or(StreamedBody::Nothing, |stream| StreamedBody::Stream(Box::new(stream))))
        }
        Err(response) => (response, StreamedBody::Nothing),
    };
    audit_line.finish(&response.response).await;
    let status = response.response.status;
    record_metric(status);
    tracing::debug!(method = %http.method(), path = http.path(), status, request_id, "answered");
    if let Some(payload) = unread.filter(|_| status != StatusCode::REQUEST_TIMEOUT) {
        body::discard(payload, operation.route.body_limits).await;
    }
    let mut builder = write_head(&response);
    match streamed_body {
        StreamedBody::Stream(stream) => builder.streaming(stream.into_stream(request_guard)),
        StreamedBody::Snapshot(download) => builder.body(download.into_body(request_guard)),
        StreamedBody::Nothing => builder.body(response.response.body),
    }
}

/// Returns the method that the handlers see. The server leaves out the body of the response to `HEAD`.
fn handled_method(http: &HttpRequest) -> &str {
    match *http.method() {
        Method::HEAD => "GET",
        Method::OPTIONS if is_health_probe(http) => "GET",
        _ => http.method().as_str(),
    }
}

/// Whether an `OPTIONS` request is a load balancer's health probe: HAProxy uses that method by default. CORS preflights
/// and CTS's routes always get 200.
fn is_health_probe(http: &HttpRequest) -> bool {
    // A probe with an extra slash must fail like `GET`, instead of passing forever.
    let is_health_check = match http.path().trim_matches('/') {
        "readyz" | "leader" => true,
        "status/cluster" | "v1/status/cluster" => values(http.query_string(), "require").next().is_some(),
        _ => false,
    };
    is_health_check && !http.headers().contains_key(header::ACCESS_CONTROL_REQUEST_METHOD)
}

/// A random UUID. `Uuid::new_v4` would make a system call for each request.
fn new_request_id() -> String {
    let mut bytes = [0; 16];
    rand::fill(&mut bytes);
    let id = uuid::Builder::from_random_bytes(bytes).into_uuid();
    id.hyphenated().encode_lower(&mut uuid::Uuid::encode_buffer()).to_owned()
}

/// Validates a request and fills in its caller identity and body. On failure, returns the response to send.
async fn accept(
    http: &HttpRequest,
    payload: &mut web::Payload,
    context: &ApiContext,
    operation: &Operation,
    mut request: ApiRequest,
    request_guard: Option<&RequestGuard>,
    audit_line: &mut PendingAuditLine,
) -> Result<ApiRequest, ServerResponse> {
    let route = &operation.route;
    let reject = |status, reason: &str| error(status, route.error_format, reason, &request.request_id);
    let reject_body = |reason: BodyError| reject(reason.status(), &reason.to_string());
    context.guard.check(http).map_err(|reason| reject(StatusCode::FORBIDDEN, &reason.to_string()))?;
    if request.method == "OPTIONS" {
        return Err(ApiResponse { status: 200, content_type: String::new(), body: Vec::new() }.into());
    }
    if !operation.is_canonical {
        let call = operation.call(&request);
        return Err(refusal::empty_segment(&call).response(&call).into());
    }
    let auth_result = authentication::check_request(http, context, operation, &mut request.caller).await;
    audit_line.set_caller(&request.caller);
    if let Err(rejection) = auth_result {
        let retry_after = rejection.retry_after();
        let response = ApiError::from(rejection).response(&operation.call(&request));
        return Err(ServerResponse { response, retry_after, stale_since: None });
    }
    if route.json_only {
        body::require_json(http).map_err(reject_body)?;
    }
    // A snapshot is too large to be read in advance.
    if route.requires_leader() && route.stream != Some(StreamKind::Restore) {
        request.body = body::read(http, payload, route.body_limits).await.map_err(reject_body)?;
    }
    if !operation.is_read_only {
        request_guard.into_iter().for_each(RequestGuard::mark_as_write);
    }
    Ok(request)
}

/// Handles an accepted request. The body of a stream follows the response.
async fn dispatch(
    http: &HttpRequest,
    context: &ApiContext,
    operation: &Operation,
    request: ApiRequest,
    audit_line: &mut PendingAuditLine,
) -> (ServerResponse, Option<OpenStream>) {
    if let Handler::Agent(handler) = operation.route.handler {
        let agent_context = AgentContext { api: context, headers: http.headers() };
        let call = operation.call(&request);
        return (handler(&agent_context, &call).await.unwrap_or_else(|error| error.response(&call)).into(), None);
    }
    // Boxed because this is the largest future, and would otherwise increase the size of every request's future.
    Box::pin(query_leader(http, context, operation, request, audit_line)).await
}

async fn query_leader(
    http: &HttpRequest,
    context: &ApiContext,
    operation: &Operation,
    request: ApiRequest,
    audit_line: &mut PendingAuditLine,
) -> (ServerResponse, Option<OpenStream>) {
    if !operation.is_read_only {
        return (run_to_completion(http, context, operation.clone(), request, audit_line.take()).await, None);
    }
    if operation.route.stream == Some(StreamKind::Wait) {
        return (super::wait::until_done(context, operation, &request).await, None);
    }
    if *http.method() == Method::GET
        && let Some(stream) = follow::begin(http, context, operation, &request).await
    {
        return stream;
    }
    (forward::resolve(&context.handle, context.follower_requests, operation, request).await, None)
}

/// Completes and audits a write even if the client disconnects. Only inspections are canceled on disconnect.
async fn run_to_completion(
    http: &HttpRequest,
    context: &ApiContext,
    operation: Operation,
    request: ApiRequest,
    mut audit_line: PendingAuditLine,
) -> ServerResponse {
    let (handle, mode, request_id) = (context.handle.clone(), context.follower_requests, request.request_id.clone());
    let watched_connection = http.conn_data::<TableEntry>().filter(|_| operation.is_inspection(&request));
    let disconnected = OptionFuture::from(watched_connection.map(|connection| connection.presence.clone().watch()));
    let work = actix_web::rt::spawn(async move {
        let request_id = request.request_id.clone();
        let response = tokio::select! {
            response = forward::resolve(&handle, mode, &operation, request) => response,
            Some(()) = disconnected => presence::abandoned_response(&operation, &request_id).into(),
        };
        audit_line.finish(&response.response).await;
        response
    });
    work.await.unwrap_or_else(|_| {
        // Unreachable: a panic aborts the process.
        error(StatusCode::INTERNAL_SERVER_ERROR, ErrorFormat::WithRequestId, "the request was aborted", &request_id)
            .into()
    })
}

fn write_head(server_response: &ServerResponse) -> HttpResponseBuilder {
    let ServerResponse { response, retry_after, stale_since } = server_response;
    // The status and the type of a forwarded response come from another agent.
    let status = StatusCode::from_u16(response.status).unwrap_or(StatusCode::BAD_GATEWAY);
    let mut builder = HttpResponse::build(status);
    if let Ok(content_type) = HeaderValue::try_from(response.content_type.as_str())
        && !response.content_type.is_empty()
    {
        builder.insert_header((header::CONTENT_TYPE, content_type));
    }
    if status == StatusCode::UNAUTHORIZED {
        builder.insert_header((header::WWW_AUTHENTICATE, "Bearer realm=\"quorate\""));
    }
    if let Some(delay) = *retry_after {
        builder.insert_header((header::RETRY_AFTER, whole_seconds(delay).to_string()));
    }
    if let Some(since) = *stale_since {
        builder.insert_header((stale::STALE_HEADER, "true"));
        builder.insert_header((stale::STALE_SINCE_HEADER, rfc3339(since)));
        let age = (clock::wall() - since).as_secs().max(0);
        builder.insert_header((header::AGE, age.to_string()));
    }
    // API responses must not be cached or interpreted as HTML.
    builder.insert_header((header::CACHE_CONTROL, HeaderValue::from_static("no-store")));
    builder.insert_header((header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff")));
    builder
}

/// Rounds up, because clients would repeat their request without pause after `Retry-After: 0`.
fn whole_seconds(delay: Duration) -> u64 {
    (delay.as_secs() + u64::from(delay.subsec_nanos() > 0)).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_is_never_zero() {
        assert_eq!(whole_seconds(Duration::ZERO), 1);
        assert_eq!(whole_seconds(Duration::from_millis(1001)), 2);
        assert_eq!(whole_seconds(Duration::from_secs(3)), 3);
    }
}
