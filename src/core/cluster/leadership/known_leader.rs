//! The leader that this agent knows, or why there is none: for events, `status` and the logs.

use std::time::Duration;

use quorate_proto::message::{Process, Round, Voter};
use quorate_proto::{Epoch, MemberId, Seq};

use super::{Leadership, Leaderships, Role};
use crate::cluster::Now;
use crate::cluster::output::Event;
use crate::cluster::settings::LeadershipMode;

/// The leader that this agent knows, and the pull whose answer it awaits.
#[derive(Debug, Clone, Default)]
pub(super) struct KnownLeader {
    pub(super) id: Option<MemberId>,
    /// When the lease of the last one ended here.
    pub(super) last_end: Option<Duration>,
    /// The known leaderships, with the time when this agent first heard of them.
    pub(super) leaderships: Leaderships,
    /// The last pull that this agent sent as a follower.
    pub(super) pulling: Option<Pulling>,
}

/// A pull that waits for its answer. Only this answer counts as one from the leader.
#[derive(Debug, Clone, Hash)]
pub(super) struct Pulling {
    pub(super) from: Process,
    pub(super) epoch: Epoch,
    pub(super) round: Round,
    /// The bucket at which this part begins.
    pub(super) first: u8,
    /// The last batch that was committed when the first part was requested. The answer is complete up to there.
    pub(super) upto: Seq,
    pub(super) at: Duration,
}

impl Leadership {
    pub(super) fn poll_follow_timeout(&self) -> Option<(Duration, &'static str)> {
        self.election.leader.id.as_ref()?;
        (!matches!(self.role, Role::Leading(_))).then(|| (self.acceptor.lease_until(), "lease of the leader ends"))
    }

    /// Reports a change of the leader that this agent knows.
    pub(super) fn follow_leader(&mut self, now: Now) {
        let leader = match &self.role {
            Role::Leading(leading) => leading.is_active().then(|| self.me.id.clone()),
            Role::Follower | Role::PreClaiming(_) | Role::Claiming(_) => {
                let held = self.acceptor.lease_until() > now.mono;
                let holder = self.acceptor.holder().filter(|_| held).map(|p| p.id.clone());
                holder.filter(|id| *id != self.me.id)
            }
        };
        if leader == self.election.leader.id {
            return;
        }
        let gap = leader.as_ref().and(self.election.leader.last_end).map(|end| now.mono.saturating_sub(end));
        if leader.is_none() {
            self.election.leader.last_end = Some(now.mono);
        }
        if let Some(leader) = &leader {
            self.election.releases.forget_reason_of(leader);
            self.election.succession.note_leader();
        }
        self.election.leader.id.clone_from(&leader);
        self.event(Event::LeaderChanged { leader, epoch: self.acceptor.highest(), gap });
    }

    /// An agent leads under this epoch. In mode `alive` this says nothing about other leaders. An impossibly high epoch
    /// is ignored.
    pub(super) fn note_leadership(&mut self, epoch: Epoch, now: Now) {
        if self.settings.voting.mode == LeadershipMode::Quorum && epoch <= self.acceptor.highest() {
            self.election.leader.leaderships.hear(epoch, now.mono);
        }
    }

    /// Why there is no leader, or what the founding waits for; empty when all is well.
    pub fn reason(&self, now: Now) -> String {
        if let Some(text) = self.founding.reason() {
            text
        } else if self.election.leader.id.is_some() {
            self.explain_split().unwrap_or_default()
        } else {
            self.explain_no_leader(now)
        }
    }

    pub(super) fn explain_no_leader(&self, now: Now) -> String {
        let voters = self.voters();
        // A new data directory under the id of a voter has no vote.
        let here = |v: &&Voter| v.instance == self.me.instance && v.id == self.me.id || self.members.peers.has_voter(v);
        let alive: Vec<&Voter> = voters.iter().filter(here).collect();
        let needed = self.quorum().needed(voters.len());
        if alive.len() < needed && !self.tiebreaker.is_alone() {
            let missing: Vec<&str> = voters.iter().filter(|v| !here(v)).map(|v| v.id.as_str()).collect();
            return format!(
                "no quorum: {} of {} voters are here, {needed} are needed; missing: {}{}",
                alive.len(),
                voters.len(),
                missing.join(", "),
                self.explain_tiebreaker()
            );
        }
        if let Some(why) = &self.storage.disk.full {
            return why.clone();
        }
        if self.acceptor.quiet_until() > now.mono {
            return "waiting until all leases granted before the restart have ended".to_owned();
        }
        match &self.role {
            Role::PreClaiming(_) | Role::Claiming(_) => "this agent asks the voters for an epoch".to_owned(),
            Role::Leading(_) => "this agent won an epoch and recovers the agreed state".to_owned(),
            Role::Follower => match self.first_in_line() {
                Some(id) if id == self.me.id => "this agent is next in line".to_owned(),
                Some(id) => format!("waiting for {id}, the lowest id alive, to claim"),
                None => self.explain_too_old().unwrap_or_else(|| self.explain_no_candidate()),
            },
        }
    }
}
