//! Manages this agent's leadership term, from its first lease to its end, and the agent's shutdown.
//!
//! During a leadership transfer, the leader starts no new runs, waits for its local runs, and stores their results
//! before it releases leadership. A returning member with a lower ID never interrupts a run: the transfer waits until
//! none is active. [`recovery`] decides what a new leader loads, and how long it waits for previous leaders' runs.
//! [`step_down`] handles an operator's request for a transfer.

mod after_restore;
pub(super) mod recovery;
pub(super) mod snapshot;
mod step_down;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_proto::identity::AgentRole;
use quorate_proto::{Epoch, MemberId};
use tracing::{error, info, warn};

use self::step_down::Cooldown;
use super::eligibility::EligibilityDecision;
use super::runs::Runs;
use super::state::State;
use super::state::recorder::DeferredAction;
use super::{
    CallId, ChangeError, ChangeResponse, ClusterCommand, Mode, Output, PendingWork, RecoverError, Request,
    SequenceError,
};
use crate::cluster::leadership::{DISK_TIMEOUT, Postponement};
use crate::cluster::member::MemberState;
use crate::cluster::settings::LeadershipMode;
use crate::cluster::tolerance::Tolerance;
use crate::cluster::view::MemberView;
use crate::cluster::{Lease, Now, View};
use crate::definition::spec::Executors;
use crate::health::EligibilityReport;
use crate::records::{INELIGIBLE, RESIGNATIONS};

/// How long a stopping agent waits for its successor to become the leader.
pub const SUCCESSOR_WAIT: Duration = Duration::from_secs(2);
/// How often a leadership transfer or shutdown polls the [`PendingWork`].
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How long a leadership transfer waits for changes and logs to be stored, which only a leader can do.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);
/// How often a leaving agent requests its removal from the voters.
const LEAVE_RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// The timeout for removal from the voters.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(15);
/// The removal timeout while a replacement voter is joining. The API waits for one minute.
const REPLACEMENT_TIMEOUT: Duration = Duration::from_secs(45);
const STOPPING_REASON: &str = "this agent is stopping";

/// Tracks whether this agent is the leader, transferring leadership, leaving the cluster or stopping.
#[derive(Debug, Default)]
pub struct LeadershipState {
    term: Option<LeaderTerm>,
    /// The epoch of a lost leadership term whose runs may not have exited yet.
    lost_epoch: Option<Epoch>,
    /// Why this agent cannot read the stored data. If set, it never becomes the leader again.
    unreadable_reason: Option<String>,
    leaving: Option<LeaveRequest>,
    stopping: Option<ShutdownState>,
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
    cooldown: Option<Cooldown>,
    /// The voter to which an operator asked this leader to transfer leadership.
    chosen_successor: Option<MemberId>,
    /// The requests to step down, each with the expected successor.
    step_down_callers: Vec<(CallId, MemberId)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TransferPhase {
    /// Waiting for runs. Any that remain at this time are stopped. `None` if they were already told to stop.
    WaitingForRuns(Option<Duration>),
    /// No runs remain. The agent keeps leadership until this time to finish its writes.
    FlushingWrites(Duration),
    /// The lease is released, because the successor may become the leader before the cluster reports the lease as lost
    /// (R11).
    Released,
}

/// A request to leave the cluster permanently.
#[derive(Debug)]
struct LeaveRequest {
    caller: CallId,
    /// When this agent started waiting for its removal from the voters.
    waiting_since: Duration,
    /// When this agent observed its removal. It then waits briefly until it is retired and its replacement is a voter.
    removed_at: Option<Duration>,
    next_request_at: Duration,
}

#[derive(Debug, Default)]
struct ShutdownState {
    /// After this time the agent stops without a successor.
    deadline: Option<Duration>,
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

    fn transfer_phase(&self) -> Option<TransferPhase> {
        self.term.as_ref()?.transfer
    }

    pub(super) fn live_lease(&self, now: Now) -> Option<Lease> {
        self.lease().filter(|lease| lease.is_live(Duration::ZERO, now))
    }

