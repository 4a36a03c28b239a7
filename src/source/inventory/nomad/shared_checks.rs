//! Finds the services that share a check.
//!
//! A check's ID does not depend on its service. Nomad therefore runs identical checks of one allocation once, and reports
//! the result under one of their services. Only the job shows the others.

use serde::Deserialize;

use super::api::{Check, Registration};
use crate::inventory::client::nullable;

/// An allocation with its version of the job.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct AllocationSpec {
    task_group: String,
    #[serde(deserialize_with = "nullable")]
    job: Job,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Job {
    #[serde(deserialize_with = "nullable")]
    task_groups: Vec<Workload>,
}

/// A group or one of its tasks.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Workload {
    name: String,
    #[serde(deserialize_with = "nullable")]
    services: Vec<Service>,
    #[serde(deserialize_with = "nullable")]
    tasks: Vec<Workload>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Service {
    name: String,
    port_label: String,
    #[serde(deserialize_with = "nullable")]
    checks: Vec<CheckIdentity>,
}

/// The fields from which Nomad derives a check's ID.
#[derive(Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct CheckIdentity {
    name: String,
    task_name: String,
    r#type: String,
    port_label: String,
    on_update: String,
    address_mode: String,
    interval: i64,
    timeout: i64,
    protocol: String,
    path: String,
    method: String,
}

/// A service that defines a check. The name and the port label may contain variables.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct CheckOwner {
    service: String,
    port_label: String,
    /// `None` for a group service.
    task: Option<String>,
}

impl AllocationSpec {
    /// Returns the other services to which a reported check applies.
    pub(super) fn other_owners(&self, check: &Check) -> Vec<CheckOwner> {
        let mut definitions = self.definitions();
        definitions.retain(|(_, identity)| could_expand_to(&identity.name, &check.name));
        let reporters = definitions.iter().filter(|(owner, _)| {
            could_expand_to(&owner.service, &check.service) && owner.task.as_ref().is_none_or(|it| *it == check.task)
        });
        let reporter = reporters
            .min_by_key(|(owner, it)| (owner.service != check.service, it.name != check.name, owner.task.is_none()));
        let Some((reporter, identity)) = reporter else { return Vec::new() };
        definitions.iter().filter(|(owner, it)| it == identity && owner != reporter).map(|it| it.0.clone()).collect()
    }

    /// Returns every check of the allocation's group and its tasks.
    fn definitions(&self) -> Vec<(CheckOwner, &CheckIdentity)> {
        let mut definitions = Vec::new();
        let Some(group) = self.job.task_groups.iter().find(|it| it.name == self.task_group) else { return definitions };
        for (workload, task) in [(group, None)].into_iter().chain(group.tasks.iter().map(|it| (it, Some(&it.name)))) {
            for Service { name, port_label, checks } in &workload.services {
                let owner = CheckOwner { service: name.clone(), port_label: port_label.clone(), task: task.cloned() };
                definitions.extend(checks.iter().map(|it| (owner.clone(), it)));
            }
        }
        definitions
    }
}

impl CheckOwner {
    /// Whether a registration could be this service's. Its ID ends with the task, the service and the port label.
    pub(super) fn matches(&self, Registration { id, allocation, service_name, .. }: &Registration) -> bool {
        let task_prefix = format!("{}-", self.task.as_deref().unwrap_or("group"));
        let is_same_task =
            id.strip_prefix(&format!("_nomad-task-{allocation}-")).is_none_or(|it| it.starts_with(&task_prefix));
        let could_have_port = self.port_label.contains("${") || id.ends_with(&format!("-{}", self.port_label));
        is_same_task
            && (self.service == *service_name || could_have_port && could_expand_to(&self.service, service_name))
    }
}

/// Whether `text` equals `template` for some values of its variables.
pub(super) fn could_expand_to(template: &str, text: &str) -> bool {
    let Some((prefix, tail)) = template.split_once("${") else { return template == text };
    let suffix = tail.rsplit('}').next().unwrap_or_default();
    text.strip_prefix(prefix).is_some_and(|tail| tail.ends_with(suffix))
}
