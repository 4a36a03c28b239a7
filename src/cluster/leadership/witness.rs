//! Witnesses: voters that never become the leader (`role = "witness"`), for two machines and a small third one.
//!
//! The role belongs to the process, and is gossiped with its identity. Every member therefore sees role and liveness
//! together, and applies the same rule: the lowest live non-witness ID is the leader. The role is not in the voter set
//! register, because only a leader can write that register, and an agent that returns with another role may be needed
//! to elect one.
//!
//! `alive` mode has no voters, so its configuration rejects a witness.
//!
//! # Why this is safe
//!
//! 1. A witness promises, grants, stores and acknowledges exactly like any other voter; the acceptor does not check the
//!    role.
//! 2. The role only affects which agent claims, which agent receives a leadership transfer, and which learner becomes a
//!    voter next. The protocol is safe with any of these choices: a voter that never claims looks like one that is slow
//!    to claim.
//! 3. Every behavior of a cluster with witnesses is therefore also possible without them, and I1 to I12 hold. A wrong
//!    role in gossip only costs time. The witness itself relies on its configuration rather than gossip, so it never
//!    claims.
//!
//! # Why a witness stores everything
//!
//! With agents A and B and witness W, a write is acknowledged once A and W have it. If A dies, B becomes the leader
//! with the grants of B and W. B may have missed the write, so it must find it on W (I4). W therefore stores every
//! register that it acknowledges, and the referenced blobs. That includes run logs, which are also acknowledged once a
//! majority has them. A witness has no tasks, runs, guardian or watches.
//!
//! # Number of witnesses
//!
//! A set of n voters survives the loss of any minority only if a remaining voter can become the leader, so at most n /
//! 2 may be witnesses. The leader adds no more than that, and replaces a surplus witness with an agent that is ready.

use quorate_proto::MemberId;
use quorate_proto::identity::AgentRole;
use quorate_proto::message::{Voter, Voters};

use super::Rule;
use super::node::Node;
use crate::no_leader::Reason;

/// Key of the alarm about too few voters that can lead.
const ALARM: &str = "witnesses";

/// Returns a member's role. An unknown member is treated as a regular agent.
fn role_of(node: &Node, id: &MemberId) -> AgentRole {
    if *id == node.me.id { node.voting.role } else { node.peers.get(id).map_or(AgentRole::Agent, |peer| peer.role) }
}

fn is_witness(node: &Node, id: &MemberId) -> bool {
    role_of(node, id) == AgentRole::Witness
}

/// Whether this member's role allows it to become the leader.
pub(crate) fn is_leader_capable(node: &Node, id: &MemberId) -> bool {
    !is_witness(node, id) || !node.enforces(Rule::WitnessNeverLeads)
}

/// Returns the largest size that the voter set can reach with these learners, before rounding to an odd size. The size
/// is at most `max_voters`, and every majority must include a non-witness.
pub(crate) fn max_set_size(node: &Node, current: &Voters, learners: &[Voter]) -> usize {
    let agents = current.0.iter().chain(learners).filter(|voter| !is_witness(node, &voter.id)).count();
    (current.0.len() + learners.len()).min(node.voting.max_voters).min((2 * agents).saturating_sub(1))
}

/// Returns a witness to replace with a regular agent, if there are too many witnesses for a set of `target` voters.
pub(crate) fn surplus_witness<'a>(node: &Node, current: &'a Voters, target: usize) -> Option<&'a Voter> {
    let mut witnesses = current.0.iter().filter(|voter| is_witness(node, &voter.id));
    let last = witnesses.next_back()?;
    // A set of one or two voters is not made smaller because of a witness.
    (target >= 3 && witnesses.count() + 1 > target / 2).then_some(last)
}

/// Selects the next voter: agents first, and witnesses only while there are not too many. `outgoing` is the voter being
/// replaced.
pub(crate) fn next_voter(
    node: &Node,
    current: &Voters,
    learners: Vec<Voter>,
    outgoing: Option<&Voter>,
    target: usize,
) -> Option<Voter> {
    let (witnesses, agents): (Vec<_>, Vec<_>) = learners.into_iter().partition(|voter| is_witness(node, &voter.id));
    let remaining_witnesses =
        current.0.iter().filter(|voter| Some(*voter) != outgoing && is_witness(node, &voter.id)).count();
    agents.into_iter().next().or_else(|| witnesses.into_iter().next().filter(|_| remaining_witnesses < target / 2))
}

/// Raises an alarm on the leader if the loss of a minority could leave only witnesses.
pub(crate) fn update_alarm(node: &mut Node, is_leader: bool) {
    let Some((_, voters)) = node.acceptor.voters().filter(|_| is_leader) else {
        return node.outputs.clear_alarm(ALARM);
    };
    if voters.0.iter().filter(|voter| is_witness(node, &voter.id)).count() <= voters.0.len() / 2 {
        return node.outputs.clear_alarm(ALARM);
    }
    let (witnesses, agents): (Vec<_>, Vec<_>) = voters.0.iter().partition(|voter| is_witness(node, &voter.id));
    let text = format!(
        "{} of {} voters are witnesses ({}), which never become the leader: without {} there can be no \
         leader; start another agent, or restart one of them without role = \"witness\"",
        witnesses.len(),
        voters.0.len(),
        names(witnesses.into_iter()),
        names(agents.into_iter())
    );
    node.outputs.alarm(ALARM, text);
}

/// Rejects a proposal that contains only witnesses, because that cluster could never have a leader. Only witnesses need
/// to check: a regular agent is itself an initial voter, and one rejection blocks bootstrap.
pub(crate) fn check_initial_voters(node: &Node, initial_voters: &[Voter]) -> Result<(), String> {
    let can_lead = |voter: &Voter| node.peers.get(&voter.id).is_some_and(|peer| peer.role == AgentRole::Agent);
    if !is_witness(node, &node.me.id) || initial_voters.iter().any(can_lead) {
        return Ok(());
    }
    let unknown_voters: Vec<&Voter> =
        initial_voters.iter().filter(|v| v.id != node.me.id && node.peers.get(&v.id).is_none()).collect();
    if unknown_voters.is_empty() {
        return Err(format!(
            "bootstrapping: all {} initial voters are witnesses ({}), and a witness never becomes the \
             leader; start at least one of them without role = \"witness\"",
            initial_voters.len(),
            names(initial_voters.iter())
        ));
    }
    Err(format!(
        "bootstrapping: this witness does not know yet whether {} can become the leader",
        names(unknown_voters.into_iter())
    ))
}

/// Explains why no live voter can become the leader.
pub(crate) fn explain_no_candidate(node: &Node) -> Reason {
    let voters = node.voters();
    let is_live = |v: &&Voter| node.is_member_live(&v.id);
    let (witnesses, agents): (Vec<&Voter>, Vec<&Voter>) = voters.iter().partition(|v| is_witness(node, &v.id));
    if !witnesses.iter().any(is_live) {
        return "no voter is alive".to_owned().into();
    }
    if agents.is_empty() {
        return "all voters are witnesses, which never become the leader: start one of them without role = \"witness\""
            .to_owned()
            .into();
    }
    Reason::from("only witnesses are alive, which never become the leader".to_owned())
        .and_missing(agents.iter().map(|agent| agent.id.to_string()).collect())
}

fn names<'a>(voters: impl Iterator<Item = &'a Voter>) -> String {
    voters.map(|voter| voter.id.as_str()).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests;
