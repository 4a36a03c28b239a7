//! Saves the Terraform state of runs whose agent is dead.
//!
//! The runs send their state to a listener of their agent. If only the agent dies, its guardian ends the runs, and
//! Terraform saves the state before it exits. So the guardian starts a relay, which listens on the same port and sends
//! the requests to the next leader. That leader starts none of these tasks again before their runs have ended.

use std::fmt;
use std::io::Write as _;
use std::net::SocketAddr;

use quorate_proto::MemberId;
use quorate_proto::bincode_derive::{Decode, Encode};

use super::calls::{LEADER_TIMEOUT, answer, request};
use crate::peer::control::Contact;
use crate::state::{Answering, Credentials, Request, StateAnswer, StateCall, StateService};

/// The data that the guardian gives to the relay.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub struct RelaySettings {
    /// The dead agent.
    pub agent: MemberId,
    /// To reach the other agents.
    pub contact: Contact,
    /// The gossip addresses of all agents. One of them leads.
    pub members: Vec<SocketAddr>,
    /// The port that the runs know.
    pub port: u16,
    /// The credentials of the runs.
    pub credentials: Credentials,
}

/// Sends the requests of runs to the leader, wherever it is.
#[derive(Debug)]
pub struct StateRelay {
    agent: MemberId,
    contact: Contact,
    members: Vec<SocketAddr>,
}

impl StateRelay {
    /// The relay for the runs of this agent.
    pub fn new(settings: &RelaySettings) -> Self {
        let RelaySettings { agent, contact, members, .. } = settings.clone();
        Self { agent, contact, members }
    }

    async fn send(&self, call: StateCall) -> StateAnswer {
        let mut last = StateAnswer::NoLeader("no agent is known".to_owned());
        for member in &self.members {
            let request = match request(&call, &self.agent) {
                Ok(request) => request,
                Err(error) => return StateAnswer::Invalid(error.to_string()),
            };
            let said = match self.contact.ask(*member, request, LEADER_TIMEOUT).await {
                Ok(response) => answer(&response, member),
                Err(error) => StateAnswer::Unknown(format!("{member} did not answer: {error}")),
            };
            match said {
                StateAnswer::NoLeader(_) | StateAnswer::Unknown(_) => last = said,
                _ => {
                    if matches!((&call.request, &said), (Request::Put { .. }, StateAnswer::Done)) {
                        print_stderr(format_args!(
                            "{member} has stored the state of task {:?} after the death of {}",
                            call.task, self.agent
                        ));
                    }
                    return said;
                }
            }
        }
        last
    }
}

impl StateService for StateRelay {
    fn handle(&self, call: StateCall) -> Answering<'_> {
        Box::pin(self.send(call))
    }
}

/// Writes a message for people to standard error. The relay has no log.
pub fn print_stderr(text: fmt::Arguments<'_>) {
    drop(writeln!(std::io::stderr(), "quorate state-relay: {text}"));
}
