//! Who votes: the first voters ([`founding`]), two agents with one id ([`id_conflicts`]), and changes of the voter set:
//! one at a time, state first (docs/protocol.md, R17 to R21).

pub(super) mod founding;
pub(super) mod id_conflicts;

use std::collections::{BTreeMap, BTreeSet};

use quorate_proto::message::{Horizon, Process, Put, VOTERS_KEY, Value, Voter, Voters, encode_voters};
use quorate_proto::{BootNonce, MemberId, Seq};

use super::election::succession::Succession;
use super::leading::followers::Followers;
use super::node::Node;
use super::{Peer, Rule, version, witness};
use crate::Now;
use crate::member::MemberState;

/// The changes of the voters that a leader was asked for.
#[derive(Debug, Clone, Default, Hash)]
pub(crate) struct VoterChanges {
    /// Voters that asked to be removed, with their process. `None`: it was not heard under this leadership. They ask
    /// the next leader again, because an old request must not remove a process that came back.
    leavers: BTreeMap<MemberId, Option<BootNonce>>,
    /// Voters that an operator has given up. They are removed unless they return before.
    lost: Vec<Voter>,
    /// The learner that takes the place of a removed voter. It need not wait for `settle`.
    replacement: Option<Voter>,
}

impl VoterChanges {
    /// Notes a member that wants to leave for good. Returns whether it is a voter.
    pub(crate) fn remove(&mut self, node: &Node, id: &MemberId, boot: Option<BootNonce>) -> Result<bool, &'static str> {
        let voters = node.acceptor.voters().map_or(&[][..], |(_, voters)| &voters.0);
        if !voters.iter().any(|v| v.id == *id) {
            return Ok(false);
        }
        if voters.len() == 1 {
            return Err("the last voter cannot leave: stop it instead");
        }
        let leads = |voter: &&Voter| voter.id != *id && witness::may_ever_lead(node, &voter.id);
        if !voters.iter().any(|voter| leads(&voter)) {
            return Err("the last voter that can lead cannot leave, the others are witnesses: stop it instead");
        }
        if voters.iter().filter(leads).all(|voter| version::is_too_old(node, &voter.id)) {
            return Err("the last voter that can lead cannot leave, the others are too old: upgrade them first");
        }
        self.leavers.insert(id.clone(), boot);
        Ok(true)
    }

    pub(crate) fn give_up(&mut self, voter: Voter) {
        if !self.lost.contains(&voter) {
            self.lost.push(voter);
        }
    }

    pub(crate) fn replace_by(&mut self, learner: Voter) {
        self.replacement = Some(learner);
    }

    /// A removal is only for the process that asked. A member that comes back is a learner like any other.
    pub(crate) fn note_process(&mut self, from: &Process) {
        if self.leavers.get(&from.id).is_some_and(|leaver| *leaver != Some(from.boot)) {
            self.leavers.remove(&from.id);
        }
    }

    /// Forgets the changes that are made, and lost voters that have returned.
    pub(crate) fn forget_outdated(&mut self, node: &Node) {
        let Some((_, voters)) = node.acceptor.voters() else { return };
        self.lost.retain(|voter| voters.0.contains(voter) && !node.peers.has_voter(voter));
        self.replacement.take_if(|learner| voters.0.contains(learner));
    }
}

/// The write that makes these the voters.
pub(crate) fn put(voters: &Voters, horizon: Horizon) -> Option<Put> {
    let value = encode_voters(voters, horizon).ok()?;
    Some(Put { key: VOTERS_KEY.to_owned(), value: Some(Value::Inline(value)) })
}

/// The choice of the next voter set, from what the leader knows.
pub(crate) struct Selection<'a> {
    pub(crate) node: &'a Node,
    pub(crate) changes: &'a VoterChanges,
    pub(crate) followers: &'a Followers,
    pub(crate) succession: &'a Succession,
    /// The highest batch up to which all are committed.
    pub(crate) committed: Seq,
}

