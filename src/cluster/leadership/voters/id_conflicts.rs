//! Resolves duplicate IDs: the voter keeps running, and the other agent must stop (docs/internals/protocol.md, "Special
//! cases").
//!
//! An agent that lost its disk looks like a duplicate: a known ID with a different data directory. No agent is
//! therefore stopped without proof that both are alive. Gossip has that proof when it receives packets from both in
//! turn, and a leader has it when the voter responds long after the other agent was first seen.
//!
//! `membership` decides which of the two agents other members see, and `voters` decides when a lost data directory
//! loses its vote.

use std::net::SocketAddr;

use quorate_proto::message::{Body, Header, Process, Voter};
use quorate_proto::{Instance, MemberId, WriteVersion};

use super::bootstrap;
use crate::Now;
use crate::leadership::admission::replaced;
use crate::leadership::election::Election;
use crate::leadership::node::Node;
use crate::output::Event;
use crate::settings::LeadershipMode;

/// Handles two live agents that gossip the same ID, each given by data directory and address. Returns `false` if
/// neither is a voter, in which case neither takes precedence.
pub(crate) fn handle_conflict(
    node: &mut Node,
    election: &mut Election,
    id: &MemberId,
    agents: [(Instance, SocketAddr); 2],
    now: Now,
) -> bool {
    if node.voting.mode == LeadershipMode::Alive {
        return false;
    }
    let is_conflicting =
        |voter: &&Voter| voter.id == *id && agents.iter().any(|(instance, _)| *instance == voter.instance);
    let Some(voter) = node.voters().iter().find(is_conflicting).cloned() else { return false };
    for (instance, addr) in agents {
        if instance == voter.instance {
            continue;
        }
        if *id == node.me.id && instance == node.me.instance {
            stop_as_duplicate(node, election, now);
        } else {
            request_stop(node, &voter, instance, addr, now);
        }
    }
    true
}

/// Handles a message from another process with this agent's ID. A different instance is a conflict. The same instance
/// is a previous process of this agent, or a clone.
pub(crate) fn handle_own_id(
    node: &mut Node,
    election: &mut Election,
    addr: SocketAddr,
    header: &Header,
    body: &Body,
    now: Now,
) {
    let other_instance = header.from.instance;
    if other_instance == node.me.instance {
        return;
    }
    if let Body::Conflict { instance, .. } = body {
        // Never respond: if both agents considered themselves the voter, they would respond to each other forever.
        if *instance == other_instance {
            handle_notification(node, election, &header.from.id, other_instance, header.voters, now);
        }
    } else if !node.is_formed() && matches!(body, Body::Found { .. }) {
        let text = format!("this agent and the one at {addr} use the same ID, {}", node.me.id);
        bootstrap::report_duplicate(node, &header.from.id, &text, now);
    } else if node.is_voter() {
        // Otherwise this may be the agent itself, before it lost its disk.
        let me = Voter { id: node.me.id.clone(), instance: node.me.instance };
        request_stop(node, &me, other_instance, addr, now);
    }
}

/// Handles a member's report of which data directory votes under this ID. `voters_version` is the version of that
/// member's voter set.
pub(crate) fn handle_notification(
    node: &mut Node,
    election: &mut Election,
    id: &MemberId,
    voter: Instance,
    voters_version: WriteVersion,
    now: Now,
) {
    let is_outdated = node.is_voter() && voters_version <= node.acceptor.voters_version();
    // An agent of a lost cluster stops once it has persisted the marker.
    if *id == node.me.id && voter != node.me.instance && !is_outdated && !replaced::is_marked_replaced(node) {
        stop_as_duplicate(node, election, now);
    }
}

/// Stops this agent, because another live agent with the same ID is the voter.
fn stop_as_duplicate(node: &mut Node, election: &mut Election, now: Now) {
    election.lose_leadership(node, "another agent with the same ID is the voter", now);
    let text = format!("another agent called {} is the voter: give this one a unique ID", node.me.id);
    node.outputs.event(Event::Fatal { text });
}

