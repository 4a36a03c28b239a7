//! Chooses the endpoints that serve the queries.
//!
//! A small number of services in a datacenter are watched individually, with one blocking query each. Above
//! [`super::Settings::watch_connections`], they are watched together: three blocking queries (checks, catalog, nodes)
//! signal that *something* changed, and then everything that may have changed is read. These three cover every change
//! that a service response can show, which `tests/consul` verifies. If many services are watched, the node dump
//! identifies the ones that changed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_cluster::collections::Collect as _;
use quorate_core::definition::Data;
use quorate_core::definition::consul_query::{CatalogQuery, ConsulQuery, RegexpQuery};
use regex::Regex;

use super::error::ConsulError;
use super::request::{Endpoint, Scope};
use super::response::Content;
use crate::filter::HealthFilter;

/// The default number of individually watched services per datacenter and namespace. Consul allows 200 connections from
/// one address, and other programs need some of them.
const WATCHES_DEFAULT: usize = 32;
/// The default if all services are in one namespace of the local datacenter. No other scope then needs connections, and
/// no partitioned datacenter makes Consul count abandoned ones.
const LOCAL_WATCHES_DEFAULT: usize = 64;
/// Up to this many services are cheaper to read than the node dump.
const DUMP_SERVICE_THRESHOLD: usize = 32;
/// The node dump lists all services, so it is used only up to this ratio of catalog services to watched services.
const DUMP_CATALOG_RATIO_MAX: usize = 4;

/// How an endpoint is queried.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// Continuously, with blocking queries.
    Watch,
    /// Only when its data may have changed.
    Read,
}

/// The precomputed parts of a query.
#[derive(Debug, Clone)]
pub(super) struct CompiledQuery {
    regexp: Option<Regex>,
}

impl CompiledQuery {
    /// Compiles a query. Fails if its regexp is invalid.
    pub(super) fn new(query: &ConsulQuery) -> Result<Self, ConsulError> {
        let text = match query {
            ConsulQuery::Services(RegexpQuery { regexp, .. }) | ConsulQuery::Catalog(CatalogQuery { regexp, .. }) => {
                regexp
            }
            ConsulQuery::Service(_) | ConsulQuery::Kv(_) => return Ok(Self { regexp: None }),
        };
        let compiled =
            crate::regexp::compile(text).map_err(|error| ConsulError::Query(format!("regexp {text:?}: {error}")))?;
        Ok(Self { regexp: Some(compiled) })
    }

    pub(super) fn matches(&self, name: &str) -> bool {
        self.regexp.as_ref().is_none_or(|regexp| regexp.is_match(name))
    }
}

/// Returns the catalog, health check and node endpoints. Blocking queries on these three *sentinels* detect a change to
/// any service in the scope.
pub(super) fn sentinels(scope: &Scope) -> [Endpoint; 3] {
    let catalog = Endpoint::Catalog { scope: scope.clone(), node_meta: BTreeMap::new() };
    [catalog, Endpoint::Checks(scope.clone()), Endpoint::Nodes(scope.clone())]
}

/// Returns the endpoints that provide a query's data. For a regexp, the service names come from [`catalog`].
pub(super) fn data_endpoints<'a>(
    query: &ConsulQuery,
    compiled: &CompiledQuery,
    cached_content: impl Fn(&Endpoint) -> Option<&'a Content>,
) -> Vec<Endpoint> {
    match query {
        ConsulQuery::Service(query) => vec![Endpoint::for_service(query)],
        ConsulQuery::Kv(query) => vec![Endpoint::Kv(query.clone())],
        ConsulQuery::Catalog(_) => vec![catalog(query)],
        ConsulQuery::Services(regexp) => match cached_content(&catalog(query)) {
            Some(Content::Catalog(names)) => names
                .keys()
                .filter(|name| compiled.matches(name))
                .map(|name| Endpoint::for_regexp_match(regexp, name))
                .collect(),
            _ => Vec::new(),
        },
    }
}

/// Returns the catalog endpoint that lists the service names in a query's datacenter and namespace.
pub(super) fn catalog(query: &ConsulQuery) -> Endpoint {
    let (scope, node_meta) = match query {
        ConsulQuery::Catalog(query) => (scope(&query.datacenter, &query.namespace), query.node_meta.clone()),
        ConsulQuery::Services(query) => (scope(&query.datacenter, &query.namespace), BTreeMap::new()),
        ConsulQuery::Service(query) => (scope(&query.datacenter, &query.namespace), BTreeMap::new()),
        ConsulQuery::Kv(query) => (scope(&query.datacenter, &query.namespace), BTreeMap::new()),
    };
    Endpoint::Catalog { scope, node_meta }
}

/// Returns a query's datacenter, or an empty string for the local one.
pub(super) fn datacenter(query: &ConsulQuery) -> &str {
    match query {
        ConsulQuery::Catalog(query) => &query.datacenter,
        ConsulQuery::Services(query) => &query.datacenter,
        ConsulQuery::Service(query) => &query.datacenter,
        ConsulQuery::Kv(query) => &query.datacenter,
    }
}

