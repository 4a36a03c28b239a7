//! The HTTP client for the API of an agent, over TCP, TLS or a Unix socket.

use std::error::Error;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::time::Duration;

use reqwest::header::{AUTHORIZATION, HeaderValue};
use reqwest::{Method, RequestBuilder, StatusCode, Url};
use serde_json::Value;
use tokio::runtime::Runtime;

use super::address::Address;
use super::client_error::ClientError;
use super::color::{clean, clean_lines};
use super::leader_wait::LeaderWait;
use super::token_source::Token;
use crate::api::Endpoint;
use crate::api::bodies::{ErrorBody, Failure};
use crate::tls::{self, Probe, TlsProblem, causes};

/// Timeout of an answer: the agent itself needs up to 65 s for commands.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(75);

/// Maximum size of an answer. The largest one is a Terraform state.
const ANSWER_MAX: usize = crate::state::CONTENT_MAX + (1 << 20);

/// A client of one agent.
#[derive(Debug)]
pub(super) struct Client {
    /// The agent's address, for messages.
    shown: String,
    base: String,
    http: reqwest::Client,
    runtime: Runtime,
    probe: Option<Probe>,
    /// Whether the client presents a certificate.
    has_client_certificate: bool,
    token: Option<Token>,
    request_timeout: Option<Duration>,
    leader_wait: LeaderWait,
}

impl Client {
    /// Uses the address of the flags, else that of the environment, else the default.
    pub(super) fn new(address: &Address) -> Result<Self, ClientError> {
        Self::with(address, Some(RESPONSE_TIMEOUT))
    }

    /// The same without a timeout, for requests that run Terraform.
    pub(super) fn without_timeout(address: &Address) -> Result<Self, ClientError> {
        Self::with(address, None)
    }

    /// A client for commands that move a state, which may be large.
    pub(super) fn for_states(address: &Address) -> Result<Self, ClientError> {
        Self::with(address, Some(Duration::from_mins(10)))
    }

    /// A client for commands that also show a cluster without a leader.
    pub(super) fn without_leader_wait(address: &Address) -> Result<Self, ClientError> {
        Ok(Self { leader_wait: LeaderWait::new(Duration::ZERO), ..Self::new(address)? })
    }

    /// A client for commands that repeat a short request until a deadline of their own.
    pub(super) fn for_polling(address: &Address) -> Result<Self, ClientError> {
        Self::with(address, Some(Duration::from_secs(10)))
    }

