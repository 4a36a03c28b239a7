//! Tracks the pending writes, and whether the local disk is slow, hung or failing.
//!
//! A slow disk only delays this agent. With a [`DiskFault`], the agent can neither promise nor acknowledge, so it cannot
//! vote or be the leader (docs/internals/protocol.md, "Slow and failing disks"). Its stored data remains readable, and
//! it still responds to renewals, which store nothing.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_proto::message::Commits;

use super::AfterPersist;
use super::outputs::Outputs;
use crate::Now;
use crate::output::{DiskFault, Event, Ticket};

/// The key of the alarm.
const ALARM: &str = "disk";

/// A disk hangs if it finishes none of its pending writes for this long, or for one lease if that is longer.
pub const DISK_TIMEOUT: Duration = Duration::from_secs(15);
/// A voter probes its disk after this long without a write.
const PROBE_INTERVAL: Duration = Duration::from_secs(15);
/// The probe interval after a slow disk has finished one fast write. It keeps the agents' reports close together.
const RECOVERY_PROBE_INTERVAL: Duration = Duration::from_secs(3);
/// A write that takes this long is slow. The protocol's timers allow for anything faster.
const SLOW_WRITE: Duration = Duration::from_millis(400);

/// The state of the local disk and its pending writes.
#[derive(Debug, Clone)]
pub(crate) struct Disk {
    /// The disk's transaction counts.
    pub(crate) commits: Commits,
    pub(crate) fault: Option<DiskFault>,
    pub(crate) next_ticket: u64,
    /// The writes that are not on disk yet.
    pub(crate) pending_writes: BTreeMap<Ticket, PendingDiskWrite>,
    /// The time until which a large recovery may keep the disk busy without it being considered hung.
    pub(crate) busy_until: Duration,
    /// When the disk last finished a write.
    pub(crate) progress_at: Duration,
    pub(crate) latency: Latency,
}

/// A write that was requested but is not on disk yet.
#[derive(Debug, Clone, Hash)]
pub(crate) struct PendingDiskWrite {
    requested_at: Duration,
    /// Whether the write has changes. A probe has none, so it does not make a copy of the data directory stale.
    is_transaction: bool,
    /// The steps to run once the write is on disk.
    next_steps: Vec<AfterPersist>,
}

/// How long writes take. Only writes that do not overlap are sampled, so that one stall is one sample.
#[derive(Debug, Clone, Default)]
pub(crate) struct Latency {
    sampled_at: Duration,
    /// The last sample, if it was slow.
    slow_sample: Option<Duration>,
    /// Whether the disk is reported as slow. Two consecutive samples change this.
    pub(crate) is_slow: bool,
}

impl Latency {
    fn record(&mut self, requested_at: Duration, outputs: &mut Outputs, now: Now) {
        if requested_at < self.sampled_at {
            return;
        }
        let latency = now.mono.saturating_sub(requested_at);
        let is_slow = latency >= SLOW_WRITE;
        if is_slow == self.slow_sample.is_some() && is_slow != self.is_slow {
            self.is_slow = is_slow;
            outputs.event(Event::DiskSpeedChanged { is_slow, latency });
        }
        (self.sampled_at, self.slow_sample) = (now.mono, is_slow.then_some(latency));
    }
}

impl Disk {
    /// Creates the disk state. `commits` is the transaction count at startup.
    pub(crate) fn new(commits: u64, now: Now) -> Self {
        Self {
            commits: Commits { at_startup: commits, current: commits },
            fault: None,
            next_ticket: 0,
            pending_writes: BTreeMap::new(),
            busy_until: Duration::ZERO,
            progress_at: now.mono,
            latency: Latency::default(),
        }
    }

    /// Extends the time that subsequent writes may take before the disk is considered hung.
    pub(crate) fn extend_deadline(&mut self, time: Duration, now: Now) {
        if !time.is_zero() {
            self.busy_until = now.mono + time;
        }
    }

