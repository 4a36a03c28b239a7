//! Counts invalid tokens per client address, and temporarily locks out an address that sends too many.
//!
//! A repeated invalid token counts once, so a script with a revoked token cannot lock out other clients behind the same
//! address; a brute-force attacker sends a new token each time. A token that was previously valid from an address is
//! always checked. IPv6 addresses are grouped by /64. The tables are bounded, and evict their oldest entry when full.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use quorate_proto::network;

/// Maximum number of distinct invalid tokens per address within [`WINDOW`].
const ATTEMPTS_MAX: usize = 10;
/// The period over which attempts are counted, starting at the first one.
const WINDOW: Duration = Duration::from_mins(1);
/// Maximum number of tracked addresses, at about 150 bytes each.
const ADDRESSES_MAX: usize = 4096;

/// The time remaining on an address's lockout.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Locked(pub Duration);

#[derive(Debug, Clone)]
struct LockoutEntry {
    window_start: Duration,
    invalid_tokens: Vec<u64>,
}

/// Maximum number of valid tokens tracked per address.
const VALID_TOKENS_MAX: usize = 16;

/// Tracks invalid tokens per address. In all methods, `now` is monotonic time and `token` is a short hash of the token.
#[derive(Debug, Clone, Default)]
pub struct Lockout {
    failures: BTreeMap<IpAddr, LockoutEntry>,
    /// The valid tokens of an address, oldest first.
    valid_tokens: BTreeMap<IpAddr, ValidTokens>,
}

#[derive(Debug, Clone)]
struct ValidTokens {
    last_used_at: Duration,
    tokens: Vec<u64>,
}

impl Lockout {
    /// Returns an error if a lockout prevents checking this token from `address`.
    pub fn check(&self, address: IpAddr, token: u64, now: Duration) -> Result<(), Locked> {
        let subnet = network(address);
        let Some(entry) = self.failures.get(&subnet) else { return Ok(()) };
        let remaining = (entry.window_start + WINDOW).saturating_sub(now);
        let was_valid = || self.valid_tokens.get(&subnet).is_some_and(|valid| valid.tokens.contains(&token));
        if entry.invalid_tokens.len() >= ATTEMPTS_MAX && !remaining.is_zero() && !was_valid() {
            Err(Locked(remaining))
        } else {
            Ok(())
        }
    }

    /// Records an invalid token from `address`. Returns whether this attempt triggers a lockout.
    pub fn record_failure(&mut self, address: IpAddr, token: u64, now: Duration) -> bool {
        let subnet = network(address);
        if let Some(valid) = self.valid_tokens.get_mut(&subnet) {
            valid.tokens.retain(|other| *other != token);
        }
        if !self.failures.contains_key(&subnet) && self.failures.len() >= ADDRESSES_MAX {
            self.make_room(now);
        }
        let entry = self
            .failures
            .entry(subnet)
            .or_insert_with(|| LockoutEntry { window_start: now, invalid_tokens: Vec::new() });
        if now >= entry.window_start + WINDOW {
            *entry = LockoutEntry { window_start: now, invalid_tokens: Vec::new() };
        }
        if entry.invalid_tokens.len() >= ATTEMPTS_MAX || entry.invalid_tokens.contains(&token) {
            return false;
        }
        entry.invalid_tokens.push(token);
        entry.invalid_tokens.len() == ATTEMPTS_MAX
    }

    /// Records a valid token from `address`.
    pub fn record_success(&mut self, address: IpAddr, token: u64, now: Duration) {
        let subnet = network(address);
        if !self.valid_tokens.contains_key(&subnet)
            && self.valid_tokens.len() >= ADDRESSES_MAX
            && let Some(oldest) =
                self.valid_tokens.iter().min_by_key(|(_, valid)| valid.last_used_at).map(|(subnet, _)| *subnet)
        {
            self.valid_tokens.remove(&oldest);
        }
        let valid =
            self.valid_tokens.entry(subnet).or_insert_with(|| ValidTokens { last_used_at: now, tokens: Vec::new() });
        valid.last_used_at = now;
        if !valid.tokens.contains(&token) {
            if valid.tokens.len() >= VALID_TOKENS_MAX {
                valid.tokens.remove(0);
            }
            valid.tokens.push(token);
        }
    }

    /// Whether this token was recently rejected for `address`.
    pub fn recently_failed(&self, address: IpAddr, token: u64, now: Duration) -> bool {
        let entry = self.failures.get(&network(address)).filter(|entry| now < entry.window_start + WINDOW);
        entry.is_some_and(|entry| entry.invalid_tokens.contains(&token))
    }

