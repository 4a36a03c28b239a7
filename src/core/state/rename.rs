//! Rewrites a Terraform state for a task, by renaming its addresses or removing other tasks' resources.
//!
//! The generated configuration names its module after the task, so every address in a state starts with
//! `module.<task>`. Under a different name, Terraform would destroy and recreate all resources.

use serde::de::{Deserializer, MapAccess, Visitor};
use serde::{Deserialize, Serialize, Serializer};
use serde_json::value::{RawValue, to_raw_value};

use super::file::StateFileResource;

/// Why a state cannot be renamed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RenameError {
    /// The state is encrypted by OpenTofu.
    #[error("it is encrypted")]
    Encrypted,
    /// The state has no resource list in the format of Terraform 0.12 and later.
    #[error("it has an unknown format")]
    Format,
}

/// A JSON object that preserves field order and the exact bytes of its values, including arbitrary-precision numbers.
struct OrderedObject(Vec<(String, Box<RawValue>)>);

/// Removes the resources of all tasks other than `task` from a state.
pub fn without_other_tasks(content: &[u8], task: &str) -> Result<Vec<u8>, RenameError> {
    let mut state: OrderedObject = serde_json::from_slice(content).map_err(|_| RenameError::Format)?;
    let filtered = state.update_field("resources", |resources: &mut Vec<Box<RawValue>>| {
        for raw in std::mem::take(resources) {
            if serde_json::from_str::<StateFileResource>(raw.get())?.task().is_none_or(|owner| owner == task) {
                resources.push(raw);
            }
        }
        Ok(())
    });
    // Check results and outputs may belong to another task. The next apply recomputes them.
    state.0.retain(|(name, _)| name != "check_results" && name != "outputs");
    filtered.and_then(|()| serde_json::to_vec(&state)).map_err(|_| RenameError::Format)
}

/// Rewrites the addresses in the state of task `from` for task `to`.
pub fn for_task(content: &[u8], from: &str, to: &str) -> Result<Vec<u8>, RenameError> {
    let mut state: OrderedObject = serde_json::from_slice(content).map_err(|_| RenameError::Format)?;
    if state.has("encrypted_data") {
        return Err(RenameError::Encrypted);
    }
    if state.has("modules") {
        return Err(RenameError::Format);
    }
    let (from, to) = (format!("module.{from}"), format!("module.{to}"));
    let address = |address: &mut String| {
        if address.strip_prefix(&from).is_some_and(|suffix| suffix.is_empty() || suffix.starts_with('.')) {
            address.replace_range(..from.len(), &to);
        }
        Ok(())
    };
    let instance = |instance: &mut OrderedObject| instance.update_each("dependencies", address);
    let resource = |resource: &mut OrderedObject| {
        resource.update_field("module", address)?;
        resource.update_field("provider", address)?;
        resource.update_each("instances", instance)
    };
    let renamed = state.update_each("resources", resource);
    // Terraform recomputes check results on its next run.
    state.0.retain(|(name, _)| name != "check_results");
    renamed.and_then(|()| serde_json::to_vec(&state)).map_err(|_| RenameError::Format)
}

impl OrderedObject {
    fn has(&self, name: &str) -> bool {
        self.0.iter().any(|(key, _)| key == name)
    }

    fn update_field<T: Serialize + for<'a> Deserialize<'a>>(
        &mut self,
        name: &str,
        update: impl Fn(&mut T) -> serde_json::Result<()>,
    ) -> serde_json::Result<()> {
        for (_, raw) in self.0.iter_mut().filter(|(key, raw)| key == name && raw.get() != "null") {
            let mut value = serde_json::from_str(raw.get())?;
            update(&mut value)?;
            *raw = to_raw_value(&value)?;
        }
        Ok(())
    }

    fn update_each<T: Serialize + for<'a> Deserialize<'a>>(
        &mut self,
        name: &str,
        update: impl Fn(&mut T) -> serde_json::Result<()>,
    ) -> serde_json::Result<()> {
        self.update_field(name, |items: &mut Vec<T>| items.iter_mut().try_for_each(&update))
    }
}

impl Serialize for OrderedObject {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.iter().map(|(name, value)| (name, value)))
    }
}

impl<'de> Deserialize<'de> for OrderedObject {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Self(Vec::new()))
    }
}

impl<'de> Visitor<'de> for OrderedObject {
    type Value = Self;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Self, A::Error> {
        while let Some(field) = map.next_entry()? {
            self.0.push(field);
        }
        Ok(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_change_and_values_do_not() {
        let state = |task: &str| {
            let instance = format!(
                r#"{{"attributes":{{"n":1.00000000000000000001,"module":"module.web"}},"dependencies":["module.{task}.a.b","module.web2.a.b"]}}"#
            );
            let provider = format!(r#""provider":"module.{task}.provider[\"x\"]""#);
            format!(
                r#"{{"serial":3,"resources":[{{"module":"module.{task}",{provider},"instances":[{instance}]}},{{"module":"module.{task}.module.web"}}]}}"#
            )
        };
        assert_eq!(
            String::from_utf8(for_task(state("web").as_bytes(), "web", "edge").unwrap()).unwrap(),
            state("edge")
        );
    }

    #[test]
    fn an_encrypted_or_malformed_state_cannot_be_renamed() {
        for (content, error) in [(r#"{"encrypted_data":"x"}"#, RenameError::Encrypted), ("[", RenameError::Format)] {
            assert_eq!(for_task(content.as_bytes(), "a", "b"), Err(error));
        }
    }

    #[test]
    fn a_task_takes_only_its_own_resources_out_of_a_shared_state() {
        let own = r#"{"module":"module.a.module.inner","n":1.0e400}"#;
        let shared = format!(r#"{{"serial":3,"outputs":{{"o":1}},"resources":[{{"module":"module.ab"}},{own}]}}"#);
        let expected = format!(r#"{{"serial":3,"resources":[{own}]}}"#);
        assert_eq!(without_other_tasks(shared.as_bytes(), "a"), Ok(expected.into_bytes()));
    }
}
