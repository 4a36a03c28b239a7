//! The request pipeline: from the client to a handler or the leader, and back.

use std::time::Duration;

use actix_web::http::header::{self, HeaderValue};
use actix_web::http::{Method, StatusCode};
use actix_web::{HttpRequest, HttpResponse, HttpResponseBuilder, web};
use futures_util::future::OptionFuture;
use quorate_agent::handle::{ApiRequest, ApiResponse};
use quorate_base::clock;

use super::answer::ServerResponse;
use super::audited::PendingAuditLine;
use super::body::BodyError;
use super::follow::OpenStream;
use super::snapshot::{Download, Transfer};
use super::stream::{RequestGuard, TableEntry};
use super::{authentication, body, caller, follow, forward, heartbeat, presence, stale};
use crate::handlers::call::AtAgent;
use crate::handlers::error::{ApiError, Shape, error};
use crate::handlers::refusal;
use crate::handlers::time::rfc3339;
use crate::routes::{Handler, Operation, Streamed};
use crate::{ApiContext, USE_TOKEN_HEADER, ui};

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

async fn serve(http: HttpRequest, payload: web::Payload, context: web::Data<ApiContext>) -> HttpResponse {
    let busy = http.conn_data::<TableEntry>().map(TableEntry::busy);
    let operation = Operation::parse(http.method().as_str(), http.path());
    let count = |status| context.handle.metrics.http_request(operation.route.label, status);
    // If the guard rejects the request, it is rejected below like any other.
    if let Some(file) = ui::respond(&http).filter(|_| context.guard.check(&http).is_ok()) {
        count(file.status().as_u16());
        return file;
    }
    let request_id = new_request_id();
    let request = ApiRequest {
        // The server leaves out the body of the response to `HEAD`.
        method: if *http.method() == Method::HEAD { "GET" } else { http.method().as_str() }.to_owned(),
        target: http.uri().path_and_query().map_or(http.path(), |target| target.as_str()).to_owned(),
        body: Vec::new(),
        request_id: request_id.clone(),
        caller: caller::identify(&http, &context),
    };
    let mut draft = PendingAuditLine::new(&context, &http, &operation, &request);
    // A snapshot is too large to be read in advance.
    let (payload, upload) =
        if operation.route.stream == Some(Streamed::Restore) { (None, Some(payload)) } else { (Some(payload), None) };
    let accepted = accept(&http, payload, &context, &operation, request, busy.as_ref(), &mut draft).await;
    let transfer = |request| Transfer::new(&context.handle, &operation, request);
    let (response, rest) = match (accepted, upload) {
        (Ok(request), Some(upload)) => {
            (Box::pin(transfer(request).restore(upload, draft.take())).await, StreamedBody::Nothing)
        }
        (Ok(request), None) if operation.route.stream == Some(Streamed::Save) => {
            match Box::pin(transfer(request).save()).await {
                Ok((head, download)) => (head, StreamedBody::Snapshot(Box::new(download))),
                Err(refused) => (refused, StreamedBody::Nothing),
            }
        }
        (Ok(request), None) => {
            let (response, stream) = dispatch(&http, &context, &operation, request, &mut draft).await;
            (response, stream.map_or(StreamedBody::Nothing, |stream| StreamedBody::Stream(Box::new(stream))))
        }
        (Err(response), _) => (response, StreamedBody::Nothing),
    };
    draft.finish(&response.response).await;
    let status = response.response.status;
    count(status);
    tracing::debug!(method = %http.method(), path = http.path(), status, request_id, "answered");
    let mut builder = write_head(&response);
    if context.admin && !caller::is_local_administrator(&http, &context) {
        builder.insert_header((USE_TOKEN_HEADER, "true"));
    }
    match rest {
        StreamedBody::Stream(stream) => builder.streaming(stream.into_stream(busy)),
        StreamedBody::Snapshot(download) => builder.body(download.into_body(busy)),
        StreamedBody::Nothing => builder.body(response.response.body),
    }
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
    payload: Option<web::Payload>,
    context: &ApiContext,
    operation: &Operation,
    mut request: ApiRequest,
    busy: Option<&RequestGuard>,
    draft: &mut PendingAuditLine,
) -> Result<ApiRequest, ServerResponse> {
    let route = &operation.route;
    let refuse = |status, why: &str| error(status, route.shape, why, &request.request_id);
    let refuse_body = |why: BodyError| refuse(why.status(), &why.to_string());
    context.guard.check(http).map_err(|why| refuse(StatusCode::FORBIDDEN, &why.to_string()))?;
    if *http.method() == Method::OPTIONS {
        return Err(ApiResponse { status: 200, content_type: String::new(), body: Vec::new() }.into());
    }
    if !operation.is_canonical {
        let call = operation.call(&request);
        return Err(refusal::empty_part(&call).response(&call).into());
    }
    let checked = authentication::check_request(http, context, operation, &mut request.caller).await;
    draft.set_caller(&request.caller);
    if let Err(refused) = checked {
        let retry_after = refused.retry_after();
        let response = ApiError::from(refused).response(&operation.call(&request));
        return Err(ServerResponse { response, retry_after, stale: None });
    }
    if route.json_only {
        body::is_json(http).map_err(refuse_body)?;
    }
    if let Some(payload) = payload.filter(|_| route.requires_leader()) {
        request.body = body::read(http, payload, route.body).await.map_err(refuse_body)?;
    }
    if !operation.is_read_only {
        busy.into_iter().for_each(RequestGuard::mark_as_write);
    }
    draft.begin(&request.body).await?;
    Ok(request)
}

