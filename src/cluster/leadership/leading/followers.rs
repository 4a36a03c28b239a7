//! The leader's view of the other members: their responses, their clock rates, and the quorum.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use quorate_proto::message::{Process, Round, Voter};
use quorate_proto::{BootNonce, Epoch, Instance, MemberId, Seq};

use crate::Now;
use crate::leadership::Peer;
use crate::leadership::node::Node;
use crate::leadership::quorum::Quorum;
use crate::leadership::replication::relay;
use crate::lease::MAX_CLOCK_DRIFT;
use crate::member::MemberState;

/// The sampling period for comparing two clocks.
const CLOCK_SAMPLE_PERIOD: Duration = Duration::from_mins(1);

/// One other member, as the leader sees it.
#[derive(Debug, Clone, Hash)]
pub(crate) struct Follower {
    pub(crate) instance: Instance,
    pub(crate) boot: BootNonce,
    /// When the latest acknowledged round was sent, and the lease duration (D) that the member granted.
    pub(crate) last_grant: Option<(Now, Duration)>,
    /// The latest renewal that the member acknowledged.
    pub(crate) round: Round,
    pub(crate) last_contact: Duration,
    pub(crate) applied: Seq,
    pub(crate) clock_sample: Option<(Duration, u64)>,
    /// Whether the member's clock rate differs from the local one by more than the bound.
    pub(crate) clock_differs: bool,
}

impl Follower {
    /// Creates the initial state for a newly seen process.
    fn new(process: &Process, now: Now) -> Self {
        Self {
            instance: process.instance,
            boot: process.boot,
            last_grant: None,
            round: Round(0),
            last_contact: now.mono,
            applied: Seq(0),
            clock_sample: None,
            clock_differs: false,
        }
    }

    /// Compares how fast a follower's clock and ours run (docs/internals/protocol.md, "Special cases"). Returns whether
    /// the sample was long enough for a result.
    pub(crate) fn compare_clocks(&mut self, node: &mut Node, id: &MemberId, remote_ms: u64, now: Now) -> bool {
        let rtt = node.timing.retry;

        let Some((local_start, remote_start_ms)) = self.clock_sample else {
            self.clock_sample = Some((now.mono, remote_ms));
            return false;
        };
        let local_elapsed = now.mono.saturating_sub(local_start);
        if local_elapsed < CLOCK_SAMPLE_PERIOD {
            return false;
        }
        self.clock_sample = Some((now.mono, remote_ms));
        let remote_elapsed = Duration::from_millis(remote_ms.saturating_sub(remote_start_ms));
        let rate_skew =
            local_elapsed.abs_diff(remote_elapsed).saturating_sub(rtt * 2).as_secs_f64() / local_elapsed.as_secs_f64();
        self.clock_differs = rate_skew > MAX_CLOCK_DRIFT;
        let key = format!("clock:{id}");
        if rate_skew > MAX_CLOCK_DRIFT / 2.0 {
            let text = format!(
                "the clocks of {} and {id} run at rates that differ by {:.1} %: leases are safe up to {:.0} %",
                node.me.id,
                rate_skew * 100.0,
                MAX_CLOCK_DRIFT * 100.0
            );
            node.outputs.expiring_alarm(&key, text, now);
        } else {
            node.outputs.clear_alarm(&key);
        }
        true
    }
}

/// What the leader knows about each other member.
#[derive(Debug, Clone, Hash)]
pub(crate) struct Followers {
    members: BTreeMap<MemberId, Follower>,
    /// The learners that relays serve in this round.
    relayed_learners: BTreeSet<MemberId>,
    /// The quorum required for renewals and writes.
    pub(super) quorum: Quorum,
    /// The joint quorum of a voter change that is waiting for both sets to grant the entire remaining lease. Until
    /// then, the lease is extended only as far as both sets allow.
    pub(super) next_quorum: Option<Quorum>,
}

impl Followers {
    pub(super) fn new(quorum: Quorum) -> Self {
        Self { members: BTreeMap::new(), relayed_learners: BTreeSet::new(), quorum, next_quorum: None }
    }

    /// Returns the most recently seen process of this member.
    pub(super) fn get(&self, id: &MemberId) -> Option<&Follower> {
        self.members.get(id)
    }

    /// Returns the follower with this voter's ID and data directory.
    pub(crate) fn voter(&self, voter: &Voter) -> Option<&Follower> {
        self.get(&voter.id).filter(|follower| follower.instance == voter.instance)
    }

    /// Records contact with a member.
    pub(super) fn record_contact(&mut self, from: &Process, now: Now) -> &mut Follower {
        let follower = self.members.entry(from.id.clone()).or_insert_with(|| Follower::new(from, now));
        if follower.instance != from.instance || follower.boot != from.boot {
            *follower = Follower::new(from, now);
        }
        follower.last_contact = now.mono;
        follower
    }

    /// Selects the learners that forward the next round's messages to other learners. Each must have responded to the
    /// last round and have batch `min_seq`.
    pub(super) fn appoint_relays(&mut self, node: &mut Node, epoch: Epoch, min_seq: Seq, now: Now) {
        let max_age = node.timing.renew * 3 / 2;
        let is_voter =
            |id: &MemberId| self.next_quorum.iter().chain([&self.quorum]).flat_map(Quorum::ids).any(|it| it == id);
        self.relayed_learners = relay::appoint(node, epoch, is_voter, |id, peer| {
            self.has_replicated(id, peer.instance, min_seq, max_age, now)
        });
    }

    /// The members that get renewals and batches from the leader itself.
    pub(crate) fn direct_recipients(&self, node: &Node) -> Vec<(MemberId, SocketAddr)> {
        let is_direct = |(id, peer): &(&MemberId, &Peer)| {
            **id != node.me.id && peer.state != MemberState::Left && !self.relayed_learners.contains(*id)
        };
        node.peers.iter().filter(is_direct).map(|(id, peer)| (id.clone(), peer.addr)).collect()
    }

    pub(super) fn clear_responses(&mut self) {
        for follower in self.members.values_mut() {
            follower.last_grant = None;
        }
    }

    /// Whether this voter has acknowledged a renewal sent after `round`.
    pub(crate) fn responded_after(&self, voter: &Voter, round: Round) -> bool {
        self.voter(voter).is_some_and(|follower| follower.round > round)
    }

    /// Whether this voter responded within `max_age`.
    pub(crate) fn is_responsive(&self, voter: &Voter, max_age: Duration, now: Now) -> bool {
        self.has_replicated(&voter.id, voter.instance, Seq(0), max_age, now)
    }

    /// Whether this member responded within `max_age`, and has all batches through `min_seq`.
    pub(crate) fn has_replicated(
        &self,
        id: &MemberId,
        instance: Instance,
        min_seq: Seq,
        max_age: Duration,
        now: Now,
    ) -> bool {
        self.get(id).is_some_and(|follower| {
            follower.instance == instance && now.mono < follower.last_contact + max_age && follower.applied >= min_seq
        })
    }

    /// Whether the local clock rate differs from that of most voters, in which case this agent must not be the leader
    /// (docs/internals/protocol.md, "Special cases"). A single mismatch does not show which clock is wrong, and a
    /// follower's faulty clock is no reason to step down.
    pub(super) fn is_local_clock_outlier(&self, node: &Node) -> bool {
        let voters = node.voters();
        let has_clock_skew = |voter: &&Voter| self.get(&voter.id).is_some_and(|follower| follower.clock_differs);
        voters.iter().filter(has_clock_skew).count() * 2 > voters.len()
    }
}
