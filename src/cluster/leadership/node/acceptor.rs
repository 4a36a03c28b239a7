//! The voter's side of the protocol: promises, grants, granted leases and stored registers (R1 to R3, R12).
//!
//! The acceptor decides on requests and owns the durable state. It updates its in-memory copy immediately and returns
//! the [`Change`]s to persist. The caller must delay every reply that depends on them until they are on disk.

use std::time::Duration;

use quorate_proto::identity::AgentRole;
use quorate_proto::message::{Process, Put, RefuseReason, Register, TombstoneWatermark, VOTERS_KEY, Value, Voters};
use quorate_proto::{BlobHash, Epoch, Seq, WriteVersion};

use crate::durable::{Change, Durable, Promise};
use crate::leadership::registers::{self, Registers};
use crate::leadership::restore::{self, RESTORED_EPOCHS, Restore};
use crate::leadership::rules::{Rule, Rules};

/// A voter rejects epochs more than this above its latest promise (R5). Reaching that takes 136 years at one claim per
/// second.
const JUMP_MAX: u64 = 1 << 32;
/// How far observed epochs can raise the next claim above the latest promise, so that other voters still accept it.
const OBSERVED_JUMP_MAX: u64 = 1 << 20;
/// The upper bound for epochs, far from overflow (docs/protocol.md, R5).
const EPOCH_MAX: u64 = 1 << 63;

/// The rejection of a request, which changes no state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Refusal {
    pub(crate) reason: RefuseReason,
    /// The remaining time of the lease or quiet period that prevents the grant.
    pub(crate) remaining: Duration,
}

/// What this agent has promised, granted and stored as a voter.
#[derive(Debug, Clone, Hash)]
pub(crate) struct Acceptor {
    pub(crate) durable: Durable,
    lease: GrantedLease,
    rules: Rules,
    agent_role: AgentRole,
    summary: Summary,
    /// Promises recorded by this process, and how many of them are on disk.
    promises: u64,
    durable_promises: u64,
    applied: Applied,
    /// The highest epoch observed in any message.
    observed_epoch: Epoch,
    /// Blobs whose reference in a register was overwritten.
    replaced_blobs: Vec<BlobHash>,
}

/// The batches of the promised epoch that are on this disk.
#[derive(Debug, Clone, Default, Hash)]
struct Applied {
    /// Batches of the promised epoch applied without a gap.
    upto: Seq,
    /// Applied batches after a gap.
    after_gap: std::collections::BTreeSet<Seq>,
}

/// The lease that this voter grants.
#[derive(Debug, Clone, Hash)]
struct GrantedLease {
    /// The locally configured lease duration (D).
    length: Duration,
    /// End, on the monotonic clock, of the lease granted to the holder of `durable.promised`.
    until: Duration,
    /// The holder whose lease ended early. Messages that were still in flight do not extend that lease.
    ended: Option<(Epoch, Process)>,
    /// The end of the quiet period, which protects leases from before a restart: only the recorded holder process gets
    /// a grant (R12).
    quiet_until: Duration,
}

/// Facts derived from the registers. They are cached, because they are needed after every input.
#[derive(Debug, Clone, Default, Hash)]
struct Summary {
    /// The decoded voter set register.
    voters: Option<(WriteVersion, Voters)>,
    /// The tombstone watermark in the voter set register (R22).
    watermark: TombstoneWatermark,
    /// The decoded tiebreaker register.
    tiebreaker: Option<WriteVersion>,
    /// The decoded cluster version register.
    version: Option<u8>,
    /// The registers of the pending and the last restore, decoded once.
    pending_restore: Option<(WriteVersion, Restore)>,
    last_restore: Option<Restore>,
    /// Registers up to this version have been removed.
    removed: WriteVersion,
    /// How many registers are tombstones.
    deleted: usize,
}

impl Acceptor {
    pub(crate) fn new(durable: Durable, grant: Duration, rules: Rules, now: Duration) -> Self {
        let epoch = durable.promised.as_ref().map_or(Epoch(0), |p| p.epoch);
        let recorded = durable.promised.as_ref().map_or(Duration::ZERO, |p| p.lease);
        let quiet = if rules.enforces(Rule::QuietPeriod) { recorded } else { Duration::ZERO };
        let mut acceptor = Self {
            durable,
            summary: Summary::default(),
            rules,
            agent_role: AgentRole::Agent,
            lease: GrantedLease { length: grant, until: Duration::ZERO, ended: None, quiet_until: now + quiet },
            promises: 0,
            durable_promises: 0,
            applied: Applied::default(),
            observed_epoch: epoch,
            replaced_blobs: Vec::new(),
        };
        acceptor.decode_registers();
        acceptor.count_deleted();
        acceptor
    }

