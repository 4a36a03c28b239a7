//! Gossip encryption keys: the cluster keyring, each agent's local keys, and the allowed changes.
//!
//! The cluster keyring ([`ClusterKeyring`]) is stored in one register. The leader writes it and acknowledges a change
//! once a majority has stored it. Every agent that sees it persists it to disk. Until the first change the register
//! does not exist, and each agent uses its configured keys ([`LocalKeyring`]).
//!
//! A key rotation has three steps. Each is safe once all agents have seen the previous one:
//!
//! | step | effect | precondition |
//! |---|---|---|
//! | install | all agents can decrypt with the new key | none |
//! | use | all agents encrypt with the new key | all agents have it |
//! | remove | no agent accepts the old key | all agents encrypt with another key |
//!
//! Agents see a change at different times. Agents that are at most one step apart share a key, so they can always
//! communicate. [`quorate_proto::seal::SenderKeys`] chooses the key.
//!
//! `agent::keyring` handles registers, disk access and connections.

mod agreed;
mod decide;
mod first_seen;
mod local;

#[cfg(test)]
mod tests;

use quorate_proto::seal::{Fingerprint, Ring};
use serde::{Deserialize, Serialize};

pub use agreed::{ClusterKeyring, InvalidKeyring, REGISTER, encode_key, parse_key};
pub use decide::{KeyringChange, KeyringChangeError, KeyringDecision, MemberKeyState, MemberKeyStates, decide, find};
pub use first_seen::FirstSeen;
pub use local::{ConfiguredKeyStatus, LocalKeyring};

/// Describes an agent's keyring to other agents and operators. Contains no key material.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyringReport {
    /// The cluster keyring revision in use, or 0 if the agent uses its configured keys.
    pub revision: u64,
    /// Key fingerprints, primary key first.
    pub keys: Vec<String>,
}

impl KeyringReport {
    /// Creates the report for a keyring.
    pub fn new(revision: u64, ring: &Ring) -> Self {
        Self { revision, keys: ring.fingerprints().map(|fingerprint| fingerprint.to_string()).collect() }
    }

    /// Whether the agent can decrypt with this key.
    pub fn has_key(&self, key: Fingerprint) -> bool {
        self.keys.contains(&key.to_string())
    }

    /// Whether the agent encrypts with this key.
    pub fn encrypts_with(&self, key: Fingerprint) -> bool {
        self.keys.first().is_some_and(|first| *first == key.to_string())
    }
}
