//! Consul query types. These are part of the task definition, whose JSON is hashed.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::Query;
use crate::extensible::is_default;

/// One query to Consul.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ConsulQuery {
    /// The instances of one service.
    Service(ServiceQuery),
    /// The instances of all services whose names match.
    Services(RegexpQuery),
    /// Service names and tags.
    Catalog(CatalogQuery),
    /// A single key, or all keys under a prefix.
    Kv(KvQuery),
}

impl ConsulQuery {
    /// Returns the datacenter to query. Empty means the Consul agent's datacenter.
    pub fn datacenter(&self) -> &str {
        match self {
            Self::Service(query) => &query.datacenter,
            Self::Services(query) => &query.datacenter,
            Self::Catalog(query) => &query.datacenter,
            Self::Kv(query) => &query.datacenter,
        }
    }

    /// Whether the query returns a list of instances.
    pub fn lists_instances(&self) -> bool {
        matches!(self, Self::Service(_) | Self::Services(_))
    }
}

/// The instances of one service: `/v1/health/service/<name>`.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ServiceQuery {
    /// The service name.
    pub name: String,
    /// Defaults to the Consul agent's datacenter if empty.
    pub datacenter: String,
    /// Defaults to the token's namespace if empty.
    pub namespace: String,
    /// Optional Consul filter expression. Only passing instances are selected unless it contains `Checks.Status`.
    pub filter: String,
    /// Whether each instance gets its weight as `meta.weight`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub weights: bool,
    /// Whether the task has `per_service`. Part of stored queries, but sources always return failing instances.
    #[serde(default, skip_serializing_if = "is_default")]
    pub includes_failing: bool,
}

/// The instances of all services whose names match.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RegexpQuery {
    /// RE2, unanchored; empty matches all.
    pub regexp: String,
    /// Defaults to the Consul agent's datacenter if empty.
    pub datacenter: String,
    /// Defaults to the token's namespace if empty.
    pub namespace: String,
    /// Optional Consul filter expression. Only passing instances are requested, regardless of the filter.
    pub filter: String,
    /// Whether each instance gets its weight as `meta.weight`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub weights: bool,
    /// Whether the task has `per_service`. Part of stored queries, but sources always return failing instances.
    #[serde(default, skip_serializing_if = "is_default")]
    pub includes_failing: bool,
}

/// Service names and tags: `/v1/catalog/services`.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct CatalogQuery {
    /// RE2, unanchored; empty matches all. Applied locally, not by Consul.
    pub regexp: String,
    /// Defaults to the Consul agent's datacenter if empty.
    pub datacenter: String,
    /// Defaults to the token's namespace if empty.
    pub namespace: String,
    /// Only services on nodes with this metadata.
    pub node_meta: BTreeMap<String, String>,
}

/// A single key, or all keys under a prefix: `/v1/kv/<path>`.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct KvQuery {
    /// The key or prefix, without a leading slash.
    pub path: String,
    /// Whether to read all keys that start with `path`.
    pub recurse: bool,
    /// Defaults to the Consul agent's datacenter if empty.
    pub datacenter: String,
    /// Defaults to the token's namespace if empty.
    pub namespace: String,
}

impl fmt::Display for ConsulQuery {
    /// Formats the query as `service "web"` or `key "a/b"`, followed by its datacenter, namespace and filter.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (datacenter, namespace, filter) = match self {
            Self::Service(query) => {
                write!(f, "service \"{}\"", query.name)?;
                (&query.datacenter, &query.namespace, query.filter.as_str())
            }
            Self::Services(query) => {
                write!(f, "services matching \"{}\"", query.regexp)?;
                (&query.datacenter, &query.namespace, query.filter.as_str())
            }
            Self::Catalog(query) => {
                write!(f, "names of services matching \"{}\"", query.regexp)?;
                (&query.datacenter, &query.namespace, "")
            }
            Self::Kv(query) => {
                write!(f, "{} \"{}\"", if query.recurse { "keys under" } else { "key" }, query.path)?;
                (&query.datacenter, &query.namespace, "")
            }
        };
        if !datacenter.is_empty() {
            write!(f, " in {datacenter}")?;
        }
        if !namespace.is_empty() {
            write!(f, " in namespace \"{namespace}\"")?;
        }
        if !filter.is_empty() {
            write!(f, " with filter `{filter}`")?;
        }
        Ok(())
    }
}

impl From<ServiceQuery> for Query {
    fn from(query: ServiceQuery) -> Self {
        Self::Consul(ConsulQuery::Service(query))
    }
}

impl From<RegexpQuery> for Query {
    fn from(query: RegexpQuery) -> Self {
        Self::Consul(ConsulQuery::Services(query))
    }
}

impl From<CatalogQuery> for Query {
    fn from(query: CatalogQuery) -> Self {
        Self::Consul(ConsulQuery::Catalog(query))
    }
}

impl From<KvQuery> for Query {
    fn from(query: KvQuery) -> Self {
        Self::Consul(ConsulQuery::Kv(query))
    }
}
