//! Read access to the machine: views and the current lease.

use std::borrow::Cow;
use std::net::SocketAddr;
use std::time::Duration;

use quorate_proto::message::{Body, Message, Process, Voter};
use quorate_proto::{Epoch, MemberId, Seq};

use super::admission::replaced;
use super::election::{known_leader, tiebreaker};
use super::leading::Leading;
use super::replication::relay;
use super::restore::LostCluster;
use super::voters::{former, readiness, swap};
use super::{DeathNotice, Leadership, Released};
use super::{PastLeaders, lower_ids, version};
use crate::Feature;
use crate::Now;
use crate::Success;
use crate::durable::Durable;
use crate::lease::Lease;
use crate::view::TiebreakerView;

impl Leadership {
    /// The present lease, only while this agent is an active leader.
    pub fn lease(&self, now: Now) -> Option<Lease> {
        self.election.leading()?.lease().filter(|lease| lease.is_live(Duration::ZERO, now))
    }

    /// Whether this agent leads, but waits for a renewal after a jump of the clock. That takes at most one lease.
    pub fn is_suspended(&self) -> bool {
        self.election.leading().is_some_and(Leading::is_suspended)
    }

    /// The known releases: each epoch with the agent that released it and has no runs of it left.
    pub fn released(&self) -> &Released {
        &self.election.releases.known
    }

    /// The known leaderships, with the time when this agent first heard of them.
    pub fn leaderships(&self) -> &PastLeaders {
        &self.node.leaderships
    }

    /// The member that released a lease last, and how its leadership ended. For people.
    pub fn last_release(&self) -> Option<&(MemberId, &'static str)> {
        self.election.releases.last.as_ref()
    }

    /// The holder of a live lease, as far as this agent knows.
    pub fn leader(&self) -> Option<&MemberId> {
        self.election.leader.id.as_ref()
    }

    /// Why there is no leader, or what the founding waits for; empty when all is well.
    pub fn reason(&self, now: Now) -> String {
        if let Some(text) = self.founding.reason() {
            text
        } else if self.leader().is_some() {
            self.founding.explain_split(&self.node).unwrap_or_default()
        } else {
            known_leader::explain_no_leader(&self.node, &self.election, now)
        }
    }

    /// Why live members with a lower ID than the leader's do not lead, as far as this agent knows.
    pub fn explain_lower_ids(&self, now: Now) -> Option<String> {
        lower_ids::explain(&self.node, &self.election, now)
    }

    /// Whether this leader lets a new agent become ready, or what that agent waits for.
    pub(crate) fn check_readiness(&self, agent: &Voter, now: Now) -> Result<(), String> {
        readiness::check(&self.node, &self.election, agent, now)
    }

    /// Whether the voter set has one voter too many, because a swap is half done.
    pub fn is_swapping_voters(&self) -> bool {
        swap::pending(&self.node).is_some()
    }

    /// The voters that were removed last.
    pub(crate) fn former_voters(&self) -> Vec<MemberId> {
        former::ids(&self.node)
    }

    /// The learners from which a leader takes its next voters.
    pub(crate) fn near_learners(&self) -> impl Iterator<Item = &MemberId> {
        relay::ranked_learners(&self.node).into_iter().take(self.node.rules.near_learners()).map(|(id, _)| id)
    }

    /// The last batch that a member has stored, if it answers this leader and is missing committed batches.
    pub(crate) fn lags_at(&self, member: &Voter, now: Now) -> Option<Seq> {
        let leading = self.election.leading().filter(|it| it.followers().hears(member, self.node.timing.grant, now))?;
        Some(leading.followers().voter(member)?.applied).filter(|applied| *applied < leading.writes().committed)
    }

    /// A message of this agent. `None` after a fatal event, when nothing may be sent.
    pub(crate) fn message(&self, body: Body) -> Option<Message> {
        (!self.node.outputs.ended).then(|| Message { header: self.node.header(), body })
    }

    /// Highest epoch seen.
    pub fn epoch(&self) -> Epoch {
        self.node.acceptor.highest()
    }

    /// The voters as this agent knows them.
    pub fn voters(&self) -> Cow<'_, [Voter]> {
        self.node.voters()
    }

    /// Whether the founding is over.
    pub fn is_formed(&self) -> bool {
        self.node.is_formed()
    }

    /// Whether a founder wanted the cluster to begin with a pause.
    pub fn was_founded_paused(&self) -> bool {
        self.founding.was_founded_paused()
    }

    /// The clusters that this one replaces.
    pub fn lost_clusters(&self) -> &[LostCluster] {
        replaced::lost_clusters(&self.node)
    }

    /// The first epoch after the last complete restore. 0: there was none.
    pub fn restored(&self) -> Epoch {
        self.node.acceptor.last_restore().map_or(Epoch(0), |restore| restore.epoch)
    }

    /// The witness in Consul, as far as this agent knows it.
    pub fn tiebreaker(&self) -> Option<TiebreakerView> {
        tiebreaker::status::view(&self.node, &self.election)
    }

    /// The version that this agent announces.
    pub fn own_version(&self) -> u8 {
        self.node.version
    }

    /// The stored version; on a leader, the committed one. Mode `alive` stores none.
    pub fn stored_version(&self) -> u8 {
        version::stored(&self.node, self.election.leading().and_then(Leading::raising))
    }

    /// V4: the version in force.
    pub fn version(&self) -> u8 {
        version::in_force(&self.node, self.election.leading().and_then(Leading::raising))
    }

    /// The durable state, including changes that are not on disk yet. For the simulator's checkers and the views.
    pub fn durable(&self) -> &Durable {
        &self.node.acceptor.durable
    }

    /// How many registers are deleted keys that are not forgotten yet.
    pub fn deleted_keys(&self) -> usize {
        self.node.acceptor.deleted()
    }

    /// Whether this member has followed the promised epoch from its beginning, or has caught up with it since.
    pub fn has_caught_up(&self) -> bool {
        self.node.acceptor.applied() > Seq(0)
    }

    /// Why nothing can be written, while the disk is full.
    pub fn disk_full(&self) -> Option<&str> {
        self.node.disk.full.as_deref()
    }

    /// The present alarms, for people.
    pub fn alarms(&self) -> impl Iterator<Item = &String> {
        self.node.outputs.alarms.values()
    }

    /// This process.
    pub fn process(&self) -> &Process {
        &self.node.me
    }

    /// The messages that a guardian may send for this process when it is dead. `None` unless this agent leads.
    pub fn death_notice(&self) -> Option<DeathNotice> {
        self.election.leading().map(|leading| DeathNotice::new(&self.node, leading.epoch()))
    }

    /// The message that a guardian may send for this process, leader or not, when it is dead and nothing of its runs is
    /// left.
    pub fn runs_ended_message(&self) -> (Message, Vec<SocketAddr>) {
        let body = Body::RunsEnded { holder: self.node.me.clone() };
        (Message { header: self.node.header(), body }, self.node.reachable())
    }

    /// The message that a run has succeeded, and the voters that get it.
    pub fn success_message(&self, Success { run, ticket }: Success) -> (Message, Vec<SocketAddr>) {
        let body = Body::RunSucceeded { run: run.into_bytes(), ticket };
        let is_allowed = self.version() >= Feature::LateSuccess.since();
        let voters = self.node.voter_addrs(&self.node.quorum()).into_iter().filter(|_| is_allowed);
        (Message { header: self.node.header(), body }, voters.map(|(_, addr)| addr).collect())
    }
}
