//! Identifies a Terraform resource instance without revealing its key, which may be a secret.

use quorate_proto::bincode_derive::{Decode, Encode};
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// A hash of the address of a managed resource instance. It is persisted, so it must be stable across versions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub struct ResourceId(u64);

impl ResourceId {
    /// Hashes the parts of an address. States have only those, and Terraform versions escape a key differently.
    pub fn new(module: Option<&str>, kind: &str, name: &str, key: Option<&Value>) -> Self {
        let hash = blake3::hash(&serde_json::to_vec(&(module, kind, name, key)).unwrap_or_default());
        Self(hash.as_bytes().first_chunk().copied().map_or(0, u64::from_le_bytes))
    }
}
