//! The endpoints of Consul's HTTP API that are watched or read, with their parameters.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::time::Duration;

use quorate_core::definition::consul_query::{KvQuery, RegexpQuery, ServiceQuery};

use super::error::ConsulError;
use crate::filter::HealthFilter;

/// The Consul Enterprise namespace that contains the node checks.
pub(super) const DEFAULT_NAMESPACE: &str = "default";

/// A blocking query: Consul responds when something changes after `index`, or after `wait`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Blocking {
    pub(crate) index: u64,
    /// Whole seconds.
    pub(crate) wait: Duration,
}

/// Datacenter and namespace, both possibly empty.
#[derive(Debug, Clone, Default, Eq)]
pub(crate) struct Scope {
    pub(crate) datacenter: String,
    pub(crate) namespace: String,
}

/// Every lookup of an endpoint compares many scopes. The derived order calls `memcmp`, which is very slow for the dangling
/// pointer of an empty string on CPUs with AVX-512.
impl Ord for Scope {
    fn cmp(&self, other: &Self) -> Ordering {
        let by_datacenter = self.datacenter.bytes().cmp(other.datacenter.bytes());
        by_datacenter.then_with(|| self.namespace.bytes().cmp(other.namespace.bytes()))
    }
}

impl PartialOrd for Scope {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Scope {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

/// An API endpoint with its parameters. Queries with equal endpoints share requests.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Endpoint {
    /// The leader of a datacenter, which is queried to confirm an empty response.
    Leader(String),
    /// Instances of a service. `passing` and `weights` change only how the response is parsed.
    Service { scope: Scope, name: String, filter: String, passing: bool, weights: bool },
    /// Names and tags of services.
    Catalog { scope: Scope, node_meta: BTreeMap<String, String> },
    /// All checks. The index grows with each change of health.
    Checks(Scope),
    /// The node checks, for a scope whose namespace does not contain them.
    NodeChecks(Scope),
    /// All nodes. When only a node's address or metadata changes, no other index grows.
    Nodes(Scope),
    /// All nodes with their instances and checks. It shows which services have changed.
    NodeDump(Scope),
    /// A key or a prefix.
    Kv(KvQuery),
}

impl Endpoint {
    /// The leader of the Consul agent's own datacenter.
    pub(crate) const LOCAL_LEADER: Self = Self::Leader(String::new());
    /// The endpoint that sorts first.
    pub(crate) const FIRST: Self = Self::LOCAL_LEADER;

    /// Instances of one service. Only passing ones are selected, unless the filter uses `Checks.Status`.
    pub(crate) fn for_service(query: &ServiceQuery) -> Self {
        let scope = Scope { datacenter: query.datacenter.clone(), namespace: query.namespace.clone() };
        // A regexp skips a name that cannot be queried, so it must not share the endpoint that fails for this query.
        let passing = !query.filter.contains("Checks.Status") && can_be_queried(&query.name);
        Self::Service { scope, name: query.name.clone(), filter: query.filter.clone(), passing, weights: query.weights }
    }

    /// Instances of a service that matches a regexp. As in CTS, the filter does not change which health is selected.
    pub(crate) fn for_regexp_match(query: &RegexpQuery, name: &str) -> Self {
        let scope = Scope { datacenter: query.datacenter.clone(), namespace: query.namespace.clone() };
        Self::Service {
            scope,
            name: name.to_owned(),
            filter: query.filter.clone(),
            passing: true,
            weights: query.weights,
        }
    }

    /// Fails for a service whose name does not survive in a path, because the request would return another service.
    pub(super) fn check_name(&self) -> Result<(), ConsulError> {
        let Self::Service { name, .. } = self else { return Ok(()) };
        if !can_be_queried(name) {
            return Err(ConsulError::Query(format!(
                "Consul cannot look up service {name:?}, because it removes `//`, `.` and `..` from a path; \
                 register the service under another name"
            )));
        }
        Ok(())
    }

    pub(crate) fn scope(&self) -> Scope {
        match self {
            Self::Service { scope, .. }
            | Self::Catalog { scope, .. }
            | Self::Checks(scope)
            | Self::NodeChecks(scope)
            | Self::Nodes(scope)
            | Self::NodeDump(scope) => scope.clone(),
            Self::Kv(query) => Scope { datacenter: query.datacenter.clone(), namespace: query.namespace.clone() },
            Self::Leader(datacenter) => Scope { datacenter: datacenter.clone(), namespace: String::new() },
        }
    }

    /// Returns the endpoint's datacenter, or an empty string for the local one.
    pub(crate) fn datacenter(&self) -> &str {
        match self {
            Self::Service { scope, .. }
            | Self::Catalog { scope, .. }
            | Self::Checks(scope)
            | Self::NodeChecks(scope)
            | Self::Nodes(scope)
            | Self::NodeDump(scope) => &scope.datacenter,
            Self::Kv(KvQuery { datacenter, .. }) | Self::Leader(datacenter) => datacenter,
        }
    }

