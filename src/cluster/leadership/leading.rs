//! One leadership term, from its recovery (R8) to its end (R10).
//!
//! This module combines the leader's state machines: [`Renewals`] maintains the lease, [`Writes`] replicates,
//! [`VoterChanges`] and [`TombstoneCollector`] decide what to write next, and [`transfer`] decides when to transfer
//! leadership. A step that ends the term returns [`LeadershipLost`].

pub(super) mod followers;
mod renewals;
pub(super) mod transfer;

use std::time::Duration;

use quorate_proto::message::{Process, Put, Round, Voter};
use quorate_proto::{Epoch, Instance, MemberId, Seq, WriteVersion};

use self::followers::Followers;
pub(crate) use self::renewals::RenewalAck;
use self::renewals::Renewals;
use self::transfer::{LeadershipTransfer, Postponement};
use super::election::Claiming;
use super::election::succession::Succession;
use super::node::{AfterPersist, Node};
use super::quorum::Quorum;
use super::registers::{RECOVERED_KEY, Registers};
use super::replication::recovery_parts;
use super::replication::tombstones::TombstoneCollector;
use super::replication::writes::Writes;
use super::voters;
use super::voters::selection::{Selection, Step};
use super::voters::{RemoveVoterError, VoterChanges, turnover};
use super::{Rule, recovery_marker, registers, restore, version, witness};
use crate::Now;
use crate::clock::earliest;
use crate::collections::Collect as _;
use crate::lease::Lease;
use crate::output::{DiskFault, Event, WriteId};
use crate::settings::LeadershipMode;

/// The number of lease durations after which probe results from before a leader became active have expired.
const ISOLATION_GRACE_LEASES: u32 = 12;
/// The time that a voter gets to learn of a new epoch, in addition to the time for storing it.
const EPOCH_DELIVERY_TIME: Duration = Duration::from_secs(5);

/// The reason why the leadership term must end immediately.
#[derive(Debug)]
pub(crate) struct LeadershipLost(pub(crate) String);

fn end_term<T>(reason: &str) -> Result<T, LeadershipLost> {
    Err(LeadershipLost(reason.to_owned()))
}

/// A cluster version increase by this leader.
#[derive(Debug, Clone, Copy, Hash)]
struct VersionIncrease {
    /// The version that stays in force until the batch is committed.
    previous: u8,
    batch: Seq,
}

/// The leader's state for one epoch.
#[derive(Debug, Clone, Hash)]
pub(crate) struct LeadershipTerm {
    started_at: Duration,
    /// When the recovery ended.
    active_since: Option<Duration>,
    followers: Followers,
    renewals: Renewals,
    writes: Writes,
    voter_changes: VoterChanges,
    /// When the current tick of the departures record began.
    tick_started_at: Duration,
    tombstone_gc: TombstoneCollector,
    transfer: Option<LeadershipTransfer>,
    /// Why a lower ID has to wait for the leadership ([`Self::postpone_transfer`]).
    postponement: Option<Postponement>,
    /// The successor of the transfer that was postponed.
    postponed_successor: Option<MemberId>,
    /// This leader's last cluster version increase after the recovery.
    version_increase: Option<VersionIncrease>,
    /// The completion marker of a multi-batch recovery, which is sent once all batches are committed (R23).
    pending_recovery_marker: Option<Put>,
}

impl LeadershipTerm {
    /// Starts a leadership term with the quorum and lease of a won claim. Call [`Self::recover`] next.
    pub(crate) fn new(node: &Node, claim: &Claiming, quorum: Quorum, lease: Lease, now: Now) -> Self {
        let mut rounds = claim.rounds.clone();
        rounds.record_sent(Round(0), claim.responses.get(&node.me.id).map_or(now, |response| response.sent_at));
        let mut followers = Followers::new(quorum);
        for (id, response) in claim.responses.iter().filter(|(id, _)| **id != node.me.id) {
            let process = Process { id: id.clone(), instance: response.instance, boot: response.boot };
            followers.record_contact(&process, now).last_grant = Some((response.sent_at, response.lease));
        }
        Self {
            started_at: now.mono,
            active_since: None,
            followers,
            renewals: Renewals::new(lease, rounds, now),
            writes: Writes::new(claim.epoch, now),
            voter_changes: VoterChanges::default(),
            tick_started_at: now.mono,
            tombstone_gc: TombstoneCollector::default(),
            transfer: None,
            postponement: None,
            postponed_successor: None,
            version_increase: None,
            pending_recovery_marker: None,
        }
    }

