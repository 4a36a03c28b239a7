//! An agent's task and leadership logic, as a pure state machine: it takes inputs and the current time, and produces
//! [`Output`]s.
//!
//! | module | responsibility |
//! |---|---|
//! | [`messages`] | the requests, responses and outputs that the driver exchanges with the coordinator |
//! | [`eligibility`] | which voters are eligible, and when an ineligible leader transfers leadership |
//! | [`state`] | the shared state, write ordering, and the responses and events that wait for a commit |
//! | [`leadership_term`] | when this agent leads, transfers leadership, leaves and stops; what a new leader loads |
//! | [`requests`] | operator requests, such as running a task, pausing and `force-leave`, and their waiting callers |
//! | [`definitions`] | configuration changes, deployments, chains, and which revision each run uses |
//! | [`runs`] | each run's executor, journal entries, plan approval and history; `-once` and `-inspect` |
//! | [`workspaces`] | where each task's Terraform state is, pushing an unsaved state, and renamed or removed tasks |
//!
//! Each state machine has its own fields and borrows the shared [`State`]. This file only routes between them.
//!
//! A decision updates the in-memory state immediately and queues a write. Anything that makes the decision externally
//! visible waits until that write and all earlier ones are committed: responses, the [`Snapshot`], events, and
//! permission to start a process. When the agent loses leadership, it drops the in-memory state ([`state::leader_state`]),
//! and the next leader loads what a majority has stored.
//!
//! The driver, which performs all I/O, passes in an input, then calls [`Coordinator::poll_output`] until it returns
//! `None`.

mod definitions;
mod eligibility;
mod leadership_term;
mod messages;
mod requests;
mod runs;
mod state;
mod workspaces;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quorate_cluster::collections::Collect as _;
use quorate_proto::{Epoch, MemberId};
use tracing::{debug, error, info, warn};

pub use self::definitions::commits::CommitRequest;
pub use self::definitions::deployments::{BatchMember, DeployOptions, DeployOutcome, Deployment};
pub use self::definitions::local_process;
pub use self::definitions::revisions::RequiredReads;
use self::definitions::{deployment_queue, revisions};
pub use self::leadership_term::recovery::RecoveredData;
use self::leadership_term::recovery::Recovery;
pub use self::leadership_term::snapshot::Snapshot;
pub use self::leadership_term::{LeadershipState, SUCCESSOR_WAIT};
pub use self::messages::{
    CallId, CancellationReport, ChangeError, ChangeResponse, ClusterCommand, InputsView, LogAction, Mode, OneOffResult,
    Output, PendingWork, Plan, RecoverError, ReloadedFiles, Request, RunMode, RunReport, SequenceError, Settings, Time,
};
use self::requests::context::Context;
use self::requests::removals::Removals;
use self::requests::{callers, inspections, pausing};
use self::runs::delegator::Delegator;
pub use self::runs::plans::ApprovedPlan;
use self::runs::sequence::Sequence;
use self::runs::{Runs, applied, detached_runs, plans};
use self::state::State;
pub use self::state::events::{EventReplay, TaskEvent, TaskEventKind};
use self::state::recorder::DeferredAction;
pub use self::state::successes::success_report_for;
pub use self::workspaces::renames::StateReadResult;
use self::workspaces::{renames, state_pushes};
use crate::cluster::leadership::{PastLeaders, ReleasedEpochs};
use crate::cluster::{Event, Lease, View};
use crate::commit::ProposeError;
use crate::definition::{Data, PodEndpoints, Query, QueryFault, ResponseInfo, SourceId, TaskSpec};
use crate::delegation::calls::{Call, ExecutorProcess, Reply, RunEnd};
use crate::health::{EligibilityReport, Outages};
use crate::registry::{ModuleScan, ModuleScans, TaskRegistry, TaskRevision};
use crate::revision::{ModuleSnapshot, RevisionAssignment, RevisionContent};
use crate::rollout::RolloutBlocks;
use crate::rules::Rule;
use crate::task::{self, MemberInput, Next, RunId, TaskName, TaskOutput};
pub use crate::task::{ExecutorView, NewQueries};

/// An agent's top-level state machine. Routes each input to the responsible component and queues the outputs.
#[derive(Debug)]
pub struct Coordinator {
    state: State,
    leadership: LeadershipState,
    recovery: Recovery,
    removals: Removals,
    runs: Runs,
    delegator: Delegator,
    sequence: Sequence,
    /// The committed task snapshot, while this agent is the leader.
    committed_snapshot: Option<Arc<Snapshot>>,
}

