//! The sources of task inputs, and the Vault client.
//!
//! A [`Source`] serves queries. [`Registry`] holds all of an agent's sources, and higher layers depend only on the
//! trait.

mod confirming;
pub mod consul;
pub mod filter;
mod http;
pub mod inventory;
pub mod members;
pub mod regexp;
mod registry;
pub mod vault;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use quorate_core::definition::{Data, PodEndpoints, Query, QueryFault, ResponseInfo, SourceId};
use quorate_core::rollout::wait::InstanceName;
use quorate_core::task::SeenNames;
use quorate_core::task::explain::Lookup;

pub use self::registry::Registry;

/// How long a source withholds an empty result before querying again: normally, and if it failed within
/// `UNSTABLE_WINDOW`.
const SETTLE_DELAY: Duration = Duration::from_millis(500);
const UNSTABLE_SETTLE_DELAY: Duration = Duration::from_secs(5);
const UNSTABLE_WINDOW: Duration = Duration::from_secs(30);

/// Serves queries, and sends an [`Update`] for each change. A failure is never reported as an empty result.
pub trait Source: Send + Sync {
    /// Watches exactly these queries.
    fn watch(&self, queries: &BTreeSet<Query>, resources: &Arc<dyn Resources>);

    /// Like [`Self::watch`] with `all_queries`, when the only change is that it now includes `added_queries`.
    fn add_watches(
        &self,
        added_queries: &BTreeSet<Query>,
        all_queries: &BTreeSet<Query>,
        resources: &Arc<dyn Resources>,
    ) {
        debug_assert!(added_queries.is_subset(all_queries));
        self.watch(all_queries, resources);
    }

    /// Sets the query's baseline for detecting lost entries: the service, node and key names that its next result is
    /// compared with, instead of any earlier result.
    fn set_baseline(&self, query: &Query, baseline: SeenNames);

    /// Reads these watched queries again, and sends [`Update::Refreshed`] for each after its data. A failure sends nothing.
    fn refresh_queries(self: Arc<Self>, queries: BTreeSet<Query>, requested_at: Duration);

    /// Ends the wait for [lost entries](QueryFault::incomplete_data). Each of these queries then sends its current
    /// result as one that follows a gap, even if it is unchanged or was not waiting.
    fn stop_awaiting(&self, _queries: &BTreeSet<Query>) {}

    /// Searches the services of these queries for an instance, regardless of its health and of their filters. Sends no
    /// update, and never sends `name` to the source.
    fn look_up<'a>(&'a self, queries: &'a [Query], name: &'a InstanceName) -> BoxFuture<'a, BTreeMap<Query, Lookup>>;

    /// The state of the watches.
    fn health(&self) -> Health;

    /// Checks whether this agent could watch these queries. Called every few seconds, so a source caches expensive
    /// checks. `baselines` loads the names from the last runs' inputs.
    fn probe<'a>(
        &'a self,
        queries: &'a BTreeSet<Query>,
        baselines: BoxFuture<'a, BTreeMap<Query, SeenNames>>,
    ) -> BoxFuture<'a, Result<(), QueryFault>>;

    /// Like [`Self::probe`], but also reports which queries fail. Most sources fail as a whole.
    fn probe_each<'a>(
        &'a self,
        queries: &'a BTreeSet<Query>,
        baselines: BoxFuture<'a, BTreeMap<Query, SeenNames>>,
    ) -> BoxFuture<'a, Result<(), ProbeFailure>> {
        Box::pin(async move {
            self.probe(queries, baselines).await.map_err(|fault| ProbeFailure { fault, queries: queries.clone() })
        })
    }
}

/// The queries that this agent could not watch.
#[derive(Debug)]
pub struct ProbeFailure {
    /// The error of the first failing query.
    pub fault: QueryFault,
    /// All failing queries.
    pub queries: BTreeSet<Query>,
}

/// Reports whether tasks may have created resources earlier.
pub trait Resources: std::fmt::Debug + Send + Sync {
    /// Whether a run with an empty first result for this query could remove resources.
    fn could_be_removed<'a>(&'a self, query: &'a Query) -> BoxFuture<'a, bool>;
}

/// An update from a source.
#[derive(Debug)]
pub enum Update {
    /// A complete new result, including its [failing instances](quorate_core::definition::Instance::is_failing).
    Data {
        /// The query that the result is for.
        query: Query,
        /// The result.
        data: Arc<Data>,
        /// How the result came about.
        info: ResponseInfo,
        /// When the result arrived.
        received_at: tokio::time::Instant,
    },
    /// Whether the source is now withholding a loss in this query's result until it has confirmed it.
    Confirming(Query, bool),
    /// The pods behind an inventory's instances.
    Pods(SourceId, PodEndpoints),
    /// The results sent so far are no older than a call to [`Source::refresh_queries`].
    Refreshed {
        /// The refreshed query.
        query: Query,
        /// The time that was passed to the refresh call.
        requested_at: Duration,
    },
    /// The source's [`Health`] may have changed.
    Health,
}

/// The state of the watches of one source.
#[derive(Debug, Clone, Default)]
pub struct Health {
    /// Where the source is, without credentials: an address or a program.
    pub address: String,
    /// The queries that currently fail. Their last results remain valid.
    pub faults: BTreeMap<Query, QueryFault>,
    /// The number of queries that have no result yet.
    pub waiting: usize,
    /// Warnings for the operator, which do not block tasks.
    pub warnings: Vec<String>,
    /// The source's own error output. Separate from the faults, because it may contain secrets.
    pub excerpt: String,
}
