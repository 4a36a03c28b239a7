//! The clocks used by the agent and its guardian. They are system-wide, so readings are comparable across processes.
#![expect(clippy::disallowed_methods, reason = "this module wraps the system clocks")]

mod zone;

use std::time::Duration;

use jiff::{Timestamp, ZonedDateTime};
use quorate_cluster::Now;
use rustix::time::{ClockId, clock_gettime};
pub use zone::{LocalZone, local_zone, zone};

/// Reads both clocks that the core uses. The monotonic clock is the raw one, because time daemons slew the others by
/// several percent, which is more than leases tolerate.
pub fn now() -> Now {
    Now { mono: read(ClockId::MonotonicRaw), boot: read(ClockId::Boottime) }
}

/// `CLOCK_MONOTONIC`, for systemd.
pub fn monotonic() -> Duration {
    read(ClockId::Monotonic)
}

/// Returns the CPU time that the calling thread has used.
pub fn thread_cpu_time() -> Duration {
    read(ClockId::ThreadCPUTime)
}

/// Returns the wall-clock time, for display and cron schedules. The protocol must never use it.
pub fn wall() -> Timestamp {
    Timestamp::now()
}

/// Returns the wall-clock time in the local time zone.
pub fn local() -> ZonedDateTime {
    wall().to_zoned_datetime(zone().clone())
}

fn read(clock: ClockId) -> Duration {
    let spec = clock_gettime(clock);
    Duration::new(spec.tv_sec.unsigned_abs(), u32::try_from(spec.tv_nsec).unwrap_or(0))
}