    pub(crate) fn epoch(&self) -> Epoch {
        self.writes.epoch
    }

    /// Whether this leader may act, because a majority has stored the data that it recovered during the election.
    pub(crate) fn is_active(&self) -> bool {
        self.writes.is_recovered()
    }

    pub(crate) fn is_suspended(&self) -> bool {
        self.renewals.suspended
    }

    /// Whether no write or leadership transfer is in progress.
    pub(crate) fn is_idle(&self) -> bool {
        self.writes.has_committed_all() && self.transfer.is_none()
    }

    pub(crate) fn lease(&self) -> Option<Lease> {
        (self.is_active() && !self.is_suspended()).then_some(self.renewals.lease)
    }

    pub(crate) fn writes(&self) -> &Writes {
        &self.writes
    }

    pub(crate) fn followers(&self) -> &Followers {
        &self.followers
    }

    pub(crate) fn transfer(&self) -> Option<&LeadershipTransfer> {
        self.transfer.as_ref()
    }

    /// Returns the cluster version that remains in effect while an increase is uncommitted.
    pub(crate) fn version_before_increase(&self) -> Option<u8> {
        self.version_increase
            .filter(|increase| self.writes.committed < increase.batch)
            .map(|increase| increase.previous)
    }

    /// Whether this member is responsive and has all committed batches.
    pub(crate) fn is_caught_up(&self, node: &Node, id: &MemberId, instance: Instance, now: Now) -> bool {
        self.followers.has_replicated(id, instance, self.writes.committed, node.timing.grant, now)
    }

    /// Whether this voter is responsive and is missing only batches that may be in flight.
    pub(crate) fn is_nearly_caught_up(&self, node: &Node, voter: &Voter, now: Now) -> bool {
        self.followers.has_replicated(
            &voter.id,
            voter.instance,
            self.writes.caught_up_threshold(),
            node.timing.grant,
            now,
        )
    }

    /// Whether this leader's vote is a quorum.
    pub(crate) fn decides_alone(&self) -> bool {
        self.followers.quorum.is_single()
    }

    /// Whether the other of two voters has been silent for half the lease, or does not acknowledge a write that this
    /// leader has stored.
    pub(crate) fn is_other_voter_unresponsive(&self, node: &Node, now: Now) -> bool {
        // On slow disks, the other voter also takes several writes for each large value of the batch.
        let write_timeout = if node.disk.write_allowance().is_zero() { node.timing.grant } else { node.disk_timeout() };
        let lease = self.renewals.lease;
        lease.remaining(now) * 2 < lease.length()
            || self.writes.waiting_for_others_since(&node.me.id).is_some_and(|since| now.mono >= since + write_timeout)
    }

    /// Returns the voters that are alive, but have not responded in time. Each response proves that this epoch is on
    /// the sender's disk (R2).
    pub(crate) fn voters_without_epoch(&self, node: &Node, now: Now) -> Vec<MemberId> {
        let is_overdue = |voter: &&Voter| {
            self.followers.voter(voter).is_none()
                && node.peers.get(&voter.id).is_some_and(|peer| {
                    let deadline = peer.alive_since.max(self.started_at) + node.disk_timeout() + EPOCH_DELIVERY_TIME;
                    peer.instance == voter.instance && now.mono >= deadline
                })
        };
        let voters = node.acceptor.voters().filter(|_| node.voting.mode == LeadershipMode::Quorum);
        voters.into_iter().flat_map(|(_, voters)| &voters.0).filter(is_overdue).map(|voter| voter.id.clone()).collect()
    }

    pub(crate) fn poll_timeout(&self, node: &Node) -> Option<(Duration, &'static str)> {
        let resend_timeout = self.writes.next_send().map(|deadline| (deadline, "repeat write"));
        let stall_timeout =
            self.writes.write_deadline(node, &self.followers.quorum).map(|deadline| (deadline, "writes take too long"));
        earliest([self.renewals.poll_timeout(), resend_timeout, stall_timeout, self.poll_disk_timeout(node)])
    }