impl Coordinator {
    /// Creates a follower with the tasks from its configuration files. `seed` is used for run IDs and jitter, and must
    /// be unique per process.
    pub fn new(
        settings: Settings,
        configured_tasks: Vec<TaskSpec>,
        view: Arc<View>,
        seed: [u8; 32],
        time: Time,
    ) -> Self {
        let mut state = State::new(settings, configured_tasks, view, seed, time);
        let publishes_before_recovery =
            !state.settings.clustered && !state.settings.rules.is_enabled(Rule::ReportAfterRecovery);
        Self {
            committed_snapshot: publishes_before_recovery.then(|| state.snapshot()),
            state,
            leadership: LeadershipState::default(),
            recovery: Recovery::default(),
            removals: Removals::default(),
            runs: Runs::default(),
            delegator: Delegator::default(),
            sequence: Sequence::default(),
        }
    }

    // Cluster inputs.

    /// Starts a leadership term. `released` lists the previous leaders whose runs have all exited, and `past_leaders`
    /// records when each previous term was superseded.
    pub fn handle_lease(&mut self, lease: Lease, released: ReleasedEpochs, past_leaders: PastLeaders, time: Time) {
        self.state.time = time;
        self.state.is_reloaded = false;
        self.leadership.begin_term(lease, &mut self.state);
        self.recovery.begin(lease.epoch(), released, past_leaders, &mut self.state);
    }

    /// Loads the stored data that [`Output::Recover`] requested.
    pub fn handle_recovered_data(&mut self, epoch: Epoch, recovered: Result<RecoveredData, RecoverError>, time: Time) {
        self.state.time = time;
        if self.leadership.epoch() != Some(epoch) {
            return;
        }
        match recovered {
            Err(error) => self.leadership.resign_permanently(error, &mut self.state),
            Ok(_) if self.leadership.is_transferring() => {}
            // The configuration was reloaded after the modules were read.
            Ok(_) if std::mem::take(&mut self.state.is_reloaded) => self.state.emit(Output::Recover(epoch)),
            Ok(mut recovered) => {
                self.leadership.restore_cooldown(recovered.stepped_down.take(), &mut self.state);
                self.recovery.fail_over(epoch, recovered, self.delegator.members(), &mut self.runs, &mut self.state);
                self.state.begin_events(epoch);
                self.sequence.begin(&mut self.state);
            }
        }
    }

    /// Handles the response to [`Output::ReadStates`].
    pub fn handle_states(&mut self, epoch: Epoch, states: &StateReadResult, time: Time) {
        self.state.time = time;
        if self.state.is_recovered && self.leadership.epoch() == Some(epoch) {
            renames::resolve_renames(
                states,
                |task| self.runs.has_task(task) || self.recovery.has_previous_run(task),
                &mut self.state,
            );
        }
    }

    /// Handles a cluster event that has no dedicated method.
    pub fn handle_event(&mut self, event: &Event, time: Time) {
        let state = &mut self.state;
        state.time = time;
        match event {
            Event::LeaseExtended(lease) => self.leadership.renew_lease(*lease, state),
            Event::LeaseSuspended { .. } => self.leadership.suspend_lease(state),
            Event::LeaseLost { reason, .. } => self.handle_lease_lost(reason, time),
            Event::TransferLeadership { successor, wait_for_runs, .. } => {
                self.leadership.transfer_leadership(successor.as_ref(), *wait_for_runs, &self.runs, state);
            }
            Event::MemberChanged(change) => state.publish_member_change(change),
            Event::Released { epoch, holder, is_final } => {
                self.recovery.handle_released(*epoch, holder, state);
                if *is_final {
                    detached_runs::handle_death_notification(
                        holder,
                        |run| run.boot.is_none() && run.epoch == *epoch,
                        state,
                    );
                }
            }
            Event::RunsEnded { id, boot } => {
                let process = ExecutorProcess { id: id.clone(), boot: *boot };
                self.delegator.handle_process_ended(&process, &mut self.runs, state);
                self.recovery.handle_process_ended(&process, state);
                detached_runs::handle_death_notification(id, |run| run.boot == Some(*boot), state);
            }
            Event::RunSucceeded(success) => {
                state.successes.record(*success, false, time.wall);
                self.delegator.handle_success(success.run, &mut self.runs, state);
                self.recovery.close_succeeded(state);
            }
            _ => {}
        }
    }

