//! The HTTP connection to one agent, over TCP, TLS or a Unix socket.

use std::error::Error;
use std::io::ErrorKind;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use quorate_api::Endpoint;
use quorate_api::endpoints::GET_LIVE;
use quorate_base::tls::{self, Probe, TlsProblem, format_causes};
use reqwest::header::{AUTHORIZATION, HeaderMap, HeaderValue};
use reqwest::{Method, RequestBuilder, StatusCode, Url};

use super::loopback::TrustedLoopback;
use super::origin::Origin;
use super::response::Response;
use super::{RESPONSE_TIMEOUT, local};
use crate::cli::address::Address;
use crate::cli::client_error::ClientError;
use crate::cli::token_source::Token;

/// The timeout of a liveness probe. It leaves room for a DNS lookup that has to try a second server.
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);
/// The idle timeout for pooled connections. Short, because a proxy may be about to close an idle connection.
const POOL_IDLE_TIMEOUT: Duration = Duration::from_millis(500);

/// Builds the requests to one agent, and explains their transport errors.
#[derive(Debug)]
pub(super) struct Connection {
    display_address: String,
    base: String,
    http: reqwest::Client,
    /// Restricts the default address to trusted listeners.
    loopback: Option<Arc<TrustedLoopback>>,
    tls_probe: Option<Probe>,
    has_client_certificate: bool,
    /// The address with `http://`, if requests may fall back to it.
    plain: Option<Url>,
    /// Whether they do, once the server has responded.
    is_plain: OnceLock<bool>,
    /// Sent with every request.
    headers: HeaderMap,
}

impl Connection {
    /// Prepares a connection to `url` with the TLS settings of `address`. Nothing is sent yet.
    pub(super) fn new(url: &str, address: &Address, token: Option<&Token>) -> Result<Self, ClientError> {
        let origin = Origin::parse(url)?;
        let setting_error = |reason: &dyn std::fmt::Display| ClientError::InvalidSetting(reason.to_string());
        // Without TLS, the certificate files are not read.
        let tls_client = if origin.uses_tls() { address.tls_options()?.to_client() } else { tls::Client::default() };
        let config =
            tls_client.config().map_err(|error| setting_error(&format!("{}: {}", error.path.display(), error.why)))?;
        let has_client_certificate = tls_client.identity.is_some();
        // A CA or a client certificate says that the user expects TLS.
        let may_fall_back = tls_client.ca_source.is_none() && !has_client_certificate;
        let tls_probe = origin.url().filter(|_| origin.uses_tls()).and_then(|url| {
            let host = url.host_str()?.to_owned();
            Some(Probe::new(&host, url.port_or_known_default()?, &host, has_client_certificate, &config))
        });
        let mut builder = quorate_base::http_client::builder(config)
            .connect_timeout(RESPONSE_TIMEOUT)
            .pool_idle_timeout(POOL_IDLE_TIMEOUT)
            // Agents are on the local network, so the environment's proxy does not apply.
            .no_proxy()
            .redirect(reqwest::redirect::Policy::none());
        if let Some(socket) = &origin.socket {
            builder = builder.unix_socket(socket.as_path());
        }
        let is_default = address.is_default() && origin.socket.is_none();
        let loopback = is_default.then(local::trusted_loopback).flatten().map(Arc::new);
        if let Some(loopback) = &loopback {
            builder = builder.dns_resolver(Arc::clone(loopback));
        }
        let http = builder.build().map_err(|error| setting_error(&format_causes(&error)))?;
        let mut headers = HeaderMap::new();
        if let Some(mut header) = token.and_then(|token| HeaderValue::try_from(token.bearer()).ok()) {
            header.set_sensitive(true);
            headers.insert(AUTHORIZATION, header);
        }
        Ok(Self {
            display_address: origin.display_address,
            base: origin.base,
            http,
            loopback,
            tls_probe,
            has_client_certificate,
            plain: if may_fall_back { origin.plain } else { None },
            is_plain: OnceLock::new(),
            headers,
        })
    }

    pub(super) fn with_header(mut self, name: &'static str, value: &'static str) -> Self {
        self.headers.insert(name, HeaderValue::from_static(value));
        self
    }

    /// The agent's address, for messages.
    pub(super) fn display_address(&self) -> String {
        match self.fallback() {
            Some(_) => self.display_address.replacen("https", "http", 1),
            None => self.display_address.clone(),
        }
    }

    /// The address with `http://`, if requests have fallen back to it.
    fn fallback(&self) -> Option<&Url> {
        if self.is_plain.get() == Some(&true) { self.plain.as_ref() } else { None }
    }

    /// Builds a request without a timeout.
    pub(super) fn request(&self, endpoint: Endpoint) -> RequestBuilder {
        let (method, target) = endpoint.into_parts();
        let method = Method::from_bytes(method.as_bytes()).expect("each route has a valid method");
        self.http.request(method, format!("{}{target}", self.base)).headers(self.headers.clone())
    }