    /// Returns when a leader whose disk rejects writes stops waiting for the other voters to store them.
    pub(crate) fn poll_disk_timeout(&self, node: &Node) -> Option<(Duration, &'static str)> {
        node.disk.fault.as_ref().filter(|fault| !matches!(fault, DiskFault::Hung(_)))?;
        let wait = if self.decides_alone() { Duration::ZERO } else { node.timing.grant + node.disk.write_allowance() };
        self.writes.oldest_proposal().map(|since| (since + wait, "no majority stores a write"))
    }

    /// Performs all work that is due. `may_transfer` allows an optional leadership transfer to a lower ID.
    pub(crate) fn advance(
        &mut self,
        node: &mut Node,
        succession: &mut Succession,
        may_transfer: bool,
        now: Now,
    ) -> Result<(), LeadershipLost> {
        self.check_lease(now)?;
        self.check_pending_restore(node, now)?;
        self.check_write_timeout(node, succession, now)?;
        self.check_isolation(node, succession, now)?;
        if self.renewals.send_due(node, &mut self.followers, &self.writes, now) {
            self.extend_lease(node, now);
        }
        self.writes.send_due(node, |node| self.followers.direct_recipients(node), now);
        self.raise_version(node, now)?;
        if may_transfer {
            self.transfer_to_lower_id(node, succession, now)?;
        }
        self.change_voters(node, succession, now)?;
        self.age_departures(node, succession, now)?;
        witness::update_alarm(node, true);
        while self.is_active()
            && self.transfer.is_none()
            && !node.disk.has_fault()
            && let Some(batch) = self.tombstone_gc.next_batch(node, &self.writes)
        {
            self.write(node, batch, None, now)?;
        }
        Ok(())
    }

    // The recovery.

    /// Writes the claim's merged registers back under this epoch, so that a majority has them before the leader acts
    /// (R8).
    pub(crate) fn recover(&mut self, node: &mut Node, merged: Registers, now: Now) -> Result<(), LeadershipLost> {
        let mut merged = if node.enforces(Rule::MergeOverQuorum) { merged } else { node.acceptor.registers().clone() };
        recovery_marker::delete(node, &mut merged);
        restore::complete(&mut merged);
        version::raise_during_recovery(node, &mut merged);
        let uses_markers = recovery_marker::uses_markers(node);
        if uses_markers {
            merged.remove(RECOVERED_KEY);
        }
        let mut batches = registers::batches(merged, node.rules.batch_bytes());
        if uses_markers {
            match &mut batches[..] {
                [only_batch] => only_batch.push(recovery_marker::recovery_marker(self.epoch())),
                _ => self.pending_recovery_marker = Some(recovery_marker::recovery_marker(self.epoch())),
            }
        }
        let bytes = batches.iter().map(|batch| registers::estimated_batch_size(batch)).sum();
        node.disk.extend_deadline(registers::transfer_time(bytes), now);
        self.writes.extend_recovery(batches.len());
        if self.pending_recovery_marker.is_some() && node.enforces(Rule::AtomicRecovery) {
            self.write_parts(node, batches, now)?;
        } else {
            batches.into_iter().try_for_each(|entries| self.write(node, entries, None, now))?;
        }
        if !node.enforces(Rule::WriteBack) {
            self.activate(node, now);
        }
        Ok(())
    }

    /// Stores all batches of a large recovery in one local transaction, and sends them as parts that each member must
    /// also store atomically (R24).
    fn write_parts(&mut self, node: &mut Node, batches: Vec<Vec<Put>>, now: Now) -> Result<(), LeadershipLost> {
        let epoch = self.epoch();
        let local_process = node.me.clone();
        let parts = (1..).map(Seq).zip(batches).collect_map();
        let Ok((changes, mut next_steps)) = recovery_parts::accept_all_parts(node, epoch, &parts, &local_process)
        else {
            return end_term("this agent has promised a newer epoch to another agent");
        };
        self.writes.append_parts(parts.into_values(), now);
        let seq = self.writes.last_seq;
        next_steps.push(AfterPersist::LocalAck { epoch, seq });
        if node.persist_then(changes, next_steps, now).is_some() {
            self.handle_own_ack(node, epoch, seq, now)?;
        }
        self.writes.send_due(node, |node| self.followers.direct_recipients(node), now);
        Ok(())
    }

