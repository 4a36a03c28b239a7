//! The data types that sources return. Guards, comparisons and rendering depend only on these types, not on any source.
//!
//! Results are complete and sorted, so the same source state always yields equal data.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// The result of one query.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Data {
    /// Instances, sorted by service name, node and ID (for a regexp, by node and ID).
    Services(Arc<Vec<Instance>>),
    /// Maps each service name to its sorted tags.
    Catalog(BTreeMap<String, Vec<String>>),
    /// Maps full key paths to values. Empty if the key does not exist. Invalid UTF-8 in a value is replaced.
    Kv(BTreeMap<String, String>),
}

impl Data {
    /// Returns the number of instances, service names or keys.
    pub fn len(&self) -> usize {
        match self {
            Self::Services(instances) => instances.len(),
            Self::Catalog(services) => services.len(),
            Self::Kv(pairs) => pairs.len(),
        }
    }

    /// Whether the result has no entries.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the instances, or an empty slice for other kinds of data.
    pub fn instances(&self) -> &[Instance] {
        if let Self::Services(instances) = self { instances } else { &[] }
    }
}

/// What a source knows about a result, apart from its data.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ResponseInfo {
    /// Whether the change may have happened during a failure, a fall of the index or a change of the source's settings.
    pub follows_gap: bool,
    /// Consul's index for the query, or 0 if there is none.
    pub index: u64,
    /// The name under which this agent registers in Consul, even if its registration is disabled. Empty for an inventory.
    pub own_service: String,
}

/// A service instance as it appears in `terraform.tfvars` (as in CTS, without `cts_user_defined_meta`).
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Instance {
    /// Service ID, unique per node.
    pub id: String,
    /// Service name.
    pub name: String,
    /// Service kind, such as `connect-proxy`. Empty for a regular service.
    pub kind: String,
    /// Service address, falling back to the node address.
    pub address: String,
    /// Service port, or 0 if there is none.
    pub port: u16,
    /// Service metadata. The copies of an instance share it, as do the targets of an `http_sd` group.
    pub meta: Arc<BTreeMap<String, String>>,
    /// Service tags, sorted.
    pub tags: Vec<String>,
    /// Service namespace. Empty in Consul Community Edition.
    pub namespace: String,
    /// Worst health check status: `passing`, `warning`, `critical` or `maintenance`.
    pub status: String,
    /// Node name.
    pub node: String,
    /// Node ID.
    pub node_id: String,
    /// Node address.
    pub node_address: String,
    /// The node's datacenter.
    pub node_datacenter: String,
    /// The node's tagged addresses.
    pub node_tagged_addresses: BTreeMap<String, String>,
    /// Node metadata.
    pub node_meta: BTreeMap<String, String>,
    /// Hash of Consul's full response for this instance, including checks and weights, because CTS also runs a task for
    /// changes that do not appear in the variables. 0 for an inventory.
    pub revision: u64,
    /// Whether only its health keeps the query from selecting the instance. It then has its passing weight and no
    /// revision. An instance in maintenance was taken out on purpose, so it is never failing.
    #[serde(skip)]
    pub is_failing: bool,
}

impl Instance {
    /// Hashes the attributes that runs receive.
    pub(crate) fn digest(&self) -> u64 {
        super::fingerprint::digest(&self.attributes(&BTreeMap::new()).map(|(_, value)| value))
    }

    /// Whether the instance may come from a Kubernetes inventory, which sets `port_name` on all of its instances.
    pub(crate) fn may_be_pod(&self) -> bool {
        self.meta.contains_key("port_name")
    }

    /// Returns the instance's key in `services`: `ID.Node.Namespace.Datacenter` with empty parts omitted, as in CTS.
    pub fn key(&self) -> String {
        let parts = [&self.id, &self.node, &self.namespace, &self.node_datacenter];
        let mut key = String::with_capacity(parts.iter().map(|part| part.len() + 1).sum());
        for part in parts.into_iter().filter(|part| !part.is_empty()) {
            if !key.is_empty() {
                key.push('.');
            }
            key.push_str(part);
        }
        key
    }

    /// Returns the attributes passed to modules and commands, in the order of CTS's service definition protocol v0.
    pub fn attributes<'a>(&'a self, user_meta: &'a BTreeMap<String, String>) -> [(&'static str, Attribute<'a>); 16] {
        [
            ("id", Attribute::Text(&self.id)),
            ("name", Attribute::Text(&self.name)),
            ("kind", Attribute::Text(&self.kind)),
            ("address", Attribute::Text(&self.address)),
            ("port", Attribute::Number(self.port)),
            ("meta", Attribute::Map(&self.meta)),
            ("tags", Attribute::List(&self.tags)),
            ("namespace", Attribute::Text(&self.namespace)),
            ("status", Attribute::Text(&self.status)),
            ("node", Attribute::Text(&self.node)),
            ("node_id", Attribute::Text(&self.node_id)),
            ("node_address", Attribute::Text(&self.node_address)),
            ("node_datacenter", Attribute::Text(&self.node_datacenter)),
            ("node_tagged_addresses", Attribute::Map(&self.node_tagged_addresses)),
            ("node_meta", Attribute::Map(&self.node_meta)),
            ("cts_user_defined_meta", Attribute::Map(user_meta)),
        ]
    }
}

/// The value of an instance attribute.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(untagged)]
pub enum Attribute<'a> {
    /// `string`.
    Text(&'a str),
    /// `number`.
    Number(u16),
    /// `list(string)`.
    List(&'a [String]),
    /// `map(string)`.
    Map(&'a BTreeMap<String, String>),
}

/// Whether an instance is configured on a task's device.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Presence {
    /// The last successful run and every later attempt included the instance.
    Present,
    /// Neither the last successful run nor any later attempt included the instance.
    Absent,
    /// Only some attempts included the instance, or an attempt's instances are unknown.
    Unknown,
}