    /// Whether the endpoint is in this datacenter. Avoids `memcmp`, like the ordering of [`Scope`].
    pub(crate) fn is_in_datacenter(&self, datacenter: &str) -> bool {
        self.datacenter().bytes().eq(datacenter.bytes())
    }

    /// The path, as segments that are not escaped yet.
    pub(crate) fn path(&self) -> Vec<&str> {
        match self {
            Self::Service { name, .. } => vec!["v1", "health", "service", name],
            Self::Catalog { .. } => vec!["v1", "catalog", "services"],
            Self::Checks(_) | Self::NodeChecks(_) => vec!["v1", "health", "state", "any"],
            Self::Nodes(_) => vec!["v1", "catalog", "nodes"],
            Self::NodeDump(_) => vec!["v1", "internal", "ui", "nodes"],
            Self::Kv(query) => ["v1", "kv"].into_iter().chain(query.path.split('/')).collect(),
            Self::Leader(_) => vec!["v1", "status", "leader"],
        }
    }

    /// Returns the query parameters. `namespace` is the default namespace.
    pub(crate) fn parameters(
        &self,
        blocking: Option<Blocking>,
        namespace: &str,
        partition: &str,
    ) -> Vec<(&str, String)> {
        let mut scope = self.scope();
        let mut parameters = Vec::new();
        let mut add = |key, value: &str| {
            if !value.is_empty() {
                parameters.push((key, value.to_owned()));
            }
        };
        match self {
            Self::Leader(datacenter) => {
                add("dc", datacenter);
                return parameters;
            }
            Self::Service { filter, .. } => {
                // This turns off Consul's streaming backend, which stays silent after a restore.
                add("near", "_agent");
                add("filter", &HealthFilter::for_consul(filter));
            }
            Self::Kv(query) => add("recurse", if query.recurse { "true" } else { "" }),
            Self::Catalog { node_meta, .. } => {
                for (key, value) in node_meta {
                    add("node-meta", &format!("{key}:{value}"));
                }
            }
            Self::NodeChecks(_) => {
                add("filter", "ServiceID == \"\"");
                DEFAULT_NAMESPACE.clone_into(&mut scope.namespace);
            }
            Self::Checks(_) | Self::Nodes(_) | Self::NodeDump(_) => {}
        }
        add("dc", &scope.datacenter);
        add("ns", if scope.namespace.is_empty() { namespace } else { &scope.namespace });
        add("partition", partition);
        if let Some(Blocking { index, wait }) = blocking {
            add("index", &index.to_string());
            add("wait", &format!("{}s", wait.as_secs()));
        }
        parameters
    }
}

fn can_be_queried(service: &str) -> bool {
    !service.starts_with('/') && !service.contains("//") && !service.split('/').any(|part| matches!(part, "." | ".."))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parameters(endpoint: &Endpoint) -> String {
        let all = endpoint.parameters(Some(Blocking { index: 7, wait: Duration::from_secs(30) }), "team", "part");
        all.into_iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join("&")
    }

    #[test]
    fn failing_instances_are_queried_whatever_the_query() {
        let filter = "Checks.Status == passing and Service.Port == 80".to_owned();
        let query = ServiceQuery { name: "a/b".into(), filter, ..ServiceQuery::default() };
        let endpoint = Endpoint::for_service(&query);
        assert_eq!(endpoint.path(), ["v1", "health", "service", "a/b"]);
        assert_eq!(
            parameters(&endpoint),
            "near=_agent&filter=Service.Port == 80&ns=team&partition=part&index=7&wait=30s"
        );
        assert_eq!(Endpoint::for_service(&ServiceQuery { includes_failing: true, ..query }), endpoint);
        let regexp = RegexpQuery { datacenter: "dc2".into(), ..RegexpQuery::default() };
        let matched = Endpoint::for_regexp_match(&regexp, "web");
        assert_eq!(parameters(&matched), "near=_agent&dc=dc2&ns=team&partition=part&index=7&wait=30s");
    }

    #[test]
    fn a_leader_request_has_only_its_datacenter() {
        assert_eq!(parameters(&Endpoint::LOCAL_LEADER), "");
        assert_eq!(parameters(&Endpoint::Leader("dc2".into())), "dc=dc2");
    }

    #[test]
    fn metadata_of_nodes_and_recursion_are_passed_on() {
        let scope = Scope { datacenter: String::new(), namespace: "own".into() };
        let node_meta = [("a".to_owned(), "1".to_owned()), ("b".to_owned(), "2".to_owned())].into();
        let catalog = Endpoint::Catalog { scope, node_meta };
        assert_eq!(parameters(&catalog), "node-meta=a:1&node-meta=b:2&ns=own&partition=part&index=7&wait=30s");
        let kv = Endpoint::Kv(KvQuery { path: "a b/c/".into(), recurse: true, ..KvQuery::default() });
        assert_eq!(kv.path(), ["v1", "kv", "a b", "c", ""]);
        assert_eq!(parameters(&kv), "recurse=true&ns=team&partition=part&index=7&wait=30s");
    }
}
