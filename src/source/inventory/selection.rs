//! Selects the instances that a query gets from an inventory.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use quorate_cluster::collections::Collect as _;
use quorate_core::definition::{Instance, InventoryQuery, QueryFault, Selector};
use regex::Regex;

use super::lister::PASSING;
use crate::filter::Filter;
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
        self.instances(index).filter(self.is_selected()).collect()
    }

    /// Like [`Self::select`], but includes the instances that would be selected if they were passing.
    pub(super) fn select_with_failing<'a>(
        &self,
        index: &ServiceIndex<'a>,
        never_failing: &BTreeSet<String>,
    ) -> Vec<Cow<'a, Instance>> {
        let is_selected = self.is_selected();
        let convert = |instance: &'a Instance| {
            if is_selected(&instance) {
                return Some(Cow::Borrowed(instance));
            }
            if matches!(instance.status.as_str(), PASSING | "maintenance") || never_failing.contains(&instance.id) {
                return None;
            }
            let passing = Instance { status: PASSING.to_owned(), ..instance.clone() };
            is_selected(&&passing)
                .then(|| Cow::Owned(Instance { status: instance.status.clone(), is_failing: true, ..passing }))
        };
        self.instances(index).filter_map(convert).collect()
    }

    /// Returns the test of whether an instance of a selected service is selected too.
    fn is_selected(&self) -> impl Fn(&&Instance) -> bool {
        let tests_status = self.filter.as_ref().is_some_and(Filter::tests_status);
        move |instance| (tests_status || instance.status == PASSING) && !self.filter_rejects(instance)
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
