//! Manages this agent's leadership term, from its first lease to its end, and the agent's shutdown.
//!
//! During a leadership transfer, the leader starts no new runs, waits for its local runs, and stores their results
//! before it releases leadership. A returning member with a lower ID never interrupts a run: the transfer waits until
//! none is active.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_proto::identity::AgentRole;
use quorate_proto::{Epoch, MemberId};
use tracing::{error, info, warn};

use super::ability::{EligibilityDecision, EligibilityReport};
use super::recorder::DeferredAction;
use super::runs::Runs;
use super::state::State;
use super::{
    CallId, ChangeError, ChangeResponse, ClusterCommand, Mode, Output, PendingWork, RecoverError, Request,
    SequenceError,
};
use crate::cluster::leadership::Postponement;
use crate::cluster::member::MemberState;
use crate::cluster::settings::LeadershipMode;
use crate::cluster::tolerance::Tolerance;
use crate::cluster::view::MemberView;
use crate::cluster::{Lease, Now};
use crate::definition::spec::Executors;
use crate::records::{INELIGIBLE, RESIGNATIONS, STEPPED_DOWN, SteppedDown};

/// How long a stopping agent waits for its successor to become the leader.
pub const SUCCESSOR_WAIT: Duration = Duration::from_secs(2);
/// How often a leadership transfer or shutdown polls the [`PendingWork`].
const STOP_PERIOD: Duration = Duration::from_millis(10);
/// How long a leadership transfer waits for changes and logs to be stored, which only a leader can do.
const WRITES_WAIT: Duration = Duration::from_secs(2);
/// How often a leaving agent requests its removal from the voters.
const LEAVE_PERIOD: Duration = Duration::from_millis(50);
/// The timeout for removal from the voters.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(15);
/// The removal timeout while a replacement voter is joining. The API waits for one minute.
const REPLACEMENT_TIMEOUT: Duration = Duration::from_secs(45);
/// How long a member that stepped down on request must wait to get leadership back. The cooldown does not apply if the
/// leader fails. `cli/leave.rs` and `docs/` mention this value.
const STEP_DOWN_COOLDOWN: Duration = Duration::from_mins(10);
const STOPPING_REASON: &str = "this agent is stopping";

/// Tracks whether this agent is the leader, transferring leadership, leaving the cluster or stopping.
#[derive(Debug, Default)]
pub struct LeadershipState {
    term: Option<LeaderTerm>,
    /// The epoch of a lost leadership term whose runs may not have exited yet.
    lost_epoch: Option<Epoch>,
    /// Why this agent cannot read the stored data. If set, it never becomes the leader again.
    unreadable_reason: Option<String>,
    leaving: Option<Leaving>,
    stopping: Option<Stopping>,
}

#[derive(Debug)]
struct LeaderTerm {
    epoch: Epoch,
    /// `None` if the lease is suspended or the leadership transfer is complete.
    lease: Option<Lease>,
    transfer: Option<TransferPhase>,
    /// The lower-ID member whose transfer was last postponed, and why. Logged only once.
    postponed: Option<(MemberId, Postponement)>,
    /// Whether the transfer is still postponed. The cluster requests it again once the postponement is lifted.
    is_postponed: bool,
    /// A member that stepped down on request, and when its cooldown expires.
    stepped_down: Option<(MemberId, Duration)>,
    /// The requests to step down, each with the expected successor.
    callers: Vec<(CallId, MemberId)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TransferPhase {
    /// Waiting for runs. Any that remain at this time are stopped. `None` if they were already told to stop.
    Runs(Option<Duration>),
    /// No runs remain. The agent keeps leadership until this time to finish its writes.
    Writes(Duration),
    /// The lease is released, because the successor may become the leader before the cluster reports the lease as lost
    /// (R11).
    Released,
}

/// A request to leave the cluster permanently.
#[derive(Debug)]
struct Leaving {
    caller: CallId,
    /// When this agent started waiting for its removal from the voters.
    since: Duration,
    /// When this agent observed its removal. It then waits for its replacement to become a voter.
    removed_at: Option<Duration>,
    next_request_at: Duration,
}

#[derive(Debug, Default)]
struct Stopping {
    /// After this time the agent stops without a successor.
    until: Option<Duration>,
    announced_leave: bool,
}

impl LeadershipState {
    /// Returns the epoch of the current leadership term, even while the lease is suspended.
    pub fn epoch(&self) -> Option<Epoch> {
        self.term.as_ref().map(|term| term.epoch)
    }

