//! Delivers run-related calls to another member over the control connection, or to the local coordinator.

use std::sync::Arc;
use std::time::Duration;

use quorate_base::clock;
use quorate_cluster::{Feature, View};
use quorate_core::delegation::calls::{Call, Reply};
use quorate_core::task::CancelReason;
use quorate_core::task::{RunId, StartAttempt};
use quorate_core::version_13;
use quorate_peer::api_request::{ApiRequest, ApiResponse};
use quorate_peer::control::{Control, RUNS_PATH};
use quorate_proto::{MemberId, codec};
use tokio::sync::{mpsc, oneshot, watch};

use super::start::StartRecord;

/// Timeout for an executor to accept a run. The executor starts nothing before it responds.
const ASSIGN_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for one cancellation request. The request is retried.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(1);

/// A call to the local coordinator, with its reply channel.
pub type LeaderCall = (Call, oneshot::Sender<Reply>);

/// Sends a call about a run to another member, or to this agent's own coordinator. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Transport {
    /// This agent's ID.
    pub me: MemberId,
    /// The cluster view, which has the addresses of the members.
    pub views: watch::Receiver<Arc<View>>,
    /// The control connections to other agents.
    pub control: Control,
    /// Delivers calls to this agent's own coordinator.
    pub coordinator: mpsc::UnboundedSender<LeaderCall>,
}

/// Why an attempt could not be assigned to a member.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AssignError {
    /// The member rejected the run for this reason.
    #[error("{0} rejected the run: {1}")]
    Rejected(MemberId, String),
    /// The reply does not match the request.
    #[error("{0} sent an unexpected response; is it running a different version?")]
    UnexpectedReply(MemberId),
    /// The request timed out.
    #[error("{0} did not respond")]
    NoReply(MemberId),
}

impl Transport {
    /// Calls the local coordinator.
    pub(super) async fn call_local(&self, call: Call) -> Reply {
        let (reply, response) = oneshot::channel();
        drop(self.coordinator.send((call, reply)));
        response.await.unwrap_or(Reply::NotLeader)
    }

    /// Calls the leader, which may be this agent. Returns `None` on timeout.
    pub(super) async fn call_leader(&self, target: &MemberId, call: &Call, timeout: Duration) -> Option<Reply> {
        if *target == self.me {
            return tokio::time::timeout(timeout, self.call_local(call.clone())).await.ok();
        }
        self.send(target, call, timeout).await
    }

    /// Delegates an attempt to a member.
    pub async fn assign(&self, start: &StartAttempt, member: &MemberId) -> Result<(), AssignError> {
        let record = serde_json::to_vec(&StartRecord::new(start, start.start_time(clock::wall()).as_microsecond()))
            .unwrap_or_default();
        let call = Call::Assign { epoch: start.epoch, leader: self.me.clone(), start: record };
        match self.send(member, &call, ASSIGN_TIMEOUT).await {
            Some(Reply::Done) => Ok(()),
            Some(Reply::Rejected(reason)) => Err(AssignError::Rejected(member.clone(), reason)),
            Some(_) => Err(AssignError::UnexpectedReply(member.clone())),
            None => Err(AssignError::NoReply(member.clone())),
        }
    }

    /// Requests that a member cancel a run. Returns whether it responded.
    pub async fn cancel(&self, member: &MemberId, run: RunId, reason: CancelReason, grace: Option<Duration>) -> bool {
        self.send(member, &Call::Cancel { run, reason, grace }, CANCEL_TIMEOUT).await.is_some()
    }

    /// Calls another member. Returns `None` on timeout.
    pub async fn send(&self, target: &MemberId, call: &Call, timeout: Duration) -> Option<Reply> {
        let view = self.views.borrow().clone();
        let address = view.members.iter().find(|member| member.id == *target)?.gossip_addr;
        let body = codec::encode(&*version_13::write_call(call, &view.version)).unwrap_or_default();
        let request = ApiRequest::from_member(&self.me, "POST", RUNS_PATH, body);
        let response = self.control.request(address, request, timeout).await?;
        // A different version may respond differently, or not at all.
        if response.status == 200 { codec::decode_frame(&response.body).ok() } else { None }
    }

    /// Whether every agent supports this feature.
    pub(super) fn allows(&self, feature: Feature) -> bool {
        self.views.borrow().version.allows(feature)
    }
}

/// Encodes a reply.
pub(super) fn encode_reply(reply: &Reply) -> ApiResponse {
    let body = codec::encode(reply).unwrap_or_default();
    ApiResponse { status: 200, content_type: "application/octet-stream".to_owned(), body }
}
