//! Accepts connections and serves HTTP. The accept loop is custom, because actix can neither limit connections per
//! client nor evict an idle connection for a new one.
//!
//! Everything runs on one thread, so a slow or hostile client costs a socket and some memory but never delays the
//! gossip thread.

mod audited;
mod authentication;
pub(super) mod backend;
mod body;
mod caller;
mod connections;
mod follow;
pub(super) mod forward;
pub(super) mod guard;
mod heartbeat;
mod large_state;
pub(super) mod leader;
pub mod listen;
mod presence;
pub(super) mod respond;
mod response;
mod snapshot;
mod stale;
mod stream;
pub mod tls;
mod wait;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;

use actix_http::HttpService;
use actix_http::body::MessageBody;
use actix_service::{IntoServiceFactory, Service, ServiceFactory, map_config};
use actix_web::dev::{AppConfig, ServiceResponse};
use actix_web::rt::{System, SystemRunner};
use quorate_agent::handle::MetricsText;
use quorate_base::clock;
use quorate_base::socket_owner::TrustedUsers;
use quorate_peer::keepalive::set_keepalive;
use rustix::net::sockopt;
use tokio::net::{TcpListener, TcpStream, UnixListener};
use tokio::sync::Notify;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;

use self::connections::{Client, CloseReason, Id, Table};
use self::listen::Listener;
use self::stream::{Stream, TableEntry, TrackedStream};
use super::limits::{self, Limits};

/// A listener with its TLS settings and limits.
#[derive(Debug)]
pub(crate) struct ListenConfig {
    pub(crate) listener: Listener,
    /// The TLS configuration, or `None` for plain HTTP.
    pub(crate) tls: Option<rustls::ServerConfig>,
    pub(crate) limits: Limits,
    pub(crate) trusted_users: TrustedUsers,
}

/// Creates the runtime for a server thread. It is small, because nothing on it blocks.
pub(crate) fn system() -> SystemRunner {
    System::with_tokio_rt(|| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().max_blocking_threads(1).build();
        #[expect(clippy::expect_used, reason = "without a reactor nothing can be served; a panic ends the process")]
        runtime.expect("failed to create the HTTP server's event loop")
    })
}

/// Serves `app` until `shutdown` is canceled. In-flight requests then have [`limits::DRAIN_TIMEOUT`] to finish.
pub(crate) async fn serve<I, S, B>(
    listen_config: ListenConfig,
    app: impl Fn() -> I,
    metrics: Arc<dyn MetricsText>,
    shutdown: CancellationToken,
) -> io::Result<()>
where
    I: IntoServiceFactory<S, actix_http::Request>,
    S: ServiceFactory<actix_http::Request, Config = AppConfig, Response = ServiceResponse<B>, Error = actix_web::Error>
        + 'static,
    S::InitError: fmt::Debug,
    B: MessageBody + 'static,
{
    // An actix service has a timer that wakes this thread twice a second, so keep it only while connections use it.
    // `app` must have no routes with parameters, because actix leaks their names each time.
    let mut cached_service = Weak::new();
    let trusted_users = listen_config.trusted_users;
    let service = async || {
        if let Some(service) = cached_service.upgrade() {
            return Ok(service);
        }
        let drain_signal = shutdown.clone();
        let factory = HttpService::build()
            .keep_alive(limits::KEEP_ALIVE)
            .client_request_timeout(limits::REQUEST_HEAD_TIMEOUT)
            .client_disconnect_timeout(limits::DISCONNECT_TIMEOUT)
            .graceful_shutdown_signal(move || drain_signal.clone().cancelled_owned())
            .on_connect_ext(move |connection: &TrackedStream, data| {
                data.insert(connection.table_entry().clone());
                data.insert(caller::PeerCredential::from_connection(connection.stream(), trusted_users));
            })
            .h1(map_config(app(), |()| AppConfig::default()));
        let service =
            factory.new_service(()).await.map_err(|()| io::Error::other("failed to start the HTTP service"))?;
        let service = Rc::new(service);
        cached_service = Rc::downgrade(&service);
        Ok(service)
    };
    let connections = Rc::new(Connections::new(listen_config.limits, metrics));
    tokio::select! {
        outcome = accept(listen_config, Rc::clone(&connections), service) => outcome?,
        () = sweep(&connections) => {}
        () = shutdown.cancelled() => {}
    }
    let drained = async {
        while connections.table.borrow().len() > 0 {
            connections.changed.notified().await;
        }
    };
    drop(tokio::time::timeout(limits::DRAIN_TIMEOUT, drained).await);
    Ok(())
}

