//! Saves the Terraform state of runs whose agent is dead or suspended.
//!
//! Runs send their state to a listener in their agent, whose socket the guardian shares. When the agent dies or its
//! lease expires, the guardian stops the runs, and Terraform saves its state before exiting. The guardian therefore
//! starts a relay, which accepts the connections that the agent no longer does and forwards their requests to the next
//! leader. That leader does not rerun these tasks until their runs have exited.

use std::fmt;
use std::net::SocketAddr;

use quorate_base::journal::{self, Priority};
use quorate_core::state::{
    CONTENT_MAX, StateCall, StateCredentials, StateRequest, StateResponse, StateResponseFuture, StateService,
};
use quorate_peer::control::ConnectionInfo;
use quorate_proto::MemberId;
use quorate_proto::bincode_derive::{Decode, Encode};

use super::calls::Routes;
use super::parts;

/// The settings that the guardian passes to the relay.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub struct RelaySettings {
    /// The agent that started the runs.
    pub agent: MemberId,
    /// The settings for connecting to other agents.
    pub connection_info: ConnectionInfo,
    /// The gossip addresses of all agents, including the leader.
    pub members: Vec<SocketAddr>,
    /// The port that the runs connect to.
    pub port: u16,
    /// The credentials of the runs.
    pub credentials: StateCredentials,
}

/// Forwards state requests from runs to the current leader.
#[derive(Debug)]
pub struct StateRelay(SingleMessageService);

/// Sends requests that fit into one message.
#[derive(Debug)]
struct SingleMessageService {
    agent: MemberId,
    connection_info: ConnectionInfo,
    members: Vec<SocketAddr>,
}

impl StateRelay {
    /// Creates the relay for an agent's runs.
    pub fn new(settings: &RelaySettings) -> Self {
        let RelaySettings { agent, connection_info, members, .. } = settings.clone();
        Self(SingleMessageService { agent, connection_info, members })
    }
}

impl StateService for StateRelay {
    fn handle(&self, call: StateCall) -> StateResponseFuture<'_> {
        Box::pin(async move { self.handle_borrowed(&call).await })
    }

    fn handle_borrowed<'a>(&'a self, call: &'a StateCall) -> StateResponseFuture<'a> {
        Box::pin(async move {
            let response = parts::call(&self.0, call, CONTENT_MAX).await;
            if matches!((&call.request, &response), (StateRequest::Put { .. }, StateResponse::Done)) {
                print_stderr(
                    Priority::Info,
                    format_args!("stored the state of task {:?} on behalf of {}", call.task, self.0.agent),
                );
            }
            response
        })
    }
}

impl StateService for SingleMessageService {
    fn handle(&self, call: StateCall) -> StateResponseFuture<'_> {
        Box::pin(async move {
            let routes = Routes {
                connections: &self.connection_info,
                agent: &self.agent,
                leader: None,
                members: self.members.clone(),
            };
            routes
                .send(&call)
                .await
                .unwrap_or_else(|| StateResponse::NoLeader("no member can reach a leader".to_owned()))
        })
    }
}

/// Writes a diagnostic message to standard error, because the relay has no logger.
pub fn print_stderr(priority: Priority, text: fmt::Arguments<'_>) {
    journal::print(priority, &format!("quorate state-relay: {text}\n"));
}