    /// Returns the latest lease, which may have expired.
    pub fn lease(&self) -> Option<Lease> {
        self.term.as_ref()?.lease
    }

    /// Whether this leader is transferring leadership.
    pub fn is_transferring(&self) -> bool {
        self.transfer_phase().is_some()
    }

    /// Returns why this agent permanently gave up leadership, if it cannot read the stored data.
    pub fn unreadable_reason(&self) -> Option<&str> {
        self.unreadable_reason.as_deref()
    }

    /// Whether this agent is leaving the cluster permanently.
    pub fn is_leaving(&self) -> bool {
        self.leaving.is_some()
    }

    /// Whether this agent is shutting down.
    pub fn is_stopping(&self) -> bool {
        self.stopping.is_some()
    }

    /// Whether this agent has announced its shutdown to the cluster.
    pub fn has_announced_leave(&self) -> bool {
        self.stopping.as_ref().is_some_and(|stopping| stopping.announced_leave)
    }

    fn transfer_phase(&self) -> Option<TransferPhase> {
        self.term.as_ref()?.transfer
    }

    pub(super) fn live_lease(&self, now: Now) -> Option<Lease> {
        self.lease().filter(|lease| lease.is_live(Duration::ZERO, now))
    }

    /// Whether this leader accepts changes. It still does while a leadership transfer waits for runs, which can take a
    /// minute. The next leader starts the runs that those changes trigger.
    pub(super) fn accepts_changes(&self, state: &State) -> bool {
        state.is_recovered && matches!(self.transfer_phase(), None | Some(TransferPhase::Runs(_)))
    }

    /// Whether this agent may respond as the leader (R11). A standalone agent cannot miss another leader's changes.
    pub(super) fn may_respond(&self, request: &Request, state: &State) -> bool {
        let lease = if state.settings.clustered { self.live_lease(state.time.now) } else { self.lease() };
        let is_about_a_run = matches!(
            request,
            Request::Cancel { .. }
                | Request::ShowInputs { .. }
                | Request::ShowOutputs { .. }
                | Request::ChangeHolds { .. }
                | Request::ReplaceState { .. }
        );
        lease.is_some() && (self.accepts_changes(state) || state.is_recovered && is_about_a_run)
    }

    // The lease.

    /// Starts a leadership term with its first lease.
    pub(super) fn begin(&mut self, lease: Lease, state: &mut State) {
        self.term = Some(LeaderTerm {
            epoch: lease.epoch(),
            lease: None,
            transfer: None,
            postponed: None,
            is_postponed: false,
            stepped_down: None,
            callers: Vec::new(),
        });
        state.recorder.begin(lease.epoch());
        // The cluster may still have a postponement for runs from an earlier term.
        state.emit(Output::Cluster(ClusterCommand::PostponeTransfer(None)));
        self.extend(lease, state);
    }

    /// Passes a renewed lease to the driver, unless the successor may already be the leader.
    pub(super) fn extend(&mut self, lease: Lease, state: &mut State) {
        let Some(term) = self.term.as_mut().filter(|it| it.transfer != Some(TransferPhase::Released)) else {
            return;
        };
        state.emit(Output::Lease(Some(lease)));
        if term.lease.replace(lease).is_none() {
            state.emit(Output::Publish);
        }
    }

    /// Suspends the lease without ending the leadership term.
    pub(super) fn suspend(&mut self, state: &mut State) {
        if let Some(term) = &mut self.term {
            term.lease = None;
        }
        state.emit(Output::Lease(None));
        state.emit(Output::Publish);
    }

    /// Ends the leadership term: stops its runs and responds to pending step-down requests.
    pub(super) fn end(&mut self, why: &str, state: &mut State) {
        self.suspend(state);
        let epoch = self.epoch();
        state.emit(Output::StopRuns { epoch: epoch.unwrap_or_default(), why: why.to_owned() });
        self.lost_epoch = epoch.or(self.lost_epoch);
        for (caller, successor) in self.term.take().map(|term| term.callers).unwrap_or_default() {
            state.emit(Output::Answer(caller, Ok(ChangeResponse::SteppedDown(successor))));
        }
    }

