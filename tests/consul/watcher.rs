//! Watches, and the updates that they have sent.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate::definition::consul_query::ConsulQuery;
use quorate::definition::{Data, Instance, ResponseInfo};
use quorate::source::consul::{ConsulError, Event, Settings, Update, Watcher};
use quorate::task::SeenNames;
use tokio::sync::mpsc::UnboundedReceiver;

/// Long, because the machine may be busy. Updates normally arrive within milliseconds.
const TOLD_MAX: Duration = Duration::from_mins(1);

pub(crate) struct TestWatcher {
    pub(crate) inner: Watcher,
    updates: UnboundedReceiver<Event>,
    pub(crate) last: BTreeMap<ConsulQuery, Arc<Data>>,
    /// What came with the last response to each query.
    pub(crate) infos: BTreeMap<ConsulQuery, ResponseInfo>,
    /// All responses, in order.
    pub(crate) told: Vec<(ConsulQuery, Arc<Data>)>,
    pub(crate) failures: Vec<(ConsulQuery, ConsulError)>,
}

impl TestWatcher {
    pub(crate) async fn start(settings: &Settings, queries: &[ConsulQuery]) -> Self {
        let (inner, updates) = Watcher::new(settings, 1).await.unwrap();
        inner.set_queries(queries.iter().cloned().collect());
        Self { inner, updates, last: BTreeMap::new(), infos: BTreeMap::new(), told: Vec::new(), failures: Vec::new() }
    }

    /// Starts watching as a new leader, where the last run saw these names.
    pub(crate) async fn expecting(settings: &Settings, query: &ConsulQuery, seen: SeenNames) -> Self {
        let watcher = Self::start(settings, &[]).await;
        watcher.inner.set_baselines([(query.clone(), seen)].into());
        watcher.inner.set_queries([query.clone()].into());
        watcher
    }

    /// Receives updates until the condition holds.
    pub(crate) async fn until(&mut self, what: &str, condition: impl Fn(&Self) -> bool) {
        let end = tokio::time::Instant::now() + TOLD_MAX;
        while !condition(self) {
            let update = tokio::time::timeout_at(end, self.updates.recv()).await;
            let Ok(Some(event)) = update else {
                panic!("not told in time: {what}; last: {:?}; failures: {:?}", self.last, self.failures)
            };
            let Event::Update(Update { query, data, info, .. }) = event else { continue };
            match data {
                Ok(data) => {
                    self.told.push((query.clone(), Arc::clone(&data)));
                    self.infos.insert(query.clone(), info);
                    self.last.insert(query, data);
                }
                Err(error) => self.failures.push((query, error)),
            }
        }
    }

    /// Waits until the health report lists the fault.
    pub(crate) async fn until_known_as_fault(&self, query: &ConsulQuery) {
        let is_known = async {
            while !self.inner.health().faults.contains_key(query) {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(TOLD_MAX, is_known).await.expect("the health names the fault");
    }

    /// Receives updates until the health report lists no fault.
    pub(crate) async fn until_healthy(&mut self) {
        let is_healthy = async {
            while !self.inner.health().faults.is_empty() {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(TOLD_MAX, is_healthy).await.expect("the faults end");
        self.until("the updates so far", |it| it.updates.is_empty()).await;
    }

    /// Waits until the query returns these instances, as `node/id`. Failing ones are in parentheses.
    pub(crate) async fn until_instances(&mut self, query: &ConsulQuery, expected: &[&str]) {
        let show = |Instance { node, id, is_failing, .. }: &Instance| {
            if *is_failing { format!("({node}/{id})") } else { format!("{node}/{id}") }
        };
        self.until(&format!("{query:?} is {expected:?}"), |it| {
            it.instances(query).is_some_and(|found| found.iter().map(show).collect::<Vec<_>>() == expected)
        })
        .await;
    }

    /// Waits until the query returns these pairs.
    pub(crate) async fn until_pairs(&mut self, query: &ConsulQuery, expected: &[(&str, &str)]) {
        let expected = expected.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        let expected = Data::Kv(expected);
        self.until(&format!("{query:?} is {expected:?}"), |it| it.last.get(query).is_some_and(|it| **it == expected))
            .await;
    }

    pub(crate) fn instances(&self, query: &ConsulQuery) -> Option<&[Instance]> {
        match &**self.last.get(query)? {
            Data::Services(all) => Some(all),
            _ => None,
        }
    }
}
