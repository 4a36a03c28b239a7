//! The next candidate: the lowest id alive that is able to work and has not given up the leadership (the Omega rule).

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use quorate_proto::message::{Body, Process};
use quorate_proto::{BootNonce, Epoch, Generation, MemberId};
use rand::RngExt;
use rand::rngs::StdRng;

use crate::Now;
use crate::collections::Sort as _;
use crate::leadership::node::Node;
use crate::leadership::node::peer::is_here;
use crate::leadership::registers::UNABLE_PREFIX;
use crate::leadership::{Peer, Rule, version, witness};
use crate::member::MemberState;
use crate::settings::LeadershipMode;

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Withdrawal {
    pub(crate) boot: BootNonce,
    /// The number of the process in gossip. A newer one is a candidate again, even before it sends a message.
    pub(crate) generation: Generation,
    /// `None`: until it returns as another process.
    pub(crate) until: Option<Duration>,
}

/// The order in which members may claim, and the time of this agent's turn.
#[derive(Debug)]
pub(crate) struct Succession {
    /// Members that gave the leadership up: no candidates for a while, or until they return as another process.
    pub(crate) withdrawn: BTreeMap<MemberId, Withdrawal>,
    /// The successor that the last release named. The others wait for it until this time.
    pub(crate) named: Option<(MemberId, Duration)>,
    /// The highest epoch for which this agent let a lower id claim first.
    pub(crate) went_first: Epoch,
    /// This agent does not claim before this time.
    pub(crate) backoff_until: Duration,
    /// Why the last claim failed. This is reported once, not at every attempt.
    pub(crate) last_failure: String,
    /// For the random part of that wait.
    pub(crate) rng: StdRng,
    /// Since when no lease granted here runs.
    pub(crate) leaderless_since: Option<Duration>,
    /// This process will not claim any more (it is stopping).
    pub(crate) retired: bool,
    /// A voter refuses the present claim, because it does not count this agent as a voter.
    pub(crate) is_removed: bool,
}

impl Succession {
    pub(crate) fn new(rng: StdRng, now: Now) -> Self {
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

    pub(crate) fn is_named(&self, id: &MemberId) -> bool {
        self.named.as_ref().is_some_and(|(named, _)| named == id)
    }

    /// There is a new leader. If it fails, the agent that gave the leadership up is a candidate again. Waiting for a
    /// named successor is over. `settle` decides when the leadership goes back.
    pub(crate) fn note_leader(&mut self) {
        self.withdrawn.retain(|_, w| w.until.is_none());
        self.named = None;
    }

    /// Notes why a claim failed. Returns whether the one before failed for another reason.
    pub(crate) fn note_failure(&mut self, why: &str) -> bool {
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

    /// The cluster has been formed, so the first claim may follow.
    pub(crate) fn begin(&mut self, now: Now) {
        self.hurry(now);
        self.leaderless_since = Some(now.mono);
    }

    /// Ends the pause after a failed claim.
    pub(crate) fn hurry(&mut self, now: Now) {
        self.backoff_until = now.mono;
    }

    /// When a follower must look again whether it may claim.
    pub(super) fn poll_timeout(&self, node: &Node) -> Option<(Duration, &'static str)> {
        if self.leaderless_since.is_none() {
            return Some((node.acceptor.lease_until(), "the granted lease ends"));
        }
        self.earliest_attempt(node).map(|at| (at, "try to claim"))
    }

    /// Voters that may lead now, lowest id first (the Omega rule), without witnesses and agents that are too old. Those
    /// that recently gave the leadership up count only when there is no other candidate. Those that cannot do the work
    /// or cannot replicate with a majority come last.
    pub(crate) fn candidates<'a>(&self, node: &'a Node) -> Vec<&'a MemberId> {
        let willing = candidates_but(node, |id| self.withdrawn.contains_key(id));
        if !willing.is_empty() {
            return willing;
        }
        candidates_but(node, |id| self.has_retired(id))
    }

