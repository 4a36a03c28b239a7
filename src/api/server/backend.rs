//! Terraform's `http` backend for the runs of this agent: `GET`, `POST`, `DELETE`, `LOCK` and `UNLOCK` of
//! `/v1/state/<task>`.
//!
//! The backend has its own loopback listener, regardless of the API address: only processes of this machine can
//! connect, and only the run that knows its secret gets a response. It outlives the API, so that runs can still save
//! their state while the agent stops.
//!
//! Terraform (1.4 to 1.14) treats 200 and 204 as success; for `GET`, 204 and 404 mean "no state"; for `LOCK`, 423 and
//! 409 are a rejection with lock information in the body. It retries after 5xx and broken connections, twice by
//! default. Everything else is an error. After a rejected `POST` it writes `errored.tfstate` to its directory.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use actix_web::http::{ConnectionType, Method, StatusCode, header};
use actix_web::{App, HttpRequest, HttpResponse, web};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use parking_lot::Mutex;
use quorate_agent::handle::MetricsText;
use quorate_base::clock;
use quorate_base::runtime;
use quorate_base::socket_owner::TrustedUsers;
use quorate_core::state::{
    StateAccess, StateAuthError, StateCall, StateCaller, StateRequest, StateResponse, StateService, content_md5,
};
use quorate_core::task::RunId;
use quorate_run::state::RunCredentials;
use serde_json::json;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use super::body;
use super::guard::Guard;
use super::listen::Listener;
use super::stream::{RequestGuard, TableEntry};
use crate::handlers::error::JSON;
use crate::handlers::query::form_pairs;
use crate::handlers::state::error_status;
use crate::{ServeError, limits, server};

const PREFIX: &str = "/v1/state/";
/// The header for a checksum. Terraform 1.x sends it with states and lock infos only; the base64 MD5 has 24 characters.
const CONTENT_MD5: &str = "content-md5";

/// The listener for runs.
#[derive(Debug)]
pub struct RunListener {
    addr: SocketAddr,
    stopped: oneshot::Receiver<io::Result<()>>,
}

impl RunListener {
    /// Returns the address that runs connect to.
    pub fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// Waits until the listener has stopped, at most five seconds after the start of the shutdown.
    pub async fn stopped(self) -> io::Result<()> {
        self.stopped.await.unwrap_or_else(|_| Err(io::Error::other("the state thread exited unexpectedly")))
    }
}

/// The context that all handlers share.
struct RunApiContext {
    service: Arc<dyn StateService>,
    credentials: RunCredentials,
    guard: Guard,
    shutdown: CancellationToken,
    /// When each waiting run started waiting for a leader (monotonic clock).
    leader_waits: Mutex<BTreeMap<RunId, Duration>>,
}

impl RunApiContext {
    /// Returns when a run started waiting for a leader, if an earlier request is still unanswered.
    fn leader_wait_start(&self, access: &StateAccess) -> Option<Duration> {
        self.leader_waits.lock().get(&access.token.run).copied()
    }

    /// Records that a request from `requested_at` has just failed. Returns when the run started waiting. An attempt that
    /// hung on this agent's disk was no search for a leader, and does not use up the time for one.
    fn begin_leader_wait(&self, access: &StateAccess, requested_at: Duration) -> Duration {
        let started_at = requested_at.max(clock::now().mono.saturating_sub(limits::RETRY_WINDOW_MIN));
        *self.leader_waits.lock().entry(access.token.run).or_insert(started_at)
    }

    fn clear_leader_wait(&self, access: &StateAccess) {
        self.leader_waits.lock().remove(&access.token.run);
    }
}

impl fmt::Debug for RunApiContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RunApiContext").finish_non_exhaustive()
    }
}

/// Listens on a port of 127.0.0.1 (0: a free one) and serves in a separate thread until `shutdown` is canceled. Cancel
/// it only after the end of the agent's runs.
pub fn serve_runs(
    port: u16,
    service: Arc<dyn StateService>,
    credentials: RunCredentials,
    shutdown: CancellationToken,
) -> Result<RunListener, ServeError> {
    let bind_addr = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    let listener =
        TcpListener::bind(bind_addr).map_err(|source| ServeError::Bind { addr: bind_addr.into(), source })?;
    serve_runs_on(listener, service, credentials, shutdown)
}

/// Serves the state backend on a socket that is already listening.
pub fn serve_runs_on(
    listener: TcpListener,
    service: Arc<dyn StateService>,
    credentials: RunCredentials,
    shutdown: CancellationToken,
) -> Result<RunListener, ServeError> {
    let addr = listener.local_addr().map_err(ServeError::Thread)?;
    let context = RunApiContext {
        service,
        credentials,
        guard: Guard::new(Some(addr), &[]),
        shutdown,
        leader_waits: Mutex::default(),
    };
    let (result_tx, stopped) = oneshot::channel();
    std::thread::Builder::new()
        .name("state".to_owned())
        .spawn(move || {
            let outcome = server::system().block_on(run(context, listener));
            if let Err(error) = &outcome {
                tracing::error!(%error, "the state listener stopped");
            }
            // The receiver is gone if the process is exiting for another reason.
            drop(result_tx.send(outcome));
        })
        .map_err(ServeError::Thread)?;
    Ok(RunListener { addr, stopped })
}