    fn with(address: &Address, request_timeout: Option<Duration>) -> Result<Self, ClientError> {
        let place = Origin::of(&address.url()?)?;
        let setting = |why: &dyn std::fmt::Display| ClientError::Setting(why.to_string());
        // Without TLS, the certificate files are not read.
        let trust = if place.is_sealed() { address.trust()?.client() } else { tls::Client::default() };
        let config = trust.config().map_err(|error| setting(&format!("{}: {}", error.path.display(), error.why)))?;
        let has_client_certificate = trust.identity.is_some();
        let probe = place.url().filter(|_| place.is_sealed()).and_then(|url| {
            let host = url.host_str()?.to_owned();
            Some(Probe::new(&host, url.port_or_known_default()?, &host, has_client_certificate, &config))
        });
        let mut builder = crate::http_client::builder(config)
            .connect_timeout(RESPONSE_TIMEOUT)
            // Agents are on the local network, so the environment's proxy does not apply.
            .no_proxy()
            .redirect(reqwest::redirect::Policy::none());
        if let Some(socket) = &place.socket {
            builder = builder.unix_socket(socket.as_path());
        }
        let http = builder.build().map_err(|error| setting(&causes(&error)))?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| setting(&error))?;
        let token = address.token()?;
        Ok(Self {
            shown: place.shown,
            base: place.base,
            http,
            runtime,
            probe,
            has_client_certificate,
            token,
            request_timeout,
            leader_wait: LeaderWait::new(address.leader_wait()?),
        })
    }

    /// Sends a request without a body.
    pub(super) fn call(&self, endpoint: Endpoint) -> Result<Value, ClientError> {
        // Some proxies refuse a POST without a length.
        let is_post = endpoint.method() == "POST";
        let request = self.request(endpoint);
        self.answer(if is_post { request.header("content-length", 0) } else { request })
    }

    /// The same with a typed answer.
    pub(super) fn fetch<T: serde::de::DeserializeOwned>(&self, endpoint: Endpoint) -> Result<T, ClientError> {
        self.typed(&self.call(endpoint)?)
    }

    /// Sends a request with a JSON body.
    pub(super) fn send(&self, endpoint: Endpoint, body: &Value) -> Result<Value, ClientError> {
        self.answer(self.request(endpoint).json(body))
    }

    /// Passes the answer to `take` piece by piece. The inner error is one of `take`, which ends the request.
    pub(super) fn stream(
        &self,
        endpoint: Endpoint,
        mut take: impl FnMut(&[u8]) -> std::io::Result<()>,
    ) -> Result<std::io::Result<()>, ClientError> {
        // Without a timeout, because a run may print nothing for hours.
        let mut response = self.open(self.plain(endpoint))?;
        while let Some(chunk) = self.runtime.block_on(response.chunk()).map_err(|error| self.unreachable(&error))? {
            if let Err(error) = take(&chunk) {
                return Ok(Err(error));
            }
        }
        Ok(Ok(()))
    }

    /// Returns the answer unparsed, for Terraform states.
    pub(super) fn get_bytes(&self, endpoint: Endpoint) -> Result<Vec<u8>, ClientError> {
        self.read(self.request(endpoint))
    }

    /// Reads a path that answers 200 or 503 with a body. Returns whether it was 200, and the body.
    pub(super) fn get_whether(&self, endpoint: Endpoint) -> Result<(bool, Value), ClientError> {
        let request = self.request(endpoint);
        let (status, body) = self.runtime.block_on(whole(request)).map_err(|error| self.no_answer(error))?;
        if !status.is_success() && status != StatusCode::SERVICE_UNAVAILABLE {
            return Err(self.refusal(status, &body));
        }
        match serde_json::from_slice(&body) {
            Ok(value) => Ok((status.is_success(), value)),
            Err(error) => Err(ClientError::Strange(self.shown.clone(), error.to_string())),
        }
    }

    pub(super) fn put_bytes(&self, endpoint: Endpoint, body: &[u8]) -> Result<Value, ClientError> {
        let request = self.request(endpoint).header("content-type", "application/json");
        self.answer(request.body(body.to_vec()))
    }

    /// Sends a body of this size, which `next` returns piece by piece. An empty piece is its end.
    pub(super) fn put_pieces(
        &self,
        endpoint: Endpoint,
        size: u64,
        next: impl FnMut() -> std::io::Result<Vec<u8>> + Send + 'static,
    ) -> Result<Value, ClientError> {
        let pieces = std::iter::repeat_with(next).take_while(|piece| !piece.as_ref().is_ok_and(Vec::is_empty));
        let request = self.plain(endpoint).header("content-type", "application/octet-stream");
        let body = reqwest::Body::wrap_stream(futures_util::stream::iter(pieces));
        self.answer(request.header("content-length", size).body(body))
    }

    /// Reads a typed answer.
    pub(super) fn typed<T: serde::de::DeserializeOwned>(&self, value: &Value) -> Result<T, ClientError> {
        T::deserialize(value).map_err(|error| ClientError::Strange(self.shown.clone(), error.to_string()))
    }

    fn request(&self, endpoint: Endpoint) -> RequestBuilder {
        let request = self.plain(endpoint);
        match self.request_timeout {
            Some(request_timeout) => request.timeout(request_timeout),
            None => request,
        }
    }

    /// A request without a timeout.
    fn plain(&self, endpoint: Endpoint) -> RequestBuilder {
        let (method, target) = endpoint.into_parts();
        let method = Method::from_bytes(method.as_bytes()).expect("each route has a valid method");
        let mut request = self.http.request(method, format!("{}{target}", self.base));
        let header = self.token.as_ref().and_then(|token| HeaderValue::try_from(token.bearer()).ok());
        if let Some(mut header) = header {
            header.set_sensitive(true);
            request = request.header(AUTHORIZATION, header);
        }
        request
    }

    fn answer(&self, request: RequestBuilder) -> Result<Value, ClientError> {
        serde_json::from_slice(&self.read(request)?)
            .map_err(|error| ClientError::Strange(self.shown.clone(), error.to_string()))
    }

    fn read(&self, request: RequestBuilder) -> Result<Vec<u8>, ClientError> {
        self.runtime.block_on(body(&mut self.open(request)?)).map_err(|error| self.no_answer(error))
    }

    /// Sends a request until a leader takes it or the wait is over. Returns a successful answer, before its body.
    fn open(&self, mut request: RequestBuilder) -> Result<reqwest::Response, ClientError> {
        loop {
            let copy = request.try_clone();
            // `send` starts its timer at once, which needs the runtime.
            let mut response =
                self.runtime.block_on(async { request.send().await }).map_err(|error| self.unreachable(&error))?;
            if response.status().is_success() {
                if !response.headers().contains_key("x-quorate-stale") {
                    self.leader_wait.end();
                }
                return Ok(response);
            }
            let body = self.runtime.block_on(body(&mut response)).map_err(|error| self.no_answer(error))?;
            let refusal = self.refusal(response.status(), &body);
            request = copy.filter(|_| self.leader_wait.retries(&refusal)).ok_or(refusal)?;
        }
    }

    /// `None`: the answer is too large.
    fn no_answer(&self, error: Option<reqwest::Error>) -> ClientError {
        match error {
            Some(error) => self.unreachable(&error),
            None => ClientError::Strange(self.shown.clone(), format!("its answer is larger than {ANSWER_MAX} bytes")),
        }
    }

    fn refusal(&self, status: StatusCode, body: &[u8]) -> ClientError {
        let Failure { error, request_id, change } = serde_json::from_slice(body).unwrap_or_else(|_| {
            let message = super::table::cut(String::from_utf8_lossy(body).trim(), 300);
            Failure { error: ErrorBody { message, code: None }, request_id: None, change: None }
        });
        let code = error.code_or_inferred(status.as_u16());
        let message = clean_lines(error.message.trim());
        ClientError::Refusal {
            status,
            code,
            message,
            request_id,
            hint: self.hint(status),
            change: change.map(|it| Box::new(it.into())),
        }
    }

    /// A hint what to do about a refusal.
    fn hint(&self, status: StatusCode) -> String {
        match (status, &self.token) {
            (StatusCode::UNAUTHORIZED, None) => {
                "\nset QUORATE_TOKEN, or give -token-file FILE; on the agent's host its administrator needs no token: \
                 -http-addr unix://DATA_DIR/admin.sock"
                    .to_owned()
            }
            (StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN, Some(token)) => {
                format!("\nthe token came from {}", clean(&token.from))
            }
            _ => String::new(),
        }
    }

    fn unreachable(&self, error: &reqwest::Error) -> ClientError {
        let shown = self.shown.clone();
        let hung_up = !error.is_connect() && !error.is_timeout();
        let tls_problem = match (tls::tls_problem(error, self.has_client_certificate), &self.probe) {
            (None, Some(probe)) if hung_up => probe.reason(),
            (vague @ Some(TlsProblem::HandshakeFailure), Some(probe)) => probe.reason().or(vague),
            // A server that does not speak HTTP may speak TLS. If it does, that is the reason.
            (None, None) if hung_up && self.speaks_tls() => Some(TlsProblem::ServerNeedsTls),
            (tls_problem, _) => tls_problem,
        };
        if let Some(tls_problem) = tls_problem {
            return ClientError::Tls(shown, tls_problem);
        }
        match io_kind(error) {
            Some(ErrorKind::ConnectionRefused) => ClientError::Refused(shown),
            _ if error.is_timeout() => ClientError::Unreachable(shown, "no answer in time".to_owned()),
            _ => ClientError::Unreachable(shown, causes(error)),
        }
    }

    /// Whether a TLS server is at this address, trusted or not.
    fn speaks_tls(&self) -> bool {
        let url = Url::parse(&self.shown).ok().filter(|url| url.scheme() == "http");
        let probe = url.and_then(|url| Probe::for_anybody(url.host_str()?, url.port_or_known_default()?));
        probe.is_some_and(|probe| probe.speaks_tls())
    }
}