    /// When this agent may claim, if nothing else happens. `None`: not before something changes.
    pub(crate) fn earliest_attempt(&self, node: &Node) -> Option<Duration> {
        let may_lead = witness::may_ever_lead(node, &node.me.id) && !version::is_too_old(node, &node.me.id);
        if !node.is_formed() || !node.is_voter() || self.retired || node.disk.is_full() || !may_lead {
            return None;
        }
        let silent = self.silent_leader(node).filter(|_| node.keeps(Rule::SkipSilentLeader));
        let mut line = self.candidates(node).into_iter().filter(|id| Some(*id) != silent);
        let Some(rank) = line.position(|id| *id == node.me.id) else {
            return self.withdrawn.get(&node.me.id).and_then(|w| w.until);
        };
        let base = node.acceptor.lease_until().max(node.acceptor.quiet_until()).max(self.backoff_until);
        let base = base.max(version::first_claim_at(node, self.leaderless_since));
        // A live member may not reach a majority. If the lowest id does not succeed, the next one tries after a while.
        let max_wait = if rank == 0 {
            Duration::ZERO
        } else if node.voting.mode == LeadershipMode::Alive {
            return None;
        } else {
            let since = self.leaderless_since.unwrap_or(base);
            let turn = u32::try_from(rank).unwrap_or(u32::MAX);
            (since + node.timing.grant * 2 * turn).saturating_sub(base)
        };
        let hold = match &self.named {
            Some((id, _)) if *id == node.me.id => return Some(base),
            Some((_, until)) => *until,
            None => Duration::ZERO,
        };
        Some((base + max_wait).max(hold))
    }

    /// Why a new leader was needed, for people.
    pub(crate) fn why_claim(&self, node: &Node) -> String {
        if self.is_named(&node.me.id) {
            return "leadership was handed to it".to_owned();
        }
        let Some(last) = node.acceptor.holder().filter(|p| p.id != node.me.id) else {
            return "no agent leads and it is the lowest id alive".to_owned();
        };
        match node.peers.get(&last.id).map(|p| p.state) {
            Some(state) if is_here(state) && self.withdrawn.contains_key(&last.id) => {
                format!("{} gave leadership up and this is the lowest id alive", last.id)
            }
            Some(MemberState::Alive) => format!("the leader {} did not renew its lease", last.id),
            Some(state) => format!("the leader {} is {} and its lease is over", last.id, state.as_str()),
            None => format!("the leader {} is gone and its lease is over", last.id),
        }
    }

