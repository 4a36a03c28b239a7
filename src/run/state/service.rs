//! Serves Terraform state requests on any agent. The leader handles them, and followers forward them to it.

use std::sync::Arc;
use std::time::Duration;

use quorate_base::clock;
use quorate_cluster::member::MemberState;
use quorate_cluster::{Lease, View};
use quorate_core::state::parts::Manifest;
use quorate_core::state::{
    CONTENT_MAX, Leadership, StateCall, StateResponse, StateResponseFuture, StateService, UNSPLIT_MAX,
};
use quorate_core::version_13;
use quorate_peer::api_request::ApiResponse;
use quorate_peer::control::Control;
use quorate_peer::replica::Replica;
use quorate_proto::codec;
use tokio::sync::watch;

use super::calls::Routes;
pub use super::calls::{FORWARD_QUERY, PATH};
use super::relay::RelaySettings;
use super::{ChangeHolds, LocalRegisters, ReplaceState, RunCredentials, StateHandler, parts};

/// Serves state requests for all callers on this agent.
#[derive(Debug)]
pub struct ClusterState {
    inner: SingleMessageService,
}

/// Handles requests that fit in one message.
#[derive(Debug)]
struct SingleMessageService {
    handler: StateHandler<LeaseRegisters>,
    views: watch::Receiver<Arc<View>>,
    control: Control,
}

/// The service for requests that a follower may have forwarded. Responds with a manifest if a state does not fit in one
/// message.
#[derive(Debug)]
pub struct ForwardableService<'a>(&'a SingleMessageService);

type LeaseRegisters = LocalRegisters<Box<dyn Fn() -> Option<Leadership> + Send + Sync>>;

impl ClusterState {
    /// Creates the service. `lease` is this agent's own lease.
    pub fn new(
        replica: Replica,
        lease: watch::Receiver<Option<Lease>>,
        views: watch::Receiver<Arc<View>>,
        control: Control,
        on_hold_change: ChangeHolds,
        on_state_replaced: ReplaceState,
    ) -> Self {
        let (mode, me) = {
            let view = views.borrow();
            (view.mode, view.observer.clone())
        };
        let view_rx = views.clone();
        let leadership: Box<dyn Fn() -> Option<Leadership> + Send + Sync> = Box::new(move || {
            let lease = *lease.borrow();
            let lease = lease.filter(|lease| lease.is_live(Duration::ZERO, clock::now()))?;
            // The view is the first to show a loss of leadership, which can leave writes with an unknown outcome.
            let view = view_rx.borrow();
            let cluster = view.cluster.filter(|_| view.leader.as_ref() == Some(&me))?;
            Some(Leadership { leader: me.clone(), epoch: lease.epoch(), cluster, restore_epoch: view.restore_epoch })
        });
        let handler =
            StateHandler::new(LocalRegisters { replica, leadership, on_hold_change, on_state_replaced }, mode);
        Self { inner: SingleMessageService { handler, views, control } }
    }

    /// Returns the ID of the cluster that stores the states.
    pub(crate) fn cluster_id(&self) -> Option<quorate_proto::ClusterId> {
        self.inner.views.borrow().cluster
    }

    /// See [`StateHandler::check_readable`].
    pub(crate) async fn check_readable(&self, task: &str) -> Result<(), String> {
        self.inner.handler.check_readable(task).await
    }

    /// Handles another agent's request as the leader. With `may_forward`, a follower forwards it to its leader, which
    /// does not forward it again.
    pub async fn handle_peer_request(&self, body: &[u8], may_forward: bool) -> ApiResponse {
        let response = match codec::decode_frame(body).map(version_13::read_state_call) {
            Ok(call) if may_forward => self.inner.handle_or_forward(call, false).await,
            Ok(call) => self.inner.handler.handle(call).await,
            Err(error) => StateResponse::Invalid(error.to_string()),
        };
        let body = codec::encode(&response).unwrap_or_default();
        ApiResponse { status: 200, content_type: "application/octet-stream".to_owned(), body }
    }