/// Status and body. `Err(None)`: the body is too large.
async fn whole(request: RequestBuilder) -> Result<(StatusCode, Vec<u8>), Option<reqwest::Error>> {
    let mut response = request.send().await.map_err(Some)?;
    let body = body(&mut response).await?;
    Ok((response.status(), body))
}

async fn body(response: &mut reqwest::Response) -> Result<Vec<u8>, Option<reqwest::Error>> {
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(Some)? {
        if body.len() + chunk.len() > ANSWER_MAX {
            return Err(None);
        }
        body.extend_from_slice(&chunk);
    }
    Ok(body)
}

/// The kind of the I/O error inside another error.
fn io_kind(error: &reqwest::Error) -> Option<ErrorKind> {
    let mut cause = error.source();
    while let Some(error) = cause {
        if let Some(io) = error.downcast_ref::<std::io::Error>() {
            return Some(io.kind());
        }
        cause = error.source();
    }
    None
}

/// The address of an agent.
#[derive(Debug, PartialEq, Eq)]
struct Origin {
    /// The address as the user wrote it, with its scheme and without a slash at the end.
    shown: String,
    /// The beginning of request URLs.
    base: String,
    socket: Option<PathBuf>,
}

impl Origin {
    fn of(address: &str) -> Result<Self, ClientError> {
        let shown = if address.contains("://") { address.to_owned() } else { format!("http://{address}") };
        if let Some(path) = shown.strip_prefix("unix://").filter(|path| !path.is_empty()) {
            let socket = Some(PathBuf::from(path));
            return Ok(Self { base: "http://localhost".to_owned(), socket, shown });
        }
        let shown = shown.trim_end_matches('/').to_owned();
        let known = shown.starts_with("http://") || shown.starts_with("https://");
        if known { Ok(Self { base: shown.clone(), socket: None, shown }) } else { Err(ClientError::Scheme(shown)) }
    }

