//! The leader's side of delegation: tracks the executors and responds to their calls. Rules D1 to D7 are in
//! [`crate::delegation`].

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use jiff::Timestamp;
use quorate_cluster::collections::Collect as _;
use quorate_proto::{BootNonce, MemberId};
use tracing::{debug, info, warn};

use super::{Attempt, Runs};
use crate::cluster::Lease;
use crate::cluster::member::MemberState;
use crate::coordinator::definitions::revisions;
use crate::coordinator::leadership_term::recovery::{PreviousRun, Recovery};
use crate::coordinator::state::State;
use crate::coordinator::state::recorder::DeferredAction;
use crate::coordinator::{CallId, Output, workspaces};
use crate::definition::spec::Executor;
use crate::delegation::calls::{Call, ExecutorProcess, Reply, RunEnd, RunQuery, WireOutcome};
use crate::delegation::{Assignment, Delegations, RemoteAttempt};
use crate::journal;
use crate::task::CancelReason;
use crate::task::{AdoptedRun, ExecutorOptions, RunId, RunKind, StartAttempt, TaskName, Trigger};

/// How often to check for unresponsive members and for runs that are guaranteed to have exited.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// A member that sends no heartbeat for this long is no longer an executor.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(5);
/// How many finished attempts to remember, so that the leader can respond again if an executor missed the first
/// response.
const MAX_FINISHED_ATTEMPTS: usize = 1024;
const RUN_NOT_NEEDED: &str = "the run is no longer needed";
const UNKNOWN_RUN: &str = "the run is unknown to the leader";

/// A member that executes runs.
#[derive(Debug)]
struct Member {
    executor: Executor,
    boot: BootNonce,
    /// The time of the member's last heartbeat.
    last_heartbeat: Duration,
}

/// Starts runs on their executors, and tracks delegated runs until they finish.
#[derive(Debug, Default)]
pub(crate) struct Delegator {
    delegations: Delegations,
    members: BTreeMap<MemberId, Member>,
    /// Runs inherited from the previous leader. They get no permission to continue until they are journaled under this
    /// epoch.
    adopting: BTreeSet<RunId>,
    /// How many bytes of each run's log this leader has received.
    log_offsets: BTreeMap<RunId, u64>,
    /// The latest attempts that were reported as finished.
    finished_attempts: VecDeque<(RunId, u32)>,
    next_check: Option<Duration>,
}

impl Delegator {
    /// Returns the other members that execute runs.
    pub(crate) fn members(&self) -> BTreeMap<MemberId, Executor> {
        self.members.iter().map(|(id, member)| (id.clone(), member.executor.clone())).collect_map()
    }

    /// Leaves delegated runs to the next leader at the end of a leadership term.
    pub(crate) fn end_term(&mut self, runs: &mut Runs, state: &mut State) {
        *self = Self::default();
        for run in runs.delegated() {
            runs.abandon(run, state);
        }
    }

    /// Starts an attempt on the executor that the scheduler chose. Every attempt starts here.
    pub(crate) fn start(&mut self, mut start: StartAttempt, runs: &mut Runs, state: &mut State) {
        start.executor_options = executor_options(&start, state);
        let run = start.run;
        let member = start.executor.take();
        let process =
            member.as_ref().and_then(|id| Some(ExecutorProcess { id: id.clone(), boot: self.members.get(id)?.boot }));
        runs.begin(run, Attempt::new(&start, process.clone(), state));
        let rejection = match (member, process) {
            _ if self.delegations.has_task(&start.run_name) => "the task is still running on another member".to_owned(),
            (None, _) => return state.emit(Output::Run(Box::new(start))),
            (Some(member), None) => format!("{member} is no longer available"),
            (Some(member), Some(process)) => {
                let StartAttempt { task, epoch, causes, .. } = &start;
                let trigger = start.trigger.as_str();
                let retry_suffix =
                    if start.attempt == 0 { String::new() } else { format!(", retry {}", start.attempt) };
                info!(task = task.as_str(), %run, %epoch, %member, trigger, causes, "delegating run to {member}{retry_suffix}");
                self.delegations.assign(assignment(&start.run_name, run, start.attempt, process, start.spec.grace));
                return state.emit(Output::Assign(Box::new(start), member));
            }
        };
        runs.end(run, RunEnd::not_started(rejection), state);
    }