/// Whether a query's filter makes a failing instance look like a deregistered one.
pub(super) fn hides_failures(query: &ConsulQuery) -> bool {
    match query {
        ConsulQuery::Service(query) => HealthFilter::hides_failures(&query.filter),
        ConsulQuery::Services(query) => HealthFilter::hides_failures(&query.filter),
        ConsulQuery::Catalog(_) | ConsulQuery::Kv(_) => false,
    }
}

/// The endpoint that shows whether the datacenter of a query has a leader.
pub(super) fn leader(query: &ConsulQuery) -> Endpoint {
    Endpoint::Leader(datacenter(query).to_owned())
}

fn scope(datacenter: &str, namespace: &str) -> Scope {
    Scope { datacenter: datacenter.to_owned(), namespace: namespace.to_owned() }
}

/// Returns all endpoints that the queries need, and how to query each. `individual_watches_max` is the maximum number
/// of individually watched services per datacenter and namespace, or `None` for the default.
pub(super) fn endpoints<'a>(
    queries: &BTreeMap<ConsulQuery, CompiledQuery>,
    individual_watches_max: Option<usize>,
    cached_content: impl Fn(&Endpoint) -> Option<&'a Content>,
) -> BTreeMap<Endpoint, Kind> {
    let mut plan = BTreeMap::new();
    let mut services: BTreeMap<Scope, BTreeSet<Endpoint>> = BTreeMap::new();
    for (query, compiled) in queries {
        plan.insert(leader(query), Kind::Read);
        let query_endpoints = data_endpoints(query, compiled, &cached_content);
        match query {
            ConsulQuery::Kv(_) | ConsulQuery::Catalog(_) => {
                plan.extend(query_endpoints.into_iter().map(|endpoint| (endpoint, Kind::Watch)));
            }
            ConsulQuery::Services(_) | ConsulQuery::Service(_) => {
                let catalog_endpoint = catalog(query);
                services.entry(catalog_endpoint.scope()).or_default().extend(query_endpoints);
                if matches!(query, ConsulQuery::Services(_)) {
                    plan.insert(catalog_endpoint, Kind::Watch);
                }
            }
        }
    }
    let is_one_local_scope = services.len() == 1 && services.keys().all(|scope| scope.datacenter.is_empty());
    let individual_watches_max =
        individual_watches_max.unwrap_or(if is_one_local_scope { LOCAL_WATCHES_DEFAULT } else { WATCHES_DEFAULT });
    for (scope, endpoints) in services {
        let shares_watches = endpoints.len() > individual_watches_max;
        let kind = if shares_watches { Kind::Read } else { Kind::Watch };
        if shares_watches && is_dump_useful(&scope, endpoints.len(), &cached_content) {
            plan.insert(Endpoint::NodeDump(scope.clone()), Kind::Read);
        }
        plan.extend(endpoints.into_iter().map(|endpoint| (endpoint, kind)));
        if shares_watches {
            plan.extend(sentinels(&scope).map(|endpoint| (endpoint, Kind::Watch)));
        }
    }
    plan
}

/// Whether finding changed services in Consul's node dump is cheaper than rereading all watched services.
pub(super) fn is_dump_useful<'a>(
    scope: &Scope,
    watched_count: usize,
    cached_content: impl Fn(&Endpoint) -> Option<&'a Content>,
) -> bool {
    let [catalog, ..] = sentinels(scope);
    watched_count > DUMP_SERVICE_THRESHOLD
        && matches!(cached_content(&catalog), Some(Content::Catalog(services)) if services.len() <= watched_count * DUMP_CATALOG_RATIO_MAX)
}

/// Builds a query's result, once all of its endpoints have responded.
pub(super) fn build_result<'a>(
    query: &ConsulQuery,
    compiled: &CompiledQuery,
    cached_content: impl Fn(&Endpoint) -> Option<&'a Content>,
) -> Option<Data> {
    let content = |endpoint: &Endpoint| cached_content(endpoint);
    match query {
        ConsulQuery::Service(query) => match content(&Endpoint::for_service(query))? {
            Content::Service(instances) => Some(Data::Services(Arc::clone(instances))),
            _ => None,
        },
        ConsulQuery::Services(_) => {
            content(&catalog(query))?;
            let mut all_instances = Vec::new();
            for endpoint in data_endpoints(query, compiled, &cached_content) {
                let Content::Service(instances) = content(&endpoint)? else { return None };
                all_instances.extend(instances.iter());
            }
            all_instances.sort_by_key(|instance| (&instance.node, &instance.id));
            Some(Data::Services(Arc::new(all_instances.into_iter().cloned().collect())))
        }
        ConsulQuery::Catalog(_) => match content(&catalog(query))? {
            Content::Catalog(names) => {
                let matching = names.iter().filter(|(name, _)| compiled.matches(name));
                Some(Data::Catalog(matching.map(|(name, tags)| (name.clone(), tags.clone())).collect_map()))
            }
            _ => None,
        },
        ConsulQuery::Kv(query) => match content(&Endpoint::Kv(query.clone()))? {
            Content::Kv(pairs) => Some(Data::Kv(Arc::unwrap_or_clone(Arc::clone(pairs)))),
            _ => None,
        },
    }
}

/// Whether the endpoint returns only entries that its queries selected. The catalog, for example, also lists unrelated
/// services.
pub(super) fn is_query_specific(endpoint: &Endpoint) -> bool {
    matches!(endpoint, Endpoint::Service { .. } | Endpoint::Kv(_))
}
