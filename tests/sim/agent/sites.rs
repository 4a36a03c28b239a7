//! Three datacenters that list instances of one service, their outages, and the responses that each leader receives.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quorate_core::definition::ResponseInfo;
use quorate_core::definition::consul_query::ServiceQuery;
use quorate_core::definition::{Data, Instance, Query, QueryFault};

use super::scenario::{self, MS, SECOND};
use super::world::{ProcessId, World};
use crate::leadership::clock::SimTime;

pub(super) const SITES: [&str; 3] = ["fra", "ams", "lon"];

/// An instance in a site or on a device. IDs repeat across sites.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Server {
    pub(super) site: &'static str,
    pub(super) id: usize,
    pub(super) port: u16,
}

/// How queries to a dead site fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outage {
    Failing,
    /// Neither a response nor an error arrives.
    Silent,
}

#[derive(Debug, Default)]
pub(super) struct Sites {
    pub(super) registered: BTreeSet<Server>,
    pub(super) dead: BTreeMap<&'static str, Outage>,
    /// When each site last responded to a leader.
    pub(super) last_response_at: BTreeMap<&'static str, SimTime>,
}

impl Server {
    pub(super) fn from_instance(instance: &Instance) -> Self {
        let site = SITES.into_iter().find(|site| *site == instance.node_datacenter).unwrap();
        Self { site, id: instance.id.strip_prefix("web-").unwrap().parse().unwrap(), port: instance.port }
    }

    pub(super) fn instance(self) -> Instance {
        Instance {
            id: format!("web-{}", self.id),
            name: "web".to_owned(),
            port: self.port,
            status: "passing".to_owned(),
            node_datacenter: self.site.to_owned(),
            ..Instance::default()
        }
    }

    pub(super) fn has_same_key(self, other: Self) -> bool {
        (self.site, self.id) == (other.site, other.id)
    }
}

pub(super) fn service(site: &str) -> ServiceQuery {
    ServiceQuery { name: "web".to_owned(), datacenter: site.to_owned(), ..ServiceQuery::default() }
}

impl World {
    /// Starts an outage of a random site, unless it is the last healthy one. An outage that is still active when the
    /// other faults stop outlasts them.
    pub(super) fn lose_site(&mut self) {
        let site = SITES[self.rng.index(SITES.len())];
        if self.sites.dead.len() == SITES.len() - 1 || self.sites.dead.contains_key(site) {
            return;
        }
        let outage = if self.rng.percent(60) { Outage::Failing } else { Outage::Silent };
        self.trace(|| format!("{site} is {outage:?}"));
        self.sites.dead.insert(site, outage);
        self.kept.had_outage = true;
        self.notify_watches();
        if !self.is_calm() {
            self.after_random(12 * SECOND, move |world| {
                if !world.is_calm() {
                    world.heal_site(site);
                }
            });
        }
    }

    pub(super) fn heal_site(&mut self, site: &str) {
        self.trace(|| format!("{site} is healthy"));
        self.sites.dead.remove(site);
        self.pools.reported_stale.retain(|(_, stale)| *stale != site);
        self.notify_watches();
    }

    /// Delivers each query's response or error to a leader, in random order.
    pub(super) fn notify_site_watches(&mut self, life: ProcessId) {
        for site in SITES {
            self.read_source(life, service(site).into(), None);
        }
        self.read_source(life, scenario::query(), None);
    }

    /// Responds to one query after a short delay. A request time identifies a refresh for waiting callers.
    pub(super) fn read_source(&mut self, life: ProcessId, query: Query, requested_at: Option<Duration>) {
        let delay = self.rng.range(MS, 40 * MS);
        self.deliver_after(life, delay, move |world| {
            if !world.process(life).unwrap().is_watching {
                return;
            }
            let data = match world.look_up(&query) {
                Ok(data) => Arc::new(data),
                Err(Outage::Failing) => return world.report_health(life, &query, false),
                Err(Outage::Silent) => return,
            };
            // A fault may clear just before the response arrives, or just after it.
            if world.rng.percent(50) {
                world.report_health(life, &query, true);
            }
            world.process(life).unwrap().source_status.answered.insert(query.clone());
            world.with_coordinator(life, |it, time| {
                it.handle_data([(query.clone(), data, ResponseInfo::default())], time);
            });
            world.report_health(life, &query, true);
            if let Some(requested_at) = requested_at {
                world.with_coordinator(life, |it, _| it.handle_refreshed(&query, requested_at));
            }
        });
    }

    fn look_up(&mut self, query: &Query) -> Result<Data, Outage> {
        let Some(site) = SITES.into_iter().find(|site| *query == service(site).into()) else {
            let key = Data::Kv([("k".to_owned(), self.consul.to_string())].into());
            return if self.now < self.consul_down_until { Err(Outage::Failing) } else { Ok(key) };
        };
        if let Some(outage) = self.sites.dead.get(site) {
            return Err(*outage);
        }
        self.sites.last_response_at.insert(site, self.now);
        let servers = self.sites.registered.iter().filter(|server| server.site == site);
        Ok(Data::Services(servers.map(|server| server.instance()).collect::<Vec<_>>().into()))
    }

    /// Reports the failing queries only when they change, as the event loop does.
    fn report_health(&mut self, life: ProcessId, query: &Query, is_healthy: bool) {
        let Some(process) = self.process(life).filter(|process| process.is_watching) else { return };
        let failing = &mut process.source_status.failing;
        let has_changed = if is_healthy { failing.remove(query) } else { failing.insert(query.clone()) };
        if has_changed {
            let faults =
                failing.iter().map(|query| (query.clone(), QueryFault::new("status 500".to_owned()))).collect();
            self.with_coordinator(life, |it, time| it.handle_faults(faults, time));
        }
    }
}

/// What an agent has received since its watches started.
#[derive(Debug, Default)]
pub(super) struct SourceStatus {
    pub(super) answered: BTreeSet<Query>,
    pub(super) failing: BTreeSet<Query>,
}
