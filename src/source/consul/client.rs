//! A client for single requests to Consul's HTTP API.

use std::error::Error;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use quorate_base::http_client::with_default_scheme;
use quorate_base::secret::without_credentials;
use quorate_base::tls::TlsProblem;
use reqwest::header::{ACCEPT_ENCODING, CONTENT_ENCODING};
use reqwest::{Method, StatusCode, Url};
use serde_json::Value;
use tokio::time::Instant;

use super::error::ConsulError;
use super::request::{Blocking, Endpoint, Scope};
use super::response::{Content, parse};
use super::settings::Credentials;
use super::{Settings, gzip};
use crate::http::{self, Http, HttpError, ServerAddress, format_causes, unix_socket_path};

/// Maximum response size, before and after decompression. A KV prefix may be large, and 5,000 instances of 500 services take about 10 MiB.
const RESPONSE_MAX: usize = 128 * 1024 * 1024;
/// What must be escaped in a segment before `Url` gets the path.
const SEGMENT_ESCAPES: &AsciiSet = &CONTROLS.add(b' ').add(b'/').add(b'\\').add(b'%').add(b'?').add(b'#');
/// Maximum number of bytes retained from an error response.
const ERROR_MAX: usize = 4 * 1024;
/// Timeout for blocking queries. Consul responds after the wait time plus up to 1/16 of it, so a much slower request
/// was lost.
const BLOCKING_TIMEOUT: Duration = Duration::from_mins(1);
/// Timeout for non-blocking requests.
pub(super) const READ_TIMEOUT: Duration = Duration::from_secs(30);
/// How long to cache that ACLs are disabled, because Consul then logs each ACL request as an error. Enabling ACLs
/// requires a restart, and a lost connection clears the cache immediately.
const ACLS_DISABLED_TTL: Duration = Duration::from_mins(10);
/// A request that fails within this time may have been rejected in the TLS handshake.
const HANDSHAKE_TIME: Duration = Duration::from_secs(2);

/// A response and its index.
#[derive(Debug, Clone)]
pub(crate) struct Reply {
    /// `X-Consul-Index`, or 0 if missing. The content can change without it: when an instance gets another service
    /// name, or a permission changes.
    pub(crate) index: u64,
    pub(crate) content: Content,
    /// `X-Consul-Results-Filtered-By-ACLs`. Without it, entries may be hidden too.
    pub(crate) is_filtered: bool,
}

impl Reply {
    /// Creates a server's unfiltered response.
    pub(crate) fn new(index: u64, content: Content) -> Self {
        Self { index, content, is_filtered: false }
    }
}

/// A client with its token.
#[derive(Clone)]
pub struct Client {
    http: Http,
    base: Url,
    address: String,
    settings: Arc<Settings>,
    /// See [`Self::pin_credentials`].
    pinned_credentials: Option<Credentials>,
    /// See [`Settings::require_acl_check`].
    pub(super) requires_acl_check: bool,
    /// Whether Consul has ever responded.
    has_responded: Arc<AtomicBool>,
    /// When Consul reported that ACLs are disabled.
    acls_disabled_at: Arc<Mutex<Option<Instant>>>,
}

impl std::fmt::Debug for Client {
    /// Omits the token and password.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Client").field("address", &self.address).finish_non_exhaustive()
    }
}

impl Client {
    /// Reads the certificates. Does not connect yet.
    pub async fn new(settings: &Settings) -> Result<Self, ConsulError> {
        let mut server = server_address(settings)?;
        let tls = settings.tls.clone().unwrap_or_default();
        let http = http::client(&tls, &settings.transport, &mut server, 8500).await;
        let http = http.map_err(settings_error)?;
        Ok(Self {
            http,
            base: server.base,
            address: without_credentials(&settings.address),
            settings: Arc::new(settings.clone()),
            pinned_credentials: None,
            requires_acl_check: settings.require_acl_check,
            has_responded: Arc::default(),
            acls_disabled_at: Arc::default(),
        })
    }