    /// Whether this leader accepts changes. It still does while a leadership transfer waits for runs, which can take a
    /// minute. The next leader starts the runs that those changes trigger.
    pub(super) fn accepts_changes(&self, state: &State) -> bool {
        state.is_recovered && matches!(self.transfer_phase(), None | Some(TransferPhase::WaitingForRuns(_)))
    }

    /// Whether this agent may respond as the leader (R11). A standalone agent cannot miss another leader's changes.
    pub(super) fn may_respond(&self, request: &Request, state: &State) -> bool {
        let lease = if state.settings.clustered { self.live_lease(state.time.now) } else { self.lease() };
        let is_run_related = matches!(
            request,
            Request::Cancel { .. }
                | Request::ShowInputs { .. }
                | Request::ShowOutputs { .. }
                | Request::ShowHold { .. }
                | Request::ChangeHolds { .. }
                | Request::ReplaceState { .. }
        );
        lease.is_some() && (self.accepts_changes(state) || state.is_recovered && is_run_related)
    }

    // The lease.

    /// Starts a leadership term with its first lease.
    pub(super) fn begin_term(&mut self, lease: Lease, state: &mut State) {
        self.term = Some(LeaderTerm {
            epoch: lease.epoch(),
            lease: None,
            transfer: None,
            postponed: None,
            is_postponed: false,
            cooldown: None,
            chosen_successor: None,
            step_down_callers: Vec::new(),
        });
        state.recorder.begin_term(lease.epoch());
        // The cluster may still have a postponement for runs from an earlier term.
        state.emit(Output::Cluster(ClusterCommand::PostponeTransfer(None)));
        self.renew_lease(lease, state);
    }

    /// Passes a renewed lease to the driver, unless the successor may already be the leader.
    pub(super) fn renew_lease(&mut self, lease: Lease, state: &mut State) {
        let Some(term) = self.term.as_mut().filter(|it| it.transfer != Some(TransferPhase::Released)) else {
            return;
        };
        state.emit(Output::Lease(Some(lease)));
        if term.lease.replace(lease).is_none() {
            state.emit(Output::Publish);
        }
    }

    /// Suspends the lease without ending the leadership term.
    pub(super) fn suspend_lease(&mut self, state: &mut State) {
        if let Some(term) = &mut self.term {
            term.lease = None;
        }
        state.emit(Output::Lease(None));
        state.emit(Output::Publish);
    }

    /// Ends the leadership term: stops its runs and responds to pending step-down requests.
    pub(super) fn end_term(&mut self, reason: &str, state: &mut State) {
        self.suspend_lease(state);
        let epoch = self.epoch();
        state.emit(Output::StopRuns { epoch: epoch.unwrap_or_default(), reason: reason.to_owned() });
        self.lost_epoch = epoch.or(self.lost_epoch);
        for (caller, successor) in self.term.take().map_or_default(|term| term.step_down_callers) {
            state.emit(Output::Response(caller, Ok(ChangeResponse::SteppedDown(successor))));
        }
    }

    /// Gives up leadership permanently, because this agent has no key for the stored data. It remains a voter, because
    /// replicating encrypted data requires no key.
    pub(super) fn resign_permanently(&mut self, error: RecoverError, state: &mut State) {
        if state.settings.mode != Mode::Daemon {
            return state.emit(Output::Finished(Err(SequenceError::Recover(error))));
        }
        let reason = error.to_string();
        error!("{reason}");
        state.emit(Output::Cluster(ClusterCommand::EndLease(reason.clone())));
        state.emit(Output::Publish);
        self.unreadable_reason = Some(reason);
    }

    // Leadership transfer.

