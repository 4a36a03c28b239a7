//! Opens and closes a TCP connection to each address in the `check` of a target.

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{join_all, select_ok};
use quorate_base::{clock, runtime};
use quorate_cluster::collections::Collect as _;
use quorate_core::health::{CheckOutcome, Dependency, TargetChecks};
use quorate_run::runner::Runner;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, oneshot};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::Probe;
use super::observations::SharedObservations;
use super::requirements::Requirements;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// How long, and for how many bytes, a connection stays open if the server neither greets it nor closes it.
const GREETING_TIMEOUT: Duration = Duration::from_secs(4);
const GREETING_BYTES: u64 = 4_096;
/// A lookup takes much longer if the first name server is silent. After this time, a round uses the previous result.
const LOOKUP_WAIT: Duration = Duration::from_secs(1);
/// Limits how many name lookups start together. A lookup counts only for [`LOOKUP_TURN`], so a name that hangs does not
/// keep the others waiting.
static LOOKUPS: Semaphore = Semaphore::const_new(4);
const LOOKUP_TURN: Duration = Duration::from_millis(50);

/// Checks all devices concurrently.
pub(super) struct TargetProbe {
    runner: Arc<Runner>,
    observations: SharedObservations,
    checks: TargetChecks,
    by_address: BTreeMap<String, Device>,
}

#[derive(Default)]
struct Device {
    /// A name lookup that outlasted an earlier round.
    lookup: Option<JoinHandle<Option<Addresses>>>,
    /// The result of the last lookup that finished.
    addresses: Option<Addresses>,
    /// Finds out whether the last connection reached an SSH server.
    greeting: Option<JoinHandle<bool>>,
}

/// The IP addresses of a device, or why there are none.
type Addresses = Result<Vec<SocketAddr>, String>;

impl TargetProbe {
    pub(super) fn new(runner: Arc<Runner>, observations: SharedObservations) -> Self {
        Self { runner, observations, checks: TargetChecks::default(), by_address: BTreeMap::new() }
    }
}

impl Probe for TargetProbe {
    fn dependency(&self) -> Dependency {
        Dependency::Target
    }

    async fn check(&mut self, requirements: &Arc<Requirements>) -> CheckOutcome {
        let targets = requirements.tasks.iter().flat_map(|task| &task.target_checks).collect_set();
        self.checks.require(&targets);
        let addresses = targets.into_iter().map(|(_, address)| address).collect_set();
        self.by_address =
            addresses.into_iter().map(|it| (it.clone(), self.by_address.remove(it).unwrap_or_default())).collect_map();
        for (address, device) in &mut self.by_address {
            if let Some(Ok(true)) = device.greeting.take_if(|it| it.is_finished()).and_then(JoinHandle::now_or_never) {
                self.checks.record_ssh_greeting(address);
            }
        }
        let reports = self.observations.unreachable_reports();
        let failed_runs = self.runner.processes.failed_runs().take_new(&self.checks.outages());
        let due = self.checks.begin_round(&failed_runs, &reports, clock::now().mono);
        let due_devices = self.by_address.iter_mut().filter(|(address, _)| due.contains(*address));
        let results = join_all(due_devices.map(|(address, device)| device.check(address))).await;
        let peers = self.observations.of_peers();
        for (address, result) in due.iter().zip(results) {
            if let Some(result) = result {
                self.checks.record(address, result.err().as_deref(), &peers);
            }
        }
        self.observations.findings.send_if_modified(|findings| {
            findings.observe_targets(self.checks.observations())
                | findings.observe_device_outages(self.checks.outages())
        });
        self.checks.outcome(requirements.tasks.iter().map(|task| (&task.spec.name, &task.target_checks)))
    }
}

impl Device {
    /// Connects to the device, unless its first lookup is still in progress.
    async fn check(&mut self, address: &str) -> Option<Result<(), String>> {
        let lookup = self.lookup.get_or_insert_with(|| runtime::spawn(resolve(address.to_owned())));
        if let Ok(result) = timeout(LOOKUP_WAIT, lookup).await {
            (self.lookup, self.addresses) = (None, result.ok().flatten().or(self.addresses.take()));
        }
        let connection = match self.addresses.as_ref()? {
            Ok(addresses) => connect(addresses).await.map_err(|error| error.to_string()),
            Err(error) => Err(error.clone()),
        };
        Some(connection.map(|stream| self.greeting = Some(runtime::spawn(is_ssh_server(stream)))))
    }
}

/// Connects to any of these addresses.
async fn connect(addresses: &[SocketAddr]) -> io::Result<TcpStream> {
    if addresses.is_empty() {
        return Err(io::Error::other("the name has no address"));
    }
    let attempts = select_ok(addresses.iter().map(|address| Box::pin(TcpStream::connect(address))));
    timeout(CONNECT_TIMEOUT, attempts).await.map_err(|_| io::ErrorKind::TimedOut)?.map(|(stream, _)| stream)
}

/// Closes a connection, and returns whether the server sent an SSH greeting, which other lines may precede. The sending
/// side is closed first, so that no server waits for a request.
async fn is_ssh_server(mut stream: TcpStream) -> bool {
    let read_greeting = async {
        drop(stream.shutdown().await);
        let mut lines = BufReader::new(stream.take(GREETING_BYTES)).split(b'\n');
        while let Ok(Some(line)) = lines.next_segment().await {
            if line.starts_with(b"SSH-") {
                return true;
            }
        }
        false
    };
    timeout(GREETING_TIMEOUT, read_greeting).await.unwrap_or_default()
}

/// Returns the IP addresses of `host:port`, or `None` if no thread could be started. A lookup cannot be canceled, so
/// it gets its own thread rather than one that runs need.
async fn resolve(address: String) -> Option<Addresses> {
    if let Ok(address) = address.parse() {
        return Some(Ok(vec![address]));
    }
    let (sender, mut receiver) = oneshot::channel();
    let lookup =
        move || drop(sender.send(address.to_socket_addrs().map(Iterator::collect).map_err(|it| it.to_string())));
    let permit = LOOKUPS.acquire().await;
    std::thread::Builder::new().name("lookup".to_owned()).spawn(lookup).ok()?;
    if let Ok(result) = timeout(LOOKUP_TURN, &mut receiver).await {
        return result.ok();
    }
    drop(permit);
    receiver.await.ok()
}