fn request_stop(node: &mut Node, voter: &Voter, other_instance: Instance, addr: SocketAddr, now: Now) {
    let text = format!(
        "two agents use the ID {}: instance {} is the voter, instance {other_instance} at {addr} is told to stop; \
         give it a unique ID",
        voter.id, voter.instance
    );
    node.outputs.expiring_alarm(&format!("conflict:{}", voter.id), text, now);
    node.send(addr, Body::Conflict { id: voter.id.clone(), instance: voter.instance });
}

/// Handles, on the leader, an agent with a voter's ID but a different instance. If the voter responds long *after* that
/// instance was first seen, both are alive, and the other instance is instructed to stop. Otherwise, the voter lost its
/// disk and has returned as a learner.
pub(crate) fn detect_duplicate_id(node: &mut Node, addr: SocketAddr, from: &Process, now: Now) {
    if node.voting.mode == LeadershipMode::Alive {
        return;
    }
    let Some(voter) = node.voters().iter().find(|v| v.id == from.id).cloned() else { return };
    // Wait, because packets that the voter sent before it lost its disk may still be in flight.
    let overlap_window = node.timing.grant * 3;
    if voter.instance == from.instance {
        node.processes.record_voter(&from.id, overlap_window, now.mono);
    } else if node.processes.record_other_instance(from, overlap_window, now.mono) {
        request_stop(node, &voter, from.instance, addr, now);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::leadership::fixtures::{address, at, id, machine, process};
    use crate::leadership::{Leadership, Output};

    const OTHER: Instance = Instance([77; 16]);

    fn sent(machine: &mut Leadership) -> Vec<(SocketAddr, Body)> {
        let outputs = std::iter::from_fn(|| machine.poll_output());
        let messages = outputs.filter_map(|output| match output {
            Output::Send { to, message } => Some((to, message.body)),
            _ => None,
        });
        messages.collect()
    }

    #[test]
    fn the_id_conflict_alarm_clears_after_the_duplicate_agent_stops() {
        let mut voter = machine(1, None);
        let agents = [(process(2).instance, address(2)), (OTHER, address(9))];
        assert!(voter.handle_id_conflict(&id("a2"), agents, at(Duration::ZERO)));
        let told = Body::Conflict { id: id("a2"), instance: process(2).instance };
        assert_eq!(sent(&mut voter), [(address(9), told)]);
        voter.handle_timeout(at(Duration::from_secs(100)));
        assert_eq!(voter.alarms().count(), 1);
        voter.handle_timeout(at(Duration::from_secs(121)));
        assert_eq!(voter.alarms().count(), 0);
    }

    #[test]
    fn agents_with_the_same_voter_id_do_not_exchange_conflict_messages_forever() {
        let mut voter = machine(1, None);
        let from = Process { instance: OTHER, ..process(1) };
        let header = Header { from, ..voter.node.header() };
        handle_own_id(
            &mut voter.node,
            &mut voter.election,
            address(9),
            &header,
            &Body::RunsEnded { holder: process(1) },
            at(Duration::ZERO),
        );
        assert_eq!(sent(&mut voter).len(), 1);
        let conflict = Body::Conflict { id: id("a1"), instance: OTHER };
        handle_own_id(&mut voter.node, &mut voter.election, address(9), &header, &conflict, at(Duration::ZERO));
        assert_eq!(sent(&mut voter), []);
        // The other agent has a newer voter set, so it takes precedence.
        let newer = WriteVersion { seq: header.voters.seq.next(), ..header.voters };
        handle_own_id(
            &mut voter.node,
            &mut voter.election,
            address(9),
            &Header { voters: newer, ..header },
            &conflict,
            at(Duration::ZERO),
        );
        let is_fatal = |output| matches!(output, Output::Event(Event::Fatal { .. }));
        assert!(std::iter::from_fn(|| voter.poll_output()).any(is_fatal));
    }
}
