//! Sends notifications to systemd (`sd_notify(3)`): ready, reloading, stopping, a status line, and watchdog pings.
//!
//! Runs do not inherit the socket variables ([`VARIABLES`]). The liveness check itself is in [`Watchdog`].
//!
//! The `sd-notify` crate is not used: its socket blocks while the manager's queue is full, which would stall the agent,
//! and it takes the name of an abstract socket (`@name`) for a path.

use std::ffi::OsStr;
use std::io;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::Arc;
use std::time::Duration;

use quorate_agent::Watchdog;
use quorate_agent::handle::{ClusterSnapshot, Handle};
use quorate_base::clock;
use tokio::sync::watch;

use super::env;

/// The variables that the service manager sets.
pub(super) const VARIABLES: [&str; 3] = ["NOTIFY_SOCKET", "WATCHDOG_USEC", "WATCHDOG_PID"];

/// The service manager, if there is one. The agent does not wait for it, so notifications can be lost.
#[derive(Debug, Clone, Default)]
pub(super) struct ServiceManager {
    notify_socket: Option<Arc<NotifySocket>>,
}

#[derive(Debug)]
struct NotifySocket {
    socket: UnixDatagram,
    manager: SocketAddr,
}

impl ServiceManager {
    /// Detects the service manager from the environment.
    pub(super) fn find() -> Self {
        let Some(name) = env::read(VARIABLES[0]) else { return Self::default() };
        match NotifySocket::new(OsStr::new(&name)) {
            Ok(notifier) => Self { notify_socket: Some(Arc::new(notifier)) },
            Err(error) => {
                tracing::warn!(%error, "cannot notify the service manager (NOTIFY_SOCKET={name})");
                Self::default()
            }
        }
    }

    /// Reports that startup or a reload has finished.
    pub(super) fn ready(&self) {
        self.notify("READY=1");
    }

    /// Reports that a reload has started. Call [`Self::ready`] when it finishes.
    pub(super) fn reloading(&self) {
        self.notify(&format!("RELOADING=1\nMONOTONIC_USEC={}", clock::monotonic().as_micros()));
    }

    /// Reports that the agent is shutting down.
    pub(super) fn stopping(&self) {
        self.notify("STOPPING=1");
    }

    fn notify(&self, text: &str) {
        let Some(notifier) = &self.notify_socket else { return };
        if let Err(error) = notifier.socket.send_to_addr(text.as_bytes(), &notifier.manager) {
            tracing::debug!(%error, "failed to send {text:?} to the service manager");
        }
    }

    /// Reports leader changes and, if a watchdog is enabled, pings it while the agent is responsive. Runs until exit.
    pub(super) async fn run_notifier(self, handle: Handle, watchdog: Watchdog) {
        if self.notify_socket.is_some() {
            tokio::join!(self.notify_leader(handle.snapshots.cluster.clone()), self.watchdog(&handle, &watchdog));
        }
    }

    async fn notify_leader(&self, mut cluster: watch::Receiver<Arc<ClusterSnapshot>>) {
        let mut last_status = String::new();
        loop {
            let status = status(&cluster.borrow_and_update());
            if status != last_status {
                self.notify(&format!("STATUS={status}"));
                last_status = status;
            }
            if cluster.changed().await.is_err() {
                return;
            }
        }
    }

    async fn watchdog(&self, handle: &Handle, watchdog: &Watchdog) {
        let Some(period) = watchdog_period(env::read(VARIABLES[1]), env::read(VARIABLES[2]), std::process::id()) else {
            return;
        };
        let mut ticks = tokio::time::interval(period / 3);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            // A stopping agent does not respond to the check. Shutdown has its own timeouts.
            let is_stopping = handle.health().checks.iter().any(|check| check.name == "stopping" && !check.passed);
            if is_stopping || handle.requests.is_closed() || watchdog.is_alive().await {
                self.notify("WATCHDOG=1");
            }
        }
    }
}

impl NotifySocket {
    fn new(name: &OsStr) -> io::Result<Self> {
        let socket = UnixDatagram::unbound()?;
        socket.set_nonblocking(true)?;
        let manager = match name.as_bytes() {
            [b'@', name @ ..] => SocketAddr::from_abstract_name(name)?,
            _ => SocketAddr::from_pathname(name)?,
        };
        Ok(Self { socket, manager })
    }
}

/// One line for `systemctl status`.
fn status(snapshot: &ClusterSnapshot) -> String {
    let view = &snapshot.view;
    match &view.leader {
        _ if snapshot.is_leader => format!("leader, epoch {}", view.epoch),
        Some(leader) if *leader != view.observer => format!("following {leader}, epoch {}", view.epoch),
        _ if view.reason.is_empty() => "no leader".to_owned(),
        _ => format!("no leader: {}", view.reason),
    }
}

/// Returns the systemd watchdog interval, or `None` if the watchdog is not enabled for this process.
fn watchdog_period(microseconds: Option<String>, watchdog_pid: Option<String>, own_pid: u32) -> Option<Duration> {
    if watchdog_pid.is_some_and(|pid| pid.parse() != Ok(own_pid)) {
        return None;
    }
    let period = Duration::from_micros(microseconds?.parse().ok()?);
    (!period.is_zero()).then_some(period)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_watchdog_of_another_process_is_ignored() {
        let text = |text: &str| Some(text.to_owned());
        assert_eq!(watchdog_period(text("3000000"), text("7"), 7), Some(Duration::from_secs(3)));
        assert_eq!(watchdog_period(text("3000000"), None, 7), Some(Duration::from_secs(3)));
        assert_eq!(watchdog_period(text("3000000"), text("8"), 7), None);
        assert_eq!(watchdog_period(text("0"), None, 7), None);
        assert_eq!(watchdog_period(None, None, 7), None);
    }

    #[test]
    fn both_kinds_of_sockets_are_notified() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("notify");
        let abstract_name = format!("quorate-notify-test-{}", std::process::id());
        let by_path = UnixDatagram::bind(&path).unwrap();
        let by_name = SocketAddr::from_abstract_name(&abstract_name).unwrap();
        let by_name = UnixDatagram::bind_addr(&by_name).unwrap();
        for (socket, name) in [(by_path, path.to_str().unwrap().to_owned()), (by_name, format!("@{abstract_name}"))] {
            let manager =
                ServiceManager { notify_socket: Some(Arc::new(NotifySocket::new(OsStr::new(&name)).unwrap())) };
            manager.ready();
            let mut bytes = [0; 64];
            let length = socket.recv(&mut bytes).unwrap();
            assert_eq!(&bytes[..length], b"READY=1");
        }
    }
}
