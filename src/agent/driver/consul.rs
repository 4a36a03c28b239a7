//! Connects Consul with the loop: it watches the queries of the tasks while this agent leads, passes answers to the
//! tasks, and reports the state of Consul. Followers watch nothing.

use std::collections::{BTreeMap, BTreeSet};

use tracing::{debug, info, warn};

use super::Loop;
use crate::agent::tasks_snapshot::{ConsulFault, ConsulReport};
use crate::clock;
use crate::source::consul::{Health, Update, Watcher};
use crate::task::consul_data::Query;

/// The watches of this agent.
#[derive(Debug)]
pub(super) struct ConsulWatches {
    watcher: Watcher,
    /// The watched queries; none while another agent leads.
    asked: BTreeSet<Query>,
    report: ConsulReport,
}

impl ConsulWatches {
    pub(super) fn new(watcher: Watcher, address: String) -> Self {
        Self { watcher, asked: BTreeSet::new(), report: ConsulReport { address, ..ConsulReport::default() } }
    }

    /// The state of Consul, if a task uses it.
    pub(super) fn report(&self) -> Option<ConsulReport> {
        (!self.asked.is_empty()).then(|| self.report.clone())
    }

    /// The client, for single requests.
    pub(super) fn client(&self) -> crate::source::consul::Client {
        self.watcher.client().clone()
    }
}

impl Loop {
    /// Watches exactly the queries of the tasks. To be called after every change of the tasks.
    pub(super) fn watch(&mut self) {
        let queries = self.tasks.queries();
        if let Some(consul) = self.sources.consul.as_mut().filter(|consul| consul.asked != queries) {
            consul.watcher.set_queries(queries.clone());
            consul.asked = queries;
        }
    }

    /// Ends all watches, because another agent leads. The known data is forgotten, as it would become outdated.
    pub(super) fn unwatch(&mut self) {
        self.tasks.forget_data();
        if let Some(consul) = &mut self.sources.consul {
            consul.watcher.set_queries(BTreeSet::new());
            consul.asked.clear();
        }
    }

    /// Handles an answer or an error of a watch.
    pub(super) fn handle_consul(&mut self, update: Update) {
        // This answer is from a watch that has ended. A new watch asks again.
        if !self.sources.consul.as_ref().is_some_and(|consul| consul.asked.contains(&update.query)) {
            return;
        }
        match update.data {
            Ok(data) => {
                debug!(query = %update.query, took = ?update.answered.elapsed(), "the tasks have new data from Consul");
                self.tasks.handle_data(&update.query, &data, clock::now(), clock::wall());
            }
            Err(_) => self.check_consul(),
        }
    }

    /// Reports new errors of Consul, and their end.
    pub(super) fn check_consul(&mut self) {
        let Some(consul) = &mut self.sources.consul else { return };
        if consul.asked.is_empty() {
            return;
        }
        let Health { faults, waiting } = consul.watcher.health();
        let before = consul.report.clone();
        consul.report.faults = by_text(&faults, &before.faults);
        (consul.report.watched, consul.report.waiting) = (consul.asked.len(), waiting);
        if consul.report == before {
            return;
        }
        let (report, before) = (consul.report.clone(), before.faults);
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
        self.tasks.handle_faults(faults.into_iter().map(|(query, error)| (query, error.to_string())).collect());
        self.publish();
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