    /// Gives up leadership permanently, because this agent has no key for the stored data. It remains a voter, because
    /// replicating encrypted data requires no key.
    pub(super) fn give_up(&mut self, error: RecoverError, state: &mut State) {
        if state.settings.mode != Mode::Daemon {
            return state.emit(Output::Finished(Err(SequenceError::Recover(error))));
        }
        let why = error.to_string();
        error!("{why}");
        state.emit(Output::Cluster(ClusterCommand::EndLease(why.clone())));
        state.emit(Output::Publish);
        self.unreadable_reason = Some(why);
    }

    // Leadership transfer.

    /// Starts or postpones the leadership transfer that the cluster requested. `wait_for_runs` means that the transfer
    /// is to a lower ID and must not interrupt any run.
    pub(super) fn transfer_leadership(
        &mut self,
        successor: Option<&MemberId>,
        after_runs: bool,
        runs: &Runs,
        state: &mut State,
    ) {
        let Some(term) = &mut self.term else { return };
        let now = state.time.now.mono;
        if let Some(why) = term.postponement_reason(successor, runs, state)
            && after_runs
        {
            let postponed = successor.map(|member| (member.clone(), why));
            if term.postponed != postponed
                && let Some(member) = successor
            {
                let until = match why {
                    Postponement::SteppedDown => "its step-down cooldown expires",
                    Postponement::Ineligible => "it is eligible",
                    Postponement::ActiveRuns => "no local run is active",
                };
                info!(%member, "postponing leadership transfer to the member with the lower ID until {until}");
            }
            term.postponed = postponed;
            term.is_postponed = true;
            return state.emit(Output::Cluster(ClusterCommand::PostponeTransfer(Some(why))));
        }
        state.tasks.obstacles().begin_transfer();
        term.transfer.get_or_insert(TransferPhase::Runs(Some(now + runs.longest_local_grace())));
        if self.stopping.is_some() {
            term.stop_runs(STOPPING_REASON, state);
        }
        state.emit(Output::Publish);
    }

    /// Flags the ineligible voters. If this leader is one of them, it transfers leadership once the flags are stored.
    pub(super) fn handle_eligibility_reports(
        &mut self,
        reports: &BTreeMap<MemberId, EligibilityReport>,
        state: &mut State,
    ) {
        let Some(term) = self.term.as_mut().filter(|term| term.transfer.is_none()) else { return };
        let view = state.view.clone();
        let time = state.time;
        let executors = if state.tasks.view().delegates() { Executors::Members } else { Executors::Leader };
        state.eligibility.record_reports(reports, executors, |task| state.registry.has(task), &view, time.now.mono);
        if !state.is_recovered {
            return;
        }
        let leaves_runs = executors == Executors::Leader && state.eligibility.expects_transfer(&view);
        state.tasks.obstacles().defer_to_next_leader(match reports.get(&view.observer) {
            Some(own) if leaves_runs => own.tasks_to_avoid(),
            _ => BTreeSet::new(),
        });
        for decision in state.eligibility.decide(&view, time.now.mono) {
            match decision {
                EligibilityDecision::MarkIneligible(member) => {
                    warn!(%member, "member marked ineligible; other voters take precedence for leadership");
                    state.recorder.write([INELIGIBLE.put(member.as_str(), &time.wall.timestamp())]);
                }
                EligibilityDecision::MarkEligible(member) => {
                    info!(%member, "member is eligible for leadership again");
                    state.recorder.write([INELIGIBLE.delete(member.as_str())]);
                }
                EligibilityDecision::StoreResignations(record) => {
                    state.recorder.write([RESIGNATIONS.put(view.observer.as_str(), &record)]);
                }
                EligibilityDecision::ForgetResignations(member) => {
                    state.recorder.write([RESIGNATIONS.delete(member.as_str())]);
                }
                EligibilityDecision::TransferLeadership(successor) => {
                    let why = format!("this agent cannot run the tasks, and {successor} can");
                    state.recorder.defer(DeferredAction::Output(Output::Cluster(ClusterCommand::StepDown {
                        why,
                        leaving: false,
                    })));
                }
            }
        }
        // The waiting lower-ID member may no longer be the first candidate.
        let waiting = if term.is_postponed { term.postponed.as_ref() } else { None };
        let is_silent = |member| state.eligibility.requires_reports(&view) && !reports.contains_key(member);
        if waiting.is_some_and(|(member, _)| state.eligibility.is_flagged_ineligible(member) || is_silent(member)) {
            term.is_postponed = false;
            state.emit(Output::Cluster(ClusterCommand::PostponeTransfer(None)));
        }
    }

