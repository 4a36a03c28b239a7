//! Requests about Terraform state on any agent: the leader answers them, other agents ask the leader.

use std::sync::Arc;
use std::time::Duration;

use quorate_proto::codec;
use tokio::sync::watch;

pub use super::calls::PATH;
use super::calls::{LEADER_TIMEOUT, answer, request};
use super::relay::RelaySettings;
use super::{LocalRegisters, RunCredentials, StateHandler};
use crate::clock;
use crate::cluster::member::MemberState;
use crate::cluster::view::MemberView;
use crate::cluster::{Lease, View};
use crate::peer::api_request::ApiResponse;
use crate::peer::control::Control;
use crate::peer::replica::Replica;
use crate::state::{Answering, Caller, Leadership, Request, StateAnswer, StateCall, StateService};

/// Timeout for a member to say whether it leads.
const FIND_LEADER_TIMEOUT: Duration = Duration::from_secs(1);

/// Answers requests about the state on one agent, for all its callers.
#[derive(Debug)]
pub struct ClusterState {
    handler: StateHandler<LeaseRegisters>,
    views: watch::Receiver<Arc<View>>,
    control: Control,
}

type LeaseRegisters = LocalRegisters<Box<dyn Fn() -> Option<Leadership> + Send + Sync>>;

impl ClusterState {
    /// `lease`: the lease of this agent.
    pub fn new(
        replica: Replica,
        lease: watch::Receiver<Option<Lease>>,
        views: watch::Receiver<Arc<View>>,
        control: Control,
    ) -> Self {
        let (mode, me) = {
            let view = views.borrow();
            (view.mode, view.observer.clone())
        };
        let own_view = views.clone();
        let leading: Box<dyn Fn() -> Option<Leadership> + Send + Sync> = Box::new(move || {
            let lease = *lease.borrow();
            let lease = lease.filter(|lease| lease.is_live(Duration::ZERO, clock::now()))?;
            // The view is the first to show that a leadership is lost, with its writes of unknown outcome.
            let view = own_view.borrow();
            let cluster = view.cluster.filter(|_| view.leader.as_ref() == Some(&me))?;
            Some(Leadership { leader: me.clone(), epoch: lease.epoch(), cluster })
        });
        Self { handler: StateHandler::new(LocalRegisters { replica, leading }, mode), views, control }
    }

    /// See [`StateHandler::can_be_read`].
    pub async fn can_be_read(&self, task: &str) -> Result<(), String> {
        self.handler.can_be_read(task).await
    }

    /// Answers the request of another agent as the leader. It never forwards the request again.
    pub async fn as_leader(&self, body: &[u8]) -> ApiResponse {
        let answer = match codec::decode_frame::<StateCall>(body) {
            Ok(call) => self.handler.handle(call).await,
            Err(error) => StateAnswer::Invalid(error.to_string()),
        };
        let body = codec::encode(&answer).unwrap_or_default();
        ApiResponse { status: 200, content_type: "application/octet-stream".to_owned(), body }
    }

    async fn handle_or_forward(&self, call: StateCall) -> StateAnswer {
        let own = self.handler.handle(call.clone()).await;
        if !matches!(own, StateAnswer::NoLeader(_)) {
            return own;
        }
        let view = self.views.borrow().clone();
        let known = view.members.iter().find(|member| member.leader && member.id != view.observer);
        let found = match known {
            Some(leader) => Some(leader),
            None => self.find_leader(&call.task, &view).await,
        };
        match found {
            Some(leader) => self.ask(leader, &call, LEADER_TIMEOUT).await,
            None if view.reason.is_empty() => StateAnswer::NoLeader("leadership is changing".to_owned()),
            None => StateAnswer::NoLeader(view.reason.clone()),
        }
    }

    /// Asks all members whether they lead. An agent that stops after a failed write takes no part in gossip any more, but
    /// its runs still save their state.
    async fn find_leader<'a>(&self, task: &str, view: &'a View) -> Option<&'a MemberView> {
        let call = StateCall { task: task.to_owned(), caller: Caller::Operator, request: Request::Show };
        let is_here = |it: &&MemberView| matches!(it.state, MemberState::Alive | MemberState::Suspect);
        for member in view.members.iter().filter(|it| it.id != view.observer).filter(is_here) {
            if matches!(self.ask(member, &call, FIND_LEADER_TIMEOUT).await, StateAnswer::Shown(_)) {
                return Some(member);
            }
        }
        None
    }

    async fn ask(&self, member: &MemberView, call: &StateCall, limit: Duration) -> StateAnswer {
        let request = match request(call, &self.views.borrow().observer) {
            Ok(request) => request,
            Err(error) => return StateAnswer::Invalid(error.to_string()),
        };
        match self.control.ask(member.gossip_addr, request, limit).await {
            Some(response) => answer(&response, &member.id),
            None => StateAnswer::Unknown(format!("{} did not answer within {limit:?}", member.id)),
        }
    }

    /// The data for the relay that serves the runs of this agent when it is dead. `port`: that of the listener for runs.
    pub fn relay(&self, credentials: &RunCredentials, port: u16) -> RelaySettings {
        let contact = self.control.contact();
        let view = self.views.borrow().clone();
        let others = view.members.iter().filter(|member| member.id != view.observer).map(|member| member.gossip_addr);
        // This agent may lead again when it was restarted.
        let members = others.chain([contact.own]).collect();
        RelaySettings { agent: view.observer.clone(), contact, members, port, credentials: credentials.all() }
    }
}

impl StateService for ClusterState {
    fn handle(&self, call: StateCall) -> Answering<'_> {
        Box::pin(self.handle_or_forward(call))
    }
}
