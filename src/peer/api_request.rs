//! Requests that followers forward to the leader, and their responses.

use std::time::Duration;

use quorate_core::access::Caller;
use quorate_proto::MemberId;
use tokio::sync::oneshot;

/// A request that only the leader can handle, as the client sent it.
#[derive(Clone, PartialEq, Eq, quorate_proto::bincode_derive::Encode, quorate_proto::bincode_derive::Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub struct ApiRequest {
    /// HTTP method, upper case.
    pub method: String,
    /// Path and query.
    pub target: String,
    /// Body, at most 1 MiB.
    pub body: Vec<u8>,
    /// Request ID, for logs and retries.
    pub request_id: String,
    /// The caller, as identified by the receiving agent.
    pub caller: Caller,
}

impl ApiRequest {
    /// Creates a request that agent `me` sends on its own behalf.
    pub fn from_member(me: &MemberId, method: &str, target: &str, body: Vec<u8>) -> Self {
        let (method, target) = (method.to_owned(), target.to_owned());
        Self { method, target, body, request_id: String::new(), caller: Caller::member(me) }
    }
}

/// Bodies may contain secrets, so only their length is shown.
impl std::fmt::Debug for ApiRequest {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { method, target, body, request_id, caller } = self;
        write!(f, "{method} {target} ({} bytes, {request_id}) of {caller}", body.len())
    }
}

/// A request that another agent forwarded to this agent, the leader. The `api` module handles it.
#[derive(Debug)]
pub struct ForwardedRequest {
    /// The request as the other agent received it.
    pub request: ApiRequest,
    /// Receives the response.
    pub reply: oneshot::Sender<ApiResponse>,
}

/// The response to a forwarded request.
#[derive(Clone, PartialEq, Eq, quorate_proto::bincode_derive::Encode, quorate_proto::bincode_derive::Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub struct ApiResponse {
    /// HTTP status.
    pub status: u16,
    /// `Content-Type`.
    pub content_type: String,
    /// Body.
    pub body: Vec<u8>,
}

/// Like [`ApiRequest`], without the body.
impl std::fmt::Debug for ApiResponse {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {} ({} bytes)", self.status, self.content_type, self.body.len())
    }
}

/// Formats the time waited for a response, for an error message. Less than a second means that the connection was lost.
fn within(waited: Duration) -> String {
    match waited.as_secs() {
        0 => "(the connection was lost)".to_owned(),
        seconds => format!("within {seconds}s"),
    }
}

/// The reason that a forwarded request got no response.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ForwardError {
    /// There is no leader. Nothing changed, so the client can retry after the delay.
    #[error("no agent leads at the moment: {why}")]
    NoLeader {
        /// A human-readable reason.
        why: String,
        /// The value for `Retry-After`.
        retry_after: Duration,
    },
    /// The leader did not respond; whether the request took effect is unknown.
    #[error("the leader {leader} did not respond {}", within(*waited))]
    NoResponse {
        /// The leader.
        leader: MemberId,
        /// The time waited.
        waited: Duration,
    },
    /// The leader lost leadership before it responded, so it is unknown whether the request took effect.
    #[error(
        "the leader {leader} was lost before it responded: it is unknown whether the request took effect; \
         check the status, then retry"
    )]
    LeaderLost {
        /// The lost leader.
        leader: MemberId,
    },
}
