//! This agent's view of the Consul witness, and the next request to send to it.

use std::time::Duration;

use quorate_proto::WriteVersion;
use quorate_proto::message::{Round, Voter};

use super::{REFRESH_INTERVAL_LEASES, REQUEST_TIMEOUT_LEASES};
use crate::Now;
use crate::consul_witness::{Record, Request, WitnessContents};
use crate::leadership::Rule;
use crate::leadership::election::{Election, Role};
use crate::leadership::node::Node;
use crate::member::MemberState;
use crate::settings::{LeadershipMode, Settings};

/// This agent's view of the Consul witness.
#[derive(Debug, Clone, Hash)]
pub(crate) struct ConsulWitness {
    /// Whether this agent is configured with a Consul witness.
    pub(super) configured: bool,

    pub(super) last_read: Option<LastRead>,
    pub(super) pending_request: Option<PendingRequest>,
    pub(super) next_id: u64,
    pub(super) last_failure: Option<Failure>,
    /// When a check-and-set to list only this agent last failed because of a stale read.
    pub(super) last_conflict_at: Option<Duration>,
    /// The time since which the witness key has been unavailable or has had unexpected contents.
    pub(super) unhealthy_since: Option<Duration>,
    /// The generation that this agent wrote to the cluster, but has not yet created a Consul record for.
    pub(super) unused_generation: Option<WriteVersion>,
}

/// The latest read of the Consul witness key.
#[derive(Debug, Clone, Hash)]
pub(super) struct LastRead {
    pub(super) index: u64,
    pub(super) contents: WitnessContents,
    pub(super) read_at: Duration,
    /// The last round sent before the read returned.
    pub(super) round: Round,
}

#[derive(Debug, Clone, Hash)]
pub(super) struct PendingRequest {
    pub(super) id: u64,
    pub(super) purpose: Purpose,
    pub(super) deadline: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Purpose {
    Read,
    /// Change the witness key to list only this agent.
    ListSelf,
    /// Change the witness key to list every voter.
    ListAllVoters,
}

#[derive(Debug, Clone, Hash)]
pub(super) struct Failure {
    pub(super) failed_at: Duration,
    pub(super) reason: String,
}

impl ConsulWitness {
    pub(crate) fn new(settings: &Settings) -> Self {
        Self {
            configured: settings.consul_witness && settings.mode == LeadershipMode::Quorum,

            last_read: None,
            pending_request: None,
            next_id: 0,
            last_failure: None,
            last_conflict_at: None,
            unhealthy_since: None,
            unused_generation: None,
        }
    }

    pub(crate) fn poll_timeout(&self, node: &Node, election: &Election) -> Option<(Duration, &'static str)> {
        let ConsulWitness { configured, last_read, pending_request: pending, last_failure: failure, .. } = self;
        if !configured || !node.is_formed() {
            return None;
        }
        let refresh_at = last_read.as_ref().map(|last_read| last_read.read_at + self.refresh_interval(node, election));
        let retry_at = failure.as_ref().map(|failure| failure.failed_at + node.timing.grant * REQUEST_TIMEOUT_LEASES);
        let next = pending.as_ref().map(|pending| pending.deadline).or(refresh_at.max(retry_at))?;
        Some((next, "query the witness"))
    }

    /// Invalidates the cached read, because the Consul witness key may have changed.
    pub(crate) fn invalidate_read(&mut self) {
        (self.last_read, self.unused_generation) = (None, None);
    }

    /// Stops acting as a quorum of one, as required whenever this agent responds to another leader or claimant (K4).
    pub(crate) fn leave_solo_quorum(&mut self, node: &mut Node) {
        if !node.enforces(Rule::ExitSoloMode) {
            return;
        }
        node.is_solo = false;
        if self.pending_request.take_if(|pending| pending.purpose != Purpose::Read).is_some() {
            self.invalidate_read();
        }
    }

    /// Invalidates the cached read after an election that needed the other voter, which may have changed the Consul
    /// witness key to list only itself.
    pub(crate) fn invalidate_read_after_election(&mut self, node: &Node) {
        self.last_read.take_if(|_| !node.is_solo);
    }

    /// Whether an optional leadership transfer is allowed. The other voter cannot continue alone until the Consul
    /// witness lists it.
    pub(crate) fn may_transfer_leadership(&self, node: &Node) -> bool {
        !self.configured || !node.uses_consul_witness() || self.lists_all_voters(node) && !node.is_solo
    }

