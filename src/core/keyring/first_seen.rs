//! Records when an agent first saw each configured key.
//!
//! The register lists only recently removed keys. A key that was removed many rotations ago is therefore absent from
//! the register, just like a key that an operator has newly configured. Only their age distinguishes the two.

use std::collections::BTreeMap;

use quorate_cluster::collections::Collect as _;
use quorate_proto::seal::{Fingerprint, Ring};
use serde::{Deserialize, Serialize};

use super::agreed::ClusterKeyring;

/// Maps each configured key's fingerprint to the stored [`ClusterKeyring::revision`] when the agent first started with
/// that key.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FirstSeen(BTreeMap<String, u64>);

impl FirstSeen {
    /// Returns the updated record after starting with the `configured` keys. `stored` is the local copy of the cluster
    /// keyring.
    #[must_use]
    pub fn after_start(&self, configured: &Ring, stored: Option<&ClusterKeyring>) -> Self {
        let current_revision = stored.map_or(0, |cluster_keyring| cluster_keyring.revision);
        let entry =
            |key: Fingerprint| (key.to_string(), self.0.get(&key.to_string()).copied().unwrap_or(current_revision));
        Self(configured.fingerprints().map(entry).collect_map())
    }

    /// Whether a key that is not in the cluster keyring was previously removed from it.
    pub(super) fn is_removed(&self, key: Fingerprint, cluster_keyring: &ClusterKeyring) -> bool {
        let is_older = self.0.get(&key.to_string()).is_some_and(|revision| *revision < cluster_keyring.revision);
        cluster_keyring.removed.contains(&key) || is_older && cluster_keyring.may_have_pruned()
    }
}
