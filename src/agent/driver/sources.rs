//! The watches that the coordinator requests, and their faults. Followers watch nothing.

mod resources;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};

use quorate_base::clock;
use quorate_cluster::collections::Collect as _;
use quorate_core::coordinator::NewQueries;
use quorate_core::definition::{Fault, Query, SourceId};
use quorate_core::task::Seen;
use quorate_report::tasks_snapshot::{SourceFault, SourceReport};
use quorate_run::runner::{Runner, lister};
use quorate_source::inventory;
use quorate_source::{Health, Registry, Resources, Update};
use tokio::sync::mpsc;
use tracing::{info, warn};

use self::resources::EarlierStates;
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
    is_reported: bool,
}

impl Sources {
    /// Sets up the sources without querying them. An update holds only an [`Arc`], so the channel is unbounded.
    pub(super) async fn start(
        settings: &Settings,
        seed: &Seeds,
        runner: Arc<Runner>,
    ) -> (Self, mpsc::UnboundedReceiver<Update>) {
        let (updates, receiver) = mpsc::unbounded_channel();
        let registry = Registry::new(settings.tasks.consul.as_ref(), u64::from_le_bytes(seed.session), &updates).await;
        let sources = Self {
            registry: Arc::new(registry),
            runner,
            exe: settings.runs.exe.clone(),
            updates,
            watched: BTreeMap::new(),
            new_queries: Arc::default(),
            reports: BTreeMap::new(),
            is_reported: false,
        };
        sources.set_inventories(&settings.tasks.inventories);
        (sources, receiver)
    }

    /// Applies reloaded inventories. Tasks may already be waiting for a new one.
    pub(super) fn reload(&mut self, inventories: &[inventory::Settings], new: NewQueries) {
        self.set_inventories(inventories);
        self.watch(self.watched.values().flatten().cloned().collect_set(), new);
    }

    fn set_inventories(&self, all: &[inventory::Settings]) {
        let lister =
            |settings: &inventory::Settings| lister(settings, self.runner.environment.clone(), self.exe.clone());
        self.registry.set_inventories(all, lister, &self.updates);
    }

    /// Returns the state of each source that a task uses.
    pub(super) fn reports(&self) -> BTreeMap<SourceId, SourceReport> {
        self.reports.clone()
    }

    /// Watches exactly these queries.
    pub(super) fn watch(&mut self, queries: BTreeSet<Query>, new: NewQueries) {
        self.new_queries = Arc::new(Mutex::new(new));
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
        self.renew_reports();
    }

    /// Adds watches for these queries and keeps the existing ones. `new_queries` covers only the added queries.
    pub(super) fn watch_also(&mut self, queries: BTreeSet<Query>, new: NewQueries) {
        let mut all_new = self.new_queries.lock().unwrap_or_else(PoisonError::into_inner);
        for query in &queries {
            all_new.remove(query);
        }
        all_new.extend(new);
        drop(all_new);
        let resources = self.resources();
        for (id, added) in by_source(queries) {
            let all = self.watched.entry(id.clone()).or_default();
            all.extend(added.iter().cloned());
            if let Ok(source) = self.registry.get(&id) {
                source.watch_also(&added, all, &resources);
            }
        }
        self.renew_reports();
    }

    fn resources(&self) -> Arc<dyn Resources> {
        Arc::new(EarlierStates {
            new: self.new_queries.clone(),
            runner: self.runner.clone(),
            consul: self.registry.consul_client(),
        })
    }

    /// Adds and removes status reports so that there is one per watched source.
    fn renew_reports(&mut self) {
        self.reports.retain(|id, _| self.watched.contains_key(id));
        for id in self.watched.keys() {
            let address = || self.registry.get(id).map(|source| source.health().address).unwrap_or_default();
            self.reports
                .entry(id.clone())
                .or_insert_with(|| SourceReport { address: address(), ..SourceReport::default() });
        }
        // Report the faults again, in case a task has just started using one of these queries.
        self.is_reported = false;
    }

