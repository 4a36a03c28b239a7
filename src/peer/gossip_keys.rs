//! The gossip encryption keys, which protect all traffic between agents.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_base::atomic_file;
use quorate_core::keyring::{ClusterKeyring, ConfiguredKeyStatus, FirstSeen, KeyringReport, LocalKeyring};
use quorate_proto::seal::{Key, Ring};
use tokio::sync::watch;
use tracing::{error, info, warn};

/// The file in the data directory that stores [`FirstSeen`].
const FIRST_SEEN_FILE: &str = "key-fingerprints.json";

/// This agent's gossip keyring. Cheap to clone.
#[derive(Debug, Clone)]
pub struct GossipKeys {
    /// `None` if encryption is disabled.
    local: Option<Arc<Mutex<LocalKeyring>>>,
    configured_ring: Option<Ring>,
    ring: Arc<watch::Sender<Option<Ring>>>,
}

impl GossipKeys {
    /// Loads the keyring at startup from the configured keys and the stored register value.
    pub fn open(configured_ring: Option<Ring>, stored_keyring: Option<&[u8]>, data_dir: &Path) -> Self {
        let stored_keyring = stored_keyring.and_then(decode_keyring);
        let first_seen =
            configured_ring.as_ref().map(|ring| record_first_seen(data_dir, ring, stored_keyring.as_ref()));
        Self::from_parts(configured_ring, stored_keyring, &first_seen.unwrap_or_default())
    }

    /// Like `open`, without a data directory.
    pub fn new(configured_ring: Option<Ring>, stored_keyring: Option<&[u8]>) -> Self {
        Self::from_parts(configured_ring, stored_keyring.and_then(decode_keyring), &FirstSeen::default())
    }

    fn from_parts(
        configured_ring: Option<Ring>,
        stored_keyring: Option<ClusterKeyring>,
        first_seen: &FirstSeen,
    ) -> Self {
        let local = configured_ring.clone().map(|configured_ring| {
            let (local, statuses) = LocalKeyring::new(configured_ring, stored_keyring, first_seen);
            statuses.iter().for_each(log_configured);
            local
        });
        let ring = local.as_ref().map(|local| local.ring().clone());
        let (ring, _) = watch::channel(ring);
        Self { local: local.map(|local| Arc::new(Mutex::new(local))), configured_ring, ring: Arc::new(ring) }
    }

    /// Returns the current keys, or `None` if encryption is disabled.
    pub fn ring(&self) -> Option<Ring> {
        self.ring.borrow().clone()
    }

    /// Subscribes to keyring changes.
    pub fn watch(&self) -> watch::Receiver<Option<Ring>> {
        self.ring.subscribe()
    }

    /// Encrypts with these keys from now on.
    pub fn publish(&self, ring: Ring) {
        self.ring.send_replace(Some(ring));
    }

    /// This agent's report about its keys.
    pub fn report(&self) -> Option<KeyringReport> {
        self.local.as_ref().map(|local| local.lock().report())
    }

    /// Returns all known keys, or none if encryption is disabled. The keys that the cluster uses according to the
    /// register come first, starting with the primary. The configured keys, including removed ones, come last.
    pub fn known_keys(&self, register: Option<ClusterKeyring>) -> Vec<Key> {
        let Some(local) = &self.local else { return Vec::new() };
        let local = local.lock();
        let replicated_ring = register.as_ref().map(|keyring| keyring.ring.clone());
        let mut rings = vec![local.base_keyring(register).ring, local.ring().clone()];
        rings.extend(replicated_ring);
        rings.extend(local.cluster_keyring().map(|keyring| keyring.ring.clone()));
        rings.extend(self.configured_ring.clone());
        let mut keys: Vec<Key> = Vec::new();
        for key in rings.iter().flat_map(Ring::keys) {
            if keys.iter().all(|other| other.bytes() != key.bytes()) {
                keys.push(key.clone());
            }
        }
        keys
    }