    /// Sets the role of this agent.
    pub(crate) fn with_role(self, agent_role: AgentRole) -> Self {
        Self { agent_role, ..self }
    }

    /// Returns the epoch of the latest promise.
    pub(crate) fn promised(&self) -> Epoch {
        self.durable.promised.as_ref().map_or(Epoch(0), |p| p.epoch)
    }

    /// Returns the holder of the latest promise.
    pub(crate) fn holder(&self) -> Option<&Process> {
        self.durable.promised.as_ref().map(|p| &p.holder)
    }

    /// Returns the highest epoch promised or observed.
    pub(crate) fn highest_epoch(&self) -> Epoch {
        self.observed_epoch.max(self.promised())
    }

    /// Records an epoch from a message, unless it is implausibly high.
    pub(crate) fn observe_epoch(&mut self, epoch: Epoch) {
        if RESTORED_EPOCHS.contains(&epoch.0) {
            self.observed_epoch = self.observed_epoch.max(epoch);
        } else if self.is_plausible(epoch) {
            let most = Epoch(self.promised().0.saturating_add(OBSERVED_JUMP_MAX));
            self.observed_epoch = self.observed_epoch.max(epoch.min(most));
        }
    }

    /// Ensures that the next claim uses at least this restore epoch.
    pub(crate) fn observe_restore_epoch(&mut self, epoch: Epoch) {
        self.observed_epoch = self.observed_epoch.max(Epoch(epoch.0.saturating_sub(1)));
    }

    /// Returns the version of the locally stored voter set.
    pub(crate) fn voters_version(&self) -> WriteVersion {
        self.summary.voters.as_ref().map_or(WriteVersion::default(), |(write_version, _)| *write_version)
    }

    /// Returns the locally stored voter set.
    pub(crate) fn voters(&self) -> Option<&(WriteVersion, Voters)> {
        self.summary.voters.as_ref()
    }

    /// Applies changes to the in-memory durable state, and refreshes the cached values derived from the registers.
    pub(crate) fn apply(&mut self, changes: &[Change]) {
        for change in changes {
            change.clone().apply(&mut self.durable);
        }
        self.refresh_summary(changes);
        self.count_deleted();
    }

    /// Returns the blobs whose references were overwritten since the last call.
    pub(crate) fn take_replaced(&mut self) -> Vec<BlobHash> {
        std::mem::take(&mut self.replaced_blobs)
    }

    /// Refreshes the cached register values if any of these changes affects them.
    fn refresh_summary(&mut self, changes: &[Change]) {
        let is_decoded = |change: &Change| match change {
            Change::Register { key, .. } | Change::Forget { key } => {
                [VOTERS_KEY, registers::TIEBREAKER_KEY, registers::VERSION_KEY, restore::PENDING_KEY, restore::DONE_KEY]
                    .contains(&key.as_str())
            }
            _ => false,
        };
        if changes.iter().any(is_decoded) {
            self.decode_registers();
        }
    }

    fn decode_registers(&mut self) {
        let read = registers::voters(&self.durable.registers, self.rules);
        self.summary.watermark = read.as_ref().map_or(TombstoneWatermark::default(), |(_, _, watermark)| *watermark);
        self.summary.voters = read.map(|(write_version, voters, _)| (write_version, voters));
        self.summary.tiebreaker = registers::tiebreaker_generation(&self.durable.registers);
        self.summary.version = registers::version(&self.durable.registers);
        self.summary.pending_restore = Restore::read(&self.durable.registers, restore::PENDING_KEY);
        self.summary.last_restore = Restore::read(&self.durable.registers, restore::DONE_KEY).map(|(_, last)| last);
    }

    fn count_deleted(&mut self) {
        self.summary.deleted = self.durable.registers.values().filter(|(_, value)| value.is_none()).count();
    }

