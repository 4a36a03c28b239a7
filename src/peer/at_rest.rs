//! Encryption at rest: the keys that this agent uses to encrypt and decrypt register values.
//!
//! Values are encrypted before they are written to registers ([`super::replica`]), so every copy is encrypted. The keys
//! come from a file, or are derived from the gossip keyring, including runtime changes. The leader reads the keyring
//! register before it writes anything ([`AtRest::update_keyring`]), so it always uses the latest key.
//!
//! A key can be removed once no stored value or in-flight write needs it: see [`AtRest::is_in_flight`].
//!
//! `records` defines which registers are encrypted, `quorate_proto::at_rest` defines the envelope, and
//! `replica::reseal` re-encrypts old values with a new key.

use std::fmt;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use quorate_core::keyring::ClusterKeyring;
use quorate_core::records::is_encrypted;
use quorate_proto::at_rest::{KEY_PREFIX_LEN, KeyId, Keys, OpenError, derive_storage_key};
use quorate_proto::message::Entry;
use tracing::warn;

use super::gossip_keys::GossipKeys;

/// The source of the keys.
#[derive(Debug, Clone, Default)]
pub enum Source {
    /// Nothing is encrypted, and encrypted values cannot be read.
    #[default]
    Off,
    /// Keys from a file. Values that were previously encrypted with the gossip keys remain readable.
    File(Keys),
    /// Keys derived from the gossip keyring.
    Cluster {
        /// Whether values are encrypted. If not, the keys only decrypt.
        encrypts: bool,
    },
}

impl Source {
    /// Whether values are encrypted.
    pub fn encrypts(&self) -> bool {
        match self {
            Self::Off => false,
            Self::File(keys) => keys.encrypts(),
            Self::Cluster { encrypts } => *encrypts,
        }
    }
}

/// A stored value that cannot be read. The value is not lost, and callers must not treat it as missing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnreadableValue {
    /// The register key.
    pub key: String,
    /// The error.
    pub error: OpenError,
}

impl UnreadableValue {
    /// Returns the cause and how to fix it.
    pub fn reason(&self) -> String {
        let help = match self.error {
            OpenError::NoKey(_) => {
                "; it is not lost: add the key to this agent's at_rest configuration and restart the agent"
            }
            OpenError::Corrupt => "",
        };
        format!("{}{help}", self.error)
    }
}

impl fmt::Display for UnreadableValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the stored value {:?} cannot be read: {}", self.key, self.reason())
    }
}

impl std::error::Error for UnreadableValue {}

/// Encrypted entries, ready to be written. The entries are in flight until this value is dropped.
#[derive(Debug)]
pub struct EncryptedEntries {
    /// The entries to write.
    pub entries: Vec<Entry>,
    /// Marks the encryption keys as in use.
    pub in_flight: InFlight,
}

/// Marks keys as in use while a value encrypted with them is replicated to a majority.
#[derive(Debug, Clone)]
pub struct InFlight {
    _keys: Arc<Keys>,
}

/// Encrypts and decrypts the stored values of one agent. Cheap to clone.
#[derive(Debug, Clone)]
pub struct AtRest {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    source: Source,
    gossip_keys: GossipKeys,
    current: Mutex<CurrentKeys>,
    /// Held by the task that re-encrypts old values with the latest key.
    reencryption_lock: tokio::sync::Mutex<()>,
}

#[derive(Debug)]
struct CurrentKeys {
    keys: Arc<Keys>,
    /// The keyring revision that `keys` was derived from.
    revision: u64,
    /// Previous keys that in-flight writes may still use.
    previous: Vec<Weak<Keys>>,
}

impl AtRest {
    /// Loads the storage encryption keys. `gossip_keys` is the gossip keyring, and `stored_keyring` is the replicated
    /// keyring as persisted on this agent.
    pub fn new(source: Source, gossip_keys: GossipKeys, stored_keyring: Option<&[u8]>) -> Self {
        let current =
            Mutex::new(CurrentKeys { keys: Arc::new(Keys::new(&[], false)), revision: 0, previous: Vec::new() });
        let reencryption_lock = tokio::sync::Mutex::default();
        let at_rest = Self { shared: Arc::new(Shared { source, gossip_keys, current, reencryption_lock }) };
        at_rest.update_keyring(stored_keyring.and_then(|value| ClusterKeyring::decode(value).ok()), true);
        at_rest
    }

    /// Creates an instance with encryption disabled.
    pub fn off() -> Self {
        Self::new(Source::Off, GossipKeys::new(None, None), None)
    }

    /// Whether values are neither encrypted nor decrypted.
    pub fn is_off(&self) -> bool {
        matches!(self.shared.source, Source::Off)
    }

