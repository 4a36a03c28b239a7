//! Forwards requests from this follower to the leader, over the encrypted control connection.

use std::sync::Arc;
use std::time::Duration;

use quorate_base::clock;
use quorate_base::runtime;
use quorate_cluster::View;
use tokio::sync::{mpsc, oneshot, watch};

use super::api_request::{ApiRequest, ApiResponse, ForwardError};
use super::control::Control;

/// Maximum number of queued requests.
const QUEUE_CAPACITY: usize = 64;
/// How long the previous leader has to respond to pending requests, which it still does after a leadership transfer.
const PREVIOUS_LEADER_TIMEOUT: Duration = Duration::from_secs(1);

/// A request for the leader.
#[derive(Debug)]
pub struct ForwardRequest {
    /// The request as this agent received it.
    pub request: ApiRequest,
    /// The reason to report if there is no leader. May be empty.
    pub reason: String,
    /// Receives the response.
    pub reply: oneshot::Sender<Result<ApiResponse, ForwardError>>,
}

/// Starts the forwarding task, which exits when the last sender is dropped.
pub fn start(control: Control, views: watch::Receiver<Arc<View>>) -> mpsc::Sender<ForwardRequest> {
    let (sender, mut requests) = mpsc::channel(QUEUE_CAPACITY);
    runtime::spawn(async move {
        while let Some(forward) = requests.recv().await {
            runtime::spawn(send(forward, control.clone(), views.clone()));
        }
    });
    sender
}

/// Forwards one request. A change can run Terraform, so this waits for the response until the leader or the connection
/// is lost.
async fn send(forward: ForwardRequest, control: Control, mut views: watch::Receiver<Arc<View>>) {
    let (ForwardRequest { request, reason, mut reply }, view) = (forward, views.borrow().clone());
    let Some(leader) = view.members.iter().find(|m| m.leader && m.id != view.observer).cloned() else {
        let message = if reason.is_empty() { "leadership is changing".to_owned() } else { reason };
        return drop(reply.send(Err(ForwardError::NoLeader { why: message, retry_after: Duration::from_secs(1) })));
    };
    let started_at = clock::now().mono;
    let leader_lost = async {
        let is_still_leader = |view: &Arc<View>| view.members.iter().any(|m| m.leader && m.id == leader.id);
        // When this agent stops, its connection to the leader closes.
        drop(views.wait_for(|view| !is_still_leader(view)).await);
        tokio::time::sleep(PREVIOUS_LEADER_TIMEOUT).await;
    };
    let response = tokio::select! {
        response = control.forward(leader.gossip_addr, request, reply.closed()) => response,
        () = leader_lost => return drop(reply.send(Err(ForwardError::LeaderLost { leader: leader.id }))),
    };
    let waited = clock::now().mono.saturating_sub(started_at);
    drop(reply.send(response.ok_or(ForwardError::NoResponse { leader: leader.id, waited })));
}
