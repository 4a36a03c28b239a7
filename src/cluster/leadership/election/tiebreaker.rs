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
//! - K4 [`Node::is_alone`] is set only by a successful check-and-set of this very process, and is never on disk. It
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
pub(crate) mod status;

use quorate_proto::codec;
use quorate_proto::message::{Put, Value, Voter, Voters};

pub(crate) use self::state::Tiebreaker;
use self::state::{Failure, Known, PendingRequest, Purpose};
use super::{Election, Role};
use crate::leadership::node::Node;
use crate::leadership::quorum::Quorum;
use crate::leadership::registers::TIEBREAKER_KEY;
use crate::leadership::{Output, Rule, version};
use crate::output::Event;
use crate::settings::LeadershipMode;
use crate::tiebreaker::Answer;
use crate::tiebreaker::Found;
use crate::{Feature, Now};

/// Timeout of a request, as a multiple of the length of a grant.
const REQUEST_TIMEOUT_GRANTS: u32 = 2;

/// Interval between two reads when nothing else is to be done, as a multiple of the length of a grant. So people learn
/// of problems with Consul before they need it.
const REFRESH_INTERVAL_GRANTS: u32 = 16;

/// Handles the answer to the request with this number. Returns whether that request was still open.
pub(crate) fn handle_answer(node: &mut Node, election: &mut Election, id: u64, answer: Answer, now: Now) -> bool {
    let Some(PendingRequest { purpose, .. }) = election.tiebreaker.asked.take_if(|asked| asked.id == id) else {
        return false;
    };
    match answer {
        Answer::Read { index, found } => {
            election.tiebreaker.failed = None;
            doubt_being_alone(node, election, &found);
            election.tiebreaker.known = Some(Known { index, found, at: now.mono, round: node.outputs.last_round });
        }
        Answer::Swapped(done) => {
            election.tiebreaker.failed = None;
            election.tiebreaker.read_again();
            match purpose {
                Purpose::Take if done => decide_alone(node, election, now),
                Purpose::Take => {
                    // A first time is normal. After that, the reads may come from an old cache.
                    let before = election.tiebreaker.refused.replace(now.mono);
                    if before.is_some_and(|at| now.mono < at + node.timing.renew * 2) {
                        fail_to_ask(node, election, purpose, "its reads are older than its changes".to_owned(), now);
                    }
                }
                // Only the leader names voters, so there is no reason to repeat this at once.
                Purpose::Name if !done => {
                    fail_to_ask(node, election, purpose, "it has changed meanwhile".to_owned(), now);
                }
                Purpose::Read | Purpose::Name => {}
            }
        }
        Answer::Failed(why) => fail_to_ask(node, election, purpose, why, now),
    }
    status::report(node, &mut election.tiebreaker, now);
    true
}

fn fail_to_ask(node: &mut Node, election: &mut Election, purpose: Purpose, why: String, now: Now) {
    if purpose != Purpose::Read {
        election.tiebreaker.read_again(); // The change may have been made (K1).
    }
    if purpose == Purpose::Take && !node.keeps(Rule::OutcomeIsKnown) {
        decide_alone(node, election, now);
    }
    election.tiebreaker.failed = Some(Failure { at: now.mono, why });
}

/// Does everything that may be due after a change or a timeout.
pub(crate) fn advance(node: &mut Node, election: &mut Election, now: Now) {
    if node.voting.mode != LeadershipMode::Quorum || !node.is_formed() {
        return;
    }
    agree_on_use(node, election, now);
    if !election.tiebreaker.configured {
        return status::report_missing_block(node, election);
    }
    require_both_again(node, election, now);
    if let Some(PendingRequest { purpose, .. }) = election.tiebreaker.asked.take_if(|asked| now.mono >= asked.until) {
        fail_to_ask(node, election, purpose, "it did not answer in time".to_owned(), now);
        status::report(node, &mut election.tiebreaker, now);
    }
    let next = election.tiebreaker.next_request(node, election, now);
    // A read under way does not delay a leader whose window is about to end.
    let overtakes = matches!(next, Some((Purpose::Take, _)));
    if election.tiebreaker.asked.as_ref().is_some_and(|asked| asked.purpose != Purpose::Read || !overtakes) {
        return;
    }
    let Some((purpose, request)) = next else { return };
    let id = election.tiebreaker.next_id;
    election.tiebreaker.next_id += 1;
    election.tiebreaker.asked =
        Some(PendingRequest { id, purpose, until: now.mono + node.timing.grant * REQUEST_TIMEOUT_GRANTS });
    node.outputs.push(Output::Ask { id, request });
}

