//! An agent's active keys: the cluster keyring or, until one exists, the configured keys.

use quorate_proto::seal::{Fingerprint, Key, RING_MAX, Ring};

use super::{ClusterKeyring, FirstSeen, KeyringReport};

/// The keys with which this agent encrypts and decrypts its traffic.
#[derive(Debug, Clone)]
pub struct LocalKeyring {
    ring: Ring,
    cluster_keyring: Option<ClusterKeyring>,
    /// Whether the configured keys override the cluster keyring.
    is_overridden: bool,
}

/// How an agent treats a configured key once a cluster keyring exists.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConfiguredKeyStatus {
    /// The key was removed from the cluster keyring, so it is ignored.
    Removed(Fingerprint),
    /// The stored keyring has other configured keys, but not this one. The agent may have missed a rotation, so it also
    /// uses this key until it receives the latest cluster keyring.
    Added(Fingerprint),
    /// None of the configured keys was ever in the cluster keyring, so they override it until it next changes. Contains
    /// the configured primary key. This happens if the agent missed a rotation, or all agents were stopped to replace
    /// the key.
    Overrides(Fingerprint),
    /// The key is ignored because the keyring is full.
    RingFull(Fingerprint),
    /// The key is configured as the primary key, but the cluster encrypts with a different one.
    NotPrimary(Fingerprint),
}

impl LocalKeyring {
    /// Selects the keys at startup, from the `configured` keys and the locally `stored` cluster keyring.
    pub fn new(
        configured: Ring,
        stored: Option<ClusterKeyring>,
        first_seen: &FirstSeen,
    ) -> (Self, Vec<ConfiguredKeyStatus>) {
        let Some(cluster_keyring) = stored else {
            return (Self { ring: configured, cluster_keyring: None, is_overridden: false }, Vec::new());
        };
        let is_unknown_key = |fingerprint| {
            !cluster_keyring.ring.contains(fingerprint) && !first_seen.is_removed(fingerprint, &cluster_keyring)
        };
        if configured.fingerprints().all(is_unknown_key) {
            let statuses = vec![ConfiguredKeyStatus::Overrides(configured.primary())];
            return (Self { ring: configured, cluster_keyring: Some(cluster_keyring), is_overridden: true }, statuses);
        }
        let mut keys: Vec<Key> = cluster_keyring.ring.keys().cloned().collect();
        let mut statuses = Vec::new();
        for (fingerprint, key) in configured.fingerprints().zip(configured.keys()) {
            if cluster_keyring.ring.contains(fingerprint) {
                let is_primary_mismatch =
                    fingerprint == configured.primary() && fingerprint != cluster_keyring.ring.primary();
                statuses.extend(is_primary_mismatch.then_some(ConfiguredKeyStatus::NotPrimary(fingerprint)));
            } else if first_seen.is_removed(fingerprint, &cluster_keyring) {
                statuses.push(ConfiguredKeyStatus::Removed(fingerprint));
            } else if keys.len() >= RING_MAX {
                statuses.push(ConfiguredKeyStatus::RingFull(fingerprint));
            } else {
                statuses.push(ConfiguredKeyStatus::Added(fingerprint));
                keys.push(key.clone());
            }
        }
        // Cannot fail: the keys are unique and within the limit.
        let ring = Ring::new(keys).unwrap_or_else(|_| cluster_keyring.ring.clone());
        (Self { ring, cluster_keyring: Some(cluster_keyring), is_overridden: false }, statuses)
    }

    /// Switches to the current cluster keyring. Returns whether the keys changed.
    pub fn apply(&mut self, cluster_keyring: ClusterKeyring) -> bool {
        if self.cluster_keyring.as_ref() == Some(&cluster_keyring) {
            return false;
        }
        let changed = self.ring != cluster_keyring.ring;
        self.ring = cluster_keyring.ring.clone();
        self.cluster_keyring = Some(cluster_keyring);
        self.is_overridden = false;
        changed
    }

    /// Returns the keyring on which this agent, as the leader, bases the next change. `register` is the keyring that
    /// the cluster currently stores.
    pub fn base_keyring(&self, register: Option<ClusterKeyring>) -> ClusterKeyring {
        match register {
            Some(cluster_keyring) if self.is_overridden && self.cluster_keyring.as_ref() == Some(&cluster_keyring) => {
                cluster_keyring.with_replaced_keys(&self.ring)
            }
            Some(cluster_keyring) => cluster_keyring,
            None => ClusterKeyring::initial(self.ring.clone()),
        }
    }

    /// Returns the keys in use.
    pub fn ring(&self) -> &Ring {
        &self.ring
    }

    /// Returns the latest cluster keyring known to this agent.
    pub fn cluster_keyring(&self) -> Option<&ClusterKeyring> {
        self.cluster_keyring.as_ref()
    }

    /// Returns a report for operators and other agents.
    pub fn report(&self) -> KeyringReport {
        KeyringReport::new(
            self.cluster_keyring.as_ref().map_or(0, |cluster_keyring| cluster_keyring.revision),
            &self.ring,
        )
    }
}
