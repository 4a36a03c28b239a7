//! The frames on a control connection.

use std::net::SocketAddr;

use quorate_core::access::Caller;
use quorate_proto::bincode_derive::{Decode, Encode};
use quorate_proto::noise::Channel;
use quorate_proto::{BlobHash, MemberId, codec};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::IDLE_TIMEOUT;
use crate::api_request::{ApiRequest, ApiResponse};

/// The content of a frame.
#[derive(Debug, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub(super) enum Frame {
    /// The first frame of a connection: the initiator's gossip address, where replies to its messages are sent.
    Hello(SocketAddr),
    /// A control message.
    Message(Vec<u8>),
    /// A request from the agent itself.
    Request(u64, AnonymousRequest),
    /// The response to a request.
    Response(u64, ApiResponse),
    /// Requests that the leader remove a permanently departing member from the voters.
    RemoveVoter(MemberId),
    /// Requests a blob by hash and length. This is the first and only request on its connection.
    Fetch(BlobHash, u32),
    /// The next bytes of a blob, at most [`super::contents::CHUNK_SIZE`].
    Chunk(Vec<u8>),
    /// The sender does not have the requested blob.
    BlobNotFound,
    /// A forwarded request with its caller.
    Forward(u64, ApiRequest),
    /// The caller is no longer waiting for the response to this request.
    Abandon(u64),
}

/// A request without a caller.
#[derive(Debug, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub(super) struct AnonymousRequest {
    pub(super) method: String,
    pub(super) target: String,
    pub(super) body: Vec<u8>,
    pub(super) request_id: String,
}

impl AnonymousRequest {
    pub(super) fn new(request: ApiRequest) -> Self {
        let ApiRequest { method, target, body, request_id, caller: _ } = request;
        Self { method, target, body, request_id }
    }

    /// Converts to an API request with an unknown caller.
    pub(super) fn into_request(self) -> ApiRequest {
        let Self { method, target, body, request_id } = self;
        ApiRequest { method, target, body, request_id, caller: Caller::unknown() }
    }
}

/// Encrypts a frame and sends it.
pub(super) async fn write_frame(stream: &mut TcpStream, channel: &mut Channel, frame: &Frame) -> std::io::Result<()> {
    let bytes = codec::encode(frame).map_err(std::io::Error::other)?;
    let encrypted = channel.seal_frame(&bytes).map_err(std::io::Error::other)?;
    timeout(IDLE_TIMEOUT, stream.write_all(&encrypted)).await?
}

/// Returns the next received frame, or `None` if it is still incomplete.
pub(super) fn next_frame(channel: &mut Channel) -> std::io::Result<Option<Frame>> {
    match channel.next_frame().map_err(std::io::Error::other)? {
        Some(bytes) => codec::decode_frame(&bytes).map(Some).map_err(std::io::Error::other),
        None => Ok(None),
    }
}