    /// Returns the service for requests that a follower may have forwarded.
    pub fn forwardable(&self) -> ForwardableService<'_> {
        ForwardableService(&self.inner)
    }

    /// Stages a large state or plan. The caller's next request commits the manifest.
    pub async fn upload(&self, value: &[u8]) -> Result<Manifest, StateResponse> {
        parts::upload(&self.inner, value).await
    }

    /// Downloads the state or plan that a manifest describes.
    pub async fn download(&self, manifest: Manifest) -> Result<Vec<u8>, StateResponse> {
        parts::download(&self.inner, manifest).await
    }

    /// Returns the settings for the relay that serves this agent's runs if it dies or is suspended. `port` is the state
    /// listener's port.
    pub fn relay_settings(&self, credentials: &RunCredentials, port: u16) -> RelaySettings {
        let connection_info = self.inner.control.connection_info();
        let view = self.inner.views.borrow().clone();
        let peer_addrs =
            view.members.iter().filter(|member| member.id != view.observer).map(|member| member.gossip_addr);
        // This agent may become the leader again after a restart.
        let members = peer_addrs.chain([connection_info.agent_addr]).collect();
        RelaySettings {
            agent: view.observer.clone(),
            connection_info,
            members,
            port,
            credentials: credentials.snapshot(),
        }
    }
}

impl StateService for ClusterState {
    fn handle(&self, call: StateCall) -> StateResponseFuture<'_> {
        Box::pin(async move { self.handle_borrowed(&call).await })
    }

    fn handle_borrowed<'a>(&'a self, call: &'a StateCall) -> StateResponseFuture<'a> {
        Box::pin(parts::call(&self.inner, call, CONTENT_MAX))
    }
}

impl StateService for ForwardableService<'_> {
    fn handle(&self, call: StateCall) -> StateResponseFuture<'_> {
        Box::pin(async move { parts::call(self.0, &call, UNSPLIT_MAX).await })
    }
}

impl SingleMessageService {
    /// Handles a call locally or forwards it. With `try_all_members`, tries all members, even those that appear down.
    /// An agent that is partitioned from the leader, or is stopping after a failed write, does not know the leader, but
    /// its runs must still save their state.
    async fn handle_or_forward(&self, call: StateCall, try_all_members: bool) -> StateResponse {
        let mut views = self.views.clone();
        let has_other_leader = |view: &Arc<View>| view.leader.as_ref().is_some_and(|leader| *leader != view.observer);
        let local_response = tokio::select! {
            biased;
            response = self.handler.handle(call.clone()) => Some(response),
            // This agent may have stepped down because its disk hangs, and the request with it.
            Ok(_) = views.wait_for(has_other_leader) => None,
        };
        match local_response {
            // A leader with a full disk has a better reason to give than a search for another leader.
            Some(StateResponse::NoLeader(_)) if !self.handler.is_leader() => {}
            Some(response) => return response,
            None => {}
        }
        let view = self.views.borrow().clone();
        let (mut leader, mut members) = (None, Vec::new());
        for member in view.members.iter().filter(|it| it.id != view.observer && it.gossip_addr.port() != 0) {
            if member.leader {
                leader = Some(member.gossip_addr);
            } else if try_all_members && member.state != MemberState::Left {
                members.push(member.gossip_addr);
            }
        }
        let routes = Routes { connections: &self.control, agent: &view.observer, leader, members };
        routes.send(&version_13::write_state_call(call, &view.version)).await.unwrap_or_else(|| {
            StateResponse::NoLeader(if view.reason.is_empty() {
                "leadership is changing".to_owned()
            } else {
                view.reason.to_string()
            })
        })
    }
}

impl StateService for SingleMessageService {
    fn handle(&self, call: StateCall) -> StateResponseFuture<'_> {
        Box::pin(self.handle_or_forward(call, true))
    }
}
