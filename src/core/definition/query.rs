//! Queries that tasks send to sources. Tasks with the same query share its result, a [`super::Data`].

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::Data;
use super::Limit;
use super::consul_query::ConsulQuery;
use crate::extensible::is_default;

/// An external system that serves queries. Each agent configures it separately.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum SourceId {
    /// The Consul cluster configured in the `consul` block.
    Consul,
    /// The `inventory` block with this name.
    Inventory(String),
}

impl SourceId {
    /// Returns the source's configuration block type, which is also used in the API and metrics.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Consul => "consul",
            Self::Inventory(_) => "inventory",
        }
    }

    /// Returns the label of the source's configuration block, or an empty string if it has none.
    pub fn name(&self) -> &str {
        match self {
            Self::Consul => "",
            Self::Inventory(name) => name,
        }
    }
}

impl fmt::Display for SourceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Consul => f.write_str("Consul"),
            Self::Inventory(name) => write!(f, "inventory {name:?}"),
        }
    }
}

/// An inventory or one Consul datacenter, which can fail independently of the others.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Site {
    /// The source through which the agent reads the site.
    pub source: SourceId,
    /// Empty for an inventory, and for the datacenter of the Consul agent.
    pub datacenter: String,
}

impl fmt::Display for Site {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.datacenter.as_str() {
            "" => self.source.fmt(f),
            datacenter => write!(f, "{} datacenter {datacenter:?}", self.source),
        }
    }
}

/// One query to one source.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Query {
    /// A selection of instances from an inventory.
    Inventory(InventoryQuery),
    /// A Consul query. Untagged, because released versions store and send it without a tag.
    #[serde(untagged)]
    Consul(ConsulQuery),
}

impl Query {
    /// Returns the source that serves this query.
    pub fn source(&self) -> SourceId {
        match self {
            Self::Inventory(query) => SourceId::Inventory(query.inventory.clone()),
            Self::Consul(_) => SourceId::Consul,
        }
    }

    /// Returns the site that serves this query.
    pub fn site(&self) -> Site {
        Site { source: self.source(), datacenter: self.datacenter().to_owned() }
    }

    fn datacenter(&self) -> &str {
        match self {
            Self::Inventory(_) => "",
            Self::Consul(query) => query.datacenter(),
        }
    }

    /// Whether this query could list an instance that is registered in this datacenter. Empty means unknown.
    pub fn may_cover_datacenter(&self, datacenter: &str) -> bool {
        self.datacenter().is_empty() || datacenter.is_empty() || self.datacenter().eq_ignore_ascii_case(datacenter)
    }

    /// Whether the result could contain an instance of `service`. Regexps are assumed to match, because only the source
    /// evaluates them.
    pub fn may_list(&self, service: &str) -> bool {
        match self {
            Self::Inventory(InventoryQuery { services: Selector::Names(names), .. }) => names.contains(service),
            Self::Consul(ConsulQuery::Service(query)) => query.name.eq_ignore_ascii_case(service),
            other => other.lists_instances(),
        }
    }

    /// Returns the services that the query selects by name, or `None` if it has no names.
    pub(crate) fn service_names(&self) -> Option<Vec<&String>> {
        match self {
            Self::Inventory(InventoryQuery { services: Selector::Names(names), .. }) => Some(names.iter().collect()),
            Self::Consul(ConsulQuery::Service(query)) => Some(vec![&query.name]),
            _ => None,
        }
    }

    /// Whether the query selects instances by a regexp on their service's name.
    pub(crate) fn is_regexp(&self) -> bool {
        matches!(
            self,
            Self::Inventory(InventoryQuery { services: Selector::Regexp(_), .. })
                | Self::Consul(ConsulQuery::Services(_))
        )
    }

    /// Whether the query returns a list of instances.
    pub fn lists_instances(&self) -> bool {
        match self {
            Self::Inventory(_) => true,
            Self::Consul(query) => query.lists_instances(),
        }
    }
}

impl fmt::Display for Query {
    /// Formats the query without its source.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Inventory(query) if query.filter.is_empty() => query.services.fmt(f),
            Self::Inventory(query) => write!(f, "{} with filter `{}`", query.services, query.filter),
            Self::Consul(query) => query.fmt(f),
        }
    }
}

/// Why a query has no current result.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueryFault {
    /// The human-readable error message.
    pub message: String,
    /// Whether the source responded but may have withheld data. `task accept-hidden` accepts such a response.
    pub may_be_filtered: bool,
    /// The response that is withheld until the entries return that it lost when Consul's index fell.
    pub incomplete_data: Option<Arc<Data>>,
    /// The limit that the agent hit, if that is the cause.
    pub limit: Option<Limit>,
}

