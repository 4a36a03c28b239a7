//! The durable state of one data directory, and its pending writes.
//!
//! Writes complete in order. A crash loses pending writes, although a prefix of them may have reached the disk without
//! the process being notified.

use std::collections::{BTreeSet, VecDeque};

use quorate_core::cluster::Durable;
use quorate_core::cluster::durable::Change;
use quorate_core::cluster::output::Ticket;
use quorate_proto::message::Value;

use super::clock::SimTime;
use super::rng::Rng;

/// The writes that queue for an fsync of this length share it, as in the store. Faster writes stay separate, which
/// gives a crash more places to strike.
const SLOW_FSYNC: SimTime = 200_000;

#[derive(Debug)]
pub(crate) struct Disk {
    /// An ID that is unique among the simulation's data directories.
    pub(crate) number: u32,
    pub(crate) durable: Durable,
    pub(crate) pending: VecDeque<(Ticket, Vec<Change>)>,
    /// The earliest time at which a write can complete.
    pub(crate) busy_until: u64,
    /// The time that each fsync takes in addition to the scenario's.
    pub(crate) extra_latency: SimTime,
    /// When the last slow fsync starts.
    slow_fsync_at: SimTime,
    /// The disk is full.
    pub(crate) full: bool,
    /// Whether the process was notified that the disk is full.
    pub(crate) full_reported: bool,
}

impl Disk {
    pub(crate) fn new(number: u32, durable: Durable) -> Self {
        Self {
            number,
            durable,
            pending: VecDeque::new(),
            busy_until: 0,
            extra_latency: 0,
            slow_fsync_at: 0,
            full: false,
            full_reported: false,
        }
    }

    /// Queues a write whose fsync takes `latency`, and returns when it completes.
    pub(crate) fn queue(&mut self, ticket: Ticket, changes: Vec<Change>, latency: SimTime, now: SimTime) -> SimTime {
        self.pending.push_back((ticket, changes));
        if now >= self.slow_fsync_at {
            let starts_at = self.busy_until.max(now);
            self.busy_until = starts_at + latency + self.extra_latency;
            if self.busy_until - starts_at >= SLOW_FSYNC {
                self.slow_fsync_at = starts_at;
            }
        }
        self.busy_until
    }

    /// Completes the oldest write and returns its ticket.
    pub(crate) fn complete(&mut self) -> Option<Ticket> {
        let (ticket, changes) = self.pending.pop_front()?;
        self.durable.commits += u64::from(!changes.is_empty());
        for change in changes {
            change.apply(&mut self.durable);
        }
        Some(ticket)
    }

    /// Whether a register references a blob that is missing from this disk.
    pub(crate) fn is_missing_blobs(&self) -> bool {
        let blob = |(_, value): &(_, Option<Value>)| value.as_ref()?.blob().map(|(hash, _)| hash);
        self.durable.registers.values().filter_map(blob).any(|hash| !self.durable.blobs.contains(&hash))
    }

    /// Opens the disk for a new process, which commits one transaction and removes unreferenced blobs.
    pub(crate) fn open(&mut self) -> Durable {
        self.durable.commits += 1;
        let blob = |(_, value): &(_, Option<Value>)| value.as_ref()?.blob().map(|(hash, _)| hash);
        let referenced: BTreeSet<_> = self.durable.registers.values().filter_map(blob).collect();
        self.durable.blobs.retain(|hash| referenced.contains(hash));
        self.full_reported = false;
        self.durable.clone()
    }

    /// Simulates a crash, which persists a prefix of the pending writes and loses the rest. Returns whether any were
    /// persisted.
    pub(crate) fn crash(&mut self, rng: &mut Rng) -> bool {
        let persisted_count = if rng.percent(50) && !self.full { rng.index(self.pending.len() + 1) } else { 0 };
        for _ in 0..persisted_count {
            self.complete();
        }
        self.pending.clear();
        persisted_count > 0
    }
}
