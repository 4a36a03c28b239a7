//! Control connections: TCP between agents, on the gossip port number, encrypted with Noise if there is a key.
//!
//! Control connections carry messages that are too large for a datagram, and requests that followers forward to the
//! leader. A connection is opened on demand and stays open while in use. Messages can be lost: the core retransmits its
//! own, and the outcome of a forwarded request without a response is reported as unknown.
//!
//! Any client that can reach the port can connect. Until its first valid frame, a connection has a deadline and a byte
//! limit, and [`admission`] can evict it. A connection is closed when its key is removed from the keyring.

mod admission;
mod contact;
mod contents;
mod frames;
mod inbound;
mod serve;
mod users;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use quorate_base::clock;
use quorate_base::runtime;
use quorate_base::socket_owner::TrustedUsers;
use quorate_proto::MemberId;
use quorate_proto::noise::{Channel, Handshake};
use quorate_proto::seal::{Fingerprint, Ring, SenderKeys};
use quorate_report::metrics::Metrics;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::sync::{Mutex, Semaphore, mpsc, oneshot, watch};
use tokio::time::timeout;
use tracing::{debug, warn};

pub use self::contact::ConnectionInfo;
pub use self::contents::Transfer;
use self::frames::{AnonymousRequest, Frame, next_frame, write_frame};
use self::inbound::{Inbound, perform_handshake};
use super::api_request::{ApiRequest, ApiResponse, ForwardedRequest};
use super::gossip::command::Command;
use super::gossip_keys::GossipKeys;
use super::keepalive::{set_keepalive, set_peer_timeout};
use super::unknown_senders::UnknownSenders;

/// The request path for delegated runs. These requests have their own queue and bypass the API.
pub const RUNS_PATH: &str = "/internal/runs";
/// Timeout for a peer to connect, and to prove that it has the key.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long cluster protocol messages may remain unacknowledged. TCP backs off exponentially during a partition, so the
/// old connection would stay silent for many seconds afterward. A new leader could not read the voters' data in that
/// time.
const STALL_TIMEOUT: Duration = Duration::from_secs(2);
/// If a peer has not responded for this long, further requests use a new connection to avoid TCP backoff. The old
/// connection stays open for its pending requests.
const SILENCE_MAX: Duration = Duration::from_millis(500);
/// Timeout after which an idle connection is closed, unless it has pending requests.
const IDLE_TIMEOUT: Duration = Duration::from_mins(2);
/// Maximum number of concurrent authenticated connections.
const AUTHENTICATED_MAX: usize = 256;
/// Maximum number of blobs that are sent concurrently. Further transfers wait.
const BLOB_TRANSFERS_MAX: usize = 8;
/// Maximum number of queued messages per peer. Further messages are dropped, and the cluster protocol retransmits them.
const QUEUE_CAPACITY: usize = 64;

/// A message that does not fit a datagram.
#[derive(Debug)]
pub struct OutgoingMessage {
    /// The peer's gossip address.
    pub to: SocketAddr,
    /// The encoded control message.
    pub message: Vec<u8>,
}

type PendingResponses = Arc<Mutex<BTreeMap<u64, oneshot::Sender<ApiResponse>>>>;

/// The purpose of an outgoing connection. A peer has one connection for each.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum TrafficKind {
    /// Cluster protocol messages, which are retransmitted if lost. The connection closes after [`STALL_TIMEOUT`].
    Messages,
    /// Requests. The connection outlasts a partition, because the outcome of a lost request is unknown.
    Requests,
}

/// One outgoing connection.
#[derive(Debug, Clone)]
struct Link {
    frames: mpsc::Sender<Frame>,
    pending: PendingResponses,
    /// When the first [`Control::request`] since the last response was sent, as a `Now::mono` time.
    silent_since: Arc<parking_lot::Mutex<Option<Duration>>>,
}

impl Link {
    fn is_usable(&self) -> bool {
        !self.frames.is_closed() && self.silent_since.lock().is_none_or(|since| clock::now().mono < since + SILENCE_MAX)
    }
}

/// An agent's TCP connections to and from other agents. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Control {
    shared: Arc<Shared>,
}

