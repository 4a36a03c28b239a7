//! The third vote of two agents: a register outside of the cluster (`witness "consul"`) says who may decide without the other.
//!
//! A majority of two voters is both of them. The register names the voters that have every acknowledged write. A voter
//! that it names may change it so that it names only this voter. Then this voter is a majority by itself, until it has
//! given the other one everything and the register names both again. This is Vertical Paxos with the register as its
//! configuration master: the register has no data and no lease.
//!
//! # Rules
//!
//! - K1 Every change is a check-and-set on the index of an earlier read. When its outcome is unknown, the register is read again.
//! - K2 A voter takes the register only when it would promise itself an epoch (R1, R12), or when it leads. It decides
//!   only by its own clock. If a lease still forbids a promise, the register does not change that.
//! - K3 Only a voter that the register names, with its data directory, may take it.
//! - K4 [`Tiebreaker::alone`] is set only by a successful check-and-set of this very process, and is never on disk. It
//!   ends before the register names both again, and whenever this agent answers another process that leads or claims. A
//!   change under way is then void.
//! - K5 The leader writes both names when decisions need both voters again, the other one has every register, and the
//!   other one has answered a renewal that was sent after the read on whose index the change is made.
//! - K6 If a leader does not hear the other voter for half its window, it takes the register before the window ends.
//! - K7 The register counts only while the cluster says so in a register of its own ([`TIEBREAKER_KEY`]), which also says since
//!   when. Without it, or with another generation in Consul, nobody decides alone. While it exists, there are at most
//!   two voters, and only a leader that is alone changes them: otherwise a set of voters and a voter that is alone
//!   could decide at the same time (I10).
//! - K8 A record is created again only for a generation that the same leader has agreed on for it. So if two agents use
//!   two different registers, because of a wrong path or two datacenters, they never both find one that counts.
//!
//! # Why this is safe
//!
//! The register names only the voter that is alone. Only this voter can change that, or a leader that both have
//! elected. In the second case the voter has answered that leader after the read (K5), so it is not alone any more
//! (K4); and if it has taken the register since, the index differs. So at most one voter is alone. Everything that it
//! acknowledges alone is on the disk of every voter that the register names, before the register names another one. A
//! leader that both have elected needs both disks. So I1 to I5 hold with clocks of any rate. I6: a window that was won
//! with the grant of the other voter ends with that grant (R13), before the other voter promises itself anything (K2).
//! A window that was extended alone is covered by the other voter's grant before the register names both.
//!
//! # Not here
//!
//! How the register is read and written. More than two voters: they need no register. A register that goes back in
//! time, for example a restored snapshot of Consul: that is not tolerated.

mod state;
mod status;

use std::time::Duration;

use quorate_proto::message::{Put, Value, Voter, Voters};
use quorate_proto::{Stamp, codec};

pub(super) use self::state::Tiebreaker;
use self::state::{Failure, Known, PendingRequest, Purpose};
use super::quorum::Quorum;
use super::registers::TIEBREAKER_KEY;
use super::{Leadership, Output, Role, Rule, registers};
use crate::cluster::member::MemberState;
use crate::cluster::output::Event;
use crate::cluster::settings::LeadershipMode;
use crate::cluster::tiebreaker::{Answer, Found, Record, Request};
use crate::cluster::{Feature, Now};

/// Timeout of a request, as a multiple of the length of a grant.
const REQUEST_TIMEOUT_GRANTS: u32 = 2;
/// Interval between two reads when nothing else is to be done, as a multiple of the length of a grant. So people learn
/// of problems with Consul before they need it.
const REFRESH_INTERVAL_GRANTS: u32 = 16;

impl Leadership {
    // Inputs.