    /// Finishes the recovery once the write-back is committed. A restore must be marked complete before the leader
    /// acts, or the next leader would undo its writes (S3). Staged registers are deleted only after that (S4).
    fn end_recovery(&mut self, node: &mut Node, now: Now) -> Result<(), LeadershipLost> {
        let mut completion = restore::completion_batch(node).unwrap_or_default();
        completion.extend(self.pending_recovery_marker.take());
        if !completion.is_empty() {
            self.writes.extend_recovery(1);
            return self.write(node, completion, None, now);
        }
        self.activate(node, now);
        restore::cleanup_batches(node).into_iter().try_for_each(|batch| self.write(node, batch, None, now))
    }

    fn activate(&mut self, node: &mut Node, now: Now) {
        self.writes.end_recovery();
        self.active_since = Some(now.mono);
        node.record_leadership_term(self.epoch(), now);
        node.outputs.event(Event::LeaseGained(self.renewals.lease));
        if self.is_suspended() {
            node.outputs.event(Event::LeaseSuspended { epoch: self.epoch() });
        }
    }

    /// Steps down once the decision to restore is committed, because the leader's in-memory data predates the restore
    /// (S1).
    fn check_pending_restore(&self, node: &mut Node, now: Now) -> Result<(), LeadershipLost> {
        let is_decided = |write_version: &WriteVersion| self.is_active() && write_version.seq <= self.writes.committed;
        let Some((_, restore)) = node.acceptor.pending_restore().filter(|(write_version, _)| is_decided(write_version))
        else {
            return Ok(());
        };
        let restore_epoch = restore.epoch;
        node.acceptor.release(self.epoch(), &node.me, now.mono);
        node.acceptor.observe_restore_epoch(restore_epoch);
        end_term("a snapshot is restored")
    }

    // The lease.

    /// Ends the leadership term if the lease has expired (R10).
    pub(crate) fn check_lease(&self, now: Now) -> Result<(), LeadershipLost> {
        if self.renewals.lease.is_live(Duration::ZERO, now) {
            return Ok(());
        }
        end_term("a majority of the voters did not renew its lease in time")
    }

    pub(crate) fn handle_renewed(
        &mut self,
        node: &mut Node,
        succession: &Succession,
        from: &Process,
        renewal_ack: RenewalAck,
        now: Now,
    ) -> Result<(), LeadershipLost> {
        let follower = self.followers.record_contact(from, now);
        let Some(is_timely) = self.renewals.handle_renewed(node, &from.id, follower, renewal_ack, now) else {
            return Ok(());
        };
        if is_timely
            && follower.compare_clocks(node, &from.id, renewal_ack.clock_ms, now)
            && self.followers.is_local_clock_outlier(node)
        {
            self.start_transfer(node, succession, None, "clock rates differ by more than leases tolerate")?;
        }
        self.extend_lease(node, now);
        Ok(())
    }

    fn extend_lease(&mut self, node: &mut Node, now: Now) {
        if self.renewals.extend_lease(node, &self.followers, now) && self.is_active() {
            node.outputs.event(Event::LeaseExtended(self.renewals.lease));
        }
    }

    /// Suspends the lease, discards all responses so far, and renews immediately.
    pub(crate) fn suspend(&mut self, node: &mut Node, now: Now) {
        self.renewals.suspend(now);
        self.followers.clear_responses();
        if self.is_active() {
            node.outputs.event(Event::LeaseSuspended { epoch: self.epoch() });
        }
    }

    // Writes.

    /// Stores a batch and sends it to the members (Paxos phase 2). The batch is committed once a majority has stored
    /// it.
    pub(crate) fn write(
        &mut self,
        node: &mut Node,
        entries: Vec<Put>,
        id: Option<WriteId>,
        now: Now,
    ) -> Result<(), LeadershipLost> {
        let WriteVersion { epoch, seq } = self.writes.next_version();
        let write_result = node.acceptor.write(epoch, seq, &entries, &node.me);
        self.writes.append(entries, id, now);
        let Ok(changes) = write_result else {
            return end_term("this agent has promised a newer epoch to another agent");
        };
        if node.persist_then(changes, vec![AfterPersist::LocalAck { epoch, seq }], now).is_some() {
            self.handle_own_ack(node, epoch, seq, now)?;
        }
        self.writes.send_due(node, |node| self.followers.direct_recipients(node), now);
        Ok(())
    }

