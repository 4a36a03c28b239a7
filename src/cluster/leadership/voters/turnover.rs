//! The leader's updates of the [`Departures`] record: with each voter change, when an operator removes a learner, and as
//! time passes.

use std::time::Duration;

use quorate_proto::message::{Put, Voter, Voters};
use quorate_proto::{Generation, MemberId};

use super::selection::{self, Selection};
use super::swap;
use crate::Now;
use crate::leadership::departures::{Departure, Departures, NEW_TICKS};
use crate::leadership::node::Node;
use crate::member::MemberState;

/// Returns the length of one tick of the record.
pub(crate) fn tick(node: &Node) -> Duration {
    node.voting.replace_after / u32::from(NEW_TICKS)
}

/// Returns the write that belongs in the batch of this voter change.
pub(super) fn record_change(
    selection: &Selection<'_>,
    new_voters: &Voters,
    begins_swap: bool,
    now: Now,
) -> Option<Put> {
    let node = selection.node;
    let (_, voters) = node.acceptor.voters()?;
    let mut record = node.acceptor.departures().clone();
    if let Some(added) = new_voters.0.iter().find(|voter| !voters.0.contains(voter)) {
        record.entries.retain(|entry| entry.member != *added);
        let is_extra = begins_swap || new_voters.0.len() > node.voting.min_voters;
        if is_extra && node.counts_as_new(added.instance) {
            (record.expected, record.expected_for_ticks) = (record.expected.saturating_add(1), NEW_TICKS);
        } else if begins_swap {
            record.expected = 0;
        }
    }
    if let Some(removed) = voters.0.iter().find(|voter| !new_voters.0.contains(voter)) {
        let is_retired = selection.has_departed(removed, now) || yields_to_new_agent(selection, voters, removed, now);
        record.insert(Departure {
            is_retired,
            is_displaced: is_displaced(selection, removed, now),
            ..retirement(node, removed)
        });
        record.expected = record.expected.saturating_sub(1);
    }
    put_if_changed(node, &record)
}

/// Whether a new agent takes the vote of this voter, which is being removed.
fn yields_to_new_agent(selection: &Selection<'_>, voters: &Voters, removed: &Voter, now: Now) -> bool {
    let (node, record) = (selection.node, selection.node.acceptor.departures());
    if node.uses_consul_witness() {
        // A pair removes before it adds.
        return selection.pair_candidate(voters, now).is_some_and(|learner| node.counts_as_new(learner.instance));
    }
    // A swap can wait indefinitely for a busy leader, and ends early if any voter fails.
    let is_unplanned =
        |swap: swap::Swap| swap.incoming == *removed || swap.outgoing != removed.id && record.expected_for_ticks == 0;
    record.expected > 0 && !swap::pending(node).is_some_and(is_unplanned)
}

/// Whether this running voter is removed only to make room for the lowest ID.
fn is_displaced(selection: &Selection<'_>, removed: &Voter, now: Now) -> bool {
    let node = selection.node;
    swap::pending(node)
        .is_some_and(|swap| swap.outgoing == removed.id && selection::lowest_voter(node) == Some(&swap.incoming))
        && node.peers.is_voter_live(removed)
        && !selection.has_departed(removed, now)
}

/// Returns the write that retires a learner that an operator removes. A voter is retired when it loses its vote.
pub(crate) fn retire_learner(node: &Node, id: &MemberId) -> Option<Put> {
    let mut record = node.acceptor.departures().clone();
    // A leader that started recently may never have seen a former voter that other agents still list.
    let former_voter = || record.entries.iter().map(|entry| &entry.member).find(|member| member.id == *id).cloned();
    let member =
        node.peers.get(id).map(|peer| Voter { id: id.clone(), instance: peer.instance }).or_else(former_voter)?;
    let is_voter = node.acceptor.voters().is_some_and(|(_, voters)| voters.0.contains(&member));
    if is_voter || record.retired().any(|retired| *retired == member) {
        return None;
    }
    record.insert(retirement(node, &member));
    record.put()
}

/// Returns the write that counts one tick, unless nothing in the record depends on time.
pub(crate) fn count_tick(selection: &Selection<'_>, now: Now) -> Option<Put> {
    let node = selection.node;
    let mut record = node.acceptor.departures().clone();
    for entry in &mut record.entries {
        if entry.counts_as_new() || process_in_service(selection, &entry.member.id, now).is_some() {
            entry.ticks = entry.ticks.saturating_add(1);
        }
    }
    record.expected_for_ticks = record.expected_for_ticks.saturating_sub(1);
    if record.expected_for_ticks == 0 {
        // The voters that still run were not replaced: the cluster has grown.
        let absent = node.voters().iter().filter(|voter| node.peers.absent_since(&voter.id).is_some()).count();
        let outgoing = absent + usize::from(swap::pending(node).is_some());
        record.expected = record.expected.min(u8::try_from(outgoing).unwrap_or(u8::MAX));
    }
    put_if_changed(node, &record)
}

/// Returns the write that drops the members that returned or stayed, so that their next failure is reported.
pub(crate) fn prune(selection: &Selection<'_>, now: Now) -> Option<Put> {
    let Selection { node, .. } = selection;
    // A retired agent decides whether to stay only once it has seen its entry (`rejoin`).
    let has_seen_entry = |Departure { member, is_retired, .. }: &Departure| {
        !is_retired || !node.peers.is_voter_live(member) || selection.is_ready(member, now)
    };
    let is_outdated = |entry: &Departure| {
        // In `alive` mode, a member that returns can become the leader without a voter change.
        entry.member.id == node.me.id
            || process_in_service(selection, &entry.member.id, now).is_some_and(|it| entry.is_outdated_by(it))
                && has_seen_entry(entry)
    };
    let stored = node.acceptor.departures();
    let mut record = stored.entries.iter().any(is_outdated).then(|| stored.clone())?;
    record.entries.retain(|entry| !is_outdated(entry));
    record.put()
}

/// Returns the member's process if this leader has seen it alive for `settle`, and it is not stopping.
fn process_in_service(selection: &Selection<'_>, id: &MemberId, now: Now) -> Option<Generation> {
    let Selection { node, succession, leader_since, .. } = selection;
    let peer = node.peers.get(id).filter(|peer| peer.state == MemberState::Alive && !succession.has_retired(id))?;
    (now.mono >= peer.alive_since.max(*leader_since) + node.timing.settle).then_some(peer.generation)
}

fn retirement(node: &Node, member: &Voter) -> Departure {
    let generation = node.peers.get(&member.id).filter(|_| node.peers.is_voter_live(member)).map(|it| it.generation);
    Departure { member: member.clone(), is_retired: true, is_displaced: false, generation, ticks: 0 }
}

fn put_if_changed(node: &Node, record: &Departures) -> Option<Put> {
    if record == node.acceptor.departures() { None } else { record.put() }
}