    /// Ends the leadership term in every component and responds to all waiting callers. Also called when the agent
    /// exits with an error.
    pub fn handle_lease_lost(&mut self, reason: &str, time: Time) {
        self.state.time = time;
        self.committed_snapshot = None;
        let callers = std::mem::take(&mut self.state.term.callers);
        let deferred = self.state.end_leadership();
        self.leadership.end_term(reason, &mut self.state);
        for deferred in deferred {
            self.abandon_deferred(deferred);
        }
        self.recovery.end_term();
        self.delegator.end_term(&mut self.runs, &mut self.state);
        callers::fail_all(callers, &mut self.state);
        self.removals.fail_all(&mut self.state);
        self.sequence.abort(reason, &mut self.state);
    }

    /// Handles a new cluster view. `members` is the member list that tasks receive as input, if it also changed.
    pub fn handle_view(&mut self, view: Arc<View>, members: Option<&[MemberInput]>, time: Time) {
        self.state.time = time;
        self.state.set_view(view);
        if self.state.is_recovered {
            definitions::handle_view(&mut self.state);
        }
        if let Some(members) = members {
            self.state.tasks.inputs().handle_members(members, time.moment());
        }
    }

    /// Handles the eligibility reports of the voters and executors, including this agent. Call it every few seconds on
    /// the leader.
    pub fn handle_eligibility_reports(&mut self, reports: &BTreeMap<MemberId, EligibilityReport>, time: Time) {
        self.state.time = time;
        let ineligible = eligibility::tasks_to_place_elsewhere(reports, &self.state.registry);
        self.state.tasks.executors().set_ineligible(ineligible, time.moment());
        for (member, _) in reports.iter().filter(|(_, report)| report.runs_hang()) {
            self.delegator.withdraw_hung_runs(member, &mut self.runs, &mut self.state);
        }
        for (member, report) in reports.iter().filter(|(member, _)| **member != self.state.settings.local_id) {
            if let Some(outages) = &report.outages {
                self.state.tasks.handle_outages(Some(member), outages, time.moment());
            }
        }
        self.leadership.handle_eligibility_reports(reports, &mut self.state);
    }

    /// Handles what this agent's latest checks could not use, whether or not it is the leader.
    pub fn handle_outages(&mut self, outages: &Outages, time: Time) {
        self.state.time = time;
        self.state.tasks.handle_outages(None, outages, time.moment());
    }

    /// Handles the outcome of the last [`Output::Propose`] in this epoch.
    pub fn handle_write_outcome(&mut self, epoch: Epoch, outcome: Result<(), ProposeError>, time: Time) {
        self.state.time = time;
        for deferred in self.state.recorder.handle_written(epoch, outcome, time.now) {
            self.perform_deferred(deferred);
        }
    }

    // Sources.

    /// Returns the [`Output::Watch`] queries whose results no task has applied yet.
    pub fn new_queries(&self) -> NewQueries {
        applied::new_queries(&self.state)
    }

    /// Returns [`Self::new_queries`], restricted to the queries of an [`Output::AddWatches`].
    pub fn new_queries_among(&self, queries: &BTreeSet<Query>) -> NewQueries {
        applied::new_queries_among(queries, &self.state)
    }

    /// Handles complete new results of [`Output::Watch`] queries, in the order of their arrival.
    pub fn handle_data(&mut self, responses: impl IntoIterator<Item = (Query, Arc<Data>, ResponseInfo)>, time: Time) {
        self.state.time = time;
        self.state.tasks.inputs().handle_data(responses, time.moment());
    }

    /// See [`task::Tasks::find_outdated_choice`].
    #[cfg(feature = "testing")]
    pub fn find_outdated_choice(&self) -> Option<&TaskName> {
        self.state.tasks.find_outdated_choice()
    }

    /// Records the pods behind an inventory's instances. They arrive before the data that lists those instances.
    pub fn handle_pods(&mut self, source: SourceId, endpoints: PodEndpoints) {
        self.state.tasks.waits().record_pods(source, endpoints);
    }

    /// Records that the query's data is at least as recent as the [`Output::Refresh`] issued at the given time.
    pub fn handle_refreshed(&mut self, query: &Query, requested_at: Duration) {
        self.state.tasks.waits().record_fresh(query, requested_at);
    }

