//! The next candidate: the lowest id alive that is able to work and has not given up the leadership (the Omega rule).

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_proto::message::Process;
use quorate_proto::{BootNonce, Epoch, Generation, MemberId};
use rand::RngExt;
use rand::rngs::StdRng;

use super::peer::is_here;
use super::registers::UNABLE_PREFIX;
use super::{Leadership, Peer, Role, Rule};
use crate::cluster::Now;
use crate::cluster::member::MemberState;
use crate::cluster::settings::LeadershipMode;

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Withdrawal {
    pub(super) boot: BootNonce,
    /// The number of the process in gossip. A newer one is a candidate again, even before it sends a message.
    pub(super) generation: Generation,
    /// `None`: until it returns as another process.
    pub(super) until: Option<Duration>,
}

/// The order in which members may claim, and the time of this agent's turn.
#[derive(Debug)]
pub(super) struct Succession {
    /// Members that gave the leadership up: no candidates for a while, or until they return as another process.
    pub(super) withdrawn: BTreeMap<MemberId, Withdrawal>,
    /// The successor that the last release named. The others wait for it until this time.
    pub(super) named: Option<(MemberId, Duration)>,
    /// The highest epoch for which this agent let a lower id claim first.
    pub(super) went_first: Epoch,
    /// This agent does not claim before this time.
    pub(super) backoff_until: Duration,
    /// Why the last claim failed. This is reported once, not at every attempt.
    pub(super) last_failure: String,
    /// For the random part of that wait.
    pub(super) rng: StdRng,
    /// Since when no lease granted here runs.
    pub(super) leaderless_since: Option<Duration>,
    /// This process will not claim any more (it is stopping).
    pub(super) retired: bool,
    /// A voter refuses the present claim, because it does not count this agent as a voter.
    pub(super) is_removed: bool,
}

impl Succession {
    pub(super) fn new(rng: StdRng, now: Now) -> Self {
        Self {
            withdrawn: BTreeMap::new(),
            named: None,
            went_first: Epoch(0),
            backoff_until: Duration::ZERO,
            last_failure: String::new(),
            rng,
            leaderless_since: Some(now.mono),
            retired: false,
            is_removed: false,
        }
    }

    pub(super) fn is_named(&self, id: &MemberId) -> bool {
        self.named.as_ref().is_some_and(|(named, _)| named == id)
    }

    /// There is a new leader. If it fails, the agent that gave the leadership up is a candidate again. Waiting for a
    /// named successor is over. `settle` decides when the leadership goes back.
    pub(super) fn note_leader(&mut self) {
        self.withdrawn.retain(|_, w| w.until.is_none());
        self.named = None;
    }

    /// Notes why a claim failed. Returns whether the one before failed for another reason.
    pub(super) fn note_failure(&mut self, why: &str) -> bool {
        let is_new = self.last_failure != why;
        why.clone_into(&mut self.last_failure);
        is_new
    }

    /// Ends the waits that are over. `runs`: whether a lease granted here runs. Returns the named successor if it did not
    /// lead in time.
    fn watch(&mut self, runs: bool, now: Duration) -> Option<MemberId> {
        self.withdrawn.retain(|_, w| w.until.is_none_or(|until| until > now));
        let late = self.named.take_if(|(_, until)| *until <= now);
        if runs {
            self.leaderless_since = None;
        } else {
            self.leaderless_since.get_or_insert(now);
        }
        late.map(|(id, _)| id)
    }
}

impl Leadership {
    /// Voters that may lead now, lowest id first (the Omega rule), without witnesses and agents that are too old. Those
    /// that recently gave the leadership up count only when there is no other candidate. Those that cannot do the work
    /// come last.
    pub(super) fn candidates(&self) -> Vec<&MemberId> {
        let willing = self.candidates_but(|id| self.election.succession.withdrawn.contains_key(id));
        if !willing.is_empty() {
            return willing;
        }
        self.candidates_but(|id| self.election.succession.withdrawn.get(id).is_some_and(|w| w.until.is_none()))
    }