impl QueryFault {
    /// Creates a fault for a source that returned no usable response.
    pub fn new(error: impl fmt::Display) -> Self {
        let message = error.to_string();
        Self { limit: Limit::of_system_error(&message), message, may_be_filtered: false, incomplete_data: None }
    }

    /// Whether the query waits for the entries that Consul lost.
    pub fn has_lost_entries(&self) -> bool {
        self.incomplete_data.is_some()
    }

    /// Returns this fault with a prefix before its message.
    #[must_use]
    pub fn prefixed(&self, prefix: impl fmt::Display) -> Self {
        Self { message: format!("{prefix}: {self}"), ..self.clone() }
    }
}

impl fmt::Display for QueryFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

/// A query for service instances in an inventory. Returns only passing instances unless the filter tests
/// `Checks.Status`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(from = "StoredInventoryQuery", into = "StoredInventoryQuery")]
pub struct InventoryQuery {
    /// The name of the inventory.
    pub inventory: String,
    /// The services to include.
    pub services: Selector,
    /// A Consul filter expression that the agent evaluates on each instance. Empty means no filter.
    pub filter: String,
    /// Whether the task has `per_service`. Part of stored queries, but sources always return failing instances.
    pub includes_failing: bool,
}

/// The stored form of a query. A filtered query has no `services` field.
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum StoredInventoryQuery {
    Plain {
        inventory: String,
        services: Selector,
        #[serde(default, skip_serializing_if = "is_default")]
        includes_failing: bool,
    },
    Filtered {
        inventory: String,
        filtered_services: Selector,
        filter: String,
        #[serde(default, skip_serializing_if = "is_default")]
        includes_failing: bool,
    },
}

impl From<InventoryQuery> for StoredInventoryQuery {
    fn from(InventoryQuery { inventory, services, filter, includes_failing }: InventoryQuery) -> Self {
        if filter.is_empty() {
            Self::Plain { inventory, services, includes_failing }
        } else {
            Self::Filtered { inventory, filtered_services: services, filter, includes_failing }
        }
    }
}

impl From<StoredInventoryQuery> for InventoryQuery {
    fn from(stored: StoredInventoryQuery) -> Self {
        match stored {
            StoredInventoryQuery::Plain { inventory, services, includes_failing } => {
                Self { inventory, services, filter: String::new(), includes_failing }
            }
            StoredInventoryQuery::Filtered { inventory, filtered_services, filter, includes_failing } => {
                Self { inventory, services: filtered_services, filter, includes_failing }
            }
        }
    }
}

/// Selects services by their names.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Selector {
    /// Exact service names.
    Names(BTreeSet<String>),
    /// RE2, unanchored; empty matches all.
    Regexp(String),
}

impl fmt::Display for Selector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Names(names) => {
                let quoted: Vec<String> = names.iter().map(|name| format!("{name:?}")).collect();
                write!(f, "{} {}", if names.len() == 1 { "service" } else { "services" }, quoted.join(", "))
            }
            Self::Regexp(regexp) => write!(f, "services matching \"{regexp}\""),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::definition::consul_query::KvQuery;

    #[test]
    fn only_an_unfiltered_inventory_query_has_the_field_that_older_agents_require() {
        for (filter, stored) in [
            ("", r#"{"inventory":"jobs","services":{"regexp":""}}"#),
            ("f", r#"{"inventory":"jobs","filtered_services":{"regexp":""},"filter":"f"}"#),
        ] {
            let services = Selector::Regexp(String::new());
            let query =
                InventoryQuery { inventory: "jobs".into(), services, filter: filter.into(), includes_failing: false };
            assert_eq!(serde_json::to_string(&query).unwrap(), stored);
            assert_eq!(serde_json::from_str::<InventoryQuery>(stored).unwrap(), query);
        }
    }

    #[test]
    fn a_consul_query_keeps_its_released_serialization_format() {
        let stored = r#"{"kv":{"path":"a","recurse":false,"datacenter":"","namespace":""}}"#;
        let query = Query::from(KvQuery { path: "a".to_owned(), ..KvQuery::default() });
        assert_eq!(serde_json::to_string(&query).unwrap(), stored);
        assert_eq!(serde_json::from_str::<Query>(stored).unwrap(), query);
    }
}