    /// Handles the response to [`Output::CheckState`].
    pub fn handle_state_check(&mut self, task: &str, may_have_resources: bool, time: Time) {
        self.state.time = time;
        self.state.tasks.inputs().handle_state_check(task, may_have_resources);
    }

    /// Records whether the source of a query is withholding a loss until it has confirmed it.
    pub fn handle_confirming(&mut self, query: &Query, is_confirming: bool) {
        self.state.tasks.inputs().handle_confirming(query, is_confirming);
    }

    /// Records the queries that are currently failing, with human-readable reasons.
    pub fn handle_faults(&mut self, faults: BTreeMap<Query, QueryFault>, time: Time) {
        self.state.time = time;
        self.state.tasks.inputs().handle_faults(faults);
    }

    // Operator requests.

    /// Handles a request. Each request gets exactly one [`Output::Response`].
    pub fn handle_request(&mut self, id: CallId, request: Request, time: Time) {
        let state = &mut self.state;
        state.time = time;
        match request {
            Request::StepDown => self.leadership.step_down(id, state),
            Request::TransferTo(successor) => self.leadership.transfer_to(id, successor, state),
            Request::Leave => self.leadership.leave(id, state),
            Request::Reload(files) if !self.leadership.accepts_changes(state) => {
                state.registry.set_local_settings(files.machine);
                state.registry.set_local_specs(files.specs);
                state.is_reloaded = true;
                state.tasks.set_rollout_blocks(files.blocks);
                state.emit(Output::Response(id, Ok(ChangeResponse::Done)));
            }
            Request::Reload(files) => match definitions::reload(*files, &mut self.runs, &self.recovery, state) {
                Ok(diff) => state.respond(id, Ok(ChangeResponse::Reloaded(diff))),
                Err(error) => state.respond_unchanged(id, Err(error)),
            },
            Request::ForceLeave { ref caller, ref member } if self.leadership.may_respond(&request, state) => {
                self.removals.begin(id, member.clone(), caller, state);
            }
            request if self.leadership.may_respond(&request, state) => {
                deployment_queue::serve_or_queue(
                    id,
                    request,
                    &mut Context::new(&self.leadership, &self.recovery, &mut self.runs, state),
                );
            }
            _ => state.emit(Output::Response(id, Err(ChangeError::NotLeader))),
        }
    }

    /// Cancels an [inspection](Request::is_inspection) whose caller has disconnected. The request still gets a
    /// response.
    pub fn handle_caller_disconnected(&mut self, id: CallId, time: Time) {
        self.state.time = time;
        inspections::abandon(id, &mut self.runs, &mut self.state);
    }

    /// Sets the targets and windows from this agent's configuration at startup.
    pub fn set_rollout_blocks(&mut self, blocks: RolloutBlocks) {
        self.state.tasks.set_rollout_blocks(blocks);
    }

    /// Returns the targets and windows in this agent's configuration.
    pub fn rollout_blocks(&self) -> &RolloutBlocks {
        self.state.tasks.view().rollout_blocks()
    }

    /// Returns the definitions that need a higher cluster version, each with the reason.
    pub fn unsupported_tasks(&self, specs: &[TaskSpec]) -> BTreeMap<TaskName, String> {
        let reason = |spec| Some(self.state.tasks.view().check_version(spec).err()?.to_string());
        specs.iter().filter_map(|spec| Some((spec.name.clone(), reason(spec)?))).collect_map()
    }

    /// Starts a graceful shutdown, transferring leadership first.
    pub fn stop(&mut self, time: Time) {
        self.state.time = time;
        self.leadership.stop(&mut self.state);
    }

    // Runs.

    /// Handles a call from a local or delegated run. Each call gets exactly one [`Output::Reply`].
    pub fn handle_call(&mut self, id: CallId, call: Call, time: Time) {
        let state = &mut self.state;
        state.time = time;
        match self.leadership.live_lease(time.now) {
            _ if let Call::ReportFiles { report } = &call => {
                if !self.leadership.accepts_changes(state) {
                    return state.emit(Output::Reply(id, Reply::NotLeader));
                }
                let report = serde_json::from_slice(report).ok();
                let diff = report.and_then(|it| definitions::handle_report(&it, &mut self.runs, &self.recovery, state));
                state.recorder.defer(DeferredAction::Reply(
                    id,
                    Reply::Revision(diff.and_then(|it| serde_json::to_vec(&it).ok()), None),
                ));
            }
            Some(_) if let Call::Detached { agent, runs } = &call => {
                if self.leadership.accepts_changes(state) {
                    detached_runs::handle_report(id, agent, runs, &mut self.recovery, state);
                } else {
                    state.emit(Output::Reply(id, Reply::NotLeader));
                }
            }
            // A local run checks the lease before it starts each process. A suspended lease must not cause its plan to
            // be lost.
            _ if self.runs.is_local(&call) => self.runs.handle_call(id, call, state),
            Some(lease) => {
                let recovery = (state.is_recovered && !self.leadership.is_transferring()).then_some(&mut self.recovery);
                self.delegator.handle_call(id, call, lease, recovery, &mut self.runs, state);
            }
            None => state.emit(Output::Reply(id, Reply::NotLeader)),
        }
    }