    /// Whether [`Self::new`] would accept these settings and their files. Sends no request.
    pub fn check(settings: &Settings) -> Result<(), ConsulError> {
        let tls = settings.tls.clone().unwrap_or_default();
        http::check(&tls, &server_address(settings)?).map_err(settings_error)
    }

    /// Returns the credentials for the next request.
    pub fn credentials(&self) -> Credentials {
        self.pinned_credentials.clone().unwrap_or_else(|| self.settings.current_credentials())
    }

    /// Whether the token's file was unusable when it was last read.
    pub fn is_token_stale(&self) -> bool {
        self.settings.token.is_stale()
    }

    /// Whether Vault issues the credentials, so that they differ after each restart.
    pub fn has_leased_credentials(&self) -> bool {
        self.settings.leased_credentials.get().is_some()
    }

    /// Rereads the credentials, and uses them until the next call. Returns whether they changed. A permission check
    /// says nothing about a response that was read with another token.
    pub(super) fn pin_credentials(&mut self) -> bool {
        let current = self.settings.current_credentials();
        self.pinned_credentials.replace(current.clone()).is_some_and(|previous| previous != current)
    }

    /// Sends a non-blocking query.
    pub(crate) async fn query(&self, endpoint: &Endpoint) -> Result<Content, ConsulError> {
        Ok(self.query_with_index(endpoint, None).await?.content)
    }

    /// Sends a query, and returns the response with its index.
    pub(crate) async fn query_with_index(
        &self,
        endpoint: &Endpoint,
        blocking: Option<Blocking>,
    ) -> Result<Reply, ConsulError> {
        endpoint.check_name()?;
        let response = loop {
            tokio::select! {
                biased;
                response = self.send(self.get(endpoint, blocking)) => break response?,
                () = self.http.route.address_lost() => {}
            }
        };
        self.has_responded.store(true, Ordering::Relaxed);
        let status = response.status();
        let header = |name| response.headers().get(name).and_then(|value| value.to_str().ok());
        let index = header("X-Consul-Index").and_then(|text| text.parse().ok()).unwrap_or(0);
        let is_filtered = header("X-Consul-Results-Filtered-By-ACLs") == Some("true");
        let leaderless = header("X-Consul-KnownLeader") == Some("false");
        let is_missing_key = status == StatusCode::NOT_FOUND && matches!(endpoint, Endpoint::Kv(_));
        let body = self.body(response, endpoint).await?;
        let is_success = status.is_success() || is_missing_key && body.is_empty();
        // Behind a gateway, a restart of Consul shows only as an error.
        if is_filtered || !is_success {
            self.clear_acl_cache();
        }
        if !is_success {
            return Err(self.response_error(status, &body));
        }
        if leaderless {
            return Err(ConsulError::Leaderless);
        }
        let content = parse(endpoint, status.as_u16(), &body).map_err(|message| ConsulError::InvalidResponse {
            path: format!("/{}", endpoint.path().join("/")),
            why: message,
        })?;
        Ok(Reply { index, content, is_filtered })
    }

    /// The request that reads an endpoint.
    pub(super) fn get(&self, endpoint: &Endpoint, blocking: Option<Blocking>) -> reqwest::RequestBuilder {
        self.get_path(&endpoint.path(), endpoint, blocking)
    }

    /// The request that reads a service's `service-defaults` config entry.
    pub(super) fn get_service_defaults(&self, scope: &Scope, name: &str) -> reqwest::RequestBuilder {
        // The node list has no parameters other than its scope.
        self.get_path(&["v1", "config", "service-defaults", name], &Endpoint::Nodes(scope.clone()), None)
    }

    /// The request that reads a path with the parameters of an endpoint.
    fn get_path(&self, path: &[&str], endpoint: &Endpoint, blocking: Option<Blocking>) -> reqwest::RequestBuilder {
        let mut url = self.url(path);
        let parameters = endpoint.parameters(blocking, &self.settings.namespace, &self.settings.partition);
        if !parameters.is_empty() {
            url.query_pairs_mut().extend_pairs(parameters);
        }
        self.request(Method::GET, url).timeout(if blocking.is_some() { BLOCKING_TIMEOUT } else { READ_TIMEOUT })
    }