    /// Handles the answer to the request with this number.
    pub fn handle_tiebreaker(&mut self, id: u64, answer: Answer, now: Now) {
        let Some(PendingRequest { purpose, .. }) = self.tiebreaker.asked.take_if(|asked| asked.id == id) else {
            return;
        };
        match answer {
            Answer::Read { index, found } => {
                self.tiebreaker.failed = None;
                self.doubt_being_alone(&found);
                self.tiebreaker.known = Some(Known { index, found, at: now.mono, round: self.outputs.last_round });
            }
            Answer::Swapped(done) => {
                self.tiebreaker.failed = None;
                self.read_again();
                match purpose {
                    Purpose::Take if done => self.decide_alone(now),
                    Purpose::Take => {
                        // A first time is normal. After that, the reads may come from an old cache.
                        let before = self.tiebreaker.refused.replace(now.mono);
                        if before.is_some_and(|at| now.mono < at + self.settings.timing.renew * 2) {
                            self.fail_to_ask(purpose, "its reads are older than its changes".to_owned(), now);
                        }
                    }
                    // Only the leader names voters, so there is no reason to repeat this at once.
                    Purpose::Name if !done => self.fail_to_ask(purpose, "it has changed meanwhile".to_owned(), now),
                    Purpose::Read | Purpose::Name => {}
                }
            }
            Answer::Failed(why) => self.fail_to_ask(purpose, why, now),
        }
        self.report_tiebreaker(now);
        self.advance(now);
    }

    fn fail_to_ask(&mut self, purpose: Purpose, why: String, now: Now) {
        if purpose != Purpose::Read {
            self.read_again(); // The change may have been made (K1).
        }
        if purpose == Purpose::Take && !self.keeps(Rule::OutcomeIsKnown) {
            self.decide_alone(now);
        }
        self.tiebreaker.failed = Some(Failure { at: now.mono, why });
    }

    /// The register has changed, or may have changed.
    fn read_again(&mut self) {
        (self.tiebreaker.known, self.tiebreaker.unused) = (None, None);
    }

    // Decisions.

    /// The generation on which the cluster has agreed: since when the witness in Consul counts.
    fn generation(&self) -> Option<Stamp> {
        self.acceptor.tiebreaker_generation()
    }

    /// Whether only `change_pair` changes the voters (K7).
    pub(super) fn is_tiebreaker_in_use(&self) -> bool {
        self.generation().is_some()
    }

    /// Does everything that may be due after a change or a timeout.
    pub(super) fn advance_tiebreaker(&mut self, now: Now) {
        if self.settings.voting.mode != LeadershipMode::Quorum || !self.is_formed() {
            return;
        }
        self.agree_on_use(now);
        if !self.tiebreaker.configured {
            return self.report_missing_block();
        }
        self.require_both_again(now);
        if let Some(PendingRequest { purpose, .. }) = self.tiebreaker.asked.take_if(|asked| now.mono >= asked.until) {
            self.fail_to_ask(purpose, "it did not answer in time".to_owned(), now);
            self.report_tiebreaker(now);
        }
        let next = self.next_request(now);
        // A read under way does not delay a leader whose window is about to end.
        let overtakes = matches!(next, Some((Purpose::Take, _)));
        if self.tiebreaker.asked.as_ref().is_some_and(|asked| asked.purpose != Purpose::Read || !overtakes) {
            return;
        }
        let Some((purpose, request)) = next else { return };
        let id = self.tiebreaker.next_id;
        self.tiebreaker.next_id += 1;
        self.tiebreaker.asked =
            Some(PendingRequest { id, purpose, until: now.mono + self.settings.timing.grant * REQUEST_TIMEOUT_GRANTS });
        self.output(Output::Ask { id, request });
    }

    pub(super) fn poll_tiebreaker_timeout(&self) -> Option<(Duration, &'static str)> {
        let Tiebreaker { configured, known, asked, failed, .. } = &self.tiebreaker;
        if !configured || !self.is_formed() {
            return None;
        }
        let again = known.as_ref().map(|known| known.at + self.refresh());
        let retry = failed.as_ref().map(|failed| failed.at + self.settings.timing.grant * REQUEST_TIMEOUT_GRANTS);
        let next = asked.as_ref().map(|asked| asked.until).or(again.max(retry))?;
        Some((next, "ask the witness"))
    }

