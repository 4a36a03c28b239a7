//! An inventory: a named list of instances that the leader polls.
//!
//! A [`Lister`] fetches the list. `polls` decides when to poll and which answers count, whatever the lister is.

pub mod output;
mod polls;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use chrono::{DateTime, Utc};
use futures_util::future::BoxFuture;
use tokio::sync::{Notify, mpsc};
use tokio::time::Instant;

use self::polls::Polls;
use super::{Health, Resources, Source, Update};
use crate::clock;
use crate::task::spec::{RunOptions, TaskSpec, Work};
use crate::task::{Fault, Instance, InventoryQuery, Query, Seen};

/// `inventory "NAME" { .. }`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    /// The label of the block.
    pub name: String,
    /// The time from the end of one poll to the next.
    pub every: Duration,
    /// The longest time for a poll.
    pub timeout: Duration,
    /// The program and its arguments.
    pub command: Vec<String>,
    /// The environment, user and limits of the program.
    pub run: RunOptions,
}

impl Settings {
    /// The task whose command would start as this program does.
    pub fn as_task(&self) -> TaskSpec {
        let work = Work::Command { argv: self.command.clone() };
        TaskSpec { run: self.run.clone(), ..TaskSpec::new(&self.name, work) }
    }
}

/// Fetches all instances of an inventory.
pub trait Lister: Send + Sync {
    /// Where it gets them, for people.
    fn address(&self) -> String;

    /// The whole list, in the form that [`output::parse`] gives it. Calls never overlap.
    fn list(&self) -> BoxFuture<'_, Result<Vec<Instance>, Fault>>;
}

/// What the polls of an inventory have found.
#[derive(Debug, Clone)]
pub struct Listing {
    /// The last valid answer.
    pub instances: Arc<Vec<Instance>>,
    /// Its time; `None`: this agent has had no answer.
    pub answered: Option<DateTime<Utc>>,
    /// Why the last poll has failed.
    pub fault: Option<Fault>,
}

/// One inventory of this agent.
pub struct Inventory {
    name: String,
    state: Mutex<State>,
    /// Held during a poll.
    polling: tokio::sync::Mutex<()>,
    /// The next poll may be due at another time.
    changed: Notify,
    updates: mpsc::UnboundedSender<Update>,
    began: Instant,
}

struct State {
    polls: Polls,
    lister: Arc<dyn Lister>,
    answered: Option<DateTime<Utc>>,
}

impl std::fmt::Debug for Inventory {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Inventory").field("name", &self.name).finish_non_exhaustive()
    }
}

impl Inventory {
    pub(super) fn new(settings: &Settings, lister: Arc<dyn Lister>, updates: mpsc::UnboundedSender<Update>) -> Self {
        Self {
            name: settings.name.clone(),
            state: Mutex::new(State { polls: Polls::new(settings.every), lister, answered: None }),
            polling: tokio::sync::Mutex::default(),
            changed: Notify::new(),
            updates,
            began: Instant::now(),
        }
    }

    /// Its block has changed. The tasks keep their data until the new lister answers.
    pub(super) fn configure(&self, settings: &Settings, lister: Arc<dyn Lister>) {
        let mut state = self.state();
        state.polls.configure(settings.every, self.now());
        state.lister = lister;
        self.changed.notify_one();
    }

    /// Polls whenever that is due, for ever.
    pub(super) async fn run(self: Arc<Self>) {
        loop {
            let wait = self.state().polls.poll_timeout().map_or(Duration::MAX, |due| due.saturating_sub(self.now()));
            if tokio::time::timeout(wait, self.changed.notified()).await.is_err() {
                self.poll_if(|polls, now| polls.poll_timeout().is_some_and(|due| due <= now)).await;
            }
        }
    }

    /// Waits for a poll that starts after this call. Callers at the same time share one. It goes on if they leave.
    pub async fn refresh(self: Arc<Self>) -> Listing {
        let (this, asked) = (Arc::clone(&self), self.now());
        drop(tokio::spawn(async move { this.poll_if(|polls, _| !polls.has_polled_since(asked)).await }).await);
        self.listing()
    }

    /// The last answer. An inventory that no task uses is polled for this, at most once in its interval.
    pub async fn show(self: Arc<Self>) -> Listing {
        let is_outdated = self.state().polls.is_outdated(self.now());
        if is_outdated { self.refresh().await } else { self.listing() }
    }

    fn listing(&self) -> Listing {
        let state = self.state();
        Listing { instances: state.polls.instances(), answered: state.answered, fault: state.polls.fault().cloned() }
    }

    async fn poll_if(&self, is_needed: impl Fn(&Polls, Duration) -> bool) {
        let _polling = self.polling.lock().await;
        let started = self.now();
        if !is_needed(&self.state().polls, started) {
            return;
        }
        let lister = Arc::clone(&self.state().lister);
        let result = lister.list().await;
        let (mut state, answered) = (self.state(), Instant::now());
        state.answered = result.is_ok().then(clock::utc).or(state.answered);
        let changed = state.polls.handle_result(result, started, self.now()).into_iter();
        let updates = changed.map(|(query, data)| Update::Data { query: Query::Inventory(query), data, answered });
        // This fails only when the agent ends.
        updates.chain([Update::Health]).for_each(|update| drop(self.updates.send(update)));
        self.changed.notify_one();
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn now(&self) -> Duration {
        self.began.elapsed()
    }
}

impl Source for Inventory {
    fn watch(&self, queries: &BTreeSet<Query>, _: &Arc<dyn Resources>) {
        self.state().polls.set_queries(&queries.iter().filter_map(own).collect(), self.now());
        self.changed.notify_one();
    }

    fn expect(&self, query: &Query, seen: Seen) {
        if let Some(query) = own(query) {
            self.state().polls.expect(query, seen.services);
        }
    }

    fn health(&self) -> Health {
        let state = self.state();
        let faults = state.polls.faults().map(|(query, fault)| (Query::Inventory(query.clone()), fault.clone()));
        Health {
            address: state.lister.address(),
            faults: faults.collect(),
            waiting: state.polls.waiting(),
            warnings: Vec::new(),
        }
    }

    fn probe<'a>(
        &'a self,
        _: &'a BTreeSet<Query>,
        _: BoxFuture<'a, BTreeMap<Query, Seen>>,
    ) -> BoxFuture<'a, Result<(), Fault>> {
        Box::pin(async {
            self.poll_if(Polls::is_probe_due).await;
            let state = self.state();
            let fault = state.polls.inability(self.now());
            fault.map_or(Ok(()), |fault| Err(Fault::new(format_args!("inventory {:?}: {fault}", self.name))))
        })
    }
}

fn own(query: &Query) -> Option<InventoryQuery> {
    if let Query::Inventory(query) = query { Some(query.clone()) } else { None }
}