    /// Sends a request, and returns the response status and body.
    pub(super) async fn exchange(
        &self,
        request: reqwest::RequestBuilder,
        endpoint: &Endpoint,
    ) -> Result<(StatusCode, Vec<u8>), ConsulError> {
        let response = self.send(request).await?;
        Ok((response.status(), self.body(response, endpoint).await?))
    }

    /// Returns the namespace and partition of the keys that [`Self::read_key`] reads. Each is empty unless configured.
    pub fn namespace_and_partition(&self) -> [&str; 2] {
        [&self.settings.namespace, &self.settings.partition]
    }

    /// Whether Consul recently reported that ACLs are disabled.
    pub(super) fn acls_disabled(&self) -> bool {
        self.acls_disabled_at.lock().is_some_and(|reported_at| reported_at.elapsed() < ACLS_DISABLED_TTL)
    }

    pub(super) fn record_acls_disabled(&self) {
        *self.acls_disabled_at.lock() = Some(Instant::now());
    }

    fn clear_acl_cache(&self) {
        *self.acls_disabled_at.lock() = None;
    }

    /// Returns the error for missing token permissions.
    pub(super) fn missing_permissions_error(&self, missing: String) -> ConsulError {
        ConsulError::HiddenByAcl { missing, has_token: !self.credentials().token.is_empty() }
    }

    /// Returns the error for an unsuccessful response.
    pub(super) fn response_error(&self, status: StatusCode, body: &[u8]) -> ConsulError {
        status_error(status, body, &self.http.proxy_suffix())
    }

    /// Sends a `PUT` request to the Consul agent. `path` lists the path segments.
    pub(crate) async fn put(
        &self,
        path: &[&str],
        parameters: &[(&str, &str)],
        body: Option<&Value>,
    ) -> Result<(), ConsulError> {
        let mut url = self.url(path);
        if !parameters.is_empty() {
            url.query_pairs_mut().extend_pairs(parameters);
        }
        let mut request = self.request(Method::PUT, url).timeout(READ_TIMEOUT);
        if let Some(body) = body {
            request = request.json(body);
        }
        let (status, body) = self.exchange(request, &Endpoint::LOCAL_LEADER).await?;
        if status.is_success() { Ok(()) } else { Err(self.response_error(status, &body)) }
    }

    /// Returns the namespace and partition parameters for KV requests.
    pub(super) fn key_scope(&self) -> impl Iterator<Item = (&'static str, &str)> {
        let parameters = [("ns", self.settings.namespace.as_str()), ("partition", self.settings.partition.as_str())];
        parameters.into_iter().filter(|(_, name)| !name.is_empty())
    }

    pub(super) fn url(&self, path: &[&str]) -> Url {
        let mut url = self.base.clone();
        // `Url` would strip a tab or line break from a name, and so request a different service or key.
        let segments = path.iter().filter(|segment| !matches!(**segment, "." | ".."));
        let segments: Vec<String> =
            segments.map(|segment| utf8_percent_encode(segment, SEGMENT_ESCAPES).to_string()).collect();
        url.set_path(&format!("{}/{}", self.base.path().trim_end_matches('/'), segments.join("/")));
        url
    }

    pub(super) fn request(&self, method: Method, url: Url) -> reqwest::RequestBuilder {
        let mut request = self.http.client.current().request(method, url).header(ACCEPT_ENCODING, "gzip");
        let Credentials { token, auth } = self.credentials();
        if !token.is_empty() {
            request = request.header("X-Consul-Token", token.expose());
        }
        if let Some((user, password)) = auth {
            request = request.basic_auth(user, Some(password.expose()));
        }
        request
    }

