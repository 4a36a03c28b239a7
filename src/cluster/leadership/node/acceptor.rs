//! The voter's side of the protocol: promises, grants, granted leases and stored registers (R1 to R3, R12).
//!
//! The acceptor decides on requests and owns the durable state. It updates its in-memory copy immediately and returns
//! the [`Change`]s to persist. The caller must delay every reply that depends on them until they are on disk.

use std::time::Duration;

use quorate_proto::identity::AgentRole;
use quorate_proto::message::{Process, Put, Register, RejectReason, TombstoneWatermark, VOTERS_KEY, Value, Voters};
use quorate_proto::{BlobHash, Epoch, Seq, WriteVersion};

use crate::durable::{Change, Durable, Promise};
use crate::leadership::departures::Departures;
use crate::leadership::registers::{self, Registers};
use crate::leadership::restore::{self, RESTORED_EPOCHS, Restore};
use crate::leadership::rules::{Rule, Rules};

/// A voter rejects epochs more than this above its latest promise (R5). Reaching that takes 136 years at one claim per
/// second.
const JUMP_MAX: u64 = 1 << 32;
/// How far observed epochs can raise the next claim above the latest promise, so that other voters still accept it.
const OBSERVED_JUMP_MAX: u64 = 1 << 20;
/// The upper bound for epochs, far from overflow (docs/internals/protocol.md, R5).
const EPOCH_MAX: u64 = 1 << 63;

/// The rejection of a request, which changes no state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Rejection {
    pub(crate) reason: RejectReason,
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
    cache: RegisterCache,
    /// Promises recorded by this process, and how many of them are on disk.
    promise_count: u64,
    durable_promise_count: u64,
    applied: AppliedBatches,
    /// The highest epoch observed in any message.
    observed_epoch: Epoch,
    /// Blobs whose reference in a register was overwritten.
    replaced_blobs: Vec<BlobHash>,
}

/// The batches of the promised epoch that are on this disk.
#[derive(Debug, Clone, Default, Hash)]
struct AppliedBatches {
    /// Batches of the promised epoch applied without a gap.
    last_contiguous: Seq,
    /// Applied batches after a gap.
    after_gap: std::collections::BTreeSet<Seq>,
}

/// The lease that this voter grants.
#[derive(Debug, Clone, Hash)]
struct GrantedLease {
    /// The locally configured lease duration (D).
    length: Duration,
    /// End, on the monotonic clock, of the lease granted to the holder of `durable.promised`.
    expires_at: Duration,
    /// The holder whose lease ended early. Messages that were still in flight do not extend that lease.
    released_by: Option<(Epoch, Process)>,
    /// The end of the quiet period, which protects leases from before a restart: only the recorded holder process gets
    /// a grant (R12).
    quiet_until: Duration,
}

/// Facts derived from the registers. They are cached, because they are needed after every input.
#[derive(Debug, Clone, Default, Hash)]
struct RegisterCache {
    /// The decoded voter set register.
    voters: Option<(WriteVersion, Voters)>,
    /// The decoded departures register.
    departures: Departures,
    /// The tombstone watermark in the voter set register (R22).
    watermark: TombstoneWatermark,
    /// The decoded Consul witness register.
    witness_generation: Option<WriteVersion>,
    /// The decoded cluster version register.
    version: Option<u8>,
    /// The registers of the pending and the last restore, decoded once.
    pending_restore: Option<(WriteVersion, Restore)>,
    last_restore: Option<Restore>,
    /// Registers up to this version have been removed.
    collected_through: WriteVersion,
    /// How many registers are tombstones.
    tombstone_count: usize,
}

impl Acceptor {
    pub(crate) fn new(durable: Durable, grant: Duration, rules: Rules, now: Duration) -> Self {
        let epoch = durable.promised.as_ref().map_or(Epoch(0), |p| p.epoch);
        let recorded_lease = durable.promised.as_ref().map_or(Duration::ZERO, |p| p.lease);
        let quiet_period = if rules.enforces(Rule::QuietPeriod) { recorded_lease } else { Duration::ZERO };
        let mut acceptor = Self {
            durable,
            cache: RegisterCache::default(),
            rules,
            agent_role: AgentRole::Agent,
            lease: GrantedLease {
                length: grant,
                expires_at: Duration::ZERO,
                released_by: None,
                quiet_until: now + quiet_period,
            },
            promise_count: 0,
            durable_promise_count: 0,
            applied: AppliedBatches::default(),
            observed_epoch: epoch,
            replaced_blobs: Vec::new(),
        };
        acceptor.decode_registers();
        acceptor.count_tombstones();
        acceptor
    }

