//! Waits for conditions. The timeouts are generous because the machine may be busy; a passing test never reaches them.

use std::time::{Duration, Instant};

/// The timeout for operations that involve only agents, such as an election.
pub const LIMIT: Duration = Duration::from_secs(30);
/// The timeout for operations that may involve other programs: Terraform, Consul, a browser.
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

/// Waits until the closure returns `Some`. Panics after [`LONG_LIMIT`].
#[track_caller]
pub fn wait_for<T>(what: &str, mut probe: impl FnMut() -> Option<T>) -> T {
    let mut found = None;
    until(what, || {
        found = probe();
        found.is_some()
    });
    found.expect("the wait has ended")
}

/// Like [`wait_for`], but identified only by the caller's line number.
#[track_caller]
pub fn poll<T>(probe: impl FnMut() -> Option<T>) -> T {
    wait_for("what this line waits for", probe)
}

/// Waits until a condition holds, and returns how long that took. Panics after `limit`.
#[track_caller]
pub fn within(limit: Duration, what: &str, mut condition: impl FnMut() -> bool) -> Duration {
    let begun = Instant::now();
    while !condition() {
        assert!(begun.elapsed() < limit, "not within {limit:?}: {what}");
        // Poll less often during a long wait, or the requests would use more CPU time than the agents.
        std::thread::sleep((begun.elapsed() / 4).clamp(Duration::from_millis(15), Duration::from_millis(250)));
    }
    begun.elapsed()
}
