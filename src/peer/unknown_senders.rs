//! Rate-limits log messages about unknown senders, per address and overall, because source addresses can be spoofed.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

/// Interval between log lines about the same address.
const INTERVAL: Duration = Duration::from_mins(1);
/// Maximum number of addresses logged per interval.
const LOGGED_MAX: usize = 8;

/// Decides which unknown senders get a line in the log.
#[derive(Debug, Default)]
pub(crate) struct UnknownSenders {
    /// When each address was last logged, on the monotonic clock.
    logged_at: BTreeMap<IpAddr, Duration>,
    /// Datagrams since the last log line.
    suppressed: u64,
}

impl UnknownSenders {
    /// Records a rejected datagram. If it should be logged, returns the number of rejected datagrams since the last log
    /// line.
    pub(crate) fn record(&mut self, from: IpAddr, now: Duration) -> Option<u64> {
        let is_expired = |logged_at: &Duration| now.saturating_sub(*logged_at) >= INTERVAL;
        let should_log = if let Some(logged_at) = self.logged_at.get(&from) {
            is_expired(logged_at)
        } else {
            if self.logged_at.len() >= LOGGED_MAX {
                self.logged_at.retain(|_, logged_at| !is_expired(logged_at));
            }
            self.logged_at.len() < LOGGED_MAX
        };
        if !should_log {
            self.suppressed += 1;
            return None;
        }
        self.logged_at.insert(from, now);
        Some(std::mem::take(&mut self.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_sender_is_logged_once_per_interval() {
        let mut unknown_senders = UnknownSenders::default();
        let addr: IpAddr = [10, 0, 0, 1].into();
        let logged_at = Duration::from_secs;
        assert_eq!(unknown_senders.record(addr, logged_at(100)), Some(0));
        assert_eq!(unknown_senders.record(addr, logged_at(101)), None);
        assert_eq!(unknown_senders.record(addr, logged_at(159)), None);
        assert_eq!(unknown_senders.record(addr, logged_at(160)), Some(2));
    }

    #[test]
    fn logging_is_bounded_under_a_flood_from_many_addresses() {
        let mut unknown_senders = UnknownSenders::default();
        let named = |unknown_senders: &mut UnknownSenders, logged_at: u64| {
            let all = (0..200_u8)
                .filter(|n| unknown_senders.record([10, 0, 0, *n].into(), Duration::from_secs(logged_at)).is_some());
            all.count()
        };
        assert_eq!(named(&mut unknown_senders, 100), LOGGED_MAX);
        assert_eq!(named(&mut unknown_senders, 130), 0);
        assert_eq!(named(&mut unknown_senders, 200), LOGGED_MAX);
        assert_eq!(unknown_senders.logged_at.len(), LOGGED_MAX);
    }
}
