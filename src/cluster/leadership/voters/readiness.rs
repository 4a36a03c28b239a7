//! The leader's decision whether a new agent may become ready. A rollout stops the next machine at that moment, so every
//! voter change that the new agent makes possible must be complete.

use quorate_proto::message::{Voter, Voters};

use super::selection::{Health, Selection};
use super::swap;
use crate::Now;
use crate::leadership::election::{Election, consul_witness};
use crate::leadership::leading::LeadershipTerm;
use crate::leadership::leading::transfer::{self, TransferDelay};
use crate::leadership::node::Node;
use crate::leadership::{lower_ids, witness};

const VOTER_CHANGE_PENDING: &str = "the leader is changing the voters";

/// Checks whether a new agent may become ready. The error tells the operator what the agent is waiting for.
pub(crate) fn check(node: &Node, election: &Election, agent: &Voter, now: Now) -> Result<(), String> {
    let leader_state = election
        .leader_state()
        .filter(|leader_state| leader_state.has_stable_voters(node))
        .ok_or(VOTER_CHANGE_PENDING)?;
    let (_, voters) = node.acceptor.voters().ok_or(VOTER_CHANGE_PENDING)?;
    let selection = leader_state.voter_selection(node, &election.succession);
    let is_learner = !voters.0.contains(agent);
    if is_learner && !selection.is_stable(&agent.id, now) {
        return Err(format!("this agent must first be alive for {}", lower_ids::settle_text(node, &agent.id, now)));
    }
    if is_learner && voters.0.iter().any(|voter| voter.id == agent.id) {
        return Err(format!(
            "the previous data directory of this agent still has its vote; if it is lost, run `quorate force-leave {}`",
            agent.id
        ));
    }
    let is_suspect = is_learner && selection.learners(voters).all(|(learner, _)| learner != *agent);
    if is_suspect || node.assessment.unverified.contains(&agent.instance) {
        return Err("this agent has not shown yet that it can replicate with all voters".to_owned());
    }
    // A change is due even if its learner is a few writes behind at this moment.
    let is_responsive =
        |learner: &Voter| learner == agent || leader_state.followers().is_responsive(learner, node.timing.grant, now);
    let learners: Vec<Voter> = selection.settled_learners(voters, now).filter(is_responsive).collect();
    let is_replacement_candidate = |learner: &&Voter| is_learner || node.counts_as_new(learner.instance);
    check_voters(
        &selection,
        voters,
        &learners.iter().filter(is_replacement_candidate).cloned().collect::<Vec<_>>(),
        now,
    )?;
    let is_changing = if node.uses_consul_witness() {
        let lists_both = consul_witness::status::view(node, election).is_none_or(|key| key.listed_voters.len() == 2);
        if !lists_both && all_are_healthy(&selection, voters, now) {
            return Err("the Consul witness does not list both voters yet".to_owned());
        }
        selection.desired_pair(now).is_some()
    } else {
        selection.desired_step(voters, &learners, now).is_some()
            || should_wait_for_swap(&selection, leader_state, voters, now)
    };
    if is_changing { Err(VOTER_CHANGE_PENDING.to_owned()) } else { Ok(()) }
}

/// Fails if a voter is unhealthy and one of these learners could replace it.
fn check_voters(selection: &Selection<'_>, voters: &Voters, learners: &[Voter], now: Now) -> Result<(), String> {
    for voter in &voters.0 {
        let state = match selection.health(voter, now) {
            Health::Healthy => continue,
            Health::Down => "is down and has not been replaced yet",
            Health::Stopping => "is stopping, or has resigned and needs a restart",
            Health::Failing => "cannot replicate: repair it, or stop it so that it is replaced",
            Health::Suspect | Health::Unresponsive => "does not respond",
        };
        if witness::next_voter(selection.node, voters, learners.to_vec(), Some(voter), voters.0.len()).is_some() {
            return Err(format!("the voter {} {state}", voter.id));
        }
    }
    Ok(())
}

/// Whether a voter swap is in progress and worth waiting for. It is not if all voters are healthy and the leadership
/// transfer may be delayed indefinitely.
fn should_wait_for_swap(selection: &Selection<'_>, leader_state: &LeadershipTerm, voters: &Voters, now: Now) -> bool {
    let Selection { node, succession, .. } = selection;
    let Some(swap) = swap::pending(node) else { return false };
    let id = &swap.incoming.id;
    let delay =
        node.peers.get(id).and_then(|peer| transfer::transfer_delay(node, succession, leader_state, (id, peer), now));
    matches!(delay, None | Some(TransferDelay::Settling | TransferDelay::CatchingUp))
        || !all_are_healthy(selection, voters, now)
}

fn all_are_healthy(selection: &Selection<'_>, voters: &Voters, now: Now) -> bool {
    voters.0.iter().all(|voter| selection.health(voter, now) == Health::Healthy)
}
