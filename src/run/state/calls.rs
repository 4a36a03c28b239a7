//! Routes Terraform state requests to the leader, directly or through any member that can reach it.
//!
//! A partitioned link drops packets silently, and a stopping run only has its grace period. A request is therefore only
//! sent on a route where a leader has just responded to a small probe, and is abandoned if probes on that route stop
//! getting responses.

use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::{BoxFuture, select_ok};
use quorate_core::state::{StateCall, StateResponse};
use quorate_peer::api_request::{ApiRequest, ApiResponse};
use quorate_peer::control::{ConnectionInfo, Control};
use quorate_proto::{MemberId, codec};

/// The path for state requests to the leader. Only served on the control connection.
pub const PATH: &str = "/internal/state";
/// The query string that makes a follower forward the request to its leader.
pub const FORWARD_QUERY: &str = "pass-on";
/// Request timeout while the leader responds to probes. Long enough to read and verify a maximum-size state.
const LEADER_TIMEOUT: Duration = Duration::from_mins(2);
/// Probe timeout during leader discovery.
const DISCOVERY_TIMEOUT: Duration = Duration::from_millis(1500);
/// Delay between discovery stages: first the known leader, then all members directly, then all members with forwarding.
const STAGE_DELAY: Duration = Duration::from_millis(200);
/// Probe interval and timeout during a request. A probe may be queued behind a part transfer.
const LIVENESS_PROBE: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(4));

/// Connections to other agents.
pub(super) trait Connections: Sync {
    /// Sends a request. Returns `None` on timeout.
    fn send(&self, to: SocketAddr, request: ApiRequest, timeout: Duration) -> BoxFuture<'_, Option<ApiResponse>>;
}

impl Connections for Control {
    fn send(&self, to: SocketAddr, request: ApiRequest, timeout: Duration) -> BoxFuture<'_, Option<ApiResponse>> {
        Box::pin(self.request(to, request, timeout))
    }
}

impl Connections for ConnectionInfo {
    fn send(&self, to: SocketAddr, request: ApiRequest, timeout: Duration) -> BoxFuture<'_, Option<ApiResponse>> {
        Box::pin(async move { self.request(to, request, timeout).await.ok() })
    }
}

/// A direct or forwarded route to the leader.
#[derive(Debug, Clone, Copy)]
struct Route {
    to: SocketAddr,
    is_forwarded: bool,
}

/// The candidate routes for a request.
pub(super) struct Routes<'a> {
    pub(super) connections: &'a dyn Connections,
    /// The sender.
    pub(super) agent: &'a MemberId,
    /// The gossip address of the leader, if one is known.
    pub(super) leader: Option<SocketAddr>,
    /// The gossip addresses of the other members. Any of them may be the leader or able to reach it.
    pub(super) members: Vec<SocketAddr>,
}

impl Routes<'_> {
    /// Sends a request once. Returns `None`, without sending it, if no leader was found.
    pub(super) async fn send(&self, call: &StateCall) -> Option<StateResponse> {
        let route = self.discover_leader().await?;
        let monitor = async {
            loop {
                tokio::time::sleep(LIVENESS_PROBE.0).await;
                if !self.probe(route, LIVENESS_PROBE.1).await {
                    return StateResponse::Unknown(format!("the leader is no longer reachable at {}", route.to));
                }
            }
        };
        tokio::select! {
            response = self.request(route, call, LEADER_TIMEOUT) => Some(response),
            response = monitor => Some(response),
        }
    }

    async fn discover_leader(&self) -> Option<Route> {
        let member_delay = if self.leader.is_some() { STAGE_DELAY } else { Duration::ZERO };
        let mut routes: Vec<_> = self.leader.iter().map(|to| (*to, false, Duration::ZERO)).collect();
        for to in &self.members {
            routes.extend([(*to, false, member_delay), (*to, true, member_delay + STAGE_DELAY)]);
        }
        let mut probes: Vec<BoxFuture<'_, Result<Route, ()>>> = Vec::new();
        for (to, is_forwarded, delay) in routes {
            probes.push(Box::pin(async move {
                if !delay.is_zero() {
                    tokio::time::sleep(delay).await;
                }
                let route = Route { to, is_forwarded };
                self.probe(route, DISCOVERY_TIMEOUT).await.then_some(route).ok_or(())
            }));
        }
        if probes.is_empty() {
            return None;
        }
        select_ok(probes).await.ok().map(|(route, _)| route)
    }

    /// Whether a leader responds on this route.
    async fn probe(&self, route: Route, timeout: Duration) -> bool {
        !matches!(
            self.request(route, &StateCall::probe(), timeout).await,
            StateResponse::NoLeader(_) | StateResponse::Unknown(_)
        )
    }

    async fn request(&self, Route { to, is_forwarded }: Route, call: &StateCall, timeout: Duration) -> StateResponse {
        let target = if is_forwarded { format!("{PATH}?{FORWARD_QUERY}") } else { PATH.to_owned() };
        let request = match codec::encode(call) {
            Ok(body) => ApiRequest::from_member(self.agent, "POST", &target, body),
            Err(error) => return StateResponse::Invalid(error.to_string()),
        };
        // The connection's own timeout excludes the time before the request is sent.
        match tokio::time::timeout(timeout, self.connections.send(to, request, timeout)).await {
            Ok(Some(response)) => codec::decode_frame(&response.body).unwrap_or_else(|error| {
                StateResponse::Unknown(format!("failed to decode the response from {to}: {error}"))
            }),
            Ok(None) | Err(_) => StateResponse::Unknown(format!("the agent at {to} did not respond")),
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_core::state::{StateCaller, StateRequest};

    use super::*;

    /// Port 1 is the leader, but its link drops packets. Port 2 can reach it, and port 3 cannot.
    struct CutLink;

    impl Connections for CutLink {
        fn send(&self, to: SocketAddr, request: ApiRequest, _: Duration) -> BoxFuture<'_, Option<ApiResponse>> {
            let response = match to.port() {
                1 => return Box::pin(std::future::pending()),
                2 if request.target.ends_with(FORWARD_QUERY) => StateResponse::Done,
                _ => StateResponse::NoLeader(String::new()),
            };
            let body = codec::encode(&response).unwrap();
            Box::pin(async { Some(ApiResponse { status: 200, content_type: String::new(), body }) })
        }
    }

    #[tokio::test]
    async fn a_request_goes_through_the_member_that_reaches_the_leader() {
        let (agent, at) = (MemberId::new("a4").unwrap(), |port| SocketAddr::from(([127, 0, 0, 1], port)));
        let call =
            StateCall { task: "fw".into(), caller: StateCaller::Operator, request: StateRequest::DismissUnsaved };
        let routes = |members| Routes { connections: &CutLink, agent: &agent, leader: Some(at(1)), members };
        assert_eq!(routes(vec![at(3), at(2)]).send(&call).await, Some(StateResponse::Done));
        assert_eq!(routes(vec![at(3)]).send(&call).await, None);
    }
}