    /// Starts or postpones the leadership transfer that the cluster requested. `wait_for_runs` means that the transfer
    /// is to a lower ID and must not interrupt any run.
    pub(super) fn transfer_leadership(
        &mut self,
        successor: Option<&MemberId>,
        wait_for_runs: bool,
        runs: &Runs,
        state: &mut State,
    ) {
        let Some(term) = &mut self.term else { return };
        let now = state.time.now.mono;
        if let Some(reason) = term.postponement_reason(successor, runs, state)
            && wait_for_runs
        {
            let postponed = successor.map(|member| (member.clone(), reason));
            if term.postponed != postponed
                && let Some(member) = successor
            {
                let condition = match reason {
                    Postponement::SteppedDown | Postponement::ChosenLeader => "its step-down cooldown expires",
                    Postponement::Ineligible => "it is eligible",
                    Postponement::ActiveRuns => "no local run is active",
                };
                info!(%member, "postponing leadership transfer to the member with the lower ID until {condition}");
            }
            term.postponed = postponed;
            term.is_postponed = true;
            return state.emit(Output::Cluster(ClusterCommand::PostponeTransfer(Some(reason))));
        }
        state.tasks.obstacles().begin_transfer();
        term.transfer.get_or_insert(TransferPhase::WaitingForRuns(Some(now + runs.longest_local_grace())));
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
        if matches!(self.transfer_phase(), Some(TransferPhase::WaitingForRuns(_)))
            && reports.get(&state.settings.local_id).is_some_and(EligibilityReport::runs_hang)
        {
            let reason = "its `working_dir` hangs, so the leadership transfer cannot wait for its runs".to_owned();
            state.emit(Output::Cluster(ClusterCommand::Resign(reason)));
        }
        let Some(term) = self.term.as_mut().filter(|term| term.transfer.is_none()) else { return };
        let view = state.view.clone();
        let time = state.time;
        let executors = if state.tasks.view().is_delegation_enabled() { Executors::Members } else { Executors::Leader };
        state.eligibility.record_reports(reports, executors, |task| state.registry.has(task), &view, time.now.mono);
        if !state.is_recovered {
            return;
        }
        let defers_runs = executors == Executors::Leader && state.eligibility.expects_transfer(&view);
        state.tasks.obstacles().defer_to_next_leader(match reports.get(&view.observer) {
            Some(own_report) if defers_runs => own_report.tasks_to_avoid(),
            _ => BTreeSet::new(),
        });
        let decisions = state.eligibility.decide(&view, time.now.mono);
        carry_out(decisions, state);
        let successors = (executors == Executors::Leader).then(|| step_down::successors(term.epoch, reports, state));
        state.tasks.obstacles().set_successors(successors);
        // The waiting lower-ID member may no longer be the first candidate.
        let postponed_transfer = if term.is_postponed { term.postponed.as_ref() } else { None };
        let is_unreported = |member| state.eligibility.requires_reports(&view) && !reports.contains_key(member);
        if postponed_transfer
            .is_some_and(|(member, _)| state.eligibility.is_flagged_ineligible(member) || is_unreported(member))
        {
            term.is_postponed = false;
            state.emit(Output::Cluster(ClusterCommand::PostponeTransfer(None)));
        }
    }

    /// Transfers leadership to a voter that wins a tie with this leader, if no local run is active. Call it before runs
    /// are started, so that a busy task does not prevent the transfer.
    pub(super) fn break_tie(&self, runs: &Runs, state: &mut State) {
        let Some(term) = self.term.as_ref().filter(|term| term.transfer.is_none() && state.is_recovered) else {
            return;
        };
        if state.eligibility.drawback(&state.settings.local_id).is_none() || runs.has_local_attempts() {
            return;
        }
        let now = state.time.now.mono;
        let stepped_down = term
            .cooldown
            .as_ref()
            .filter(|cooldown| now < cooldown.until)
            .and_then(|cooldown| cooldown.member.as_ref());
        let decisions = state.eligibility.break_tie(stepped_down, &state.view, now);
        if !decisions.is_empty() {
            // A run that started while the flags are stored would be interrupted.
            state.tasks.obstacles().begin_transfer();
            carry_out(decisions, state);
        }
    }

    // Shutdown.

    /// Starts shutting down this agent. A leader transfers leadership first.
    pub(super) fn stop(&mut self, state: &mut State) {
        if self.stopping.is_some() {
            return;
        }
        info!("stopping");
        self.stopping = Some(ShutdownState::default());
        state.emit(Output::Publish);
        state.emit(Output::StopExecuting(STOPPING_REASON.to_owned()));
        if let Some(term) = &mut self.term {
            term.stop_runs(STOPPING_REASON, state);
        }
        state.emit(Output::Cluster(ClusterCommand::StepDown { reason: STOPPING_REASON.to_owned(), leaving: true }));
    }

