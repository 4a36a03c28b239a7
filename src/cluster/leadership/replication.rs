//! Replication: a member stores its leader's batches, and [`pull`]s what it has missed. The leader's side is [`writes`]
//! and [`tombstones`]. In a large cluster, most members get their batches from a [`relay`].
//!
//! A register that references a blob is accepted only once the blob is on the local disk. Until then, the message is
//! buffered: a write is not acknowledged, and a catch-up does not finish. A majority that stores a register therefore
//! always has its blob too (I4, I5).

mod pull;
pub(super) mod recovery_parts;
pub(super) mod relay;
pub(super) mod tombstones;
pub(super) mod writes;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use quorate_proto::message::{Body, Process, Put, Register, RejectReason, Round, Value};
use quorate_proto::{BlobHash, Epoch, Seq, WriteVersion};

use self::pull::{LargeResponses, PendingPull};
use self::recovery_parts::ReceivedParts;
use self::relay::Relay;
use super::election::window::millis;
use super::election::{Election, Role};
use super::node::acceptor::Rejection;
use super::node::{AfterPersist, Node};
use super::{Output, registers};
use crate::Now;
use crate::collections::Collect as _;

/// The maximum number of writes that wait for blobs. Further writes are dropped: the leader retries them, or this
/// member catches up later.
const BUFFERED_WRITES_MAX: usize = 256;

/// A received batch.
#[derive(Debug, Clone, Hash)]
pub(crate) struct Batch {
    /// The address of the leader or its relay. That member has the large values.
    pub(crate) addr: SocketAddr,
    pub(crate) leader: Process,
    pub(crate) epoch: Epoch,
    pub(crate) seq: Seq,
    pub(crate) entries: Vec<Put>,
    pub(crate) is_relayed: bool,
}

/// A catch-up response, or its unapplied remainder.
#[derive(Debug, Clone, Hash)]
struct CatchUpPage {
    addr: SocketAddr,
    from: Process,
    epoch: Epoch,
    /// The last batch that the leader had committed at the time of the request.
    upto: Seq,
    /// The hash bucket at which the next page starts, or `None` if this is the last page.
    next_bucket: Option<u8>,
    /// Whether the whole response fits in this page.
    is_only_page: bool,
    /// The last batch that is known to be committed.
    committed: Seq,
    registers: Vec<Register>,
}

/// A follower's replication state.
#[derive(Debug, Clone, Hash, Default)]
pub(crate) struct Replication {
    /// The batches that are waiting for blobs.
    buffered_writes: BTreeMap<(Epoch, Seq), Batch>,
    /// A catch-up response that is waiting for blobs or a commit.
    buffered_page: Option<CatchUpPage>,
    /// The last catch-up request that this agent sent as a follower.
    pending_pull: Option<PendingPull>,
    /// The committed batch that this member was missing, and since when.
    missing_batch: Option<(Epoch, Seq, Duration)>,
    large_responses: LargeResponses,
    recovery_parts: ReceivedParts,
    pub(super) relay: Relay,
}

impl Replication {
    /// Responds to a renewal, and catches up if the leader has committed more than this member has.
    pub(crate) fn handle_renew(
        &mut self,
        node: &mut Node,
        election: &mut Election,
        (addr, from): Sender<'_>,
        (epoch, round): (Epoch, Round),
        committed: Seq,
        now: Now,
    ) {
        if !election.observe_leader(node, addr, from, epoch, now) {
            return;
        }
        election.succession.resend_retirement(node, addr);
        if node.acceptor.has_durable_promise_to(epoch, from) {
            let lease_ms = millis(election.renew_grant(node, now));
            let clock_ms = u64::try_from(now.mono.as_millis()).unwrap_or(u64::MAX);
            let applied = node.acceptor.applied();
            node.send(addr, Body::Renewed { epoch, round, lease_ms, clock_ms, applied });
            self.relay.forward(node, epoch, || Body::RelayedRenew { leader: from.clone(), epoch, committed }, now);
            self.store_committed_values(node, election, epoch, committed, now);
            // The slowest voter of a busy cluster is always a batch behind, and a pull makes both sides hash every key.
            let delay = registers::comparison_time(node.acceptor.registers()).min(node.timing.grant);
            if self.is_lagging(node, epoch, committed, delay, now) {
                self.pull_from_leader(node, addr, from, epoch, committed, now);
            }
        } else if epoch < node.acceptor.promised_epoch() {
            node.send_rejection(
                addr,
                epoch,
                round,
                Rejection { reason: RejectReason::Promised, remaining: Duration::ZERO },
            );
        } else if node.acceptor.holder() != Some(from) || epoch > node.acceptor.promised_epoch() {
            self.pull_from_leader(node, addr, from, epoch, committed, now);
        } else {
            // The promise is still on its way to a slow disk. Nothing is granted yet, but the leader is known.
            node.acceptor.extend_lease(node.timing.grant, now.mono);
        }
    }

