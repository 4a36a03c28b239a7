//! Opens and closes a TCP connection to the device of each target that has a `check`.

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join_all, select_ok};
use quorate_base::runtime;
use quorate_cluster::collections::Collect as _;
use quorate_core::health::TargetChecks;
use quorate_report::health::Dependency;
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};
use tracing::{info, warn};

use super::observations::SharedObservations;
use super::requirements::Requirements;
use super::{PROBE_INTERVAL, Probe, ProbeResult};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// A task change starts a round early. It skips the devices that were checked within this time, because
/// [`TargetChecks`] counts on the time between failures.
const SPACING: Duration = PROBE_INTERVAL.saturating_sub(Duration::from_millis(500));
/// Limits concurrent name lookups, so that a DNS outage leaves blocking threads for runs and the other checks.
static LOOKUPS: Semaphore = Semaphore::const_new(4);

/// Checks all devices concurrently.
pub(super) struct TargetProbe {
    observations: SharedObservations,
    /// The devices, by target name and address.
    devices: BTreeMap<(String, String), Device>,
}

#[derive(Default)]
struct Device {
    checks: TargetChecks,
    checked_at: Option<Instant>,
    last_error: String,
}

impl TargetProbe {
    pub(super) fn new(observations: SharedObservations) -> Self {
        Self { observations, devices: BTreeMap::new() }
    }

    fn publish(&self) {
        let names = |is_reachable| {
            let devices = self.devices.iter().filter(|(_, device)| device.checks.is_reachable() == Some(is_reachable));
            devices.map(|((name, _), _)| name.clone()).collect_set()
        };
        self.observations.update(self.dependency(), |own| {
            (own.reached_targets, own.unreachable_targets) = (names(true), names(false));
        });
    }
}

impl Probe for TargetProbe {
    fn dependency(&self) -> Dependency {
        Dependency::Target
    }

    async fn check(&mut self, requirements: &Arc<Requirements>) -> ProbeResult {
        let targets = requirements.tasks.iter().flat_map(|task| &task.target_checks).collect_set();
        self.devices =
            targets.into_iter().map(|it| (it.clone(), self.devices.remove(it).unwrap_or_default())).collect_map();
        let Self { observations, devices } = self;
        join_all(devices.iter_mut().map(|((name, address), device)| device.check(name, address, observations))).await;
        self.publish();
        let Some(device) = self.devices.values().find(|device| device.checks.is_shortfall()) else {
            let is_inconclusive = self.devices.values().any(|device| !device.checks.is_conclusive());
            return ProbeResult { is_inconclusive, ..ProbeResult::default() };
        };
        let is_shortfall = |target: &(String, String)| self.devices[target].checks.is_shortfall();
        let tasks = requirements.task_names_where(|task| task.target_checks.iter().any(is_shortfall));
        ProbeResult::blocking_runs(format!("{}, although another agent can", device.last_error), tasks)
    }
}

impl Device {
    async fn check(&mut self, name: &str, address: &str, observations: &SharedObservations) {
        if self.checked_at.is_some_and(|at| at.elapsed() < SPACING) {
            return;
        }
        self.checked_at = Some(Instant::now());
        let was_unreachable = self.checks.is_reachable() == Some(false);
        match timeout(CONNECT_TIMEOUT, connect(address)).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())) {
            Ok(()) => self.checks.record_success(),
            Err(error) => {
                self.checks.record_failure(observations.of_peers().reached_targets.contains(name));
                self.last_error = format!("cannot connect to target {name:?} at {address}: {error}");
            }
        }
        match (was_unreachable, self.checks.is_reachable()) {
            (false, Some(false)) => warn!("{}", self.last_error),
            (true, Some(true)) => info!("connected to target {name:?} at {address} again"),
            _ => {}
        }
    }
}

/// Connects to any IP address of `host:port`, and closes the connection.
async fn connect(address: &str) -> io::Result<()> {
    let addrs = resolve(address).await?;
    if addrs.is_empty() {
        return Err(io::Error::other("the name has no address"));
    }
    select_ok(addrs.into_iter().map(|addr| Box::pin(TcpStream::connect(addr)))).await.map(drop)
}

async fn resolve(address: &str) -> io::Result<Vec<SocketAddr>> {
    if let Ok(addr) = address.parse() {
        return Ok(vec![addr]);
    }
    let (permit, address) = (LOOKUPS.acquire().await, address.to_owned());
    let lookup = move || {
        let _permit = permit;
        address.to_socket_addrs().map(Iterator::collect)
    };
    runtime::spawn_blocking(lookup).await?
}