    fn is_sealed(&self) -> bool {
        self.base.starts_with("https://")
    }

    fn url(&self) -> Option<Url> {
        Url::parse(&self.base).ok()
    }
}

impl From<ClientError> for super::output::Failure {
    fn from(error: ClientError) -> Self {
        Self::new(error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_may_lack_its_scheme() {
        let base = |address: &str| Origin::of(address).map(|place| place.base);
        assert_eq!(base("10.0.0.1:8558").unwrap(), "http://10.0.0.1:8558");
        assert_eq!(base("http://a:1/").unwrap(), "http://a:1");
        assert_eq!(base("https://a:1").unwrap(), "https://a:1");
        assert!(base("ftp://a:1").is_err() && base("unix://").is_err());
        let socket = Origin::of("unix:///run/q.sock").unwrap();
        assert_eq!((socket.shown.as_str(), socket.socket), ("unix:///run/q.sock", Some("/run/q.sock".into())));
    }

    #[test]
    fn a_refusal_has_its_reason_and_the_request() {
        let status = StatusCode::BAD_REQUEST;
        let (message, request_id) = ("no".to_owned(), Some("r-1".to_owned()));
        let code = crate::api::bodies::ErrorCode::Invalid;
        let refusal = ClientError::Refusal { status, code, message, request_id, hint: String::new(), change: None };
        assert_eq!(refusal.with_reason(), "400 Bad Request: no, see logs for more details (Request ID: r-1)");
        assert_eq!(refusal.to_string(), "request returned 400 status code with error: no");
    }
}
