//! A single claim: counts the grants (R7) and merges the registers of the granting voters (R8).
//!
//! A new leader compares and writes back all keys, so the cost of a failover grows with each task, and the comparison
//! must fit into one lease.
//!
//! Transferring many registers can take longer than a lease. A claim that a majority has granted then continues while
//! data arrives, and is resent to refresh the grants. A voter treats a repeated claim like a late one: it grants again
//! only while its promise holds. No agent has acted under the epoch yet, so the grants only need to be live at the
//! moment of the win.
//!
//! Storing a promise can take longer than a lease too. A voter responds to a repeated claim with a pre-grant until its
//! promise is on disk, and the claim continues in the same way while a majority responds. A pre-grant is not a vote.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use quorate_proto::message::{Body, Process, Register, Round, VOTERS_KEY};
use quorate_proto::{BlobHash, BootNonce, Epoch, Instance, MemberId, WriteVersion};

use super::window::{LeaseWindow, Rounds, holder_lease_duration, millis};
use crate::Now;
use crate::collections::Collect as _;
use crate::leadership::node::Node;
use crate::leadership::quorum::Quorum;
use crate::leadership::registers::Registers;
use crate::leadership::{Rule, Rules, registers, version};
use crate::lease::Lease;
use crate::output::Event;
use crate::settings::{LeadershipMode, LeaseTiming};

/// A claim fails when no missing data has arrived for this many leases.
const DATA_TIMEOUT_LEASES: u32 = 6;

/// A voter's response to a claim.
#[derive(Debug, Clone, Hash)]
pub(crate) struct ClaimResponse {
    /// When the corresponding round was sent.
    pub(crate) sent_at: Now,
    /// The granted length of the lease (D).
    pub(crate) lease: Duration,
    /// The last requested page of the voter's registers, or `None` once all are merged.
    pending_page: Option<PullPage>,
    /// The version of the voter set that this voter stores.
    pub(crate) voters_version: WriteVersion,
    pub(crate) instance: Instance,
    pub(crate) boot: BootNonce,
    pub(crate) addr: SocketAddr,
}

impl ClaimResponse {
    pub(crate) fn is_merged(&self) -> bool {
        self.pending_page.is_none()
    }
}

/// One page of a request for a voter's registers.
#[derive(Debug, Clone, Hash)]
struct PullPage {
    pub(crate) round: Round,
    /// The hash bucket at which this page starts.
    pub(crate) first_bucket: u8,
    /// The registers from earlier pages. Merging waits for the last page, because a page may contain half of a batch
    /// (R9).
    pub(crate) received: Registers,
}

/// The state of an agent that has promised itself an epoch and is requesting grants from the other voters.
#[derive(Debug, Clone, Hash)]
pub(crate) struct Claiming {
    pub(crate) epoch: Epoch,
    pub(crate) rounds: Rounds,
    pub(crate) responses: BTreeMap<MemberId, ClaimResponse>,
    pub(crate) merged: Registers,
    pub(super) rejections: BTreeMap<MemberId, Duration>,
    /// When the claim started, or `None` until the local promise is durable.
    pub(crate) started_at: Option<Now>,
    /// The extended deadline of a claim that a majority has granted but that is missing data.
    pub(crate) data_deadline: Option<Duration>,
    /// The voters that were still storing their promises, each with the time at which it was last asked.
    storing: BTreeMap<MemberId, Now>,
    next_pull: Duration,
    next_send: Duration,
}

/// The fields of a grant message.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Grant {
    pub(crate) epoch: Epoch,
    pub(crate) round: Round,
    pub(crate) lease: Duration,
    /// The hash of the voter's registers.
    pub(crate) index_hash: [u8; 16],
    /// The version of the voter set that the sender stores.
    pub(crate) voters_version: WriteVersion,
}

/// The outcome of a claim that has all grants and all data.
pub(super) enum ClaimOutcome {
    /// This quorum granted the claim.
    Won(Quorum),
    /// This agent is not in the latest voter set.
    NotAVoter,
}

