//! Starts the gossip thread, binds its socket, and detects machine freezes.

use std::net::SocketAddr;
use std::time::Duration;

use quorate_base::clock;
use quorate_core::time;
use tracing::debug;

use super::Core;
use super::poller::Poller;

/// The requested size of the receive buffer. A pause of a second with 50 members must not lose packets.
const RECEIVE_BUFFER: usize = 1 << 21;
/// If the wall clock advances this much more than the boot clock between two wake-ups, the machine was frozen or moved.
const FREEZE_THRESHOLD: Duration = Duration::from_millis(500);

/// Detects a machine freeze, after which the wall clock jumps ahead of the boot clock (docs/internals/protocol.md,
/// "Special cases").
pub(super) struct FreezeDetector {
    wall: jiff::Timestamp,
    boot: Duration,
}

impl FreezeDetector {
    pub(super) fn new() -> Self {
        Self { wall: clock::wall(), boot: clock::now().boot }
    }

    pub(super) fn has_clock_jumped(&mut self) -> bool {
        let (wall, boot) = (clock::wall(), clock::now().boot);
        let wall_elapsed = time::elapsed(self.wall, wall);
        let boot_elapsed = boot.saturating_sub(self.boot);
        (self.wall, self.boot) = (wall, boot);
        wall_elapsed > boot_elapsed + FREEZE_THRESHOLD
    }
}

/// Binds the gossip socket with a receive buffer that survives a pause.
pub fn bind(addr: SocketAddr) -> std::io::Result<std::net::UdpSocket> {
    let domain = socket2::Domain::for_address(addr);
    let socket = socket2::Socket::new(domain, socket2::Type::DGRAM, None)?;
    if let Err(error) = socket.set_recv_buffer_size(RECEIVE_BUFFER) {
        debug!(%error, "failed to enlarge receive buffer");
    }
    if addr.is_ipv6() {
        socket.set_only_v6(false)?;
    }
    socket.set_nonblocking(true)?;
    socket.bind(&addr.into())?;
    Ok(socket.into())
}

/// Starts the thread.
pub fn start(core: Core) -> std::io::Result<()> {
    let poller = Poller::new(&core.network.socket)?;
    let thread_main = move || core.run(&poller);
    std::thread::Builder::new().name("gossip".to_owned()).stack_size(1 << 20).spawn(thread_main)?;
    Ok(())
}

/// Raises the current thread's priority, if permitted (Linux has a nice value per thread). Intended for voters and
/// executors, where a late timer can cost a lease. Raising it for other agents would only compete with those on a
/// shared machine.
pub(super) fn raise_priority() {
    let thread = rustix::thread::gettid();
    if let Err(error) = rustix::process::setpriority_process(Some(thread), -10) {
        debug!(%error, "failed to raise gossip thread priority");
    }
}