    /// Handles a lease renewal that another learner forwarded. The receiver follows the leader without responding.
    pub(crate) fn handle_relayed_renew(
        &mut self,
        node: &mut Node,
        election: &mut Election,
        leader: &Process,
        epoch: Epoch,
        committed: Seq,
        now: Now,
    ) {
        let Some(addr) = node.peers.get(&leader.id).map(|peer| peer.addr) else { return };
        if !election.observe_leader(node, addr, leader, epoch, now) || epoch < node.acceptor.promised_epoch() {
            return;
        }
        let should_pull = if node.acceptor.has_durable_promise_to(epoch, leader) {
            election.renew_grant(node, now);
            self.store_committed_values(node, election, epoch, committed, now);
            // The relay may still deliver the batch, and all learners would request it from the leader simultaneously.
            self.is_lagging(node, epoch, committed, node.timing.grant, now)
        } else {
            node.acceptor.holder() != Some(leader) || epoch > node.acceptor.promised_epoch()
        };
        if should_pull {
            self.pull_from_leader(node, addr, leader, epoch, committed, now);
        }
    }

    /// Whether this member has been missing the same committed batch for at least `delay`.
    fn is_lagging(&mut self, node: &Node, epoch: Epoch, committed: Seq, delay: Duration, now: Now) -> bool {
        let applied = node.acceptor.applied();
        self.missing_batch.take_if(|(batch_epoch, seq, _)| *batch_epoch != epoch || *seq <= applied);
        applied < committed
            && (delay.is_zero() || now.mono >= self.missing_batch.get_or_insert((epoch, committed, now.mono)).2 + delay)
    }

    pub(crate) fn handle_write(&mut self, node: &mut Node, election: &mut Election, batch: Batch, now: Now) {
        let Batch { addr, ref leader, epoch, seq, ref entries, is_relayed } = batch;
        if !election.observe_leader(node, addr, leader, epoch, now) {
            return;
        }
        if node.disk.has_fault() {
            return; // Neither stored nor rejected: the leader retries, or this member catches up.
        }
        let missing = node.missing_blobs_for_batch(WriteVersion { epoch, seq }, entries);
        if epoch >= node.acceptor.promised_epoch() && !missing.is_empty() {
            if self.buffered_writes.len() < BUFFERED_WRITES_MAX || self.buffered_writes.contains_key(&(epoch, seq)) {
                self.buffered_writes.insert((epoch, seq), batch);
                node.request_blobs(missing, &[addr], now);
            }
            return;
        }
        match self.recovery_parts.accept(node, &batch) {
            Ok((changes, mut after_persist)) => {
                election.yield_to(node, epoch, now);
                after_persist.insert(0, node.promise_persisted_step());
                node.persist(changes, after_persist, now);
                if !is_relayed {
                    let make_body =
                        || Body::RelayedWrite { leader: leader.clone(), epoch, seq, entries: entries.clone() };
                    self.relay.forward_once(node, WriteVersion { epoch, seq }, make_body, now);
                }
            }
            Err(_) if is_relayed => {}
            Err(rejection) => node.send_rejection(addr, epoch, Round(0), rejection),
        }
    }

    /// Stores the registers of a catch-up response whose blobs are available locally, and buffers the rest.
    ///
    /// Storing a response in pieces may split a batch (R9). That is harmless only if a majority has the whole batch, so
    /// registers are also buffered until their batch is committed.
    fn store_page(&mut self, node: &mut Node, election: &mut Election, mut page: CatchUpPage, now: Now) {
        let received = std::mem::take(&mut page.registers);
        let is_newer =
            |r: &Register| node.acceptor.registers().get(&r.key).is_none_or(|(existing, _)| *existing < r.version);
        let is_missing_blob = |r: &Register| !node.has_blob(r.value.as_ref()) && is_newer(r);
        let missing: Vec<_> =
            received.iter().filter(|r| is_missing_blob(r)).filter_map(|r| r.value.as_ref()?.blob()).collect();
        let committed = WriteVersion { epoch: page.epoch, seq: page.committed };
        let may_split =
            |r: &Register| (!page.is_only_page || !missing.is_empty()) && r.version > committed && is_newer(r);
        let (waiting, ready): (Vec<_>, Vec<_>) = received.into_iter().partition(|r| is_missing_blob(r) || may_split(r));
        let CatchUpPage { addr, ref from, epoch, upto: last_seq, next_bucket, .. } = page;
        let Ok(changes) = node.acceptor.catch_up(epoch, ready, from) else { return };
        election.yield_to(node, epoch, now);
        let mut after_persist = vec![node.promise_persisted_step()];
        if waiting.is_empty() && next_bucket.is_none() {
            after_persist.push(AfterPersist::CaughtUp { epoch, last_seq });
        }
        node.persist(changes, after_persist, now);
        if waiting.is_empty() {
            self.pull_next_page(node, page, now);
        } else {
            self.buffered_page = Some(CatchUpPage { registers: waiting, ..page });
            node.request_blobs(missing, &[addr], now);
        }
    }