impl Claiming {
    /// Creates a claim from the local registers. The claim is not sent until this agent's own promise is on disk.
    pub(super) fn new(node: &Node, epoch: Epoch, now: Now) -> Self {
        Self {
            epoch,
            rounds: Rounds::default(),
            responses: BTreeMap::new(),
            merged: local_registers(node),
            rejections: BTreeMap::new(),
            started_at: None,
            data_deadline: None,
            storing: BTreeMap::new(),
            next_pull: Duration::ZERO,
            next_send: now.mono,
        }
    }

    pub(super) fn poll_timeout(&self) -> Option<(Duration, &'static str)> {
        self.started_at.map(|_| (self.next_send, "repeat claim"))
    }

    /// Whether the claim was sent, which happens only once the local promise is durable (R4).
    pub(crate) fn is_sent(&self) -> bool {
        self.started_at.is_some()
    }

    /// Whether the claim continues beyond its first lease.
    fn is_extended(&self, node: &Node, now: Now) -> bool {
        self.waits_for_data(now) || self.waits_for_disks(node, now)
    }

    /// Whether a majority has responded within the last lease, and part of it was still storing its promise. A voter
    /// whose disk hangs starts to reject the claim, which bounds the wait.
    fn waits_for_disks(&self, node: &Node, now: Now) -> bool {
        let is_recent = |sent_at: Now| now.since(sent_at) < node.timing.grant;
        let mut responsive: BTreeSet<MemberId> =
            self.storing.iter().filter(|(_, sent_at)| is_recent(**sent_at)).map(|(id, _)| id.clone()).collect_set();
        if responsive.is_empty() {
            return false;
        }
        responsive.extend(self.responses.iter().filter(|(_, it)| is_recent(it.sent_at)).map(|(id, _)| id.clone()));
        node.quorum().is_met_by(&responsive)
    }

    /// Whether a granted claim is waiting for data. That stops after two leases without a grant from another voter,
    /// because a claimant that can only send would block elections.
    fn waits_for_data(&self, now: Now) -> bool {
        let recent_grants = self.responses.values().filter(|response| now.since(response.sent_at) < response.lease * 2);
        self.data_deadline.is_some_and(|deadline| now.mono < deadline) && recent_grants.count() > 1
    }

    /// Whether the claim has timed out.
    pub(super) fn has_timed_out(&self, node: &Node, now: Now) -> bool {
        let lease_duration = holder_lease_duration(node.timing.grant, node.rules);
        self.started_at.is_some_and(|started_at| now.since(started_at) >= lease_duration)
            && !self.is_extended(node, now)
    }

    /// Whether no other voter has responded within `retry`, or none has sent its registers within half a lease
    /// duration. Registers are larger than the response and may use another transport.
    pub(crate) fn is_unanswered(&self, retry: Duration, grant: Duration, now: Now) -> bool {
        let max_wait = if self.responses.len() == 1 { retry } else { grant / 2 };
        let has_waited = self.started_at.is_some_and(|started_at| now.since(started_at) >= max_wait);
        has_waited
            && self.rejections.is_empty()
            && self.responses.values().filter(|response| response.is_merged()).count() == 1
    }

    /// The lease that this quorum has granted so far (R13).
    pub(crate) fn lease(&self, quorum: &Quorum, rules: Rules, now: Now) -> Option<Lease> {
        let window = quorum.agreed_value(|voter| {
            let response = self.responses.get(&voter.id).filter(|entry| entry.instance == voter.instance)?;
            Some(LeaseWindow::new(
                Lease::new(self.epoch, response.sent_at, holder_lease_duration(response.lease, rules)),
                now,
            ))
        });
        window.map(|window| window.lease)
    }