    /// Finishes an [`Output::Run`] attempt after all its processes have exited. The optional result is for a client
    /// that is waiting for the run.
    pub fn handle_run_ended(&mut self, run: RunId, end: RunEnd, one_off_result: Option<OneOffResult>, time: Time) {
        let state = &mut self.state;
        state.time = time;
        let is_one_off = self.runs.get(run).is_some_and(|attempt| attempt.kind.is_one_off());
        if is_one_off && let Some(result) = one_off_result {
            state.term.callers.record_result(run, result);
        }
        if let Some(success) = self.runs.late_success(run, &end, state) {
            state.successes.record(success, true, time.wall);
            self.recovery.close_succeeded(state);
        }
        self.runs.end(run, end, state);
    }

    /// Handles an [`Output::Assign`] that the member rejected or did not respond to. `reason` is human-readable.
    pub fn handle_assign_failed(&mut self, run: RunId, attempt: u32, reason: String, time: Time) {
        self.state.time = time;
        self.delegator.handle_assignment_failure(run, attempt, reason, &mut self.runs, &mut self.state);
    }

    /// Handles an [`Output::CancelRemote`] that the member did not respond to.
    pub fn handle_cancel_unanswered(&mut self, run: RunId, time: Time) {
        self.state.time = time;
        self.delegator.withdraw(run, "it was canceled before it started".to_owned(), &mut self.runs, &mut self.state);
    }

    // Revisions.

    /// Returns the run's task, if this leader assigned the run to the process `from`.
    fn task_for_run(&self, from: &ExecutorProcess, run: RunId) -> Option<TaskName> {
        self.runs.get(run).filter(|attempt| self.state.recorder.epoch() == Some(attempt.epoch))?;
        self.runs.task_if_executed_by(from, run).map(|slot| task::speculative::base_task_name(slot).into())
    }

    /// Returns what the driver must read before calling [`Self::assign_revision`], or `None` if this leader has no such
    /// run on the process `from`.
    pub fn required_reads(&self, from: &ExecutorProcess, run: RunId, picks_up_edits: bool) -> Option<RequiredReads> {
        let submission = self.state.term.callers.one_off_run(run).and_then(|it| it.submission.as_ref());
        Some(revisions::required_reads(&self.task_for_run(from, run)?, run, picks_up_edits, submission, &self.state))
    }

    /// Assigns a revision to a run. `module_scan` is the leader's scan of its module directory. If the run gets no
    /// revision, `Err` contains the reply to send.
    pub fn assign_revision(
        &mut self,
        from: &ExecutorProcess,
        run: RunId,
        module_scan: Option<ModuleScan>,
        time: Time,
    ) -> Result<(RevisionAssignment, Arc<TaskRevision>), Reply> {
        let task = self.task_for_run(from, run).ok_or(Reply::NotLeader)?;
        let state = &mut self.state;
        state.time = time;
        let revision_match = callers::with_one_off(run, state, |one_off, state| {
            revisions::handle_module_scan(&task, run, module_scan, one_off, state)
        });
        let uses_desired = revision_match == revisions::RunRevisionMatch::UsesDesired;
        definitions::apply_registry_changes(uses_desired.then_some(&task), &mut self.runs, &self.recovery, state);
        if uses_desired {
            state.tasks.run(run).record_uses_current_revision();
        }
        if state.term.revisions.for_run(run).is_none() && !definitions::uses_local_config(state) {
            return Err(Reply::Rejected("the task was changed or deleted before its run started".to_owned()));
        }
        let one_off = state.term.callers.one_off_run(run);
        revisions::check_files_are_loaded(&task, one_off, revision_match, state)?;
        let has_submission = one_off.is_some_and(|it| it.submission.is_some());
        revisions::revision_assignment(&task, run, has_submission, state).ok_or(Reply::Done)
    }