/// Handles an accepted request. The body of a stream follows the response.
async fn dispatch(
    http: &HttpRequest,
    context: &ApiContext,
    operation: &Operation,
    request: ApiRequest,
    draft: &mut PendingAuditLine,
) -> (ServerResponse, Option<OpenStream>) {
    if let Handler::Agent(handler) = operation.route.handler {
        let at = AtAgent { api: context, headers: http.headers() };
        let call = operation.call(&request);
        return (handler(&at, &call).await.unwrap_or_else(|error| error.response(&call)).into(), None);
    }
    // Boxed because this is the largest future, and would otherwise increase the size of every request's future.
    Box::pin(query_leader(http, context, operation, request, draft)).await
}

async fn query_leader(
    http: &HttpRequest,
    context: &ApiContext,
    operation: &Operation,
    request: ApiRequest,
    draft: &mut PendingAuditLine,
) -> (ServerResponse, Option<OpenStream>) {
    if !operation.is_read_only {
        return (run_to_completion(http, context, operation.clone(), request, draft.take()).await, None);
    }
    if operation.route.stream == Some(Streamed::Wait) {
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
    mut draft: PendingAuditLine,
) -> ServerResponse {
    let (handle, mode, request_id) = (context.handle.clone(), context.follower_requests, request.request_id.clone());
    let watched = http.conn_data::<TableEntry>().filter(|_| operation.is_inspection(&request));
    let gone = OptionFuture::from(watched.map(|connection| connection.presence.clone().watch()));
    let work = actix_web::rt::spawn(async move {
        let request_id = request.request_id.clone();
        let response = tokio::select! {
            response = forward::resolve(&handle, mode, &operation, request) => response,
            Some(()) = gone => presence::abandoned_response(&operation, &request_id).into(),
        };
        draft.finish(&response.response).await;
        response
    });
    work.await.unwrap_or_else(|_| {
        // Unreachable: a panic aborts the process.
        error(StatusCode::INTERNAL_SERVER_ERROR, Shape::WithId, "the request was aborted", &request_id).into()
    })
}

fn write_head(answer: &ServerResponse) -> HttpResponseBuilder {
    let ServerResponse { response, retry_after, stale } = answer;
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
    if let Some(after) = *retry_after {
        builder.insert_header((header::RETRY_AFTER, whole_seconds(after).to_string()));
    }
    if let Some(since) = *stale {
        builder.insert_header((stale::STALE, "true"));
        builder.insert_header((stale::SINCE, rfc3339(since)));
        let age = (clock::utc() - since).num_seconds().max(0);
        builder.insert_header((header::AGE, age.to_string()));
    }
    // API responses must not be cached or interpreted as HTML.
    builder.insert_header((header::CACHE_CONTROL, HeaderValue::from_static("no-store")));
    builder.insert_header((header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff")));
    builder
}

/// Rounds up, because clients would repeat their request without pause after `Retry-After: 0`.
fn whole_seconds(after: Duration) -> u64 {
    (after.as_secs() + u64::from(after.subsec_nanos() > 0)).max(1)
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