    pub(crate) fn has_fault(&self) -> bool {
        self.fault.is_some()
    }

    /// Returns the extra time to allow for a write on a disk as slow as this one, where it may queue behind another
    /// write. Machines often share their storage. On a fast disk this is zero, so one slow machine delays no other.
    pub(crate) fn write_allowance(&self) -> Duration {
        (self.latency.slow_sample.unwrap_or_default() * 2).min(DISK_TIMEOUT)
    }

    /// Whether the disk has been idle for so long that only a new write can show that it works.
    pub(crate) fn needs_probe(&self, now: Now) -> bool {
        let is_recovering = self.latency.is_slow && self.latency.slow_sample.is_none();
        let interval = if is_recovering { RECOVERY_PROBE_INTERVAL } else { PROBE_INTERVAL };
        now.mono >= self.progress_at + interval && self.pending_writes.is_empty() && !self.has_fault()
    }

    /// Records a new transaction and its follow-up steps.
    pub(crate) fn begin_write(&mut self, next_steps: Vec<AfterPersist>, now: Now) -> Ticket {
        self.begin(PendingDiskWrite { requested_at: now.mono, is_transaction: true, next_steps })
    }

    /// Records a new write without changes.
    pub(crate) fn begin_probe(&mut self, now: Now) -> Ticket {
        self.begin(PendingDiskWrite { requested_at: now.mono, is_transaction: false, next_steps: Vec::new() })
    }

    fn begin(&mut self, write: PendingDiskWrite) -> Ticket {
        let ticket = Ticket(self.next_ticket);
        self.next_ticket += 1;
        self.pending_writes.insert(ticket, write);
        ticket
    }

    /// Returns the follow-up steps of the latest pending write.
    pub(crate) fn last_write_steps(&mut self) -> Option<&mut Vec<AfterPersist>> {
        self.pending_writes.values_mut().next_back().map(|write| &mut write.next_steps)
    }

    /// Marks a write as persisted, and returns its follow-up steps.
    pub(crate) fn finish_write(&mut self, ticket: Ticket, outputs: &mut Outputs, now: Now) -> Vec<AfterPersist> {
        let Some(write) = self.pending_writes.remove(&ticket) else { return Vec::new() };
        self.commits.current += u64::from(write.is_transaction);
        self.progress_at = now.mono;
        match self.fault {
            Some(DiskFault::Hung(_)) => self.clear_fault(outputs, now),
            Some(_) => {}
            None => self.latency.record(write.requested_at, outputs, now),
        }
        if self.pending_writes.is_empty() {
            self.busy_until = Duration::ZERO;
        }
        write.next_steps
    }

    /// Records a fault. Returns whether it is new.
    pub(crate) fn set_fault(&mut self, fault: DiskFault, outputs: &mut Outputs) -> bool {
        let is_new = self.fault.as_ref() != Some(&fault);
        if is_new {
            outputs.alarms.insert(ALARM.to_owned(), fault.to_string());
            outputs.event(Event::DiskFailed(fault.clone()));
            self.fault = Some(fault);
        }
        is_new
    }

    /// Records that the disk accepts writes again. The time that they waited for this says nothing about its speed.
    pub(crate) fn clear_fault(&mut self, outputs: &mut Outputs, now: Now) {
        if let Some(fault) = self.fault.take() {
            outputs.clear_alarm(ALARM);
            outputs.event(Event::DiskRecovered(fault));
            (self.progress_at, self.latency.sampled_at) = (now.mono, now.mono);
        }
    }

    /// When the oldest write that is not on disk was requested.
    pub(crate) fn oldest_pending_since(&self) -> Option<Duration> {
        self.pending_writes.values().next().map(|write| write.requested_at)
    }

    /// Returns the time since which writes have been pending and none has finished.
    pub(crate) fn stalled_since(&self) -> Option<Duration> {
        Some(self.oldest_pending_since()?.max(self.progress_at).max(self.busy_until))
    }
}
