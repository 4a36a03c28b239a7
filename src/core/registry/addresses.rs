//! Keeps a failover from returning to a device that a task has left (docs/revisions.md).
//!
//! A provider block's arguments belong to each agent, and change only with a restart. The leader records each address
//! that all voters share. Once a run succeeds with another value, the recorded one is *retired* for that task.

use std::collections::BTreeMap;

use quorate_cluster::collections::Collect as _;

use super::{Reconciler, TaskRegistry};
use crate::definition::provider_addresses::{ProviderAddresses, RetiredAddress};
use crate::definition::spec::Work;
use crate::task::TaskName;

impl TaskRegistry {
    /// Returns an address of this agent that a task has moved away from, if the agent may run that task.
    pub fn retired_address(&self, name: &str) -> Option<&RetiredAddress> {
        let task = self.tasks.get(name)?;
        let machine = self.local_config.machine();
        let spec = &task.desired()?.spec;
        machine.addresses.find_retired(&task.record.retired_addresses, spec).filter(|_| machine.may_run(spec))
    }
}

impl Reconciler<'_> {
    /// Returns the addresses of each voter, if they are known.
    fn voter_addresses(&self) -> BTreeMap<&str, Option<&ProviderAddresses>> {
        let agents = &self.leader.agents;
        let of = |agent: &str| {
            let reported = || self.adoption.report(agent).map(|report| &report.addresses);
            if agent == agents.leader { Some(&self.registry.local_config.machine().addresses) } else { reported() }
        };
        agents.all.iter().map(|agent| (agent.as_str(), of(agent))).collect_map()
    }

    /// Updates the `shared` addresses after a voter or its addresses changed. An address stops being retired when no
    /// voter has it, or when the agent that moved the task no longer has another.
    pub fn compare_addresses(&mut self, shared: &mut ProviderAddresses) {
        let voters = self.voter_addresses();
        if let Some(all) = voters.values().copied().collect::<Option<Vec<_>>>() {
            shared.record_shared(&all);
        }
        let is_retired = |it: &RetiredAddress| {
            let has_other =
                |own: &ProviderAddresses| own.get(&it.provider, &it.argument).is_some_and(|own| own != it.value);
            voters.values().any(|addresses| addresses.is_none_or(|addresses| it.is_used_by(addresses)))
                && voters.get(it.agent.as_str()).copied().flatten().is_none_or(has_other)
        };
        let mut ended = Vec::new();
        for (name, task) in &self.registry.tasks {
            let retired = &task.record.retired_addresses;
            if !retired.iter().all(is_retired) {
                ended.push((name.clone(), retired.iter().filter(|it| is_retired(it)).cloned().collect()));
            }
        }
        for (name, remaining) in ended {
            self.registry.edit(&name, self.leader.origin.at, |task| task.record.retired_addresses = remaining);
        }
    }

    /// Retires the `shared` addresses that a voter did not use in its successful run of a task.
    pub fn record_addresses_used(&mut self, name: &TaskName, agent: &str, shared: &ProviderAddresses) {
        let task = self.registry.entry(name);
        let Some(Work::Terraform(work)) = task.desired().map(|revision| &revision.spec.work) else { return };
        let Some(used) = self.voter_addresses().get(agent).copied().flatten() else { return };
        let mut retired = task.record.retired_addresses.clone();
        for (provider, argument, value) in shared.iter().filter(|(provider, ..)| work.providers.contains(provider)) {
            if used.get(provider, argument).is_some_and(|used| used != value) {
                retired.retain(|it| (&it.provider, &it.argument) != (provider, argument));
                let (provider, argument, agent) = (provider.clone(), argument.clone(), agent.to_owned());
                retired.push(RetiredAddress { provider, argument, value, agent });
            }
        }
        if retired != task.record.retired_addresses {
            self.registry.edit(name, self.leader.origin.at, |task| task.record.retired_addresses = retired);
        }
    }
}