    /// Transfers leadership at an operator's request, or responds with the reason why no other voter can take over.
    pub(super) fn step_down(&mut self, caller: CallId, state: &mut State) {
        let me = &state.settings.me;
        let view = &state.view;
        let others = || view.members.iter().filter(|it| it.id != *me && it.voter && it.state == MemberState::Alive);
        let next = others()
            .filter(|it| it.role == AgentRole::Agent)
            .min_by_key(|it| (!view.can_replicate(&it.id), state.eligibility.is_flagged_ineligible(&it.id)));
        let rejection = match (&mut self.term, next) {
            (None, _) => match &view.leader {
                Some(leader) => format!("{me} is not the leader: send the request to {leader}"),
                None => format!("{me} is not the leader, and the cluster has no leader"),
            },
            _ if view.mode == LeadershipMode::Alive => {
                "with leadership = \"alive\", the live agent with the lowest ID is the leader, so this agent \
                 would become the leader again; stop it instead"
                    .to_owned()
            }
            (Some(_), None) => {
                let which = if others().next().is_some() { "that can become the leader " } else { "" };
                format!("cannot transfer leadership: no other voter {which}is alive")
            }
            (Some(_), Some(_)) if state.eligibility.is_last_eligible(me) => {
                format!(
                    "no other voter is eligible (see `quorate status`): repair one, or stop {me} to transfer \
                     leadership anyway"
                )
            }
            (Some(term), Some(successor)) => {
                term.callers.push((caller, successor.id.clone()));
                let record = SteppedDown { member: me.to_string(), at: state.time.wall.timestamp() };
                state.recorder.write([STEPPED_DOWN.put("", &record)]);
                let why = "an operator requested it".to_owned();
                return state.emit(Output::Cluster(ClusterCommand::StepDown { why, leaving: false }));
            }
        };
        state.emit(Output::Answer(caller, Err(ChangeError::Failed(rejection))));
    }

    /// Withholds leadership from the member that last stepped down, for the rest of its cooldown.
    pub(super) fn record_stepped_down(&mut self, record: Option<SteppedDown>, state: &mut State) {
        let Some(term) = &mut self.term else { return };
        let Some(SteppedDown { member, at }) = record else { return };
        match MemberId::new(member) {
            Ok(member) if member != state.settings.me => {
                let left = cooldown_left(at, state.time.wall.timestamp());
                term.stepped_down = Some((member, state.time.now.mono + left));
            }
            // That member is the leader again, so delete the record unless there is a new step-down request.
            _ if term.callers.is_empty() => state.recorder.write([STEPPED_DOWN.delete("")]),
            _ => {}
        }
    }

    // Shutdown.

    /// Starts shutting down this agent. A leader transfers leadership first.
    pub(super) fn stop(&mut self, state: &mut State) {
        if self.stopping.is_some() {
            return;
        }
        info!("stopping: transferring leadership first");
        self.stopping = Some(Stopping::default());
        state.emit(Output::Publish);
        state.emit(Output::StopExecuting(STOPPING_REASON.to_owned()));
        if let Some(term) = &mut self.term {
            term.stop_runs(STOPPING_REASON, state);
        }
        state.emit(Output::Cluster(ClusterCommand::StepDown { why: STOPPING_REASON.to_owned(), leaving: true }));
    }

    /// Starts leaving the cluster permanently, unless the other voters cannot continue without this agent.
    pub(super) fn leave(&mut self, caller: CallId, state: &mut State) {
        let me = &state.settings.me;
        let voters = || state.view.members.iter().filter(|member| member.voter);
        let votes = voters().any(|member| member.id == *me);
        let others_lead = state.settings.is_witness || voters().any(|it| it.id != *me && it.role == AgentRole::Agent);
        let has_majority = |voters: Option<Tolerance>| voters.is_none_or(Tolerance::has_majority);
        let is_needed =
            has_majority(Tolerance::from_view(&state.view)) && !has_majority(Tolerance::without(&state.view, me));
        let rejection = if votes && voters().count() == 1 {
            "the last voter cannot leave: stop it instead"
        } else if votes && !others_lead {
            "the last voter that can lead cannot leave, because the others are witnesses: stop it instead"
        } else if is_needed {
            "without this agent, too few voters are alive and can replicate: first start or repair the \
             others, or remove those that are down with `quorate force-leave ID`"
        } else if self.leaving.is_some() {
            "this agent is already leaving"
        } else {
            info!("leaving the cluster: transferring leadership, then removing this agent from the voters");
            let now = state.time.now.mono;
            self.leaving = Some(Leaving { caller, since: now, removed_at: None, next_request_at: now + LEAVE_PERIOD });
            state.emit(Output::Publish);
            let why = "this agent is leaving".to_owned();
            return state.emit(Output::Cluster(ClusterCommand::StepDown { why, leaving: true }));
        };
        state.emit(Output::Answer(caller, Err(ChangeError::Failed(rejection.to_owned()))));
    }

