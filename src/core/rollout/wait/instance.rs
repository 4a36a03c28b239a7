//! Resolves an ID, pod name, allocation ID or address to instances.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::net::IpAddr;

use quorate_cluster::collections::Collect as _;

use super::{TaskWaitInfo, WaitError};
use crate::access::{Role, ScopedRoles};
use crate::definition::{Instance, Query};

/// The maximum number of instances that are remembered after they leave their source.
pub(super) const MAX_REMOVED_INSTANCES: usize = 1_024;
/// The maximum number of instances listed in the error for an ambiguous ID.
const MAX_LISTED: usize = 5;
/// The `meta` keys that identify a workload. They are set by the Nomad inventory, Consul's service mesh and its catalog
/// sync.
const WORKLOAD_KEYS: [&str; 3] = ["allocation", "pod-name", "external-k8s-ref-name"];
/// Nomad's service IDs, in Consul too, consist of this prefix, the allocation ID and further parts.
const NOMAD_PREFIX: &str = "_nomad-task-";

/// An instance ID, a key in `services`, `ADDRESS[:PORT]`, or a workload: a pod or an allocation.
///
/// An ID can look like an address, so both are tried.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InstanceName {
    text: String,
    host: String,
    ip: Option<IpAddr>,
    port: Option<u16>,
    /// Set if the name may be a workload: the instance IDs that inventories report for a pod with this name.
    pod_instances: Option<BTreeSet<String>>,
    /// Whether the name also refers to all instances on the node with this name. It never does in a wait.
    matches_node: bool,
}

/// What is known about the instances that match a name.
#[derive(Debug, Default)]
pub(super) struct InstanceMatches {
    services: BTreeSet<String>,
    /// Whether the name identifies a host or workload, which may also have instances of other services.
    is_host: bool,
}

/// Instances that recently left their sources. A task may remove an instance before the caller starts waiting.
#[derive(Debug, Default)]
pub(super) struct Departures(VecDeque<(Query, Instance)>);

/// Why an instance name is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InstanceNameError {
    /// The port is missing or out of range.
    #[error("{0:?} needs a port from 0 to 65535 after its colon")]
    Port(String),
    /// The name is empty, apart from a port.
    #[error("{0:?} does not identify an instance: specify an ID, a pod name or ADDRESS[:PORT]")]
    Empty(String),
}

impl InstanceName {
    /// Parses an ID, a pod name or an address with an optional port.
    pub fn parse(text: &str) -> Result<Self, InstanceNameError> {
        let text = text.trim();
        let parse_ip = |host: &str| host.trim_matches(['[', ']']).parse::<IpAddr>().ok();
        let (host, port) = match text.rsplit_once(':') {
            Some((host, port)) if parse_ip(text).is_none() => match port.parse::<u16>() {
                Ok(port) => (host, Some(port)),
                // An unset variable in a script must not cause its instance to be reported as removed.
                Err(_) if port.is_empty() || parse_ip(host).is_some() && port.bytes().all(|it| it.is_ascii_digit()) => {
                    return Err(InstanceNameError::Port(text.to_owned()));
                }
                Err(_) => (text, None),
            },
            _ => (text, None),
        };
        if host.is_empty() {
            return Err(InstanceNameError::Empty(text.to_owned()));
        }
        Ok(Self {
            text: text.to_owned(),
            host: host.to_owned(),
            ip: parse_ip(host),
            port,
            pod_instances: None,
            matches_node: false,
        })
    }

    /// Whether the name refers to this instance.
    pub fn matches(&self, instance: &Instance) -> bool {
        let is_node = self.matches_node && instance.node.eq_ignore_ascii_case(&self.text);
        is_node || self.is_id_of(instance) || self.is_address_of(instance) || self.is_workload_of(instance)
    }

    /// Lets the name also refer to the instances on a node.
    #[must_use]
    pub fn or_node(&self) -> Self {
        Self { matches_node: true, ..self.clone() }
    }

    /// Returns the role that a caller needs for a task to be searched. Like an address, an instance's node is an input.
    pub(crate) fn required_role(&self) -> Role {
        if self.matches_node { Role::Operate } else { Role::Read }
    }

    /// Whether the name refers to this `ADDRESS[:PORT]`.
    pub(crate) fn matches_endpoint(&self, endpoint: &str) -> bool {
        Self::parse(endpoint).is_ok_and(|other| self.is_endpoint(&other.host, other.port.unwrap_or_default()))
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.text
    }