    /// Stores the buffered catch-up data whose batches the leader has now committed.
    fn store_committed_values(
        &mut self,
        node: &mut Node,
        election: &mut Election,
        epoch: Epoch,
        committed: Seq,
        now: Now,
    ) {
        let can_store = !node.disk.has_fault();
        let is_ready = |page: &mut CatchUpPage| can_store && page.epoch == epoch && page.committed < committed;
        if let Some(page) = self.buffered_page.take_if(is_ready) {
            self.store_page(node, election, CatchUpPage { committed, ..page }, now);
        }
    }

    /// Resumes the messages that were waiting for this blob, which is now on disk.
    pub(crate) fn handle_blob(&mut self, node: &mut Node, election: &mut Election, hash: BlobHash, now: Now) {
        node.acceptor.durable.blobs.insert(hash);
        node.blobs.record_arrival(hash, now);
        let references_blob =
            |put: &Put| put.value.as_ref().and_then(Value::blob).is_some_and(|(blob_hash, _)| blob_hash == hash);
        let ready: Vec<(Epoch, Seq)> = self
            .buffered_writes
            .iter()
            .filter(|(_, w)| w.entries.iter().any(references_blob))
            .map(|(batch_id, _)| *batch_id)
            .collect();
        for batch_id in ready {
            if let Some(batch) = self.buffered_writes.remove(&batch_id) {
                self.handle_write(node, election, batch, now);
            }
        }
        if let Some(page) = self.buffered_page.take() {
            self.store_page(node, election, page, now);
        }
    }

    /// Handles a failed blob request. `not_found` means that the member at `from` does not have the blob.
    pub(crate) fn handle_blob_failed(
        &mut self,
        node: &mut Node,
        hash: BlobHash,
        from: SocketAddr,
        not_found: bool,
        now: Now,
    ) {
        let named = |r: &Register| r.value.as_ref().and_then(Value::blob).is_some_and(|(named, _)| named == hash);
        if not_found
            && self.buffered_page.as_ref().is_some_and(|page| page.addr == from && page.registers.iter().any(named))
        {
            // The leader has since replaced that value. The new one is requested at the next renewal.
            self.buffered_page = None;
        }
        let peer_addrs = node.peer_addrs();
        node.blobs.record_failure(hash, &peer_addrs, node.timing.retry, now);
    }

    /// Retries missing blobs, and deletes unused ones.
    pub(crate) fn advance(&mut self, node: &mut Node, role: &Role, now: Now) {
        self.recovery_parts.drop_outdated(node);
        for hash in node.acceptor.take_replaced_blobs() {
            node.blobs.mark_unreferenced(hash, now);
        }
        if node.blobs.poll_timeout().is_none_or(|(at, _)| now.mono < at) {
            return;
        }
        let promised = node.acceptor.promised_epoch();
        self.buffered_writes.retain(|(epoch, _), _| *epoch >= promised);
        self.buffered_page.take_if(|page| page.epoch < promised);
        let referenced_blobs =
            registers::blobs(node.acceptor.registers()).into_iter().map(|(hash, _)| hash).collect_set();
        for hash in
            node.blobs.sweep(&referenced_blobs, &self.in_flight_blobs(role), node.disk.oldest_pending_since(), now)
        {
            if node.acceptor.durable.blobs.remove(&hash) {
                node.outputs.push(Output::DropBlob { hash });
            }
        }
        node.fetch_due(now);
    }

    /// Returns the blobs that buffered messages, pending writes or a claim reference before a local register does.
    fn in_flight_blobs(&self, role: &Role) -> BTreeSet<BlobHash> {
        let buffered_puts = self.buffered_writes.values().flat_map(|w| &w.entries).chain(self.recovery_parts.puts());
        let pending = match role {
            Role::Leading(leader_state) => leader_state.writes().pending_puts().collect(),
            Role::Follower | Role::PreClaiming(_) | Role::Claiming(_) => Vec::new(),
        };
        let puts = buffered_puts.chain(pending).filter_map(|put| put.value.as_ref()?.blob());
        let values = self.buffered_page.iter().flat_map(|page| &page.registers);
        let values = values.filter_map(|register| register.value.as_ref()?.blob());
        let claim_blobs = match role {
            Role::Claiming(claiming) => registers::blobs(&claiming.merged),
            Role::Follower | Role::PreClaiming(_) | Role::Leading(_) => BTreeSet::new(),
        };
        puts.chain(values).chain(claim_blobs).map(|(hash, _)| hash).collect_set()
    }
}

/// The address and the process that a message came from.
pub(crate) type Sender<'a> = (SocketAddr, &'a Process);
