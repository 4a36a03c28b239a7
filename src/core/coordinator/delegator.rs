//! The leader's side of delegation: which members execute runs, and the answers to their calls. The rules D1 to D7 are in
//! [`crate::delegation`].

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use chrono::{Local, TimeZone};
use quorate_cluster::collections::Collect as _;
use quorate_proto::{BootNonce, MemberId};
use tracing::{debug, info, warn};

use super::recorder::Held;
use super::recovery::{FormerRun, Recovery};
use super::runs::{Attempt, Runs};
use super::state::State;
use super::{CallId, Output};
use crate::cluster::Lease;
use crate::cluster::member::MemberState;
use crate::definition::spec::Executor;
use crate::delegation::calls::{Call, ExecutorProcess, Reply, RunEnd, RunQuery, WireOutcome};
use crate::delegation::{Assignment, Delegations, RemoteAttempt};
use crate::journal;
use crate::task::{AdoptedRun, Leeway, RunId, RunKind, Start, TaskName, Trigger};

/// Interval of the check for runs that are certainly over, and for silent members.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// A member that has asked nothing for so long executes no runs.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(5);
/// The number of remembered ends. With them the leader can answer again if an executor did not get the first answer.
const ENDS_MAX: usize = 1024;
const NOT_NEEDED: &str = "the run is not needed any more";
const UNKNOWN: &str = "the run is unknown here";

/// A member that executes runs.
#[derive(Debug)]
struct Member {
    executor: Executor,
    boot: BootNonce,
    /// When it last asked.
    heard: Duration,
}

/// Starts runs on their members, and follows those on other members until they are over.
#[derive(Debug, Default)]
pub(super) struct Delegator {
    delegations: Delegations,
    members: BTreeMap<MemberId, Member>,
    /// Adopted runs that get no authority before the journal has them under this epoch.
    adopting: BTreeSet<RunId>,
    /// The number of bytes of each run's log that this leader has.
    logs: BTreeMap<RunId, u64>,
    /// The newest attempts whose end was reported.
    ends: VecDeque<(RunId, u32)>,
    next_check: Option<Duration>,
}

impl Delegator {
    /// The other members that execute runs.
    pub(super) fn members(&self) -> BTreeMap<MemberId, Executor> {
        self.members.iter().map(|(id, member)| (id.clone(), member.executor.clone())).collect_map()
    }

    /// Leaves the runs on other members to the next leader, because this leadership is over.
    pub(super) fn end(&mut self, runs: &mut Runs, state: &mut State) {
        *self = Self::default();
        for run in runs.delegated() {
            runs.abandon(run, state);
        }
    }

    /// Starts an attempt where its task has placed it. This is the only way in which one starts.
    pub(super) fn start(&mut self, mut start: Start, runs: &mut Runs, state: &mut State) {
        start.leeway = leeway(&start, state);
        let run = start.run;
        let member = start.executor.take();
        let process =
            member.as_ref().and_then(|id| Some(ExecutorProcess { id: id.clone(), boot: self.members.get(id)?.boot }));
        runs.begin(run, Attempt::new(&start, process.clone(), state));
        let refusal = match (member, process) {
            _ if self.delegations.has_task(&start.slot) => "a run of the task on another member is not over".to_owned(),
            (None, _) => return state.emit(Output::Run(Box::new(start))),
            (Some(member), None) => format!("{member} is not available any more"),
            (Some(member), Some(process)) => {
                let Start { task, epoch, .. } = &start;
                let trigger = start.trigger.as_str();
                let tried = if start.attempt == 0 { String::new() } else { format!(", retry {}", start.attempt) };
                info!(task = task.as_str(), %run, %epoch, %member, trigger, "{member} executes the run{tried}");
                self.delegations.assign(assignment(&start.slot, run, start.attempt, process, start.spec.grace));
                return state.emit(Output::Assign(Box::new(start), member));
            }
        };
        runs.end(run, RunEnd::not_begun(refusal), state);
    }

    /// Ends an attempt that its member has refused or has not confirmed, so that another member gets the task. That
    /// member may be this agent itself.
    pub(super) fn handle_not_assigned(
        &mut self,
        run: RunId,
        attempt: u32,
        why: String,
        runs: &mut Runs,
        state: &mut State,
    ) {
        if let Some(own) = runs.get(run).filter(|it| it.executor.is_none() && it.number == attempt) {
            state.tasks.executors().handle_refusal(&own.task, &state.settings.me, why.clone(), state.time.moment());
            return runs.end(run, RunEnd::not_begun(why), state);
        }
        let Some(it) = self.delegations.executor(run).filter(|it| it.attempt == attempt) else { return };
        state.tasks.executors().handle_refusal(&it.task, &it.executor, why.clone(), state.time.moment());
        debug!(%run, refused = why, "the run is withdrawn; it may have begun even so");
        self.withdraw(run, why, runs, state);
    }