    // Progress.

    /// Performs any steps that are no longer blocked.
    pub(super) fn advance(&mut self, load: impl FnOnce() -> PendingWork, runs: &Runs, state: &mut State) {
        let load = if self.is_transferring() || self.is_stopping() || self.lost_epoch.is_some() {
            load()
        } else {
            PendingWork::default()
        };
        if let Some(term) = &mut self.term {
            term.advance(load, runs, state);
        }
        let has_leader = state.view.leader.as_ref().is_some_and(|it| *it != state.settings.me) || self.term.is_some();
        for success in state.successes.take_due(has_leader, state.time.now.mono) {
            state.emit(Output::Cluster(ClusterCommand::RunSucceeded(success)));
        }
        // Let the next leader stop waiting for the lost epoch's runs. It then repeats those with no reported success.
        if let Some(epoch) = self.lost_epoch
            && runs.is_locally_idle()
            && !load.delivers_states
            && state.successes.own_broadcasts_done()
        {
            self.lost_epoch = None;
            state.emit(Output::Cluster(ClusterCommand::RunsEnded(epoch)));
        }
        self.advance_leaving(state);
        if self.term.is_none() && runs.is_empty() && !load.executes_for_others {
            self.announce_leave(state);
        }
    }

    /// Repeatedly requests this agent's removal from the voters, and stops the agent once it is removed.
    fn advance_leaving(&mut self, state: &mut State) {
        let now = state.time.now.mono;
        let view = state.view.clone();
        let Some(leaving) = self.leaving.as_mut().filter(|leaving| now >= leaving.next_request_at) else { return };
        leaving.next_request_at = now + LEAVE_PERIOD;
        if self.term.is_some() {
            // The transfer is waiting for runs, and until it completes there is no other leader to send the request to.
            leaving.since = now;
            return;
        }
        let me = &state.settings.me;
        // In mode `alive` there is no list of voters to be removed from.
        let votes = view.mode == LeadershipMode::Quorum && view.members.iter().any(|it| it.id == *me && it.voter);
        let replacement = Tolerance::replacement(&view, me).map(|member| &member.id);
        let timeout = if replacement.is_some() { REPLACEMENT_TIMEOUT } else { LEAVE_TIMEOUT };
        let response = if view.formed && !votes {
            if replacement.is_some() && now < *leaving.removed_at.get_or_insert(now) + SUCCESSOR_WAIT {
                return;
            }
            self.stopping.get_or_insert_default();
            Ok(ChangeResponse::Done)
        } else if now >= leaving.since + timeout {
            let when = match replacement {
                Some(id) if view.leader.is_some() => format!("its replacement {id} is `ready`"),
                _ => "there is a leader".to_owned(),
            };
            let text = format!(
                "timed out waiting for the leader to remove this agent from the voters: it has not left, and \
                 cannot become the leader until it is restarted; retry when {when}"
            );
            warn!("{text}");
            Err(ChangeError::Failed(text))
        } else {
            if let Some(leader) = view.members.iter().find(|it| it.leader && it.id != *me) {
                state.emit(Output::RequestRemoval(leader.gossip_addr));
            }
            return;
        };
        state.emit(Output::Answer(leaving.caller, response));
        state.emit(Output::Publish);
        self.leaving = None;
    }

    /// Leaves the gossip pool once another agent is the leader, or if none can be.
    fn announce_leave(&mut self, state: &mut State) {
        let Some(stopping) = self.stopping.as_mut().filter(|stopping| !stopping.announced_leave) else { return };
        let me = &state.settings.me;
        let view = &state.view;
        let now = state.time.now.mono;
        let can_lead = |it: &MemberView| it.voter && it.role == AgentRole::Agent && it.state == MemberState::Alive;
        let others = view.members.iter().any(|it| it.id != *me && can_lead(it));
        let needs_me = view.tiebreaker.as_ref().is_some_and(|witness| witness.leader_needs_me);
        let is_succeeded = view.leader.as_ref().is_some_and(|leader| leader != me) && !needs_me;
        if is_succeeded || !others || now >= *stopping.until.get_or_insert(now + SUCCESSOR_WAIT) {
            stopping.announced_leave = true;
            state.emit(Output::Cluster(ClusterCommand::Leave));
        }
    }

