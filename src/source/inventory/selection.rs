//! Selects the instances that a query gets from an inventory.

use std::collections::{BTreeMap, BTreeSet};

use quorate_cluster::collections::Collect as _;
use quorate_core::definition::{Instance, InventoryQuery, QueryFault, Selector, hashed_name};
use regex::Regex;

use super::lister::PASSING;
use crate::filter::{Filter, HealthFilter};
use crate::regexp;

/// An inventory's instances by service name.
#[derive(Debug)]
pub struct ServiceIndex<'a>(BTreeMap<&'a str, &'a [Instance]>);

impl<'a> ServiceIndex<'a> {
    /// Indexes instances that are sorted by service name.
    pub fn new(instances: &'a [Instance]) -> Self {
        Self(instances.chunk_by(|a, b| a.name == b.name).map(|group| (group[0].name.as_str(), group)).collect_map())
    }
}

/// A compiled [`InventoryQuery`].
#[derive(Debug)]
pub struct Selection {
    services: Services,
    filter: Option<Filter>,
    health_filter: Option<HealthFilter>,
}

#[derive(Debug)]
enum Services {
    Named(BTreeSet<String>),
    Matching(Regex),
}

impl Selection {
    /// Compiles a query. The configuration rejects invalid ones, but another release may have stored the task.
    pub fn new(query: &InventoryQuery) -> Result<Self, QueryFault> {
        let services = match &query.services {
            Selector::Names(names) => Services::Named(names.clone()),
            Selector::Regexp(text) => Services::Matching(
                regexp::compile(text).map_err(|reason| QueryFault::new(format_args!("invalid `regexp`: {reason}")))?,
            ),
        };
        let filter = (!query.filter.is_empty()).then(|| Filter::compile(&query.filter)).transpose();
        Ok(Self {
            services,
            health_filter: HealthFilter::parse(&query.filter),
            filter: filter.map_err(|error| QueryFault::new(format_args!("{error} ({})", error.advice)))?,
        })
    }

    /// Whether the query selects this service.
    pub(super) fn has_service(&self, service: &str) -> bool {
        match &self.services {
            Services::Named(names) => names.contains(service),
            Services::Matching(regexp) => regexp.is_match(service),
        }
    }

    /// Whether the query has a filter that rejects this instance.
    pub(super) fn filter_rejects(&self, instance: &Instance) -> bool {
        self.filter.as_ref().is_some_and(|filter| !filter.matches(instance))
    }

    /// Returns the matching instances. They must also be passing, unless the filter tests `Checks.Status`.
    pub fn select<'a>(&self, index: &ServiceIndex<'a>) -> Vec<&'a Instance> {
        let tests_status = self.filter.as_ref().is_some_and(Filter::tests_status);
        self.select_any_health(index).filter(|instance| tests_status || instance.status == PASSING).collect()
    }

    /// Returns the instances that the query's services and filter match.
    pub(super) fn select_any_health<'a>(&self, index: &ServiceIndex<'a>) -> impl Iterator<Item = &'a Instance> {
        self.instances(index).filter(|instance| !self.filter_rejects(instance))
    }

    /// Returns the hashed names of the instances whose failing health keeps them from being selected.
    pub(super) fn failing(&self, index: &ServiceIndex<'_>) -> BTreeSet<u64> {
        let is_failing = |instance: &&Instance| {
            instance.is_failing()
                && self.health_filter.as_ref().is_none_or(|health_filter| health_filter.rejects(instance))
        };
        self.instances(index).filter(is_failing).map(hashed_name).collect_set()
    }

    /// Returns all instances of the selected services.
    fn instances<'a>(&self, ServiceIndex(index): &ServiceIndex<'a>) -> impl Iterator<Item = &'a Instance> + use<'a> {
        let services: Vec<&[Instance]> = match &self.services {
            Services::Named(names) => names.iter().filter_map(|name| index.get(name.as_str()).copied()).collect(),
            Services::Matching(regexp) => {
                index.iter().filter(|(name, _)| regexp.is_match(name)).map(|(_, group)| *group).collect()
            }
        };
        services.into_iter().flatten()
    }
}
