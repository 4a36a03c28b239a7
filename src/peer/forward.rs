//! Forwards requests from this follower to the leader, over the encrypted control connection.

use std::sync::Arc;
use std::time::Duration;

use quorate_base::clock;
use quorate_base::runtime;
use quorate_cluster::{Feature, View};
use tokio::sync::{mpsc, oneshot, watch};

use super::api_request::{ApiRequest, ApiResponse, ForwardError};
use super::control::{Control, TooOld};

/// Limit of requests that wait to be sent.
const QUEUE: usize = 64;
/// Timeout for a former leader to answer earlier requests: a leader that hands over still reports their results.
const FORMER_LEADER_TIMEOUT: Duration = Duration::from_secs(1);

/// A request for the leader.
#[derive(Debug)]
pub struct Forward {
    /// The request as this agent received it.
    pub request: ApiRequest,
    /// Access control is on, so the leader must learn who asks.
    pub needs_caller: bool,
    /// The reason that this agent shows if nobody leads. May be empty.
    pub reason: String,
    /// Gets the answer.
    pub reply: oneshot::Sender<Result<ApiResponse, ForwardError>>,
}

/// Starts the task that sends the requests. It ends with the last sender.
pub fn start(control: Control, views: watch::Receiver<Arc<View>>) -> mpsc::Sender<Forward> {
    let (sender, mut requests) = mpsc::channel(QUEUE);
    runtime::spawn(async move {
        while let Some(forward) = requests.recv().await {
            runtime::spawn(send(forward, control.clone(), views.clone()));
        }
    });
    sender
}

/// The answer may take long, because a change can run Terraform. It is awaited until the leader or the connection is lost.
async fn send(forward: Forward, control: Control, mut views: watch::Receiver<Arc<View>>) {
    let (Forward { request, needs_caller, reason, mut reply }, view) = (forward, views.borrow().clone());
    let Some(leader) = view.members.iter().find(|m| m.leader && m.id != view.observer).cloned() else {
        let why = if reason.is_empty() { "leadership is changing".to_owned() } else { reason };
        return drop(reply.send(Err(ForwardError::NoLeader { why, retry_after: Duration::from_secs(1) })));
    };
    let begun = clock::now().mono;
    let lost = async {
        let leads = |view: &Arc<View>| view.members.iter().any(|m| m.leader && m.id == leader.id);
        // When this agent stops, its connection to the leader ends.
        drop(views.wait_for(|view| !leads(view)).await);
        tokio::time::sleep(FORMER_LEADER_TIMEOUT).await;
    };
    let abandoned = async {
        if view.version.allows(Feature::AbandonedRequests) {
            reply.closed().await;
        } else {
            std::future::pending::<()>().await;
        }
    };
    let answer = tokio::select! {
        answer = control.forward(leader.gossip_addr, request, needs_caller, abandoned) => answer,
        () = lost => return drop(reply.send(Err(ForwardError::Lost { leader: leader.id }))),
    };
    let answer = match answer {
        Err(TooOld) => Err(ForwardError::TooOld { leader: leader.id }),
        Ok(answer) => {
            let waited = clock::now().mono.saturating_sub(begun);
            answer.ok_or(ForwardError::NoAnswer { leader: leader.id, waited })
        }
    };
    drop(reply.send(answer));
}
