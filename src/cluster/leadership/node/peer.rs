//! The other members, as `membership` describes them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::hash::{Hash, Hasher};
use std::net::SocketAddr;
use std::time::Duration;

use quorate_proto::identity::{AgentRole, Versions};
use quorate_proto::message::Voter;
use quorate_proto::{Generation, Instance, MemberId};

use crate::member::MemberState;

/// How many failures of one member are remembered. `settle` is not doubled more often than this.
const FAILURES_MAX: usize = 16;

/// The maximum stabilization period for a flapping member (docs/internals/protocol.md, "Timing").
const SETTLE_MAX: Duration = Duration::from_mins(5);

/// Failures older than this do not count as flapping.
const FLAP_WINDOW: Duration = Duration::from_mins(10);

/// Membership's view of one other member. No safety rule depends on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Peer {
    /// The member's data directory.
    pub instance: Instance,
    /// The member's gossip address.
    pub addr: SocketAddr,
    /// The gossip generation of the member's process, which increases with each restart.
    pub generation: Generation,
    /// The member's liveness state.
    pub state: MemberState,
    /// The monotonic time since which the member has been continuously alive.
    pub alive_since: Duration,
    /// The versions that the member announces.
    pub versions: Versions,
    /// Whether the member is a regular agent or a witness.
    pub role: AgentRole,
}

/// What autopilot knows about the members, by data directory. No safety rule depends on it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct Assessment {
    /// Members that first joined the cluster recently.
    pub new: BTreeSet<Instance>,
    /// Promotion candidates that have not yet shown that they reach all voters.
    pub unverified: BTreeSet<Instance>,
    /// Members that are alive, but cannot replicate with the leader or with a healthy voter.
    pub failing: BTreeSet<Instance>,
    /// Voters that cannot replicate with a majority, and so cannot be the leader.
    pub isolated: BTreeSet<MemberId>,
    /// Whether only `isolated` is known, because this agent was not the leader. A new leader promotes no learner until
    /// it has a complete assessment.
    pub is_partial: bool,
}

/// The current peers, with their failure and absence history.
#[derive(Debug, Clone, Default)]
pub(crate) struct Peers {
    by_id: BTreeMap<MemberId, Peer>,
    /// The recent failures of each member, which extend its stabilization period (`settle`).
    failures: BTreeMap<MemberId, VecDeque<Duration>>,
    /// Absent voters, and since when.
    absent: BTreeMap<MemberId, Duration>,
    /// The last known data directory and address of each voter.
    voter_addresses: BTreeMap<MemberId, (Instance, SocketAddr)>,
    /// The voters whose absence and addresses are up to date. Cleared when the membership changes.
    tracked_voters: Vec<Voter>,
}

impl Hash for Peers {
    fn hash<H: Hasher>(&self, state: &mut H) {
        // The omitted field is only a cache.
        let Self { by_id, failures, absent, voter_addresses, tracked_voters: _ } = self;
        (by_id, failures, absent, voter_addresses).hash(state);
    }
}

impl Peers {
    pub(crate) fn get(&self, id: &MemberId) -> Option<&Peer> {
        self.by_id.get(id)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&MemberId, &Peer)> {
        self.by_id.iter()
    }

    /// Whether this member is alive or suspect.
    pub(crate) fn is_member_live(&self, id: &MemberId) -> bool {
        self.get(id).is_some_and(|peer| is_live(peer.state))
    }

    /// Replaces the peers with the current member list, and records new failures.
    pub(crate) fn replace(&mut self, peers: BTreeMap<MemberId, Peer>, now: Duration) {
        for (id, peer) in &peers {
            if self.is_member_live(id) && !is_live(peer.state) && !self.is_failure_recorded(id) {
                self.record_failure(id, now);
            }
        }
        self.by_id = peers;
        self.tracked_voters.clear();
    }

