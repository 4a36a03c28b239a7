//! The time in which a leader may act, in a form that can be sorted.

use std::time::Duration;

use crate::cluster::Now;
use crate::cluster::lease::Lease;

/// The window that the grant of one voter gives. Ordered by its rest, on the clock that advanced further (R14).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Window {
    pub(super) left: Duration,
    pub(super) lease: Lease,
}

impl Window {
    pub(super) fn new(lease: Lease, now: Now) -> Self {
        Self { left: lease.left(now), lease }
    }
}

impl PartialOrd for Window {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Window {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        self.left.cmp(&other.left)
    }
}