    /// See [`quorate_source::Source::expect`].
    pub(super) fn expect(&self, expected: BTreeMap<Query, Seen>) {
        for (query, seen) in expected {
            if let Ok(source) = self.registry.get(&query.source()) {
                source.expect(&query, seen);
            }
        }
    }

    /// Reruns the queries against their sources.
    pub(super) fn refresh(&self, queries: BTreeSet<Query>, asked: std::time::Duration) {
        for (id, queries) in by_source(queries) {
            if let Ok(source) = self.registry.get(&id) {
                source.refresh_queries(queries, asked);
            }
        }
    }

    pub(super) fn is_watching(&self) -> bool {
        !self.watched.is_empty()
    }

    pub(super) fn watches(&self, query: &Query) -> bool {
        self.watched.get(&query.source()).is_some_and(|queries| queries.contains(query))
    }

    /// Returns the queries that fail and why, if a report has changed.
    pub(super) fn changed_faults(&mut self) -> Option<BTreeMap<Query, Fault>> {
        let mut all = BTreeMap::new();
        for (id, queries) in &self.watched {
            let Health { address, faults, waiting, warnings, quote } = match self.registry.get(id) {
                Ok(source) => source.health(),
                Err(fault) => Health {
                    faults: queries.iter().map(|query| (query.clone(), fault.clone())).collect_map(),
                    ..Health::default()
                },
            };
            let before = self.reports.entry(id.clone()).or_default();
            let report = SourceReport {
                address,
                watched: queries.len(),
                waiting,
                faults: group_by_message(&faults, &quote, &before.faults),
                warnings,
            };
            if report != *before {
                log_changes(id, before, &report);
                (*before, self.is_reported) = (report, false);
            }
            all.extend(faults);
        }
        (!std::mem::replace(&mut self.is_reported, true)).then_some(all)
    }
}

pub(super) fn by_source(queries: impl IntoIterator<Item = Query>) -> BTreeMap<SourceId, BTreeSet<Query>> {
    let mut all = BTreeMap::<_, BTreeSet<_>>::new();
    for query in queries {
        all.entry(query.source()).or_default().insert(query);
    }
    all
}

fn log_changes(source: &SourceId, before: &SourceReport, now: &SourceReport) {
    let (address, reported) = (&now.address, before.faults.iter().map(|fault| &fault.error).collect_set());
    for SourceFault { error, queries, .. } in now.faults.iter().filter(|fault| !reported.contains(&fault.error)) {
        let (first, others) = queries.split_at(queries.len().min(3));
        let (queries, more) = (first.join(", "), others.len());
        warn!(address, queries, more, "{source} cannot be read; retrying and using the last known data: {error}");
    }
    if now.faults.is_empty() && !before.faults.is_empty() {
        info!(address, "{source} is responding again");
    }
    for warning in now.warnings.iter().filter(|warning| !before.warnings.contains(warning)) {
        warn!(address, "{warning}");
    }
}

/// Groups faults by message, because all queries fail the same way when their source is unavailable.
fn group_by_message(faults: &BTreeMap<Query, Fault>, quote: &str, before: &[SourceFault]) -> Vec<SourceFault> {
    let mut all: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (query, fault) in faults {
        all.entry(fault.text.clone()).or_default().push(query.to_string());
    }
    // The message may change while the queries keep failing.
    let since = |error: &str, queries: &[String]| {
        before
            .iter()
            .find(|fault| fault.error == error || fault.queries == queries)
            .map_or_else(clock::utc, |fault| fault.since)
    };
    let fault = |(summary, queries): (String, Vec<String>)| {
        let error = if quote.is_empty() { summary.clone() } else { format!("{summary}: {quote}") };
        SourceFault { since: since(&error, &queries), error, summary, queries }
    };
    all.into_iter().map(fault).collect()
}