struct Shared {
    cluster_name: String,
    keys: GossipKeys,
    trusted_users: TrustedUsers,
    inbound: InboundLimits,
    metrics: Arc<Metrics>,
    advertise_addr: watch::Receiver<SocketAddr>,
    outbound: Outbound,
    handlers: Handlers,
    blobs: quorate_store::Blobs,
    transfer_permits: Semaphore,
}

/// Limits on inbound connections.
struct InboundLimits {
    /// Addresses of members and seeds.
    member_ips: watch::Receiver<Arc<BTreeSet<IpAddr>>>,
    unauthenticated: parking_lot::Mutex<Inbound>,
    authenticated: Semaphore,
}

/// The connections that this agent opens.
struct Outbound {
    links: Mutex<BTreeMap<(SocketAddr, TrafficKind), Link>>,
    /// The key that last worked for each peer.
    sender_keys: parking_lot::Mutex<SenderKeys>,
    unknown_senders: parking_lot::Mutex<UnknownSenders>,
    next_request_id: std::sync::atomic::AtomicU64,
}

/// The queues for received messages and requests.
struct Handlers {
    commands: mpsc::Sender<Command>,
    api_requests: mpsc::Sender<ForwardedRequest>,
    run_requests: mpsc::Sender<ForwardedRequest>,
}

/// The channels and shared state that control connections need.
#[derive(Debug)]
pub struct Dependencies {
    /// The name of the cluster.
    pub cluster_name: String,
    /// The keys for the connections.
    pub keys: GossipKeys,
    /// The users that may be at the other end of a connection.
    pub trusted_users: TrustedUsers,
    /// The advertised gossip address.
    pub advertise_addr: watch::Receiver<SocketAddr>,
    /// Channel to the gossip thread.
    pub commands: mpsc::Sender<Command>,
    /// Channel to the task that handles requests from other agents.
    pub api_requests: mpsc::Sender<ForwardedRequest>,
    /// Channel to the task that handles messages between the leader and executors. This separate queue keeps them from
    /// waiting behind client requests.
    pub run_requests: mpsc::Sender<ForwardedRequest>,
    /// Large values.
    pub blobs: quorate_store::Blobs,
    /// Addresses of members and seeds.
    pub member_ips: watch::Receiver<Arc<BTreeSet<IpAddr>>>,
    /// Counters.
    pub metrics: Arc<Metrics>,
}

impl std::fmt::Debug for Shared {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Shared").field("own", &self.advertise_addr).finish_non_exhaustive()
    }
}

impl Control {
    /// Creates the connection manager, with no open connections.
    pub fn new(deps: Dependencies) -> Self {
        let Dependencies {
            cluster_name,
            keys,
            trusted_users,
            advertise_addr,
            commands,
            api_requests,
            run_requests,
            blobs,
            member_ips,
            metrics,
        } = deps;
        let shared = Shared {
            cluster_name,
            keys,
            trusted_users,
            inbound: InboundLimits {
                member_ips,
                unauthenticated: parking_lot::Mutex::default(),
                authenticated: Semaphore::new(AUTHENTICATED_MAX),
            },
            metrics,
            advertise_addr,
            outbound: Outbound {
                links: Mutex::new(BTreeMap::new()),
                sender_keys: parking_lot::Mutex::default(),
                unknown_senders: parking_lot::Mutex::default(),
                next_request_id: std::sync::atomic::AtomicU64::new(1),
            },
            handlers: Handlers { commands, api_requests, run_requests },
            blobs,
            transfer_permits: Semaphore::new(BLOB_TRANSFERS_MAX),
        };
        Self { shared: Arc::new(shared) }
    }

    /// Sends the gossip thread's oversized messages over TCP until the channel closes.
    pub async fn send_outgoing(self, mut outgoing: mpsc::Receiver<OutgoingMessage>) {
        while let Some(OutgoingMessage { to, message }) = outgoing.recv().await {
            let link = self.link(to, TrafficKind::Messages).await;
            // A full queue means that the peer is slow. The message is dropped, and the cluster protocol retransmits
            // it.
            drop(link.frames.try_send(Frame::Message(message)));
        }
    }

    /// Sends a request to a peer. Returns `None` if no response arrives in time, in which case the outcome is unknown.
    pub async fn request(
        &self,
        to: SocketAddr,
        request: ApiRequest,
        response_timeout: Duration,
    ) -> Option<ApiResponse> {
        let link = self.link(to, TrafficKind::Requests).await;
        link.silent_since.lock().get_or_insert(clock::now().mono);
        self.exchange(&link, |request_id| Frame::Request(request_id, AnonymousRequest::new(request)), response_timeout)
            .await
    }