impl Selection<'_> {
    /// The next step towards the best voter set, if one is wanted and safe.
    pub(crate) fn next_voters(&self, old: &Voters, now: Now) -> Option<Voters> {
        let new = self.wanted_voters(old, now)?;
        // R19: a majority of the new set has every register too, and the new voter has promised this epoch (it answers
        // renewals and has applied everything that is committed).
        let ready = new.0.iter().filter(|v| v.id == self.node.me.id || self.is_ready(v, now));
        let ready: BTreeSet<MemberId> = ready.map(|v| v.id.clone()).collect();
        (!self.node.keeps(Rule::StateFirst) || self.node.majority(&new).is_met_by(&ready)).then_some(new)
    }

    /// The learner that completes the voters when this one has gone.
    pub(crate) fn replacement_of(&self, id: &MemberId, now: Now) -> Option<Voter> {
        let (_, old) = self.node.acceptor.voters()?;
        let going = old.0.iter().find(|voter| voter.id == *id)?;
        let rest = Voters(old.0.iter().filter(|voter| *voter != going).cloned().collect());
        let is_incomplete =
            if self.node.is_tiebreaker_in_use() { rest.0.len() < 2 } else { rest.0.len().is_multiple_of(2) };
        let mut learners: Vec<Voter> = self.learners(&rest).map(|(it, _)| it).filter(|it| it != going).collect();
        learners.sort_by_key(|learner| !self.is_ready(learner, now));
        witness::next_voter(self.node, &rest, learners, None, rest.0.len() + 1).filter(|_| is_incomplete)
    }

    /// Removes the other voter or adds a second one: one at a time, and always with this leader.
    pub(crate) fn wanted_pair(&self, now: Now) -> Option<Voters> {
        let (_, old) = self.node.acceptor.voters()?;
        let me = old.0.iter().find(|v| v.id == self.node.me.id && v.instance == self.node.me.instance)?;
        let ready = self.learners_ready(old, now).into_iter().find(|v| witness::may_ever_lead(self.node, &v.id));
        let Some(other) = old.0.iter().find(|v| v.id != self.node.me.id) else {
            let mut pair = vec![me.clone(), ready?];
            pair.sort();
            return Some(Voters(pair));
        };
        let replaced = self.is_replaced(other, now) && !self.followers.hears(other, self.node.timing.grant * 2, now);
        let leaves = self.changes.leavers.contains_key(&other.id) || self.changes.lost.contains(other);
        let goes = replaced || leaves || ready.is_some() && self.is_dead(other, now);
        goes.then(|| Voters(vec![me.clone()]))
    }

    fn wanted_voters(&self, old: &Voters, now: Now) -> Option<Voters> {
        // The usual case: nobody leaves, an odd set does not shrink, and no learner is needed.
        let votes = |(id, peer): (&MemberId, &Peer)| {
            old.0.iter().any(|voter| voter.id == *id && voter.instance == peer.instance)
        };
        let is_complete = || {
            old.0.len() + 1 >= self.node.voting.max_voters
                && old.0.iter().all(|voter| voter.id == self.node.me.id || self.node.peers.has_voter(voter))
                && witness::one_too_many(self.node, old, old.0.len()).is_none()
        };
        let is_stable = old.0.len() % 2 == 1 && self.changes.leavers.is_empty() && self.changes.lost.is_empty();
        if is_stable && (self.node.peers.iter().all(votes) || is_complete()) {
            return None;
        }
        let with = |voter: Voter| {
            let mut all = old.0.clone();
            all.push(voter);
            all.sort();
            Voters(all)
        };
        let without = |id: &MemberId| Voters(old.0.iter().filter(|v| v.id != *id).cloned().collect());
        // A known id with a new instance: its disk was lost. The old instance is gone for ever.
        for voter in &old.0 {
            if self.is_replaced(voter, now)
                && old.0.len() > 1
                && !self.followers.hears(voter, self.node.timing.grant * 2, now)
            {
                return Some(without(&voter.id));
            }
        }
        if let Some(lost) = self.changes.lost.first() {
            return Some(without(&lost.id));
        }
        if let Some(leaver) = old.0.iter().find(|v| self.changes.leavers.contains_key(&v.id) && old.0.len() > 1) {
            return Some(without(&leaver.id));
        }
        let learners = self.learners_ready(old, now);
        let target = target_size(self.node, old, &learners);
        let dead = old.0.iter().find(|v| v.id != self.node.me.id && self.is_dead(v, now));
        let going = dead.or_else(|| witness::one_too_many(self.node, old, target));
        if let (Some(going), true) = (going, old.0.len() > target) {
            return Some(without(&going.id));
        }
        let room = target + usize::from(going.is_some());
        witness::next_voter(self.node, old, learners, going, target).filter(|_| old.0.len() < room).map(with)
    }

    /// The members that could become voters some time.
    fn learners<'a>(&'a self, old: &'a Voters) -> impl Iterator<Item = (Voter, &'a Peer)> {
        // Once there is a horizon, an agent that knows none could never lead (R22).
        let any = self.node.acceptor.horizon() == Horizon::default();

        self.node
            .peers
            .iter()
            .filter(move |(id, p)| {
                p.state == MemberState::Alive
                    && !old.0.iter().any(|voter| voter.id == **id)
                    && !self.succession.has_withdrawn(id)
                    && !self.changes.leavers.contains_key(*id)
                    && (any || p.versions.has_horizon())
                    && !version::is_too_old(self.node, id)
            })
            .map(|(id, p)| (Voter { id: id.clone(), instance: p.instance }, p))
    }

    fn learners_ready(&self, old: &Voters, now: Now) -> Vec<Voter> {
        let is_stable = |(learner, peer): &(Voter, &Peer)| {
            now.mono >= peer.alive_since + self.node.timing.settle || self.changes.replacement.as_ref() == Some(learner)
        };
        self.learners(old).filter(is_stable).map(|(learner, _)| learner).filter(|it| self.is_ready(it, now)).collect()
    }

    pub(crate) fn is_ready(&self, voter: &Voter, now: Now) -> bool {
        self.followers.has(&voter.id, voter.instance, self.committed, self.node.timing.grant, now)
    }

    /// Whether the data directory of this voter is lost, because another one answers under its id. At its address this
    /// is certain. Elsewhere it may be another agent that was started with this id by mistake, while the voter only
    /// restarts. So the voter keeps its vote as long as any voter that does not answer.
    fn is_replaced(&self, voter: &Voter, now: Now) -> bool {
        let replaced = |peer: &Peer| peer.state == MemberState::Alive && peer.instance != voter.instance;
        self.node.peers.get(&voter.id).is_some_and(replaced)
            && (self.node.peers.is_succeeded(voter) || self.is_dead(voter, now))
    }

    fn is_dead(&self, voter: &Voter, now: Now) -> bool {
        self.node.peers.absent_since(&voter.id).is_some_and(|since| now.mono >= since + self.node.voting.replace_after)
    }
}

/// Voter sets should have odd sizes. They grow only when two learners are ready, or to make an even set odd.
pub(crate) fn target_size(node: &Node, old: &Voters, learners: &[Voter]) -> usize {
    let size = old.0.len();
    let reach = witness::reach(node, old, learners);
    let odd = if reach.is_multiple_of(2) { reach.saturating_sub(1) } else { reach };
    odd.max(if size % 2 == 1 { size } else { size - 1 })
}
