//! Consul as a [`Source`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::future::BoxFuture;
use quorate_base::runtime;
use quorate_base::secret::without_credentials;
use quorate_cluster::collections::Collect as _;
use quorate_core::definition::consul_query::ConsulQuery;
use quorate_core::definition::{Query, QueryFault};
use quorate_core::rollout::wait::InstanceName;
use quorate_core::task::SeenNames;
use quorate_core::task::explain::Lookup;
use tokio::sync::{Mutex, mpsc};

use super::lookup::Lookups;
use super::probe::Probe;
use super::watch_faults::WatchFaults;
use super::{Client, ConsulError, Event, Settings, Watcher};
use crate::{Health, ProbeFailure, Resources, Source, Update};

/// An agent's Consul source.
#[derive(Debug)]
pub struct Consul {
    watcher: Watcher,
    address: String,
    probe: Mutex<(Probe, WatchFaults)>,
    lookups: Lookups,
}

impl Consul {
    /// Starts a watcher, and forwards its results to `updates`. See [`Watcher::new`].
    pub async fn new(
        settings: &Settings,
        seed: u64,
        updates: mpsc::UnboundedSender<Update>,
    ) -> Result<Self, ConsulError> {
        let (watcher, receiver) = Watcher::new(settings, seed).await?;
        runtime::spawn(forward_updates(receiver, updates));
        Ok(Self {
            watcher,
            address: without_credentials(&settings.address),
            probe: Mutex::default(),
            lookups: Lookups::default(),
        })
    }

    /// Returns the client, for one-off requests.
    pub fn client(&self) -> &Client {
        self.watcher.client()
    }
}

impl Source for Consul {
    fn watch(&self, queries: &BTreeSet<Query>, resources: &Arc<dyn Resources>) {
        self.watcher.set_resources(Arc::clone(resources));
        self.watcher.set_queries(queries.iter().filter_map(as_consul_query).collect_set());
    }

    fn add_watches(&self, added: &BTreeSet<Query>, _: &BTreeSet<Query>, resources: &Arc<dyn Resources>) {
        self.watcher.set_resources(Arc::clone(resources));
        self.watcher.add_queries(added.iter().filter_map(as_consul_query).collect_set());
    }

    fn set_baseline(&self, query: &Query, baseline: SeenNames) {
        self.watcher.set_baselines(as_consul_query(query).map(|query| (query, baseline)).into_iter().collect_map());
    }

    fn refresh_queries(self: Arc<Self>, queries: BTreeSet<Query>, requested_at: std::time::Duration) {
        self.watcher.refresh(queries.iter().filter_map(as_consul_query).collect_set(), requested_at);
    }

    fn stop_awaiting(&self, queries: &BTreeSet<Query>) {
        self.watcher.stop_awaiting(queries.iter().filter_map(as_consul_query).collect_set());
    }

    fn look_up<'a>(&'a self, queries: &'a [Query], name: &'a InstanceName) -> BoxFuture<'a, BTreeMap<Query, Lookup>> {
        Box::pin(self.lookups.run(self.client(), queries.iter().filter_map(as_consul_query).collect(), name))
    }

    fn health(&self) -> Health {
        let super::Health { faults, waiting, skipped: skipped_services } = self.watcher.health();
        let fault = |(query, error): (_, ConsulError)| (Query::Consul(query), error.to_fault());
        let warning = |name| {
            format!(
                "skipping service {name:?}, because Consul rejects its name in requests; register it under \
                 another name"
            )
        };
        Health {
            excerpt: String::new(),
            address: self.address.clone(),
            faults: faults.into_iter().map(fault).collect_map(),
            waiting,
            warnings: skipped_services.into_iter().map(warning).collect(),
        }
    }

    fn probe<'a>(
        &'a self,
        queries: &'a BTreeSet<Query>,
        last_inputs: BoxFuture<'a, BTreeMap<Query, SeenNames>>,
    ) -> BoxFuture<'a, Result<(), QueryFault>> {
        Box::pin(async move { self.probe_each(queries, last_inputs).await.map_err(|failure| failure.fault) })
    }

    fn probe_each<'a>(
        &'a self,
        queries: &'a BTreeSet<Query>,
        last_inputs: BoxFuture<'a, BTreeMap<Query, SeenNames>>,
    ) -> BoxFuture<'a, Result<(), ProbeFailure>> {
        Box::pin(async move {
            let queries = queries.iter().filter_map(as_consul_query).collect_set();
            let (probe, watch_faults) = &mut *self.probe.lock().await;
            let mut failures = probe.check(self.client(), queries.clone(), last_inputs).await;
            watch_faults.add_to(&mut failures, self.watcher.health().faults, &queries, self.client()).await;
            let Some(fault) = failures.values().next().map(ConsulError::to_fault) else { return Ok(()) };
            Err(ProbeFailure { fault, queries: failures.into_keys().map(Query::Consul).collect_set() })
        })
    }
}

/// Forwards the watcher's updates. An outage fails all queries at once, and each [`Update::Health`] makes the agent read
/// all errors, so consecutive errors become one update.
async fn forward_updates(mut receiver: mpsc::UnboundedReceiver<Event>, updates: mpsc::UnboundedSender<Update>) {
    let mut batch = Vec::new();
    while receiver.recv_many(&mut batch, usize::MAX).await > 0 {
        let mut converted: Vec<_> = batch.drain(..).map(to_update).collect();
        converted.dedup_by(|next, previous| matches!((next, previous), (Update::Health, Update::Health)));
        for update in converted {
            drop(updates.send(update));
        }
    }
}

fn to_update(event: Event) -> Update {
    match event {
        Event::Confirming(query, is_confirming) => Update::Confirming(Query::Consul(query), is_confirming),
        Event::Update(super::Update { query, data, info, received_at, refresh }) => match (data, refresh) {
            (Ok(_), Some(requested_at)) => Update::Refreshed { query: Query::Consul(query), requested_at },
            (Ok(data), None) => Update::Data { query: Query::Consul(query), data, info, received_at },
            (Err(_), _) => Update::Health,
        },
    }
}

fn as_consul_query(query: &Query) -> Option<ConsulQuery> {
    if let Query::Consul(query) = query { Some(query.clone()) } else { None }
}

#[cfg(test)]
mod tests {
    use quorate_core::definition::consul_query::KvQuery;
    use quorate_core::definition::{Data, ResponseInfo};

    use super::*;

    #[tokio::test]
    async fn consecutive_errors_are_reported_once() {
        let (sender, receiver) = mpsc::unbounded_channel();
        for is_ok in [false, false, false, true, true, false, false] {
            let data = is_ok.then(|| Arc::new(Data::Kv(BTreeMap::new()))).ok_or(ConsulError::Leaderless);
            let (query, received_at) = (ConsulQuery::Kv(KvQuery::default()), tokio::time::Instant::now());
            let update =
                crate::consul::Update { query, data, info: ResponseInfo::default(), received_at, refresh: None };
            sender.send(Event::Update(update)).unwrap();
        }
        drop(sender);
        let (updates, mut forwarded) = mpsc::unbounded_channel();
        forward_updates(receiver, updates).await;
        let are_errors = std::iter::from_fn(|| forwarded.try_recv().ok()).map(|it| matches!(it, Update::Health));
        assert_eq!(are_errors.collect::<Vec<_>>(), [true, false, false, true]);
    }
}