    /// Starts leaving the cluster permanently, unless the other voters cannot continue without this agent.
    pub(super) fn leave(&mut self, caller: CallId, state: &mut State) {
        let local_id = &state.settings.local_id;
        let voters = || state.view.members.iter().filter(|member| member.voter);
        let is_voter = voters().any(|member| member.id == *local_id);
        let has_other_candidate =
            state.settings.is_witness || voters().any(|it| it.id != *local_id && it.role == AgentRole::Agent);
        let has_majority = |tolerance: Option<Tolerance>| tolerance.is_none_or(Tolerance::has_majority);
        let is_needed_for_quorum =
            has_majority(Tolerance::from_view(&state.view)) && !has_majority(Tolerance::without(&state.view, local_id));
        let rejection = if is_voter && voters().count() == 1 {
            "the last voter cannot leave: stop it instead"
        } else if is_voter && !has_other_candidate {
            "the last voter that can lead cannot leave, because the others are witnesses: stop it instead"
        } else if is_needed_for_quorum {
            "without this agent, too few voters are alive and can replicate: first start or repair the \
             others, or remove those that are down with `quorate force-leave ID`"
        } else if self.leaving.is_some() {
            "this agent is already leaving"
        } else {
            info!("leaving the cluster");
            let now = state.time.now.mono;
            self.leaving = Some(LeaveRequest {
                caller,
                waiting_since: now,
                removed_at: None,
                next_request_at: now + LEAVE_RETRY_INTERVAL,
            });
            state.emit(Output::Publish);
            let reason = "this agent is leaving".to_owned();
            return state.emit(Output::Cluster(ClusterCommand::StepDown { reason, leaving: true }));
        };
        state.emit(Output::Response(caller, Err(ChangeError::Failed(rejection.to_owned()))));
    }

    // Progress.

    /// Performs any steps that are no longer blocked.
    pub(super) fn advance(&mut self, pending_work: impl FnOnce() -> PendingWork, runs: &Runs, state: &mut State) {
        let pending_work = if self.is_transferring() || self.is_stopping() || self.lost_epoch.is_some() {
            pending_work()
        } else {
            PendingWork::default()
        };
        if let Some(term) = &mut self.term {
            term.advance(pending_work, runs, state);
        }
        let has_leader =
            state.view.leader.as_ref().is_some_and(|it| *it != state.settings.local_id) || self.term.is_some();
        for success in state.successes.take_due(has_leader, state.time.now.mono) {
            state.emit(Output::Cluster(ClusterCommand::RunSucceeded(success)));
        }
        // Let the next leader stop waiting for the lost epoch's runs. It then repeats those with no reported success.
        if let Some(epoch) = self.lost_epoch
            && runs.is_locally_idle()
            && !pending_work.has_undelivered_states
            && state.successes.local_broadcasts_done()
        {
            self.lost_epoch = None;
            state.emit(Output::Cluster(ClusterCommand::RunsEnded(epoch)));
        }
        self.advance_leaving(state);
        if self.term.is_none() && runs.is_empty() && !pending_work.has_delegated_runs {
            self.announce_leave(state);
        }
    }

