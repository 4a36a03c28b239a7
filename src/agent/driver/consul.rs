//! The watches of Consul: those that the coordinator asks for, and their errors. Followers watch nothing.

use std::collections::{BTreeMap, BTreeSet};

use tracing::{info, warn};

use crate::clock;
use crate::report::tasks_snapshot::{ConsulFault, ConsulReport};
use crate::source::consul::{Client, Health, Watcher, own};
use crate::task::{Query, Seen};

/// The watches of this agent.
#[derive(Debug)]
pub(super) struct ConsulWatches {
    watcher: Watcher,
    /// The watched queries; none while another agent leads.
    asked: BTreeSet<Query>,
    report: ConsulReport,
    is_reported: bool,
}

impl ConsulWatches {
    pub(super) fn new(watcher: Watcher, address: String) -> Self {
        Self {
            watcher,
            asked: BTreeSet::new(),
            is_reported: false,
            report: ConsulReport { address, ..ConsulReport::default() },
        }
    }

    /// The state of Consul, if a task uses it.
    pub(super) fn report(&self) -> Option<ConsulReport> {
        (!self.asked.is_empty()).then(|| self.report.clone())
    }

    /// Watches exactly these queries.
    pub(super) fn watch(&mut self, queries: BTreeSet<Query>) {
        if self.asked != queries {
            self.watcher.set_queries(queries.iter().filter_map(own).collect());
            self.asked = queries;
        }
        // The faults are reported again, to a task that has just begun to need one of these queries.
        self.is_reported = false;
    }

    /// See [`Watcher::expect`].
    pub(super) fn expect(&self, expected: BTreeMap<Query, Seen>) {
        self.watcher.expect(expected.into_iter().filter_map(|(query, seen)| Some((own(&query)?, seen))).collect());
    }

    pub(super) fn client(&self) -> Client {
        self.watcher.client().clone()
    }

    pub(super) fn watches(&self, query: &Query) -> bool {
        self.asked.contains(query)
    }

    /// The queries that fail and why, if that has changed. Logs new errors and their end.
    pub(super) fn changed_faults(&mut self) -> Option<BTreeMap<Query, String>> {
        if self.asked.is_empty() {
            return None;
        }
        let Health { faults, waiting } = self.watcher.health();
        let faults: BTreeMap<_, _> = faults.into_iter().map(|(query, error)| (Query::Consul(query), error)).collect();
        let before = self.report.clone();
        self.report.faults = by_text(&faults, &before.faults);
        (self.report.watched, self.report.waiting) = (self.asked.len(), waiting);
        if std::mem::replace(&mut self.is_reported, true) && self.report == before {
            return None;
        }
        let (report, before) = (self.report.clone(), before.faults);
        let told: BTreeSet<&str> = before.iter().map(|fault| fault.error.as_str()).collect();
        for fault in report.faults.iter().filter(|fault| !told.contains(fault.error.as_str())) {
            let what: Vec<&str> = fault.queries.iter().take(3).map(String::as_str).collect();
            let more = fault.queries.len().saturating_sub(what.len());
            warn!(
                address = report.address,
                queries = what.join(", "),
                more,
                "Consul cannot be read; the agent keeps trying and keeps the last data: {}",
                fault.error
            );
        }
        if report.faults.is_empty() && !before.is_empty() {
            info!(address = report.address, "Consul answers again");
        }
        Some(faults.into_iter().map(|(query, error)| (query, error.to_string())).collect())
    }
}

/// Combines errors with the same text, because every query has the same error when Consul is away.
fn by_text(faults: &BTreeMap<Query, crate::source::consul::ConsulError>, before: &[ConsulFault]) -> Vec<ConsulFault> {
    let mut all: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (query, error) in faults {
        all.entry(error.to_string()).or_default().push(query.to_string());
    }
    let since =
        |error: &str| before.iter().find(|fault| fault.error == error).map_or_else(clock::utc, |fault| fault.since);
    all.into_iter().map(|(error, queries)| ConsulFault { since: since(&error), error, queries }).collect()
}
