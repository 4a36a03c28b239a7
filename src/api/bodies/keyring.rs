//! Bodies about the keys of the cluster's traffic.

use serde::{Deserialize, Serialize};

/// `GET /v1/keyring`. It contains no key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Keyring {
    /// `cluster { name }`.
    pub cluster_name: String,
    /// The keys of all members. The first is the one with which most members encrypt.
    pub keys: Vec<KeyringKey>,
    /// Sorted by id.
    pub members: Vec<KeyringMember>,
    /// The agent that answered.
    pub observed_by: String,
    /// Id of the request.
    pub request_id: String,
}

/// A key, and who has it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline))]
pub struct KeyringKey {
    /// A short hash of it.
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
    /// Name.
    pub id: String,
    /// `alive`, `suspect`, `down` or `left`.
    pub state: String,
    /// It is a voter.
    pub voter: bool,
    /// The revision of the keys; 0: they are those of its configuration.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revision: Option<u64>,
    /// Fingerprints. The first is the key with which it encrypts.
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
    /// False: nothing had to be changed.
    pub changed: bool,
    /// Members that are alive and have not applied the change yet.
    pub waiting_for: Vec<String>,
    /// Notes for the operator, one sentence each.
    pub warnings: Vec<String>,
    /// Id of the request.
    pub request_id: String,
}

/// A request about an installed key. It has one of the two fields.
#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct NamedKey {
    /// Fingerprint from the list; the first four digits are enough if they are unique.
    pub fingerprint: Option<String>,
    /// 32 bytes in base64.
    pub key: Option<String>,
}