    /// Counts this agent's vote and sends the claim, once the local promise is durable.
    pub(super) fn start(&mut self, node: &mut Node, now: Now) {
        self.started_at = Some(now);
        // This agent's vote is measured from now, so the lease that it grants itself must be too.
        node.acceptor.extend_lease(node.timing.grant, now.mono);
        let local_vote = ClaimResponse {
            sent_at: now,
            lease: node.timing.grant,
            pending_page: None,
            voters_version: node.acceptor.voters_version(),
            instance: node.me.instance,
            boot: node.me.boot,
            addr: SocketAddr::from(([0, 0, 0, 0], 0)),
        };
        self.responses.insert(node.me.id.clone(), local_vote);
        self.send(node, now);
    }

    /// Sends the claim to voters that have not responded, and retries requests for their registers. An extended claim
    /// is also resent to voters with aging grants, which renews their leases.
    pub(crate) fn send(&mut self, node: &mut Node, now: Now) {
        let round = node.outputs.next_round();
        let LeaseTiming { grant, renew, retry, .. } = node.timing;
        let targets = node.voter_addrs(&self.electorate(node));
        let refreshes_grants = self.is_extended(node, now);
        let needs_refresh =
            |response: &ClaimResponse| refreshes_grants && now.since(response.sent_at) >= renew.min(response.lease / 4);
        let comparison_time = registers::comparison_time(&self.merged);
        self.next_send = now.mono + retry.max(comparison_time.min(renew));
        let is_pull_due = now.mono >= self.next_pull;
        if is_pull_due {
            self.next_pull = now.mono + retry + comparison_time;
        }
        self.rounds.record_sent(round, now);
        if let Some(local_vote) = self.responses.get_mut(&node.me.id).filter(|local_vote| needs_refresh(local_vote)) {
            local_vote.sent_at = now;
            node.acceptor.extend_lease(grant, now.mono);
        }
        let claim = Body::Claim { epoch: self.epoch, lease_ms: millis(grant), round };
        let recipients: Vec<_> =
            targets.iter().filter(|(id, _)| self.responses.get(id).is_none_or(needs_refresh)).collect();
        for (_, addr) in recipients {
            node.send(*addr, claim.clone());
        }
        if is_pull_due {
            self.pull_from_voters(node, |voter| targets.iter().any(|(id, _)| id == voter));
        }
    }

    /// Returns all voters whose grants may count: the local set, and any newer set that arrived with a grant.
    /// Otherwise, a set that only the grantors know could never elect a leader.
    fn electorate(&self, node: &Node) -> Quorum {
        match (node.voting.mode, node.acceptor.voters(), registers::voters(&self.merged)) {
            (LeadershipMode::Quorum, Some((_, local_voters)), Some((_, merged_voters, _))) => {
                Quorum::joint(local_voters, &merged_voters)
            }
            _ => node.quorum(),
        }
    }

    /// Records that a voter is still storing its promise.
    pub(super) fn handle_pre_grant(&mut self, node: &Node, from: &Process, epoch: Epoch, round: Round) {
        let is_valid = self.epoch == epoch && self.electorate(node).contains(&from.id, from.instance);
        if let Some(sent_at) = self.rounds.sent_at(round).filter(|_| is_valid) {
            self.storing.insert(from.id.clone(), sent_at);
        }
    }

    /// Counts a grant, and requests the voter's registers if they differ. Returns whether the grant is for this claim.
    pub(super) fn handle_grant(
        &mut self,
        node: &mut Node,
        addr: SocketAddr,
        from: &Process,
        grant: Grant,
        now: Now,
    ) -> bool {
        let Grant { epoch, round, lease, index_hash, voters_version } = grant;
        let Some(sent_at) = self.rounds.sent_at(round).filter(|_| self.epoch == epoch) else { return false };
        let sent_at = if node.enforces(Rule::LeaseFromSendTime) { sent_at } else { now };
        let response = ClaimResponse {
            sent_at,
            lease,
            pending_page: None,
            voters_version,
            instance: from.instance,
            boot: from.boot,
            addr,
        };
        if let Some(existing) = self.responses.get_mut(&from.id).filter(|entry| entry.instance == from.instance) {
            if existing.sent_at.mono <= sent_at.mono {
                *existing = ClaimResponse { pending_page: existing.pending_page.take(), ..response };
            }
        } else {
            let needs_pull = node.enforces(Rule::MergeOverQuorum) && registers::index_hash(&self.merged) != index_hash;
            let pending_page = needs_pull.then(|| PullPage {
                round: node.outputs.next_round(),
                first_bucket: 0,
                received: Registers::new(),
            });
            self.responses.insert(from.id.clone(), ClaimResponse { pending_page, ..response });
            node.outputs.event(Event::Granted { epoch, voter: from.id.clone() });
            self.pull_from_voters(node, |id| *id == from.id);
        }
        true
    }

