//! The agent's HTTP API. It accesses the agent only through the [`Handle`].
//!
//! - `server` accepts connections, authenticates callers, forwards requests to the leader and writes the audit trail;
//! - `routes` holds the route table and parses a request into an operation;
//! - `handlers` implements the operations;
//! - [`bodies`] defines the request and response types;
//! - `attention` determines what needs an operator's attention;
//! - `task_status` derives each task's single status;
//! - `ui` serves the UI.
//!
//! A forwarded request reaches the leader over a control connection as [`ForwardedRequest`]. It uses the same route table and
//! handlers as requests from the leader's own clients.
//!
//! The server has its own thread, so a slow or hostile client costs a socket and some memory but never delays the
//! gossip thread. `limits` defines the per-client limits, and `server::connections` decides who can connect.
//!
//! The API sends no CORS headers, so pages from other origins cannot read responses.

pub mod advice;
pub mod attention;
pub mod bodies;
#[cfg(feature = "testing")]
mod fuzzing;
mod handlers;
pub mod heartbeat;
mod limits;
mod routes;
mod server;
mod task_status;
mod ui;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use actix_web::{App, web};
use quorate_agent::handle::{ClusterSnapshot, ForwardedRequest, Handle};
pub use quorate_base::listener::Addr;
pub use quorate_base::socket_owner::TrustedUsers;
use quorate_peer::address::listen_hint;
use quorate_report::audit::AuditTrail;
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;

#[cfg(feature = "testing")]
pub use self::fuzzing::request as fuzz_request;
use self::handlers::rendered::ResponseCache;
pub use self::limits::Limits;
pub use self::routes::{Endpoint, endpoints};
pub use self::server::backend::{RunListener, serve_runs, serve_runs_on};
use self::server::forward::serve_forwarded;
pub use self::server::leader::respond_to_state_call;
use self::server::listen::Listener;
use self::server::{guard, respond};
pub use self::server::{listen, tls};

/// With this request header, a caller on the admin socket has only the permissions of its token.
pub const USE_TOKEN_HEADER: &str = "x-quorate-use-token";

/// How a follower handles requests that only the leader can handle.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum FollowerRequests {
    /// Forward the request to the leader and return its response.
    #[default]
    Forward,
    /// Return status 400 with the leader's identity, as CTS Enterprise does.
    Redirect,
}

/// The settings of the API.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The address; port 0 selects a free port.
    pub addr: Addr,
    /// Additional host names that clients may use to reach a loopback listener.
    pub allowed_hosts: Vec<String>,
    /// How a follower handles requests for the leader.
    pub follower_requests: FollowerRequests,
    /// The TLS settings, or `None` for plain HTTP.
    pub tls: Option<tls::Tls>,
    /// Connection limits.
    pub limits: Limits,
    /// The audit trail, if there is one.
    pub audit: Option<AuditTrail>,
    /// The admin socket. Any client that can connect to it has full access.
    pub admin_socket: PathBuf,
    /// Whether the operator has explicitly allowed all remote callers full write access.
    pub insecure: bool,
    /// The local users that are not limited to the `read` role.
    pub trusted_users: TrustedUsers,
    /// The name under which this agent registers in Consul. Empty if it does not register.
    pub service_name: String,
}