    pub(crate) fn handle_own_ack(
        &mut self,
        node: &mut Node,
        epoch: Epoch,
        seq: Seq,
        now: Now,
    ) -> Result<(), LeadershipLost> {
        let local_process = node.me.clone();
        self.count_ack(node, &local_process, epoch, seq, now)
    }

    pub(crate) fn handle_ack(
        &mut self,
        node: &mut Node,
        from: &Process,
        epoch: Epoch,
        seq: Seq,
        now: Now,
    ) -> Result<(), LeadershipLost> {
        let follower = self.followers.record_contact(from, now);
        if epoch == self.writes.epoch && follower.applied.next() == seq && !self.writes.is_part(seq) {
            follower.applied = seq;
        }
        self.count_ack(node, from, epoch, seq, now)
    }

    fn count_ack(
        &mut self,
        node: &mut Node,
        from: &Process,
        epoch: Epoch,
        seq: Seq,
        now: Now,
    ) -> Result<(), LeadershipLost> {
        if epoch != self.epoch() || !self.followers.quorum.contains(&from.id, from.instance) {
            return Ok(());
        }
        self.writes.record_ack(node, from, seq, now);
        self.commit(node, seq, now)
    }

    /// Commits a batch if enough voters have stored it.
    fn commit(&mut self, node: &mut Node, seq: Seq, now: Now) -> Result<(), LeadershipLost> {
        if !self.writes.commit(node, seq, &self.followers.quorum) {
            return Ok(());
        }
        // Both majorities have committed any voter change, so the new set now decides alone (R18).
        if node.voting.mode == LeadershipMode::Quorum && self.writes.is_idle() {
            self.followers.quorum = node.quorum();
        }
        // The write is committed even if the lease expired in the meantime, but the leader must not become active then.
        self.check_lease(now)?;
        if self.writes.is_written_back() { self.end_recovery(node, now) } else { Ok(()) }
    }

    /// Steps down if renewals succeed but writes are not acknowledged, for example because a firewall blocks TCP. Such
    /// a leader would otherwise stay forever without starting any run. No release is sent, so the lease expires and the
    /// other agents record a failure.
    fn check_write_timeout(&self, node: &Node, succession: &mut Succession, now: Now) -> Result<(), LeadershipLost> {
        if self.writes.write_deadline(node, &self.followers.quorum).is_none_or(|deadline| now.mono < deadline) {
            return Ok(());
        }
        succession.withdraw_temporarily(node, now);
        end_term(
            "too few voters store its writes, although they renew its lease: check TCP connections to their \
             gossip addresses, and their disks",
        )
    }

    /// Steps down immediately if this leader cannot replicate with a majority and another voter can, because a graceful
    /// transfer would wait for writes. Recovering a large store can delay probes, so their results are ignored for a
    /// while afterward.
    fn check_isolation(&self, node: &Node, succession: &mut Succession, now: Now) -> Result<(), LeadershipLost> {
        let isolated = &node.assessment.isolated;
        if !isolated.contains(&node.me.id)
            || self.active_since.is_none_or(|since| now.mono < since + node.timing.grant * ISOLATION_GRACE_LEASES)
            || succession.candidates(node).iter().all(|id| isolated.contains(*id))
        {
            return Ok(());
        }
        succession.withdraw_temporarily(node, now);
        end_term("it cannot replicate with a majority of the voters, and another voter can")
    }

    /// Raises the cluster version as soon as all agents support a higher one (V1).
    fn raise_version(&mut self, node: &mut Node, now: Now) -> Result<(), LeadershipLost> {
        let may_raise = self.is_active() && self.version_before_increase().is_none();
        let Some((previous, to)) = version::possible_raise(node).filter(|_| may_raise) else { return Ok(()) };
        self.version_increase = Some(VersionIncrease { previous, batch: self.writes.next_version().seq });
        self.write(node, vec![version::put(to)], None, now)
    }

    // The voters.

