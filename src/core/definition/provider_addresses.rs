//! The addresses in `terraform_provider` blocks, as agents compare them. `registry::addresses` has the rules.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::spec::{TaskSpec, Work};
use crate::revision::Digest;

/// The hashes of the literal addresses in an agent's provider blocks, by provider ID and argument.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ProviderAddresses(pub BTreeMap<String, BTreeMap<String, Digest>>);

impl ProviderAddresses {
    /// Returns one of the `retired` addresses that a run of this definition would use.
    pub fn find_retired<'a>(&self, retired: &'a [RetiredAddress], spec: &TaskSpec) -> Option<&'a RetiredAddress> {
        let Work::Terraform(work) = &spec.work else { return None };
        retired.iter().find(|it| work.providers.contains(&it.provider) && it.is_used_by(self))
    }

    pub(crate) fn get(&self, provider: &str, argument: &str) -> Option<Digest> {
        self.0.get(provider)?.get(argument).copied()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&String, &String, Digest)> {
        self.0.iter().flat_map(|(provider, arguments)| arguments.iter().map(move |(name, it)| (provider, name, *it)))
    }

    /// Records the addresses that all of at least two voters share, and forgets those that none has anymore.
    pub(crate) fn record_shared(&mut self, voters: &[&Self]) {
        for (provider, arguments) in &mut self.0 {
            arguments.retain(|name, value| voters.iter().any(|voter| voter.get(provider, name) == Some(*value)));
        }
        self.0.retain(|_, arguments| !arguments.is_empty());
        let [first, others @ ..] = voters else { return };
        for (provider, name, value) in first.iter() {
            if !others.is_empty() && others.iter().all(|voter| voter.get(provider, name) == Some(value)) {
                self.0.entry(provider.clone()).or_default().insert(name.clone(), value);
            }
        }
    }
}

/// An address that all voters shared, before a run of a task succeeded with another.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetiredAddress {
    pub(crate) provider: String,
    pub(crate) argument: String,
    pub(crate) value: Digest,
    /// The agent that made the latest such run.
    pub(crate) agent: String,
}

impl RetiredAddress {
    pub(crate) fn is_used_by(&self, addresses: &ProviderAddresses) -> bool {
        addresses.get(&self.provider, &self.argument) == Some(self.value)
    }

    /// Names what an agent with this address is missing.
    pub fn label(&self) -> String {
        format!("the new `{}` of terraform_provider {:?}", self.argument, self.provider)
    }

    /// Returns why an agent with this address does not run the task.
    pub fn reason(&self) -> String {
        format!(
            "it still has the old `{}` of terraform_provider {:?}, and the task has moved to the one on {}. Give it the \
             new one, and restart it",
            self.argument, self.provider, self.agent
        )
    }
}