/// Closes connections that take too long. Sleeps while there are none.
async fn sweep(connections: &Connections) {
    loop {
        while connections.table.borrow().len() == 0 {
            connections.changed.notified().await;
        }
        tokio::time::sleep(limits::SWEEP_INTERVAL).await;
        let timed_out = connections.table.borrow_mut().remove_timed_out(clock::now().mono);
        for (id, reason) in timed_out {
            connections.close(id, reason);
        }
    }
}

/// The open connections of one listener.
struct Connections {
    table: Rc<RefCell<Table>>,
    /// The tokens that close each connection.
    close_tokens: RefCell<BTreeMap<Id, CancellationToken>>,
    /// A connection was added or removed. The sweep and the drain wait for this, but never at the same time.
    changed: Notify,
    metrics: Arc<dyn MetricsText>,
    unreported: RefCell<UnreportedConnections>,
}

/// Counts that are not logged yet.
#[derive(Debug, Default)]
struct UnreportedConnections {
    last_logged_at: Option<Duration>,
    evicted: u64,
    rejected: u64,
}

impl Connections {
    fn new(limits: Limits, metrics: Arc<dyn MetricsText>) -> Self {
        Self {
            table: Rc::new(RefCell::new(Table::new(limits.connections, limits.per_client))),
            close_tokens: RefCell::default(),
            changed: Notify::new(),
            metrics,
            unreported: RefCell::default(),
        }
    }

    /// Adds a connection to the table, or rejects it.
    fn admit(self: &Rc<Self>, client: Client) -> Option<(TableEntry, ConnectionSlot)> {
        let admission = self.table.borrow_mut().admit(client, clock::now().mono);
        match admission {
            Ok((id, to_evict)) => {
                let close_token = CancellationToken::new();
                self.close_tokens.borrow_mut().insert(id, close_token.clone());
                self.metrics.add_http_connections(1);
                self.changed.notify_one();
                if let Some(evicted_id) = to_evict {
                    self.close(evicted_id, CloseReason::Evicted);
                    self.log_throttled(client, |counts| counts.evicted += 1);
                }
                Some((
                    TableEntry::new(Rc::clone(&self.table), id),
                    ConnectionSlot { connections: Rc::clone(self), id, close_token },
                ))
            }
            Err(reason) => {
                self.metrics.http_connection_refused(reason.as_str());
                self.log_throttled(client, |counts| counts.rejected += 1);
                None
            }
        }
    }

    /// Closes a connection that was removed from the table.
    fn close(&self, id: Id, reason: CloseReason) {
        if let Some(close_token) = self.close_tokens.borrow().get(&id) {
            self.metrics.http_connection_ended(reason.as_str());
            close_token.cancel();
        }
    }

    /// Handles a failed `accept`. The usual reason is that the process has no descriptors left, so one connection is
    /// closed.
    fn handle_accept_error(&self, error: &io::Error) {
        self.metrics.http_connection_refused("accept");
        tracing::debug!(%error, "failed to accept connection");
        let evicted_id = self.table.borrow_mut().evict_one();
        if let Some(evicted_id) = evicted_id {
            self.close(evicted_id, CloseReason::Evicted);
        }
    }

    fn log_throttled(&self, client: Client, increment: impl Fn(&mut UnreportedConnections)) {
        let (mut counts, now) = (self.unreported.borrow_mut(), clock::now().mono);
        increment(&mut counts);
        if counts.last_logged_at.is_some_and(|last| now.saturating_sub(last) < limits::LOG_INTERVAL) {
            return;
        }
        tracing::warn!(
            ended = counts.evicted, refused = counts.rejected, newest = %client,
            "the API reached its connection limit; closing idle connections or rejecting new ones"
        );
        *counts = UnreportedConnections { last_logged_at: Some(now), evicted: 0, rejected: 0 };
    }
}

/// A connection's slot in the table, released on drop.
struct ConnectionSlot {
    connections: Rc<Connections>,
    id: Id,
    close_token: CancellationToken,
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        if let Some(reason) = self.connections.table.borrow_mut().remove_closed(self.id, clock::now().mono) {
            self.connections.metrics.http_connection_ended(reason.as_str());
        }
        self.connections.close_tokens.borrow_mut().remove(&self.id);
        self.connections.metrics.add_http_connections(-1);
        self.connections.changed.notify_one();
    }
}

