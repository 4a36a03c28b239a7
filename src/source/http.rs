//! The HTTP client for Consul and Vault: connections, sockets, certificates, and readable errors.

use std::path::{Path, PathBuf};

use quorate_base::http_client::Route;
use quorate_base::runtime;
pub(super) use quorate_base::tls::format_causes;
use quorate_base::tls::{self, CaSource, FileError, Probe, TlsProblem};
use reqwest::Url;

use super::consul::settings::{Tls, Transport};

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
    pub(super) client: reqwest::Client,
    /// The client sends a certificate.
    has_client_certificate: bool,
    /// The connection uses TLS.
    uses_tls: bool,
    /// `None` for a Unix socket.
    probe: Option<Probe>,
    route: Route,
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
        let Some(probe) = self.probe.clone().filter(|_| is_inconclusive && may_probe && self.proxy_suffix().is_empty())
        else {
            return problem;
        };
        let uses_tls = self.uses_tls;
        let run_probe =
            move || if uses_tls { probe.diagnose() } else { probe.speaks_tls().then_some(TlsProblem::ServerNeedsTls) };
        runtime::spawn_blocking(run_probe).await.ok().flatten().or(problem)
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
    let expected_address = route.expected_address();
    let config =
        runtime::spawn_blocking(move || tls_client.config_with(&tls::Inline::default(), expected_address)).await;
    let config = config.map_err(|error| HttpError::Settings(error.to_string()))??;
    let base = std::mem::replace(&mut server.base, route.base().clone());
    let (host, port) =
        (base.host_str().unwrap_or_default().to_owned(), base.port_or_known_default().unwrap_or(default_port));
    let name = tls.server_name.as_deref().filter(|name| !name.is_empty());
    let (uses_tls, has_client_certificate) = (base.scheme() == "https", tls.cert.is_some());
    let probe = match server.socket {
        Some(_) => None,
        None if uses_tls => Some(Probe::new(&host, port, name.unwrap_or(&host), has_client_certificate, &config)),
        None => Probe::without_verification(&host, port),
    };
    let mut builder = route
        .builder(config)
        .connect_timeout(transport.dial_timeout)
        .tcp_keepalive(transport.dial_keep_alive)
        .pool_idle_timeout(transport.idle_conn_timeout)
        .pool_max_idle_per_host(max_idle);
    if let Some(socket) = &server.socket {
        builder = builder.unix_socket(socket.as_path());
    }
    let client = builder.build().map_err(|error| HttpError::Settings(format_causes(&error)))?;
    Ok(Http { client, has_client_certificate, uses_tls, probe, route })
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
