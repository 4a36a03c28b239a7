//! Lists and watches the services of one Nomad namespace (`provider = "nomad"`).
//!
//! The servers store the registrations, and one blocking query reports every change to them. Only an allocation's
//! client has its check results, and it does not report changes, so each poll queries them. `health` interprets the
//! results.

mod api;
mod budget;
mod health;
mod shared_checks;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use parking_lot::Mutex;
use quorate_base::runtime;
use quorate_base::secret::without_credentials;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::DropGuard;

use self::api::{Api, Catalog, Check, ChecksResponse, REQUESTS_MAX};
use self::health::{AllocationsByNode, Health};
use super::lister::{Failure, Host, InstanceList, LastKnownHealth, Lister, PollResult, with_timeout};
use super::settings;

/// Minimum interval between a watch's reads. Changes within the interval are batched.
const WATCH_INTERVAL_MIN: Duration = Duration::from_millis(200);
/// How often a watch queries the checks of new allocations.
const STARTUP_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The time that a client gets to set up the checks of an allocation that it has just started or updated.
const CHECKS_DELAY: Duration = Duration::from_millis(200);

/// The lister for one Nomad namespace.
pub(super) struct Nomad {
    settings: settings::Nomad,
    host: Arc<dyn Host>,
    reader: Arc<Reader>,
}

/// State shared by all of the inventory's polls and watches.
struct Reader {
    timeout: Duration,
    started_at: Instant,
    health: Mutex<Health>,
    /// The pending blocking query. The next watch reuses it, because Nomad counts an abandoned query against its
    /// connection limit until the wait time expires.
    blocking_query: tokio::sync::Mutex<Option<JoinHandle<Result<u64, Failure>>>>,
}

impl Nomad {
    pub(super) fn new(settings: settings::Nomad, timeout: Duration, host: Arc<dyn Host>) -> Self {
        let reader =
            Reader { timeout, started_at: Instant::now(), health: Mutex::default(), blocking_query: None.into() };
        Self { settings, host, reader: Arc::new(reader) }
    }

    async fn poll(&self, last_watch: Option<DropGuard>) -> Result<PollResult, Failure> {
        let reader = &self.reader;
        let api = Arc::new(Api::new(&self.settings, self.host.environment().await?).await?);
        with_timeout(reader.timeout, api.name(), api.require_namespace()).await?;
        // This can be slow, so the watch continues meanwhile. Allocations that are not reached come first in the next
        // poll.
        let allocations = reader.health.lock().pollable_allocations(reader.now());
        timeout(reader.timeout, reader.query_clients(&api, allocations)).await.unwrap_or(Ok(()))?;
        drop(last_watch);
        let catalog = with_timeout(reader.timeout, api.name(), reader.read(&api)).await?;
        let list = reader.instance_list(&api, &catalog)?;
        let watch = stream::try_unfold((Arc::clone(reader), api, catalog), |(reader, api, catalog)| async move {
            let catalog = reader.next_change(&api, catalog).await?;
            Ok(Some((reader.instance_list(&api, &catalog)?, (reader, api, catalog))))
        });
        Ok(PollResult { list, watch: Some(watch.boxed()) })
    }
}

impl Lister for Nomad {
    fn address(&self) -> String {
        self.settings.address.as_ref().map_or_else(|| "nomad".to_owned(), |it| without_credentials(it.expose()))
    }

    fn list(&self, last_watch: Option<DropGuard>) -> BoxFuture<'_, Result<PollResult, Failure>> {
        Box::pin(async {
            let result = self.poll(last_watch).await;
            if result.is_err() {
                // The blocking query's connection may have died silently.
                *self.reader.blocking_query.lock().await = None;
            }
            result
        })
    }

    fn last_known_health(&self) -> LastKnownHealth {
        self.reader.health.lock().last_known.clone()
    }

    fn inherit_health(&self, health: LastKnownHealth) {
        self.reader.health.lock().last_known = health;
    }
}