    /// Returns the revision of an attempt in progress.
    pub fn revision_for_run(&self, run: RunId) -> Option<&Arc<TaskRevision>> {
        self.state.term.revisions.for_run(run)
    }

    /// Returns the tasks that ran before the cluster stored modules, each with the agent that ran it last.
    pub fn missing_modules(&self) -> Vec<(TaskSpec, MemberId)> {
        let tasks = self.state.registry.stored_tasks().iter();
        let with_module = tasks.filter(|(_, task)| task.desired().is_some_and(|it| it.spec.module().is_some()));
        let last_runs =
            with_module.filter_map(|(task, _)| revisions::last_run_without_stored_module(task, &self.state));
        last_runs.filter(|(spec, _)| !self.runs.has_task(&spec.name)).collect()
    }

    /// Stores the module that a task from [`Self::missing_modules`] last ran with.
    pub fn handle_last_used_module(
        &mut self,
        task: &TaskName,
        module: ModuleSnapshot,
        content: RevisionContent,
        time: Time,
    ) {
        let state = &mut self.state;
        state.time = time;
        if content.fits() && revisions::last_run_without_stored_module(task, state).is_some() {
            state.reconciler(&definitions::leader_info(state)).adopt_last_module(task, module, content);
            definitions::apply_registry_changes(Some(task), &mut self.runs, &self.recovery, state);
        }
    }

    /// Handles the leader's periodic read of its local module directories, which shows the tasks that need a reload.
    /// Module edits take effect only when a run starts.
    pub fn handle_modules_read(&mut self, module_scans: &ModuleScans, time: Time) {
        self.state.time = time;
        if self.leadership.accepts_changes(&self.state) {
            for (task, module_scan) in module_scans {
                self.state.registry.record_scan(task, module_scan);
            }
        }
    }

    /// Retries the revisions that failed validation, once their retry time has passed, and discards the removed tasks that
    /// can no longer return. Call it every few seconds on the leader.
    pub fn retry_candidates(&mut self, time: Time) {
        self.state.time = time;
        if self.leadership.accepts_changes(&self.state) {
            definitions::retries::advance(&mut self.state);
            self.state.registry.expire_absences(time.wall.as_second());
        }
    }

    /// Whether this agent compares its local modules with its loaded configuration. `-once` and `-inspect` do not need
    /// to.
    pub fn reads_modules(&self) -> bool {
        self.state.settings.mode == Mode::Daemon && !self.state.settings.is_witness
    }

    /// Whether this agent uses its local configuration files and ignores stored revisions.
    pub fn uses_local_config(&self) -> bool {
        definitions::uses_local_config(&self.state) || self.state.settings.is_witness
    }

    // Time and outputs.

    /// Fires the expired timers of all components.
    pub fn handle_timeout(&mut self, time: Time) {
        self.state.time = time;
        let accepts_changes = self.leadership.accepts_changes(&self.state);
        if accepts_changes {
            pausing::handle_timeout(&mut self.state);
        }
        pausing::schedule_expiry_check(accepts_changes, &mut self.state);
        self.state.tasks.handle_timeout(time.moment());
        self.state.recorder.handle_timeout(time.now);
        self.removals.handle_timeout(&mut self.state);
        let is_live = self.leadership.live_lease(time.now).is_some();
        self.delegator.handle_timeout(is_live, &mut self.runs, &mut self.state);
    }

    /// Returns when [`Self::handle_timeout`] is next due, on the `Now::mono` clock.
    pub fn poll_timeout(&self) -> Option<Duration> {
        let state = &self.state;
        let tasks = state.tasks.poll_timeout().map(|(at, _)| at);
        let recovery = self.recovery.poll_timeout();
        let delegator = self.delegator.poll_timeout();
        let deadlines =
            [tasks, state.recorder.poll_timeout(), self.leadership.poll_timeout(state.time.now), recovery, delegator];
        let pushes = state_pushes::poll_timeout(state);
        let other_deadlines =
            [state.term.pause.poll_timeout(), self.removals.poll_timeout(), state.successes.poll_timeout(), pushes];
        deadlines.into_iter().chain(other_deadlines).flatten().chain(state.term.callers.poll_timeout()).min()
    }