    /// Returns the tombstone watermark from the voter set register (R22).
    pub(crate) fn tombstone_watermark(&self) -> TombstoneWatermark {
        self.summary.watermark
    }

    /// Returns the version since which the Consul witness has been in effect (K7).
    pub(crate) fn tiebreaker_generation(&self) -> Option<WriteVersion> {
        self.summary.tiebreaker
    }

    /// Returns the locally stored cluster version.
    pub(crate) fn version(&self) -> Option<u8> {
        self.summary.version
    }

    /// Returns the decided but incomplete restore, with the version of its register.
    pub(crate) fn pending_restore(&self) -> Option<&(WriteVersion, Restore)> {
        self.summary.pending_restore.as_ref()
    }

    /// The last complete restore.
    pub(crate) fn last_restore(&self) -> Option<&Restore> {
        self.summary.last_restore.as_ref()
    }

    /// How many registers are tombstones.
    pub(crate) fn tombstone_count(&self) -> usize {
        self.summary.deleted
    }

    /// Stores one register if it is newer than the stored one and above the tombstone watermark.
    fn store_if_newer(
        &mut self,
        key: &str,
        stamp: WriteVersion,
        value: Option<&Value>,
        always: bool,
    ) -> Option<Change> {
        if self.agent_role == AgentRole::Witness && key != VOTERS_KEY && !self.rules.enforces(Rule::WitnessKeeps) {
            return None;
        }
        let existing = self.durable.registers.get(key);
        let is_below_watermark = stamp <= self.summary.watermark.upto
            && key != VOTERS_KEY
            && self.rules.supports_watermark()
            && self.rules.enforces(Rule::BelowIsDeleted);
        if !always && (is_below_watermark || existing.is_some_and(|(existing, _)| *existing >= stamp)) {
            return None;
        }
        let old = self.durable.registers.insert(key.to_owned(), (stamp, value.cloned()));
        let was_deleted = matches!(old, Some((_, None)));
        self.summary.deleted =
            (self.summary.deleted + usize::from(value.is_none())).saturating_sub(usize::from(was_deleted));
        self.replaced_blobs.extend(old.and_then(|(_, old)| old?.blob()).map(|(hash, _)| hash));
        Some(Change::Register { key: key.to_owned(), stamp, value: value.cloned() })
    }

    /// Removes garbage-collected registers in the same transaction that stores the new watermark (R22).
    fn collect_tombstones(&mut self, changes: &mut Vec<Change>) {
        let upto = self.summary.watermark.forgotten;
        if upto <= self.summary.removed || !self.rules.supports_watermark() {
            return;
        }
        self.summary.removed = upto;
        let replaced = &mut self.replaced_blobs;
        self.durable.registers.retain(|key, (write_version, value)| {
            let stays = *write_version > upto || key == VOTERS_KEY;
            if !stays {
                replaced.extend(value.as_ref().and_then(Value::blob).map(|(hash, _)| hash));
                changes.push(Change::Forget { key: key.clone() });
            }
            stays
        });
        self.refresh_summary(changes);
        self.count_deleted();
    }

    pub(crate) fn registers(&self) -> &Registers {
        &self.durable.registers
    }

    /// Returns when the locally granted lease expires.
    pub(crate) fn lease_until(&self) -> Duration {
        self.lease.until
    }

    /// Returns when the leases that this voter granted before its restart are guaranteed to have expired.
    pub(crate) fn quiet_until(&self) -> Duration {
        self.lease.quiet_until
    }

    /// Highest batch of the promised epoch applied without a gap.
    pub(crate) fn applied(&self) -> Seq {
        self.applied.upto
    }

    /// Whether a correct member can have reached this epoch. A new data directory with no promise and no voter set has
    /// no baseline, so it trusts the leader of the cluster that it joins.
    pub(crate) fn is_plausible(&self, epoch: Epoch) -> bool {
        let is_new = self.durable.promised.is_none() && self.summary.voters.is_none();
        let is_near = epoch.0 <= self.promised().0.saturating_add(JUMP_MAX);
        epoch.0 < EPOCH_MAX && (is_new || is_near || RESTORED_EPOCHS.contains(&epoch.0))
    }