    /// Stops giving authority to a run. If it has begun, its end is still awaited.
    pub(super) fn withdraw(&mut self, run: RunId, why: String, runs: &mut Runs, state: &mut State) {
        if self.delegations.withdraw(run) {
            runs.end_unseen(run, why, state);
        }
    }

    /// Answers an executor out of this live lease (D3). Without `recovery`, no run of a former leader is adopted now.
    pub(super) fn handle_call(
        &mut self,
        id: CallId,
        call: Call,
        lease: Lease,
        recovery: Option<&mut Recovery>,
        runs: &mut Runs,
        state: &mut State,
    ) {
        let reply = match call {
            Call::Ask { from, labels, capacity, runs: asked } => {
                let capacity = usize::try_from(capacity).unwrap_or(usize::MAX);
                self.note_member(&from, &Executor { labels: labels.into_iter().collect_map(), capacity }, state);
                self.answer(&from, &asked, lease, recovery, runs, state)
            }
            Call::Begin { from, run, attempt } => {
                if self.delegations.enter(&from.attempt(run, attempt)) {
                    runs.enter(run, state);
                    return state.recorder.hold(Held::Entered(id, run));
                }
                Reply::Refused(NOT_NEEDED.to_owned())
            }
            Call::Ended { from, run, attempt, end } => {
                if self.ended(&from.attempt(run, attempt), end, runs, state) {
                    // Until this answer the executor keeps the end for the next leader.
                    return state.recorder.hold(Held::Reply(id, Reply::Done));
                }
                if let Some(recovery) = recovery {
                    recovery.handle_unknown_end(run, &from.id, state);
                }
                // The executor then asks about the run, and learns whether it may go on.
                Reply::Refused(UNKNOWN.to_owned())
            }
            Call::Log { from, run, at, next, text } => match runs.task_at(&from, run).and(self.logs.get_mut(&run)) {
                Some(have) if *have == at => {
                    state.emit(Output::Log(run, text));
                    *have = next;
                    Reply::Have(next)
                }
                Some(have) => Reply::Have(*have),
                None => Reply::Refused(UNKNOWN.to_owned()),
            },
            call => return runs.handle_call(id, call, state),
        };
        state.emit(Output::Reply(id, reply));
    }

    /// Notes the heartbeat of a member, and tells the scheduler if the member is new or has changed.
    fn note_member(&mut self, from: &ExecutorProcess, executor: &Executor, state: &mut State) {
        let now = state.time.now.mono;
        self.next_check.get_or_insert(now + CHECK_INTERVAL);
        // A member that is leaving asks about its runs until they have ended, but it gets no new runs.
        if !may_execute(&from.id, state) {
            return;
        }
        let before =
            self.members.insert(from.id.clone(), Member { executor: executor.clone(), boot: from.boot, heard: now });
        if before.is_none_or(|before| before.executor != *executor || before.boot != from.boot) {
            info!(member = %from.id, capacity = executor.capacity, "a member is available as an executor");
            self.report_members(state);
        }
    }

    /// Gives the scheduler the present list of executors.
    fn report_members(&self, state: &mut State) {
        state.tasks.executors().set_members(self.members());
    }

    /// Says which of these runs may go on (D5). An undecided one is neither extended nor stopped.
    fn answer(
        &mut self,
        from: &ExecutorProcess,
        asked: &[RunQuery],
        lease: Lease,
        mut recovery: Option<&mut Recovery>,
        runs: &mut Runs,
        state: &mut State,
    ) -> Reply {
        let mut undecided = Vec::new();
        let mut attempts = Vec::new();
        for query in asked {
            let run = query.run;
            let has_ended = self.ends.contains(&(run, query.attempt));
            let is_former = query.begun && !has_ended && self.delegations.executor(run).is_none();
            if is_former && let Some(former) = recovery.as_mut().and_then(|it| it.adopt(&query.task, run, from, state))
            {
                self.adopt(query, from, former, lease, runs, state);
            }
            if has_ended || self.adopting.contains(&run) || is_former && recovery.is_none() {
                undecided.push(query.run);
            } else {
                runs.note_heard(run, state.time.now.mono);
                attempts.push(from.attempt(run, query.attempt));
            }
        }
        let left = lease.left(state.time.now);
        let keep = state.settings.delegation.keep;
        let answer = self.delegations.answer(&attempts, left + keep, state.time.now.mono);
        undecided.extend(answer.undecided);
        let runs = answer.go_on;
        Reply::Authority { epoch: lease.epoch(), left, keep, runs, undecided }
    }

