//! An operator's request to transfer leadership, and the cooldown that keeps a lower ID from undoing it.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_cluster::collections::Collect as _;
use quorate_proto::identity::AgentRole;
use quorate_proto::{Epoch, MemberId};

use super::LeadershipState;
use crate::cluster::View;
use crate::cluster::leadership::Postponement;
use crate::cluster::member::MemberState;
use crate::cluster::settings::LeadershipMode;
use crate::cluster::view::MemberView;
use crate::coordinator::state::State;
use crate::coordinator::{CallId, ChangeError, ChangeResponse, ClusterCommand, Output};
use crate::health::EligibilityReport;
use crate::records::{STEPPED_DOWN, StepDownRecord};
use crate::task::Successors;

/// How long a requested transfer lasts. The cooldown does not apply if the new leader fails. `cli/step_down.rs`,
/// `task/successors.rs` and `docs/` mention this value.
const COOLDOWN: Duration = Duration::from_mins(10);
const REASON: &str = "an operator requested it";

/// Keeps lower IDs from taking leadership back after a requested transfer.
#[derive(Debug)]
pub(super) struct Cooldown {
    /// The member that stepped down. `None` if an operator chose this leader, so that every lower ID waits.
    pub(super) member: Option<MemberId>,
    pub(super) until: Duration,
}

impl Cooldown {
    /// Returns why a transfer to this member must wait.
    pub(super) fn postponement(&self, successor: Option<&MemberId>, now: Duration) -> Option<Postponement> {
        match &self.member {
            _ if now >= self.until => None,
            None => Some(Postponement::ChosenLeader),
            Some(member) => (Some(member) == successor).then_some(Postponement::SteppedDown),
        }
    }
}

impl LeadershipState {
    /// Transfers leadership to the next candidate, or responds with the reason why no other voter can take over.
    pub(in crate::coordinator) fn step_down(&mut self, caller: CallId, state: &mut State) {
        let Some(term) = &mut self.term else { return reject(caller, not_leader(&state.view), state) };
        if let Some(successor) = term.chosen_successor.clone() {
            return term.step_down_callers.push((caller, successor));
        }
        match next_candidate(state) {
            Ok(successor) => {
                term.step_down_callers.push((caller, successor));
                store_request(None, state);
                state.emit(Output::Cluster(ClusterCommand::StepDown { reason: REASON.to_owned(), leaving: false }));
            }
            Err(reason) => reject(caller, reason, state),
        }
    }

    /// Starts a transfer to this voter, unless it is the leader. Responds at once, because the transfer may wait for runs
    /// for longer than any request.
    pub(in crate::coordinator) fn transfer_to(&mut self, caller: CallId, successor: MemberId, state: &mut State) {
        let Some(term) = &mut self.term else { return reject(caller, not_leader(&state.view), state) };
        let is_transferring =
            term.transfer.is_some() || term.chosen_successor.is_some() || !term.step_down_callers.is_empty();
        let expected_leader = if is_transferring { term.chosen_successor.as_ref() } else { Some(&state.view.observer) };
        if expected_leader != Some(&successor) {
            if is_transferring {
                let reason = "another leadership transfer is in progress: retry when it is complete";
                return reject(caller, reason.to_owned(), state);
            }
            if let Err(reason) = check_mode(&state.view).and_then(|()| check_successor(&successor, state)) {
                return reject(caller, reason, state);
            }
            term.chosen_successor = Some(successor.clone());
            store_request(Some(&successor), state);
            state.emit(Output::Cluster(ClusterCommand::TransferTo { successor, reason: REASON.to_owned() }));
        }
        state.emit(Output::Response(caller, Ok(ChangeResponse::TransferAccepted(term.epoch))));
    }

    /// Continues the cooldown of the last requested transfer, or deletes its record if the cooldown has ended early.
    pub(in crate::coordinator) fn restore_cooldown(&mut self, record: Option<StepDownRecord>, state: &mut State) {
        let Some((term, record)) = self.term.as_mut().zip(record) else { return };
        let local_id = state.settings.local_id.as_str();
        let until = state.time.now.mono + remaining_cooldown(record.at, state.time.wall.as_second());
        term.cooldown = match record.successor {
            Some(successor) => (successor == local_id).then_some(Cooldown { member: None, until }),
            None if record.member == local_id => None,
            None => MemberId::new(record.member).ok().map(|member| Cooldown { member: Some(member), until }),
        };
        let has_new_request = !term.step_down_callers.is_empty() || term.chosen_successor.is_some();
        if term.cooldown.is_none() && !has_new_request {
            state.recorder.write([STEPPED_DOWN.delete("")]);
        }
    }
}

