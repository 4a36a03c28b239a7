//! Records when an agent first saw each key of its configuration.
//!
//! The register names only the newest removed keys. A configuration that was not updated for many rotations has a key
//! that the register does not name at all, like a key that an operator has just put there. Only its age tells them apart.

use std::collections::BTreeMap;

use quorate_cluster::collections::Collect as _;
use quorate_proto::seal::{Fingerprint, Ring};
use serde::{Deserialize, Serialize};

use super::agreed::Agreed;

/// For the fingerprint of each configured key: the stored [`Agreed::revision`] at the first start with that key.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FirstSeen(BTreeMap<String, u64>);

impl FirstSeen {
    /// The value after a start with these keys. `stored`: the agreed keys, as stored on this agent.
    #[must_use]
    pub fn after_start(&self, configured: &Ring, stored: Option<&Agreed>) -> Self {
        let now = stored.map_or(0, |agreed| agreed.revision);
        let entry = |key: Fingerprint| (key.to_string(), self.0.get(&key.to_string()).copied().unwrap_or(now));
        Self(configured.fingerprints().map(entry).collect_map())
    }

    /// Whether the cluster has removed this key, which is not in its ring.
    pub(super) fn is_removed(&self, key: Fingerprint, agreed: &Agreed) -> bool {
        let is_older = self.0.get(&key.to_string()).is_some_and(|revision| *revision < agreed.revision);
        agreed.removed.contains(&key) || is_older && agreed.may_have_forgotten()
    }
}