    fn make_room(&mut self, now: Duration) {
        self.failures.retain(|_, entry| now < entry.window_start + WINDOW);
        if self.failures.len() >= ADDRESSES_MAX
            && let Some(oldest) =
                self.failures.iter().min_by_key(|(_, entry)| entry.window_start).map(|(subnet, _)| *subnet)
        {
            self.failures.remove(&oldest);
        }
    }

    /// Returns the number of addresses with failed attempts.
    pub fn len(&self) -> usize {
        self.failures.len()
    }

    /// Whether no address has failures.
    pub fn is_empty(&self) -> bool {
        self.failures.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    #[test]
    fn repeated_failures_lock_out_an_address_until_the_window_expires() {
        let mut attempts = Lockout::default();
        for token in 0..10 {
            assert_eq!(attempts.check(ip("10.0.0.1"), 77, at(token)), Ok(()));
            assert_eq!(attempts.record_failure(ip("10.0.0.1"), token, at(token)), token == 9, "{token}");
        }
        assert_eq!(attempts.check(ip("10.0.0.1"), 77, at(20)), Err(Locked(at(40))));
        assert_eq!(attempts.check(ip("10.0.0.2"), 77, at(20)), Ok(()));
        assert_eq!(attempts.check(ip("10.0.0.1"), 77, at(60)), Ok(()));
        assert!(!attempts.record_failure(ip("10.0.0.1"), 99, at(60)));
        assert_eq!(attempts.check(ip("10.0.0.1"), 77, at(61)), Ok(()));
    }

    #[test]
    fn the_same_wrong_token_is_one_attempt() {
        let mut attempts = Lockout::default();
        for second in 0..50 {
            attempts.record_failure(ip("127.0.0.1"), 1, at(second));
        }
        assert_eq!(attempts.check(ip("127.0.0.1"), 77, at(50)), Ok(()));
    }

    #[test]
    fn lockout_groups_ipv6_by_prefix_and_treats_mapped_addresses_as_ipv4() {
        let mut attempts = Lockout::default();
        for token in 0..10 {
            attempts.record_failure(ip(&format!("2001:db8:1:2::{token:x}")), token, at(0));
        }
        assert!(attempts.check(ip("2001:db8:1:2:ffff::1"), 77, at(1)).is_err());
        assert!(attempts.check(ip("2001:db8:1:3::1"), 77, at(1)).is_ok());
        for token in 0..10 {
            attempts.record_failure(ip("::ffff:10.1.1.1"), token, at(0));
        }
        assert!(
            attempts.check(ip("10.1.1.1"), 77, at(1)).is_err()
                && attempts.check(ip("::ffff:10.1.1.2"), 77, at(1)).is_ok()
        );
    }

    #[test]
    fn a_known_good_token_is_accepted_from_a_locked_address() {
        let mut attempts = Lockout::default();
        attempts.record_success(ip("10.0.0.1"), 7, at(0));
        for token in 100..120 {
            attempts.record_failure(ip("10.0.0.1"), token, at(1));
        }
        assert_eq!(attempts.check(ip("10.0.0.1"), 7, at(2)), Ok(()));
        assert!(
            attempts.check(ip("10.0.0.1"), 8, at(2)).is_err() && attempts.recently_failed(ip("10.0.0.1"), 100, at(2))
        );
        assert!(
            !attempts.recently_failed(ip("10.0.0.1"), 100, at(99))
                && !attempts.recently_failed(ip("10.0.0.1"), 7, at(2))
        );
        // The token was revoked.
        attempts.record_failure(ip("10.0.0.1"), 7, at(3));
        assert!(attempts.check(ip("10.0.0.1"), 7, at(3)).is_err());
    }

    #[test]
    fn good_tokens_are_bounded_too() {
        let mut attempts = Lockout::default();
        for n in 0..4_500_u32 {
            attempts.record_success(IpAddr::from(n.to_be_bytes()), 1, at(u64::from(n)));
            attempts.record_success(ip("10.0.0.1"), u64::from(n), at(u64::from(n)));
        }
        assert_eq!(
            (attempts.valid_tokens.len(), attempts.valid_tokens[&ip("10.0.0.1")].tokens.len()),
            (ADDRESSES_MAX, VALID_TOKENS_MAX)
        );
    }

    #[test]
    fn the_lockout_table_is_bounded_and_evicts_old_entries() {
        let mut attempts = Lockout::default();
        for n in 0..4_500_u32 {
            attempts.record_failure(IpAddr::from(n.to_be_bytes()), 1, at(u64::from(n) / 1000));
        }
        assert_eq!(attempts.len(), ADDRESSES_MAX);
        attempts.record_failure(ip("10.0.0.1"), 1, at(1000));
        assert_eq!(attempts.len(), 1);
    }
}