    /// Finishes an attempt that its executor rejected or did not confirm, so that the task moves to another member. The
    /// executor may be this agent.
    pub(crate) fn handle_assignment_failure(
        &mut self,
        run: RunId,
        attempt: u32,
        reason: String,
        runs: &mut Runs,
        state: &mut State,
    ) {
        if let Some(local_attempt) = runs.get(run).filter(|it| it.executor.is_none() && it.number == attempt) {
            state.tasks.executors().handle_rejection(
                &local_attempt.task,
                &state.settings.local_id,
                reason.clone(),
                state.time.moment(),
            );
            return runs.end(run, RunEnd::not_started(reason), state);
        }
        let Some(assignment) = self.delegations.assignment(run).filter(|assignment| assignment.attempt == attempt)
        else {
            return;
        };
        state.tasks.executors().handle_rejection(
            &assignment.task,
            &assignment.executor,
            reason.clone(),
            state.time.moment(),
        );
        debug!(%run, refused = reason, "run withdrawn; it may already have started");
        self.withdraw(run, reason, runs, state);
    }

    /// Stops extending a run's time-limited permission to execute. If the run has started, the leader still waits for
    /// it to finish.
    pub(crate) fn withdraw(&mut self, run: RunId, reason: String, runs: &mut Runs, state: &mut State) {
        if self.delegations.withdraw(run) {
            runs.end_interrupted(run, reason, state);
        }
    }

    /// Withdraws the runs of a member whose `working_dir` hangs, where another member can execute them.
    pub(crate) fn withdraw_hung_runs(&mut self, member: &MemberId, runs: &mut Runs, state: &mut State) {
        let tasks = state.tasks.view();
        let can_move = |it: &&Assignment| {
            it.executor == *member
                && tasks.spec(&it.task).is_some_and(|spec| tasks.has_other_executor(spec, member, state.time.now.mono))
        };
        let hung_runs: Vec<RunId> = self.delegations.all().filter(can_move).map(|it| it.run).collect();
        for run in hung_runs {
            self.withdraw(run, format!("the `working_dir` of {member} hangs"), runs, state);
        }
    }

    /// Responds to an executor. Any permission to run is derived from this live lease (D3). If `recovery` is `None`,
    /// this call takes over no runs from a previous leader.
    pub(crate) fn handle_call(
        &mut self,
        id: CallId,
        call: Call,
        lease: Lease,
        recovery: Option<&mut Recovery>,
        runs: &mut Runs,
        state: &mut State,
    ) {
        let reply = match call {
            Call::Poll { from, labels, capacity, runs: queries } => {
                let capacity = usize::try_from(capacity).unwrap_or(usize::MAX);
                self.record_member_heartbeat(
                    &from,
                    &Executor { labels: labels.into_iter().collect_map(), capacity },
                    state,
                );
                self.respond(&from, &queries, lease, recovery, runs, state)
            }
            Call::Begin { from, run, attempt } => {
                if self.delegations.start_journaling(&from.attempt(run, attempt)) {
                    runs.journal_start(run, state);
                    return state.recorder.defer(DeferredAction::StartJournaled(id, run));
                }
                Reply::Rejected(RUN_NOT_NEEDED.to_owned())
            }
            Call::Ended { from, run, attempt, end } => {
                if self.finish_attempt(&from.attempt(run, attempt), end, runs, state) {
                    // The executor retains the result for the next leader until it gets this reply.
                    return state.recorder.defer(DeferredAction::Reply(id, Reply::Done));
                }
                if let Some(recovery) = recovery {
                    recovery.handle_unknown_end(run, &from.id, state);
                }
                // The executor then queries the run and learns whether it may continue.
                Reply::Rejected(UNKNOWN_RUN.to_owned())
            }
            Call::Log { from, run, offset, next_offset, text } => {
                match runs.task_if_executed_by(&from, run).and(self.log_offsets.get_mut(&run)) {
                    Some(received_bytes) if *received_bytes == offset => {
                        state.emit(Output::Log(run, text));
                        *received_bytes = next_offset;
                        Reply::LogOffset(next_offset)
                    }
                    Some(received_bytes) => Reply::LogOffset(*received_bytes),
                    None => Reply::Rejected(UNKNOWN_RUN.to_owned()),
                }
            }
            call => return runs.handle_call(id, call, state),
        };
        state.emit(Output::Reply(id, reply));
    }