    /// Derives the storage keys from the cluster's replicated keyring (`None` if there is none yet). The flag means
    /// that a majority currently has this keyring. Otherwise it may be stale, and is ignored if this agent has a newer
    /// one.
    pub fn update_keyring(&self, keyring: Option<ClusterKeyring>, is_authoritative: bool) {
        let revision = keyring.as_ref().map_or(0, |replicated| replicated.revision);
        let derived_keys: Vec<[u8; 32]> =
            self.shared.gossip_keys.known_keys(keyring).iter().map(|key| derive_storage_key(key.bytes())).collect();
        let keys = match &self.shared.source {
            Source::Off => Keys::new(&[], false),
            Source::File(keys) => keys.clone().with_decryption_keys(&derived_keys),
            Source::Cluster { encrypts } => Keys::new(&derived_keys, *encrypts),
        };
        let mut current = self.shared.current.lock();
        if revision < current.revision && !is_authoritative {
            return;
        }
        if revision > 0 && current.revision == 0 && matches!(self.shared.source, Source::Cluster { encrypts: true }) {
            warn!(
                "the gossip keyring was changed at runtime, so it is stored in the data directory, and \
                 anyone with access to that directory can decrypt the stored data; use `key_file` to store \
                 the key elsewhere"
            );
        }
        current.revision = revision;
        let previous_keys = std::mem::replace(&mut current.keys, Arc::new(keys));
        current.previous.push(Arc::downgrade(&previous_keys));
        drop(previous_keys);
        current.previous.retain(|weak| weak.strong_count() > 0);
    }

    /// Encrypts the values that require it. Hold [`EncryptedEntries::in_flight`] until the write finishes.
    pub fn encrypt(&self, mut entries: Vec<Entry>) -> EncryptedEntries {
        let keys = self.keys();
        for Entry { key, value } in entries.iter_mut().filter(|entry| is_encrypted(&entry.key)) {
            *value = value.take().map(|value| keys.encrypt(key, value));
        }
        EncryptedEntries { entries, in_flight: InFlight { _keys: keys } }
    }

    /// Decrypts the value stored under `key`.
    pub fn decrypt(&self, key: &str, stored: Vec<u8>) -> Result<Vec<u8>, UnreadableValue> {
        if !is_encrypted(key) {
            return Ok(stored);
        }
        self.keys().decrypt(key, stored).map_err(|error| UnreadableValue { key: key.to_owned(), error })
    }

    /// Checks that a key is available for a value with this header.
    pub fn check(&self, key: &str, header: &[u8]) -> Result<(), UnreadableValue> {
        if !is_encrypted(key) {
            return Ok(());
        }
        self.keys().check(header).map_err(|error| UnreadableValue { key: key.to_owned(), error })
    }

    /// Whether this agent has the key with this ID, in its display form.
    pub fn has_key(&self, id: &str) -> bool {
        self.keys().ids().any(|key_id| key_id.to_string() == id)
    }

    /// Whether a value with this header must be re-encrypted.
    pub fn is_stale(&self, key: &str, header: &[u8]) -> bool {
        is_encrypted(key) && !self.is_off() && !self.keys().is_current(header)
    }

    /// Whether this key encrypts new values, or is used by in-flight writes.
    pub fn is_in_flight(&self, id: KeyId) -> bool {
        let current = self.shared.current.lock();
        let is_used_by_writes =
            current.previous.iter().filter_map(Weak::upgrade).any(|keys| keys.primary_id() == Some(id));
        is_used_by_writes || current.keys.primary_id() == Some(id)
    }

    /// Acquires the re-encryption lock.
    pub(crate) async fn lock_reencryption(&self) -> tokio::sync::MutexGuard<'_, ()> {
        self.shared.reencryption_lock.lock().await
    }

    fn keys(&self) -> Arc<Keys> {
        self.shared.current.lock().keys.clone()
    }
}

/// The number of bytes that [`AtRest::check`] and [`AtRest::is_stale`] need.
pub const HEADER_SIZE: usize = KEY_PREFIX_LEN;

#[cfg(test)]
mod tests {
    use quorate_cluster::leadership::registers::{CONSUL_WITNESS_KEY, VERSION_KEY};
    use quorate_core::keyring::REGISTER;
    use quorate_proto::message::VOTERS_KEY;
    use quorate_proto::seal::{Key, Ring};

    use super::*;

    const VALUE: &[u8] = b"{\"origin\":{}}";

    fn key(byte: u8) -> Key {
        Key::from_bytes(&[byte; 32]).unwrap()
    }

    fn ring(bytes: &[u8]) -> Ring {
        Ring::new(bytes.iter().map(|byte| key(*byte))).unwrap()
    }

    fn agreed(revision: u64, bytes: &[u8]) -> ClusterKeyring {
        ClusterKeyring { revision, ring: ring(bytes), removed: Vec::new() }
    }

    fn id(byte: u8) -> KeyId {
        KeyId::from_key(&derive_storage_key(&[byte; 32]))
    }

    /// Creates an `AtRest` with these configured keys.
    fn of_cluster(bytes: &[u8], stored: Option<&ClusterKeyring>) -> AtRest {
        let stored = stored.map(ClusterKeyring::encode);
        let gossip_keys = GossipKeys::new(Some(ring(bytes)), stored.as_deref());
        AtRest::new(Source::Cluster { encrypts: true }, gossip_keys, stored.as_deref())
    }