async fn run(context: RunApiContext, listener: TcpListener) -> io::Result<()> {
    let shutdown = context.shutdown.clone();
    let app_data = web::Data::new(context);
    let app = || App::new().app_data(app_data.clone()).default_service(web::to(respond));
    let listen_config = server::ListenConfig {
        listener: Listener::Tcp(listener),
        tls: None,
        limits: limits::RUN_CONNECTIONS,
        trusted_users: TrustedUsers::All,
    };
    server::serve(listen_config, app, Arc::new(NoConnectionMetrics), shutdown).await
}

/// A no-op metrics sink, because connection metrics cover only the API listener.
#[derive(Debug)]
struct NoConnectionMetrics;

impl MetricsText for NoConnectionMetrics {
    fn text(&self) -> String {
        String::new()
    }
}

async fn respond(request: HttpRequest, payload: web::Payload, context: web::Data<RunApiContext>) -> HttpResponse {
    let request_guard = request.conn_data::<TableEntry>().map(TableEntry::begin_request);
    let mut response = match authenticate(&request, &context) {
        Err(rejection) => *rejection,
        Ok((task, access)) => match parse_request(&request, payload).await {
            Err(error) => error_response(error.status(), &error.to_string()),
            Ok(state_request) => {
                let caller = StateCaller::Run { token: access.token, agent: context.credentials.agent().clone() };
                let call = StateCall { task: task.into(), caller, request: state_request };
                // A run's reads are protected from eviction like writes, because Terraform would fail if one were
                // aborted.
                request_guard.iter().for_each(RequestGuard::mark_as_write);
                to_http_response(call_with_retries(&context, call, &access).await)
            }
        },
    };
    // If this process is stopped, the relay can take over only a connection that is not accepted yet.
    response.head_mut().set_connection_type(ConnectionType::Close);
    tracing::debug!(method = %request.method(), path = request.path(), status = response.status().as_u16(), "served state request");
    response
}

/// Authenticates the run that sent the request. Returns its task name and state access.
fn authenticate(request: &HttpRequest, context: &RunApiContext) -> Result<(String, StateAccess), Box<HttpResponse>> {
    context
        .guard
        .check(request)
        .map_err(|error| Box::new(error_response(StatusCode::FORBIDDEN, &error.to_string())))?;
    let Some(task) = request.path().strip_prefix(PREFIX).filter(|task| !task.is_empty()) else {
        return Err(
            error_response(StatusCode::NOT_FOUND, "this listener only serves task state: /v1/state/<task>").into()
        );
    };
    let (username, password) = basic_auth(request).unwrap_or_default();
    match context.credentials.authenticate(&username, &password, task) {
        Ok(access) => Ok((task.to_owned(), access)),
        Err(denied @ StateAuthError::InvalidCredentials) => {
            let mut response = error_response(StatusCode::UNAUTHORIZED, &denied.to_string());
            let challenge = header::HeaderValue::from_static("Basic realm=\"runs of this agent\"");
            response.headers_mut().insert(header::WWW_AUTHENTICATE, challenge);
            Err(response.into())
        }
        Err(denied @ StateAuthError::WrongTask) => {
            Err(error_response(StatusCode::FORBIDDEN, &denied.to_string()).into())
        }
    }
}

/// The user name and password of the request.
fn basic_auth(request: &HttpRequest) -> Option<(String, String)> {
    let value = request.headers().get(header::AUTHORIZATION)?.to_str().ok()?;
    let (scheme, encoded) = value.split_once(' ')?;
    if !scheme.eq_ignore_ascii_case("basic") {
        return None;
    }
    let text = String::from_utf8(STANDARD.decode(encoded.trim()).ok()?).ok()?;
    text.split_once(':').map(|(username, password)| (username.to_owned(), password.to_owned()))
}

