//! The keys of the cluster's traffic: those that the cluster agreed on, those that an agent uses, and the changes that
//! are allowed.
//!
//! The agreed keys ([`Agreed`]) are the value of one register. The leader writes it and acknowledges the change when a
//! majority has it. Each agent that has seen it stores it on disk. Before the first change there is no such register,
//! and each agent uses the keys of its configuration ([`OwnKeys`]).
//!
//! A rotation is three changes, each safe when all agents have seen the one before:
//!
//! | change | then | needs before |
//! |---|---|---|
//! | install | everybody opens with the new key | nothing |
//! | use | everybody seals with it | everybody has it |
//! | remove | nobody opens with the old one | everybody seals with another |
//!
//! Agents see a change at different times. In two neighbouring states any two agents have a common key, so they can
//! always talk. [`quorate_proto::seal::SenderKeys`] chooses the key.
//!
//! # Not here
//!
//! Registers, disks, connections: `agent::keyring`.

mod agreed;
mod decide;
mod first_seen;
mod own;

#[cfg(test)]
mod tests;

use quorate_proto::seal::{Fingerprint, Ring};
use serde::{Deserialize, Serialize};

pub use agreed::{Agreed, InvalidKeyring, REGISTER, key_of_text, key_text};
pub use decide::{KeyringChange, KeyringDecision, KeyringRefusal, MemberKeyState, MemberKeyStates, decide, find};
pub use first_seen::FirstSeen;
pub use own::{Configured, OwnKeys};

/// The report of an agent about its keys. It is sent to other agents and shown to people. It contains no key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyringReport {
    /// The revision of the agreed keys that the agent uses. 0: it uses the keys of its configuration.
    pub revision: u64,
    /// Fingerprints, the primary first.
    pub keys: Vec<String>,
}

impl KeyringReport {
    /// The report about a ring.
    pub fn new(revision: u64, ring: &Ring) -> Self {
        Self { revision, keys: ring.fingerprints().map(|print| print.to_string()).collect() }
    }

    /// Whether the agent opens with this key.
    pub fn has(&self, key: Fingerprint) -> bool {
        self.keys.contains(&key.to_string())
    }

    /// Whether the agent seals with this key.
    pub fn seals_with(&self, key: Fingerprint) -> bool {
        self.keys.first().is_some_and(|first| *first == key.to_string())
    }
}