    /// Whether the name could belong to a pod that no inventory has reported to this leader.
    pub fn may_be_unknown_pod(&self) -> bool {
        self.pod_instances.as_ref().is_some_and(BTreeSet::is_empty)
    }

    pub(super) fn is_known_pod(&self) -> bool {
        self.pod_instances.as_ref().is_some_and(|ids| !ids.is_empty())
    }

    /// Whether the name is an IP address, with or without a port.
    pub fn is_ip(&self) -> bool {
        self.ip.is_some()
    }

    /// The name without the prefix that `kubectl get -o name` prints.
    pub(super) fn workload(&self) -> &str {
        self.text.trim_prefix("pod/")
    }

    pub(super) fn as_workload(&self, pod_instances: BTreeSet<String>) -> Self {
        Self { pod_instances: Some(pod_instances), ..self.clone() }
    }

    /// Looks the name up in these tasks and their sources.
    pub(super) fn identify(
        &self,
        tasks: &[TaskWaitInfo<'_>],
        departures: &Departures,
        roles: &ScopedRoles,
    ) -> Result<InstanceMatches, WaitError> {
        let is_watched = |query: &Query| tasks.iter().any(|task| task.queries.contains(&query));
        let departed = departures.0.iter().filter(|(query, it)| self.matches(it) && is_watched(query));
        let current = tasks.iter().flat_map(|task| task.listed.iter().chain(&task.applied)).copied();
        let matching: Vec<&Instance> = current.chain(departed.map(|(_, instance)| instance)).collect();
        let is_address = self.ip.is_some() || matching.iter().any(|it| !self.is_id_of(it) && !self.is_workload_of(it));
        if is_address && let Some(task) = tasks.iter().find(|task| task.hides_inputs_from(roles)) {
            return Err(WaitError::AddressHidden(task.spec.name.clone()));
        }
        let services = matching.iter().map(|it| it.name.clone()).collect_set();
        Ok(InstanceMatches { services, is_host: (is_address || self.pod_instances.is_some()) && self.port.is_none() })
    }

    /// Rejects an ID that several instances share. If `include_applied` is set, this includes instances that are
    /// applied but no longer listed.
    pub(super) fn check_unique(
        &self,
        tasks: &[TaskWaitInfo<'_>],
        include_applied: bool,
        roles: &ScopedRoles,
    ) -> Result<(), WaitError> {
        let mut matching: BTreeMap<(String, &String), (&String, u16)> = BTreeMap::new();
        let mut has_duplicate = false;
        for task in tasks {
            let applied = if include_applied { task.applied.as_slice() } else { &[] };
            let id_matches =
                applied.iter().chain(&task.listed).filter(|it| self.is_id_of(it) && !self.is_address_of(it));
            let task_matches = id_matches.map(|it| ((it.key(), &it.name), (&it.address, it.port))).collect_map();
            has_duplicate |= task_matches.len() > 1;
            matching.extend(task_matches);
        }
        // Two sources may list one process under different keys.
        if !has_duplicate && matching.values().min() == matching.values().max() {
            return Ok(());
        }
        let mut detail = format!("{} instances have it", matching.len());
        if tasks.iter().all(|task| roles.allows_task(Role::Operate, &task.spec.name)) {
            let descriptions = matching
                .iter()
                .take(MAX_LISTED)
                .map(|((key, _), (address, port))| format!("{key} at {address}:{port}"));
            detail = format!("{detail} ({})", descriptions.collect::<Vec<_>>().join(", "));
        }
        Err(WaitError::Ambiguous(self.text.clone(), detail))
    }

    pub(super) fn is_id_of(&self, instance: &Instance) -> bool {
        self.text.strip_prefix(&instance.id).is_some_and(|rest| rest.is_empty() || self.text == instance.key())
    }

    fn is_workload_of(&self, instance: &Instance) -> bool {
        let Some(pod_instances) = &self.pod_instances else { return false };
        // This also matches the short form that Nomad's CLI prints, which is the first group of the UUID.
        let after_allocation = instance.id.strip_prefix(NOMAD_PREFIX).and_then(|rest| rest.strip_prefix(&self.text));
        pod_instances.contains(&instance.id)
            || after_allocation.is_some_and(|rest| rest.starts_with('-'))
            || workloads(instance).any(|name| name == self.workload())
    }

    fn is_address_of(&self, instance: &Instance) -> bool {
        self.is_endpoint(&instance.address, instance.port)
    }

    fn is_endpoint(&self, address: &str, port: u16) -> bool {
        self.port.is_none_or(|own_port| own_port == port)
            && match self.ip {
                Some(ip) => address.trim_matches(['[', ']']).parse() == Ok(ip),
                None => address.eq_ignore_ascii_case(&self.host),
            }
    }
}

/// The pod names and allocation IDs in an instance's metadata.
pub(super) fn workloads(instance: &Instance) -> impl Iterator<Item = &str> {
    WORKLOAD_KEYS.iter().filter_map(|key| instance.meta.get(*key)).map(String::as_str)
}

impl fmt::Display for InstanceName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl InstanceMatches {
    pub(super) fn is_seen(&self) -> bool {
        !self.services.is_empty()
    }

    /// Whether a task has one of the instances, or may watch their services.
    pub(super) fn is_relevant_to(&self, task: &TaskWaitInfo<'_>) -> bool {
        let is_watched = |service: &String| task.queries.iter().any(|query| query.may_list(service));
        !task.listed.is_empty() || !task.applied.is_empty() || self.services.iter().any(is_watched)
    }

    /// Like [`Self::is_relevant_to`], but a regexp counts only if the task has found the service with it.
    pub(super) fn is_shown_for(&self, task: &TaskWaitInfo<'_>, has_service: impl Fn(&str, &str) -> bool) -> bool {
        let is_watched = |service: &String| {
            task.queries.iter().any(|query| query.may_list(service)) && has_service(&task.spec.name, service)
        };
        !task.listed.is_empty() || !task.applied.is_empty() || self.services.iter().any(is_watched)
    }

    /// Whether a task is unrelated to the name, so that its problems do not block the wait.
    pub(super) fn excludes(&self, task: &TaskWaitInfo<'_>) -> bool {
        self.is_seen() && !self.is_host && !self.is_relevant_to(task)
    }
}

impl Departures {
    pub(super) fn iter(&self) -> impl Iterator<Item = &(Query, Instance)> {
        self.0.iter()
    }

    /// Records the instances that disappeared from a response.
    pub(super) fn record(&mut self, query: &Query, before: &[Instance], after: &[Instance]) {
        fn identity(instance: &Instance) -> (&str, &str, u16) {
            (&instance.id, &instance.address, instance.port)
        }
        // Responses are sorted, and a typical change affects only a few instances.
        let is_same = |(old, new): &(&Instance, &Instance)| identity(old) == identity(new);
        let prefix_len = before.iter().zip(after).take_while(is_same).count();
        let suffix_len =
            before[prefix_len..].iter().rev().zip(after[prefix_len..].iter().rev()).take_while(is_same).count();
        let remaining = after[prefix_len..after.len() - suffix_len].iter().map(identity).collect_set();
        for instance in
            before[prefix_len..before.len() - suffix_len].iter().filter(|it| !remaining.contains(&identity(it)))
        {
            self.0.truncate(MAX_REMOVED_INSTANCES - 1);
            self.0.push_front((query.clone(), instance.clone()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_instance_is_matched_by_id_key_or_address() {
        for (address, fitting, others) in [
            ("10.0.0.1", "web:1 web:1.n1 10.0.0.1 10.0.0.1:80", "web web:10 web:1.n2 10.0.0.11 10.0.0.1:81"),
            ("fd00::1", "fd00:0::1 [fd00::1] [FD00::1]:80", "fd00::1:80 [fd00::1]:81"),
            ("db.test", "DB.test db.test:80", "db db.test:81"),
        ] {
            let instance = Instance {
                id: "web:1".into(),
                node: "n1".into(),
                address: address.into(),
                port: 80,
                ..Instance::default()
            };
            let fits = |name| InstanceName::parse(name).unwrap().matches(&instance);
            assert!(fitting.split(' ').all(fits) && !others.split(' ').any(fits), "{address}");
        }
        for broken in ["", " ", ":", ":80", "10.0.0.1:", "10.0.0.1:70000"] {
            assert!(InstanceName::parse(broken).is_err(), "{broken:?}");
        }
    }
}