    /// Reads a response body, and decompresses it.
    pub(super) async fn body(
        &self,
        mut response: reqwest::Response,
        endpoint: &Endpoint,
    ) -> Result<Vec<u8>, ConsulError> {
        let invalid = |why| ConsulError::InvalidResponse { path: format!("/{}", endpoint.path().join("/")), why };
        let too_large = || invalid("the body exceeds 128 MiB".to_owned());
        let mut body = Vec::new();
        while let Some(chunk) = response.chunk().await.map_err(|error| self.unreachable_error(&error))? {
            if body.len() + chunk.len() > RESPONSE_MAX {
                return Err(too_large());
            }
            body.extend_from_slice(&chunk);
        }
        if response.headers().get(CONTENT_ENCODING).is_some_and(|it| it.as_bytes().eq_ignore_ascii_case(b"gzip")) {
            body = gzip::decompress(&body, RESPONSE_MAX).map_err(|error| invalid(format!("gzip: {error}")))?;
        }
        if body.len() > RESPONSE_MAX { Err(too_large()) } else { Ok(body) }
    }

    pub(super) async fn send(&self, request: reqwest::RequestBuilder) -> Result<reqwest::Response, ConsulError> {
        let sent_at = Instant::now();
        match self.http.send(request).await {
            Ok(response) => Ok(response),
            Err(error) => {
                // A server that has responded before uses the right protocol, but may now reject the certificate.
                let may_probe = !self.has_responded.load(Ordering::Relaxed)
                    || self.http.uses_tls && sent_at.elapsed() < HANDSHAKE_TIME;
                let reason = self.http.diagnose_tls(&error, may_probe).await;
                Err(self.unreachable_error_with(&error, reason))
            }
        }
    }

    fn unreachable_error(&self, error: &reqwest::Error) -> ConsulError {
        self.unreachable_error_with(
            error,
            quorate_base::tls::tls_problem(error, !self.http.is_missing_client_certificate()),
        )
    }

    fn unreachable_error_with(&self, error: &reqwest::Error, reason: Option<TlsProblem>) -> ConsulError {
        let mut message = reason.map_or_else(|| format_causes(error), |tls_problem| tls_problem.to_string());
        if self.http.is_missing_client_certificate() && reason == Some(TlsProblem::ClientCertificateRequired) {
            message.push_str("; no client certificate is configured (`cert` and `key` in the `tls` block)");
        }
        self.clear_acl_cache();
        message.push_str(&self.http.proxy_suffix());
        ConsulError::Unreachable {
            address: self.address.clone(),
            why: message,
            is_closed: reason.is_none() && is_closed(error),
        }
    }
}

/// Whether the server accepted the connection and then closed it. During a TLS handshake this is also a connect error,
/// so [`reqwest::Error::is_connect`] cannot distinguish it.
fn is_closed(error: &reqwest::Error) -> bool {
    let mut causes = std::iter::successors(error.source(), |&cause| cause.source());
    let is_unreachable = causes.any(|cause| {
        cause.downcast_ref::<io::Error>().is_some_and(|error| error.kind() == io::ErrorKind::ConnectionRefused)
    });
    !error.is_timeout() && !is_unreachable
}

fn settings_error(error: HttpError) -> ConsulError {
    match error {
        HttpError::Settings(message) => ConsulError::Settings(message),
        HttpError::File(file) => ConsulError::File { path: file.path, why: file.why },
    }
}

/// The address of the server. Without a scheme, the TLS settings choose one, as in CTS. TLS also works over a socket.
fn server_address(settings: &Settings) -> Result<ServerAddress, ConsulError> {
    let address = settings.address.trim_end_matches('/');
    let invalid_address =
        |message: String| ConsulError::Settings(format!("address {:?}: {message}", without_credentials(address)));
    let scheme = if settings.tls.is_some() { "https" } else { "http" };
    let socket = unix_socket_path(&settings.address);
    if socket.is_some_and(|path| path.as_os_str().is_empty()) {
        return Err(invalid_address("the socket path is missing; for example, use unix:///run/consul.sock".to_owned()));
    }
    let text = match socket {
        Some(_) => format!("{scheme}://localhost"),
        None => with_default_scheme(address, scheme),
    };
    let mut base = Url::parse(&text).map_err(|message| invalid_address(message.to_string()))?;
    match base.scheme() {
        "http" if settings.tls.is_some() => {
            base.set_scheme("https").map_err(|()| invalid_address("cannot be used with TLS".to_owned()))?;
        }
        "http" | "https" => {}
        other => return Err(invalid_address(format!("the scheme {other:?} is unknown; use http, https or unix"))),
    }
    Ok(ServerAddress { base, socket: socket.map(ToOwned::to_owned) })
}