    /// Forwards a client's request and identity to a peer. Waits for the response as long as the connection is open.
    /// Notifies the peer if `abandoned` completes first.
    pub async fn forward(
        &self,
        to: SocketAddr,
        request: ApiRequest,
        abandoned: impl Future<Output = ()>,
    ) -> Option<ApiResponse> {
        let link = self.link(to, TrafficKind::Requests).await;
        let sent_id = OnceLock::new();
        let make_frame = |request_id| Frame::Forward(*sent_id.get_or_init(|| request_id), request);
        tokio::select! {
            biased;
            response = self.exchange(&link, make_frame, Duration::MAX) => return response,
            () = abandoned => {}
        }
        if let Some(request_id) = sent_id.get() {
            link.pending.lock().await.remove(request_id);
            drop(link.frames.send(Frame::Abandon(*request_id)).await);
        }
        None
    }

    async fn exchange(
        &self,
        link: &Link,
        make_frame: impl FnOnce(u64) -> Frame,
        response_timeout: Duration,
    ) -> Option<ApiResponse> {
        let request_id = self.shared.outbound.next_request_id.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        let (reply, response) = oneshot::channel();
        link.pending.lock().await.insert(request_id, reply);
        let send_result = link.frames.send(make_frame(request_id)).await;
        let response = match send_result {
            Ok(()) => timeout(response_timeout, response).await.ok().and_then(Result::ok),
            Err(_) => None,
        };
        link.silent_since.lock().take_if(|_| response.is_some());
        link.pending.lock().await.remove(&request_id);
        response
    }

    /// Requests that the leader remove a member from the voters. There is no response: watch the cluster view for the
    /// result.
    pub async fn request_removal(&self, leader: SocketAddr, id: MemberId) {
        let link = self.link(leader, TrafficKind::Requests).await;
        drop(link.frames.try_send(Frame::RemoveVoter(id)));
    }

    /// Returns a usable connection to a peer, opening one in the background if necessary.
    async fn link(&self, to: SocketAddr, traffic: TrafficKind) -> Link {
        let mut links = self.shared.outbound.links.lock().await;
        if let Some(link) = links.get(&(to, traffic)).filter(|link| link.is_usable()) {
            return link.clone();
        }
        // Member addresses can change, so prune closed links.
        links.retain(|_, link| !link.frames.is_closed());
        let (frames, queue) = mpsc::channel(QUEUE_CAPACITY);
        let link = Link { frames, pending: PendingResponses::default(), silent_since: Arc::default() };
        links.insert((to, traffic), link.clone());
        let (this, pending) = (self.clone(), link.pending.clone());
        runtime::spawn(async move {
            if let Err(error) = this.dial(to, traffic, queue, &pending).await {
                debug!(%to, %error, "control connection ended");
            }
            // Fail the pending requests.
            pending.lock().await.clear();
        });
        link
    }

