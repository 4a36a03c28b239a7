//! Opens and closes a TCP connection to the device of each target that has a `check`.

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join_all, select_ok};
use quorate_base::runtime;
use quorate_cluster::collections::Collect as _;
use quorate_core::health::{CheckOutcome, CheckedTarget, Dependency, TargetChecks};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};

use super::observations::SharedObservations;
use super::requirements::Requirements;
use super::{PROBE_INTERVAL, Probe};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// A task change starts a round early. It skips the devices that were checked within this time, because
/// [`TargetChecks`] counts on the time between failures.
const SPACING: Duration = PROBE_INTERVAL.saturating_sub(Duration::from_millis(500));
/// Limits concurrent name lookups, so that a DNS outage leaves blocking threads for runs and the other checks.
static LOOKUPS: Semaphore = Semaphore::const_new(4);

/// Checks all devices concurrently.
pub(super) struct TargetProbe {
    observations: SharedObservations,
    checks: TargetChecks,
    devices: BTreeMap<CheckedTarget, Device>,
}

#[derive(Default)]
struct Device {
    checked_at: Option<Instant>,
}

impl TargetProbe {
    pub(super) fn new(observations: SharedObservations) -> Self {
        Self { observations, checks: TargetChecks::default(), devices: BTreeMap::new() }
    }
}

impl Probe for TargetProbe {
    fn dependency(&self) -> Dependency {
        Dependency::Target
    }

    async fn check(&mut self, requirements: &Arc<Requirements>) -> CheckOutcome {
        let targets = requirements.tasks.iter().flat_map(|task| &task.target_checks).collect_set();
        self.checks.require(&targets);
        self.devices =
            targets.into_iter().map(|it| (it.clone(), self.devices.remove(it).unwrap_or_default())).collect_map();
        let results = join_all(self.devices.iter_mut().map(|((_, address), device)| device.check(address))).await;
        let peers = self.observations.of_peers();
        for (target, result) in self.devices.keys().zip(results) {
            if let Some(result) = result {
                self.checks.record(target, result.err().map(|error| error.to_string()).as_deref(), &peers);
            }
        }
        self.observations.findings.send_if_modified(|findings| findings.observe_targets(self.checks.observations()));
        self.checks.outcome(requirements.tasks.iter().map(|task| (&task.spec.name, &task.target_checks)))
    }
}

impl Device {
    /// Connects to the device, unless it was just checked.
    async fn check(&mut self, address: &str) -> Option<io::Result<()>> {
        if self.checked_at.is_some_and(|at| at.elapsed() < SPACING) {
            return None;
        }
        self.checked_at = Some(Instant::now());
        Some(timeout(CONNECT_TIMEOUT, connect(address)).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())))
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