    /// Whether a failure was already recorded since the member last became alive. A dead leader's lease can expire
    /// before gossip suspects it, which must not count as two failures.
    fn is_failure_recorded(&self, id: &MemberId) -> bool {
        self.get(id).is_some_and(|peer| self.failures(id).any(|at| *at > peer.alive_since))
    }

    pub(crate) fn record_failure(&mut self, id: &MemberId, now: Duration) {
        let failures = self.failures.entry(id.clone()).or_default();
        failures.push_back(now);
        if failures.len() > FAILURES_MAX {
            failures.pop_front();
        }
    }

    /// When this member failed recently.
    pub(crate) fn failures(&self, id: &MemberId) -> impl Iterator<Item = &Duration> {
        self.failures.get(id).into_iter().flatten()
    }

    /// Returns the member's stabilization period: `settle`, doubled for each recent failure after the first.
    pub(crate) fn settle_time(&self, id: &MemberId, settle: Duration, now: Duration) -> Duration {
        let recent_failures = self.failures(id).filter(|at| **at + FLAP_WINDOW > now).count();
        let doublings = u32::try_from(recent_failures.saturating_sub(1)).unwrap_or(u32::MAX).min(16);
        (settle * (1 << doublings)).min(SETTLE_MAX.max(settle))
    }

    /// Whether this voter is alive or suspect, with the same data directory.
    pub(crate) fn is_voter_live(&self, voter: &Voter) -> bool {
        self.is_member_live(&voter.id) && self.get(&voter.id).is_some_and(|peer| peer.instance == voter.instance)
    }

    /// Records which voters are absent, and the addresses of the others. `me` is always present.
    pub(crate) fn track_voters(&mut self, voters: &[Voter], me: &MemberId, now: Duration) {
        if self.tracked_voters == voters {
            return;
        }
        voters.clone_into(&mut self.tracked_voters);
        let is_voter = |id: &MemberId| voters.iter().any(|voter| voter.id == *id);
        self.absent.retain(|id, _| is_voter(id));
        self.voter_addresses.retain(|id, _| is_voter(id));
        for voter in voters.iter().filter(|voter| voter.id != *me) {
            if let Some(peer) = self.by_id.get(&voter.id).filter(|peer| peer.instance == voter.instance) {
                self.voter_addresses.insert(voter.id.clone(), (voter.instance, peer.addr));
            }
            if self.is_voter_live(voter) {
                self.absent.remove(&voter.id);
            } else {
                self.absent.entry(voter.id.clone()).or_insert(now);
            }
        }
    }

    /// Whether another data directory has this voter's ID and address. Only one process can hold an address, so the
    /// voter's process must have exited.
    pub(crate) fn is_superseded(&self, voter: &Voter) -> bool {
        let last_address = self.voter_addresses.get(&voter.id);
        self.get(&voter.id).is_some_and(|peer| last_address == Some(&(voter.instance, peer.addr)))
    }

    /// Returns the time since which this voter has been absent.
    pub(crate) fn absent_since(&self, id: &MemberId) -> Option<Duration> {
        self.absent.get(id).copied()
    }
}

/// Whether a member in this state may still respond.
pub(crate) fn is_live(state: MemberState) -> bool {
    matches!(state, MemberState::Alive | MemberState::Suspect)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::leadership::fixtures::{peers, process};

    #[test]
    fn each_peer_failure_is_counted_once_even_if_the_lease_expires_first() {
        let (id, at) = (process(1).id, Duration::from_secs);
        let mut by_id = Peers::default();
        by_id.replace(peers(&[(1, MemberState::Alive)]), at(0));
        by_id.record_failure(&id, at(1));
        by_id.replace(peers(&[(1, MemberState::Down)]), at(2));
        assert_eq!(by_id.failures(&id).count(), 1);

        let mut returned = peers(&[(1, MemberState::Alive)]);
        returned.get_mut(&id).unwrap().alive_since = at(3);
        by_id.replace(returned, at(3));
        by_id.replace(peers(&[(1, MemberState::Down)]), at(4));
        assert_eq!(by_id.failures(&id).count(), 2);
    }
}
