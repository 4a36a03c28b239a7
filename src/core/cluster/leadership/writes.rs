//! Quorum writes (R9): the leader sends batches, repeats them, and counts the acknowledgements.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_proto::message::{Body, Process, Put};
use quorate_proto::{Epoch, Seq};

use super::lead::{Leading, Pending};
use super::{AfterPersist, Leadership, Role, registers};
use crate::cluster::Now;
use crate::cluster::output::{Event, WriteId};
use crate::cluster::settings::LeadershipMode;

/// Shortest time without an acknowledgement after which a new leader gives its recovery up.
const RECOVERY_MIN: Duration = Duration::from_secs(10);
/// The same for one write of an active leader. It is longer, because giving up interrupts runs.
const WRITE_MIN: Duration = Duration::from_mins(2);

impl Leadership {
    /// Writes registers under the own leadership. `None` when this agent does not lead. During a hand-over it still
    /// accepts writes, because the ends of runs must be recorded. The contents that the registers name must be here.
    pub fn propose<'a, P>(&mut self, entries: &'a [P], now: Now) -> Option<WriteId>
    where
        Put: From<&'a P>,
    {
        self.watch_window(now);
        let entries: Vec<Put> = entries.iter().map(Put::from).collect();
        let Role::Leading(leading) = &self.role else { return None };
        if !leading.is_active() || !self.lacks(leading.next_stamp(), &entries).is_empty() {
            return None;
        }
        let id = self.outputs.next_write();
        self.write_batch(entries, Some(id), now);
        self.advance(now);
        Some(id)
    }

    /// Phase 2: stores a batch and sends it to all members. It is committed when a majority has stored it.
    pub(super) fn write_batch(&mut self, entries: Vec<Put>, id: Option<WriteId>, now: Now) {
        let Role::Leading(leading) = &mut self.role else { return };
        let (epoch, seq) = (leading.epoch, leading.writes.last.next());
        leading.writes.last = seq;
        let written = self.acceptor.write(epoch, seq, &entries, &self.me);
        let pending = Pending { entries, acks: BTreeSet::new(), id, since: now.mono, next_send: now.mono };
        leading.writes.pending.insert(seq, pending);
        match written {
            Ok(changes) => self.persist(changes, vec![AfterPersist::OwnAck { epoch, seq }], now),
            Err(_) => return self.lose("this agent has promised a newer epoch to another", now),
        }
        self.send_due_writes(now);
    }

    pub(super) fn handle_own_ack(&mut self, epoch: Epoch, seq: Seq, now: Now) {
        let me = self.me.clone();
        self.count_ack(&me, epoch, seq, now);
    }

    pub(super) fn handle_ack(&mut self, from: &Process, epoch: Epoch, seq: Seq, now: Now) {
        self.note_follower(from, now);
        self.count_ack(from, epoch, seq, now);
    }

    fn count_ack(&mut self, from: &Process, epoch: Epoch, seq: Seq, now: Now) {
        let Role::Leading(leading) = &mut self.role else { return };
        if leading.epoch != epoch {
            return;
        }
        if let Some(follower) = leading.followers.get_mut(&from.id)
            && follower.applied.next() == seq
        {
            follower.applied = seq;
        }
        if !leading.voters.quorum.contains(&from.id, from.instance) {
            return;
        }
        let Some(pending) = leading.writes.pending.get_mut(&seq) else { return };
        if pending.acks.insert(from.id.clone()) && !leading.recovery.is_done && from.id != self.me.id {
            leading.recovery.acknowledged_at = now.mono;
        }
        self.settle_write(seq, now);
    }

    /// The voters that decide have changed. Earlier acknowledgements may be enough now.
    pub(super) fn settle_writes(&mut self, now: Now) {
        let Role::Leading(leading) = &self.role else { return };
        for seq in leading.writes.pending.keys().copied().collect::<Vec<_>>() {
            self.settle_write(seq, now);
        }
    }

    /// A write is committed when enough voters have stored it.
    fn settle_write(&mut self, seq: Seq, now: Now) {
        let Role::Leading(leading) = &mut self.role else { return };
        let Some(pending) = leading.writes.pending.get(&seq) else { return };
        if !leading.voters.quorum.is_met_by(&pending.acks) {
            return;
        }
        let id = pending.id;
        leading.writes.pending.remove(&seq);
        leading.writes.committed =
            leading.writes.pending.keys().next().map_or(leading.writes.last, |first| Seq(first.0 - 1));
        let recovered = !leading.is_active() && leading.writes.committed >= leading.recovery.last;
        self.handle_committed_change(seq);
        if let Some(id) = id {
            self.event(Event::Committed(id));
        }
        // The write is committed, even if it took longer than the window. But no leader becomes active after that.
        self.watch_window(now);
        if recovered {
            self.end_recovery(now);
        }
    }

    /// When the writes have waited too long for the other voters. `None`: nothing waits for them.
    pub(super) fn writes_stall_at(&self, leading: &Leading) -> Option<Duration> {
        let (_, oldest) = leading.writes.pending.first_key_value()?;
        let needs_others = self.settings.voting.mode == LeadershipMode::Quorum && !self.is_tiebreaker_in_use();
        let (since, limit) = if leading.is_active() {
            (oldest.since, WRITE_MIN)
        } else {
            (
                leading.recovery.acknowledged_at,
                RECOVERY_MIN + registers::transfer_time(registers::batch_weight(&oldest.entries)),
            )
        };
        (needs_others && !leading.voters.quorum.is_single()).then(|| since + limit.max(self.settings.timing.grant * 8))
    }

    /// A leader may get renewals, which are small, but no acknowledgement: for example when a firewall stops TCP. Then
    /// it would lead for ever and start nothing, so it leaves the leadership to others. It releases nothing: its lease runs
    /// out, and the others count that as a failure.
    pub(super) fn watch_writes(&mut self, now: Now) {
        let Role::Leading(leading) = &self.role else { return };
        if self.writes_stall_at(leading).is_some_and(|at| now.mono >= at) {
            let why = "too few voters store its writes, although they renew its lease: do TCP connections to their \
                       gossip addresses work, and do their disks?";
            self.lose(why, now);
            self.step_back(now);
        }
    }

    /// Sends the batches that are new, or have waited too long for an answer, to the members that lack them.
    pub(super) fn send_due_writes(&mut self, now: Now) {
        let Role::Leading(leading) = &self.role else { return };
        if leading.next_write_at().is_none_or(|at| now.mono < at) {
            return;
        }
        let everyone = self.everyone();
        let Role::Leading(leading) = &mut self.role else { return };
        let (epoch, limit) = (leading.epoch, leading.send_limit());
        let mut writes = Vec::new();
        // A batch waits in the same queues as those before it.
        let mut bytes = 0;
        for (seq, pending) in leading.writes.pending.iter_mut().take(limit) {
            bytes += registers::batch_weight(&pending.entries);
            if now.mono >= pending.next_send {
                let transfer = registers::transfer_time(bytes).min(self.settings.timing.grant * 3);
                pending.next_send = now.mono + self.settings.timing.retry + transfer;
                let missing = everyone.iter().filter(|(id, _)| !pending.acks.contains(id));
                writes.extend(missing.map(|(_, addr)| (*addr, *seq, pending.entries.clone())));
            }
        }
        for (addr, seq, entries) in writes {
            self.send(addr, Body::Write { epoch, seq, entries });
        }
    }
}