/// Returns the transfers that this leader would accept, for the advice about its failing tasks.
pub(super) fn successors(epoch: Epoch, reports: &BTreeMap<MemberId, EligibilityReport>, state: &State) -> Successors {
    let view = &state.view;
    let others = view.members.iter().filter(|member| member.voter && member.id != view.observer);
    let accepted = others.filter(|member| check_mode(view).is_ok() && check_successor(&member.id, state).is_ok());
    let blocked_tasks = |id| {
        let blocked = reports.get(id).map(|report| &report.blocked);
        blocked.map_or_default(|blocked| &blocked.as_leader | &blocked.as_executor)
    };
    let outages = reports.values().filter_map(|report| report.outages.as_ref());
    Successors {
        leader: view.observer.clone(),
        epoch,
        candidates: accepted.map(|member| (member.id.clone(), blocked_tasks(&member.id))).collect_map(),
        failing_targets: outages.flat_map(|outages| &outages.targets).cloned().collect_set(),
    }
}

/// Returns the voter that takes over if the request names none.
fn next_candidate(state: &State) -> Result<MemberId, String> {
    let view = &state.view;
    check_mode(view)?;
    let local_id = &view.observer;
    let others = || view.members.iter().filter(|it| it.id != *local_id && it.voter && it.state == MemberState::Alive);
    let candidate = others()
        .filter(|member| member.role == AgentRole::Agent && !is_too_old(member, view))
        .min_by_key(|it| (!view.can_replicate(&it.id), state.eligibility.is_flagged_ineligible(&it.id)));
    match candidate {
        None => {
            let qualifier = if others().next().is_some() { "that can become the leader " } else { "" };
            Err(format!("cannot transfer leadership: no other voter {qualifier}is alive"))
        }
        Some(_) if state.eligibility.is_last_eligible(local_id) => Err(format!(
            "no other voter is eligible (see `quorate status`): repair one, or stop {local_id} to transfer leadership \
             anyway"
        )),
        Some(member) => Ok(member.id.clone()),
    }
}

/// Checks that a member could take over, and would stay the leader.
fn check_successor(id: &MemberId, state: &State) -> Result<(), String> {
    let view = &state.view;
    let problem = match view.member(id) {
        None => "is not a member of this cluster (see `quorate members`)",
        Some(member) if member.role == AgentRole::Witness => "is a witness, which never becomes the leader",
        Some(member) if member.state != MemberState::Alive => "is not alive (see `quorate members`)",
        Some(member) if !member.voter => "is not a voter (see `quorate members`)",
        Some(member) if is_too_old(member, view) => "is too old for the cluster version: upgrade it",
        Some(_) if !view.can_replicate(id) => "cannot replicate (see `quorate status`)",
        Some(_) if state.eligibility.is_recovering(id) => {
            "has recovered, but stays ineligible for ten seconds, or up to about five minutes after repeated \
             failures: retry then"
        }
        Some(_) if state.eligibility.is_passed_over(id) => "is ineligible (see `quorate status`)",
        Some(_) => return Ok(()),
    };
    Err(format!("cannot transfer leadership: {id} {problem}"))
}

fn check_mode(view: &View) -> Result<(), String> {
    if view.mode == LeadershipMode::Alive {
        let reason = "with leadership = \"alive\", the live agent with the lowest ID is the leader, so this agent would \
                      become the leader again; stop it instead";
        return Err(reason.to_owned());
    }
    Ok(())
}

fn is_too_old(member: &MemberView, view: &View) -> bool {
    view.version.outdated_agents().any(|id| *id == member.id)
}

fn not_leader(view: &View) -> String {
    match &view.leader {
        Some(leader) => format!("{} is not the leader: send the request to {leader}", view.observer),
        None => format!("{} is not the leader, and the cluster has no leader", view.observer),
    }
}

fn reject(caller: CallId, reason: String, state: &mut State) {
    state.emit(Output::Response(caller, Err(ChangeError::Failed(reason))));
}

fn store_request(successor: Option<&MemberId>, state: &mut State) {
    let record = StepDownRecord {
        member: state.settings.local_id.to_string(),
        at: state.time.wall.as_second(),
        successor: successor.map(ToString::to_string),
    };
    state.recorder.write([STEPPED_DOWN.put("", &record)]);
}

/// Returns the remaining cooldown of a transfer that was requested at `requested_at`. Both times are in Unix seconds.
fn remaining_cooldown(requested_at: i64, now: i64) -> Duration {
    COOLDOWN.saturating_sub(Duration::from_secs(u64::try_from(now - requested_at).unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_down_lasts_ten_minutes_despite_clock_differences() {
        let at = 1_793_491_200;
        let left = |now| remaining_cooldown(at, now).as_secs();
        assert_eq!((left(at), left(at + 60), left(at + 600), left(at + 86_400)), (600, 540, 0, 0));
        assert_eq!(left(at - 86_400), 600, "the clock of the new leader is a day behind");
    }
}