    /// Repeatedly requests this agent's removal from the voters, and stops the agent once it is removed.
    fn advance_leaving(&mut self, state: &mut State) {
        let now = state.time.now.mono;
        let view = state.view.clone();
        let Some(leaving) = self.leaving.as_mut().filter(|leaving| now >= leaving.next_request_at) else { return };
        leaving.next_request_at = now + LEAVE_RETRY_INTERVAL;
        if self.term.is_some() {
            // The transfer is waiting for runs, and until it completes there is no other leader to send the request to.
            leaving.waiting_since = now;
            return;
        }
        let local_id = &state.settings.local_id;
        // In mode `alive` there is no list of voters to be removed from.
        let is_voter =
            view.mode == LeadershipMode::Quorum && view.members.iter().any(|it| it.id == *local_id && it.voter);
        let replacement = Tolerance::replacement(&view, local_id).map(|member| &member.id);
        let timeout = if replacement.is_some() { REPLACEMENT_TIMEOUT } else { LEAVE_TIMEOUT };
        let leader = view.members.iter().find(|it| it.leader && it.id != *local_id);
        let response = if view.formed && !is_voter {
            // The leader also records that a learner leaves, so that its absence is no problem. The request contains
            // only the ID, so an agent that may share its ID with a voter must not send it.
            let is_unrecorded = view.no_data_advice.is_none()
                && view.voter_set.iter().all(|voter| voter.id != *local_id)
                && view.member(local_id).is_some_and(|me| view.retired.iter().all(|it| it.instance != me.instance));
            if (replacement.is_some() || is_unrecorded) && now < *leaving.removed_at.get_or_insert(now) + SUCCESSOR_WAIT
            {
                if let Some(leader) = leader.filter(|_| is_unrecorded) {
                    state.emit(Output::RequestRemoval(leader.gossip_addr));
                }
                return;
            }
            self.stopping.get_or_insert_default();
            Ok(ChangeResponse::Done)
        } else if now >= leaving.waiting_since + timeout {
            let retry_condition = match replacement {
                Some(id) if view.leader.is_some() => format!("its replacement {id} is `ready`"),
                _ => "there is a leader".to_owned(),
            };
            let message = format!(
                "timed out waiting for the leader to remove this agent from the voters: it has not left, and \
                 cannot become the leader until it is restarted; retry when {retry_condition}"
            );
            warn!("{message}");
            Err(ChangeError::Failed(message))
        } else {
            if let Some(leader) = leader {
                state.emit(Output::RequestRemoval(leader.gossip_addr));
            }
            return;
        };
        state.emit(Output::Response(leaving.caller, response));
        state.emit(Output::Publish);
        self.leaving = None;
    }

    /// Leaves the gossip pool once another agent is the leader, or if none can be.
    fn announce_leave(&mut self, state: &mut State) {
        let Some(stopping) = self.stopping.as_mut().filter(|stopping| !stopping.announced_leave) else { return };
        let local_id = &state.settings.local_id;
        let view = &state.view;
        let now = state.time.now.mono;
        let can_lead = |it: &MemberView| it.voter && it.role == AgentRole::Agent && it.state == MemberState::Alive;
        let has_candidate = view.members.iter().any(|it| it.id != *local_id && can_lead(it));
        let is_needed_by_leader = view.consul_witness.as_ref().is_some_and(|witness| witness.leader_needs_me);
        let has_successor = view.leader.as_ref().is_some_and(|leader| leader != local_id) && !is_needed_by_leader;
        if has_successor
            || !has_candidate
            || now >= *stopping.deadline.get_or_insert(now + disk_wait(SUCCESSOR_WAIT, view))
        {
            stopping.announced_leave = true;
            state.emit(Output::Cluster(ClusterCommand::Leave));
        }
    }

    pub(super) fn poll_timeout(&self, now: Now) -> Option<Duration> {
        let transfer_deadline = match self.transfer_phase() {
            Some(TransferPhase::WaitingForRuns(stop_at)) => stop_at,
            Some(TransferPhase::FlushingWrites(_)) => Some(now.mono + STOP_POLL_INTERVAL),
            Some(TransferPhase::Released) | None => None,
        };
        let postponed_term = self.term.as_ref().filter(|term| term.is_postponed);
        let cooldown_end = postponed_term.and_then(|term| Some(term.cooldown.as_ref()?.until));
        let next_stop_poll = self.stopping.as_ref().map(|_| now.mono + STOP_POLL_INTERVAL);
        let leaving = self.leaving.as_ref().map(|leaving| leaving.next_request_at);
        [transfer_deadline, cooldown_end.filter(|until| *until > now.mono), next_stop_poll, leaving]
            .into_iter()
            .flatten()
            .min()
    }
}

impl LeaderTerm {
    /// Returns why a leadership transfer to a lower ID must wait.
    fn postponement_reason(&self, successor: Option<&MemberId>, runs: &Runs, state: &State) -> Option<Postponement> {
        let now = state.time.now.mono;
        if let Some(reason) = self.cooldown.as_ref().and_then(|cooldown| cooldown.postponement(successor, now)) {
            return Some(reason);
        }
        if successor.is_some_and(|member| state.eligibility.may_be_ineligible(member, &state.view)) {
            return Some(Postponement::Ineligible);
        }
        (!runs.is_locally_idle()).then_some(Postponement::ActiveRuns)
    }

