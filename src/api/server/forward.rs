//! Forwards requests from a follower to the leader, and answers them there.

use actix_web::http::StatusCode;
use futures_util::StreamExt;
use futures_util::stream;
use tokio::sync::{Semaphore, mpsc, oneshot};

use super::audited::Draft;
use super::stale;
use crate::agent::handle::{ApiRequest, ApiResponse, ClusterSnapshot, ForwardError, Forwarded, Handle, Request};
use crate::api::handlers::answer::Answer;
use crate::api::handlers::call::{Call, NoAnswer};
use crate::api::handlers::error::Shape;
use crate::api::handlers::events;
use crate::api::handlers::tasks;
use crate::api::{FollowerRequests, limits};
use crate::report::audit::Trail;
use crate::run::state::service::PATH as STATE_PATH;

/// Answers a task request of a local client. A follower forwards or redirects it, as configured.
pub(crate) async fn resolve(handle: &Handle, mode: FollowerRequests, request: ApiRequest) -> Answer {
    let cluster = handle.cluster();
    if !cluster.high_availability {
        return tasks::answer(handle, request).await.into();
    }
    let copy = stale::is_read(&request).then(|| request.clone());
    // `quorate status` needs this path on every agent, and CTS does not have it.
    let is_status = request.target.split('?').next() == Some("/v1/cluster/tasks");
    let answer = match mode {
        _ if cluster.leading => tasks::answer(handle, request).await.into(),
        FollowerRequests::Redirect if !is_status => redirect(&Call::new(&request), &cluster).into(),
        FollowerRequests::Redirect | FollowerRequests::Forward => send(handle, request).await,
    };
    match copy {
        Some(request) if stale::lacks_leader(&answer) => stale::instead(handle, &request, answer).await,
        Some(_) | None => answer,
    }
}

/// The redirection with the texts of CTS Enterprise.
fn redirect(call: &Call<'_>, cluster: &ClusterSnapshot) -> ApiResponse {
    let leader = cluster.view.members.iter().find(|member| Some(&member.id) == cluster.view.leader.as_ref());
    let text = match leader {
        None => "redirect requests to leader".to_owned(),
        Some(leader) if leader.address.is_empty() || leader.api_addr.port() == 0 => {
            format!("redirect requests to leader '{}'", leader.id)
        }
        Some(leader) => {
            format!("redirect requests to leader '{}' at {}:{}", leader.id, leader.address, leader.api_addr.port())
        }
    };
    call.error(StatusCode::BAD_REQUEST, Shape::Plain, &text)
}

/// The result of a request to the leader.
type ForwardResult = Result<Result<ApiResponse, ForwardError>, NoAnswer>;

/// Sends the request to the leader once.
async fn ask(handle: &Handle, request: &ApiRequest) -> ForwardResult {
    let (reply, answer) = oneshot::channel();
    let ask = async {
        let message = Request::Forward(request.clone(), reply);
        handle.requests.send(message).await.map_err(|_| NoAnswer::Stopping)?;
        answer.await.map_err(|_| NoAnswer::Unknown)
    };
    let is_event = request.target.split('?').next() == Some(events::PATH);
    if is_event || stale::is_read(request) {
        return tokio::time::timeout(limits::READ_TIMEOUT, ask).await.unwrap_or(Err(NoAnswer::Unknown));
    }
    // A change may run Terraform, which may take long. The leader has limits for everything else.
    ask.await
}

/// Whether a request may be repeated: it only enables or disables a task and starts nothing.
fn may_repeat(request: &ApiRequest) -> bool {
    let call = Call::new(request);
    call.method == "PATCH" && call.path.starts_with("/v1/tasks/") && call.query.is_empty()
}

/// Sends the request to the next leader, which can be this agent.
async fn ask_next(handle: &Handle, request: &ApiRequest) -> ForwardResult {
    loop {
        if handle.cluster().leading {
            return Ok(Ok(tasks::answer(handle, request.clone()).await));
        }
        match ask(handle, request).await {
            Ok(Err(ForwardError::NoLeader { .. } | ForwardError::Lost { .. })) => {
                tokio::time::sleep(limits::RETRY_PAUSE).await;
            }
            outcome => return outcome,
        }
    }
}

/// Sends the request to the leader. If the leader is lost, the request goes to the next one if a repetition is
/// harmless.
pub(crate) async fn send(handle: &Handle, request: ApiRequest) -> Answer {
    let mut outcome = ask(handle, &request).await;
    if matches!(outcome, Ok(Err(ForwardError::Lost { .. }))) && may_repeat(&request) {
        let next = tokio::time::timeout(limits::NEXT_LEADER_TIMEOUT, ask_next(handle, &request)).await;
        outcome = next.unwrap_or(outcome);
    }
    let call = Call::new(&request);
    let shape = Shape::of(call.path);
    match outcome {
        Ok(Ok(response)) => response.into(),
        Ok(Err(error @ ForwardError::Lost { .. })) => Answer {
            response: call.error(StatusCode::SERVICE_UNAVAILABLE, shape, &error.to_string()),
            // The leader may have done the work already, so the client must not repeat the request automatically.
            retry_after: None,
            stale: None,
        },
        Ok(Err(error @ ForwardError::NoLeader { retry_after, .. })) => Answer {
            response: call.error(StatusCode::SERVICE_UNAVAILABLE, shape, &error.to_string()),
            retry_after: Some(retry_after),
            stale: None,
        },
        Ok(Err(error @ ForwardError::TooOld { .. })) => {
            call.error(StatusCode::SERVICE_UNAVAILABLE, shape, &error.to_string()).into()
        }
        Ok(Err(error @ ForwardError::NoAnswer { .. })) => {
            call.error(StatusCode::GATEWAY_TIMEOUT, shape, &error.to_string()).into()
        }
        Err(silence) => call.error(silence.status(), shape, silence.text()).into(),
    }
}

/// Answers requests that other agents forward to this one, until the channel is closed.
pub(crate) async fn serve_forwarded(handle: &Handle, audit: Option<&Trail>, requests: mpsc::Receiver<Forwarded>) {
    let incoming = stream::unfold(requests, async |mut requests| Some((requests.recv().await?, requests)));
    // A client's request may last as long as a run. It must not keep that run from its state.
    let clients = Semaphore::new(limits::FORWARDED_MAX);
    incoming
        .for_each_concurrent(limits::FORWARDED_MAX * 8, async |Forwarded { request, reply }| {
            let is_of_run = request.target == STATE_PATH;
            let _room = if is_of_run { None } else { clients.acquire().await.ok() };
            let mut draft = Draft::of_forwarded(audit, handle, &request);
            let path = Call::new(&request).path.to_owned();
            let response = match draft.begin(&path, &request.body).await {
                Ok(()) => tasks::answer(handle, request).await,
                Err(refused) => refused,
            };
            draft.finish(&response).await;
            // The other agent may no longer wait.
            drop(reply.send(response));
        })
        .await;
    std::future::pending::<()>().await;
}