    /// Whether a new generation is required, because a read found no record of the committed one (K8).
    pub(crate) fn needs_generation(&self, node: &Node) -> bool {
        let generation = node.acceptor.witness_generation();
        let is_missing = self.last_read.as_ref().is_some_and(|last_read| match &last_read.contents {
            WitnessContents::Missing => true,
            WitnessContents::Record(record) => {
                Some(record.cluster) == node.acceptor.durable.cluster && Some(record.generation) != generation
            }
            WitnessContents::Unreadable(_) => false,
        });
        is_missing && self.unused_generation != generation && node.enforces(Rule::RecreateWithNewGeneration)
    }

    pub(super) fn next_request(&self, node: &Node, election: &Election, now: Now) -> Option<(Purpose, Request)> {
        let change = self.needed_change(node, election, now);
        let (short_delay, long_delay) = (node.timing.renew, node.timing.grant * REQUEST_TIMEOUT_LEASES);
        let retry_delay = if change == Some(Purpose::ListSelf) { short_delay } else { long_delay };
        if self.last_failure.as_ref().is_some_and(|failure| now.mono < failure.failed_at + retry_delay) {
            return None;
        }
        let read_request = Some((Purpose::Read, Request::Read));
        let Some(last_read) = &self.last_read else { return read_request };
        if change == Some(Purpose::ListSelf) {
            // The key may have listed only the other voter when it was read, but may list both by now.
            let is_allowed = may_list_only_self(node, &last_read.contents);
            return if is_allowed {
                self.check_and_set_request(node, Purpose::ListSelf)
            } else {
                read_request.filter(|_| now.mono >= last_read.read_at + short_delay)
            };
        }
        if now.mono >= last_read.read_at + self.refresh_interval(node, election) {
            return read_request;
        }
        (change == Some(Purpose::ListAllVoters) && self.may_list_all_voters(node, election, last_read, now))
            .then(|| self.check_and_set_request(node, Purpose::ListAllVoters))
            .flatten()
    }

    /// Returns the interval between reads of the Consul witness key. It is short while a voter is unlisted, because the
    /// key will change soon, and a voter with the latest index needs only one request to continue alone.
    fn refresh_interval(&self, node: &Node, election: &Election) -> Duration {
        let is_stable = !node.uses_consul_witness() || self.lists_all_voters(node);
        if election.succession.retired && self.is_needed_by_leader(node, election) {
            return node.timing.renew; // This agent stops as soon as the witness lists its successor.
        }
        node.timing.grant * if is_stable { REFRESH_INTERVAL_LEASES } else { REQUEST_TIMEOUT_LEASES }
    }

    fn lists_all_voters(&self, node: &Node) -> bool {
        let (voters, generation) = (node.voters(), node.acceptor.witness_generation());
        self.last_read.as_ref().is_some_and(|last_read| {
            matches!(&last_read.contents, WitnessContents::Record(r) if Some(r.generation) == generation && same_voters(&r.members, &voters))
        })
    }

    /// Whether the other agent is the leader but cannot continue alone, because the Consul witness does not list it
    /// yet.
    pub(crate) fn is_needed_by_leader(&self, node: &Node, election: &Election) -> bool {
        let generation = node.acceptor.witness_generation();
        let Some(leader) = election.leader.id.as_ref().filter(|leader| **leader != node.me.id) else {
            return false;
        };
        let is_listed = self.last_read.as_ref().is_some_and(|last_read| {
            matches!(&last_read.contents, WitnessContents::Record(record) if Some(record.generation) == generation
                && record.members.iter().any(|voter| voter.id == *leader))
        });
        self.configured && generation.is_some() && node.is_voter() && !is_listed
    }

    /// Builds the check-and-set request that updates the Consul witness key.
    fn check_and_set_request(&self, node: &Node, purpose: Purpose) -> Option<(Purpose, Request)> {
        let voters = node.voters();
        let is_listed = |voter: &&Voter| purpose == Purpose::ListAllVoters || voter.id == node.me.id;
        let record = Record {
            cluster: node.acceptor.durable.cluster?,
            generation: node.acceptor.witness_generation()?,
            members: voters.iter().filter(is_listed).cloned().collect(),
            epoch: node.acceptor.highest_epoch(),
            writer: (node.me.boot, self.next_id),
        };
        let index = self.last_read.as_ref()?.index;
        Some((purpose, Request::Swap { index, record }))
    }

