//! Read-only accessors for the leadership state, including the current lease.

use std::borrow::Cow;
use std::net::SocketAddr;
use std::time::Duration;

use quorate_proto::message::{Body, Message, Process, Voter};
use quorate_proto::{Epoch, MemberId, Seq};

use super::admission::replaced;
use super::election::{consul_witness, known_leader};
use super::leading::LeadershipTerm;
use super::replication::relay;
use super::restore::LostCluster;
use super::voters::{former, readiness, swap};
use super::{DeathNotification, Leadership, ReleasedEpochs};
use super::{PastLeaders, lower_ids, version};
use crate::Now;
use crate::RunSuccess;
use crate::durable::Durable;
use crate::lease::Lease;
use crate::no_leader::Reason;
use crate::view::ConsulWitnessView;

impl Leadership {
    /// Returns the current lease while this agent is an active leader.
    pub fn lease(&self, now: Now) -> Option<Lease> {
        self.election.leader_state()?.lease().filter(|lease| lease.is_live(Duration::ZERO, now))
    }

    /// Whether this agent is the leader but is waiting for a renewal after a clock jump, which takes at most one lease.
    pub fn is_suspended(&self) -> bool {
        self.election.leader_state().is_some_and(LeadershipTerm::is_suspended)
    }

    /// Returns the released epochs, each with the releasing agent, which has no runs left under it.
    pub fn released_epochs(&self) -> &ReleasedEpochs {
        &self.election.releases.released_epochs
    }

    /// Returns the known leadership terms, each with the time at which this agent first observed it.
    pub fn past_leaders(&self) -> &PastLeaders {
        &self.node.past_leaders
    }

    /// Returns the last member to release a lease, and a human-readable reason.
    pub fn last_release(&self) -> Option<&(MemberId, &'static str)> {
        self.election.releases.last_release.as_ref()
    }

    /// The holder of a live lease, as far as this agent knows.
    pub fn leader(&self) -> Option<&MemberId> {
        self.election.leader.id.as_ref()
    }

    /// Explains why there is no leader, or what bootstrap is waiting for. Empty if there is no problem.
    pub fn reason(&self, now: Now) -> Reason {
        if let Some(text) = self.bootstrap.reason() {
            text.into()
        } else if self.leader().is_some() {
            self.bootstrap.explain_split(&self.node).map_or_default(Into::into)
        } else {
            known_leader::explain_no_leader(&self.node, &self.election, now)
        }
    }

    /// Explains why no live member with a lower ID is the leader, as far as this agent knows.
    pub fn explain_lower_ids(&self, now: Now) -> Option<String> {
        lower_ids::explain(&self.node, &self.election, now)
    }

    /// Checks whether a new agent may report ready. The error describes what it is waiting for.
    pub(crate) fn check_readiness(&self, agent: &Voter, now: Now) -> Result<(), String> {
        readiness::check(&self.node, &self.election, agent, now)
    }

    /// Whether the voter set has one voter too many, because a swap is in progress.
    pub fn is_swapping_voters(&self) -> bool {
        swap::pending(&self.node).is_some()
    }

    /// Returns the most recently removed voters.
    pub(crate) fn removed_voters(&self) -> Vec<MemberId> {
        former::ids(&self.node)
    }

    /// Returns the members whose absence is no problem.
    pub(crate) fn retired_members(&self) -> impl Iterator<Item = &Voter> {
        self.node.acceptor.departures().retired()
    }

    /// Whether this agent has joined a cluster without copying its data yet. It then stores only the initial voters,
    /// which may have been replaced long ago.
    pub(crate) fn needs_first_copy(&self) -> bool {
        self.node.acceptor.voters().is_some_and(|(version, _)| version.epoch == Epoch(0)) && !self.node.is_voter()
    }

    /// Explains that too few of these voters are alive, if so.
    pub(crate) fn explain_no_quorum(&self, voters: &[Voter]) -> Option<Reason> {
        known_leader::explain_no_quorum(&self.node, voters)
    }

    /// Returns the learners that are next in line for promotion.
    pub(crate) fn promotion_candidates(&self) -> impl Iterator<Item = &MemberId> {
        relay::ranked_learners(&self.node).into_iter().take(self.node.rules.near_learners()).map(|(id, _)| id)
    }

    /// Returns a member's last stored batch, if it responds to this leader and is missing committed batches.
    pub(crate) fn last_batch_if_lagging(&self, member: &Voter, now: Now) -> Option<Seq> {
        let leader_state = self
            .election
            .leader_state()
            .filter(|it| it.followers().is_responsive(member, self.node.timing.grant, now))?;
        Some(leader_state.followers().voter(member)?.applied)
            .filter(|applied| *applied < leader_state.writes().committed)
    }

