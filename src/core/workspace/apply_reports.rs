//! What an apply reported about its resources. The leader needs that to push the apply's unsaved state over a version
//! that the apply saved on its way, because a state does not say who wrote it (docs/internals/protocol.md, W9).

use std::collections::BTreeSet;

use quorate_cluster::collections::Collect as _;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::ids::ResourceId;
use crate::state::{InstanceDigest, StateFile};

/// The changes that an apply began. Addresses and IDs are hashed, because they may contain secrets.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApplyReports {
    /// The addresses with any change.
    changed: BTreeSet<ResourceId>,
    created: BTreeSet<ResourceId>,
    /// The address and the hashed `id` attribute of each object. An object without that attribute is not listed.
    destroyed: BTreeSet<(ResourceId, u64)>,
}

impl ApplyReports {
    /// Records that the apply began to create the object at this address.
    pub fn record_creation(&mut self, address: ResourceId) {
        self.changed.insert(address);
        self.created.insert(address);
    }

    /// Records that the apply began to update the object at this address.
    pub fn record_update(&mut self, address: ResourceId) {
        self.changed.insert(address);
    }

    /// Records that the apply began to destroy an object at this address. If that fails, the object stays in the state.
    pub fn record_destruction(&mut self, address: ResourceId, id: Option<&str>) {
        self.changed.insert(address);
        self.destroyed.extend(id.map(|id| (address, InstanceDigest::hash_id(&Value::from(id)))));
    }

    /// Whether these changes account for every difference between the resources of `stored` and those of the apply's
    /// `unsaved` state. Pushing that state then forgets no resource, and alters only those that the apply changed.
    pub(super) fn explain(&self, stored: &StateFile<'_>, unsaved: &StateFile<'_>) -> bool {
        let (Some(stored), Some(unsaved)) = (stored.instance_digests(), unsaved.instance_digests()) else {
            return false;
        };
        let unsaved_objects = unsaved.iter().map(|instance| (instance.address, instance.id)).collect_set();
        let stored_addresses = stored.iter().map(|instance| instance.address).collect_set();
        let is_changed_by_apply = |&InstanceDigest { address, id, .. }: &InstanceDigest| {
            // Without an ID, an object that the apply created looks like one that someone else created there.
            let is_kept =
                unsaved_objects.contains(&(address, id)) && (id.is_some() || !self.created.contains(&address));
            id.is_some_and(|id| self.destroyed.contains(&(address, id))) || is_kept && self.changed.contains(&address)
        };
        let is_stored_or_created = |instance: &InstanceDigest| {
            stored_addresses.contains(&instance.address) || self.created.contains(&instance.address)
        };
        stored.difference(&unsaved).all(is_changed_by_apply) && unsaved.iter().all(is_stored_or_created)
    }
}