    /// Records a member's heartbeat, and notifies the scheduler if the member is new or has changed.
    fn record_member_heartbeat(&mut self, process: &ExecutorProcess, executor: &Executor, state: &mut State) {
        let now = state.time.now.mono;
        self.next_check.get_or_insert(now + CHECK_INTERVAL);
        // A leaving member sends heartbeats until its runs finish, but gets no new runs.
        if !may_execute(&process.id, state) {
            return;
        }
        let previous = self
            .members
            .insert(process.id.clone(), Member { executor: executor.clone(), boot: process.boot, last_heartbeat: now });
        if previous.as_ref().is_none_or(|old| old.boot != process.boot) {
            state.tasks.executors().handle_member_start(&process.id, state.time.moment());
        }
        if previous.is_none_or(|old| old.executor != *executor || old.boot != process.boot) {
            info!(member = %process.id, capacity = executor.capacity, "a member is available as an executor");
            self.report_members(state);
        }
    }

    /// Passes the current executor list to the scheduler.
    fn report_members(&self, state: &mut State) {
        state.tasks.executors().set_members(self.members());
    }

    /// Decides which of these runs may continue (D5). An undecided run is neither extended nor stopped.
    fn respond(
        &mut self,
        process: &ExecutorProcess,
        queries: &[RunQuery],
        lease: Lease,
        mut recovery: Option<&mut Recovery>,
        runs: &mut Runs,
        state: &mut State,
    ) -> Reply {
        let mut undecided = Vec::new();
        let mut attempts = Vec::new();
        for query in queries {
            let run = query.run;
            let has_ended = self.finished_attempts.contains(&(run, query.attempt));
            let is_inherited = query.has_started && !has_ended && self.delegations.assignment(run).is_none();
            if is_inherited
                && let Some(previous) = recovery.as_mut().and_then(|it| it.adopt(&query.task, run, process, state))
            {
                self.adopt(query, process, previous, lease, runs, state);
            }
            if has_ended || self.adopting.contains(&run) || is_inherited && recovery.is_none() {
                undecided.push(query.run);
            } else {
                runs.record_heartbeat(run, state.time.now.mono);
                attempts.push(process.attempt(run, query.attempt));
            }
        }
        let lease_remaining = lease.remaining(state.time.now);
        let adoption_window = state.settings.delegation.adoption_window;
        let response = self.delegations.respond(&attempts, lease_remaining + adoption_window, state.time.now.mono);
        undecided.extend(response.undecided);
        let runs = response.extended;
        Reply::Grant { epoch: lease.epoch(), lease_remaining, adoption_window, runs, undecided }
    }

    /// Takes over a previous leader's run so that it continues under this epoch (D7).
    fn adopt(
        &mut self,
        query: &RunQuery,
        process: &ExecutorProcess,
        previous: PreviousRun,
        lease: Lease,
        runs: &mut Runs,
        state: &mut State,
    ) {
        let task = query.task.clone();
        let RunQuery { run, grace, .. } = *query;
        let epoch = lease.epoch();
        let now = state.time.moment();
        let revision = previous.run.revision;
        // The previous leader's permission to run applies until this leader grants its own.
        let remaining = previous.exit_deadline.saturating_sub(now.mono + journal::termination_time(grace));
        self.delegations.adopt(assignment(&task, run, query.attempt, process.clone(), grace), remaining, now.mono);
        let trigger = Trigger::parse(&query.trigger).unwrap_or(Trigger::Failover);
        let attempt = Attempt {
            task: task.clone(),
            epoch,
            number: query.attempt,
            kind: RunKind::from_trigger(trigger),
            grace,
            basis: None,
            success_report: None,
            executor: Some(process.clone()),
            tracked_since: now.mono,
            last_heartbeat: now.mono,
            entry: journal::JournalEntry { epoch, finished: false, interrupted: false, ..previous.run.clone() },
            is_journaled: true,
            is_record_dismissed: false,
            applied_resources: None,
        };
        runs.begin(run, attempt);
        let stored_inputs = previous.run.inputs.filter(|stored_inputs| stored_inputs.attempt == query.attempt);
        let adopted = AdoptedRun {
            task: task.clone(),
            run,
            executor: process.id.clone(),
            trigger,
            started_at: Timestamp::from_microsecond(query.started_at_micros).unwrap_or(now.wall),
            attempt: query.attempt,
            tickets: query.tickets.clone(),
            inputs_hash: stored_inputs.as_ref().map(|stored| stored.hash),
            instances: stored_inputs.and_then(|stored| stored.instances),
        };
        let is_adopted = state.tasks.failover().adopt(adopted, epoch, now);
        revisions::adopt_run(&task, run, revision, state);
        runs.journal_start(run, state);
        debug_assert!(is_adopted, "the task exists and has no run");
        info!(task = task.as_str(), %run, member = %process.id, %epoch, "adopted run from the previous leader");
        self.adopting.insert(run);
        self.log_offsets.insert(run, 0);
        state.recorder.defer(DeferredAction::Adopted(run));
        state.emit(Output::Delegated { task: task.clone(), run, is_adopted });
        resend_cancellation(&task, run, runs, state);
    }