    /// Continues a run of a former leader under this epoch (D7).
    fn adopt(
        &mut self,
        query: &RunQuery,
        from: &ExecutorProcess,
        former: FormerRun,
        lease: Lease,
        runs: &mut Runs,
        state: &mut State,
    ) {
        let task = query.task.clone();
        let RunQuery { run, grace, .. } = *query;
        let epoch = lease.epoch();
        let at = state.time.moment();
        let revision = former.run.revision;
        // The former leader's authority counts until this one gives its own.
        let lasts = former.until.saturating_sub(at.mono + journal::wait(grace));
        self.delegations.adopt(assignment(&task, run, query.attempt, from.clone(), grace), lasts, at.mono);
        let trigger = Trigger::parse(&query.trigger).unwrap_or(Trigger::TakeOver);
        let attempt = Attempt {
            task: task.clone(),
            epoch,
            number: query.attempt,
            kind: RunKind::of(trigger),
            grace,
            basis: None,
            success: None,
            executor: Some(from.clone()),
            since: at.mono,
            heard: at.mono,
            entry: journal::JournalEntry { epoch, finished: false, interrupted: false, ..former.run.clone() },
            is_entered: true,
        };
        runs.begin(run, attempt);
        let stored = former.run.inputs.filter(|stored| stored.attempt == query.attempt);
        let adopted = AdoptedRun {
            task: task.clone(),
            run,
            executor: from.id.clone(),
            trigger,
            began: Local.timestamp_micros(query.began).single().unwrap_or(at.wall),
            attempt: query.attempt,
            tickets: query.tickets.clone(),
            inputs: stored.as_ref().map(|stored| stored.hash),
            instances: stored.and_then(|stored| stored.instances),
        };
        let is_adopted = state.tasks.take_over().adopt(adopted, epoch, at);
        super::revisions::adopt_run(&task, run, revision, state);
        runs.enter(run, state);
        debug_assert!(is_adopted, "the task exists and has no run");
        info!(task = task.as_str(), %run, member = %from.id, %epoch, "the run of the former leader continues");
        self.adopting.insert(run);
        self.logs.insert(run, 0);
        state.recorder.hold(Held::Adopted(run));
        state.emit(Output::Delegated { task: task.clone(), run, is_adopted });
        repeat_cancellation(&task, run, runs, state);
    }

    /// Lets an adopted run get authority, now that the journal has it under this epoch.
    pub(super) fn handle_adopted(&mut self, run: RunId) {
        self.adopting.remove(&run);
    }

    /// Gives a run its first authority, now that the journal has its start (D1).
    pub(super) fn handle_entered(
        &mut self,
        id: CallId,
        run: RunId,
        lease: Option<Lease>,
        runs: &mut Runs,
        state: &mut State,
    ) {
        let now = state.time.now;
        let keep = state.settings.delegation.keep;
        let reply = match (lease, runs.get(run)) {
            (None, _) => {
                // The lease may be missing only for a moment. In that case this leader must know that the run is over.
                self.delegations.not_entered(run);
                runs.end_unseen(run, "the leader had no lease when the run was about to begin".to_owned(), state);
                Reply::NotLeading
            }
            (Some(lease), Some(attempt)) if self.delegations.entered(run, lease.left(now) + keep, now.mono) => {
                if attempt.kind.is_counted() {
                    self.logs.insert(run, 0);
                    state.emit(Output::Delegated { task: attempt.task.clone(), run, is_adopted: false });
                }
                let runs = vec![run];
                Reply::Authority { epoch: lease.epoch(), left: lease.left(now), keep, runs, undecided: Vec::new() }
            }
            (Some(_), _) => {
                runs.end_unseen(run, "it was withdrawn before it began".to_owned(), state);
                Reply::Refused(NOT_NEEDED.to_owned())
            }
        };
        state.emit(Output::Reply(id, reply));
    }

    /// Ends an attempt as its executor reports. Returns whether this leader knows the attempt.
    fn ended(&mut self, attempt: &RemoteAttempt, end: RunEnd, runs: &mut Runs, state: &mut State) -> bool {
        if self.delegations.ended(attempt) {
            if self.ends.len() >= ENDS_MAX {
                self.ends.pop_front();
            }
            self.ends.push_back((attempt.run, attempt.number));
            runs.end(attempt.run, end, state);
        }
        self.ends.contains(&(attempt.run, attempt.number))
    }

    /// Ends a scheduled command as a success, on the word of its executor's guardian. The executor may never say so itself.
    pub(super) fn handle_success(&mut self, run: RunId, runs: &mut Runs, state: &mut State) {
        let Some(it) = self.delegations.executor(run) else { return };
        let attempt = ExecutorProcess { id: it.executor.clone(), boot: it.boot }.attempt(run, it.attempt);
        let outcome = WireOutcome::Success;
        let end = RunEnd { outcome, fingerprint: None, counts: true, interrupted: false, exit_code: Some(0) };
        self.ended(&attempt, end, runs, state);
    }