    fn candidates_but(&self, excluded: impl Fn(&MemberId) -> bool) -> Vec<&MemberId> {
        let last_holder = self.acceptor.holder().map(|p| &p.id);
        let may = |id: &MemberId| {
            if excluded(id) || !self.may_ever_lead(id) || self.is_too_old(id) {
                return false;
            }
            if *id == self.me.id {
                return true;
            }
            match self.members.peers.get(id).map(|p| p.state) {
                Some(MemberState::Alive) => true,
                // Its lease has ended here and it does not answer probes. No need to wait until it is declared down.
                Some(MemberState::Suspect) => last_holder != Some(id),
                Some(MemberState::Down | MemberState::Left) | None => false,
            }
        };
        let mut ids = self.voter_ids();
        ids.retain(|id| may(id));
        ids.sort_by_cached_key(|id| (self.is_unable(id), *id));
        ids
    }

    /// Whether a leader has marked this voter as unable to do the work. In mode `alive` the agents need not have the same
    /// registers, and each could wait for another.
    pub(super) fn is_unable(&self, id: &MemberId) -> bool {
        let mark = || self.acceptor.registers().get(&format!("{UNABLE_PREFIX}{id}"));
        self.settings.voting.mode == LeadershipMode::Quorum && mark().is_some_and(|(_, value)| value.is_some())
    }

    /// When this agent may claim, if nothing else happens. `None`: not before something changes.
    pub(super) fn earliest_attempt(&self) -> Option<Duration> {
        let may_lead = self.may_ever_lead(&self.me.id) && !self.is_too_old(&self.me.id);
        if !self.is_formed()
            || !self.is_voter()
            || self.election.succession.retired
            || self.storage.disk.is_full()
            || !may_lead
        {
            return None;
        }
        let silent = self.silent_leader().filter(|_| self.keeps(Rule::SkipSilentLeader));
        let mut line = self.candidates().into_iter().filter(|id| Some(*id) != silent);
        let Some(rank) = line.position(|id| *id == self.me.id) else {
            return self.election.succession.withdrawn.get(&self.me.id).and_then(|w| w.until);
        };
        let base =
            self.acceptor.lease_until().max(self.acceptor.quiet_until()).max(self.election.succession.backoff_until);
        let base = base.max(self.first_claim_at());
        // A live member may not reach a majority. If the lowest id does not succeed, the next one tries after a while.
        let max_wait = if rank == 0 {
            Duration::ZERO
        } else if self.settings.voting.mode == LeadershipMode::Alive {
            return None;
        } else {
            let since = self.election.succession.leaderless_since.unwrap_or(base);
            let turn = u32::try_from(rank).unwrap_or(u32::MAX);
            (since + self.settings.timing.grant * 2 * turn).saturating_sub(base)
        };
        let hold = match &self.election.succession.named {
            Some((id, _)) if *id == self.me.id => return Some(base),
            Some((_, until)) => *until,
            None => Duration::ZERO,
        };
        Some((base + max_wait).max(hold))
    }

    /// Why a new leader was needed, for people.
    pub(super) fn why_claim(&self) -> String {
        if self.election.succession.is_named(&self.me.id) {
            return "leadership was handed to it".to_owned();
        }
        let Some(last) = self.acceptor.holder().filter(|p| p.id != self.me.id) else {
            return "no agent leads and it is the lowest id alive".to_owned();
        };
        match self.members.peers.get(&last.id).map(|p| p.state) {
            Some(state) if is_here(state) && self.election.succession.withdrawn.contains_key(&last.id) => {
                format!("{} gave leadership up and this is the lowest id alive", last.id)
            }
            Some(MemberState::Alive) => format!("the leader {} did not renew its lease", last.id),
            Some(state) => format!("the leader {} is {} and its lease is over", last.id, state.as_str()),
            None => format!("the leader {} is gone and its lease is over", last.id),
        }
    }

    /// The last leader, if it stopped renewing its lease. Nobody waits for its claim: gossip probes members at random, and
    /// may suspect it only after the end of the lease. If it still leads, the other voters refuse the pre-claim.
    fn silent_leader(&self) -> Option<&MemberId> {
        let (id, ended) = (&self.acceptor.holder()?.id, self.acceptor.lease_until());
        // An agent that noticed the end late was paused itself, perhaps together with the leader.
        let was_running = self.election.succession.leaderless_since? < ended + self.settings.timing.retry;
        let has_returned = self.members.peers.get(id)?.alive_since + self.settings.timing.grant > ended;
        let has_expired = self.settings.voting.mode == LeadershipMode::Quorum && !self.acceptor.is_ended();
        (has_expired && was_running && !has_returned && *id != self.me.id).then_some(id)
    }