    /// Allows a run inherited from the previous leader to continue, now that it is journaled under this epoch.
    pub(crate) fn handle_adopted(&mut self, run: RunId) {
        self.adopting.remove(&run);
    }

    /// Grants a run its initial permission to execute, now that its start is journaled (D1).
    pub(crate) fn handle_start_journaled(
        &mut self,
        id: CallId,
        run: RunId,
        lease: Option<Lease>,
        runs: &mut Runs,
        state: &mut State,
    ) {
        let now = state.time.now;
        let adoption_window = state.settings.delegation.adoption_window;
        let reply = match (lease, runs.get(run)) {
            (None, _) => {
                // The lease may be lost only briefly, in which case this leader must know that the run is finished.
                self.delegations.handle_journal_failure(run);
                runs.end_interrupted(run, "the leader had no lease when the run was about to start".to_owned(), state);
                Reply::NotLeader
            }
            (Some(lease), Some(attempt))
                if self.delegations.handle_journaled(run, lease.remaining(now) + adoption_window, now.mono) =>
            {
                if attempt.kind.is_counted_in_metrics() {
                    self.log_offsets.insert(run, 0);
                    state.emit(Output::Delegated { task: attempt.task.clone(), run, is_adopted: false });
                }
                let runs = vec![run];
                Reply::Grant {
                    epoch: lease.epoch(),
                    lease_remaining: lease.remaining(now),
                    adoption_window,
                    runs,
                    undecided: Vec::new(),
                }
            }
            (Some(_), _) => {
                runs.end_interrupted(run, "it was withdrawn before it started".to_owned(), state);
                Reply::Rejected(RUN_NOT_NEEDED.to_owned())
            }
        };
        state.emit(Output::Reply(id, reply));
    }

    /// Finishes an attempt with the result that its executor reported. Returns whether this leader knows the attempt.
    fn finish_attempt(&mut self, attempt: &RemoteAttempt, end: RunEnd, runs: &mut Runs, state: &mut State) -> bool {
        if self.delegations.handle_attempt_exit(attempt) {
            if self.finished_attempts.len() >= MAX_FINISHED_ATTEMPTS {
                self.finished_attempts.pop_front();
            }
            self.finished_attempts.push_back((attempt.run, attempt.number));
            runs.end(attempt.run, end, state);
        }
        self.finished_attempts.contains(&(attempt.run, attempt.number))
    }

    /// Marks a scheduled command as successful based on a report from its executor's guardian. The executor itself may
    /// never report the result.
    pub(crate) fn handle_success(&mut self, run: RunId, runs: &mut Runs, state: &mut State) {
        let Some(assignment) = self.delegations.assignment(run) else { return };
        let attempt =
            ExecutorProcess { id: assignment.executor.clone(), boot: assignment.boot }.attempt(run, assignment.attempt);
        let outcome = WireOutcome::Success;
        let end =
            RunEnd { outcome, fingerprint: None, counts_in_metrics: true, interrupted: false, exit_code: Some(0) };
        self.finish_attempt(&attempt, end, runs, state);
    }

    /// Finishes all runs of an executor process after its guardian reports that they have exited.
    pub(crate) fn handle_process_ended(&mut self, process: &ExecutorProcess, runs: &mut Runs, state: &mut State) {
        let ExecutorProcess { id, boot } = process;
        // The member may already have restarted and registered a new process.
        if self.members.get(id).is_some_and(|member| member.boot == *boot) {
            self.members.remove(id);
        }
        // Update the executor list first, because the tasks are rescheduled immediately.
        self.report_members(state);
        for Assignment { task, run, .. } in self.delegations.handle_process_exit(id, *boot) {
            warn!(task = task.as_str(), %run, member = %id, "run terminated because its agent process exited");
            let was_killed = |it: &Attempt| {
                journal::exhausted_grace(it.grace, state.time.now.mono.saturating_sub(it.last_heartbeat))
            };
            if runs.get(run).is_some_and(|it| it.kind.applies() && it.is_journaled && was_killed(it)) {
                workspaces::record_lost_apply(&task, run, id, state);
            }
            runs.end_interrupted(run, format!("the agent process on {id} exited"), state);
        }
    }