    /// K7: the leader writes since when the register counts, or that it does not count.
    fn agree_on_use(&mut self, now: Now) {
        let Role::Leading(leading) = &self.role else { return };
        // An older voter does not know the special rules for changing the voters.
        let knows = |v: &Voter| {
            v.id == self.me.id || self.members.peers.get(&v.id).is_some_and(|peer| peer.versions.has_tiebreaker())
        };
        let is_allowed = || self.version() >= Feature::ConsulWitness.since();
        let used = self.is_tiebreaker_in_use();
        let fits = self.voters().len() <= 2 && (used || is_allowed() && self.voters().iter().all(knows));
        let wanted = self.tiebreaker.configured && fits;
        let as_it_is = wanted == used && !(wanted && self.needs_generation());
        if !leading.has_committed_all() || self.tiebreaker.alone || as_it_is {
            return;
        }
        let stamp = leading.next_stamp();
        let Ok(since) = codec::encode(&stamp) else { return };
        self.tiebreaker.unused = wanted.then_some(stamp);
        let value = wanted.then_some(Value::Inline(since));
        self.write_batch(vec![Put { key: TIEBREAKER_KEY.to_owned(), value }], None, now);
    }

    /// K8: a read has shown that the register has no record of the generation on which the cluster has agreed.
    fn needs_generation(&self) -> bool {
        let generation = self.generation();
        let lacks = self.tiebreaker.known.as_ref().is_some_and(|known| match &known.found {
            Found::Nothing => true,
            Found::Record(record) => {
                Some(record.cluster) == self.acceptor.durable.cluster && Some(record.generation) != generation
            }
            Found::Unreadable(_) => false,
        });
        lacks && self.tiebreaker.unused != generation && self.keeps(Rule::OneRegister)
    }

    fn next_request(&self, now: Now) -> Option<(Purpose, Request)> {
        let aim = self.aim(now);
        let (urgent, calm) = (self.settings.timing.renew, self.settings.timing.grant * REQUEST_TIMEOUT_GRANTS);
        let pause = if aim == Some(Purpose::Take) { urgent } else { calm };
        if self.tiebreaker.failed.as_ref().is_some_and(|failed| now.mono < failed.at + pause) {
            return None;
        }
        let read = Some((Purpose::Read, Request::Read));
        let Some(known) = &self.tiebreaker.known else { return read };
        if aim == Some(Purpose::Take) {
            // Another voter may have taken the register earlier; it may name both by now.
            let may = self.may_take(&known.found);
            return if may { self.swap(Purpose::Take) } else { read.filter(|_| now.mono >= known.at + urgent) };
        }
        if now.mono >= known.at + self.refresh() {
            return read;
        }
        (aim == Some(Purpose::Name) && self.may_name(known, now)).then(|| self.swap(Purpose::Name)).flatten()
    }

    /// The time between two reads of the register. It is short while the register does not name all voters, because it
    /// will change soon, and a voter that knows the newest index can take it with a single request.
    fn refresh(&self) -> Duration {
        let rests = !self.is_tiebreaker_in_use() || self.names_all();
        if self.election.succession.retired && self.leader_needs_me() {
            return self.settings.timing.renew; // This agent stops as soon as the register names its successor.
        }
        self.settings.timing.grant * if rests { REFRESH_INTERVAL_GRANTS } else { REQUEST_TIMEOUT_GRANTS }
    }

    fn names_all(&self) -> bool {
        let (voters, generation) = (self.voters(), self.generation());
        self.tiebreaker.known.as_ref().is_some_and(|known| {
            matches!(&known.found, Found::Record(r) if Some(r.generation) == generation && same(&r.members, &voters))
        })
    }

    /// Whether the other agent leads and the register does not name it yet, so that it cannot continue alone.
    fn leader_needs_me(&self) -> bool {
        let generation = self.generation();
        let Some(leader) = self.election.leader.id.as_ref().filter(|leader| **leader != self.me.id) else {
            return false;
        };
        let named = self.tiebreaker.known.as_ref().is_some_and(|known| {
            matches!(&known.found, Found::Record(record) if Some(record.generation) == generation
                && record.members.iter().any(|voter| voter.id == *leader))
        });
        self.tiebreaker.configured && generation.is_some() && self.is_voter() && !named
    }