    /// Returns the change that the Consul witness key needs now, if any.
    fn needed_change(&self, node: &Node, election: &Election, now: Now) -> Option<Purpose> {
        let voters = node.voters();
        if !node.uses_consul_witness() || voters.len() > 2 || !node.is_voter() || node.disk.has_fault() {
            return None;
        }
        if node.is_solo && node.enforces(Rule::ExitSoloMode) {
            return None;
        }
        let needs_solo = match &election.role {
            Role::Leading(leader_state) => {
                let is_peer_unresponsive = voters.len() == 2 && leader_state.is_other_voter_unresponsive(node, now);
                // Only a listed voter may remove the other one from the key.
                let is_allowed =
                    self.last_read.as_ref().is_none_or(|last_read| may_list_only_self(node, &last_read.contents));
                is_peer_unresponsive
                    || is_allowed
                        && leader_state.is_idle()
                        && leader_state.voter_selection(node, &election.succession).desired_pair(now).is_some()
            }
            // Try to continue alone only if this agent would promise itself that epoch (K2).
            Role::PreClaiming(pre_claim) => {
                let is_allowed = node.acceptor.check_promise(pre_claim.epoch, &node.me, now.mono).is_ok();
                is_allowed
                    && (pre_claim.is_unanswered(node.timing.retry, now)
                        || pre_claim.rejections.is_empty() && is_only_live_voter(node))
            }
            Role::Claiming(claiming) => claiming.is_unanswered(node.timing.retry, node.timing.grant, now),
            Role::Follower => !node.enforces(Rule::SoloWaitsForLease) && !node.is_solo,
        };
        // If the key listed only an agent whose disk turns out to hang, the other agent could not take over.
        let stall_timeout = node.timing.grant + node.disk.write_allowance();
        if needs_solo && node.disk.stalled_since().is_none_or(|since| now.mono < since + stall_timeout) {
            return Some(Purpose::ListSelf);
        }
        (matches!(election.role, Role::Leading(_)) && !self.lists_all_voters(node)).then_some(Purpose::ListAllVoters)
    }

    /// Whether the Consul witness may list both voters: the other voter has all data and responded after the read (K5).
    fn may_list_all_voters(&self, node: &Node, election: &Election, last_read: &LastRead, now: Now) -> bool {
        let Role::Leading(leader_state) = &election.role else { return false };
        let is_usable_key = match &last_read.contents {
            WitnessContents::Missing => true,
            WitnessContents::Record(record) => Some(record.cluster) == node.acceptor.durable.cluster,
            WitnessContents::Unreadable(_) => false,
        };
        let is_usable_key = is_usable_key && !self.needs_generation(node);
        let voters = node.voters();
        let other_voters = voters.iter().filter(|voter| voter.id != node.me.id);
        let has_responded = |voter: &Voter| {
            leader_state.followers().responded_after(voter, last_read.round) || !node.enforces(Rule::ResponseAfterRead)
        };
        let is_caught_up = |voter: &Voter| {
            leader_state.is_caught_up(node, &voter.id, voter.instance, now)
                || !node.enforces(Rule::CatchUpBeforeListing)
        };
        is_usable_key
            && leader_state.writes().has_committed_all()
            && other_voters.into_iter().all(|voter| has_responded(voter) && is_caught_up(voter))
    }
}

/// Whether membership reports the other voter as not alive, so that there is no need to wait for it. This only affects
/// when the witness is queried, not safety.
fn is_only_live_voter(node: &Node) -> bool {
    let is_unavailable = |voter: &Voter| node.peers.get(&voter.id).is_none_or(|peer| peer.state != MemberState::Alive);
    node.voters().iter().all(|voter| voter.id == node.me.id || is_unavailable(voter))
}

fn same_voters(left: &[Voter], right: &[Voter]) -> bool {
    left.len() == right.len() && left.iter().all(|voter| right.contains(voter))
}

/// Whether this agent may change the Consul witness key to list only itself. The current record must list this agent
/// (K3) and have the current generation (K7).
pub(super) fn may_list_only_self(node: &Node, contents: &WitnessContents) -> bool {
    let WitnessContents::Record(record) = contents else { return false };
    let is_listed = record.members.iter().any(|v| v.id == node.me.id && v.instance == node.me.instance);
    Some(record.cluster) == node.acceptor.durable.cluster
        && Some(record.generation) == node.acceptor.witness_generation()
        && (is_listed || !node.enforces(Rule::SoloRequiresListing))
}
