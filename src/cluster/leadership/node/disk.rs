//! Handles full and unresponsive disks.
//!
//! An agent with a full disk can neither promise nor acknowledge, so it cannot vote or be the leader until there is
//! free space (docs/protocol.md, "Special cases"). Its stored data remains readable, and it still responds to renewals,
//! which store nothing.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_proto::message::Commits;

use super::AfterPersist;
use super::outputs::Outputs;
use crate::Now;
use crate::output::{Event, Ticket};

/// The key of the alarm.
const ALARM: &str = "disk";

/// The state of the local disk and its pending writes.
#[derive(Debug, Clone)]
pub(crate) struct Disk {
    /// The disk's transaction counts.
    pub(crate) commits: Commits,
    /// Why writes fail, while the disk is full.
    pub(crate) full_reason: Option<String>,
    pub(crate) next_ticket: u64,
    /// The writes that are not on disk yet.
    pub(crate) pending_writes: BTreeMap<Ticket, PendingDiskWrite>,
    /// The time until which a large recovery may keep the disk busy without it being considered hung.
    pub(crate) busy_until: Duration,
}

/// A write that was requested but is not on disk yet.
#[derive(Debug, Clone, Hash)]
pub(crate) struct PendingDiskWrite {
    requested_at: Duration,
    /// The steps to run once the write is on disk.
    next_steps: Vec<AfterPersist>,
}

impl Disk {
    /// Creates the disk state. `commits` is the transaction count at startup.
    pub(crate) fn new(commits: u64) -> Self {
        let commits = Commits { at_startup: commits, current: commits };
        Self { commits, full_reason: None, next_ticket: 0, pending_writes: BTreeMap::new(), busy_until: Duration::ZERO }
    }

    /// Extends the time that subsequent writes may take before the disk is considered hung.
    pub(crate) fn extend_deadline(&mut self, time: Duration, now: Now) {
        if !time.is_zero() {
            self.busy_until = now.mono + time;
        }
    }

    pub(crate) fn is_full(&self) -> bool {
        self.full_reason.is_some()
    }

    /// Records a new write and its follow-up steps.
    pub(crate) fn begin_write(&mut self, next_steps: Vec<AfterPersist>, now: Now) -> Ticket {
        let ticket = Ticket(self.next_ticket);
        self.next_ticket += 1;
        self.pending_writes.insert(ticket, PendingDiskWrite { requested_at: now.mono, next_steps });
        ticket
    }

    /// Returns the follow-up steps of the latest pending write.
    pub(crate) fn last_write_steps(&mut self) -> Option<&mut Vec<AfterPersist>> {
        self.pending_writes.values_mut().next_back().map(|write| &mut write.next_steps)
    }

    /// Marks a write as persisted, and returns its follow-up steps.
    pub(crate) fn finish_write(&mut self, ticket: Ticket) -> Vec<AfterPersist> {
        let Some(write) = self.pending_writes.remove(&ticket) else { return Vec::new() };
        self.commits.current += 1;
        if self.pending_writes.is_empty() {
            self.busy_until = Duration::ZERO;
        }
        write.next_steps
    }

    /// Marks the disk as full, with a human-readable reason. Returns whether it was not full before.
    pub(crate) fn mark_full(&mut self, reason: &str, outputs: &mut Outputs) -> bool {
        let is_new = self.full_reason.replace(reason.to_owned()).is_none();
        if is_new {
            outputs.alarms.insert(ALARM.to_owned(), reason.to_owned());
            outputs.event(Event::DiskFull { reason: reason.to_owned() });
        }
        is_new
    }

    /// Records that the disk has free space again.
    pub(crate) fn clear_full(&mut self, outputs: &mut Outputs, now: Now) {
        if self.full_reason.take().is_some() {
            outputs.clear_alarm(ALARM);
            outputs.event(Event::DiskOk);
            for write in self.pending_writes.values_mut() {
                write.requested_at = now.mono; // The disk was full, it did not hang.
            }
        }
    }

    /// When the oldest write that is not on disk was requested.
    pub(crate) fn oldest_pending_since(&self) -> Option<Duration> {
        self.pending_writes.values().map(|write| write.requested_at).min()
    }
}