    /// Whether a leader has marked this voter as the last choice for leader.
    pub(crate) fn is_ineligible(&self, id: &MemberId) -> bool {
        super::election::succession::is_ineligible(&self.node, id)
    }

    /// Returns the voters that are alive, but have not shown this leader in time that they stored its epoch.
    pub(crate) fn voters_without_epoch(&self, now: Now) -> Vec<MemberId> {
        self.election.leader_state().map_or_default(|it| it.voters_without_epoch(&self.node, now))
    }

    /// Wraps `body` in this agent's header. Returns `None` after a fatal event, when nothing may be sent.
    pub(crate) fn message(&self, body: Body) -> Option<Message> {
        (!self.node.outputs.has_fatal_error).then(|| Message { header: self.node.header(), body })
    }

    /// Highest epoch seen.
    pub fn epoch(&self) -> Epoch {
        self.node.acceptor.highest_epoch()
    }

    /// The voters as this agent knows them.
    pub fn voters(&self) -> Cow<'_, [Voter]> {
        self.node.voters()
    }

    /// Whether bootstrap is complete.
    pub fn is_formed(&self) -> bool {
        self.node.is_formed()
    }

    /// Whether an initial voter requested that the cluster start paused.
    pub fn was_bootstrapped_paused(&self) -> bool {
        self.bootstrap.was_bootstrapped_paused()
    }

    /// Returns the lost clusters that this one replaced by restoring their snapshots.
    pub fn lost_clusters(&self) -> &[LostCluster] {
        replaced::lost_clusters(&self.node)
    }

    /// Returns the first epoch after the last complete restore, or 0 if there was none.
    pub fn restore_epoch(&self) -> Epoch {
        self.node.acceptor.last_restore().map_or(Epoch(0), |restore| restore.epoch)
    }

    /// Returns this agent's view of the Consul witness.
    pub fn consul_witness(&self) -> Option<ConsulWitnessView> {
        consul_witness::status::view(&self.node, &self.election)
    }

    /// The version that this agent announces.
    pub fn local_version(&self) -> u8 {
        self.node.version
    }

    /// Returns the cluster version, excluding a leader's uncommitted increase.
    pub fn version(&self) -> u8 {
        version::current(&self.node, self.election.leader_state().and_then(LeadershipTerm::version_before_increase))
    }

    /// The durable state, including changes that are not on disk yet. For the simulator's checkers and the views.
    pub fn durable(&self) -> &Durable {
        &self.node.acceptor.durable
    }

    /// Returns the number of tombstones that have not been garbage-collected.
    pub fn tombstone_count(&self) -> usize {
        self.node.acceptor.tombstone_count()
    }

    /// Whether this member has followed the promised epoch from its beginning, or has caught up with it since.
    pub fn has_caught_up(&self) -> bool {
        self.node.acceptor.has_caught_up()
    }

    /// Whether the local disk is full, hung or not writable.
    pub(crate) fn has_disk_fault(&self) -> bool {
        self.node.disk.has_fault()
    }

    /// Whether the local disk finishes its writes, but slowly.
    pub(crate) fn has_slow_disk(&self) -> bool {
        self.node.disk.latency.is_slow && !self.has_disk_fault()
    }

    /// Returns the messages of the active alarms.
    pub fn alarms(&self) -> impl Iterator<Item = &String> {
        self.node.outputs.alarms.values()
    }

    /// Returns the identity of this process.
    pub fn process(&self) -> &Process {
        &self.node.me
    }

    /// Returns the messages that the guardian may send after this process dies, or `None` unless this agent is the
    /// leader.
    pub fn death_notification(&self) -> Option<DeathNotification> {
        self.election.leader_state().map(|leader_state| DeathNotification::new(&self.node, leader_state.epoch()))
    }

    /// Returns the message that the guardian of any agent may send once this process has died and all its runs have
    /// exited.
    pub fn runs_ended_message(&self) -> (Message, Vec<SocketAddr>) {
        let body = Body::RunsEnded { holder: self.node.me.clone() };
        (Message { header: self.node.header(), body }, self.node.peer_addrs())
    }

    /// Returns the message that reports a successful run, and the voter addresses to send it to.
    pub fn success_message(&self, RunSuccess { run, ticket }: RunSuccess) -> (Message, Vec<SocketAddr>) {
        let body = Body::RunSucceeded { run: run.into_bytes(), ticket };
        let voters = self.node.voter_addrs(&self.node.quorum()).into_iter();
        (Message { header: self.node.header(), body }, voters.map(|(_, addr)| addr).collect())
    }
}