    /// Requests the next page of registers from each selected voter.
    fn pull_from_voters(&self, node: &mut Node, is_selected: impl Fn(&MemberId) -> bool) {
        let selected = self.responses.iter().filter(|(id, _)| is_selected(id));
        let pages: Vec<_> =
            selected.filter_map(|(_, response)| Some((response.addr, response.pending_page.as_ref()?))).collect();
        if pages.is_empty() {
            return;
        }
        let bucket_hashes = registers::bucket_hashes(&self.merged);
        let pull = |(addr, page): (SocketAddr, &PullPage)| {
            let local_index = registers::with_cursor(bucket_hashes.clone(), page.first_bucket);
            (addr, Body::Pull { epoch: self.epoch, round: page.round, bucket_hashes: local_index })
        };
        for (addr, body) in pages.into_iter().map(pull).collect::<Vec<_>>() {
            node.send(addr, body);
        }
    }

    /// Accepts one page of a voter's registers. After the last page, merges them by the highest version per key, so
    /// that no committed write is lost (R8). `next_bucket` is where the next page starts. Returns whether
    /// the claim made progress.
    pub(crate) fn merge_values(
        &mut self,
        node: &mut Node,
        from: &Process,
        round: Round,
        values: Vec<Register>,
        next_bucket: Option<u8>,
        now: Now,
    ) -> bool {
        let Some(response) = self.responses.get_mut(&from.id).filter(|entry| entry.instance == from.instance) else {
            return false;
        };
        let Some(mut page) = response.pending_page.take_if(|page| page.round == round) else { return false };
        registers::merge(&mut page.received, values.into_iter().map(|it| (it.key, (it.version, it.value))));
        match next_bucket {
            // A page that does not advance is no progress, so leave the retry to the timer.
            Some(first_bucket) if first_bucket <= page.first_bucket => {
                response.pending_page = Some(page);
                return false;
            }
            Some(first_bucket) => {
                response.pending_page = Some(PullPage { round: node.outputs.next_round(), first_bucket, ..page });
            }
            None => {
                registers::merge(&mut self.merged, page.received);
                registers::delete_below_watermark(&mut self.merged, node.rules);
            }
        }
        self.extend_data_deadline(node, now);
        self.pull_from_voters(node, |id| *id == from.id);
        true
    }

    /// Discards the other voters' data and grants.
    pub(super) fn switch_to_solo(&mut self, node: &Node) {
        self.merged = local_registers(node);
        self.responses.retain(|id, _| *id == node.me.id);
    }

    /// Returns the blobs that the merged registers reference but that are missing locally.
    fn missing_blobs(&self, node: &Node) -> Vec<(BlobHash, u32)> {
        if node.enforces(Rule::BlobsFirst) { node.missing_blobs(&self.merged) } else { Vec::new() }
    }

