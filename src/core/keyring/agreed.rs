//! The cluster keyring and its stored form.

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};
use quorate_proto::seal::{Fingerprint, Key, Ring, RingError};
use serde::{Deserialize, Serialize};

/// The name of the keyring register.
pub const REGISTER: &str = "keyring";

/// The size to which the value is padded, in bytes. This exceeds a datagram, so keys are only sent over control
/// connections, whose session keys cannot be recovered later, even with the group key. The value is still small enough
/// not to need a separate file.
const PADDED_SIZE: usize = 1_600;

/// Maximum number of removed key fingerprints to retain.
const MAX_REMOVED_KEYS: usize = 48;

/// The replicated cluster keyring.
#[derive(Clone, PartialEq, Eq)]
pub struct ClusterKeyring {
    /// Incremented on each change.
    pub revision: u64,
    /// The installed keys.
    pub ring: Ring,
    /// Removed keys, oldest first. A configuration that still lists one is out of date.
    pub removed: Vec<Fingerprint>,
}

impl fmt::Debug for ClusterKeyring {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClusterKeyring")
            .field("revision", &self.revision)
            .field("ring", &self.ring)
            .finish_non_exhaustive()
    }
}

#[derive(Serialize, Deserialize)]
struct StoredKeyring {
    revision: u64,
    keys: Vec<String>,
    #[serde(default)]
    removed: Vec<String>,
    #[serde(default)]
    padding: String,
}

/// Why the stored keyring cannot be decoded. No message contains a key.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidKeyring {
    /// The JSON is invalid at this column.
    #[error("at column {0}")]
    Syntax(usize),
    /// A key is malformed.
    #[error("a key is not 32 bytes in base64")]
    Key,
    /// The list of keys is empty, too long or has a duplicate.
    #[error(transparent)]
    Ring(#[from] RingError),
}

impl ClusterKeyring {
    /// Creates the initial keyring from the leader's keys, before any change is committed.
    pub fn initial(ring: Ring) -> Self {
        Self { revision: 0, ring, removed: Vec::new() }
    }

    /// Encodes the keyring as a register value.
    pub fn encode(&self) -> Vec<u8> {
        let mut stored = StoredKeyring {
            revision: self.revision,
            keys: self.ring.keys().map(encode_key).collect(),
            removed: self.removed.iter().map(ToString::to_string).collect(),
            padding: String::new(),
        };
        let unpadded_len = serde_json::to_vec(&stored).map_or(0, |bytes| bytes.len());
        stored.padding = " ".repeat(PADDED_SIZE.saturating_sub(unpadded_len));
        serde_json::to_vec(&stored).unwrap_or_default()
    }

    /// Decodes a register value. Errors contain no key material.
    pub fn decode(value: &[u8]) -> Result<Self, InvalidKeyring> {
        let stored: StoredKeyring =
            serde_json::from_slice(value).map_err(|error| InvalidKeyring::Syntax(error.column()))?;
        let keys: Option<Vec<Key>> = stored.keys.iter().map(|text| parse_key(text)).collect();
        let ring = Ring::new(keys.ok_or(InvalidKeyring::Key)?)?;
        let removed = stored.removed.iter().filter_map(|text| text.parse().ok()).collect();
        Ok(Self { revision: stored.revision, ring, removed })
    }

    /// Returns a copy with the keys of `ring`, and marks the current keys as removed.
    pub(super) fn with_replaced_keys(&self, ring: &Ring) -> Self {
        let mut replaced = self.clone();
        replaced.removed.extend(self.ring.fingerprints());
        replaced.ring = ring.clone();
        replaced
    }

    /// Whether entries may have been pruned from `removed`. Each removal takes one revision.
    pub(super) fn may_have_pruned(&self) -> bool {
        self.revision >= MAX_REMOVED_KEYS as u64
    }

    /// Returns the next revision of the keyring.
    pub(super) fn next_revision(&self, ring: Ring, removed: Option<Fingerprint>) -> Self {
        let mut removed_keys: Vec<_> =
            self.removed.iter().copied().filter(|fingerprint| !ring.contains(*fingerprint)).collect();
        removed_keys.extend(removed);
        let excess = removed_keys.len().saturating_sub(MAX_REMOVED_KEYS);
        Self { revision: self.revision + 1, ring, removed: removed_keys.split_off(excess) }
    }
}

/// Parses a base64-encoded 32-byte key, ignoring surrounding whitespace.
pub fn parse_key(text: &str) -> Option<Key> {
    let text = text.trim();
    let bytes = STANDARD.decode(text).or_else(|_| STANDARD_NO_PAD.decode(text)).ok()?;
    Key::from_bytes(&bytes)
}

/// Encodes a key as base64.
pub fn encode_key(key: &Key) -> String {
    STANDARD.encode(key.bytes())
}
