//! Rate-limits audit lines for rejected requests, per address and minute. Excess rejections are counted, and the
//! address's next line includes the count.
//!
//! `now` is monotonic time.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use quorate_proto::network;

/// Maximum number of lines per address within [`WINDOW`].
const LINES_PER_ADDRESS: u32 = 60;
const WINDOW: Duration = Duration::from_mins(1);
/// Maximum number of tracked addresses. All others share one quota.
const ADDRESSES_MAX: usize = 1_024;
/// A full table is searched for old entries at most this often, so that each request of a flood stays cheap.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy)]
struct Entry {
    window_start: Duration,
    lines: u32,
    suppressed_count: u64,
}

/// Per-address counters of rejected requests. `None` is the key for clients without an address.
#[derive(Debug, Default)]
pub(super) struct RejectionLimiter {
    entries: BTreeMap<Option<IpAddr>, Entry>,
    next_sweep: Duration,
}

/// How a rejection is recorded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LogDecision {
    /// Log a line, with the number of rejections suppressed since the last one.
    Log(u64),
    /// Only count the rejection. `is_first` marks the first one in a minute.
    Suppress { is_first: bool },
}

impl RejectionLimiter {
    pub(super) fn record(&mut self, client: Option<IpAddr>, now: Duration) -> LogDecision {
        let mut client = client.map(network);
        let is_expired = |entry: &Entry| now.saturating_sub(entry.window_start) >= WINDOW;
        if !self.entries.contains_key(&client) && self.entries.len() >= ADDRESSES_MAX {
            if now >= self.next_sweep {
                self.next_sweep = now + SWEEP_INTERVAL;
                self.entries.retain(|_, entry| !is_expired(entry) || entry.suppressed_count > 0);
            }
            if self.entries.len() >= ADDRESSES_MAX {
                client = None;
            }
        }
        let entry = self.entries.entry(client).or_insert(Entry { window_start: now, lines: 0, suppressed_count: 0 });
        if is_expired(entry) {
            (entry.window_start, entry.lines) = (now, 0);
        }
        if entry.lines < LINES_PER_ADDRESS {
            entry.lines += 1;
            return LogDecision::Log(std::mem::take(&mut entry.suppressed_count));
        }
        entry.suppressed_count += 1;
        LogDecision::Suppress { is_first: entry.suppressed_count == 1 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn lines_per_address_are_rate_limited_and_the_next_line_counts_the_dropped_ones() {
        let mut refusals = RejectionLimiter::default();
        let client = Some(IpAddr::from([10, 0, 0, 1]));
        for _ in 0..LINES_PER_ADDRESS {
            assert_eq!(refusals.record(client, at(5)), LogDecision::Log(0));
        }
        assert_eq!(refusals.record(client, at(6)), LogDecision::Suppress { is_first: true });
        for _ in 0..9_999 {
            assert_eq!(refusals.record(client, at(7)), LogDecision::Suppress { is_first: false });
        }
        assert_eq!(
            refusals.record(Some(IpAddr::from([10, 0, 0, 2])), at(8)),
            LogDecision::Log(0),
            "others have theirs"
        );
        assert_eq!(refusals.record(client, at(65)), LogDecision::Log(10_000));
        assert_eq!(refusals.record(client, at(66)), LogDecision::Log(0));
    }

    #[test]
    fn logging_is_bounded_under_a_flood_from_many_addresses() {
        let mut refusals = RejectionLimiter::default();
        let lines = (0..100_000_u32).filter(|n| {
            let client = Some(IpAddr::from(n.to_be_bytes()));
            matches!(refusals.record(client, at(1)), LogDecision::Log(_))
        });
        assert_eq!(lines.count(), ADDRESSES_MAX + LINES_PER_ADDRESS as usize);
        assert!(refusals.entries.len() <= ADDRESSES_MAX + 1);
        assert_eq!(
            refusals.record(Some(IpAddr::from([10, 0, 0, 1])), at(61)),
            LogDecision::Log(0),
            "there is room again"
        );
    }
}
