//! The watches that the coordinator requests, and their faults. Followers watch nothing.

mod resources;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_base::clock;
use quorate_cluster::collections::Collect as _;
use quorate_core::coordinator::NewQueries;
use quorate_core::definition::Limit;
use quorate_core::definition::{Query, QueryFault, SourceId};
use quorate_core::task::SeenNames;
use quorate_report::tasks_snapshot::{SourceFault, SourceReport};
use quorate_run::runner::{Runner, lister};
use quorate_source::inventory;
use quorate_source::{Health, Registry, Resources, Update};
use tokio::sync::mpsc;
use tracing::{info, warn};

use self::resources::ExistingStates;
use super::Seeds;
use crate::settings::Settings;

/// The watches of this agent.
pub(super) struct Sources {
    pub(super) registry: Arc<Registry>,
    runner: Arc<Runner>,
    /// Path to the agent binary.
    exe: PathBuf,
    updates: mpsc::UnboundedSender<Update>,
    watched: BTreeMap<SourceId, BTreeSet<Query>>,
    /// The watched queries for which no task has created resources. Shared with the sources.
    new_queries: Arc<Mutex<NewQueries>>,
    reports: BTreeMap<SourceId, SourceReport>,
    /// The faults that the coordinator has, or `None` if they must be reported again.
    reported_faults: Option<BTreeMap<Query, QueryFault>>,
}

impl Sources {
    /// Sets up the sources without querying them. An update holds only an [`Arc`], so the channel is unbounded.
    pub(super) async fn start(
        settings: &Settings,
        seeds: &Seeds,
        runner: Arc<Runner>,
    ) -> (Self, mpsc::UnboundedReceiver<Update>) {
        let (updates, receiver) = mpsc::unbounded_channel();
        let registry = Registry::new(settings.tasks.consul.as_ref(), u64::from_le_bytes(seeds.session), &updates).await;
        if let Some(client) = registry.consul_client() {
            runner.consul.get_or_init(|| client);
        }
        let sources = Self {
            registry: Arc::new(registry),
            runner,
            exe: settings.runs.exe.clone(),
            updates,
            watched: BTreeMap::new(),
            new_queries: Arc::default(),
            reports: BTreeMap::new(),
            reported_faults: None,
        };
        sources.set_inventories(&settings.tasks.inventories);
        (sources, receiver)
    }

    /// Applies reloaded inventories. Tasks may already be waiting for a new one.
    pub(super) fn reload(&mut self, inventories: &[inventory::Settings], new_queries: NewQueries) {
        self.set_inventories(inventories);
        self.watch(self.watched.values().flatten().cloned().collect_set(), new_queries);
    }

    fn set_inventories(&self, inventories: &[inventory::Settings]) {
        let lister =
            |settings: &inventory::Settings| lister(settings, self.runner.environment.clone(), self.exe.clone());
        self.registry.set_inventories(inventories, lister, &self.updates);
    }

    /// Returns the state of each source that a task uses.
    pub(super) fn reports(&self) -> BTreeMap<SourceId, SourceReport> {
        self.reports.clone()
    }

    /// Watches exactly these queries.
    pub(super) fn watch(&mut self, queries: BTreeSet<Query>, new_queries: NewQueries) {
        self.new_queries = Arc::new(Mutex::new(new_queries));
        let resources = self.resources();
        let mut watched = by_source(queries);
        for id in self.watched.keys() {
            watched.entry(id.clone()).or_default();
        }
        for (id, queries) in &watched {
            if let Ok(source) = self.registry.get(id) {
                source.watch(queries, &resources);
            }
        }
        watched.retain(|_, queries| !queries.is_empty());
        self.watched = watched;
        self.sync_reports();
    }

    /// Adds watches for these queries and keeps the existing ones. `new_queries` covers only the added queries.
    pub(super) fn add_watches(&mut self, queries: BTreeSet<Query>, new_queries: NewQueries) {
        let mut all_new_queries = self.new_queries.lock();
        for query in &queries {
            all_new_queries.remove(query);
        }
        all_new_queries.extend(new_queries);
        drop(all_new_queries);
        let resources = self.resources();
        for (id, added) in by_source(queries) {
            let watched_queries = self.watched.entry(id.clone()).or_default();
            watched_queries.extend(added.iter().cloned());
            if let Ok(source) = self.registry.get(&id) {
                source.add_watches(&added, watched_queries, &resources);
            }
        }
        self.sync_reports();
    }

    fn resources(&self) -> Arc<dyn Resources> {
        Arc::new(self.existing_states())
    }

    pub(super) fn existing_states(&self) -> ExistingStates {
        ExistingStates {
            new_queries: self.new_queries.clone(),
            runner: self.runner.clone(),
            consul: self.registry.consul_client(),
        }
    }

    /// Adds and removes status reports so that there is one per watched source.
    fn sync_reports(&mut self) {
        self.reports.retain(|id, _| self.watched.contains_key(id));
        for id in self.watched.keys() {
            let address = || self.registry.get(id).map_or_default(|source| source.health().address);
            self.reports
                .entry(id.clone())
                .or_insert_with(|| SourceReport { address: address(), ..SourceReport::default() });
        }
        // Report the faults again, in case a task has just started using one of these queries.
        self.reported_faults = None;
    }

