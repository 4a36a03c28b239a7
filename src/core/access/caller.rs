//! The caller of a request.

use quorate_proto::MemberId;

use crate::access::Identity;

/// The caller of a request, as the receiving agent knows it. It is forwarded to the leader with the request.
#[derive(Debug, Clone, PartialEq, Eq, quorate_proto::bincode_derive::Encode, quorate_proto::bincode_derive::Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub struct Caller {
    /// The client: address and port, or `a local socket`.
    pub address: String,
    /// The agent that received it.
    pub agent: String,
    /// The identity that the client proved to that agent. The deciding agent looks it up again.
    pub identity: Identity,
}

impl Caller {
    /// The caller in the form that is stored with runs. Very long names are cut.
    pub fn kept(&self) -> String {
        /// Limit in characters, because the stored data of a run must stay small.
        const MAX: usize = 160;
        self.to_string().chars().take(MAX).collect()
    }

    /// The caller of a request that an agent makes itself.
    pub fn member(agent: &MemberId) -> Self {
        let agent = agent.to_string();
        Self { address: "itself".to_owned(), agent, identity: Identity::Member }
    }

    /// The caller of a request from an agent that does not say who asks.
    pub fn unknown() -> Self {
        let (address, agent) = ("an unknown address".to_owned(), "an agent of an older version".to_owned());
        Self { address, agent, identity: Identity::Anonymous }
    }
}

impl std::fmt::Display for Caller {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if !self.identity.is_anonymous() {
            write!(f, "{} at ", self.identity)?;
        }
        write!(f, "{} through {}", self.address, self.agent)
    }
}
