//! Lists the resources and outputs of a Terraform state. The attributes of resources are skipped while reading, so a
//! large state costs little memory beyond its text.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;
use serde_json::value::RawValue;

/// Why the contents of a state cannot be listed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Unlisted {
    /// Only OpenTofu has the key.
    #[error("OpenTofu has encrypted it")]
    Encrypted,
    /// The parser's message is left out, because it may quote a secret.
    #[error("it is not in Terraform's format of version 4")]
    UnknownFormat,
}

/// The parts of a state that are listed.
#[derive(Debug, Deserialize)]
pub struct State<'a> {
    version: Option<u64>,
    encrypted_data: Option<IgnoredAny>,
    /// The outputs of the root module, by name.
    #[serde(default, borrow)]
    pub outputs: BTreeMap<String, Output<'a>>,
    #[serde(default)]
    resources: Vec<Resource>,
}

/// An output of the root module.
#[derive(Debug, Deserialize)]
pub struct Output<'a> {
    #[serde(borrow)]
    value: Option<&'a RawValue>,
    /// Terraform hides its value.
    #[serde(default)]
    pub sensitive: bool,
}

#[derive(Debug, Deserialize)]
struct Resource {
    module: Option<String>,
    #[serde(default)]
    mode: String,
    #[serde(rename = "type")]
    kind: String,
    name: String,
    #[serde(default)]
    instances: Vec<StoredInstance>,
}

#[derive(Debug, Deserialize)]
struct StoredInstance {
    index_key: Option<Value>,
    status: Option<String>,
    deposed: Option<IgnoredAny>,
}

/// One instance of a resource.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Instance<'a> {
    /// As `terraform state list` prints it.
    pub address: String,
    /// The type of the resource.
    pub kind: &'a str,
    /// `tainted` or `deposed`: the next run destroys it.
    pub status: Option<&'a str>,
}

impl<'a> State<'a> {
    /// Reads a state.
    pub fn read(content: &'a [u8]) -> Result<Self, Unlisted> {
        match serde_json::from_slice::<Self>(content) {
            Ok(state) if state.encrypted_data.is_some() => Err(Unlisted::Encrypted),
            Ok(state) if state.version == Some(4) => Ok(state),
            _ => Err(Unlisted::UnknownFormat),
        }
    }

    /// The instances of all resources, in the order of the state.
    pub fn instances(&self) -> impl Iterator<Item = Instance<'_>> {
        self.resources.iter().flat_map(|Resource { module, mode, kind, name, instances }| {
            let module = module.as_ref().map_or_else(String::new, |module| format!("{module}."));
            let data = if mode == "data" { "data." } else { "" };
            instances.iter().map(move |instance| {
                let index = instance.index_key.as_ref().map_or_else(String::new, |key| format!("[{key}]"));
                let status = instance.deposed.map(|_| "deposed").or(instance.status.as_deref());
                Instance { address: format!("{module}{data}{kind}.{name}{index}"), kind, status }
            })
        })
    }
}

impl Output<'_> {
    /// Its value as JSON text, unless it is sensitive.
    pub fn value(&self) -> Option<&str> {
        (!self.sensitive).then(|| self.value.map_or("null", RawValue::get))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn addresses_are_those_of_terraform_and_sensitive_outputs_have_no_value() {
        let instances = json!([{"index_key": "a\"b", "status": "tainted"}, {"index_key": 1, "deposed": "00ab"}]);
        let text = json!({
            "version": 4,
            "outputs": {"door": {"value": "swordfish", "sensitive": true}, "size": {"value": [1]}},
            "resources": [
                {"module": "module.m", "mode": "managed", "type": "t", "name": "n", "instances": instances},
                {"mode": "data", "type": "t", "name": "d", "instances": [{"attributes": {"id": "1"}}]},
            ],
        })
        .to_string();
        let state = State::read(text.as_bytes()).unwrap();
        let listed: Vec<_> =
            state.instances().map(|it| format!("{} {}", it.address, it.status.unwrap_or("-"))).collect();
        assert_eq!(listed, [r#"module.m.t.n["a\"b"] tainted"#, "module.m.t.n[1] deposed", "data.t.d -"]);
        assert_eq!((state.outputs["door"].value(), state.outputs["size"].value()), (None, Some("[1]")));
    }

    #[test]
    fn a_state_that_cannot_be_read_is_not_empty() {
        let refusal = |text: &str| State::read(text.as_bytes()).unwrap_err();
        assert_eq!(refusal(r#"{"serial": 1, "encrypted_data": "x"}"#), Unlisted::Encrypted);
        for text in [r#"{"version": 3}"#, r#"{"version": 4, "resources": 7}"#, "{"] {
            assert_eq!(refusal(text), Unlisted::UnknownFormat, "{text}");
        }
    }
}
