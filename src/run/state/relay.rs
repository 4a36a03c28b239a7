//! Saves the Terraform state of runs whose agent is dead or stopped.
//!
//! The runs send their state to a listener of their agent, whose socket the guardian has too. When the agent dies or its
//! authority runs out, the guardian ends the runs, and Terraform saves the state before it exits. So the guardian starts
//! a relay, which takes the connections that the agent leaves waiting and sends their requests to the next leader. That
//! leader starts none of these tasks again before their runs have ended.

use std::fmt;
use std::io::Write as _;
use std::net::SocketAddr;

use quorate_core::state::{
    Answering, CONTENT_MAX, StateAnswer, StateCall, StateCredentials, StateRequest, StateService,
};
use quorate_peer::control::Contact;
use quorate_proto::MemberId;
use quorate_proto::bincode_derive::{Decode, Encode};

use super::calls::Routes;
use super::parts;

/// The data that the guardian gives to the relay.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub struct RelaySettings {
    /// The agent of the runs.
    pub agent: MemberId,
    /// To reach the other agents.
    pub contact: Contact,
    /// The gossip addresses of all agents. One of them leads.
    pub members: Vec<SocketAddr>,
    /// The port that the runs know.
    pub port: u16,
    /// The credentials of the runs.
    pub credentials: StateCredentials,
}

/// Sends the requests of runs to the leader, wherever it is.
#[derive(Debug)]
pub struct StateRelay(Messages);

/// Sends requests that fit into one message.
#[derive(Debug)]
struct Messages {
    agent: MemberId,
    contact: Contact,
    members: Vec<SocketAddr>,
}

impl StateRelay {
    /// The relay for the runs of this agent.
    pub fn new(settings: &RelaySettings) -> Self {
        let RelaySettings { agent, contact, members, .. } = settings.clone();
        Self(Messages { agent, contact, members })
    }
}

impl StateService for StateRelay {
    fn handle(&self, call: StateCall) -> Answering<'_> {
        Box::pin(async move { self.handle_borrowed(&call).await })
    }

    fn handle_borrowed<'a>(&'a self, call: &'a StateCall) -> Answering<'a> {
        Box::pin(async move {
            let answer = parts::call(&self.0, call, CONTENT_MAX).await;
            if matches!((&call.request, &answer), (StateRequest::Put { .. }, StateAnswer::Done)) {
                print_stderr(format_args!("the state of task {:?} is stored without {}", call.task, self.0.agent));
            }
            answer
        })
    }
}

impl StateService for Messages {
    fn handle(&self, call: StateCall) -> Answering<'_> {
        Box::pin(async move {
            let routes =
                Routes { connections: &self.contact, agent: &self.agent, leader: None, members: self.members.clone() };
            routes.send(&call).await.unwrap_or_else(|| StateAnswer::NoLeader("no member reaches a leader".to_owned()))
        })
    }
}

/// Writes a message for people to standard error. The relay has no log.
pub fn print_stderr(text: fmt::Arguments<'_>) {
    drop(writeln!(std::io::stderr(), "quorate state-relay: {text}"));
}
