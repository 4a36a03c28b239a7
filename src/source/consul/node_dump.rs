//! Parses Consul's node dump (`/v1/internal/ui/nodes`): all nodes and their instances in one response.
//!
//! The endpoint is undocumented and intended for Consul's UI, so it is used only to select which services to read. No
//! task input comes from it, and a missing field is an error.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use quorate_cluster::collections::Collect as _;
use serde::Deserialize;
use serde_json::value::RawValue;

/// A digest of the dump. Comparing two digests shows which services changed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct NodeDump {
    /// For each service, a hash of its instances, their nodes, and the checks of these nodes.
    pub(super) services: BTreeMap<String, u64>,
    /// The total number of instances.
    pub(super) instances: usize,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Node<'a> {
    #[serde(rename = "ID", borrow)]
    id: &'a RawValue,
    #[serde(rename = "Node")]
    name: &'a RawValue,
    address: &'a RawValue,
    tagged_addresses: &'a RawValue,
    meta: &'a RawValue,
    services: Vec<Service<'a>>,
    checks: Vec<Check<'a>>,
}

#[derive(Deserialize, Hash)]
#[serde(rename_all = "PascalCase")]
struct Service<'a> {
    #[serde(rename = "ID", borrow)]
    id: Cow<'a, str>,
    #[serde(rename = "Service", borrow)]
    name: Cow<'a, str>,
    modify_index: u64,
}

#[derive(Deserialize, Hash)]
#[serde(rename_all = "PascalCase")]
struct Check<'a> {
    #[serde(rename = "CheckID", borrow)]
    id: Cow<'a, str>,
    #[serde(borrow)]
    service_name: Cow<'a, str>,
    modify_index: u64,
}

impl NodeDump {
    /// Parses a response body.
    pub(super) fn parse(body: &[u8]) -> Result<Self, String> {
        let text = str::from_utf8(body).map_err(|error| error.to_string())?;
        let nodes: Vec<Node<'_>> = serde_json::from_str(text).map_err(|error| error.to_string())?;
        let mut services: BTreeMap<&str, u64> = BTreeMap::new();
        for node in &nodes {
            let mut node_hasher = DefaultHasher::new();
            [node.id, node.name, node.address, node.tagged_addresses, node.meta]
                .map(RawValue::get)
                .hash(&mut node_hasher);
            node.checks
                .iter()
                .filter(|check| check.service_name.is_empty())
                .for_each(|check| check.hash(&mut node_hasher));
            for service in &node.services {
                if service.modify_index == 0 {
                    return Err(format!("the instance {:?} has no index", service.id));
                }
                let mut hasher = node_hasher.clone();
                service.hash(&mut hasher);
                // A sum does not depend on the order of the instances.
                let sum = services.entry(&service.name).or_default();
                *sum = sum.wrapping_add(hasher.finish());
            }
        }
        Ok(Self {
            services: services.into_iter().map(|(name, hash)| (name.to_owned(), hash)).collect_map(),
            instances: nodes.iter().map(|node| node.services.len()).sum(),
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::consul::response::changed_names;

    /// The dump of two nodes, with one value replaced.
    fn parse(pointer: &str, value: Value) -> Result<NodeDump, String> {
        let node = |name: &str, services: [&str; 2]| {
            json!({
                "ID": "", "Node": name, "Address": "10.0.0.1", "TaggedAddresses": null, "Meta": null,
                "Services": services.map(|it| json!({"ID": it, "Service": it, "ModifyIndex": 5})),
                "Checks": [{"CheckID": "serfHealth", "ServiceName": "", "ModifyIndex": 5}],
            })
        };
        let mut nodes = json!([node("a", ["db", "web"]), node("b", ["dns", "web"])]);
        *nodes.pointer_mut(pointer).unwrap() = value;
        NodeDump::parse(nodes.to_string().as_bytes())
    }

    #[test]
    fn a_change_shows_in_the_services_that_it_affects() {
        let before = parse("/0/ID", json!("")).unwrap();
        assert_eq!(before.instances, 4);
        let changed =
            |pointer, value| Vec::from_iter(changed_names(&before.services, &parse(pointer, value).unwrap().services));
        assert_eq!(changed("/0/Services/1/ModifyIndex", json!(6)), ["web"]);
        assert_eq!(changed("/0/Services", json!([])), ["db", "web"]);
        assert_eq!(changed("/1/Checks/0/ModifyIndex", json!(6)), ["dns", "web"]);
        for field in ["/1/ID", "/1/Node", "/1/Address", "/1/TaggedAddresses", "/1/Meta"] {
            assert_eq!(changed(field, json!("new")), ["dns", "web"], "{field}");
        }
    }

    #[test]
    fn a_dump_that_could_hide_a_change_is_refused() {
        assert!(parse("/0/Services/0", json!({"ID": "db", "Service": "db"})).is_err());
        assert!(parse("/0/Services/0/ModifyIndex", json!(0)).is_err());
        assert!(parse("/0", json!({"Node": "a"})).is_err());
    }
}