    /// Returns the cluster keyring that a key change should start from. `register` is the latest replicated keyring.
    pub fn base_keyring(&self, register: Option<ClusterKeyring>) -> Option<ClusterKeyring> {
        let local = self.local.as_ref()?.lock();
        Some(local.base_keyring(register))
    }

    /// Switches to the cluster's replicated keyring. Returns the new keys, or `None` if nothing changed.
    pub fn apply(&self, keyring: ClusterKeyring) -> Option<Ring> {
        let mut local = self.local.as_ref()?.lock();
        let revision = keyring.revision;
        let changed = local.apply(keyring);
        let ring = local.ring().clone();
        if !changed {
            return None;
        }
        let secondary_keys: Vec<String> =
            ring.fingerprints().skip(1).map(|fingerprint| fingerprint.to_string()).collect();
        info!(revision, primary = %ring.primary(), also_opens = secondary_keys.join(","), "gossip keyring changed");
        Some(ring)
    }
}

/// Reads when this agent first saw each configured key, and records new keys.
fn record_first_seen(data_dir: &Path, configured_ring: &Ring, stored_keyring: Option<&ClusterKeyring>) -> FirstSeen {
    let path = data_dir.join(FIRST_SEEN_FILE);
    let previous: FirstSeen =
        fs::read(&path).ok().and_then(|text| serde_json::from_slice(&text).ok()).unwrap_or_default();
    let updated = previous.after_start(configured_ring, stored_keyring);
    let store = || atomic_file::write(&path, &serde_json::to_vec(&updated)?, 0o600);
    if updated != previous
        && let Err(error) = store()
    {
        warn!(path = %path.display(), %error, "failed to write key fingerprints; update encrypt_file after each key rotation");
    }
    updated
}

/// Decodes the keyring register, and logs an error on failure.
pub fn decode_keyring(value: &[u8]) -> Option<ClusterKeyring> {
    let keyring = ClusterKeyring::decode(value).map_err(|error| error.to_string());
    keyring
        .inspect_err(|cause| {
            error!(reason = cause, "failed to decode the keyring register; a newer version may have written it");
        })
        .ok()
}

fn log_configured(status: &ConfiguredKeyStatus) {
    match status {
        ConfiguredKeyStatus::Removed(key) => warn!(
            %key,
            "ignoring a configured key that was removed from the cluster's keyring; using the cluster's keys \
             instead. Put the current key in encrypt_file, so that this agent can rejoin with an empty data \
             directory"
        ),
        ConfiguredKeyStatus::Added(key) => warn!(
            %key,
            "a configured key is not in the last known keyring; also trying that key until this agent \
             receives the cluster's keyring"
        ),
        ConfiguredKeyStatus::Overrides(key) => warn!(
            %key,
            "none of the configured keys is in the cluster's last known keyring; using the configured keys"
        ),
        ConfiguredKeyStatus::RingFull(key) => warn!(%key, "ignoring a configured key: the keyring is full"),
        ConfiguredKeyStatus::NotPrimary(key) => {
            info!(%key, "the first configured key only decrypts: the cluster encrypts with another key");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restart_does_not_revive_a_key_that_the_register_has_forgotten() {
        let dir = tempfile::tempdir().unwrap();
        let ring = |byte| Ring::single(Key::from_bytes(&[byte; 32]).unwrap());
        let start = |configured_ring, stored_keyring| {
            GossipKeys::open(Some(ring(configured_ring)), stored_keyring, dir.path()).ring()
        };
        let later = ClusterKeyring { revision: 500, ring: ring(2), removed: Vec::new() }.encode();
        assert_eq!(start(1, None), Some(ring(1)));
        assert_eq!(start(1, Some(&later)), Some(ring(2)));
        assert_eq!(start(3, Some(&later)), Some(ring(3)), "the operator has changed the file");
    }
}