    fn swap(&self, purpose: Purpose) -> Option<(Purpose, Request)> {
        let voters = self.voters();
        let named = |voter: &&Voter| purpose == Purpose::Name || voter.id == self.me.id;
        let record = Record {
            cluster: self.acceptor.durable.cluster?,
            generation: self.generation()?,
            members: voters.iter().filter(named).cloned().collect(),
            epoch: self.acceptor.highest(),
            writer: (self.me.boot, self.tiebreaker.next_id),
        };
        let index = self.tiebreaker.known.as_ref()?.index;
        Some((purpose, Request::Swap { index, record }))
    }

    /// The change that the register needs now; `None`: no change.
    fn aim(&self, now: Now) -> Option<Purpose> {
        let voters = self.voters();
        if !self.is_tiebreaker_in_use() || voters.len() > 2 || !self.is_voter() || self.storage.disk.is_full() {
            return None;
        }
        if self.tiebreaker.alone && self.keeps(Rule::AloneEnds) {
            return None;
        }
        let take = match &self.role {
            Role::Leading(leading) => {
                let silent = voters.len() == 2 && leading.lacks_the_other(self.settings.timing.grant, now);
                // A register that this agent may not take must name it first.
                let may = self.tiebreaker.known.as_ref().is_none_or(|known| self.may_take(&known.found));
                silent || may && leading.is_settled() && self.wanted_pair(now).is_some()
            }
            // K2: the voter of this agent would promise itself that epoch.
            Role::PreClaiming(asking) => {
                let may = self.acceptor.would_promise(asking.epoch, &self.me, now.mono).is_ok();
                may && (asking.is_unanswered(self.settings.timing.retry, now)
                    || asking.no.is_empty() && self.is_alone_here())
            }
            Role::Claiming(claiming) => {
                claiming.is_unanswered(self.settings.timing.retry, self.settings.timing.grant, now)
            }
            Role::Follower => !self.keeps(Rule::TakeWaits) && !self.tiebreaker.alone,
        };
        if take {
            return Some(Purpose::Take);
        }
        (matches!(self.role, Role::Leading(_)) && !self.names_all()).then_some(Purpose::Name)
    }

    /// Whether membership says that the other voter is not alive, so that nobody waits for its answer. This only
    /// decides when to ask; safety does not depend on it.
    fn is_alone_here(&self) -> bool {
        let away =
            |voter: &Voter| self.members.peers.get(&voter.id).is_none_or(|peer| peer.state != MemberState::Alive);
        self.voters().iter().all(|voter| voter.id == self.me.id || away(voter))
    }

    /// K3 and K7.
    fn may_take(&self, found: &Found) -> bool {
        let Found::Record(record) = found else { return false };
        let named = record.members.iter().any(|v| v.id == self.me.id && v.instance == self.me.instance);
        Some(record.cluster) == self.acceptor.durable.cluster
            && Some(record.generation) == self.generation()
            && (named || !self.keeps(Rule::NamedTakes))
    }

    /// K5.
    fn may_name(&self, known: &Known, now: Now) -> bool {
        let Role::Leading(leading) = &self.role else { return false };
        let ours = match &known.found {
            Found::Nothing => true,
            Found::Record(record) => Some(record.cluster) == self.acceptor.durable.cluster,
            Found::Unreadable(_) => false,
        };
        let ours = ours && !self.needs_generation();
        let voters = self.voters();
        let others = voters.iter().filter(|voter| voter.id != self.me.id);
        let answered = |voter: &Voter| leading.answered_after(voter, known.round) || !self.keeps(Rule::ReadFirst);
        ours && leading.has_committed_all()
            && others.into_iter().all(|voter| answered(voter) && self.has_everything(voter, now))
    }

    fn has_everything(&self, voter: &Voter, now: Now) -> bool {
        let Role::Leading(leading) = &self.role else { return false };
        leading.is_caught_up(&voter.id, voter.instance, self.settings.timing.grant, now) || !self.keeps(Rule::CopyFirst)
    }

