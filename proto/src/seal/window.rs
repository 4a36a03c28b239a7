//! Replay protection: tracks each session's received counters in bounded memory.
//!
//! A window is a circular bitmap that slides with the highest counter received, as in RFC 6479. A counter inside the
//! window is new if its bit is clear. A counter above the window advances it. A counter below the window cannot be
//! checked, so its datagram is rejected. A size of 1,024 far exceeds any network's reordering at a few hundred
//! datagrams per second.

use std::collections::BTreeMap;

use super::{Fingerprint, Secret};

/// The number of counters tracked per session.
const WINDOW_SIZE: u64 = 1_024;
const WORDS: usize = 16;
/// Maximum number of tracked sessions, about 400 bytes each: ten times the largest expected cluster. When another
/// authenticates, the least recently used is evicted.
const SESSIONS_MAX: usize = 1_024;

/// The replay windows of recently active sessions.
#[derive(Default)]
pub(super) struct Sessions {
    by_id: BTreeMap<[u8; 8], Session>,
    /// A logical clock for LRU ordering, advanced by each accepted datagram.
    tick: u64,
}

struct Session {
    secret: Secret,
    window: Window,
    last_used: u64,
}

impl Sessions {
    /// The derived key of a known session.
    pub(super) fn secret(&self, session: [u8; 8]) -> Option<&Secret> {
        self.by_id.get(&session).map(|entry| &entry.secret)
    }

    /// Retains only the sessions whose key fingerprint satisfies the predicate.
    pub(super) fn retain(&mut self, predicate: impl Fn(Option<Fingerprint>) -> bool) {
        self.by_id.retain(|_, entry| predicate(entry.secret.key_fingerprint()));
    }

    /// Records an authenticated counter. Returns `false` if it is a duplicate or below the window.
    pub(super) fn accept(&mut self, session: [u8; 8], secret: Secret, counter: u64) -> bool {
        self.tick += 1;
        let tick = self.tick;
        if let Some(entry) = self.by_id.get_mut(&session) {
            entry.last_used = tick;
            return entry.window.accept(counter);
        }
        if self.by_id.len() >= SESSIONS_MAX {
            let oldest = self.by_id.iter().min_by_key(|(_, entry)| entry.last_used).map(|(session, _)| *session);
            oldest.map(|oldest| self.by_id.remove(&oldest));
        }
        let mut window = Window::default();
        let is_new = window.accept(counter);
        self.by_id.insert(session, Session { secret, window, last_used: tick });
        is_new
    }
}

/// Tracks which of the last [`WINDOW_SIZE`] counters were received.
#[derive(Default)]
struct Window {
    highest: u64,
    received: [u64; WORDS],
}

impl Window {
    /// Marks a counter as received. Returns `false` if it is a duplicate or below the window. Counters start at 1.
    fn accept(&mut self, counter: u64) -> bool {
        if counter == 0 || self.highest.saturating_sub(counter) >= WINDOW_SIZE {
            return false;
        }
        if counter > self.highest {
            if counter - self.highest >= WINDOW_SIZE {
                self.received = [0; WORDS];
            } else {
                for new_counter in self.highest + 1..=counter {
                    let (word, bit) = bit_position(new_counter);
                    self.received[word] &= !bit;
                }
            }
            self.highest = counter;
        }
        let (word, bit) = bit_position(counter);
        let is_new = self.received[word] & bit == 0;
        self.received[word] |= bit;
        is_new
    }
}

fn bit_position(counter: u64) -> (usize, u64) {
    let index = counter % WINDOW_SIZE;
    (usize::try_from(index / 64).unwrap_or(0), 1 << (index % 64))
}

#[cfg(test)]
mod tests {
    use super::*;

    const PLAIN: Secret = Secret::Plain { checksum_key: [0; 32] };

    #[test]
    fn a_counter_is_accepted_once_in_any_order() {
        let mut window = Window::default();
        for counter in [1, 3, 2, 1_500, 700, 1_499, 477] {
            assert!(window.accept(counter), "{counter} is new");
        }
        for counter in [1_500, 700, 1_499, 477] {
            assert!(!window.accept(counter), "{counter} was heard");
        }
    }

    #[test]
    fn a_counter_below_the_window_is_always_refused() {
        let mut window = Window::default();
        assert!(window.accept(2_000));
        assert!(!window.accept(2_000 - WINDOW_SIZE));
        assert!(window.accept(2_000 - WINDOW_SIZE + 1));
        assert!(!window.accept(0));
    }

    #[test]
    fn replay_window_slots_are_cleared_on_wraparound() {
        let mut window = Window::default();
        for counter in 1..5_000 {
            assert!(window.accept(counter));
            assert!(!window.accept(counter));
        }
        assert!(window.accept(u64::MAX));
        assert!(!window.accept(u64::MAX));
        assert!(window.accept(u64::MAX - WINDOW_SIZE + 1));
    }

    #[test]
    fn the_least_recently_used_session_is_evicted() {
        let mut sessions = Sessions::default();
        let name = |n: usize| (n as u64).to_be_bytes();
        for n in 0..SESSIONS_MAX {
            assert!(sessions.accept(name(n), PLAIN, 1));
        }
        assert!(sessions.accept(name(0), PLAIN, 2), "session 0 is the freshest now");
        assert!(sessions.accept(name(SESSIONS_MAX), PLAIN, 1));
        assert_eq!(sessions.by_id.len(), SESSIONS_MAX);
        assert!(!sessions.accept(name(0), PLAIN, 2), "session 0 is still known");
        assert!(sessions.secret(name(1)).is_none(), "session 1 was forgotten");
    }
}
