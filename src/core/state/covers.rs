//! Compares the resources of two states.

use std::collections::BTreeSet;

use serde::Deserialize;
use serde_json::Value;

#[derive(Deserialize)]
struct State {
    resources: Vec<Resource>,
}

#[derive(Deserialize)]
struct Resource {
    #[serde(default)]
    module: String,
    mode: String,
    r#type: String,
    name: String,
    instances: Vec<Instance>,
}

#[derive(Deserialize)]
struct Instance {
    #[serde(default)]
    index_key: Value,
    attributes: Option<Attributes>,
}

#[derive(Deserialize)]
struct Attributes {
    #[serde(default)]
    id: Value,
}

/// Whether `newer` has every managed resource of `older`, with the same id. False if one of them cannot be read.
pub(super) fn covers(newer: &[u8], older: &[u8]) -> bool {
    instances(newer).zip(instances(older)).is_some_and(|(newer, older)| newer.is_superset(&older))
}

fn instances(state: &[u8]) -> Option<BTreeSet<String>> {
    let State { resources } = serde_json::from_slice(state).ok()?;
    let mut all = BTreeSet::new();
    for Resource { module, r#type, name, instances, .. } in resources.into_iter().filter(|it| it.mode == "managed") {
        for Instance { index_key, attributes } in instances {
            let id = attributes.map(|attributes| attributes.id).unwrap_or_default();
            all.insert(format!("{module}.{type}.{name}[{index_key}] {id}"));
        }
    }
    Some(all)
}
