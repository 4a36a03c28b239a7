//! Changes of the voter set: one at a time, state first (docs/protocol.md, R17 to R21).

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_proto::identity::AgentRole;
use quorate_proto::message::{Horizon, Put, VOTERS_KEY, Value, Voter, Voters, encode_voters};
use quorate_proto::{MemberId, Seq};

use super::quorum::Quorum;
use super::{Leadership, Peer, Role, Rule};
use crate::cluster::Now;
use crate::cluster::member::MemberState;
use crate::cluster::settings::{LeadershipMode, Settings};

/// Settings about who votes and who may lead.
#[derive(Debug, Clone)]
pub(super) struct Voting {
    pub(super) mode: LeadershipMode,
    /// The role of this agent.
    pub(super) role: AgentRole,
    pub(super) max_voters: usize,
    /// How long a voter must be away before a learner takes its place.
    replace_after: Duration,
}

impl Voting {
    pub(super) fn new(settings: &Settings) -> Self {
        let Settings { mode, role, max_voters, replace_after, .. } = *settings;
        Self { mode, role, max_voters, replace_after }
    }
}

impl Leadership {
    /// Removes a voter that wants to leave for good, before it goes (docs/protocol.md, "Voter changes"). Only a leader
    /// can do this, and the last voter stays. The removal is done when `voters` lacks the member. If the leadership
    /// ends before, the request is forgotten, so the caller must check and ask again.
    pub fn remove_voter(&mut self, id: &MemberId, now: Now) -> Result<(), &'static str> {
        let Some(voters) = self.leading_voters() else { return Err("this agent does not lead") };
        if !voters.0.iter().any(|v| v.id == *id) {
            return Ok(());
        }
        if voters.0.len() == 1 {
            return Err("the last voter cannot leave: stop it instead");
        }
        if !voters.0.iter().any(|v| v.id != *id && self.may_ever_lead(&v.id)) {
            return Err("the last voter that can lead cannot leave, the others are witnesses: stop it instead");
        }
        if !voters.0.iter().any(|v| v.id != *id && self.may_ever_lead(&v.id) && !self.is_too_old(&v.id)) {
            return Err("the last voter that can lead cannot leave, the others are too old: upgrade them first");
        }
        let Role::Leading(leading) = &mut self.role else { return Err("this agent does not lead") };
        leading.voters.leavers.insert(id.clone(), leading.boot_of(id));
        self.advance(now);
        Ok(())
    }

    /// Like [`Self::remove_voter`], but it refuses while the learner that would take the place still fetches data.
    pub fn replace_voter(&mut self, id: &MemberId, now: Now) -> Result<(), &'static str> {
        if self.choose_replacement(id, now).is_some_and(|learner| !self.is_ready(&learner, now)) {
            return Err("its replacement does not have all data yet");
        }
        self.remove_voter(id, now)
    }

    /// Removes the voter with this id if it does not answer. Only a leader does this; the caller checks and asks again.
    pub fn remove_lost_voter(&mut self, id: &MemberId, now: Now) {
        let is_lost = |voter: &&Voter| voter.id == *id && *id != self.me.id && !self.members.peers.has_voter(voter);
        let Some(voter) = self.leading_voters().and_then(|voters| voters.0.iter().find(is_lost)).cloned() else {
            return;
        };
        self.choose_replacement(id, now);
        if let Role::Leading(leading) = &mut self.role
            && !leading.voters.lost.contains(&voter)
        {
            leading.voters.lost.push(voter);
        }
        self.advance(now);
    }

    /// Notes the learner that completes the voters when this one has gone, and returns it.
    fn choose_replacement(&mut self, id: &MemberId, now: Now) -> Option<Voter> {
        let old = self.leading_voters()?;
        let going = old.0.iter().find(|voter| voter.id == *id)?;
        let rest = Voters(old.0.iter().filter(|voter| *voter != going).cloned().collect());
        let is_incomplete = if self.is_tiebreaker_in_use() { rest.0.len() < 2 } else { rest.0.len().is_multiple_of(2) };
        let mut learners: Vec<Voter> = self.learners(&rest).map(|(it, _)| it).filter(|it| it != going).collect();
        learners.sort_by_key(|learner| !self.is_ready(learner, now));
        let chosen = self.next_voter(&rest, learners, None, rest.0.len() + 1).filter(|_| is_incomplete)?;
        let Role::Leading(leading) = &mut self.role else { return None };
        Some(leading.voters.replacement.insert(chosen).clone())
    }

    /// Makes one step towards the best voter set for the present members, if all earlier writes are committed.
    pub(super) fn change_voters(&mut self, now: Now) {
        if self.settings.voting.mode == LeadershipMode::Alive {
            return;
        }
        let Role::Leading(leading) = &self.role else { return };
        if !leading.is_settled() && self.keeps(Rule::OneVoterAtATime) {
            return;
        }
        // The voters may have changed since the members did.
        self.note_voters(now);
        if let (Role::Leading(leading), Some((_, voters))) = (&mut self.role, self.acceptor.voters()) {
            leading.voters.lost.retain(|voter| voters.0.contains(voter) && !self.members.peers.has_voter(voter));
            leading.voters.replacement.take_if(|learner| voters.0.contains(learner));
        }
        if self.is_tiebreaker_in_use() {
            return self.change_pair(now);
        }
        if let Role::Leading(leading) = &mut self.role {
            leading.set_next_quorum(None);
        }
        let Some(old) = self.leading_voters() else { return };
        let Some(new) = self.wanted_voters(old, now) else { return };
        // R19: a majority of the new set has every register too, and the new voter has promised this epoch (it answers
        // renewals and has applied everything that is committed).
        let ready: BTreeSet<MemberId> =
            new.0.iter().filter(|v| v.id == self.me.id || self.is_ready(v, now)).map(|v| v.id.clone()).collect();
        if self.keeps(Rule::StateFirst) && !self.majority(&new).is_met_by(&ready) {
            return;
        }
        let joint = Quorum::joint(old, &new);
        if self.keeps(Rule::WindowFirst) && !self.is_window_covered_by(&joint, now) {
            if let Role::Leading(leading) = &mut self.role {
                leading.set_next_quorum(Some(joint));
            }
            return; // The next renewals extend the coverage.
        }
        let Ok(value) = encode_voters(&new, self.acceptor.horizon()) else { return };
        if let Role::Leading(leading) = &mut self.role {
            leading.set_quorum(joint);
        }
        self.write_batch(vec![Put { key: VOTERS_KEY.to_owned(), value: Some(Value::Inline(value)) }], None, now);
    }

    /// Two voters and a witness in Consul (K7): only a leader that decides alone changes the voters, and it decides
    /// every step.
    fn change_pair(&mut self, now: Now) {
        let Some(new) = self.wanted_pair(now).filter(|_| self.tiebreaker.is_alone()) else { return };
        let Ok(value) = encode_voters(&new, self.acceptor.horizon()) else { return };
        self.write_batch(vec![Put { key: VOTERS_KEY.to_owned(), value: Some(Value::Inline(value)) }], None, now);
    }

    /// Removes the other voter or adds a second one: one at a time, and always with this leader.
    pub(super) fn wanted_pair(&self, now: Now) -> Option<Voters> {
        let Role::Leading(leading) = &self.role else { return None };
        let old = self.leading_voters()?;
        let me = old.0.iter().find(|v| v.id == self.me.id && v.instance == self.me.instance)?;
        let ready = self.learners_ready(old, now).into_iter().find(|v| self.may_ever_lead(&v.id));
        let Some(other) = old.0.iter().find(|v| v.id != self.me.id) else {
            let mut pair = vec![me.clone(), ready?];
            pair.sort();
            return Some(Voters(pair));
        };
        let replaced = self.is_replaced(other, now) && !leading.hears(other, self.settings.timing.grant * 2, now);
        let leaves = leading.voters.leavers.contains_key(&other.id) || leading.voters.lost.contains(other);
        let goes = replaced || leaves || ready.is_some() && self.is_dead(other, now);
        goes.then(|| Voters(vec![me.clone()]))
    }

    /// Whether the data directory of this voter is lost, because another one answers under its id. At its address this
    /// is certain. Elsewhere it may be another agent that was started with this id by mistake, while the voter only
    /// restarts. So the voter keeps its vote as long as any voter that does not answer.
    fn is_replaced(&self, voter: &Voter, now: Now) -> bool {
        let replaced = |peer: &Peer| peer.state == MemberState::Alive && peer.instance != voter.instance;
        self.members.peers.get(&voter.id).is_some_and(replaced)
            && (self.members.peers.is_succeeded(voter) || self.is_dead(voter, now))
    }

    /// R18: the change is committed by both majorities; from now on the new set alone decides.
    pub(super) fn handle_committed_change(&mut self, _seq: Seq) {
        let quorum = match (&self.role, self.settings.voting.mode) {
            (Role::Leading(leading), LeadershipMode::Quorum) if leading.has_nothing_pending() => self.quorum(),
            _ => return,
        };
        if let Role::Leading(leading) = &mut self.role {
            leading.set_quorum(quorum);
        }
    }

    fn is_ready(&self, voter: &Voter, now: Now) -> bool {
        let Role::Leading(leading) = &self.role else { return false };
        leading.is_caught_up(&voter.id, voter.instance, self.settings.timing.grant, now)
    }

    fn wanted_voters(&self, old: &Voters, now: Now) -> Option<Voters> {
        let Role::Leading(leading) = &self.role else { return None };
        // The usual case: nobody leaves, an odd set does not shrink, and no learner is needed.
        let votes = |(id, peer): (&MemberId, &Peer)| {
            old.0.iter().any(|voter| voter.id == *id && voter.instance == peer.instance)
        };
        let is_complete = || {
            old.0.len() + 1 >= self.settings.voting.max_voters
                && old.0.iter().all(|voter| voter.id == self.me.id || self.members.peers.has_voter(voter))
                && self.witness_too_many(old, old.0.len()).is_none()
        };
        let is_stable = old.0.len() % 2 == 1 && leading.voters.leavers.is_empty() && leading.voters.lost.is_empty();
        if is_stable && (self.members.peers.iter().all(votes) || is_complete()) {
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
                && !leading.hears(voter, self.settings.timing.grant * 2, now)
            {
                return Some(without(&voter.id));
            }
        }
        if let Some(lost) = leading.voters.lost.first() {
            return Some(without(&lost.id));
        }
        if let Some(leaver) = old.0.iter().find(|v| leading.voters.leavers.contains_key(&v.id) && old.0.len() > 1) {
            return Some(without(&leaver.id));
        }
        let learners = self.learners_ready(old, now);
        let target = self.target_size(old, &learners);
        let dead = old.0.iter().find(|v| v.id != self.me.id && self.is_dead(v, now));
        let going = dead.or_else(|| self.witness_too_many(old, target));
        if let (Some(going), true) = (going, old.0.len() > target) {
            return Some(without(&going.id));
        }
        let room = target + usize::from(going.is_some());
        self.next_voter(old, learners, going, target).filter(|_| old.0.len() < room).map(with)
    }

    /// Voter sets should have odd sizes. They grow only when two learners are ready, or to make an even set odd.
    pub(super) fn target_size(&self, old: &Voters, learners: &[Voter]) -> usize {
        let size = old.0.len();
        let reach = self.reach(old, learners);
        let odd = if reach.is_multiple_of(2) { reach.saturating_sub(1) } else { reach };
        odd.max(if size % 2 == 1 { size } else { size - 1 })
    }

    /// The members that could become voters some time.
    fn learners<'a>(&'a self, old: &'a Voters) -> impl Iterator<Item = (Voter, &'a Peer)> {
        // Once there is a horizon, an agent that knows none could never lead (R22).
        let any = self.acceptor.horizon() == Horizon::default();
        let leaves = |id| matches!(&self.role, Role::Leading(leading) if leading.voters.leavers.contains_key(id));
        self.members
            .peers
            .iter()
            .filter(move |(id, p)| {
                p.state == MemberState::Alive
                    && !old.0.iter().any(|voter| voter.id == **id)
                    && !self.election.succession.withdrawn.contains_key(id)
                    && !leaves(*id)
                    && (any || p.versions.has_horizon())
                    && !self.is_too_old(id)
            })
            .map(|(id, p)| (Voter { id: id.clone(), instance: p.instance }, p))
    }

    fn learners_ready(&self, old: &Voters, now: Now) -> Vec<Voter> {
        let Role::Leading(leading) = &self.role else { return Vec::new() };
        let is_stable = |(learner, peer): &(Voter, &Peer)| {
            now.mono >= peer.alive_since + self.settings.timing.settle
                || leading.voters.replacement.as_ref() == Some(learner)
        };
        self.learners(old).filter(is_stable).map(|(learner, _)| learner).filter(|it| self.is_ready(it, now)).collect()
    }

    /// Notes since when each missing voter is away, also if this process has never seen it.
    pub(super) fn note_voters(&mut self, now: Now) {
        if let (LeadershipMode::Quorum, Some((_, voters))) = (self.settings.voting.mode, self.acceptor.voters()) {
            self.members.peers.note_voters(&voters.0, &self.me.id, now.mono);
        }
    }

    fn is_dead(&self, voter: &Voter, now: Now) -> bool {
        self.members
            .peers
            .absent_since(&voter.id)
            .is_some_and(|since| now.mono >= since + self.settings.voting.replace_after)
    }
}