    /// Stops the runs that a leadership transfer is waiting for.
    fn stop_runs(&mut self, reason: &str, state: &mut State) {
        if let Some(TransferPhase::WaitingForRuns(stop_at)) = &mut self.transfer {
            *stop_at = None;
            state.emit(Output::StopRuns { epoch: self.epoch, reason: reason.to_owned() });
        }
    }

    fn advance(&mut self, pending_work: PendingWork, runs: &Runs, state: &mut State) {
        let now = state.time.now.mono;
        let (successor, reason) = self.postponed.as_ref().map(|(member, reason)| (member, *reason)).unzip();
        // If only the reason changed, the cluster requests the transfer again and gets the new reason.
        if self.is_postponed && self.postponement_reason(successor, runs, state) != reason {
            self.is_postponed = false;
            state.emit(Output::Cluster(ClusterCommand::PostponeTransfer(None)));
        }
        match self.transfer {
            Some(TransferPhase::WaitingForRuns(_)) if runs.is_locally_idle() => {
                self.transfer = Some(TransferPhase::FlushingWrites(now + disk_wait(FLUSH_TIMEOUT, &state.view)));
            }
            // No apply starts during a transfer, so waiting for a speculative plan would block production.
            Some(TransferPhase::WaitingForRuns(Some(stop_at)))
                if now >= stop_at || runs.has_only_speculative_runs() =>
            {
                self.stop_runs("leadership is being transferred", state);
            }
            _ => {}
        }
        let is_flushed = self.lease.is_some() && state.recorder.is_idle() && !pending_work.has_unreplicated_logs;
        if matches!(self.transfer, Some(TransferPhase::FlushingWrites(deadline)) if is_flushed || now >= deadline) {
            self.transfer = Some(TransferPhase::Released);
            self.lease = None;
            state.emit(Output::Lease(None));
            state.emit(Output::Publish);
            state.emit(Output::Cluster(ClusterCommand::RunsStopped));
        }
    }
}

/// Stores the ineligible flags and resignations, and steps down once they are committed if there is a successor.
fn carry_out(decisions: Vec<EligibilityDecision>, state: &mut State) {
    let local_id = &state.settings.local_id;
    for decision in decisions {
        match decision {
            EligibilityDecision::MarkIneligible(member) => {
                let cause = state.eligibility.drawback(&member).map_or_default(|it| format!(", because it {it}"));
                warn!(%member, "member marked ineligible{cause}; other voters take precedence for leadership");
                state.recorder.write([INELIGIBLE.put(member.as_str(), &state.time.wall.as_second())]);
            }
            EligibilityDecision::MarkEligible(member) => {
                info!(%member, "member is eligible for leadership again");
                state.recorder.write([INELIGIBLE.delete(member.as_str())]);
            }
            EligibilityDecision::StoreResignations(record) => {
                state.recorder.write([RESIGNATIONS.put(local_id.as_str(), &record)]);
            }
            EligibilityDecision::RemoveResignations(member) => {
                state.recorder.write([RESIGNATIONS.delete(member.as_str())]);
            }
            EligibilityDecision::TransferLeadership(successor) => {
                let reason = match state.eligibility.drawback(local_id) {
                    Some(drawback) => format!("this agent {drawback}, so {successor} is the better leader"),
                    None => format!("this agent cannot run the tasks, and {successor} can"),
                };
                let command = ClusterCommand::StepDown { reason, leaving: false };
                state.recorder.defer(DeferredAction::Output(Output::Cluster(command)));
            }
        }
    }
}

/// Returns how long to wait for a step that takes several writes, given its timeout on fast disks.
fn disk_wait(timeout: Duration, view: &View) -> Duration {
    if view.has_slow_disk { DISK_TIMEOUT } else { timeout }
}
