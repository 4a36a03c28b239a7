//! Accepts and authenticates connections.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quorate_base::clock;
use quorate_base::runtime;
use quorate_proto::codec;
use quorate_proto::noise::{Channel, Handshake};
use quorate_proto::seal::Fingerprint;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tracing::debug;

use super::admission::{Admission, Admissions};
use super::{CONNECT_TIMEOUT, Control, Frame, Shared, users};

/// Maximum size of the first frame of a connection, which is a hello or a blob request.
const FIRST_FRAME_MAX: usize = 256;

/// Unauthenticated connections and their cancellation tokens.
#[derive(Debug, Default)]
pub(super) struct Inbound {
    admissions: Admissions,
    eviction_tokens: BTreeMap<u64, CancellationToken>,
}

/// The slot of an unauthenticated connection, freed on drop.
pub(super) struct InboundSlot {
    shared: Arc<Shared>,
    ticket: u64,
    /// Canceled when the connection is evicted.
    pub(super) evicted: CancellationToken,
}

impl Drop for InboundSlot {
    fn drop(&mut self) {
        let mut inbound = self.shared.inbound.unauthenticated.lock();
        inbound.admissions.release(self.ticket);
        inbound.eviction_tokens.remove(&self.ticket);
    }
}

impl Control {
    /// Accepts connections forever. Never leaves them in the backlog, which an attacker could fill.
    pub async fn accept(self, listener: TcpListener) {
        loop {
            match listener.accept().await {
                Ok((stream, peer)) => {
                    let Some(slot) = self.admit(peer) else { continue };
                    let this = self.clone();
                    runtime::spawn(async move {
                        if let Err(error) = this.serve(stream, slot).await {
                            debug!(%peer, %error, "control connection closed");
                        }
                    });
                }
                Err(error) => {
                    debug!(%error, "accept failed");
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
            }
        }
    }

    fn admit(&self, peer: SocketAddr) -> Option<InboundSlot> {
        let addr = peer.ip().to_canonical();
        let is_known = self.shared.inbound.member_ips.borrow().contains(&addr);
        let mut inbound = self.shared.inbound.unauthenticated.lock();
        match inbound.admissions.admit(addr, is_known, clock::now().mono) {
            Admission::Rejected(reason) => {
                self.shared.metrics.record_rejected_connection(reason);
                None
            }
            Admission::Admitted { ticket, evicted } => {
                if let Some(evicted) = evicted.and_then(|evicted| inbound.eviction_tokens.remove(&evicted)) {
                    evicted.cancel();
                    self.shared.metrics.record_rejected_connection("full");
                }
                let evicted = CancellationToken::new();
                inbound.eviction_tokens.insert(ticket, evicted.clone());
                Some(InboundSlot { shared: self.shared.clone(), ticket, evicted })
            }
        }
    }

    /// Performs the handshake and reads the first frame, each with a timeout. Only the frame proves that the peer has
    /// the key, because an attacker can replay the first handshake message.
    pub(super) async fn authenticate(
        &self,
        stream: &mut TcpStream,
    ) -> std::io::Result<(Channel, Option<Fingerprint>, Option<Frame>)> {
        users::check_client(stream, self.shared.trusted_users)?;
        let ring = self.shared.keys.ring();
        let handshake = Handshake::responder_with_keyring(&self.shared.cluster_name, ring.as_ref());
        let (mut channel, fingerprint) = timeout(CONNECT_TIMEOUT, perform_handshake(stream, handshake)).await??;
        let read_frame = async {
            let mut buffer = [0; 1024];
            loop {
                if let Some(bytes) = channel.next_frame_within(FIRST_FRAME_MAX).map_err(std::io::Error::other)? {
                    return codec::decode_frame::<Frame>(&bytes).map_err(std::io::Error::other);
                }
                let size = stream.read(&mut buffer).await?;
                if size == 0 {
                    return Err(std::io::ErrorKind::UnexpectedEof.into());
                }
                channel.feed(&buffer[..size]);
            }
        };
        let first_frame = timeout(CONNECT_TIMEOUT, read_frame).await??;
        Ok((channel, fingerprint, Some(first_frame)))
    }
}

/// Performs a handshake, on either side.
pub(super) async fn perform_handshake(
    stream: &mut TcpStream,
    mut handshake: Handshake,
) -> std::io::Result<(Channel, Option<Fingerprint>)> {
    stream.set_nodelay(true)?;
    let mut buffer = [0; 256];
    loop {
        while let Some(bytes) = handshake.poll_output() {
            stream.write_all(&bytes).await?;
        }
        if handshake.is_finished() {
            let fingerprint = handshake.key_fingerprint();
            return Ok((handshake.finish().map_err(std::io::Error::other)?, fingerprint));
        }
        let size = stream.read(&mut buffer).await?;
        if size == 0 {
            return Err(std::io::ErrorKind::UnexpectedEof.into());
        }
        handshake.feed(&buffer[..size]).map_err(std::io::Error::other)?;
    }
}
