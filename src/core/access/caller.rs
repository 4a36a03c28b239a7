//! The caller of a request.

use std::net::SocketAddr;

use quorate_proto::MemberId;

use crate::access::Identity;

/// The caller of a request, as seen by the receiving agent. Forwarded to the leader with the request.
#[derive(Debug, Clone, PartialEq, Eq, quorate_proto::bincode_derive::Encode, quorate_proto::bincode_derive::Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub struct Caller {
    /// The client's address and port, or `a local socket`.
    pub address: String,
    /// The agent that received the request.
    pub agent: String,
    /// The identity that the receiving agent authenticated. The authorizing agent looks it up again.
    pub identity: Identity,
}

impl Caller {
    /// Formats the caller for storage with a run, truncating very long names.
    pub fn to_stored(&self) -> String {
        /// Maximum length in characters, to keep run records small.
        const MAX: usize = 160;
        self.to_string().chars().take(MAX).collect()
    }

    /// Whether the receiving agent limited the caller to the `read` role, because it is another user of that host. Only
    /// such a caller has both a user ID and a TCP address.
    pub fn is_local_reader(&self) -> bool {
        matches!(self.identity, Identity::Socket { .. }) && self.address.parse::<SocketAddr>().is_ok()
    }

    /// Returns the caller for an agent's own request.
    pub fn member(agent: &MemberId) -> Self {
        let agent = agent.to_string();
        Self { address: "itself".to_owned(), agent, identity: Identity::Member }
    }

    /// Returns a placeholder for a request from another agent that identifies no caller.
    pub fn unknown() -> Self {
        let (address, agent) = ("an unknown address".to_owned(), "another agent".to_owned());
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
