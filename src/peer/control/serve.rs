//! Serves inbound connections: dispatches their messages and requests, and sends the responses.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use futures_util::future::{Either, select};
use quorate_base::runtime;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;
use tracing::debug;

use super::frames::{Frame, next_frame, write_frame};
use super::inbound::InboundSlot;
use super::{Control, IDLE_TIMEOUT, QUEUE_CAPACITY, RUNS_PATH};
use crate::api_request::{ApiRequest, ForwardedRequest};
use crate::gossip::command::Command;
use crate::keepalive::set_keepalive;

/// A connection's pending requests, by number. Dropping an entry notifies its handler that the request was abandoned.
type OpenRequests = BTreeMap<u64, oneshot::Sender<()>>;

impl Control {
    /// Serves a connection until the peer closes it, its key is removed, or it is evicted.
    pub(super) async fn serve(&self, mut stream: TcpStream, slot: InboundSlot) -> std::io::Result<()> {
        let mut keyring_updates = self.shared.keys.watch();
        set_keepalive(&stream);
        let auth_result = tokio::select! {
            auth_result = self.authenticate(&mut stream) => auth_result,
            () = slot.evicted.cancelled() => {
                return Err(std::io::Error::other("evicted to make room for another unauthenticated connection"));
            }
        };
        let (mut channel, fingerprint, mut first_frame) =
            auth_result.inspect_err(|_| self.shared.metrics.record_rejected_connection("unproven"))?;
        drop(slot);
        let Ok(_permit) = self.shared.inbound.authenticated.try_acquire() else {
            self.shared.metrics.record_rejected_connection("members");
            return Err(std::io::Error::other("members have too many connections"));
        };
        // The ring may have changed during the handshake.
        Self::require_key_in_ring(fingerprint, &mut keyring_updates)?;
        let (responses, mut response_queue) = mpsc::channel::<Frame>(QUEUE_CAPACITY);
        let mut buffer = vec![0; 16 * 1024];
        let mut peer: Option<SocketAddr> = None;
        let mut open_requests = OpenRequests::new();
        loop {
            while let Some(frame) =
                first_frame.take().map_or_else(|| next_frame(&mut channel), |frame| Ok(Some(frame)))?
            {
                if let Frame::Fetch(hash, len) = frame {
                    return self.send_blob(hash, len, &mut stream, &mut channel).await;
                }
                self.handle(frame, &mut peer, &responses, &mut open_requests).await;
            }
            tokio::select! {
                Some(frame) = response_queue.recv() => write_frame(&mut stream, &mut channel, &frame).await?,
                Ok(()) = keyring_updates.changed() => Self::require_key_in_ring(fingerprint, &mut keyring_updates)?,
                read_result = timeout(IDLE_TIMEOUT, stream.read(&mut buffer)) => {
                    // Each pending request holds a clone of the response sender.
                    if read_result.is_err() && responses.strong_count() > 1 {
                        continue;
                    }
                    let size = read_result??;
                    if size == 0 {
                        return Ok(());
                    }
                    channel.feed(&buffer[..size]);
                }
            }
        }
    }

    async fn handle(
        &self,
        frame: Frame,
        peer: &mut Option<SocketAddr>,
        responses: &mpsc::Sender<Frame>,
        open_requests: &mut OpenRequests,
    ) {
        match frame {
            Frame::Hello(addr) => *peer = Some(addr),
            Frame::Message(bytes) => {
                if let Some(from) = *peer {
                    drop(self.shared.handlers.commands.send(Command::Frame { from, bytes }).await);
                }
            }
            Frame::Request(request_id, request) => {
                self.dispatch(request_id, request.into_request(), responses, open_requests).await;
            }
            Frame::Forward(request_id, request) => self.dispatch(request_id, request, responses, open_requests).await,
            Frame::Abandon(request_id) => drop(open_requests.remove(&request_id)),
            Frame::RemoveVoter(id) => {
                let (reply, reply_rx) = oneshot::channel();
                drop(self.shared.handlers.commands.send(Command::RemoveVoter(id.clone(), reply)).await);
                if let Ok(Err(error)) = reply_rx.await {
                    debug!(member = %id, reason = error.to_string(), "failed to remove voter");
                }
            }
            Frame::Response(..) | Frame::Fetch(..) | Frame::Chunk(_) | Frame::BlobNotFound => {
                debug!("unexpected frame");
            }
        }
    }

    /// Dispatches a request to its handler, and sends the response.
    async fn dispatch(
        &self,
        request_id: u64,
        request: ApiRequest,
        responses: &mpsc::Sender<Frame>,
        open_requests: &mut OpenRequests,
    ) {
        let (reply, reply_rx) = oneshot::channel();
        let is_run_request = request.target == RUNS_PATH;
        let handler =
            if is_run_request { &self.shared.handlers.run_requests } else { &self.shared.handlers.api_requests };
        if handler.send(ForwardedRequest { request, reply }).await.is_err() {
            return;
        }
        let responses = responses.clone();
        let (abandon_tx, abandoned) = oneshot::channel();
        open_requests.retain(|_, abandon_tx| !abandon_tx.is_closed());
        open_requests.insert(request_id, abandon_tx);
        runtime::spawn(async move {
            if let Either::Left((Ok(response), _)) = select(reply_rx, abandoned).await {
                drop(responses.send(Frame::Response(request_id, response)).await);
            }
        });
    }
}
