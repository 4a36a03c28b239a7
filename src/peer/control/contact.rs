//! Requests to agents from a non-agent process, each on a separate connection.

use std::net::SocketAddr;
use std::time::Duration;

use quorate_base::socket_owner::TrustedUsers;
use quorate_proto::bincode_derive::{Decode, Encode};
use quorate_proto::noise::Handshake;
use quorate_proto::seal::{Key, Ring};
use tokio::io::AsyncReadExt;
use tokio::time::timeout;

use super::frames::{AnonymousRequest, Frame, next_frame, write_frame};
use super::inbound::perform_handshake;
use super::{CONNECT_TIMEOUT, Control, users};
use crate::api_request::{ApiRequest, ApiResponse};

/// The connection details that a non-agent process needs, including the gossip encryption keys.
#[derive(Clone, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub struct ConnectionInfo {
    cluster_name: String,
    /// Empty if encryption is disabled.
    keys: Vec<[u8; 32]>,
    /// The gossip address of the agent that created this contact.
    pub agent_addr: SocketAddr,
}

impl std::fmt::Debug for ConnectionInfo {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Contact({}, {})", self.cluster_name, self.agent_addr)
    }
}

impl Control {
    /// Returns the details that another process needs to send requests to this cluster's agents.
    pub fn connection_info(&self) -> ConnectionInfo {
        let ring = self.shared.keys.ring();
        let keys = ring.iter().flat_map(Ring::keys).map(|key| *key.bytes()).collect();
        ConnectionInfo {
            cluster_name: self.shared.cluster_name.clone(),
            keys,
            agent_addr: *self.shared.advertise_addr.borrow(),
        }
    }
}

impl ConnectionInfo {
    /// Derives whom to trust, because the encoding cannot grow: the receiving binary may be of another release.
    fn trusted_users(&self) -> TrustedUsers {
        let is_keyless = self.keys.is_empty() && self.agent_addr.ip().to_canonical().is_loopback();
        if is_keyless { TrustedUsers::RootAndSelf } else { TrustedUsers::All }
    }

    /// Sends a request to the agent at this gossip address, and waits up to `response_timeout` for the response.
    pub async fn request(
        &self,
        to: SocketAddr,
        request: ApiRequest,
        response_timeout: Duration,
    ) -> std::io::Result<ApiResponse> {
        let keys: Vec<Option<Key>> = match self.keys.as_slice() {
            [] => vec![None],
            keys => keys.iter().map(|key| Key::from_bytes(key)).collect(),
        };
        let mut last_error = std::io::ErrorKind::NotFound.into();
        for key in keys {
            let mut stream = users::connect(to, self.trusted_users()).await?;
            let handshake = Handshake::initiator(&self.cluster_name, key.as_ref()).map_err(std::io::Error::other)?;
            // An agent that does not have this key closes the connection.
            let mut channel = match timeout(CONNECT_TIMEOUT, perform_handshake(&mut stream, handshake)).await? {
                Ok((channel, _)) => channel,
                Err(error) => {
                    last_error = error;
                    continue;
                }
            };
            let exchange = async {
                write_frame(&mut stream, &mut channel, &Frame::Hello(self.agent_addr)).await?;
                write_frame(&mut stream, &mut channel, &Frame::Request(1, AnonymousRequest::new(request))).await?;
                let mut buffer = vec![0; 16 * 1024];
                loop {
                    if let Some(Frame::Response(_, response)) = next_frame(&mut channel)? {
                        return Ok(response);
                    }
                    let size = stream.read(&mut buffer).await?;
                    if size == 0 {
                        return Err(std::io::ErrorKind::UnexpectedEof.into());
                    }
                    channel.feed(&buffer[..size]);
                }
            };
            return timeout(response_timeout, exchange).await?;
        }
        Err(last_error)
    }
}
