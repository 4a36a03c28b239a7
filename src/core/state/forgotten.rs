//! Finds the resources that a task would forget if an operator replaced its state. Nothing would ever destroy them.

use std::collections::{BTreeMap, BTreeSet};

use quorate_cluster::collections::Collect as _;

use super::StateFile;
use super::file::ManagedObject;

/// Returns the addresses of the resources in `current` that `replacement` is missing. Returns none if either state's
/// resources are unknown, as in an encrypted one.
///
/// A resource with the same type and ID at another address was moved. Some types, such as `consul_keys`, give all their
/// resources one ID, so those must also have the same attributes.
pub(super) fn find(current: &[u8], replacement: &[u8]) -> Vec<String> {
    let [Some(current), Some(replacement)] = [current, replacement].map(|it| StateFile::read(it).managed_objects())
    else {
        return Vec::new();
    };
    let mut counts = BTreeMap::new();
    for object in &current {
        *counts.entry((&object.kind, object.id)).or_insert(0) += 1;
    }
    let identity = |object: &ManagedObject| {
        let is_shared = counts.get(&(&object.kind, object.id)).is_some_and(|count| *count > 1);
        Some((object.kind.clone(), object.id?, is_shared.then_some(object.attributes)))
    };
    let in_place: BTreeSet<_> = replacement.iter().map(|object| (&object.address, object.id)).collect_set();
    let anywhere: BTreeSet<_> = replacement.iter().filter_map(identity).collect_set();
    let is_kept = |object: &ManagedObject| {
        in_place.contains(&(&object.address, object.id)) || identity(object).is_some_and(|it| anywhere.contains(&it))
    };
    current.iter().filter(|object| !is_kept(object)).map(|object| object.address.clone()).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// A state with resources by type, name and attributes.
    fn state(resources: &[(&str, &str, Value)]) -> Vec<u8> {
        let resource = |(kind, name, attributes): &(&str, &str, Value)| {
            let mode = if *kind == "data" { "data" } else { "managed" };
            json!({"mode": mode, "type": kind, "name": name, "instances": [{"attributes": attributes}]})
        };
        json!({"resources": resources.iter().map(resource).collect::<Vec<_>>()}).to_string().into_bytes()
    }

    #[test]
    fn a_resource_is_identified_by_its_type_and_id() {
        let current = state(&[("node", "a", json!({"id": "1", "port": 80})), ("data", "d", json!({"id": "9"}))]);
        assert!(find(&current, &state(&[("node", "moved", json!({"id": "1", "port": 81}))])).is_empty());
        for other in
            [("node", "a", json!({"id": "2"})), ("pool", "a", json!({"id": "1"})), ("data", "a", json!({"id": "1"}))]
        {
            assert_eq!(find(&current, &state(&[other])), ["node.a"]);
        }
    }

    #[test]
    fn a_resource_without_an_id_is_identified_by_its_address() {
        let current = state(&[("rule", "a", json!({"port": 80}))]);
        assert!(find(&current, &state(&[("rule", "a", json!({"port": 81}))])).is_empty());
        assert_eq!(find(&current, &state(&[("rule", "b", json!({"port": 80}))])), ["rule.a"]);
    }

    #[test]
    fn resources_that_share_an_id_are_told_apart() {
        let key = |name, path: &str| ("consul_keys", name, json!({"id": "consul", "path": path}));
        let current = state(&[key("a", "web-1"), key("b", "web-2")]);
        assert!(find(&current, &state(&[key("a", "edited"), key("moved", "web-2")])).is_empty());
        assert_eq!(find(&current, &state(&[key("a", "web-1"), key("c", "web-3")])), ["consul_keys.b"]);
    }

    #[test]
    fn encrypted_states_cannot_be_compared() {
        let encrypted = br#"{"encrypted_data": "AA==", "encryption_version": "v0"}"#;
        let plain = state(&[("node", "a", json!({"id": "1"}))]);
        assert!(find(&plain, encrypted).is_empty() && find(encrypted, &plain).is_empty());
    }
}