impl Reader {
    /// Reads the registrations, and the checks of the allocations that are new.
    async fn read(&self, api: &Api) -> Result<Catalog, Failure> {
        let catalog = api.catalog().await?;
        let started_at = self.now();
        self.health.lock().handle_catalog(&catalog, started_at);
        let unqueried = self.health.lock().unqueried_allocations(started_at);
        self.query_clients(api, unqueried).await?;
        let unsettled_allocations = self.health.lock().unsettled_allocations(started_at);
        if !unsettled_allocations.is_empty() {
            sleep(CHECKS_DELAY).await;
            self.query_clients(api, unsettled_allocations).await?;
        }
        Ok(catalog)
    }

    /// Waits until the registrations or the known checks have changed.
    async fn next_change(&self, api: &Arc<Api>, catalog: Catalog) -> Result<Catalog, Failure> {
        tokio::select! {
            result = self.wait_for_index(api, catalog.index) => result?,
            result = self.wait_for_checks(api) => return result.map(|()| catalog),
        }
        with_timeout(self.timeout, api.name(), self.read(api)).await
    }

    async fn wait_for_index(&self, api: &Arc<Api>, known_index: u64) -> Result<(), Failure> {
        let mut pending_query = self.blocking_query.lock().await;
        loop {
            let query = pending_query.get_or_insert_with(|| {
                let api = Arc::clone(api);
                runtime::spawn(async move {
                    sleep(WATCH_INTERVAL_MIN).await;
                    api.next_index(known_index).await
                })
            });
            let index = query.await;
            *pending_query = None;
            if index.map_err(Failure::new)?? != known_index {
                return Ok(());
            }
        }
    }

    /// Queries the checks of new allocations, until these requests or a poll detect a change.
    async fn wait_for_checks(&self, api: &Api) -> Result<(), Failure> {
        let initial_count = self.health.lock().change_count();
        while self.health.lock().change_count() == initial_count {
            sleep(STARTUP_POLL_INTERVAL).await;
            let starting_allocations = self.health.lock().starting_allocations(self.now());
            self.query_clients(api, starting_allocations).await?;
        }
        Ok(())
    }

    /// Queries clients concurrently, one allocation at a time per client, so that an unresponsive client does not delay
    /// the others.
    async fn query_clients(&self, api: &Api, nodes: AllocationsByNode) -> Result<(), Failure> {
        let query = |allocations| self.query_client(api, allocations);
        stream::iter(nodes).map(query).buffer_unordered(REQUESTS_MAX).try_collect().await
    }

    async fn query_client(&self, api: &Api, allocations: Vec<String>) -> Result<(), Failure> {
        for allocation in allocations {
            let Some(node) = self.health.lock().node_of(&allocation) else { continue };
            let checks = match api.checks(&node, &allocation, self.timeout / 2).await? {
                ChecksResponse::Checks(checks) => Some(self.with_other_owners(api, &allocation, checks).await?),
                ChecksResponse::Unavailable => None,
                ChecksResponse::TimedOut => {
                    self.health.lock().handle_timeout(&allocation, self.now());
                    break;
                }
            };
            self.health.lock().handle_checks(&allocation, checks, self.now());
        }
        Ok(())
    }

    /// Adds the services that share these checks, if that could affect their health.
    async fn with_other_owners(
        &self,
        api: &Api,
        allocation: &str,
        mut checks: Vec<Check>,
    ) -> Result<Vec<Check>, Failure> {
        let needs_job = self.health.lock().needs_job(allocation, &checks);
        let spec = if needs_job {
            with_timeout(self.timeout, api.name(), api.allocation_spec(allocation)).await?
        } else {
            None
        };
        self.health.lock().set_job_unreadable(allocation, needs_job && spec.is_none());
        if let Some(spec) = spec {
            for check in &mut checks {
                check.other_owners = spec.other_owners(check);
            }
        }
        Ok(checks)
    }

    fn instance_list(&self, api: &Api, catalog: &Catalog) -> Result<InstanceList, Failure> {
        self.health.lock().instance_list(catalog, &api.namespace)
    }

    fn now(&self) -> Duration {
        self.started_at.elapsed()
    }
}