    fn sealed(at_rest: &AtRest, key: &str) -> Vec<u8> {
        at_rest.encrypt(vec![Entry::new(key, Some(VALUE.to_vec()))]).entries.remove(0).value.unwrap()
    }

    #[test]
    fn user_data_is_encrypted_and_lookup_data_is_not() {
        for key in ["task/a", "history/a", "history-0/a", "applied/a", "asked/a", "cancelled/a", "state/a", "new/a"] {
            assert!(is_encrypted(key), "{key}");
        }
        for key in [VOTERS_KEY, CONSUL_WITNESS_KEY, VERSION_KEY, REGISTER, "run/a", "token/a", "access/bootstrap"] {
            assert!(!is_encrypted(key), "{key}");
        }
        let at_rest = of_cluster(&[1], None);
        assert_eq!(sealed(&at_rest, "run/a"), VALUE);
        let stored = sealed(&at_rest, "task/a");
        assert_ne!(stored, VALUE);
        assert_eq!(at_rest.decrypt("task/a", stored), Ok(VALUE.to_vec()));
        assert_eq!(at_rest.encrypt(vec![Entry::new("task/a", None)]).entries, [Entry::new("task/a", None)]);
    }

    #[test]
    fn the_latest_keyring_revision_encrypts_and_older_revisions_are_ignored() {
        let at_rest = of_cluster(&[1], None);
        let old = sealed(&at_rest, "task/a");
        assert!(!at_rest.is_stale("task/a", &old) && at_rest.is_stale("task/a", VALUE));
        at_rest.update_keyring(Some(agreed(2, &[2, 1])), false);
        assert!(at_rest.is_stale("task/a", &old));
        assert_eq!(KeyId::from_envelope(&sealed(&at_rest, "task/a")), Some(id(2)));
        at_rest.update_keyring(Some(agreed(1, &[1, 2])), false);
        assert_eq!(KeyId::from_envelope(&sealed(&at_rest, "task/a")), Some(id(2)), "it was older");
        at_rest.update_keyring(Some(agreed(3, &[2])), true);
        // The old key still decrypts as long as it is configured.
        assert_eq!(at_rest.decrypt("task/a", old.clone()), Ok(VALUE.to_vec()));
        let restarted = of_cluster(&[1], Some(&agreed(3, &[2])));
        assert_eq!(
            restarted.decrypt("task/a", sealed(&at_rest, "task/a")),
            Ok(VALUE.to_vec()),
            "the ring is on its disk"
        );
        let other = of_cluster(&[3], None);
        let unreadable = other.decrypt("task/a", old.clone()).unwrap_err();
        assert_eq!(unreadable, UnreadableValue { key: "task/a".to_owned(), error: OpenError::NoKey(id(1)) });
        assert!(unreadable.to_string().contains("it is not lost"), "{unreadable}");
        assert_eq!(other.check("task/a", &old[..HEADER_SIZE]), Err(unreadable));
        assert_eq!(other.check("run/a", &old), Ok(()));
    }

    #[test]
    fn a_key_is_in_use_while_a_write_encrypted_with_it_is_in_flight() {
        let at_rest = of_cluster(&[1], None);
        assert!(at_rest.is_in_flight(id(1)) && !at_rest.is_in_flight(id(2)));
        let first = at_rest.encrypt(Vec::new());
        at_rest.update_keyring(Some(agreed(1, &[2, 1])), true);
        let second = at_rest.encrypt(Vec::new());
        at_rest.update_keyring(Some(agreed(2, &[3, 2, 1])), true);
        assert!(at_rest.is_in_flight(id(1)) && at_rest.is_in_flight(id(2)) && at_rest.is_in_flight(id(3)));
        drop(first);
        assert!(!at_rest.is_in_flight(id(1)) && at_rest.is_in_flight(id(2)));
        drop(second);
        assert!(!at_rest.is_in_flight(id(2)));
    }

    #[test]
    fn a_key_file_takes_precedence_and_cluster_keys_still_decrypt() {
        let previous_keys = sealed(&of_cluster(&[1], None), "task/a");
        let gossip_keys = GossipKeys::new(Some(ring(&[1])), None);
        let file = AtRest::new(Source::File(Keys::new(&[[9; 32]], true)), gossip_keys, None);
        assert_eq!(file.decrypt("task/a", previous_keys.clone()), Ok(VALUE.to_vec()));
        assert!(file.is_stale("task/a", &previous_keys));
        assert_eq!(KeyId::from_envelope(&sealed(&file, "task/a")), Some(KeyId::from_key(&[9; 32])));
        let off = AtRest::off();
        assert!(!off.is_stale("task/a", &previous_keys) && off.decrypt("task/a", previous_keys).is_err());
        assert_eq!(sealed(&off, "task/a"), VALUE);
    }
}
