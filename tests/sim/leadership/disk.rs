//! The durable state of one data directory, and its pending writes.
//!
//! Writes complete in order. A crash loses pending writes, although a prefix of them may have reached the disk without
//! the process being notified.

use std::collections::{BTreeSet, VecDeque};

use quorate_core::cluster::Durable;
use quorate_core::cluster::durable::Change;
use quorate_core::cluster::output::Ticket;
use quorate_proto::message::Value;

use super::rng::Rng;

#[derive(Debug)]
pub(crate) struct Disk {
    /// An ID that is unique among the simulation's data directories.
    pub(crate) number: u32,
    pub(crate) durable: Durable,
    pub(crate) pending: VecDeque<(Ticket, Vec<Change>)>,
    /// The earliest time at which a write can complete.
    pub(crate) busy_until: u64,
    /// The disk is full.
    pub(crate) full: bool,
    /// Whether the process was notified that the disk is full.
    pub(crate) full_reported: bool,
}

impl Disk {
    pub(crate) fn new(number: u32, durable: Durable) -> Self {
        Self { number, durable, pending: VecDeque::new(), busy_until: 0, full: false, full_reported: false }
    }

    /// Completes the oldest write and returns its ticket.
    pub(crate) fn complete(&mut self) -> Option<Ticket> {
        let (ticket, changes) = self.pending.pop_front()?;
        for change in changes {
            change.apply(&mut self.durable);
        }
        self.durable.commits += 1;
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