    /// Returns the next output. `pending_work` reports the driver's outstanding work after it has processed all earlier
    /// outputs.
    pub fn poll_output(&mut self, pending_work: impl FnOnce() -> PendingWork) -> Option<Output> {
        if !self.state.has_outputs() {
            self.advance();
        }
        if !self.state.has_outputs() {
            self.leadership.advance(pending_work, &self.runs, &mut self.state);
            self.advance();
        }
        self.state.poll_output()
    }

    /// Passes the scheduler's decisions to the other components, and proposes all queued writes.
    fn advance(&mut self) {
        self.leadership.break_tie(&self.runs, &mut self.state);
        loop {
            self.drain_tasks();
            if self.recovery.close_exited(&mut self.state) {
                continue;
            }
            let state = &mut self.state;
            state.defer_events();
            if state.is_recovered && state.recorder.is_ready() && std::mem::take(&mut state.is_snapshot_stale) {
                let snapshot = state.snapshot();
                state.recorder.defer_first(DeferredAction::PublishSnapshot(snapshot));
            }
            let ready_actions = state.flush();
            if ready_actions.is_empty() {
                return;
            }
            for deferred in ready_actions {
                self.perform_deferred(deferred);
            }
        }
    }

    /// Runs the scheduler on the inputs received so far, and processes all its outputs.
    fn drain_tasks(&mut self) {
        let state = &mut self.state;
        loop {
            if state.is_recovered && state.registry.has_changes() {
                definitions::apply_registry_changes(None, &mut self.runs, &self.recovery, state);
            }
            state_pushes::advance(&mut Context::new(&self.leadership, &self.recovery, &mut self.runs, state));
            // No other run may start between a deployment's plan and its apply.
            if !(state.term.callers.has_deployment() && state.tasks.has_one_off_result()) {
                deployment_queue::serve_queued(&mut Context::new(
                    &self.leadership,
                    &self.recovery,
                    &mut self.runs,
                    state,
                ));
                state.tasks.process_changes(state.time.moment());
            }
            applied::record_progress(state);
            let Some(output) = state.tasks.poll_output() else { break };
            match output {
                TaskOutput::Start(mut start) => {
                    self.recovery.close_before_start(&start.run_name, state);
                    if !plans::handle_start(&mut start, state) {
                        state.tasks.handle_run_finished(start.run, task::Outcome::Unchanged, state.time.moment());
                        continue;
                    }
                    start.tick = state.tasks.view().scheduled_time(start.run, state.time.zone);
                    start.workspace = workspaces::for_run(&start.spec, state);
                    start.stops_if_search_denied = start.workspace.is_some() && !state.term.is_denied_search_dismissed;
                    applied::record_start(&start, state);
                    callers::record_preview(&start, state);
                    callers::with_one_off(start.run, state, |one_off, state| {
                        revisions::begin_attempt(&start, one_off, state);
                    });
                    self.delegator.start(start, &mut self.runs, state);
                }
                TaskOutput::Preempt(run) => {
                    self.runs.cancel(run, task::CancelReason::Preempted, None, state);
                }
                TaskOutput::SecretsReadable(task) => definitions::retries::retry_or_defer(&task, state),
                TaskOutput::CheckState(spec) => state.emit(Output::CheckState(spec)),
                TaskOutput::ReportsChanged => state.is_snapshot_stale = true,
                TaskOutput::RequestCompleted { ticket, task, error } => {
                    callers::complete_run_request(ticket, &task, error, state);
                }
                TaskOutput::SyncChanged(task) => applied::record_sync(&task, state),
                TaskOutput::OutOfSync(task, behind) => {
                    let next = state.tasks.view().next(&task).unwrap_or_else(|| Next::wait_for(&behind.reason));
                    state.events.enqueue(&task, TaskEventKind::Behind(behind, next));
                }
                TaskOutput::InSync(task) => state.events.enqueue(&task, TaskEventKind::InSync),
                TaskOutput::HistoryChanged(task) => applied::record_history(&task, state),
                TaskOutput::OneOffFinished { run, outcome } => {
                    let mut one_off_result = state.term.callers.take_result(run);
                    let preview = state.term.callers.take_preview(run);
                    if self.sequence.is_current_run(run) {
                        self.sequence.handle_one_off_finished(outcome, one_off_result.into(), &preview, state);
                    } else if state_pushes::is_push(run, state) {
                        state_pushes::handle_finished(run, &outcome, one_off_result, state);
                    } else {
                        if let Some(OneOffResult::Plan(plan)) = &mut one_off_result {
                            plan.append(&preview);
                        }
                        let mut cx = Context::new(&self.leadership, &self.recovery, &mut self.runs, state);
                        callers::handle_one_off_finished(run, outcome, one_off_result, &mut cx);
                    }
                }
                TaskOutput::TerraformFinished(task, event) => {
                    state.record_terraform_run(&task, event);
                }
                TaskOutput::Log(line) => log(&line),
            }
        }
        callers::respond_blocked(state);
    }