    /// Sets the role of this agent.
    pub(crate) fn with_role(self, agent_role: AgentRole) -> Self {
        Self { agent_role, ..self }
    }

    /// Returns the epoch of the latest promise.
    pub(crate) fn promised_epoch(&self) -> Epoch {
        self.durable.promised.as_ref().map_or(Epoch(0), |p| p.epoch)
    }

    /// Returns the holder of the latest promise.
    pub(crate) fn holder(&self) -> Option<&Process> {
        self.durable.promised.as_ref().map(|p| &p.holder)
    }

    /// Returns the highest epoch promised or observed.
    pub(crate) fn highest_epoch(&self) -> Epoch {
        self.observed_epoch.max(self.promised_epoch())
    }

    /// Records an epoch from a message, unless it is implausibly high.
    pub(crate) fn observe_epoch(&mut self, epoch: Epoch) {
        if RESTORED_EPOCHS.contains(&epoch.0) {
            self.observed_epoch = self.observed_epoch.max(epoch);
        } else if self.is_plausible(epoch) {
            let max_epoch = Epoch(self.promised_epoch().0.saturating_add(OBSERVED_JUMP_MAX));
            self.observed_epoch = self.observed_epoch.max(epoch.min(max_epoch));
        }
    }

    /// Ensures that the next claim uses at least this restore epoch.
    pub(crate) fn observe_restore_epoch(&mut self, epoch: Epoch) {
        self.observed_epoch = self.observed_epoch.max(Epoch(epoch.0.saturating_sub(1)));
    }

    /// Returns the version of the locally stored voter set.
    pub(crate) fn voters_version(&self) -> WriteVersion {
        self.cache.voters.as_ref().map_or(WriteVersion::default(), |(write_version, _)| *write_version)
    }

    /// Returns the locally stored voter set.
    pub(crate) fn voters(&self) -> Option<&(WriteVersion, Voters)> {
        self.cache.voters.as_ref()
    }

    /// Returns the locally stored record of the members that left or lost their votes.
    pub(crate) fn departures(&self) -> &Departures {
        &self.cache.departures
    }

    /// Applies changes to the in-memory durable state, and refreshes the cached values derived from the registers.
    pub(crate) fn apply(&mut self, changes: &[Change]) {
        for change in changes {
            change.clone().apply(&mut self.durable);
        }
        self.refresh_cache(changes);
        self.count_tombstones();
    }

    /// Returns the blobs whose references were overwritten since the last call.
    pub(crate) fn take_replaced_blobs(&mut self) -> Vec<BlobHash> {
        std::mem::take(&mut self.replaced_blobs)
    }

    /// Refreshes the cached register values if any of these changes affects them.
    fn refresh_cache(&mut self, changes: &[Change]) {
        let affects_cache = |change: &Change| match change {
            Change::Register { key, .. } | Change::Remove { key } => [
                VOTERS_KEY,
                registers::CONSUL_WITNESS_KEY,
                registers::DEPARTURES_KEY,
                registers::VERSION_KEY,
                restore::PENDING_KEY,
                restore::DONE_KEY,
            ]
            .contains(&key.as_str()),
            _ => false,
        };
        if changes.iter().any(affects_cache) {
            self.decode_registers();
        }
    }

    fn decode_registers(&mut self) {
        let decoded = registers::voters(&self.durable.registers);
        self.cache.watermark = decoded.as_ref().map_or(TombstoneWatermark::default(), |(_, _, watermark)| *watermark);
        self.cache.voters = decoded.map(|(write_version, voters, _)| (write_version, voters));
        let voters = self.cache.voters.as_ref().map_or(&[][..], |(_, voters)| &voters.0);
        self.cache.departures = Departures::read(&self.durable.registers, voters);
        self.cache.witness_generation = registers::consul_witness_generation(&self.durable.registers);
        self.cache.version = registers::version(&self.durable.registers);
        self.cache.pending_restore = Restore::read(&self.durable.registers, restore::PENDING_KEY);
        self.cache.last_restore = Restore::read(&self.durable.registers, restore::DONE_KEY).map(|(_, last)| last);
    }

    fn count_tombstones(&mut self) {
        self.cache.tombstone_count = self.durable.registers.values().filter(|(_, value)| value.is_none()).count();
    }

