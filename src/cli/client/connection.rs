//! The HTTP connection to one agent, over TCP, TLS or a Unix socket.

use std::error::Error;
use std::io::ErrorKind;
use std::sync::Arc;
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
            headers,
        })
    }

    pub(super) fn with_header(mut self, name: &'static str, value: &'static str) -> Self {
        self.headers.insert(name, HeaderValue::from_static(value));
        self
    }

    /// The agent's address, for messages.
    pub(super) fn display_address(&self) -> String {
        self.display_address.clone()
    }

    /// Builds a request without a timeout.
    pub(super) fn request(&self, endpoint: Endpoint) -> RequestBuilder {
        let (method, target) = endpoint.into_parts();
        let method = Method::from_bytes(method.as_bytes()).expect("each route has a valid method");
        self.http.request(method, format!("{}{target}", self.base)).headers(self.headers.clone())
    }

    /// Checks that the agent is alive. A client error, such as 403, counts as alive.
    pub(super) async fn probe(&self) -> Result<(), ClientError> {
        let result = self.request(GET_LIVE).timeout(PROBE_TIMEOUT).send().await;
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
        Some(self.request(endpoint).timeout(timeout).send().await.ok()?.status())
    }

    /// Explains why a request got no response.
    pub(super) fn transport_error(&self, error: &reqwest::Error) -> ClientError {
        let address = self.display_address.clone();
        let was_closed = !error.is_connect() && !error.is_timeout();
        let tls_problem = match (tls::tls_problem(error, self.has_client_certificate), &self.tls_probe) {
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