fn status_error(status: StatusCode, body: &[u8], proxy_suffix: &str) -> ConsulError {
    let text = String::from_utf8_lossy(body.get(..ERROR_MAX).unwrap_or(body));
    ConsulError::Response { status: status.as_u16(), body: format!("{}{proxy_suffix}", text.trim()) }
}

#[cfg(test)]
mod tests {
    use test_support::server::{Recorder, Response};

    use super::super::settings::Tls;
    use super::*;

    #[test]
    fn the_scheme_follows_the_tls_settings() {
        let at = |address: &str, tls: bool| {
            let tls = tls.then(Tls::default);
            server_address(&Settings { address: address.to_owned(), tls, ..Settings::default() })
                .map(|at| at.base.to_string())
        };
        assert_eq!(at("localhost:8500", false).unwrap(), "http://localhost:8500/");
        assert_eq!(at("localhost:8501", true).unwrap(), "https://localhost:8501/");
        assert_eq!(at("http://c:8501/", true).unwrap(), "https://c:8501/");
        assert_eq!(at("https://c:8501/", false).unwrap(), "https://c:8501/");
        assert_eq!(at("unix:///run/consul.sock", false).unwrap(), "http://localhost/");
        assert_eq!(at("unix:///run/consul.sock", true).unwrap(), "https://localhost/");
        let settings = Settings { address: "unix:///run/consul.sock".to_owned(), ..Settings::default() };
        assert_eq!(server_address(&settings).unwrap().socket, Some("/run/consul.sock".into()));
        assert!(at("unix://", false).unwrap_err().to_string().contains("socket path is missing"));
        assert!(at("ftp://c", false).unwrap_err().to_string().contains("ftp"));
    }

    #[test]
    fn error_messages_match_the_go_client() {
        let error = status_error(StatusCode::INTERNAL_SERVER_ERROR, b"No path to datacenter\n", "");
        assert_eq!(error.to_string(), "Unexpected response code: 500 (No path to datacenter)");
    }

    #[tokio::test]
    async fn gzip_is_requested_and_its_output_is_bounded() {
        let compress = |bytes: &[u8]| {
            let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
            io::Write::write_all(&mut encoder, bytes).unwrap();
            encoder.finish().unwrap()
        };
        let leader = compress(b"\"10.0.0.1:8300\"");
        let oversized = compress(&vec![b' '; 1 << 20]).repeat((RESPONSE_MAX >> 20) + 1);
        let truncated = leader[..leader.len() - 4].to_vec();
        for (body, expected) in [(leader, "Leader(true)"), (oversized, "exceeds 128 MiB"), (truncated, "gzip: ")] {
            let server = Recorder::start(move |_| Response::new(200, body.clone()).header("content-encoding", "gzip"));
            let client = Client::new(&Settings { address: server.url(), ..Settings::default() }).await.unwrap();
            let result = format!("{:?}", client.query(&Endpoint::LOCAL_LEADER).await);
            assert!(result.contains(expected), "{result}");
            assert!(server.requests()[0].head.contains("accept-encoding: gzip\n"));
        }
    }

    #[tokio::test]
    async fn a_connection_error_names_the_address_and_not_the_token() {
        let settings =
            Settings { address: "me:secret@127.0.0.1:1".into(), token: "secret".into(), ..Settings::default() };
        let client = Client::new(&settings).await.unwrap();
        let error = client.query(&Endpoint::LOCAL_LEADER).await.unwrap_err();
        assert!(error.to_string().starts_with("cannot reach Consul at 127.0.0.1:1: "), "{error}");
        assert!(!error.is_connection_limit(), "{error:?}");
        assert!(!format!("{error:?} {client:?}").contains("secret"));
    }
}
