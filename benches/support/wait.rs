//! Waits for conditions, and reacts to ^C.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use super::run_starts::now;

/// The timeout for a condition, long enough for a busy machine.
const LIMIT: Duration = Duration::from_mins(1);

static INTERRUPTED: OnceLock<Arc<AtomicBool>> = OnceLock::new();

/// After this call, ^C ends the next wait and everything that was started is removed.
pub(crate) fn install_signal_handlers() {
    let flag = INTERRUPTED.get_or_init(Arc::default);
    for signal in [signal_hook::consts::SIGINT, signal_hook::consts::SIGTERM] {
        signal_hook::flag::register(signal, flag.clone()).expect("catch a signal");
    }
}

/// Waits until the condition holds.
pub(crate) fn until(description: &str, pause: Duration, mut condition: impl FnMut() -> bool) {
    let started_at = now();
    while !condition() {
        assert!(now() - started_at < LIMIT, "timed out after {LIMIT:?} waiting until {description}");
        sleep(pause);
    }
}

/// Waits for a time.
pub(crate) fn sleep(time: Duration) {
    let end = now() + time;
    loop {
        assert!(!INTERRUPTED.get().is_some_and(|flag| flag.load(Ordering::Relaxed)), "interrupted");
        let remaining = end.saturating_sub(now());
        if remaining.is_zero() {
            return;
        }
        std::thread::sleep(remaining.min(Duration::from_millis(200)));
    }
}

/// A random time below `limit`.
pub(crate) fn random(limit: Duration) -> Duration {
    let micros = uuid::Uuid::new_v4().as_u128() % limit.as_micros().max(1);
    Duration::from_micros(u64::try_from(micros).unwrap_or(0))
}