    pub(super) fn poll_timeout(&self, now: Now) -> Option<Duration> {
        let transfer_deadline = match self.transfer_phase() {
            Some(TransferPhase::Runs(stop_at)) => stop_at,
            Some(TransferPhase::Writes(_)) => Some(now.mono + STOP_PERIOD),
            Some(TransferPhase::Released) | None => None,
        };
        let postponed = self.term.as_ref().filter(|term| term.is_postponed);
        let cooldown = postponed.and_then(|it| it.stepped_down.as_ref()).map(|(_, until)| *until);
        let stopping = self.stopping.as_ref().map(|_| now.mono + STOP_PERIOD);
        let leaving = self.leaving.as_ref().map(|leaving| leaving.next_request_at);
        [transfer_deadline, cooldown.filter(|until| *until > now.mono), stopping, leaving].into_iter().flatten().min()
    }
}

impl LeaderTerm {
    /// Returns why a leadership transfer to a lower ID must wait.
    fn postponement_reason(&self, successor: Option<&MemberId>, runs: &Runs, state: &State) -> Option<Postponement> {
        let now = state.time.now.mono;
        if self.stepped_down.as_ref().is_some_and(|(member, until)| Some(member) == successor && now < *until) {
            return Some(Postponement::SteppedDown);
        }
        if successor.is_some_and(|member| state.eligibility.may_be_ineligible(member, &state.view)) {
            return Some(Postponement::Ineligible);
        }
        (!runs.is_locally_idle()).then_some(Postponement::ActiveRuns)
    }

    /// Stops the runs that a leadership transfer is waiting for.
    fn stop_runs(&mut self, why: &str, state: &mut State) {
        if let Some(TransferPhase::Runs(stop_at)) = &mut self.transfer {
            *stop_at = None;
            state.emit(Output::StopRuns { epoch: self.epoch, why: why.to_owned() });
        }
    }

    fn advance(&mut self, load: PendingWork, runs: &Runs, state: &mut State) {
        let now = state.time.now.mono;
        let (waiting, why) = self.postponed.as_ref().map(|(member, why)| (member, *why)).unzip();
        // If only the reason changed, the cluster requests the transfer again and gets the new reason.
        if self.is_postponed && self.postponement_reason(waiting, runs, state) != why {
            self.is_postponed = false;
            state.emit(Output::Cluster(ClusterCommand::PostponeTransfer(None)));
        }
        match self.transfer {
            Some(TransferPhase::Runs(_)) if runs.is_locally_idle() => {
                self.transfer = Some(TransferPhase::Writes(now + WRITES_WAIT));
            }
            // No apply starts during a transfer, so waiting for a speculative plan would block production.
            Some(TransferPhase::Runs(Some(stop_at))) if now >= stop_at || runs.only_speculative_locally() => {
                self.stop_runs("leadership is being transferred", state);
            }
            _ => {}
        }
        let is_stored = self.lease.is_some() && state.recorder.is_idle() && !load.writes_logs;
        if matches!(self.transfer, Some(TransferPhase::Writes(until)) if is_stored || now >= until) {
            self.transfer = Some(TransferPhase::Released);
            self.lease = None;
            state.emit(Output::Lease(None));
            state.emit(Output::Publish);
            state.emit(Output::Cluster(ClusterCommand::RunsStopped));
        }
    }
}

/// Returns the remaining cooldown of a member that stepped down at `stepped_down_at`. Both times are in Unix seconds.
fn cooldown_left(at: i64, now: i64) -> Duration {
    STEP_DOWN_COOLDOWN.saturating_sub(Duration::from_secs(u64::try_from(now - at).unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_down_lasts_ten_minutes_despite_clock_differences() {
        let at = 1_793_491_200;
        let left = |now| cooldown_left(at, now).as_secs();
        assert_eq!((left(at), left(at + 60), left(at + 600), left(at + 86_400)), (600, 540, 0, 0));
        assert_eq!(left(at - 86_400), 600, "the clock of the new leader is a day behind");
    }
}