    /// Ends all runs of a process whose guardian says that nothing is left of them.
    pub(super) fn handle_process_ended(&mut self, process: &ExecutorProcess, runs: &mut Runs, state: &mut State) {
        let ExecutorProcess { id, boot } = process;
        // A new process of that member may already be here.
        if self.members.get(id).is_some_and(|member| member.boot == *boot) {
            self.members.remove(id);
        }
        // This comes first, because the tasks then run elsewhere at once.
        self.report_members(state);
        for Assignment { task, run, .. } in self.delegations.process_ended(id, *boot) {
            warn!(task = task.as_str(), %run, member = %id, "the run ended because the process of its agent ended");
            let was_killed =
                |it: &Attempt| journal::has_used_up(it.grace, state.time.now.mono.saturating_sub(it.heard));
            if runs.get(run).is_some_and(|it| it.kind.applies() && it.is_entered && was_killed(it)) {
                state.note_lost_apply(&task, run, id);
            }
            runs.end_unseen(run, format!("the process of {id} has ended"), state);
        }
    }

    /// Looks for runs that are certainly over, and for members that are missing.
    pub(super) fn handle_timeout(&mut self, has_lease: bool, runs: &mut Runs, state: &mut State) {
        let now = state.time.now.mono;
        let Some(next_check) = self.next_check.as_mut().filter(|at| **at <= now) else { return };
        *next_check = now + CHECK_INTERVAL;
        if !has_lease {
            return;
        }
        let before = self.members.len();
        self.members
            .retain(|id, member| now.saturating_sub(member.heard) < HEARTBEAT_TIMEOUT && may_execute(id, state));
        if self.members.len() != before {
            self.report_members(state);
        }
        for Assignment { task, run, executor, .. } in self.delegations.take_over(now) {
            info!(task = task.as_str(), %run, member = %executor, "the run is certainly over: its member has been silent for too long");
            if runs.get(run).is_some_and(|attempt| attempt.kind.applies()) {
                state.note_lost_apply(&task, run, &executor);
            }
            if let Some(attempt) = runs.get(run) {
                super::detached_runs::write_off(&task, &attempt.entry, state);
            }
            runs.end_unseen(run, format!("{executor} is silent"), state);
        }
        let is_gone = |it: &&Assignment| self.members.get(&it.executor).is_none_or(|member| member.boot != it.boot);
        let gone: Vec<Assignment> = self.delegations.not_begun().filter(is_gone).cloned().collect();
        for Assignment { run, executor, .. } in gone {
            self.withdraw(run, format!("{executor} is gone before it began"), runs, state);
        }
        self.logs.retain(|run, _| runs.get(*run).is_some());
        runs.repeat_cancels(state);
    }

    pub(super) fn poll_timeout(&self) -> Option<Duration> {
        self.next_check
    }
}

/// Decides what the executor of this attempt may do by itself.
fn leeway(start: &Start, state: &State) -> Leeway {
    let tasks = state.tasks.view();
    // A trial run is not repeated elsewhere, so a refusal would only hide its real error from the caller.
    if !tasks.delegates() || start.kind.is_trial() {
        return Leeway::default();
    }
    let member = start.executor.as_ref().unwrap_or(&state.settings.me);
    let may_refuse = tasks.has_substitute(&start.spec, member, state.time.now.mono);
    Leeway { may_refuse, variants: state.roster.variants(&start.task) }
}

/// Cancels an adopted run again if its cancellation is stored. The former leader may not have reached the executor.
fn repeat_cancellation(task: &TaskName, run: RunId, runs: &mut Runs, state: &mut State) {
    let cancelled =
        state.tasks.view().history(task).and_then(|kept| kept.cancelled.as_ref()).filter(|it| it.event.id == run);
    if let Some(by) = cancelled.and_then(|it| it.event.error.clone())
        && state.tasks.requests().cancel(task, &by, state.time.moment()).is_ok()
    {
        state.events.note_cancel(task, run, &by, &state.tasks);
        runs.cancel(run, &by, None, state);
    }
}

/// Whether a member is neither down nor has left, as far as this agent knows.
fn may_execute(id: &MemberId, state: &State) -> bool {
    let is_up = |state| matches!(state, MemberState::Alive | MemberState::Suspect);
    state.view.version.may_execute(id) && state.view.members.iter().any(|it| it.id == *id && is_up(it.state))
}

fn assignment(task: &TaskName, run: RunId, attempt: u32, from: ExecutorProcess, grace: Duration) -> Assignment {
    let ExecutorProcess { id: executor, boot } = from;
    Assignment { task: task.clone(), run, attempt, executor, boot, wait: journal::wait(grace) }
}
