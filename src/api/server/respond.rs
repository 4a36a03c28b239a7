//! Calls the function that answers a request, and sends its answer to the client.

use std::time::Duration;

use actix_web::http::{Method, StatusCode, header};
use actix_web::{HttpRequest, HttpResponse, HttpResponseBuilder, web};

use super::audited::Draft;
use super::follow::OpenStream;
use super::stream::{Busy, TableEntry};
use super::{authentication, body, follow, forward, stale};
use crate::agent::handle::{ApiRequest, ApiResponse, Request};
use crate::api::bodies::Left;
use crate::api::handlers::answer::Answer;
use crate::api::handlers::call::handle_request;
use crate::api::handlers::error::{Shape, error, json, text};
use crate::api::handlers::tasks::{is_task_path, no_path};
use crate::api::handlers::time::rfc3339;
use crate::api::handlers::{cluster, keyring, readiness, reload, schema};
use crate::api::routes::path::is_plain;
use crate::api::routes::pattern::pattern;
use crate::api::{ApiContext, FollowerRequests, ui};
use crate::clock;
use crate::report::audit::Trail;
use crate::report::metrics;

/// Answers every request.
pub(crate) async fn respond(
    request: HttpRequest,
    payload: web::Payload,
    context: web::Data<ApiContext>,
) -> HttpResponse {
    let busy = request.conn_data::<TableEntry>().map(TableEntry::busy);
    // If the guard refuses the request, it is refused below like any other.
    if let Some(file) = ui::answer(&request).filter(|_| context.guard.check(&request).is_ok()) {
        context.handle.metrics.http_request(pattern(request.path()), file.status().as_u16());
        return file;
    }
    let request_id = uuid::Uuid::new_v4().to_string();
    let path = request.path().to_owned();
    let mut draft = Draft::new(&context, &request, &request_id);
    let mut rest = None;
    let answer = dispatch(&request, payload, &context, &request_id, busy.as_ref(), &mut draft, &mut rest).await;
    draft.finish(&answer.response).await;
    context.handle.metrics.http_request(pattern(&path), answer.response.status);
    tracing::debug!(method = %request.method(), path, status = answer.response.status, request_id, "answered");
    let mut builder = write_head(&answer);
    match rest {
        Some(rest) => builder.streaming(rest.into_stream(busy)),
        None => builder.body(answer.response.body),
    }
}

/// Answers a request. `rest`: the body of a stream, which follows the answer.
async fn dispatch(
    http: &HttpRequest,
    payload: web::Payload,
    context: &ApiContext,
    request_id: &str,
    busy: Option<&Busy>,
    draft: &mut Draft,
    rest: &mut Option<OpenStream>,
) -> Answer {
    let (request, path) = (http, http.path());
    if let Err(why) = context.guard.check(request) {
        return error(StatusCode::FORBIDDEN, Shape::of(path), &why, request_id).into();
    }
    if *request.method() == Method::OPTIONS {
        return ApiResponse { status: 200, content_type: String::new(), body: Vec::new() }.into();
    }
    if !is_plain(request.method().as_str(), path) {
        return no_path(path, request_id).into();
    }
    let cluster = context.handle.cluster();
    let forwards = context.follower_requests == FollowerRequests::Forward;
    let leads_to_another = is_task_path(path) && forwards && cluster.high_availability && !cluster.leading;
    let caller = match authentication::check_request(request, context, path, leads_to_another).await {
        Ok(caller) => caller,
        Err(stopped) => {
            let (refused, caller) = *stopped;
            draft.set_caller(&caller);
            return refused.answer(path, request_id);
        }
    };
    draft.set_caller(&caller);
    if let Err(why) = body::is_json(request, path) {
        return error(StatusCode::BAD_REQUEST, Shape::WithId, &why, request_id).into();
    }
    if is_task_path(path) {
        let body = match body::read(request, payload, body::limits_of(path)).await {
            Ok(body) => body,
            Err((status, why)) => return error(status, Shape::of(path), &why, request_id).into(),
        };
        if !reads(request.method()) {
            busy.into_iter().for_each(Busy::changes);
        }
        let target = request.uri().path_and_query().map_or(path, |target| target.as_str());
        let method = if *request.method() == Method::HEAD { "GET" } else { request.method().as_str() };
        let (method, target, request_id) = (method.to_owned(), target.to_owned(), request_id.to_owned());
        if let Err(refused) = draft.begin(path, &body).await {
            return refused.into();
        }
        let changes = !reads(http.method());
        let request = ApiRequest { method, target, body, request_id, caller };
        let stream = if *http.method() == Method::GET { follow::begin(http, context, &request).await } else { None };
        return if changes {
            to_its_end(context, request, draft.take()).await
        } else if let Some((answer, open)) = stream {
            *rest = open;
            answer
        } else {
            forward::resolve(&context.handle, context.follower_requests, request).await
        };
    }
    if !reads(request.method()) {
        busy.into_iter().for_each(Busy::changes);
        if let Err(refused) = draft.begin(path, &[]).await {
            return refused.into();
        }
    }
    own(request, context, path, request_id).await.into()
}

