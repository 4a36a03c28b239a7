//! Advice for a revision whose first `init` failed.
//!
//! The first `init` selects the versions, so no other agent has tried it, and it is unknown whether the module or the
//! machine is at fault. The task is therefore not moved automatically. Instead, the advice explains to the operator how
//! to move it.

use quorate_proto::MemberId;
use quorate_proto::identity::AgentRole;

use crate::cluster::member::MemberState;
use crate::cluster::settings::LeadershipMode;
use crate::coordinator::state::State;
use crate::registry::TaskRevision;

/// Returns the commands that let another agent try `init`, or `None` if this was not the first `init` or there is no other agent.
pub(super) fn advice(revision: &TaskRevision, agent: &MemberId, state: &State) -> Option<String> {
    if !revision.needs_validation() {
        return None;
    }
    let task = &revision.spec.name;
    let is_candidate = revision.number > state.registry.entry(task).record.current;
    let retry_command =
        if is_candidate { "`quorate reload` on the leader".to_owned() } else { format!("`quorate task retry {task}`") };
    let tasks = state.tasks.view();
    let commands = if tasks.has_other_executor(&revision.spec, agent, state.time.now.mono) {
        format!("`quorate drain {agent}`, then {retry_command}")
    } else if !tasks.is_delegation_enabled() && has_successor(state) {
        format!("`quorate step-down`, then {retry_command}")
    } else {
        return None;
    };
    Some(format!(
        "`init` failed on {agent}. Fix the module or, if only that agent cannot fetch it or its providers, run \
         {commands}"
    ))
}

/// Whether another agent could become the leader.
fn has_successor(state: &State) -> bool {
    let view = &state.view;
    let mut live_peers = view.members.iter().filter(|it| it.id != view.observer && it.state == MemberState::Alive);
    view.mode == LeadershipMode::Quorum && live_peers.any(|it| it.voter && it.role == AgentRole::Agent)
}