    /// See [`quorate_source::Source::set_baseline`].
    pub(super) fn expect(&self, expected: BTreeMap<Query, SeenNames>) {
        for (query, last_observed) in expected {
            if let Ok(source) = self.registry.get(&query.source()) {
                source.set_baseline(&query, last_observed);
            }
        }
    }

    /// See [`quorate_source::Source::stop_awaiting`].
    pub(super) fn stop_awaiting(&self, queries: BTreeSet<Query>) {
        for (id, queries) in by_source(queries) {
            if let Ok(source) = self.registry.get(&id) {
                source.stop_awaiting(&queries);
            }
        }
    }

    /// Reruns the queries against their sources.
    pub(super) fn refresh(&self, queries: BTreeSet<Query>, requested_at: std::time::Duration) {
        for (id, queries) in by_source(queries) {
            if let Ok(source) = self.registry.get(&id) {
                source.refresh_queries(queries, requested_at);
            }
        }
    }

    pub(super) fn is_watching(&self) -> bool {
        !self.watched.is_empty()
    }

    pub(super) fn watches(&self, query: &Query) -> bool {
        self.watched.get(&query.source()).is_some_and(|queries| queries.contains(query))
    }

    /// Returns the queries that fail and why, if they or a report have changed.
    pub(super) fn changed_faults(&mut self) -> Option<BTreeMap<Query, QueryFault>> {
        let mut all_faults = BTreeMap::new();
        for (id, queries) in &self.watched {
            let Health { address, faults, waiting, warnings, excerpt: error_detail } = match self.registry.get(id) {
                Ok(source) => source.health(),
                Err(fault) => Health {
                    faults: queries.iter().map(|query| (query.clone(), fault.clone())).collect_map(),
                    ..Health::default()
                },
            };
            let previous = self.reports.entry(id.clone()).or_default();
            let report = SourceReport {
                address,
                watched: queries.len(),
                waiting,
                faults: group_by_message(&faults, &error_detail, &previous.faults),
                warnings,
            };
            if report != *previous {
                log_changes(id, previous, &report);
                *previous = report;
                self.reported_faults = None;
            }
            all_faults.extend(faults);
        }
        (self.reported_faults.as_ref() != Some(&all_faults)).then(|| self.reported_faults.insert(all_faults).clone())
    }
}

pub(super) fn by_source(queries: impl IntoIterator<Item = Query>) -> BTreeMap<SourceId, BTreeSet<Query>> {
    let mut groups = BTreeMap::<_, BTreeSet<_>>::new();
    for query in queries {
        groups.entry(query.source()).or_default().insert(query);
    }
    groups
}

fn log_changes(source: &SourceId, previous: &SourceReport, current: &SourceReport) {
    let (address, previous_errors) = (&current.address, previous.faults.iter().map(|fault| &fault.error).collect_set());
    for SourceFault { error, queries, .. } in
        current.faults.iter().filter(|fault| !previous_errors.contains(&fault.error))
    {
        let (listed_queries, omitted_queries) = queries.split_at(queries.len().min(3));
        let (queries, omitted_count) = (listed_queries.join(", "), omitted_queries.len());
        warn!(
            address,
            queries,
            more = omitted_count,
            "{source} cannot be read; retrying and using the last known data: {error}"
        );
    }
    if current.faults.is_empty() && !previous.faults.is_empty() {
        info!(address, "{source} is responding again");
    }
    for warning in current.warnings.iter().filter(|warning| !previous.warnings.contains(warning)) {
        warn!(address, "{warning}");
    }
}

/// Groups faults by message, because all queries fail the same way when their source is unavailable.
fn group_by_message(
    faults: &BTreeMap<Query, QueryFault>,
    error_detail: &str,
    previous: &[SourceFault],
) -> Vec<SourceFault> {
    let mut queries_by_message: BTreeMap<String, (Option<Limit>, Vec<&Query>)> = BTreeMap::new();
    for (query, fault) in faults {
        queries_by_message.entry(fault.message.clone()).or_insert((fault.limit, Vec::new())).1.push(query);
    }
    // The message may change while the queries keep failing.
    let failing_since = |error: &str, queries: &[String]| {
        previous
            .iter()
            .find(|fault| fault.error == error || fault.queries == queries)
            .map_or_else(clock::wall, |fault| fault.since)
    };
    let to_fault = |(summary, (limit, queries)): (String, (Option<Limit>, Vec<&Query>))| {
        let datacenters = queries.iter().map(|query| query.site().datacenter).collect_set();
        let queries: Vec<String> = queries.iter().map(ToString::to_string).collect();
        let error = if error_detail.is_empty() { summary.clone() } else { format!("{summary}: {error_detail}") };
        SourceFault { since: failing_since(&error, &queries), error, summary, limit, queries, datacenters }
    };
    queries_by_message.into_iter().map(to_fault).collect()
}