/// Carries out and records a change even if the client disconnects.
async fn to_its_end(context: &ApiContext, request: ApiRequest, mut draft: Draft) -> Answer {
    let (handle, mode, request_id) = (context.handle.clone(), context.follower_requests, request.request_id.clone());
    let work = actix_web::rt::spawn(async move {
        let answer = forward::resolve(&handle, mode, request).await;
        draft.finish(&answer.response).await;
        answer
    });
    work.await.unwrap_or_else(|_| {
        // Not reached: a panic ends the process.
        error(StatusCode::INTERNAL_SERVER_ERROR, Shape::WithId, "the request was aborted", &request_id).into()
    })
}

fn reads(method: &Method) -> bool {
    matches!(*method, Method::GET | Method::HEAD | Method::OPTIONS)
}

/// Requests that every agent answers itself.
async fn own(request: &HttpRequest, context: &ApiContext, path: &str, request_id: &str) -> ApiResponse {
    let method = request.method();
    let reads = reads(method);
    let allowed = match path {
        "/v1/status/cluster" | "/status/cluster" | "/v1/cluster" | "/v1/health" | "/livez" | "/readyz" | "/leader"
        | "/metrics" | "/openapi.json" | "/v1/keyring" => reads,
        "/v1/cluster/leave" | "/v1/cluster/reload" => *method == Method::POST,
        _ => return text(StatusCode::NOT_FOUND, "404 page not found"),
    };
    if !allowed {
        let why = format!("'{method}' is not a method of {path}");
        return error(StatusCode::METHOD_NOT_ALLOWED, Shape::WithId, &why, request_id);
    }
    match path {
        "/v1/status/cluster" | "/status/cluster" => cluster::status(context, request.query_string(), request_id).await,
        "/v1/cluster" => cluster::overview(context, request.query_string(), request_id).await,
        "/v1/keyring" => keyring::list(&context.handle, request_id).await,
        "/v1/cluster/leave" => leave(context, request_id).await,
        "/v1/cluster/reload" => {
            context.audit.iter().for_each(Trail::reopen);
            reload::reload(context, request_id).await
        }
        "/v1/health" => match context.handle.health().not_ready {
            None => json(StatusCode::OK, &serde_json::json!({})),
            Some(why) => error(StatusCode::SERVICE_UNAVAILABLE, Shape::Plain, &why, request_id),
        },
        "/openapi.json" => ApiResponse {
            status: 200,
            content_type: "application/json".to_owned(),
            body: schema::DOCUMENT.as_bytes().to_vec(),
        },
        "/readyz" => readiness::ready(&context.handle, request.query_string()),
        "/livez" => readiness::live(&context.handle, request.query_string()),
        "/leader" => leader(context),
        "/metrics" => numbers(request, context),
        _ => text(StatusCode::NOT_FOUND, "404 page not found"),
    }
}

/// The metrics, in OpenMetrics for clients that ask for it.
fn numbers(request: &HttpRequest, context: &ApiContext) -> ApiResponse {
    let mut accepted = request.headers().get_all(header::ACCEPT).filter_map(|value| value.to_str().ok());
    let metrics = &context.handle.metrics;
    let (content_type, text) = if accepted.any(|value| value.contains("application/openmetrics-text")) {
        (metrics::CONTENT_TYPE, metrics.text())
    } else {
        (metrics::CLASSIC_CONTENT_TYPE, metrics.classic_text())
    };
    ApiResponse { status: 200, content_type: content_type.to_owned(), body: text.into_bytes() }
}

/// For load balancers: 200 on the agent whose own lease is live.
fn leader(context: &ApiContext) -> ApiResponse {
    let snapshot = context.handle.cluster();
    let view = &snapshot.view;
    if snapshot.leading {
        return text(StatusCode::OK, &format!("{} leads with epoch {}", view.observer, view.epoch));
    }
    let why = match (&view.leader, view.reason.as_str()) {
        (Some(leader), _) if *leader != view.observer => format!("{} follows {leader}", view.observer),
        (_, "") => format!("{} does not lead", view.observer),
        (_, reason) => format!("{} does not lead: {reason}", view.observer),
    };
    text(StatusCode::SERVICE_UNAVAILABLE, &why)
}

async fn leave(context: &ApiContext, request_id: &str) -> ApiResponse {
    match handle_request(&context.handle, Request::Leave).await {
        Ok(Ok(())) => {
            let left = context.handle.cluster().view.observer.to_string();
            json(StatusCode::OK, &Left { left, request_id: request_id.to_owned() })
        }
        Ok(Err(why)) => error(StatusCode::CONFLICT, Shape::WithId, &why, request_id),
        Err(silence) => error(silence.status(), Shape::WithId, silence.text(), request_id),
    }
}

fn write_head(answer: &Answer) -> HttpResponseBuilder {
    let Answer { response, retry_after, stale } = answer;
    // The status and the type of a forwarded answer come from another agent.
    let status = StatusCode::from_u16(response.status).unwrap_or(StatusCode::BAD_GATEWAY);
    let mut builder = HttpResponse::build(status);
    if let Ok(content_type) = header::HeaderValue::try_from(response.content_type.as_str())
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
    // Answers are valid only for the moment, and none of them is a web page.
    builder.insert_header((header::CACHE_CONTROL, "no-store"));
    builder.insert_header((header::X_CONTENT_TYPE_OPTIONS, "nosniff"));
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