    /// Describes the data that the claim is still missing, as a failure reason.
    pub(crate) fn missing_data(&self, node: &Node) -> Option<&'static str> {
        if !self.responses.values().all(ClaimResponse::is_merged) {
            return Some("the data of other voters did not arrive in time");
        }
        (!self.missing_blobs(node).is_empty()).then_some("large values of other voters did not arrive in time")
    }

    /// Extends the data deadline after missing data has arrived.
    pub(super) fn extend_data_deadline(&mut self, node: &Node, now: Now) {
        if let Some(deadline) = &mut self.data_deadline {
            *deadline = now.mono + data_timeout(node);
        }
    }

    /// Starts the wait for data when a majority has granted and data is missing.
    fn begin_data_wait(&mut self, node: &Node, now: Now) {
        let is_granted = || self.lease(&node.quorum(), node.rules, now).is_some();
        if self.data_deadline.is_none() && is_granted() && self.missing_data(node).is_some() {
            self.data_deadline = Some(now.mono + data_timeout(node));
        }
    }

    /// Decides the claim. Winning requires a majority of distinct voters, each with the instance listed in the latest
    /// voter set seen (R7).
    pub(super) fn decide(&mut self, node: &mut Node, now: Now) -> Option<ClaimOutcome> {
        self.begin_data_wait(node, now);
        let missing = self.missing_blobs(node);
        if !missing.is_empty() {
            let sources: Vec<_> =
                self.responses.iter().filter(|(id, _)| **id != node.me.id).map(|(_, entry)| entry.addr).collect();
            node.request_blobs(missing, &sources, now);
            return None; // A leader must have all blobs before it wins (R8).
        }
        let quorum = self.deciding_quorum(node, now)?;
        let latest_version =
            self.merged.get(VOTERS_KEY).map_or(WriteVersion::default(), |(write_version, _)| *write_version);
        let is_countable = |(id, entry): &(&MemberId, &ClaimResponse)| {
            entry.is_merged()
                && (entry.voters_version <= latest_version || !node.enforces(Rule::HighestVoterSet))
                && quorum.contains(id, entry.instance)
                && version::accepts_grant(node, &self.merged, id)
        };
        let merged_voters: BTreeSet<MemberId> =
            self.responses.iter().filter(is_countable).map(|(id, _)| id.clone()).collect_set();
        if !quorum.is_met_by(&merged_voters) {
            return None;
        }
        if !quorum.contains(&node.me.id, node.me.instance) {
            return Some(ClaimOutcome::NotAVoter);
        }
        // If the grants nearly expired during the extension, wait for fresh ones to leave time for the first
        // renewal.
        let is_nearly_expired =
            self.lease(&quorum, node.rules, now).is_some_and(|lease| lease.remaining(now) * 4 < lease.length());
        (!is_nearly_expired || !self.is_extended(node, now)).then_some(ClaimOutcome::Won(quorum))
    }

    /// Returns the voters that decide this claim, or `None` if they are still unknown.
    fn deciding_quorum(&self, node: &Node, now: Now) -> Option<Quorum> {
        if node.voting.mode == LeadershipMode::Alive {
            return Some(node.quorum());
        }
        if !node.enforces(Rule::HighestVoterSet) {
            return node.acceptor.voters().map(|(_, voters)| node.majority(voters));
        }
        let (write_version, voters, _) = registers::voters(&self.merged)?;
        // Wait for a voter that reports a newer set and whose registers are in flight. A voter that has sent all its
        // registers has no newer set. After half a grant, treat the response as lost. That is as safe as a lost
        // message: if the newer set was committed, every majority includes a voter that has it.
        let is_early = self.started_at.is_some_and(|started_at| now.since(started_at) < node.timing.grant / 2);
        let must_wait = is_early
            && !node.is_solo
            && self.responses.values().any(|entry| entry.voters_version > write_version && !entry.is_merged());
        (!must_wait).then(|| node.majority(&voters))
    }
}

/// Large values arrive only once they are on the local disk.
fn data_timeout(node: &Node) -> Duration {
    node.timing.grant * DATA_TIMEOUT_LEASES + node.disk.write_allowance()
}

fn local_registers(node: &Node) -> Registers {
    let mut local_copy = node.acceptor.registers().clone();
    registers::delete_below_watermark(&mut local_copy, node.rules);
    local_copy
}
