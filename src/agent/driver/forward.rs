//! Forwards a request from this follower to the leader, over the encrypted control connection.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;

use super::base::Base;
use crate::clock;
use crate::cluster::View;
use crate::peer::api_request::{ApiRequest, ApiResponse, ForwardError};
use crate::peer::control::TooOld;

/// Timeout for a former leader to answer earlier requests: a leader that hands over still reports their results.
const FORMER_LEADER_TIMEOUT: Duration = Duration::from_secs(1);

/// The answer may take long, because a change can run Terraform. It is awaited until the leader or the connection is lost.
/// `needs_caller`: access control is on, so the leader must learn who asks.
pub(super) fn forward(
    base: &Base,
    view: &View,
    needs_caller: bool,
    request: ApiRequest,
    reply: oneshot::Sender<Result<ApiResponse, ForwardError>>,
) {
    let Some(leader) = view.members.iter().find(|m| m.leader && m.id != view.observer).cloned() else {
        let why = if view.reason.is_empty() { "leadership is changing".to_owned() } else { view.reason.clone() };
        return drop(reply.send(Err(ForwardError::NoLeader { why, retry_after: Duration::from_secs(1) })));
    };
    let (control, mut views) = (base.control.clone(), base.views.clone());
    tokio::spawn(async move {
        let begun = clock::now().mono;
        let lost = async {
            let leads = |view: &Arc<View>| view.members.iter().any(|m| m.leader && m.id == leader.id);
            // When this agent stops, its connection to the leader ends.
            drop(views.wait_for(|view| !leads(view)).await);
            tokio::time::sleep(FORMER_LEADER_TIMEOUT).await;
        };
        let answer = tokio::select! {
            answer = control.forward(leader.gossip_addr, request, needs_caller) => answer,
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
    });
}
