//! Read access to the machine: views and the current lease.

use std::borrow::Cow;
use std::time::Duration;

use quorate_proto::message::{Process, Voter};
use quorate_proto::{Epoch, MemberId, Seq};

use super::{Leadership, Leaderships, Lease, Released, Role};
use crate::cluster::Now;
use crate::cluster::durable::Durable;
use crate::cluster::settings::LeadershipMode;

impl Leadership {
    /// The present lease, only while this agent is an active leader.
    pub fn lease(&self, now: Now) -> Option<Lease> {
        match &self.role {
            Role::Leading(leading) => leading.lease().filter(|lease| lease.is_live(Duration::ZERO, now)),
            Role::Follower | Role::PreClaiming(_) | Role::Claiming(_) => None,
        }
    }

    /// Whether this agent leads, but waits for a renewal after a jump of the clock. That takes at most one lease.
    pub fn is_suspended(&self) -> bool {
        matches!(&self.role, Role::Leading(leading) if leading.renewals.suspended)
    }

    /// The known releases: each epoch with the agent that released it and has no runs of it left.
    pub fn released(&self) -> &Released {
        &self.election.releases.known
    }

    /// The known leaderships, with the time when this agent first heard of them.
    pub fn leaderships(&self) -> &Leaderships {
        &self.election.leader.leaderships
    }

    /// The member that released a lease last, and how its leadership ended. For people.
    pub fn last_release(&self) -> Option<&(MemberId, &'static str)> {
        self.election.releases.last.as_ref()
    }

    /// The holder of a live lease, as far as this agent knows.
    pub fn leader(&self) -> Option<&MemberId> {
        self.election.leader.id.as_ref()
    }

    /// Highest epoch seen.
    pub fn epoch(&self) -> Epoch {
        self.acceptor.highest()
    }

    /// The voters as this agent knows them.
    pub fn voters(&self) -> Cow<'_, [Voter]> {
        match self.settings.voting.mode {
            LeadershipMode::Quorum => {
                self.acceptor.voters().map_or(Cow::default(), |(_, voters)| Cow::Borrowed(voters.0.as_slice()))
            }
            LeadershipMode::Alive => Cow::Owned(self.alive_as_voters().0),
        }
    }

    /// Whether the founding is over.
    pub fn is_formed(&self) -> bool {
        self.acceptor.durable.cluster.is_some()
    }

    /// The durable state, including changes that are not on disk yet. For the simulator's checkers and the views.
    pub fn durable(&self) -> &Durable {
        &self.acceptor.durable
    }

    /// How many registers are deleted keys that are not forgotten yet.
    pub fn deleted_keys(&self) -> usize {
        self.acceptor.deleted()
    }

    /// Whether this member has followed the promised epoch from its beginning, or has caught up with it since.
    pub fn has_caught_up(&self) -> bool {
        self.acceptor.applied() > Seq(0)
    }

    /// The present alarms, for people.
    pub fn alarms(&self) -> impl Iterator<Item = &String> {
        self.outputs.alarms.values()
    }

    /// This process.
    pub fn process(&self) -> &Process {
        &self.me
    }
}