/// Runs the accept loop for a listener.
async fn accept<S>(
    listen_config: ListenConfig,
    connections: Rc<Connections>,
    mut service: impl AsyncFnMut() -> io::Result<Rc<S>>,
) -> io::Result<()>
where
    S: Service<(TrackedStream, Option<SocketAddr>), Error: fmt::Display> + 'static,
{
    let tls = listen_config.tls.map(|tls| TlsAcceptor::from(Arc::new(tls)));
    let listener = AsyncListener::new(listen_config.listener)?;
    loop {
        let (stream, client, peer) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                connections.handle_accept_error(&error);
                tokio::time::sleep(limits::ACCEPT_BACKOFF).await;
                continue;
            }
        };
        let Some((table_entry, slot)) = connections.admit(client) else {
            reject_connection(&stream, tls.is_some());
            continue;
        };
        let (tls, service) = (tls.clone(), service().await?);
        actix_web::rt::spawn(async move {
            let close_token = slot.close_token.clone();
            let work = async {
                let Some(stream) = prepare_connection(stream, tls).await else { return };
                // There is no need to ask whether the application is ready, because it always is.
                if let Err(error) = service.call((TrackedStream::new(stream, table_entry), peer)).await {
                    tracing::debug!(%error, "connection closed");
                }
            };
            // This drops the connection's work at any point.
            close_token.run_until_cancelled(work).await;
            drop(slot);
        });
        // Let a replaced connection close before the next one is accepted, so that the number of sockets stays within
        // the limit.
        tokio::task::yield_now().await;
    }
}

enum AsyncListener {
    Tcp(TcpListener),
    Unix(UnixListener),
}

impl AsyncListener {
    fn new(listener: Listener) -> io::Result<Self> {
        match listener {
            Listener::Tcp(listener) => {
                listener.set_nonblocking(true)?;
                TcpListener::from_std(listener).map(Self::Tcp)
            }
            Listener::Unix(listener) => {
                listener.set_nonblocking(true)?;
                UnixListener::from_std(listener).map(Self::Unix)
            }
        }
    }

    async fn accept(&self) -> io::Result<(Stream, Client, Option<SocketAddr>)> {
        match self {
            Self::Tcp(listener) => {
                let (stream, peer) = listener.accept().await?;
                Ok((Stream::Plain(stream), Client::from_addr(peer.ip()), Some(peer)))
            }
            Self::Unix(listener) => {
                let (stream, _) = listener.accept().await?;
                let client = Client::User(stream.peer_cred()?.uid());
                Ok((Stream::Local(stream), client, None))
            }
        }
    }
}

/// Sends the reason for the rejection, if that is possible without waiting.
fn reject_connection(stream: &Stream, uses_tls: bool) {
    const BODY: &str = "{\"error\":{\"message\":\"too many connections\"}}";
    if uses_tls {
        return;
    }
    let response = format!(
        "HTTP/1.1 429 Too Many Requests\r\ncontent-type: application/json\r\ncontent-length: {}\r\nretry-after: 1\r\n\
         connection: close\r\n\r\n{BODY}",
        BODY.len()
    );
    let _write_result = match stream {
        Stream::Plain(stream) => stream.try_write(response.as_bytes()),
        Stream::Local(stream) => stream.try_write(response.as_bytes()),
        Stream::Tls(_) => Ok(0),
    };
}

/// Prepares a new connection. `None` if the handshake failed. The sweep ends a handshake that takes too long.
async fn prepare_connection(stream: Stream, tls: Option<TlsAcceptor>) -> Option<Stream> {
    match (stream, tls) {
        (Stream::Plain(stream), tls) => {
            set_socket_options(&stream);
            let Some(tls) = tls else { return Some(Stream::Plain(stream)) };
            let client = stream.peer_addr().ok();
            match tls.accept(stream).await {
                Ok(stream) => Some(Stream::Tls(Box::new(stream))),
                Err(error) => {
                    tls::report_failed_handshake(&error, client);
                    None
                }
            }
        }
        (stream, _) => Some(stream),
    }
}

fn set_socket_options(stream: &TcpStream) {
    set_keepalive(stream);
    if let Err(error) = sockopt::set_socket_send_buffer_size(stream, limits::SEND_BUFFER) {
        tracing::debug!(%error, "failed to set the send buffer size");
    }
    if let Err(error) = stream.set_nodelay(true) {
        tracing::debug!(%error, "failed to set TCP_NODELAY; small responses may be delayed");
    }
}