    /// Sends a request. Without a scheme in the address, it uses TLS unless the server answers a handshake in HTTP.
    pub(super) async fn send(&self, request: RequestBuilder) -> reqwest::Result<reqwest::Response> {
        let mut request = request.build()?;
        if let (Some(plain), None) = (&self.plain, self.is_plain.get()) {
            let is_plain = self.answers_in_http(plain, request.timeout().copied().unwrap_or(RESPONSE_TIMEOUT)).await?;
            self.is_plain.get_or_init(|| is_plain);
        }
        if let Some(plain) = self.fallback() {
            *request.url_mut() = relocate(request.url().clone(), "http", plain.port_or_known_default());
        }
        self.http.execute(request).await
    }

    /// Starts TLS with the server, and sends no token. Without a port, it tries 80 only if 443 refuses the connection.
    async fn answers_in_http(&self, plain: &Url, timeout: Duration) -> reqwest::Result<bool> {
        let tls_url = self.request(GET_LIVE).build()?.url().clone();
        let plain_url = relocate(tls_url.clone(), "https", plain.port_or_known_default());
        let head = |url: &Url| self.http.head(url.clone()).timeout(timeout).send();
        let is_http = |error: &reqwest::Error| tls::tls_problem(error, false) == Some(TlsProblem::ServerIsPlain);
        match head(&tls_url).await {
            Ok(_) => Ok(false),
            Err(error) if tls_url == plain_url && is_http(&error) => Ok(true),
            Err(error) if tls_url != plain_url && io_kind(&error) == Some(ErrorKind::ConnectionRefused) => {
                if head(&plain_url).await.is_err_and(|error| is_http(&error)) { Ok(true) } else { Err(error) }
            }
            Err(error) => Err(error),
        }
    }

    /// Checks that the agent is alive. A client error, such as 403, counts as alive.
    pub(super) async fn probe(&self) -> Result<(), ClientError> {
        let result = self.send(self.request(GET_LIVE).timeout(PROBE_TIMEOUT)).await;
        let response = result.map_err(|error| self.transport_error(&error))?;
        if response.status().is_server_error() {
            return Err(ClientError::Unreachable(
                self.display_address(),
                format!("/livez returned {}", response.status()),
            ));
        }
        // Reading the body frees the connection for the next request.
        drop(Response::unframed(self, response).body().await);
        Ok(())
    }

    /// Returns the status of a read, or `None` if there is no response in time.
    pub(super) async fn status_of(&self, endpoint: Endpoint, timeout: Duration) -> Option<StatusCode> {
        Some(self.send(self.request(endpoint).timeout(timeout)).await.ok()?.status())
    }

    /// Explains why a request got no response.
    pub(super) fn transport_error(&self, error: &reqwest::Error) -> ClientError {
        let address = self.display_address();
        let tls_probe = if self.fallback().is_some() { None } else { self.tls_probe.as_ref() };
        let was_closed = !error.is_connect() && !error.is_timeout();
        let tls_problem = match (tls::tls_problem(error, self.has_client_certificate), tls_probe) {
            (None, Some(probe)) if was_closed => probe.diagnose(),
            (generic_problem @ Some(TlsProblem::HandshakeFailure), Some(probe)) => probe.diagnose().or(generic_problem),
            // The server closed a plain HTTP connection. If it expects TLS, report that as the cause.
            (None, None) if was_closed && self.speaks_tls() => Some(TlsProblem::ServerNeedsTls),
            (tls_problem, _) => tls_problem,
        };
        if let Some(tls_problem) = tls_problem {
            return ClientError::Tls(address, tls_problem);
        }
        let reason = if error.is_timeout() { "request timed out".to_owned() } else { format_causes(error) };
        match io_kind(error) {
            Some(ErrorKind::ConnectionRefused) => ClientError::ConnectionRefused(address),
            _ if error.is_connect() => ClientError::ConnectFailed(address, reason),
            _ => ClientError::Unreachable(address, reason),
        }
    }

    /// Whether a TLS server is at this address, trusted or not.
    fn speaks_tls(&self) -> bool {
        let url = Url::parse(&self.display_address).ok().filter(|url| url.scheme() == "http");
        let probe = |host: &str| Probe::without_verification(host, url.as_ref()?.port_or_known_default()?);
        let speaks_tls = |host: &str| probe(host).is_some_and(|probe| probe.speaks_tls());
        match &self.loopback {
            Some(loopback) => loopback.addresses().iter().any(|ip| speaks_tls(&ip.to_string())),
            None => url.as_ref().and_then(Url::host_str).is_some_and(speaks_tls),
        }
    }
}

/// Returns the URL with another scheme and port.
fn relocate(mut url: Url, scheme: &str, port: Option<u16>) -> Url {
    url.set_scheme(scheme).and_then(|()| url.set_port(port)).expect("an HTTP URL has a host");
    url
}

/// Returns the kind of the underlying I/O error, if any.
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
