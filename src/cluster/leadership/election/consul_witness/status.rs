//! Messages about the Consul witness: for `status`, for alarms, and to explain why there is no leader.

use quorate_proto::MemberId;

use super::state::may_list_only_self;
use super::{ConsulWitness, REQUEST_TIMEOUT_LEASES};
use crate::Now;
use crate::consul_witness::WitnessContents;
use crate::leadership::election::{Election, Role};
use crate::leadership::node::Node;
use crate::view::ConsulWitnessView;

/// Key of the alarm.
const ALARM: &str = "tiebreaker";

/// Explains how the agents repair an invalid witness key, and what to check if that fails.
const RECOVERY_HINT: &str = "a leader elected by both agents will recreate it; if this continues, check that both \
    agents use the same key in the same Consul";

/// Returns the last known state of the Consul witness, or `None` if none is configured.
pub(crate) fn view(node: &Node, election: &Election) -> Option<ConsulWitnessView> {
    let ConsulWitness { configured, last_read, last_failure: failure, .. } = &election.consul_witness;
    let listed_voters: Vec<MemberId> = match last_read.as_ref().map(|last_read| &last_read.contents) {
        Some(WitnessContents::Record(record)) => record.members.iter().map(|voter| voter.id.clone()).collect(),
        Some(WitnessContents::Missing | WitnessContents::Unreadable(_)) | None => Vec::new(),
    };
    let last_error = failure.as_ref().map(|failure| failure.reason.clone());
    let is_needed_by_leader = election.consul_witness.is_needed_by_leader(node, election);
    configured.then_some(ConsulWitnessView {
        listed_voters,
        is_solo: node.is_solo,
        leader_needs_me: is_needed_by_leader,
        last_error,
    })
}

/// Explains why this agent cannot become the leader without the other agent.
pub(crate) fn explain(node: &Node, consul_witness: &ConsulWitness) -> Option<String> {
    let ConsulWitness { configured, last_read, last_failure: failure, .. } = consul_witness;
    if !configured {
        return None;
    }
    if let Some(failure) = failure {
        return Some(format!("the Consul witness is not responding: {}", failure.reason));
    }
    Some(match last_read.as_ref().map(|last_read| &last_read.contents) {
        _ if !node.uses_consul_witness() => "the Consul witness is not in effect yet".to_owned(),
        None => "querying the Consul witness".to_owned(),
        Some(WitnessContents::Record(record))
            if !may_list_only_self(node, &WitnessContents::Record(record.clone())) =>
        {
            let listed_voters: Vec<&str> = record.members.iter().map(|voter| voter.id.as_str()).collect();
            format!("the Consul witness lists {}, which may have newer data than this agent", listed_voters.join(", "))
        }
        Some(WitnessContents::Record(_)) => "requesting the Consul witness's vote".to_owned(),
        Some(WitnessContents::Missing) => "the Consul witness is missing".to_owned(),
        Some(WitnessContents::Unreadable(reason)) => format!("the Consul witness cannot be read: {reason}"),
    })
}

/// Raises an alarm while the Consul witness would not let one agent continue after the loss of the other.
pub(crate) fn update_alarm(node: &mut Node, consul_witness: &mut ConsulWitness, now: Now) {
    let problem =
        match (&consul_witness.last_failure, consul_witness.last_read.as_ref().map(|last_read| &last_read.contents)) {
            (Some(failure), _) => Some(format!("is not responding ({})", failure.reason)),
            (None, Some(WitnessContents::Unreadable(reason))) => {
                Some(format!("contains unrelated data ({reason}): configure another path, or delete it"))
            }
            (None, Some(WitnessContents::Record(record))) if Some(record.cluster) != node.acceptor.durable.cluster => {
                Some(format!("belongs to the cluster {}: configure another path, or delete it", record.cluster))
            }
            (None, Some(WitnessContents::Missing)) if node.uses_consul_witness() => {
                Some(format!("is missing: {RECOVERY_HINT}"))
            }
            (None, Some(WitnessContents::Record(record)))
                if node
                    .acceptor
                    .witness_generation()
                    .is_some_and(|local_generation| local_generation != record.generation) =>
            {
                Some(format!("is out of date: {RECOVERY_HINT}"))
            }
            (None, Some(WitnessContents::Missing | WitnessContents::Record(_)) | None) => None,
        };
    let Some(problem) = problem else {
        consul_witness.unhealthy_since = None;
        return node.outputs.clear_alarm(ALARM);
    };
    // Brief problems are not reported, because the leader may be about to write the key.
    let since = *consul_witness.unhealthy_since.get_or_insert(now.mono);
    if now.mono >= since + node.timing.grant * REQUEST_TIMEOUT_LEASES {
        let text = format!("the Consul witness {problem}; until this is fixed, the loss of one agent stops all tasks");
        node.outputs.alarm(ALARM, text);
    }
}

/// Raises an alarm if the other agent uses the witness but this agent is not configured for it.
pub(crate) fn report_missing_block(node: &mut Node, election: &Election) {
    let is_follower = matches!(election.role, Role::Follower) && election.leader.id.is_some() && node.is_voter();
    if !node.uses_consul_witness() {
        node.outputs.clear_alarm(ALARM);
    } else if is_follower {
        let text = "the other agent has a Consul witness and this one has none, so this agent cannot become the leader \
             on its own; configure the same `witness` block on both";
        node.outputs.alarm(ALARM, text.to_owned());
    }
}
