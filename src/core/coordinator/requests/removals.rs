//! Handles requests to remove a member that is down (`force-leave`). The leader repeats the cluster command until the
//! view reflects the removal.

use std::time::Duration;

use quorate_proto::MemberId;
use quorate_proto::message::Voter;
use tracing::info;

use crate::access::Caller;
use crate::cluster::View;
use crate::cluster::member::MemberState;
use crate::cluster::tolerance::Tolerance;
use crate::coordinator::state::State;
use crate::coordinator::{CallId, ChangeError, ChangeResponse, ClusterCommand, Output};
use crate::records::DRAINED;

/// The interval at which the cluster command is repeated.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// The minimum number of times to notify the members, because datagrams can be lost.
const MIN_ROUNDS: u32 = 4;
/// After this many rounds, the response stops waiting for a replacement voter.
const REPLACEMENT_WAIT_ROUNDS: u32 = 100;
/// After this many rounds, the request fails.
const MAX_ROUNDS: u32 = 300;

#[derive(Debug)]
struct Removal {
    caller: CallId,
    member: MemberId,
    /// The member's entry in the voter set, if any.
    voter: Option<Voter>,
    rounds: u32,
    next_round: Duration,
}

/// The pending `force-leave` requests.
#[derive(Debug, Default)]
pub(crate) struct Removals(Vec<Removal>);

impl Removals {
    /// Starts removing a member, or rejects the request.
    pub(crate) fn begin(&mut self, caller: CallId, member: MemberId, requester: &Caller, state: &mut State) {
        let voter = state.view.voter_set.iter().find(|voter| voter.id == member).cloned();
        if let Err(rejection) = check_removable(&member, voter.is_some(), &state.view) {
            return state.respond_unchanged(caller, Err(rejection));
        }
        info!(%member, by = %requester, "removing a member that is down");
        self.0.push(Removal { caller, member, voter, rounds: 0, next_round: state.time.now.mono });
        self.handle_timeout(state);
    }

    /// Notifies the waiting callers that leadership was lost.
    pub(crate) fn fail_all(&mut self, state: &mut State) {
        for removal in self.0.drain(..) {
            state.emit(Output::Response(removal.caller, Err(ChangeError::LeadershipLost)));
        }
    }

    pub(crate) fn handle_timeout(&mut self, state: &mut State) {
        let now = state.time.now.mono;
        self.0.retain_mut(|removal| now < removal.next_round || !removal.advance(state));
    }

    pub(crate) fn poll_timeout(&self) -> Option<Duration> {
        self.0.iter().map(|removal| removal.next_round).min()
    }
}

impl Removal {
    /// Responds to the caller if the member was removed or the request timed out, and otherwise repeats the cluster
    /// command. Returns whether it responded.
    fn advance(&mut self, state: &mut State) -> bool {
        let view = state.view.clone();
        let member = &self.member;
        let time = state.time;
        let is_removed = self.voter.as_ref().is_none_or(|voter| !view.voter_set.contains(voter));
        let needs_replacement =
            self.rounds < REPLACEMENT_WAIT_ROUNDS && Tolerance::replacement(&view, member).is_some();
        if is_removed && self.rounds >= MIN_ROUNDS && !needs_replacement {
            state.tasks.executors().drain(member, false);
            // This write is ordered after the voter set change, so the response waits for both.
            state.recorder.write([DRAINED.delete(member.as_str())]);
            state.respond(self.caller, Ok(ChangeResponse::Done));
            return true;
        }
        if self.rounds >= MAX_ROUNDS {
            let message = format!("{member} is still a voter: it rejoined, or too few voters have all the data");
            state.respond(self.caller, Err(ChangeError::Conflict(message)));
            return true;
        }
        state.emit(Output::Cluster(ClusterCommand::ForceLeave(member.clone())));
        self.rounds += 1;
        self.next_round = time.now.mono + RETRY_INTERVAL;
        false
    }
}

/// Rejects the removal of a member that is unknown or still responding. The exception is an agent with a new data
/// directory that reuses a lost voter's ID.
fn check_removable(id: &MemberId, has_vote: bool, view: &View) -> Result<(), ChangeError> {
    let Some(member) = view.members.iter().find(|member| member.id == *id) else {
        let not_found =
            || ChangeError::Invalid(format!("member {id} not found: run `quorate members` to list the members"));
        return if has_vote || view.removed_voters.contains(id) { Ok(()) } else { Err(not_found()) };
    };
    let reason = match member.state {
        MemberState::Down | MemberState::Left => return Ok(()),
        _ if has_vote && !member.voter => return Ok(()),
        MemberState::Alive => "is alive: run `quorate leave` on its machine, or stop it first",
        MemberState::Suspect => "is suspected, but not down yet: try again in a few seconds",
    };
    Err(ChangeError::Conflict(format!("{id} {reason}")))
}