    /// Connects to a peer, then sends queued frames and delivers responses until the connection closes.
    async fn dial(
        &self,
        to: SocketAddr,
        traffic: TrafficKind,
        mut queue: mpsc::Receiver<Frame>,
        pending: &PendingResponses,
    ) -> std::io::Result<()> {
        let mut keyring_updates = self.shared.keys.watch();
        let (mut stream, mut channel, fingerprint) = self.connect(to).await?;
        if traffic == TrafficKind::Messages {
            set_peer_timeout(&stream, STALL_TIMEOUT);
        }
        let mut advertise_addr = self.shared.advertise_addr.clone();
        let hello = Frame::Hello(*advertise_addr.borrow_and_update());
        write_frame(&mut stream, &mut channel, &hello).await?;
        let mut buffer = vec![0; 16 * 1024];
        let mut is_queue_open = true;
        // A canceled caller leaves its entry behind.
        let has_pending_requests = async || pending.lock().await.values().any(|reply| !reply.is_closed());
        loop {
            // Nothing more is sent on this connection, so close it after the last response.
            if !is_queue_open && !has_pending_requests().await {
                return Ok(());
            }
            tokio::select! {
                frame = queue.recv(), if is_queue_open => match frame {
                    Some(frame) => write_frame(&mut stream, &mut channel, &frame).await?,
                    None => is_queue_open = false,
                },
                Ok(()) = advertise_addr.changed() => {
                    let hello = Frame::Hello(*advertise_addr.borrow_and_update());
                    write_frame(&mut stream, &mut channel, &hello).await?;
                }
                Ok(()) = keyring_updates.changed() => {
                    Self::require_key_in_ring(fingerprint, &mut keyring_updates)?;
                    // The next frame uses the newest key.
                    self.retire_if_stale_key(to, traffic, fingerprint).await;
                }
                read_result = timeout(IDLE_TIMEOUT, stream.read(&mut buffer)) => {
                    if read_result.is_err() && has_pending_requests().await {
                        continue;
                    }
                    let size = read_result??;
                    if size == 0 {
                        return Ok(());
                    }
                    channel.feed(&buffer[..size]);
                    while let Some(frame) = next_frame(&mut channel)? {
                        if let Frame::Response(request_id, response) = frame
                            && let Some(reply) = pending.lock().await.remove(&request_id)
                        {
                            drop(reply.send(response));
                        }
                    }
                }
            }
        }
    }

    /// Connects to a peer with the first key that it accepts.
    async fn connect(&self, to: SocketAddr) -> std::io::Result<(TcpStream, Channel, Option<Fingerprint>)> {
        let ring = self.shared.keys.ring();
        let keys = ring.as_ref().map(|ring| self.shared.outbound.sender_keys.lock().keys_to_try(to, ring));
        let keys: Vec<_> = keys.map_or_else(|| vec![None], |keys| keys.into_iter().map(Some).collect());
        let mut last_error = None;
        for fingerprint in keys {
            let mut stream = users::connect(to, self.shared.trusted_users).await?;
            set_keepalive(&stream);
            let key = fingerprint.and_then(|fingerprint| ring.as_ref()?.key(fingerprint));
            let handshake = Handshake::initiator(&self.shared.cluster_name, key).map_err(std::io::Error::other)?;
            match timeout(CONNECT_TIMEOUT, perform_handshake(&mut stream, handshake)).await? {
                Ok((channel, _)) => {
                    if let Some(fingerprint) = fingerprint {
                        self.shared.outbound.sender_keys.lock().record_received(to, fingerprint);
                    }
                    return Ok((stream, channel, fingerprint));
                }
                // A peer without this key closes the connection.
                Err(error) if is_disconnect(&error) => last_error = Some(error),
                Err(error) => return Err(error),
            }
        }
        let log_due = self.shared.outbound.unknown_senders.lock().record(to.ip(), clock::now().mono);
        if log_due.is_some() && ring.is_some() {
            warn!(
                %to,
                "peer accepts none of this agent's gossip encryption keys. If the key was rotated while \
                 either agent was offline, put the current key in that agent's encrypt_file and restart it"
            );
        }
        Err(last_error.unwrap_or_else(|| std::io::ErrorKind::NotFound.into()))
    }

    /// Returns an error if a connection's key is no longer in the keyring.
    fn require_key_in_ring(
        fingerprint: Option<Fingerprint>,
        keyring_updates: &mut watch::Receiver<Option<Ring>>,
    ) -> std::io::Result<()> {
        let ring = keyring_updates.borrow_and_update();
        let is_removed =
            fingerprint.is_some_and(|fingerprint| !ring.as_ref().is_some_and(|ring| ring.contains(fingerprint)));
        if is_removed {
            Err(std::io::Error::other("the connection's key was removed from the keyring"))
        } else {
            Ok(())
        }
    }

    /// Stops reusing a connection that does not use the primary key, so that the next frame opens a new one.
    async fn retire_if_stale_key(&self, to: SocketAddr, traffic: TrafficKind, fingerprint: Option<Fingerprint>) {
        if fingerprint != self.shared.keys.ring().map(|ring| ring.primary()) {
            self.shared.outbound.links.lock().await.remove(&(to, traffic));
        }
    }
}

fn is_disconnect(error: &std::io::Error) -> bool {
    use std::io::ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset, UnexpectedEof};
    matches!(error.kind(), UnexpectedEof | ConnectionReset | ConnectionAborted | BrokenPipe)
}
