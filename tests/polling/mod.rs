//! The pause of a test that waits for a condition.

use std::time::{Duration, Instant};

/// Sleeps before the next poll of a wait that began at `begun`. A long wait polls less often, because the requests
/// would take more processor time than the agents under test.
pub(crate) fn pause(begun: Instant) {
    std::thread::sleep((begun.elapsed() / 4).clamp(Duration::from_millis(15), Duration::from_millis(120)));
}