    pub(super) fn first_in_line(&self) -> Option<MemberId> {
        self.candidates().first().map(|id| (*id).clone())
    }

    /// Notes the process of a message. A member that gave the leadership up is a candidate again as another process.
    pub(super) fn note_process(&mut self, from: &Process) {
        self.members.processes.note(from);
        if self.election.succession.withdrawn.get(&from.id).is_some_and(|w| w.boot != from.boot) {
            self.election.succession.withdrawn.remove(&from.id);
        }
        // A removal is only for the process that asked. A member that comes back is a learner like any other.
        if let Role::Leading(leading) = &mut self.role
            && leading.voters.leavers.get(&from.id).is_some_and(|leaver| *leaver != Some(from.boot))
        {
            leading.voters.leavers.remove(&from.id);
        }
    }

    /// This member is no candidate until `until`, or until it returns as another process.
    pub(super) fn withdraw(&mut self, holder: &Process, until: Option<Duration>) {
        let generation = self.members.peers.get(&holder.id).map(|peer| peer.generation).unwrap_or_default();
        self.election
            .succession
            .withdrawn
            .insert(holder.id.clone(), Withdrawal { boot: holder.boot, generation, until });
    }

    /// Members that came back as another process are candidates again. Membership knows of them before they send a
    /// control message, and it tells all members the same.
    pub(super) fn forget_withdrawals_of_the_past(&mut self) {
        let peers = &self.members.peers;
        self.election.succession.withdrawn.retain(|id, withdrawal| {
            let newer = |peer: &Peer| peer.state == MemberState::Alive && peer.generation > withdrawal.generation;
            !peers.get(id).is_some_and(newer)
        });
    }

    /// Another agent is about to claim. This agent waits for it, for longer than a claim takes.
    pub(super) fn hold_back_for(&mut self, who: MemberId, now: Now) {
        self.election.succession.named = Some((who, now.mono + self.settings.timing.renew * 2));
    }

    /// Notes when a lease ends, and which members failed as leaders although they are alive: their disk may be slow. Like
    /// those that die often, they wait longer for the leadership.
    pub(super) fn watch_lease(&mut self, now: Now) {
        let runs = self.acceptor.lease_until() > now.mono;
        let ran_out = !runs && self.election.succession.leaderless_since.is_none() && !self.acceptor.is_ended();
        let holder = self.acceptor.holder().filter(|_| ran_out).map(|holder| holder.id.clone());
        let late = self.election.succession.watch(runs, now.mono);
        for id in [holder, late].into_iter().flatten() {
            if self.members.peers.get(&id).is_some_and(|peer| peer.state == MemberState::Alive) {
                self.members.peers.note_failure(&id, now.mono);
            }
        }
    }

    /// Leaves the leadership to others for a while. In mode `alive` no other agent would lead then.
    pub(super) fn step_back(&mut self, now: Now) {
        if self.settings.voting.mode == LeadershipMode::Quorum {
            let me = self.me.clone();
            let pause = self.settings.timing.settle.max(self.settings.timing.grant * 4);
            self.withdraw(&me, Some(now.mono + pause));
        }
    }

    /// The next leader, if this agent has left the leadership to others.
    pub(super) fn successor(&self) -> Option<MemberId> {
        self.election.succession.withdrawn.get(&self.me.id)?;
        self.first_in_line().filter(|id| *id != self.me.id)
    }

    /// This agent does not claim for `wait` and a random part of a renewal interval, so that two claimants do not
    /// collide for ever.
    pub(super) fn back_off(&mut self, wait: Duration, now: Now) {
        let jitter = self.settings.timing.renew.mul_f64(self.election.succession.rng.random_range(0.0..1.0));
        self.election.succession.backoff_until = now.mono + wait + jitter;
    }
}
