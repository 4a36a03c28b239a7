//! Wakes the guardian when a child exits or the timer fires.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use rustix::event::Timespec;
use rustix::io::{ioctl_fionbio, read};
use rustix::time::{Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, timerfd_create, timerfd_settime};
use signal_hook::consts::SIGCHLD;

/// The descriptors that wake the guardian, besides those of the agent and of the runs.
#[derive(Debug)]
pub(super) struct Wakeups {
    timer: OwnedFd,
    child_exits: UnixStream,
}

impl Wakeups {
    pub(super) fn new() -> io::Result<Self> {
        let (child_exits, writer) = UnixStream::pair()?;
        signal_hook::low_level::pipe::register(SIGCHLD, writer)?;
        child_exits.set_nonblocking(true)?;
        let timer = timerfd_create(TimerfdClockId::Boottime, TimerfdFlags::CLOEXEC | TimerfdFlags::NONBLOCK)?;
        ioctl_fionbio(&timer, true)?;
        Ok(Self { timer, child_exits })
    }

    /// Sets the timer, replacing any previous timeout.
    pub(super) fn set_timer(&self, timeout: Duration) -> io::Result<()> {
        // Zero would disarm the timer.
        let timeout = timeout.max(Duration::from_nanos(1));
        let value = Timespec {
            tv_sec: i64::try_from(timeout.as_secs()).unwrap_or(i64::MAX),
            tv_nsec: timeout.subsec_nanos().into(),
        };
        let one_shot = Itimerspec { it_interval: Timespec { tv_sec: 0, tv_nsec: 0 }, it_value: value };
        timerfd_settime(&self.timer, TimerfdTimerFlags::empty(), &one_shot)?;
        Ok(())
    }

    /// Returns the descriptors to poll for reading.
    pub(super) fn fds(&self) -> [BorrowedFd<'_>; 2] {
        [self.timer.as_fd(), self.child_exits.as_fd()]
    }

    /// Drains the descriptors so that only new events wake the guardian.
    pub(super) fn clear(&self) {
        for fd in self.fds() {
            let mut buffer = [0; 64];
            while read(fd, &mut buffer).is_ok_and(|count| count > 0) {}
        }
    }
}