/// K7: the leader writes since when the register counts, or that it does not count.
fn agree_on_use(node: &mut Node, election: &mut Election, now: Now) {
    let Role::Leading(leading) = &election.role else { return };
    // An older voter does not know the special rules for changing the voters.
    let knows =
        |v: &Voter| v.id == node.me.id || node.peers.get(&v.id).is_some_and(|peer| peer.versions.has_tiebreaker());
    let is_allowed = || version::in_force(node, leading.raising()) >= Feature::ConsulWitness.since();
    let used = node.is_tiebreaker_in_use();
    let fits = node.voters().len() <= 2 && (used || is_allowed() && node.voters().iter().all(knows));
    let wanted = election.tiebreaker.configured && fits;
    let as_it_is = wanted == used && !(wanted && election.tiebreaker.needs_generation(node));
    if !leading.writes().has_committed_all() || node.is_alone || as_it_is {
        return;
    }
    let stamp = leading.writes().next_stamp();
    let Ok(since) = codec::encode(&stamp) else { return };
    election.tiebreaker.unused = wanted.then_some(stamp);
    let value = wanted.then_some(Value::Inline(since));
    let put = Put { key: TIEBREAKER_KEY.to_owned(), value };
    election.lead(node, now, |leading, node, _| leading.write(node, vec![put], None, now));
}

/// K4 and K5: a leader that is alone decides together with the other voter again, as soon as this causes no delay.
fn require_both_again(node: &mut Node, election: &mut Election, now: Now) {
    let Role::Leading(leading) = &mut election.role else { return };
    if !node.is_alone || !leading.writes().has_committed_all() {
        return;
    }
    let voters = Voters(node.voters().to_vec());
    let Some(other) = voters.0.iter().find(|voter| voter.id != node.me.id) else { return };
    // Under load the other voter is always a few writes behind. From now on these writes wait for it.
    let ready = leading.is_nearly_caught_up(node, other, now)
        && leading.selection(node, &election.succession).wanted_pair(now).is_none();
    let both = Quorum::majority(&voters);
    if leading.may_decide_with(node, ready.then_some(&both), now) && node.keeps(Rule::AloneEnds) {
        leading.set_quorum(both);
        node.is_alone = false;
        node.outputs.event(Event::DecidesWith { other: other.id.clone() });
    }
}

/// This agent has changed the register so that it names only this agent.
fn decide_alone(node: &mut Node, election: &mut Election, now: Now) {
    node.is_alone = true;
    node.outputs.event(Event::DecidesAlone);
    if !node.keeps(Rule::TakeWaits) {
        node.acceptor.forget_lease();
    }
    election.lead(node, now, |leading, node, _| leading.decide_alone(node, now));
    match &mut election.role {
        Role::Leading(_) => {}
        Role::PreClaiming(_) => election.claim_if_pregranted(node, now),
        Role::Claiming(claiming) => {
            // The register says that this agent has every acknowledged write (K3). The data from the other agent
            // may be incomplete.
            claiming.go_on_alone(node);
            election.check_won(node, now);
        }
        Role::Follower => election.succession.hurry(now),
    }
}

/// This agent is alone, but the register names another one: somebody has restored an old copy of the register. It
/// is read again at once.
fn doubt_being_alone(node: &mut Node, election: &mut Election, found: &Found) {
    let Found::Record(record) = found else { return };
    let only_me = record.members.iter().all(|voter| voter.id == node.me.id);
    if !node.is_alone || only_me || !node.keeps(Rule::AloneEnds) {
        return;
    }
    node.is_alone = false;
    let quorum = node.quorum();
    if let Role::Leading(leading) = &mut election.role {
        leading.set_quorum(quorum);
    }
}

#[cfg(test)]
mod tests;