    /// Checks, without changing state, whether promising `epoch` to `claimant` would conflict with an earlier promise
    /// or lease (R1, R12).
    pub(crate) fn would_promise(&self, epoch: Epoch, claimant: &Process, now: Duration) -> Result<(), Refusal> {
        let refuse = |reason, until: Duration| Err(Refusal { reason, remaining: until.saturating_sub(now) });
        if !self.is_plausible(epoch) {
            return refuse(RefuseReason::Jump, now);
        }
        let same = self.holder().is_some_and(|holder| self.is_same_process(holder, claimant));
        let again = self.rules.enforces(Rule::OneClaimantPerEpoch);
        let newer = epoch > self.promised() || (epoch == self.promised() && (same || !again));
        if !newer {
            return refuse(RefuseReason::Promised, now.max(self.lease.until));
        }
        if !same && self.lease.until > now {
            return refuse(RefuseReason::LeaseRuns, self.lease.until);
        }
        if !same && self.lease.quiet_until > now {
            return refuse(RefuseReason::Quiet, self.lease.quiet_until);
        }
        Ok(())
    }

    /// Promises the epoch and starts the lease (R1). The change must be durable before the reply is sent (R2).
    pub(crate) fn promise(
        &mut self,
        epoch: Epoch,
        claimant: &Process,
        requested_lease: Duration,
        now: Duration,
    ) -> Result<(Duration, Vec<Change>), Refusal> {
        self.would_promise(epoch, claimant, now)?;
        if self.is_lease_released() && self.promised() == epoch && self.holder() == Some(claimant) {
            return Ok((Duration::ZERO, Vec::new()));
        }
        let lease = self.lease.length.min(requested_lease);
        // A late claim may ask for less time than a renewal has granted since. It does not shorten the lease.
        self.lease.until = self.lease.until.max(now + lease);
        if self.promised() == epoch && self.holder() == Some(claimant) {
            return Ok((lease, Vec::new()));
        }
        Ok((lease, vec![self.record_promise(epoch, claimant, lease)]))
    }

    fn is_same_process(&self, one: &Process, other: &Process) -> bool {
        let boot = one.boot == other.boot || !self.rules.enforces(Rule::BootNonce);
        one.id == other.id && one.instance == other.instance && boot
    }

    fn record_promise(&mut self, epoch: Epoch, holder: &Process, lease: Duration) -> Change {
        let promise = Promise { epoch, holder: holder.clone(), lease };
        self.durable.promised = Some(promise.clone());
        self.promises += 1;
        self.observed_epoch = self.observed_epoch.max(epoch);
        self.applied.upto = Seq(0);
        self.applied.after_gap.clear();
        Change::Promise(promise)
    }

    /// Returns the number of the latest promise, for `handle_durable`.
    pub(crate) fn promise_number(&self) -> u64 {
        self.promises
    }

    /// Records that the promises up to `number` are on disk.
    pub(crate) fn handle_durable(&mut self, number: u64) {
        self.durable_promises = self.durable_promises.max(number);
    }

    /// Whether the current promise is for this epoch and this process, and is on disk.
    pub(crate) fn has_durable_promise_to(&self, epoch: Epoch, holder: &Process) -> bool {
        let durable = self.durable_promises == self.promises || !self.rules.enforces(Rule::PromiseIsDurable);
        durable && self.promised() == epoch && self.holder() == Some(holder)
    }

    /// Extends the lease from the time that the grant or renewal is sent (R12), and returns its duration. The duration
    /// never exceeds the recorded one, because this voter waits only that long after a restart.
    pub(crate) fn extend_lease(&mut self, requested_lease: Duration, now: Duration) -> Duration {
        if self.is_lease_released() {
            return Duration::ZERO;
        }
        let recorded = self.durable.promised.as_ref().map_or(Duration::ZERO, |p| p.lease);
        let lease = self.lease.length.min(requested_lease).min(recorded);
        self.lease.until = self.lease.until.max(now + lease);
        lease
    }

    /// Whether the holder of the latest promise has reported that it stopped acting.
    pub(crate) fn is_lease_released(&self) -> bool {
        let newest = self.durable.promised.as_ref();
        self.lease
            .ended
            .as_ref()
            .is_some_and(|(epoch, holder)| newest.is_some_and(|p| p.epoch == *epoch && p.holder == *holder))
    }

