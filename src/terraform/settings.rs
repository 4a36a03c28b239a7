//! Terraform settings: the binary, logging, the backend and providers.
//!
//! `config/` converts the `driver "terraform"` and `terraform_provider` blocks to these types. Arguments are JSON
//! values, because the configuration allows only literals there. Objects preserve the order in the file.
//!
//! Templates in provider arguments are rendered beforehand. `config/` checks which backends are allowed, because it
//! knows their position in the file.

use std::collections::BTreeMap;
use std::path::PathBuf;

use quorate_base::secret::is_secret_name;
use quorate_cluster::collections::{Collect as _, Sort as _};
use quorate_core::definition::address::AddressParts;
use quorate_core::definition::provider_addresses::ProviderAddresses;
use quorate_core::definition::spec::{TaskSpec, Work};
use quorate_core::revision::Digest;
use serde_json::{Map, Value};

use crate::template::is_template;

/// `driver "terraform"` and all `terraform_provider` blocks. The default is for a configuration without them.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Settings {
    /// The `terraform` or `tofu` binary, or its directory. If `None`, the first one on the PATH is used.
    pub path: Option<PathBuf>,
    /// The version that the operator expects (`x.y.z`). A different one is a warning, never an error.
    pub version: Option<String>,
    /// The allowed SHA-256 checksums of a downloaded archive, one per platform. Used instead of HashiCorp's signature.
    pub checksums: Vec<String>,
    /// Copy what Terraform prints to the agent's log.
    pub log: bool,
    /// Have Terraform write its trace log to `terraform.log` in the task's directory. Slow and large: for debugging.
    pub persist_log: bool,
    /// Whether this agent fetches modules and providers only when a run needs them (`prepare_ahead = false`).
    pub is_cold_standby: bool,
    /// Where Terraform stores state. `None` means files in the task directory.
    pub backend: Option<Backend>,
    /// Source and version per provider name; only those that a task uses are written for it.
    pub required_providers: BTreeMap<String, RequiredProvider>,
    /// Configured provider instances, in the order of the file.
    pub providers: Vec<Provider>,
}

/// `backend "<kind>" { .. }`.
#[derive(Debug, Clone, PartialEq)]
pub struct Backend {
    /// The backend type, such as `consul`, `local` or `s3`.
    pub kind: String,
    /// The backend's arguments. An object is written as a value (`assume_role = {..}`), except for the few that
    /// Terraform requires as blocks (`exec` in `kubernetes`, `workspaces` in `remote`).
    pub body: Map<String, Value>,
}

/// One entry of `required_providers`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RequiredProvider {
    /// Registry address, `acme/fw`.
    pub source: Option<String>,
    /// Version constraint, `~> 1.2`.
    pub version: Option<String>,
}

/// One `terraform_provider "<name>" { .. }`.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Provider {
    /// Label of the block.
    pub name: String,
    /// The `alias` argument. If set, the instance is called `name.alias`.
    pub alias: Option<String>,
    /// All arguments other than `alias` and `task_env`. An object becomes a block of the provider, a list of objects
    /// a block for each. Deeper levels stay values.
    pub args: Map<String, Value>,
    /// The `task_env` variables, which are passed in Terraform's environment and never written to a file.
    pub task_env: BTreeMap<String, String>,
    /// Whether the arguments contain template values, and so are passed in the environment instead of a file.
    pub passes_args_in_env: bool,
}

impl Provider {
    /// Whether this argument is `true` or `"true"`.
    pub fn flag(&self, name: &str) -> bool {
        self.args.get(name).is_some_and(|value| *value == true || *value == "true")
    }

    /// Whether the block configures anything. One that does not selects the provider's defaults.
    pub fn has_settings(&self) -> bool {
        !self.args.is_empty() || !self.task_env.is_empty()
    }

    /// Hashes each argument and `task_env` entry that looks like a literal address, without its credentials.
    fn addresses(&self) -> BTreeMap<String, Digest> {
        let env = self.task_env.iter().map(|(name, text)| (name, Value::from(text.as_str())));
        let mut addresses = BTreeMap::new();
        for (name, value) in self.args.iter().map(|(name, value)| (name, value.clone())).chain(env) {
            add_addresses(name, &value, &mut addresses);
        }
        addresses
    }

