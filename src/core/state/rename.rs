//! A state under the name of another task.
//!
//! The generated configuration names its module after the task, so every address in a state begins with `module.<task>`.
//! Under another name Terraform would destroy all resources and create them again.

use serde::de::{Deserializer, MapAccess, Visitor};
use serde::{Deserialize, Serialize, Serializer};
use serde_json::value::{RawValue, to_raw_value};

/// Why a state cannot be renamed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RenameError {
    /// OpenTofu has encrypted it.
    #[error("it is encrypted")]
    Encrypted,
    /// It has no list of resources as Terraform writes it since 0.12.
    #[error("it has an unknown format")]
    Format,
}

/// The fields of an object in their order. Values stay the same byte for byte, also numbers of any precision.
struct Object(Vec<(String, Box<RawValue>)>);

/// Whether a state has resources that could be created twice. True if that cannot be seen.
pub fn has_resources(content: &[u8]) -> bool {
    #[derive(Deserialize)]
    struct State {
        resources: Vec<Resource>,
    }
    #[derive(Deserialize)]
    struct Resource {
        mode: Option<String>,
    }
    let is_data = |resource: &Resource| resource.mode.as_deref() == Some("data");
    !serde_json::from_slice::<State>(content).is_ok_and(|state| state.resources.iter().all(is_data))
}

/// The state of task `from` with the addresses of task `to`.
pub fn for_task(content: &[u8], from: &str, to: &str) -> Result<Vec<u8>, RenameError> {
    let mut state: Object = serde_json::from_slice(content).map_err(|_| RenameError::Format)?;
    if state.has("encrypted_data") {
        return Err(RenameError::Encrypted);
    }
    if state.has("modules") {
        return Err(RenameError::Format);
    }
    let (from, to) = (format!("module.{from}"), format!("module.{to}"));
    let address = |address: &mut String| {
        if address.strip_prefix(&from).is_some_and(|rest| rest.is_empty() || rest.starts_with('.')) {
            address.replace_range(..from.len(), &to);
        }
        Ok(())
    };
    let instance = |instance: &mut Object| instance.change_each("dependencies", address);
    let resource = |resource: &mut Object| {
        resource.change("module", address)?;
        resource.change("provider", address)?;
        resource.change_each("instances", instance)
    };
    let renamed = state.change_each("resources", resource);
    // Terraform finds these again in its next run.
    state.0.retain(|(name, _)| name != "check_results");
    renamed.and_then(|()| serde_json::to_vec(&state)).map_err(|_| RenameError::Format)
}

impl Object {
    fn has(&self, name: &str) -> bool {
        self.0.iter().any(|(known, _)| known == name)
    }

    fn change<T: Serialize + for<'a> Deserialize<'a>>(
        &mut self,
        name: &str,
        change: impl Fn(&mut T) -> serde_json::Result<()>,
    ) -> serde_json::Result<()> {
        for (_, raw) in self.0.iter_mut().filter(|(known, raw)| known == name && raw.get() != "null") {
            let mut value = serde_json::from_str(raw.get())?;
            change(&mut value)?;
            *raw = to_raw_value(&value)?;
        }
        Ok(())
    }

    fn change_each<T: Serialize + for<'a> Deserialize<'a>>(
        &mut self,
        name: &str,
        change: impl Fn(&mut T) -> serde_json::Result<()>,
    ) -> serde_json::Result<()> {
        self.change(name, |items: &mut Vec<T>| items.iter_mut().try_for_each(&change))
    }
}

impl Serialize for Object {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.iter().map(|(name, value)| (name, value)))
    }
}

impl<'de> Deserialize<'de> for Object {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Self(Vec::new()))
    }
}

impl<'de> Visitor<'de> for Object {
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
    fn what_cannot_be_read_is_not_renamed_and_may_have_resources() {
        for (content, error) in [(r#"{"encrypted_data":"x"}"#, RenameError::Encrypted), ("[", RenameError::Format)] {
            assert_eq!((for_task(content.as_bytes(), "a", "b"), has_resources(content.as_bytes())), (Err(error), true));
        }
        assert!(!has_resources(br#"{"resources":[{"mode":"data"}]}"#));
        assert!(has_resources(br#"{"resources":[{"mode":"data"},{"mode":"managed"}]}"#));
    }
}