    /// Returns the tombstone watermark from the voter set register (R22).
    pub(crate) fn tombstone_watermark(&self) -> TombstoneWatermark {
        self.cache.watermark
    }

    /// Returns the version since which the Consul witness has been in effect (K7).
    pub(crate) fn witness_generation(&self) -> Option<WriteVersion> {
        self.cache.witness_generation
    }

    /// Returns the locally stored cluster version.
    pub(crate) fn version(&self) -> Option<u8> {
        self.cache.version
    }

    /// Returns the decided but incomplete restore, with the version of its register.
    pub(crate) fn pending_restore(&self) -> Option<&(WriteVersion, Restore)> {
        self.cache.pending_restore.as_ref()
    }

    /// The last complete restore.
    pub(crate) fn last_restore(&self) -> Option<&Restore> {
        self.cache.last_restore.as_ref()
    }

    /// How many registers are tombstones.
    pub(crate) fn tombstone_count(&self) -> usize {
        self.cache.tombstone_count
    }

    /// Stores one register if it is newer than the stored one and above the tombstone watermark.
    fn store_if_newer(
        &mut self,
        key: &str,
        version: WriteVersion,
        value: Option<&Value>,
        force: bool,
    ) -> Option<Change> {
        if self.agent_role == AgentRole::Witness && key != VOTERS_KEY && !self.rules.enforces(Rule::WitnessPersists) {
            return None;
        }
        let existing = self.durable.registers.get_mut(key);
        let is_below_watermark = version <= self.cache.watermark.obsolete_up_to
            && key != VOTERS_KEY
            && self.rules.enforces(Rule::DeleteBelowWatermark);
        if !force && (is_below_watermark || existing.as_deref().is_some_and(|(existing, _)| *existing >= version)) {
            return None;
        }
        let register = (version, value.cloned());
        let old = match existing {
            Some(existing) => Some(std::mem::replace(existing, register)),
            None => self.durable.registers.insert(key.to_owned(), register),
        };
        let was_deleted = matches!(old, Some((_, None)));
        self.cache.tombstone_count =
            (self.cache.tombstone_count + usize::from(value.is_none())).saturating_sub(usize::from(was_deleted));
        self.replaced_blobs.extend(old.and_then(|(_, old)| old?.blob()).map(|(hash, _)| hash));
        Some(Change::Register { key: key.to_owned(), version, value: value.cloned() })
    }

    /// Removes garbage-collected registers in the same transaction that stores the new watermark (R22).
    fn collect_tombstones(&mut self, changes: &mut Vec<Change>) {
        let gc_watermark = self.cache.watermark.collected_up_to;
        if gc_watermark <= self.cache.collected_through {
            return;
        }
        self.cache.collected_through = gc_watermark;
        let replaced_blobs = &mut self.replaced_blobs;
        self.durable.registers.retain(|key, (write_version, value)| {
            let keep = *write_version > gc_watermark || key == VOTERS_KEY;
            if !keep {
                replaced_blobs.extend(value.as_ref().and_then(Value::blob).map(|(hash, _)| hash));
                changes.push(Change::Remove { key: key.clone() });
            }
            keep
        });
        self.refresh_cache(changes);
        self.count_tombstones();
    }

    pub(crate) fn registers(&self) -> &Registers {
        &self.durable.registers
    }

    /// Returns when the locally granted lease expires.
    pub(crate) fn lease_until(&self) -> Duration {
        self.lease.expires_at
    }

    /// Returns when the leases that this voter granted before its restart are guaranteed to have expired.
    pub(crate) fn quiet_until(&self) -> Duration {
        self.lease.quiet_until
    }

    /// Highest batch of the promised epoch applied without a gap.
    pub(crate) fn applied(&self) -> Seq {
        self.applied.last_contiguous
    }

    /// Whether this member has followed the promised epoch from its beginning, or has caught up with it since.
    pub(crate) fn has_caught_up(&self) -> bool {
        self.applied() > Seq(0)
    }

    /// Whether a correct member can have reached this epoch. A new data directory with no promise and no voter set has
    /// no baseline, so it trusts the leader of the cluster that it joins.
    pub(crate) fn is_plausible(&self, epoch: Epoch) -> bool {
        let is_new = self.durable.promised.is_none() && self.cache.voters.is_none();
        let is_near = epoch.0 <= self.promised_epoch().0.saturating_add(JUMP_MAX);
        epoch.0 < EPOCH_MAX && (is_new || is_near || RESTORED_EPOCHS.contains(&epoch.0))
    }

