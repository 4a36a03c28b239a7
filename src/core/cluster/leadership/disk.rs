//! Full and hanging disks.
//!
//! With a full disk an agent can neither promise nor acknowledge, so it neither votes nor leads until there is free
//! space (docs/protocol.md, "Special cases"). Its stored data stays readable. It still answers renewals, which store
//! nothing.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_proto::message::Commits;

use super::{AfterPersist, Leadership, Role};
use crate::cluster::Now;
use crate::cluster::output::{Event, Ticket};

/// The key of the alarm.
const ALARM: &str = "disk";

/// The own disk, and what waits for it.
#[derive(Debug, Clone)]
pub(super) struct Disk {
    /// Transactions on it.
    pub(super) commits: Commits,
    /// Why nothing can be written, while it is full.
    pub(super) full: Option<String>,
    pub(super) next_ticket: u64,
    /// The writes that are not on disk yet.
    pub(super) waiting: BTreeMap<Ticket, Waiting>,
    /// Until then a large recovery may keep it busy, so it does not count as hanging.
    pub(super) busy_until: Duration,
}

/// A write that was requested.
#[derive(Debug, Clone, Hash)]
pub(super) struct Waiting {
    since: Duration,
    /// The steps that follow when it is on disk.
    after: Vec<AfterPersist>,
}

impl Disk {
    /// `commits`: the transactions on the disk at the start of the process.
    pub(super) fn new(commits: u64) -> Self {
        let commits = Commits { started: commits, now: commits };
        Self { commits, full: None, next_ticket: 0, waiting: BTreeMap::new(), busy_until: Duration::ZERO }
    }

    /// Gives the disk more time for the writes that follow.
    pub(super) fn allow(&mut self, time: Duration, now: Now) {
        if !time.is_zero() {
            self.busy_until = now.mono + time;
        }
    }

    pub(super) fn is_full(&self) -> bool {
        self.full.is_some()
    }

    /// Notes a new write, and what follows it.
    pub(super) fn request(&mut self, after: Vec<AfterPersist>, now: Now) -> Ticket {
        let ticket = Ticket(self.next_ticket);
        self.next_ticket += 1;
        self.waiting.insert(ticket, Waiting { since: now.mono, after });
        ticket
    }

    /// The steps that follow the newest write, while it is not on disk.
    pub(super) fn after_newest(&mut self) -> Option<&mut Vec<AfterPersist>> {
        self.waiting.values_mut().next_back().map(|write| &mut write.after)
    }

    /// A write is on disk. Returns the steps that follow.
    pub(super) fn finish(&mut self, ticket: Ticket) -> Vec<AfterPersist> {
        let Some(write) = self.waiting.remove(&ticket) else { return Vec::new() };
        self.commits.now += 1;
        if self.waiting.is_empty() {
            self.busy_until = Duration::ZERO;
        }
        write.after
    }

    /// When the oldest write that is not on disk was requested.
    pub(super) fn oldest(&self) -> Option<Duration> {
        self.waiting.values().map(|write| write.since).min()
    }
}

impl Leadership {
    /// The disk is full; `why` is for people. Writes that are under way wait.
    pub fn handle_disk_full(&mut self, why: &str, now: Now) {
        if self.storage.disk.full.replace(why.to_owned()).is_some() {
            return;
        }
        self.outputs.alarms.insert(ALARM.to_owned(), why.to_owned());
        self.event(Event::DiskFull { why: why.to_owned() });
        match self.role {
            // Runs can end in order: their results only need the disks of the others.
            Role::Leading(_) => self.begin_hand_over("its disk is full", now),
            Role::PreClaiming(_) | Role::Claiming(_) => self.fail("the disk is full", self.settings.timing.grant, now),
            Role::Follower => {}
        }
        self.advance(now);
    }

    /// The disk has free space again, and the writes that waited are on disk.
    pub fn handle_disk_ok(&mut self, now: Now) {
        if self.storage.disk.full.take().is_some() {
            self.clear_alarm(ALARM);
            self.event(Event::DiskOk);
            for write in self.storage.disk.waiting.values_mut() {
                write.since = now.mono; // The disk was full, it did not hang.
            }
        }
        self.advance(now);
    }

    /// Why nothing can be written, while the disk is full.
    pub fn disk_full(&self) -> Option<&str> {
        self.storage.disk.full.as_deref()
    }

    pub(super) fn poll_disk_timeout(&self) -> Option<(Duration, &'static str)> {
        let Role::Leading(leading) = &self.role else { return None };
        if self.storage.disk.is_full() {
            let wait = if leading.voters.quorum.is_single() { Duration::ZERO } else { self.settings.timing.grant };
            return leading.writes.oldest_proposal().map(|since| (since + wait, "no majority stores a write"));
        }
        let since = self.storage.disk.oldest()?.max(self.storage.disk.busy_until);
        Some((since + self.settings.timing.grant, "disk does not answer"))
    }

    /// A disk that hangs longer than a lease cannot hold a leader (docs/protocol.md, "Special cases"). While it is
    /// full, the leadership is being handed over. That waits for writes, so it ends here if the others cannot store
    /// them without this disk.
    pub(super) fn watch_disk(&mut self, now: Now) {
        if self.poll_disk_timeout().is_none_or(|(at, _)| now.mono < at) {
            return;
        }
        let Role::Leading(leading) = &self.role else { return };
        let (epoch, acted) = (leading.epoch(), leading.is_active());
        if self.storage.disk.is_full() {
            self.lose("its disk is full, and no majority can store its writes", now);
        } else {
            self.lose("the disk did not answer for longer than a lease", now);
            // If the disk answers too late, the lowest id would claim again and again.
            self.step_back(now);
        }
        if !acted {
            self.send_release_of(epoch, self.successor(), false, now);
        } // Else `runs_ended` sends it, when no run is left.
    }
}