    pub(crate) fn voter_selection<'a>(&'a self, node: &'a Node, succession: &'a Succession) -> Selection<'a> {
        Selection {
            node,
            changes: &self.voter_changes,
            followers: &self.followers,
            succession,
            committed: self.writes.committed,
            leader_since: self.started_at,
        }
    }

    /// Whether the stored voter set is committed, and no leadership transfer is in progress.
    pub(crate) fn has_stable_voters(&self, node: &Node) -> bool {
        self.is_active() && self.transfer.is_none() && node.acceptor.voters_version().seq <= self.writes.committed
    }

    pub(crate) fn record_process(&mut self, from: &Process) {
        self.voter_changes.record_process(from);
        self.writes.record_process(from);
    }

    /// Records that a member is leaving permanently. Returns whether it is a voter.
    pub(crate) fn remove_voter(&mut self, node: &Node, id: &MemberId) -> Result<bool, RemoveVoterError> {
        self.voter_changes.remove(node, id, self.followers.get(id).map(|follower| follower.boot))
    }

    /// Records that an operator has declared a voter lost.
    pub(crate) fn remove_lost_voter(&mut self, node: &Node, succession: &Succession, voter: Voter, now: Now) {
        self.prepare_replacement(node, succession, &voter.id, now);
        self.voter_changes.mark_lost(voter);
    }

    /// Records the learner that will replace this voter. Returns `false` while that learner is missing data.
    pub(crate) fn prepare_replacement(
        &mut self,
        node: &Node,
        succession: &Succession,
        id: &MemberId,
        now: Now,
    ) -> bool {
        let selection = self.voter_selection(node, succession);
        let Some(learner) = selection.replacement_for(id, now) else { return true };
        let is_ready = selection.is_ready(&learner, now);
        self.voter_changes.set_replacement(learner);
        is_ready
    }

    /// Takes one step toward the best voter set for the current members, if all earlier writes are committed.
    fn change_voters(&mut self, node: &mut Node, succession: &Succession, now: Now) -> Result<(), LeadershipLost> {
        if node.voting.mode == LeadershipMode::Alive || !self.is_idle() && node.enforces(Rule::OneVoterAtATime) {
            return Ok(());
        }
        // The voter set may have changed since the last membership update.
        node.track_voters(now);
        self.voter_changes.prune_outdated(node);
        let batch = if node.uses_consul_witness() {
            // With a Consul witness, only a leader that decides alone may change the voters (K7).
            let selection = self.voter_selection(node, succession);
            let new_voters = selection.desired_pair(now).filter(|_| node.is_solo);
            new_voters.and_then(|new_voters| voters::batch(&selection, new_voters, None, now))
        } else {
            self.next_voters(node, succession, now)
        };
        let Some(batch) = batch else { return Ok(()) };
        self.tick_started_at = now.mono;
        self.write(node, batch, None, now)
    }

    /// Records that an operator removes this member, unless it is a voter.
    pub(crate) fn retire_learner(&mut self, node: &mut Node, id: &MemberId, now: Now) -> Result<(), LeadershipLost> {
        self.check_lease(now)?;
        let put = turnover::retire_learner(node, id).filter(|_| self.is_active() && !node.disk.has_fault());
        put.map_or(Ok(()), |put| self.write(node, vec![put], None, now))
    }

    /// Counts a tick of the departures record when one is due, and otherwise drops its outdated entries.
    fn age_departures(&mut self, node: &mut Node, succession: &Succession, now: Now) -> Result<(), LeadershipLost> {
        if !self.has_stable_voters(node) || node.disk.has_fault() {
            return Ok(());
        }
        let put = if now.mono >= self.tick_started_at + turnover::tick(node) {
            self.tick_started_at = now.mono;
            turnover::count_tick(&self.voter_selection(node, succession), now)
        } else {
            turnover::prune(&self.voter_selection(node, succession), now)
        };
        put.map_or(Ok(()), |put| self.write(node, vec![put], None, now))
    }

    /// Returns the batch that stores the next voter set. Until it is committed, majorities of both the old and the new
    /// voters are required (R18).
    fn next_voters(&mut self, node: &Node, succession: &Succession, now: Now) -> Option<Vec<Put>> {
        self.followers.next_quorum = None;
        let (_, old_voters) = node.acceptor.voters()?;
        let step = self.voter_selection(node, succession).next_step(old_voters, now)?;
        let new_voters = step.applied_to(old_voters);
        let joint = Quorum::joint(old_voters, &new_voters);
        if !self.prepare_quorum_change(node, Some(&joint), now) {
            return None;
        }
        let swap = if let Step::BeginSwap(swap) = step { Some(swap) } else { None };
        let batch = voters::batch(&self.voter_selection(node, succession), new_voters, swap, now)?;
        self.set_quorum(joint);
        Some(batch)
    }

    /// Whether the leader may switch to this quorum, which must have granted the entire remaining lease. If it has not,
    /// subsequent renewals wait for it.
    pub(crate) fn prepare_quorum_change(&mut self, node: &Node, quorum: Option<&Quorum>, now: Now) -> bool {
        let covers_lease = |quorum| self.renewals.is_covered_by(node, &self.followers, quorum, now);
        let may_switch =
            quorum.is_some_and(|quorum| !node.enforces(Rule::LeaseBeforeVoterChange) || covers_lease(quorum));
        self.followers.next_quorum = quorum.filter(|_| !may_switch).cloned();
        may_switch
    }

    pub(crate) fn set_quorum(&mut self, quorum: Quorum) {
        self.followers.quorum = quorum;
    }

    /// Switches to a quorum of one after the Consul witness lists only this agent.
    pub(crate) fn enter_solo_quorum(&mut self, node: &mut Node, now: Now) -> Result<(), LeadershipLost> {
        self.check_lease(now)?;
        self.followers.next_quorum = None;
        self.set_quorum(node.quorum());
        self.extend_lease(node, now);
        self.writes.pending_batches().into_iter().try_for_each(|seq| self.commit(node, seq, now))
    }

    // Leadership transfer.

    /// Transfers leadership to a lower ID that has been alive long enough and has caught up, unless runs are active.
    fn transfer_to_lower_id(
        &mut self,
        node: &mut Node,
        succession: &Succession,
        now: Now,
    ) -> Result<(), LeadershipLost> {
        if !self.is_idle() || self.postponement == Some(Postponement::ActiveRuns) {
            return Ok(());
        }
        let Some(id) = transfer::settled_successor(node, succession, self, now) else { return Ok(()) };
        let reason = format!("{id} has a lower ID, has been alive for long enough and has caught up");
        self.initiate_transfer(node, LeadershipTransfer { successor: Some(id), waits_for_runs: true }, &reason)
    }

    /// Transfers leadership to `chosen` if that is a candidate, and otherwise to the next one, preferring one that can
    /// replicate. Runs that do not finish in time are interrupted.
    pub(crate) fn start_transfer(
        &mut self,
        node: &mut Node,
        succession: &Succession,
        chosen: Option<&MemberId>,
        reason: &str,
    ) -> Result<(), LeadershipLost> {
        let is_failing =
            |id: &&MemberId| node.peers.get(id).is_some_and(|peer| node.assessment.failing.contains(&peer.instance));
        let others = succession.candidates(node).into_iter().filter(|id| **id != node.me.id);
        let successor = others.min_by_key(|id| (Some(*id) != chosen, is_failing(id))).cloned();
        self.initiate_transfer(node, LeadershipTransfer { successor, waits_for_runs: false }, reason)
    }

    fn initiate_transfer(
        &mut self,
        node: &mut Node,
        transfer: LeadershipTransfer,
        reason: &str,
    ) -> Result<(), LeadershipLost> {
        let LeadershipTransfer { successor, waits_for_runs } = transfer.clone();
        // An immediate transfer replaces one that waits for runs.
        if self.transfer.as_ref().is_some_and(|current| waits_for_runs || !current.waits_for_runs) {
            return Ok(());
        }
        if !self.is_active() {
            return end_term(reason);
        }
        self.transfer = Some(transfer);
        node.outputs.event(Event::TransferLeadership {
            successor,
            reason: reason.to_owned(),
            wait_for_runs: waits_for_runs,
        });
        Ok(())
    }

    /// Gives up a leadership transfer to a lower ID until the postponement is cleared.
    pub(crate) fn postpone_transfer(&mut self, postponement: Option<Postponement>) {
        self.postponement = postponement;
        let abandoned = self.transfer.take_if(|transfer| postponement.is_some() && transfer.waits_for_runs);
        self.postponed_successor = abandoned.and_then(|transfer| transfer.successor);
    }

    /// Returns why a leadership transfer to this member is postponed.
    fn postponement_of(&self, id: &MemberId) -> Option<Postponement> {
        self.postponement.filter(|reason| match reason {
            Postponement::ActiveRuns | Postponement::ChosenLeader => true,
            Postponement::SteppedDown | Postponement::Ineligible => self.postponed_successor.as_ref() == Some(id),
        })
    }
}