/// Why the API cannot start. Nothing was started.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    /// Binding the address failed.
    #[error("listen for HTTP on {addr} (http_addr or -http-addr){}", listen_hint(.source))]
    Bind {
        /// The requested address.
        addr: Addr,
        /// The reason.
        #[source]
        source: io::Error,
    },
    /// Binding the admin socket failed.
    #[error("listen on the admin socket {}", .path.display())]
    AdminSocket {
        /// The socket in the data directory.
        path: PathBuf,
        /// The reason.
        #[source]
        source: io::Error,
    },
    /// A certificate or key cannot be used.
    #[error("serve the API over TLS")]
    Tls(#[from] tls::TlsError),
    /// The system cannot start another thread.
    #[error("start the HTTP thread")]
    Thread(#[source] io::Error),
}

/// A running API.
#[derive(Debug)]
pub struct Server {
    addr: Addr,
    admin_socket: Option<PathBuf>,
    stopped: oneshot::Receiver<io::Result<()>>,
}

impl Server {
    /// Returns the listen address, including the port that was bound.
    pub fn addr(&self) -> &Addr {
        &self.addr
    }

    /// Waits until the API has stopped, at most five seconds after the start of the shutdown. Removes its sockets.
    pub async fn stopped(self) -> io::Result<()> {
        let outcome =
            self.stopped.await.unwrap_or_else(|_| Err(io::Error::other("the HTTP thread exited unexpectedly")));
        let socket_path = if let Addr::Unix(path) = &self.addr { Some(path) } else { None };
        for path in socket_path.into_iter().chain(&self.admin_socket) {
            // The server may have removed it already.
            drop(std::fs::remove_file(path));
        }
        outcome
    }
}

/// The context that all handlers share.
#[derive(Debug, Clone)]
pub(crate) struct ApiContext {
    handle: Handle,
    follower_requests: FollowerRequests,
    guard: guard::Guard,
    audit: Option<AuditTrail>,
    /// The admin socket, unless it could not be created.
    admin_socket: Option<PathBuf>,
    /// Whether the request arrived on the admin socket.
    is_admin_socket: bool,
    insecure: bool,
    service_name: String,
    /// The last response to `GET /status/cluster`.
    cluster_status: Arc<ResponseCache<ClusterSnapshot>>,
    shutdown: CancellationToken,
}

/// Listens and serves on a separate thread until `shutdown` is canceled. Long polls then return immediately, and other
/// requests get four seconds to finish. `forwarded` receives the requests that other agents forward to the leader.
pub fn serve(
    settings: &Settings,
    handle: Handle,
    forwarded: mpsc::Receiver<ForwardedRequest>,
    shutdown: CancellationToken,
) -> Result<Server, ServeError> {
    let tls =
        settings.tls.as_ref().map(|tls| tls::ReloadingCertificate::load(tls, handle.metrics.clone())).transpose()?;
    let (tls, certificate) = tls.unzip();
    let bind_error = |source| ServeError::Bind { addr: settings.addr.clone(), source };
    let (listener, addr) = Listener::bind(&settings.addr).map_err(bind_error)?;
    let admin_listener = match Listener::bind(&Addr::Unix(settings.admin_socket.clone())) {
        Ok((listener, _)) => Some(listener),
        // Only the socket can create the first token.
        Err(source) if handle.authorizer.rules().is_some() => {
            return Err(ServeError::AdminSocket { path: settings.admin_socket.clone(), source });
        }
        Err(error) => {
            tracing::info!(path = %settings.admin_socket.display(), %error, "running without the admin socket");
            None
        }
    };
    let admin_socket = admin_listener.is_some().then(|| settings.admin_socket.clone());
    let context = ApiContext {
        handle,
        admin_socket: admin_socket.clone(),
        is_admin_socket: false,
        insecure: settings.insecure,
        service_name: settings.service_name.clone(),
        cluster_status: Arc::new(ResponseCache::new()),
        follower_requests: settings.follower_requests,
        guard: guard::Guard::new(addr.tcp(), &settings.allowed_hosts),
        audit: settings.audit.clone(),
        shutdown,
    };
    let listen_config =
        server::ListenConfig { listener, tls, limits: settings.limits, trusted_users: settings.trusted_users };
    let (result_tx, stopped) = oneshot::channel();
    std::thread::Builder::new()
        .name("http".to_owned())
        .spawn(move || {
            let outcome = server::system().block_on(async {
                if let Some(certificate) = certificate {
                    actix_web::rt::spawn(certificate.watch());
                }
                run(context, listen_config, admin_listener, forwarded).await
            });
            if let Err(error) = &outcome {
                tracing::error!(%error, "the HTTP API stopped");
            }
            // The receiver is gone if the process is exiting for another reason.
            drop(result_tx.send(outcome));
        })
        .map_err(ServeError::Thread)?;
    Ok(Server { addr, admin_socket, stopped })
}

async fn run(
    context: ApiContext,
    listen_config: server::ListenConfig,
    admin_listener: Option<Listener>,
    forwarded: mpsc::Receiver<ForwardedRequest>,
) -> io::Result<()> {
    let handle = context.handle.clone();
    // The local administrator has a separate server, so that a flood of other requests does not affect it.
    let admin_server = admin_listener.map(|listener| {
        let context = ApiContext { is_admin_socket: true, guard: guard::Guard::new(None, &[]), ..context.clone() };
        serve_on(
            context,
            server::ListenConfig { listener, tls: None, limits: Limits::default(), trusted_users: TrustedUsers::All },
        )
    });
    let admin_server = async {
        match admin_server {
            Some(serve_admin) => serve_admin.await,
            None => Ok(()),
        }
    };
    let servers = futures_util::future::try_join(serve_on(context, listen_config), admin_server);
    // Completes only when a server stops or fails.
    tokio::select! {
        outcome = servers => outcome.map(drop),
        () = serve_forwarded(&handle, forwarded) => Ok(()),
    }
}

async fn serve_on(context: ApiContext, listen_config: server::ListenConfig) -> io::Result<()> {
    let (metrics, shutdown) = (context.handle.metrics.clone(), context.shutdown.clone());
    let app_data = web::Data::new(context);
    let app = || App::new().app_data(app_data.clone()).default_service(web::to(respond::respond));
    server::serve(listen_config, app, metrics, shutdown).await
}
