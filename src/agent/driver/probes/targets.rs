//! Opens and closes a TCP connection to the device of each target that has a `check`.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join_all, select_ok};
use quorate_base::runtime;
use quorate_cluster::collections::Collect as _;
use quorate_core::health::{CheckOutcome, CheckedTarget, Dependency, TargetChecks};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};

use super::observations::SharedObservations;
use super::requirements::Requirements;
use super::{PROBE_INTERVAL, Probe};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// A lookup takes much longer if the first name server is silent. After this time, a round uses the previous result.
const LOOKUP_WAIT: Duration = Duration::from_secs(1);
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
    /// A name lookup that outlasted an earlier round.
    lookup: Option<JoinHandle<Addresses>>,
    /// The result of the last lookup that finished.
    addresses: Option<Addresses>,
}

/// The IP addresses of a device, or why there are none.
type Addresses = Result<Vec<SocketAddr>, String>;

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
                self.checks.record(target, result.err().as_deref(), &peers);
            }
        }
        self.observations.findings.send_if_modified(|findings| findings.observe_targets(self.checks.observations()));
        self.checks.outcome(requirements.tasks.iter().map(|task| (&task.spec.name, &task.target_checks)))
    }
}

impl Device {
    /// Connects to the device, unless it was just checked or its first lookup is still in progress.
    async fn check(&mut self, address: &str) -> Option<Result<(), String>> {
        if self.checked_at.is_some_and(|at| at.elapsed() < SPACING) {
            return None;
        }
        self.checked_at = Some(Instant::now());
        let lookup = self.lookup.get_or_insert_with(|| runtime::spawn(resolve(address.to_owned())));
        if let Ok(result) = timeout(LOOKUP_WAIT, lookup).await {
            (self.lookup, self.addresses) = (None, result.ok());
        }
        Some(match self.addresses.as_ref()? {
            Ok(addresses) => connect(addresses).await.map_err(|error| error.to_string()),
            Err(error) => Err(error.clone()),
        })
    }
}

/// Connects to any of these addresses, and closes the connection.
async fn connect(addresses: &[SocketAddr]) -> io::Result<()> {
    if addresses.is_empty() {
        return Err(io::Error::other("the name has no address"));
    }
    let attempts = select_ok(addresses.iter().map(|address| Box::pin(TcpStream::connect(address))));
    timeout(CONNECT_TIMEOUT, attempts).await.map_err(|_| io::ErrorKind::TimedOut)?.map(drop)
}

/// Returns the IP addresses of `host:port`.
async fn resolve(address: String) -> Addresses {
    if let Ok(address) = address.parse() {
        return Ok(vec![address]);
    }
    let _permit = LOOKUPS.acquire().await;
    tokio::net::lookup_host(address).await.map(Iterator::collect).map_err(|error| error.to_string())
}
