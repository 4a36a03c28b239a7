//! The clocks of the agent and its guardian. They are the same for all processes of the machine, so readings can be compared.
#![expect(clippy::disallowed_methods, reason = "this is the home of the clocks")]

mod zone;

use std::time::Duration;

use chrono::{DateTime, Local, Utc};
use quorate_cluster::Now;
use rustix::time::{ClockId, clock_gettime};
pub use zone::{LocalZone, local_zone};

/// Reads both clocks of the core. The first one has the rate of the hardware: time daemons change that of the others by
/// several percent when they correct the time, which is more than leases allow for.
pub fn now() -> Now {
    Now { mono: read(ClockId::MonotonicRaw), boot: read(ClockId::Boottime) }
}

/// `CLOCK_MONOTONIC`, for systemd.
pub fn monotonic() -> Duration {
    read(ClockId::Monotonic)
}

/// The wall clock, for people and for cron; never for the protocol.
pub fn wall() -> DateTime<Local> {
    Local::now()
}

/// The wall clock in UTC, for timestamps in answers.
pub fn utc() -> DateTime<Utc> {
    Utc::now()
}

fn read(clock: ClockId) -> Duration {
    let spec = clock_gettime(clock);
    Duration::new(spec.tv_sec.unsigned_abs(), u32::try_from(spec.tv_nsec).unwrap_or(0))
}