    /// Returns the name used in a task's `providers` list: `name` or `name.alias`.
    pub fn id(&self) -> String {
        match &self.alias {
            Some(alias) => format!("{}.{alias}", self.name),
            None => self.name.clone(),
        }
    }
}

/// Adds the addresses in one argument. Those of a nested block are named like `update.server`.
fn add_addresses(path: &str, value: &Value, addresses: &mut BTreeMap<String, Digest>) {
    let name = path.rsplit('.').find(|key| key.parse::<usize>().is_err()).unwrap_or(path);
    let is_address =
        ["addr", "host", "url", "endpoint", "server"].iter().any(|word| name.to_lowercase().contains(word));
    match value {
        Value::Object(block) => {
            block.iter().for_each(|(key, it)| add_addresses(&format!("{path}.{key}"), it, addresses));
        }
        Value::Array(items) => {
            items.iter().enumerate().for_each(|(index, it)| add_addresses(&format!("{path}.{index}"), it, addresses));
        }
        Value::String(text) if is_address && !is_secret_name(name) && !is_template(text) => {
            let AddressParts { scheme, location, .. } = AddressParts::split(text);
            addresses.insert(path.to_owned(), Digest::of(&(scheme, location)));
        }
        _ => {}
    }
}

impl Settings {
    /// Returns the provider instance with this ID, if configured.
    pub fn provider(&self, id: &str) -> Option<&Provider> {
        self.providers.iter().find(|provider| provider.id() == id)
    }

    /// Returns the literal addresses of all provider blocks.
    pub fn addresses(&self) -> ProviderAddresses {
        ProviderAddresses(self.providers.iter().map(|provider| (provider.id(), provider.addresses())).collect_map())
    }

    /// Returns these settings with only the provider blocks that the given tasks list.
    #[must_use]
    pub fn for_tasks(&self, tasks: &[TaskSpec]) -> Self {
        let lists =
            |task: &TaskSpec, id: &String| matches!(&task.work, Work::Terraform(work) if work.providers.contains(id));
        let mut settings = self.clone();
        settings.providers.retain(|provider| tasks.iter().any(|task| lists(task, &provider.id())));
        settings
    }

    /// Returns these settings plus the provider blocks and `required_providers` entries that only `reloaded` has.
    ///
    /// Edits and removals wait for a restart. Otherwise any SIGHUP would activate a staged address, and a briefly missing
    /// file would send tasks to a provider's default target.
    #[must_use]
    pub fn with_new_providers(&self, reloaded: &Self) -> Self {
        let mut settings = self.clone();
        for (name, requirement) in &reloaded.required_providers {
            settings.required_providers.entry(name.clone()).or_insert_with(|| requirement.clone());
        }
        let new_blocks = reloaded.providers.iter().filter(|provider| self.provider(&provider.id()).is_none());
        settings.providers.extend(new_blocks.cloned());
        settings
    }

    /// Whether both have the same driver and provider blocks, in any order.
    pub fn has_same_blocks(&self, other: &Self) -> bool {
        let normalized = |settings: &Self| {
            let mut settings = settings.clone();
            settings.providers.stable_sort_by_key(Provider::id);
            settings
        };
        normalized(self) == normalized(other)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_literal_addresses_are_compared_and_without_their_credentials() {
        let addresses = |login: &str, host: &str| {
            let args = json!({
                "url": format!("https://{login}:pw@{host}/api"), "update": [{"Server": host}], "username": login,
                "hostname": "{{ env \"FW\" }}", "server_password": login,
            });
            let task_env = [("BIGIP_HOST".to_owned(), host.to_owned())].into();
            Provider { args: args.as_object().unwrap().clone(), task_env, ..Provider::default() }.addresses()
        };
        let first = addresses("a1", "old");
        assert_eq!(first.keys().collect::<Vec<_>>(), ["BIGIP_HOST", "update.0.Server", "url"]);
        assert_eq!(first, addresses("a2", "old"));
        assert!(addresses("a1", "new").iter().all(|(name, value)| first[name] != *value));
    }
}