/// Why the request of a run cannot be read.
#[derive(Debug, thiserror::Error)]
enum RequestError {
    #[error("method '{0}' is not allowed for a state")]
    Method(Method),
    #[error(transparent)]
    Body(#[from] body::BodyError),
    #[error("the body does not match its Content-MD5")]
    ChecksumMismatch,
}

impl RequestError {
    fn status(&self) -> StatusCode {
        match self {
            Self::Method(_) => StatusCode::METHOD_NOT_ALLOWED,
            Self::Body(error) => error.status(),
            Self::ChecksumMismatch => StatusCode::BAD_REQUEST,
        }
    }
}

/// Reads the request of a run and checks the MD5 of its body.
async fn parse_request(request: &HttpRequest, mut payload: web::Payload) -> Result<StateRequest, RequestError> {
    let method = request.method().as_str();
    let lock_id = form_pairs(request.query_string()).into_iter().find(|(key, _)| key == "ID").map(|(_, id)| id);
    match method {
        "GET" => return Ok(StateRequest::Get { version: None }),
        "DELETE" => return Ok(StateRequest::Delete { lock_id }),
        "POST" | "LOCK" | "UNLOCK" => {}
        _ => return Err(RequestError::Method(request.method().clone())),
    }
    let limit = if *request.method() == Method::POST { limits::STATE_CONTENT } else { limits::BODY };
    let body = body::read(request, &mut payload, limit).await;
    if matches!(body, Err(body::BodyError::TooLarge(_))) {
        body::discard(payload, limit).await;
    }
    let body = body?;
    // Hashing a large state is slow and must not block other runs.
    let (md5, body) = runtime::spawn_blocking(move || (content_md5(&body), body)).await;
    if request
        .headers()
        .get(CONTENT_MD5)
        .is_some_and(|header_md5| header_md5.as_bytes() != STANDARD.encode(md5).as_bytes())
    {
        return Err(RequestError::ChecksumMismatch);
    }
    Ok(match method {
        "POST" => StateRequest::Put { lock_id, content: body },
        "LOCK" => StateRequest::Lock { info: body },
        _ => StateRequest::Unlock { info: body },
    })
}

/// Retries until a leader responds, so that a run can save its state through the next leader. Every request is safe to
/// retry.
///
/// Without a leader, the run is interrupted and then killed after its `grace`. After half of that period, its requests
/// are rejected with 409, which Terraform does not retry. This leaves time to write the state to a file.
async fn call_with_retries(context: &RunApiContext, call: StateCall, access: &StateAccess) -> StateResponse {
    let retry_window = (access.retry_window.min(limits::RETRY_WINDOW_MAX) / 2).max(limits::RETRY_WINDOW_MIN);
    let requested_at = clock::now().mono;
    let mut deadline = context.leader_wait_start(access).map(|started_at| started_at + retry_window);
    let mut last_error = "the leader did not respond".to_owned();
    loop {
        // A call with a large state can be slow. After a failure, first send a probe that times out with the retry
        // window.
        let has_leader = match deadline {
            Some(deadline) => {
                let timeout = deadline.saturating_sub(clock::now().mono).max(limits::STATE_PROBE_TIMEOUT);
                try_call(context, &StateCall::probe(), timeout, &mut last_error).await.is_some()
            }
            None => true,
        };
        if has_leader
            && let Some(response) = try_call(context, &call, limits::STATE_ATTEMPT_TIMEOUT, &mut last_error).await
        {
            context.clear_leader_wait(access);
            return response;
        }
        let deadline = *deadline.get_or_insert_with(|| context.begin_leader_wait(access, requested_at) + retry_window);
        if clock::now().mono >= deadline {
            return StateResponse::Conflict(format!("the state cannot be stored: {last_error}"));
        }
        tokio::select! {
            () = context.shutdown.cancelled() => return StateResponse::NoLeader(last_error),
            () = tokio::time::sleep(limits::RETRY_DELAY) => {}
        }
    }
}

/// Makes one attempt and returns the leader's response. On failure or timeout, stores any known reason in `last_error`.
async fn try_call(
    context: &RunApiContext,
    call: &StateCall,
    timeout: Duration,
    last_error: &mut String,
) -> Option<StateResponse> {
    match tokio::time::timeout(timeout, context.service.handle_borrowed(call)).await.ok()? {
        StateResponse::NoLeader(reason) | StateResponse::Unknown(reason) => {
            *last_error = reason;
            None
        }
        response => Some(response),
    }
}

fn to_http_response(response: StateResponse) -> HttpResponse {
    match response {
        StateResponse::Content { md5, content } => HttpResponse::Ok()
            .content_type(JSON)
            .insert_header((CONTENT_MD5, STANDARD.encode(md5)))
            .insert_header((header::CACHE_CONTROL, "no-store"))
            .body(content),
        StateResponse::Nothing => HttpResponse::NotFound().finish(),
        StateResponse::Done => HttpResponse::Ok().finish(),
        StateResponse::Locked { info } => HttpResponse::build(StatusCode::LOCKED).content_type(JSON).body(info),
        StateResponse::Fenced { leader, epoch, reason } => {
            // Terraform reads the body of a rejected LOCK as lock info and shows its ID.
            let body = json!({
                "ID": format!("none: {reason}"),
                "error": {"message": reason},
                "leader": leader.to_string(),
                "epoch": epoch.0,
            });
            HttpResponse::Conflict().json(body)
        }
        other => {
            let (status, message) = error_status(&other);
            error_response(status, &message)
        }
    }
}

fn error_response(status: StatusCode, message: &str) -> HttpResponse {
    HttpResponse::build(status).json(json!({"ID": format!("none: {message}"), "error": {"message": message}}))
}