    /// Checks for unresponsive members and for runs that are guaranteed to have exited.
    pub(crate) fn handle_timeout(&mut self, has_lease: bool, runs: &mut Runs, state: &mut State) {
        let now = state.time.now.mono;
        let Some(next_check) = self.next_check.as_mut().filter(|at| **at <= now) else { return };
        *next_check = now + CHECK_INTERVAL;
        if !has_lease {
            return;
        }
        let previous_count = self.members.len();
        self.members.retain(|id, member| {
            now.saturating_sub(member.last_heartbeat) < HEARTBEAT_TIMEOUT && may_execute(id, state)
        });
        if self.members.len() != previous_count {
            self.report_members(state);
        }
        for Assignment { task, run, executor, .. } in self.delegations.take_expired(now) {
            info!(task = task.as_str(), %run, member = %executor, "run is guaranteed to have exited: its executor has been unresponsive for too long");
            if runs.get(run).is_some_and(|attempt| attempt.kind.applies()) {
                workspaces::record_lost_apply(&task, run, &executor, state);
            }
            if let Some(attempt) = runs.get(run) {
                super::detached_runs::assume_exited(&task, &attempt.entry, state);
            }
            runs.end_interrupted(run, format!("{executor} is not responding"), state);
        }
        let is_orphaned = |it: &&Assignment| self.members.get(&it.executor).is_none_or(|member| member.boot != it.boot);
        let orphaned: Vec<Assignment> = self.delegations.not_started().filter(is_orphaned).cloned().collect();
        for Assignment { run, executor, .. } in orphaned {
            self.withdraw(run, format!("{executor} became unavailable before the run started"), runs, state);
        }
        self.log_offsets.retain(|run, _| runs.get(*run).is_some());
        runs.resend_cancels(state);
    }

    pub(crate) fn poll_timeout(&self) -> Option<Duration> {
        self.next_check
    }
}

/// Determines what this attempt's executor may decide on its own.
fn executor_options(start: &StartAttempt, state: &State) -> ExecutorOptions {
    let tasks = state.tasks.view();
    // A one-off run is not retried elsewhere, so rejecting it would only hide the real error from the caller.
    if !tasks.is_delegation_enabled() || start.kind.is_one_off() {
        return ExecutorOptions::default();
    }
    let member = start.executor.as_ref().unwrap_or(&state.settings.local_id);
    let may_reject = tasks.has_other_executor(&start.spec, member, state.time.now.mono);
    let retired_addresses = state.registry.entry(&start.task).record.retired_addresses.clone();
    ExecutorOptions { may_reject, overrides: state.registry.agent_overrides(&start.task), retired_addresses }
}

/// Resends the stored cancellation of an inherited run, because the previous leader may not have reached the executor.
fn resend_cancellation(task: &TaskName, run: RunId, runs: &mut Runs, state: &mut State) {
    let cancellation =
        state.tasks.view().history(task).and_then(|history| history.cancelled.as_ref()).filter(|it| it.event.id == run);
    if let Some(reason) = cancellation.and_then(|it| it.event.error.clone())
        && state.tasks.requests().cancel(task, &reason, state.time.moment()).is_ok()
    {
        state.events.record_cancel(task, run, &reason, &state.tasks);
        runs.cancel(run, CancelReason::Requested(reason), None, state);
    }
}

/// Whether a member is alive or suspect in this agent's view, and its version allows it to execute runs.
fn may_execute(id: &MemberId, state: &State) -> bool {
    let is_up = |state| matches!(state, MemberState::Alive | MemberState::Suspect);
    state.view.version.may_execute(id) && state.view.members.iter().any(|it| it.id == *id && is_up(it.state))
}

fn assignment(task: &TaskName, run: RunId, attempt: u32, process: ExecutorProcess, grace: Duration) -> Assignment {
    let ExecutorProcess { id: executor, boot } = process;
    Assignment { task: task.clone(), run, attempt, executor, boot, termination_time: journal::termination_time(grace) }
}