    /// Abandons this agent's claim of `epoch`, so that nothing waits for its lease, even after a restart. Other
    /// promises are unaffected.
    pub(crate) fn abandon_claim(&mut self, epoch: Epoch, me: &Process) -> Vec<Change> {
        let ours = self.promised() == epoch && self.holder() == Some(me);
        if ours { vec![self.record_promise(epoch, me, Duration::ZERO)] } else { Vec::new() }
    }

    /// Discards the granted lease. Used only when the simulator disables `Rule::TakeWaits`.
    pub(crate) fn clear_lease(&mut self) {
        (self.lease.until, self.lease.quiet_until) = (Duration::ZERO, Duration::ZERO);
    }

    /// Ends the lease of a holder that has stopped acting (R16). Returns whether this voter had granted that lease.
    pub(crate) fn release(&mut self, epoch: Epoch, holder: &Process, now: Duration) -> bool {
        let ours = self.promised() == epoch && self.holder() == Some(holder);
        if ours {
            self.lease.ended = Some((epoch, holder.clone()));
            self.lease.until = self.lease.until.min(now);
            self.lease.quiet_until = self.lease.quiet_until.min(now);
        }
        ours
    }

    /// Accepts a batch only from the leader of the promised epoch, or of a newer epoch, which is then also promised
    /// (R3).
    pub(crate) fn write(
        &mut self,
        epoch: Epoch,
        seq: Seq,
        entries: &[Put],
        leader: &Process,
    ) -> Result<Vec<Change>, Refusal> {
        let mut changes = self.follow(epoch, leader)?;
        let write_version = WriteVersion { epoch, seq };
        for Put { key, value } in entries {
            changes.extend(self.store_if_newer(
                key,
                write_version,
                value.as_ref(),
                !self.rules.enforces(Rule::StaleEpochIsRefused),
            ));
        }
        self.refresh_summary(&changes);
        self.collect_tombstones(&mut changes);
        Ok(changes)
    }

    /// Copies registers from the leader of `epoch` during catch-up, preserving their versions.
    pub(crate) fn catch_up(
        &mut self,
        epoch: Epoch,
        incoming: Vec<Register>,
        leader: &Process,
    ) -> Result<Vec<Change>, Refusal> {
        let mut changes = self.follow(epoch, leader)?;
        for Register { key, stamp, value } in incoming {
            changes.extend(self.store_if_newer(&key, stamp, value.as_ref(), false));
        }
        self.refresh_summary(&changes);
        self.collect_tombstones(&mut changes);
        Ok(changes)
    }

    /// Rejects an older epoch and promises a newer one (R3). Also reassigns an equal epoch that was promised to another
    /// claimant: only the winner of an epoch writes, so that claimant lost, and this voter would otherwise be stuck
    /// with it.
    fn follow(&mut self, epoch: Epoch, leader: &Process) -> Result<Vec<Change>, Refusal> {
        let refuse = |reason| Err(Refusal { reason, remaining: Duration::ZERO });
        if !self.is_plausible(epoch) {
            return refuse(RefuseReason::Jump);
        }
        if epoch == self.promised() && self.holder() == Some(leader) {
            return Ok(Vec::new());
        }
        if epoch >= self.promised() {
            return Ok(vec![self.record_promise(epoch, leader, self.lease.length)]);
        }
        if self.rules.enforces(Rule::StaleEpochIsRefused) { refuse(RefuseReason::Promised) } else { Ok(Vec::new()) }
    }

    /// Records that a batch of the promised epoch is on disk.
    pub(crate) fn handle_applied(&mut self, epoch: Epoch, seq: Seq) {
        if epoch == self.promised() {
            self.applied.after_gap.insert(seq);
            self.close_gaps();
        }
    }

    /// Records that all batches of the promised epoch through `last_seq` are on disk.
    pub(crate) fn handle_caught_up(&mut self, epoch: Epoch, upto: Seq) {
        if epoch == self.promised() {
            self.applied.upto = self.applied.upto.max(upto);
            self.close_gaps();
        }
    }

    fn close_gaps(&mut self) {
        while self.applied.after_gap.remove(&self.applied.upto.next()) {
            self.applied.upto = self.applied.upto.next();
        }
        self.applied.after_gap = self.applied.after_gap.split_off(&self.applied.upto.next());
    }
}

#[cfg(test)]
mod tests;
