//! The HTTP client for Consul and Vault: connections, sockets, certificates, and readable errors.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use quorate_base::http_client::{RenewingClient, Route, SetupError};
use quorate_base::runtime;
pub(super) use quorate_base::tls::format_causes;
use quorate_base::tls::{self, CaSource, FileError, Probe, TlsProblem};
use reqwest::Url;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::consul::settings::{Tls, Transport};

/// How long the result of a probe also explains other failures, so that many failed watches cause one probe.
const DIAGNOSIS_TTL: Duration = Duration::from_millis(250);

/// The reason that a client could not be created.
#[derive(Debug, thiserror::Error)]
pub(super) enum HttpError {
    /// The settings are invalid.
    #[error("{0}")]
    Settings(String),
    /// A TLS file is unusable.
    #[error(transparent)]
    File(#[from] FileError),
}

/// A server's base URL and optional Unix socket.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ServerAddress {
    /// The base URL for all requests. With a socket, the host is only a placeholder.
    pub(super) base: Url,
    /// The Unix socket path, if any.
    pub(super) socket: Option<PathBuf>,
}

/// Returns the path in `unix:///run/x.sock`, or `None` for other kinds of address.
pub(super) fn unix_socket_path(address: &str) -> Option<&Path> {
    Some(Path::new(address.strip_prefix("unix://")?))
}

/// A client, and a probe that finds out why a server closed the connection.
#[derive(Debug, Clone)]
pub(super) struct Http {
    pub(super) client: RenewingClient,
    /// The client sends a certificate.
    has_client_certificate: bool,
    /// The connection uses TLS.
    pub(super) uses_tls: bool,
    /// `None` for a Unix socket.
    probe_target: Option<Arc<ProbeTarget>>,
    pub(super) route: Route,
}

/// The server to probe, and the time and result of the last probe.
#[derive(Debug)]
struct ProbeTarget {
    host: String,
    port: u16,
    server_name: String,
    last_diagnosis: Mutex<Option<(Instant, Option<TlsProblem>)>>,
}

impl Http {
    /// Sends a request built with [`Self::client`].
    pub(super) async fn send(&self, request: reqwest::RequestBuilder) -> reqwest::Result<reqwest::Response> {
        self.route.send(request).await
    }

    /// Returns the error suffix that identifies the proxy, or an empty string if there is no proxy.
    pub(super) fn proxy_suffix(&self) -> String {
        self.route.proxy_hint()
    }

    /// Returns the TLS problem behind an error. If the error is inconclusive and probing is allowed, repeats the
    /// handshake to find out.
    pub(super) async fn diagnose_tls(&self, error: &reqwest::Error, may_probe: bool) -> Option<TlsProblem> {
        let problem = tls::tls_problem(error, self.has_client_certificate);
        let is_connection_closed = !error.is_connect() && !error.is_timeout() && !error.is_redirect();
        let is_inconclusive = problem.map_or(is_connection_closed, |problem| problem == TlsProblem::HandshakeFailure);
        match &self.probe_target {
            Some(target) if is_inconclusive && may_probe && self.proxy_suffix().is_empty() => {
                self.probe(target).await.or(problem)
            }
            _ => problem,
        }
    }

    async fn probe(&self, target: &ProbeTarget) -> Option<TlsProblem> {
        let ProbeTarget { host, port, server_name, last_diagnosis } = target;
        let mut last_diagnosis = last_diagnosis.lock().await;
        if let Some((_, problem)) = last_diagnosis.filter(|(at, _)| at.elapsed() < DIAGNOSIS_TTL) {
            return problem;
        }
        let diagnosis = if self.uses_tls {
            let probe = Probe::new(host, *port, server_name, self.has_client_certificate, &self.client.tls_config());
            runtime::spawn_blocking(move || probe.diagnose())
        } else {
            let probe = Probe::without_verification(host, *port)?;
            runtime::spawn_blocking(move || probe.speaks_tls().then_some(TlsProblem::ServerNeedsTls))
        };
        let problem = diagnosis.await;
        *last_diagnosis = Some((Instant::now(), problem));
        problem
    }

    /// Whether the client sends no certificate.
    pub(super) fn is_missing_client_certificate(&self) -> bool {
        !self.has_client_certificate
    }
}

/// Creates a client for a server, and replaces the server's `base` with the URL to use in requests.
pub(super) async fn client(
    tls: &Tls,
    transport: &Transport,
    server: &mut ServerAddress,
    default_port: u16,
) -> Result<Http, HttpError> {
    let max_idle = match (transport.max_idle_conns, transport.max_idle_conns_per_host) {
        _ if transport.disable_keep_alives => 0,
        (0, per_host) => per_host,
        (total, per_host) => total.min(per_host),
    };
    let tls_client = client_tls(tls);
    let route = route(tls, server)?;
    let (expected_address, client_route) = (route.expected_address(), route.clone());
    let (transport, socket) = (transport.clone(), server.socket.clone());
    let builder = move |config| {
        let builder = client_route
            .builder(config)
            .connect_timeout(transport.dial_timeout)
            .tcp_keepalive(transport.dial_keep_alive)
            .pool_idle_timeout(transport.idle_conn_timeout)
            .pool_max_idle_per_host(max_idle);
        match &socket {
            Some(socket) => builder.unix_socket(socket.as_path()),
            None => builder,
        }
    };
    let client = runtime::spawn_blocking(move || RenewingClient::new(tls_client, expected_address, builder)).await;
    let client = client.map_err(|error| match error {
        SetupError::File(error) => HttpError::File(error),
        SetupError::Client(_) => HttpError::Settings(error.to_string()),
    })?;
    let base = std::mem::replace(&mut server.base, route.base().clone());
    let host = base.host_str().unwrap_or_default().to_owned();
    let probe_target = server.socket.is_none().then(|| {
        Arc::new(ProbeTarget {
            server_name: tls.server_name.clone().filter(|name| !name.is_empty()).unwrap_or_else(|| host.clone()),
            host,
            port: base.port_or_known_default().unwrap_or(default_port),
            last_diagnosis: Mutex::default(),
        })
    });
    let (uses_tls, has_client_certificate) = (base.scheme() == "https", tls.cert.is_some());
    Ok(Http { client, has_client_certificate, uses_tls, probe_target, route })
}

/// Whether [`client`] would accept these settings and their files.
pub(super) fn check(tls: &Tls, server: &ServerAddress) -> Result<(), HttpError> {
    client_tls(tls).config()?;
    route(tls, server).map(drop)
}

fn route(tls: &Tls, server: &ServerAddress) -> Result<Route, HttpError> {
    Route::new(server.base.clone(), tls.server_name.as_deref()).map_err(|error| HttpError::Settings(error.to_string()))
}

/// Converts the settings for the `tls` module. A CA file takes precedence over a CA directory, as in CTS.
pub(super) fn client_tls(tls: &Tls) -> tls::Client {
    let file = tls.ca_cert.clone().map(CaSource::File);
    tls::Client {
        verify: tls.verify,
        ca_source: file.or_else(|| tls.ca_path.clone().map(CaSource::Directory)),
        identity: tls.cert.clone().zip(tls.key.clone()),
    }
}