    /// Performs a deferred action now that its writes are committed.
    fn perform_deferred(&mut self, deferred: DeferredAction) {
        let state = &mut self.state;
        match deferred {
            DeferredAction::PublishSnapshot(snapshot) => {
                self.committed_snapshot = Some(snapshot);
                state.emit(Output::Publish);
            }
            DeferredAction::Output(output) | DeferredAction::Event(output) => state.emit(output),
            DeferredAction::Response { id, result, .. } => state.emit(Output::Response(id, result)),
            DeferredAction::Reply(id, reply) => state.emit(Output::Reply(id, reply)),
            DeferredAction::StartJournaled(id, run) => {
                let lease = self.leadership.live_lease(state.time.now);
                self.delegator.handle_start_journaled(id, run, lease, &mut self.runs, state);
            }
            DeferredAction::Adopted(run) => self.delegator.handle_adopted(run),
            DeferredAction::RunEnded(report) => self.runs.report(report, true, state),
        }
    }

    /// Drops or fails a deferred action, because this leader will never learn whether its writes were committed.
    fn abandon_deferred(&mut self, deferred: DeferredAction) {
        let state = &mut self.state;
        match deferred {
            DeferredAction::PublishSnapshot(_) | DeferredAction::Event(_) | DeferredAction::Adopted(_) => {}
            DeferredAction::Output(Output::Finished(_)) => {
                state.emit(Output::Finished(Err(SequenceError::Write(ProposeError::OutcomeUnknown))));
            }
            DeferredAction::Output(output) => state.emit(output),
            DeferredAction::Response { id, fallback_error, .. } => {
                state.emit(Output::Response(id, Err(fallback_error)));
            }
            DeferredAction::Reply(id, _) | DeferredAction::StartJournaled(id, _) => {
                state.emit(Output::Reply(id, Reply::NotLeader));
            }
            DeferredAction::RunEnded(report) => self.runs.report(report, false, state),
        }
    }

    // Accessors for the driver.

    /// Returns the committed task snapshot, or `None` if this agent is not the leader or has not loaded the tasks yet.
    pub fn snapshot(&self) -> Option<&Arc<Snapshot>> {
        let leads_without_lease = self.leadership.epoch().is_some() && self.leadership.lease().is_none();
        if leads_without_lease { None } else { self.committed_snapshot.as_ref() }
    }

    /// Returns this agent's leadership and shutdown state.
    pub fn leadership(&self) -> &LeadershipState {
        &self.leadership
    }

    /// Returns the task registry: this agent's configured tasks, and the records from its last leadership term.
    pub fn registry(&self) -> &TaskRegistry {
        &self.state.registry
    }

    /// Whether this agent is tracking an unfinished run.
    pub fn has_runs(&self) -> bool {
        !self.runs.is_empty()
    }

    /// Whether the run has a process, a pending retry, or a result that has not been reported yet.
    pub fn is_run_open(&self, run: RunId) -> bool {
        self.runs.contains(run) || self.state.tasks.view().is_in_progress(run)
    }

    /// Returns the approved plan that a run in progress must apply. Fails if this leader has no such run on the process
    /// `from`.
    pub fn approved_plan(&self, from: &ExecutorProcess, run: RunId) -> Result<Option<ApprovedPlan>, Reply> {
        let task = self.runs.task_if_executed_by(from, run).ok_or(Reply::NotLeader)?;
        Ok(plans::approved_plan(task, self.runs.get(run).and_then(|attempt| attempt.basis.as_ref()), &self.state))
    }
}

fn log(line: &task::Log) {
    match line.level {
        // The run itself has already logged its success and its duration.
        task::Level::Info if line.run.is_some() => debug!(task = line.task.as_str(), "{}", line.text),
        task::Level::Info => info!(task = line.task.as_str(), "{}", line.text),
        task::Level::Warn => warn!(task = line.task.as_str(), "{}", line.text),
        task::Level::Error => error!(task = line.task.as_str(), "{}", line.text),
    }
}
