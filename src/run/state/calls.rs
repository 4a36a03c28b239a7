//! Carries requests about Terraform state to the leader: directly, or through any member that reaches it.
//!
//! A cut link is silent, and a run has only its grace. So a request goes only where a small probe has just been answered
//! by a leader, and it is given up when the probes there stay without an answer.

use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::{BoxFuture, select_ok};
use quorate_core::state::{StateAnswer, StateCall};
use quorate_peer::api_request::{ApiRequest, ApiResponse};
use quorate_peer::control::{Contact, Control};
use quorate_proto::{MemberId, codec};

/// Path on which an agent asks the leader. Only over the control connection.
pub const PATH: &str = "/internal/state";
/// With this query, a member that does not lead passes the request on to its leader.
pub const PASS_ON: &str = "pass-on";
/// Timeout of a leader that answers probes. It reads and checks a state of the largest size in this time.
const LEADER_TIMEOUT: Duration = Duration::from_mins(2);
/// Timeout of a probe in the search for the leader.
const SEARCH_TIMEOUT: Duration = Duration::from_millis(1500);
/// The head start of the known leader before all members are asked, and of those before they are asked to pass it on.
const HEAD_START: Duration = Duration::from_millis(200);
/// Interval and timeout of the probes during a request. A probe may wait behind a part.
const WATCH: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(4));

/// Connections to other agents.
pub(super) trait Connections: Sync {
    /// `None`: no answer came in time.
    fn send(&self, to: SocketAddr, request: ApiRequest, limit: Duration) -> BoxFuture<'_, Option<ApiResponse>>;
}

impl Connections for Control {
    fn send(&self, to: SocketAddr, request: ApiRequest, limit: Duration) -> BoxFuture<'_, Option<ApiResponse>> {
        Box::pin(self.ask(to, request, limit))
    }
}

impl Connections for Contact {
    fn send(&self, to: SocketAddr, request: ApiRequest, limit: Duration) -> BoxFuture<'_, Option<ApiResponse>> {
        Box::pin(async move { self.ask(to, request, limit).await.ok() })
    }
}

/// One way to the leader.
#[derive(Debug, Clone, Copy)]
struct Route {
    to: SocketAddr,
    passes_on: bool,
}

/// The ways that a request may take.
pub(super) struct Routes<'a> {
    pub(super) connections: &'a dyn Connections,
    /// The sender.
    pub(super) agent: &'a MemberId,
    /// The gossip address of the leader, if one is known.
    pub(super) leader: Option<SocketAddr>,
    /// Those of the other members. Each may lead, or reach the leader.
    pub(super) members: Vec<SocketAddr>,
}

impl Routes<'_> {
    /// Sends a request once. `None`: no leader was found, and nothing was sent.
    pub(super) async fn send(&self, call: &StateCall) -> Option<StateAnswer> {
        let route = self.find().await?;
        let watch = async {
            loop {
                tokio::time::sleep(WATCH.0).await;
                if !self.probe(route, WATCH.1).await {
                    return StateAnswer::Unknown(format!("the leader cannot be reached at {} any more", route.to));
                }
            }
        };
        tokio::select! {
            answer = self.ask(route, call, LEADER_TIMEOUT) => Some(answer),
            answer = watch => Some(answer),
        }
    }

    async fn find(&self) -> Option<Route> {
        let first = if self.leader.is_some() { HEAD_START } else { Duration::ZERO };
        let mut routes: Vec<_> = self.leader.iter().map(|to| (*to, false, Duration::ZERO)).collect();
        for to in &self.members {
            routes.extend([(*to, false, first), (*to, true, first + HEAD_START)]);
        }
        let mut probes: Vec<BoxFuture<'_, Result<Route, ()>>> = Vec::new();
        for (to, passes_on, delay) in routes {
            probes.push(Box::pin(async move {
                if !delay.is_zero() {
                    tokio::time::sleep(delay).await;
                }
                let route = Route { to, passes_on };
                self.probe(route, SEARCH_TIMEOUT).await.then_some(route).ok_or(())
            }));
        }
        if probes.is_empty() {
            return None;
        }
        select_ok(probes).await.ok().map(|(route, _)| route)
    }

    /// Whether a leader answers there.
    async fn probe(&self, route: Route, limit: Duration) -> bool {
        !matches!(self.ask(route, &StateCall::probe(), limit).await, StateAnswer::NoLeader(_) | StateAnswer::Unknown(_))
    }

    async fn ask(&self, Route { to, passes_on }: Route, call: &StateCall, limit: Duration) -> StateAnswer {
        let target = if passes_on { format!("{PATH}?{PASS_ON}") } else { PATH.to_owned() };
        let request = match codec::encode(call) {
            Ok(body) => ApiRequest::of_member(self.agent, "POST", &target, body),
            Err(error) => return StateAnswer::Invalid(error.to_string()),
        };
        // The limit of a connection does not include the time until the request is sent.
        match tokio::time::timeout(limit, self.connections.send(to, request, limit)).await {
            Ok(Some(response)) => codec::decode_frame(&response.body).unwrap_or_else(|error| {
                StateAnswer::Unknown(format!("{to} sent an answer that cannot be read: {error}"))
            }),
            Ok(None) | Err(_) => StateAnswer::Unknown(format!("the agent at {to} did not answer")),
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_core::state::{StateCaller, StateRequest};

    use super::*;

    /// Port 1 leads, but its link is silent. Port 2 reaches it, and port 3 does not.
    struct CutLink;

    impl Connections for CutLink {
        fn send(&self, to: SocketAddr, request: ApiRequest, _: Duration) -> BoxFuture<'_, Option<ApiResponse>> {
            let answer = match to.port() {
                1 => return Box::pin(std::future::pending()),
                2 if request.target.ends_with(PASS_ON) => StateAnswer::Done,
                _ => StateAnswer::NoLeader(String::new()),
            };
            let body = codec::encode(&answer).unwrap();
            Box::pin(async { Some(ApiResponse { status: 200, content_type: String::new(), body }) })
        }
    }

    #[tokio::test]
    async fn a_request_goes_through_the_member_that_reaches_the_leader() {
        let (agent, at) = (MemberId::new("a4").unwrap(), |port| SocketAddr::from(([127, 0, 0, 1], port)));
        let call = StateCall { task: "fw".into(), caller: StateCaller::Operator, request: StateRequest::Dismiss };
        let routes = |members| Routes { connections: &CutLink, agent: &agent, leader: Some(at(1)), members };
        assert_eq!(routes(vec![at(3), at(2)]).send(&call).await, Some(StateAnswer::Done));
        assert_eq!(routes(vec![at(3)]).send(&call).await, None);
    }
}