    /// K4 and K5: a leader that is alone decides together with the other voter again, as soon as this causes no delay.
    fn require_both_again(&mut self, now: Now) {
        let Role::Leading(leading) = &self.role else { return };
        if !self.tiebreaker.alone || !leading.has_committed_all() {
            return;
        }
        let voters = Voters(self.voters().to_vec());
        let Some(other) = voters.0.iter().find(|voter| voter.id != self.me.id) else { return };
        // Under load the other voter is always a few writes behind. From now on these writes wait for it.
        let ready =
            leading.is_nearly_caught_up(other, self.settings.timing.grant, now) && self.wanted_pair(now).is_none();
        let both = Quorum::majority(&voters);
        let covered = self.is_window_covered_by(&both, now) || !self.keeps(Rule::WindowFirst);
        let Role::Leading(leading) = &mut self.role else { return };
        if !ready || !covered {
            leading.set_next_quorum(Some(both).filter(|_| ready));
            return; // The next renewals extend the coverage.
        }
        leading.set_next_quorum(None);
        if self.settings.rules.keep(Rule::AloneEnds) {
            leading.set_quorum(both);
            self.tiebreaker.alone = false;
            let other = other.id.clone();
            self.event(Event::DecidesWith { other });
        }
    }

    /// This agent has changed the register so that it names only this agent.
    fn decide_alone(&mut self, now: Now) {
        self.tiebreaker.alone = true;
        self.event(Event::DecidesAlone);
        if !self.keeps(Rule::TakeWaits) {
            self.acceptor.forget_lease();
        }
        self.watch_window(now);
        let quorum = self.quorum();
        match &mut self.role {
            Role::Leading(leading) => {
                leading.set_next_quorum(None);
                leading.set_quorum(quorum);
                self.extend_window(now);
                self.settle_writes(now);
            }
            Role::PreClaiming(_) => self.claim_if_pregranted(now),
            Role::Claiming(claiming) => {
                // The register says that this agent has every acknowledged write (K3). The data from the other agent
                // may be incomplete.
                claiming.merged = self.acceptor.registers().clone();
                registers::delete_below_horizon(&mut claiming.merged, self.settings.rules);
                claiming.answers.retain(|id, _| *id == self.me.id);
                self.check_won(now);
            }
            Role::Follower => self.election.succession.backoff_until = now.mono,
        }
    }

    /// This agent is alone, but the register names another one: somebody has restored an old copy of the register. It
    /// is read again at once.
    fn doubt_being_alone(&mut self, found: &Found) {
        let Found::Record(record) = found else { return };
        let only_me = record.members.iter().all(|voter| voter.id == self.me.id);
        if !self.tiebreaker.alone || only_me || !self.keeps(Rule::AloneEnds) {
            return;
        }
        self.tiebreaker.alone = false;
        let quorum = self.quorum();
        if let Role::Leading(leading) = &mut self.role {
            leading.set_quorum(quorum);
        }
    }

    /// K4: this agent answers another process that leads or claims.
    pub(super) fn decide_together(&mut self) {
        if !self.keeps(Rule::AloneEnds) {
            return;
        }
        self.tiebreaker.alone = false;
        if self.tiebreaker.asked.take_if(|asked| asked.purpose != Purpose::Read).is_some() {
            self.read_again();
        }
    }

    /// A new leader that needs the other voter cannot trust its earlier reads: the other voter may have taken the
    /// register.
    pub(super) fn read_tiebreaker_again(&mut self) {
        self.tiebreaker.known.take_if(|_| !self.tiebreaker.alone);
    }

    /// Whether the leadership may go to the other voter without need. That voter could not continue alone while the
    /// register does not name it.
    pub(super) fn may_leave_it_to_another(&self) -> bool {
        let Tiebreaker { configured, alone, .. } = self.tiebreaker;
        !configured || !self.is_tiebreaker_in_use() || self.names_all() && !alone
    }
}

fn same(one: &[Voter], other: &[Voter]) -> bool {
    one.len() == other.len() && one.iter().all(|voter| other.contains(voter))
}

#[cfg(test)]
mod tests;