    /// The last leader, if it stopped renewing its lease. Nobody waits for its claim: gossip probes members at random, and
    /// may suspect it only after the end of the lease. If it still leads, the other voters refuse the pre-claim.
    fn silent_leader<'a>(&self, node: &'a Node) -> Option<&'a MemberId> {
        let (id, ended) = (&node.acceptor.holder()?.id, node.acceptor.lease_until());
        // An agent that noticed the end late was paused itself, perhaps together with the leader.
        let was_running = self.leaderless_since? < ended + node.timing.retry;
        let has_returned = node.peers.get(id)?.alive_since + node.timing.grant > ended;
        let has_expired = node.voting.mode == LeadershipMode::Quorum && !node.acceptor.is_ended();
        (has_expired && was_running && !has_returned && *id != node.me.id).then_some(id)
    }

    pub(crate) fn first_in_line(&self, node: &Node) -> Option<MemberId> {
        self.candidates(node).first().map(|id| (*id).clone())
    }

    /// A member that gave the leadership up is a candidate again as another process.
    pub(super) fn note_process(&mut self, from: &Process) {
        if self.withdrawn.get(&from.id).is_some_and(|w| w.boot != from.boot) {
            self.withdrawn.remove(&from.id);
        }
    }

    pub(crate) fn has_withdrawn(&self, id: &MemberId) -> bool {
        self.withdrawn.contains_key(id)
    }

    /// Whether the current process of this member has announced that it never leads again.
    pub(crate) fn has_retired(&self, id: &MemberId) -> bool {
        self.withdrawn.get(id).is_some_and(|withdrawal| withdrawal.until.is_none())
    }

    /// This member is no candidate until `until`, or until it returns as another process.
    pub(crate) fn withdraw(&mut self, node: &Node, holder: &Process, until: Option<Duration>) {
        let generation = node.peers.get(&holder.id).map(|peer| peer.generation).unwrap_or_default();
        self.withdrawn.insert(holder.id.clone(), Withdrawal { boot: holder.boot, generation, until });
    }

    /// Withdraws a process that says, itself or through its guardian, that it never leads again. Late news does not count,
    /// because the agent may be back: a release that another voter passes on, or one that has waited for a run.
    /// A follower has no epoch to release, and names 0.
    pub(crate) fn note_farewell(&mut self, node: &Node, from: &Process, body: &Body) {
        let (Body::Release { epoch, holder, leaving: true, .. } | Body::LeaseEnded { epoch, holder, .. }) = body else {
            return;
        };
        let is_late = *epoch != Epoch(0) && *epoch < node.acceptor.highest() || node.processes.is_past(holder);
        if holder == from && holder.id != node.me.id && !is_late {
            self.withdraw(node, holder, None);
        }
    }

    /// Tells a leader if this process never leads again. The leader may have started after the first farewell, and must
    /// give this process neither the leadership nor a vote.
    pub(crate) fn repeat_farewell(&self, node: &mut Node, leader: SocketAddr) {
        if self.retired {
            let holder = node.me.clone();
            node.send(leader, Body::Release { epoch: Epoch(0), holder, successor: None, leaving: true });
        }
    }

    /// Members that came back as another process are candidates again. Membership knows of them before they send a
    /// control message, and it tells all members the same.
    pub(crate) fn forget_withdrawals_of_the_past(&mut self, node: &Node) {
        let peers = &node.peers;
        self.withdrawn.retain(|id, withdrawal| {
            let newer = |peer: &Peer| peer.state == MemberState::Alive && peer.generation > withdrawal.generation;
            !peers.get(id).is_some_and(newer)
        });
    }

    /// Another agent is about to claim. This agent waits for it, for longer than a claim takes.
    pub(crate) fn hold_back_for(&mut self, node: &Node, who: MemberId, now: Now) {
        self.named = Some((who, now.mono + node.timing.renew * 2));
    }

    /// Notes when a lease ends, and which members failed as leaders although they are alive: their disk may be slow. Like
    /// those that die often, they wait longer for the leadership.
    pub(crate) fn watch_lease(&mut self, node: &mut Node, now: Now) {
        let runs = node.acceptor.lease_until() > now.mono;
        let ran_out = !runs && self.leaderless_since.is_none() && !node.acceptor.is_ended();
        let holder = node.acceptor.holder().filter(|_| ran_out).map(|holder| holder.id.clone());
        let late = self.watch(runs, now.mono);
        for id in [holder, late].into_iter().flatten() {
            if node.peers.get(&id).is_some_and(|peer| peer.state == MemberState::Alive) {
                node.peers.note_failure(&id, now.mono);
            }
        }
    }

    /// Leaves the leadership to others for a while. In mode `alive` no other agent would lead then.
    pub(crate) fn step_back(&mut self, node: &Node, now: Now) {
        if node.voting.mode == LeadershipMode::Quorum {
            let me = node.me.clone();
            let pause = node.timing.settle.max(node.timing.grant * 4);
            self.withdraw(node, &me, Some(now.mono + pause));
        }
    }

    /// The next leader, if this agent has left the leadership to others.
    pub(crate) fn successor(&self, node: &Node) -> Option<MemberId> {
        self.withdrawn.get(&node.me.id)?;
        self.first_in_line(node).filter(|id| *id != node.me.id)
    }

    /// This agent does not claim for `wait` and a random part of a renewal interval, so that two claimants do not
    /// collide for ever.
    pub(crate) fn back_off(&mut self, node: &Node, wait: Duration, now: Now) {
        let jitter = node.timing.renew.mul_f64(self.rng.random_range(0.0..1.0));
        self.backoff_until = now.mono + wait + jitter;
    }
}

fn candidates_but(node: &Node, excluded: impl Fn(&MemberId) -> bool) -> Vec<&MemberId> {
    let last_holder = node.acceptor.holder().map(|p| &p.id);
    let may = |id: &MemberId| {
        if excluded(id) || !witness::may_ever_lead(node, id) || version::is_too_old(node, id) {
            return false;
        }
        if *id == node.me.id {
            return true;
        }
        match node.peers.get(id).map(|p| p.state) {
            Some(MemberState::Alive) => true,
            // Its lease has ended here and it does not answer probes. No need to wait until it is declared down.
            Some(MemberState::Suspect) => last_holder != Some(id),
            Some(MemberState::Down | MemberState::Left) | None => false,
        }
    };
    let mut ids = node.voter_ids();
    ids.retain(|id| may(id));
    ids.order_by_key(|id| (node.assessment.isolated.contains(*id), is_unable(node, id), *id));
    ids
}

/// Whether a leader has marked this voter as unable to do the work. In mode `alive` the agents need not have the same
/// registers, and each could wait for another.
pub(crate) fn is_unable(node: &Node, id: &MemberId) -> bool {
    let mark = || node.acceptor.registers().get(&format!("{UNABLE_PREFIX}{id}"));
    node.voting.mode == LeadershipMode::Quorum && mark().is_some_and(|(_, value)| value.is_some())
}