    /// Checks, without changing state, whether promising `epoch` to `claimant` would conflict with an earlier promise
    /// or lease (R1, R12).
    pub(crate) fn check_promise(&self, epoch: Epoch, claimant: &Process, now: Duration) -> Result<(), Rejection> {
        let reject = |reason, until: Duration| Err(Rejection { reason, remaining: until.saturating_sub(now) });
        if !self.is_plausible(epoch) {
            return reject(RejectReason::Jump, now);
        }
        let is_same_holder = self.holder().is_some_and(|holder| self.is_same_process(holder, claimant));
        let is_epoch_exclusive = self.rules.enforces(Rule::OneClaimantPerEpoch);
        let is_epoch_acceptable = epoch > self.promised_epoch()
            || (epoch == self.promised_epoch() && (is_same_holder || !is_epoch_exclusive));
        if !is_epoch_acceptable {
            return reject(RejectReason::Promised, now.max(self.lease.expires_at));
        }
        if !is_same_holder && self.lease.expires_at > now {
            return reject(RejectReason::LeaseRuns, self.lease.expires_at);
        }
        if !is_same_holder && self.lease.quiet_until > now {
            return reject(RejectReason::Quiet, self.lease.quiet_until);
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
    ) -> Result<(Duration, Vec<Change>), Rejection> {
        self.check_promise(epoch, claimant, now)?;
        if self.is_lease_released() && self.promised_epoch() == epoch && self.holder() == Some(claimant) {
            return Ok((Duration::ZERO, Vec::new()));
        }
        let lease = self.lease.length.min(requested_lease);
        // A late claim may ask for less time than a renewal has granted since. It does not shorten the lease.
        self.lease.expires_at = self.lease.expires_at.max(now + lease);
        if self.promised_epoch() == epoch && self.holder() == Some(claimant) {
            return Ok((lease, Vec::new()));
        }
        Ok((lease, vec![self.record_promise(epoch, claimant, lease)]))
    }

    fn is_same_process(&self, left: &Process, right: &Process) -> bool {
        let is_same_boot = left.boot == right.boot || !self.rules.enforces(Rule::BootNonce);
        left.id == right.id && left.instance == right.instance && is_same_boot
    }

    fn record_promise(&mut self, epoch: Epoch, holder: &Process, lease: Duration) -> Change {
        let promise = Promise { epoch, holder: holder.clone(), lease };
        self.durable.promised = Some(promise.clone());
        self.promise_count += 1;
        self.observed_epoch = self.observed_epoch.max(epoch);
        self.applied.last_contiguous = Seq(0);
        self.applied.after_gap.clear();
        Change::Promise(promise)
    }

    /// Returns the number of the latest promise, for `handle_durable`.
    pub(crate) fn promise_number(&self) -> u64 {
        self.promise_count
    }

    /// Records that the promises up to `number` are on disk.
    pub(crate) fn handle_durable(&mut self, number: u64) {
        self.durable_promise_count = self.durable_promise_count.max(number);
    }

    /// Whether the current promise is on disk.
    pub(crate) fn is_promise_durable(&self) -> bool {
        self.durable_promise_count == self.promise_count || !self.rules.enforces(Rule::PromiseIsDurable)
    }

    /// Whether the current promise is for this epoch and this process, and is on disk.
    pub(crate) fn has_durable_promise_to(&self, epoch: Epoch, holder: &Process) -> bool {
        self.is_promise_durable() && self.promised_epoch() == epoch && self.holder() == Some(holder)
    }

    /// Extends the lease from the time that the grant or renewal is sent (R12), and returns its duration. The duration
    /// never exceeds the recorded one, because this voter waits only that long after a restart.
    pub(crate) fn extend_lease(&mut self, requested_lease: Duration, now: Duration) -> Duration {
        if self.is_lease_released() {
            return Duration::ZERO;
        }
        let recorded_lease = self.durable.promised.as_ref().map_or(Duration::ZERO, |p| p.lease);
        let lease = self.lease.length.min(requested_lease).min(recorded_lease);
        self.lease.expires_at = self.lease.expires_at.max(now + lease);
        lease
    }

    /// Whether the holder of the latest promise has reported that it stopped acting.
    pub(crate) fn is_lease_released(&self) -> bool {
        let latest_promise = self.durable.promised.as_ref();
        self.lease
            .released_by
            .as_ref()
            .is_some_and(|(epoch, holder)| latest_promise.is_some_and(|p| p.epoch == *epoch && p.holder == *holder))
    }

    /// Abandons this agent's claim of `epoch`, so that nothing waits for its lease, even after a restart. Other
    /// promises are unaffected.
    pub(crate) fn abandon_claim(&mut self, epoch: Epoch, local_process: &Process) -> Vec<Change> {
        let is_holder = self.promised_epoch() == epoch && self.holder() == Some(local_process);
        if is_holder { vec![self.record_promise(epoch, local_process, Duration::ZERO)] } else { Vec::new() }
    }

    /// Discards the granted lease. Used only when the simulator disables `Rule::SoloWaitsForLease`.
    pub(crate) fn clear_lease(&mut self) {
        (self.lease.expires_at, self.lease.quiet_until) = (Duration::ZERO, Duration::ZERO);
    }

    /// Ends the lease of a holder that has stopped acting (R16). Returns whether this voter had granted that lease.
    pub(crate) fn release(&mut self, epoch: Epoch, holder: &Process, now: Duration) -> bool {
        let is_holder = self.promised_epoch() == epoch && self.holder() == Some(holder);
        if is_holder {
            self.lease.released_by = Some((epoch, holder.clone()));
            self.lease.expires_at = self.lease.expires_at.min(now);
            self.lease.quiet_until = self.lease.quiet_until.min(now);
        }
        is_holder
    }

    /// Accepts a batch only from the leader of the promised epoch, or of a newer epoch, which is then also promised
    /// (R3).
    pub(crate) fn write(
        &mut self,
        epoch: Epoch,
        seq: Seq,
        entries: &[Put],
        leader: &Process,
    ) -> Result<Vec<Change>, Rejection> {
        let mut changes = self.follow(epoch, leader)?;
        let write_version = WriteVersion { epoch, seq };
        for Put { key, value } in entries {
            changes.extend(self.store_if_newer(
                key,
                write_version,
                value.as_ref(),
                !self.rules.enforces(Rule::RejectStaleEpoch),
            ));
        }
        self.refresh_cache(&changes);
        self.collect_tombstones(&mut changes);
        Ok(changes)
    }

    /// Copies registers from the leader of `epoch` during catch-up, preserving their versions.
    pub(crate) fn catch_up(
        &mut self,
        epoch: Epoch,
        incoming: Vec<Register>,
        leader: &Process,
    ) -> Result<Vec<Change>, Rejection> {
        let mut changes = self.follow(epoch, leader)?;
        for Register { key, version, value } in incoming {
            changes.extend(self.store_if_newer(&key, version, value.as_ref(), false));
        }
        self.refresh_cache(&changes);
        self.collect_tombstones(&mut changes);
        Ok(changes)
    }

    /// Rejects an older epoch and promises a newer one (R3). Also reassigns an equal epoch that was promised to another
    /// claimant: only the winner of an epoch writes, so that claimant lost, and this voter would otherwise be stuck
    /// with it.
    fn follow(&mut self, epoch: Epoch, leader: &Process) -> Result<Vec<Change>, Rejection> {
        let reject = |reason| Err(Rejection { reason, remaining: Duration::ZERO });
        if !self.is_plausible(epoch) {
            return reject(RejectReason::Jump);
        }
        if epoch == self.promised_epoch() && self.holder() == Some(leader) {
            return Ok(Vec::new());
        }
        if epoch >= self.promised_epoch() {
            return Ok(vec![self.record_promise(epoch, leader, self.lease.length)]);
        }
        if self.rules.enforces(Rule::RejectStaleEpoch) { reject(RejectReason::Promised) } else { Ok(Vec::new()) }
    }

    /// Records that a batch of the promised epoch is on disk.
    pub(crate) fn handle_applied(&mut self, epoch: Epoch, seq: Seq) {
        if epoch == self.promised_epoch() {
            self.applied.after_gap.insert(seq);
            self.close_gaps();
        }
    }

    /// Records that all batches of the promised epoch through `last_seq` are on disk.
    pub(crate) fn handle_caught_up(&mut self, epoch: Epoch, last_seq: Seq) {
        if epoch == self.promised_epoch() {
            self.applied.last_contiguous = self.applied.last_contiguous.max(last_seq);
            self.close_gaps();
        }
    }

    fn close_gaps(&mut self) {
        while self.applied.after_gap.remove(&self.applied.last_contiguous.next()) {
            self.applied.last_contiguous = self.applied.last_contiguous.next();
        }
        self.applied.after_gap = self.applied.after_gap.split_off(&self.applied.last_contiguous.next());
    }
}

#[cfg(test)]
mod tests;
