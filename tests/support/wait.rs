//! Waits for conditions. The limits are long, because the machine may be busy: no test that passes waits so long.

use std::time::{Duration, Instant};

/// The limit for what agents do by themselves, such as an election.
pub const LIMIT: Duration = Duration::from_secs(30);
/// The limit for what may need other programs: Terraform, Consul, a browser.
pub const LONG_LIMIT: Duration = Duration::from_mins(2);

/// Waits until a condition holds, and returns how long that took. Panics after [`LIMIT`].
#[track_caller]
pub fn eventually(what: &str, condition: impl FnMut() -> bool) -> Duration {
    within(LIMIT, what, condition)
}

/// Waits until a condition holds. Panics after [`LONG_LIMIT`].
#[track_caller]
pub fn until(what: &str, condition: impl FnMut() -> bool) {
    within(LONG_LIMIT, what, condition);
}

/// Waits until `look` finds something. Panics after [`LONG_LIMIT`].
#[track_caller]
pub fn wait_for<T>(what: &str, mut look: impl FnMut() -> Option<T>) -> T {
    let mut found = None;
    until(what, || {
        found = look();
        found.is_some()
    });
    found.expect("the wait has ended")
}

/// As [`wait_for`], where the line of the call says enough.
#[track_caller]
pub fn poll<T>(look: impl FnMut() -> Option<T>) -> T {
    wait_for("what this line waits for", look)
}

/// Waits until a condition holds, and returns how long that took. Panics after `limit`.
#[track_caller]
pub fn within(limit: Duration, what: &str, mut condition: impl FnMut() -> bool) -> Duration {
    let begun = Instant::now();
    while !condition() {
        assert!(begun.elapsed() < limit, "not within {limit:?}: {what}");
        // A long wait looks less often, because the requests would take more processor time than the agents.
        std::thread::sleep((begun.elapsed() / 4).clamp(Duration::from_millis(15), Duration::from_millis(250)));
    }
    begun.elapsed()
}
