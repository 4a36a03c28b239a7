//! Bodies for the gossip encryption keyring.

use quorate_cluster::member::MemberState;
use serde::{Deserialize, Serialize};

use super::OpenEnum;

/// `GET /v1/keyring`. Contains no key material.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Keyring {
    /// The cluster name, from `cluster { name }`.
    pub cluster_name: String,
    /// The keys of all members. The first is the one with which most members encrypt.
    pub keys: Vec<KeyringKey>,
    /// Sorted by ID.
    pub members: Vec<KeyringMember>,
    /// The responding agent.
    pub observed_by: String,
    /// The request ID.
    pub request_id: String,
}

/// A key and the members that have it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline))]
pub struct KeyringKey {
    /// A short hash of the key.
    pub fingerprint: String,
    /// Members that encrypt with it.
    pub primary_on: Vec<String>,
    /// Members that decrypt with it.
    pub installed_on: Vec<String>,
}

impl KeyringKey {
    /// A key that no member has.
    pub fn new(fingerprint: &str) -> Self {
        Self { fingerprint: fingerprint.to_owned(), primary_on: Vec::new(), installed_on: Vec::new() }
    }
}

/// A member, and its keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline))]
pub struct KeyringMember {
    /// The agent ID.
    pub id: String,
    /// `alive`, `suspect`, `down` or `left`.
    #[cfg_attr(test, schemars(with = "String"))]
    pub state: OpenEnum<MemberState>,
    /// Whether the member is a voter.
    pub voter: bool,
    /// The keyring revision. 0 if the keys come from the member's configuration.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revision: Option<u64>,
    /// Key fingerprints, starting with the primary key.
    pub keys: Vec<String>,
    /// Why its keys are not known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unknown: Option<String>,
}

/// `POST /v1/keyring/install|use|remove`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct KeyringChanged {
    /// The fingerprint of the key.
    pub fingerprint: String,
    /// Whether the keyring changed.
    pub changed: bool,
    /// Members that are alive and have not applied the change yet.
    pub waiting_for: Vec<String>,
    /// Notes for the operator, one sentence each.
    pub warnings: Vec<String>,
    /// The request ID.
    pub request_id: String,
}

/// Identifies an installed key by one of the two fields.
#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct NamedKey {
    /// Fingerprint from the list; the first four digits are enough if they are unique.
    pub fingerprint: Option<String>,
    /// 32 bytes in base64.
    pub key: Option<String>,
}
