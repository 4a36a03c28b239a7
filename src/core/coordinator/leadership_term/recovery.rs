//! Failover recovery: a new leader loads the stored tasks and resolves the runs whose exit was never observed.
//!
//! Nothing starts until the stored data is loaded (R8). A task with an interrupted run waits until that run is
//! guaranteed to have exited, even if the task is deleted and recreated. The run is then closed in the journal and
//! recorded as an event.
//!
//! Unreadable data is never treated as missing. A leader that cannot decrypt the stored tasks starts nothing and gives
//! up leadership. An undecodable record blocks its task.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use jiff::Timestamp;
use quorate_cluster::collections::Collect as _;
use quorate_proto::identity::AgentRole;
use quorate_proto::{Epoch, MemberId};
use tracing::{debug, info};

use super::after_restore::AfterRestore;
use crate::cluster::leadership::{PastLeaders, ReleasedEpochs};
use crate::cluster::member::MemberState;
use crate::coordinator::Output;
use crate::coordinator::definitions::{self, desired, rollout};
use crate::coordinator::requests::pausing::{self, StoredPause};
use crate::coordinator::runs::{Runs, applied, detached_runs, plans};
use crate::coordinator::state::State;
use crate::coordinator::state::leader_state::LeaderState;
use crate::coordinator::state::recorder::DeferredAction;
use crate::coordinator::state::successes::ReportedSuccess;
use crate::coordinator::workspaces::{self, renames, task_removal};
use crate::definition::spec::Executor;
use crate::delegation::calls::ExecutorProcess;
use crate::delegation::exits::Exit;
use crate::delegation::{DelegationRules, InheritedRun};
use crate::hold::Hold;
use crate::journal::{self, ExitedProcesses, Journal, JournalEntry};
use crate::records::applied::ResidualHistory;
use crate::records::tasks::{StoredTasks, TaskDecoder};
use crate::records::{
    self, CANCELLATION, Cancellation, DRAINED, Owner, RUN_REQUEST, RunRequest, STEPPED_DOWN, StepDownRecord, Values,
    history,
};
use crate::registry::ModuleScans;
use crate::rollout::DependencyProgress;
use crate::rules::Rule;
use crate::task::report::{RunEvent, RunResult};
use crate::task::{AcceptedLoss, PreviousRunWait, RunId, SavedHistory, TaskName, Trigger};
use crate::workspace::Workspace;

/// The maximum number of exited processes to remember.
const MAX_EXITED_PROCESSES: usize = 64;

/// The decoded task data from the store.
#[derive(Debug)]
pub struct RecoveredData {
    /// The task records and revisions.
    pub tasks: StoredTasks,
    /// Each task's run history.
    pub histories: BTreeMap<TaskName, SavedHistory>,
    /// Each task's latest run.
    pub journal: Journal,
    /// What this agent read from its local module directories, added by the driver.
    pub module_scans: ModuleScans,
    /// The tasks that have stored run logs, added by the driver.
    pub tasks_with_logs: Vec<TaskName>,
    /// Each task's holds and warnings.
    pub holds: BTreeMap<TaskName, Vec<Hold>>,
    requests: BTreeMap<TaskName, RunRequest>,
    residual_history: ResidualHistory,
    accepted_losses: BTreeMap<TaskName, (u64, AcceptedLoss)>,
    pub(crate) stepped_down: Option<StepDownRecord>,
    cancellations: BTreeMap<TaskName, Cancellation>,
    workspaces: BTreeMap<TaskName, Workspace>,
    after_restore: AfterRestore,
    drained: BTreeSet<MemberId>,
    pause: StoredPause,
    progress: BTreeMap<TaskName, DependencyProgress>,
    ineligible: BTreeSet<MemberId>,
    resignations: BTreeMap<MemberId, records::Resignations>,
    term: LeaderState,
}

impl RecoveredData {
    /// Decodes the values of `records::COORDINATOR_REGISTERS`. This is slow with many tasks, so it happens outside the
    /// state machine.
    pub fn decode(values: &Values) -> Self {
        Self::decode_with(&mut TaskDecoder::default(), values)
    }

    /// Like [`Self::decode`], but reuses the tasks that this decoder has seen before.
    pub fn decode_with(decoder: &mut TaskDecoder, values: &Values) -> Self {
        let mut undecodable = BTreeMap::new();
        let tasks = decoder.read(values, &mut undecodable);
        let cancellations = CANCELLATION.decode_all(values, &mut undecodable);
        let holds = records::HOLDS.decode_all(values, &mut undecodable);
        let accepted_losses = records::ACCEPTED_LOSS.decode_all(values, &mut undecodable);
        let residual_history = ResidualHistory::read(values, &mut undecodable);
        let (mut histories, written_histories) = history::read(values, &mut undecodable);
        records::applied::read_sync(&mut histories, values, &mut undecodable);
        Self {
            tasks,
            histories,
            journal: records::journal::read(values, &mut undecodable),
            module_scans: ModuleScans::new(),
            tasks_with_logs: Vec::new(),
            holds,
            requests: RUN_REQUEST.all(values),
            residual_history,
            accepted_losses,
            stepped_down: STEPPED_DOWN.get(values, ""),
            pause: StoredPause::read(values),
            progress: records::applied::read_progress(values, &mut undecodable),
            cancellations,
            workspaces: records::WORKSPACE.decode_all(values, &mut undecodable),
            after_restore: AfterRestore(records::RESTORE_POINT.get(values, "")),
            drained: DRAINED.scan(values).filter_map(|(member, _)| MemberId::new(member).ok()).collect_set(),
            ineligible: records::INELIGIBLE
                .scan(values)
                .filter_map(|(member, _)| MemberId::new(member).ok())
                .collect_set(),
            resignations: records::RESIGNATIONS
                .scan(values)
                .filter_map(|(member, record)| Some((MemberId::new(member).ok()?, record?)))
                .collect_map(),
            term: LeaderState::read(values, written_histories, undecodable),
        }
    }
}

/// An interrupted run from a previous leader.
#[derive(Debug)]
pub(crate) struct PreviousRun {
    pub(crate) run: JournalEntry,
    /// When the run is guaranteed to have exited, on the `Now::mono` clock.
    pub(crate) exit_deadline: Duration,
}

/// The progress of a failover: loading the stored data, and waiting for previous leaders' runs to exit.
#[derive(Debug, Default)]
pub(crate) struct Recovery {
    /// When the latest lease started.
    lease_started_at: Duration,
    released: ReleasedEpochs,
    past_leaders: PastLeaders,
    /// Processes that were recently reported to have exited along with all their runs.
    exited_processes: ExitedProcesses,
    /// Interrupted runs that have no event yet, keyed by task.
    previous_runs: BTreeMap<TaskName, PreviousRun>,
}

impl Recovery {
    /// Records what the cluster knows about previous leaders, and has the driver read the stored data.
    pub(crate) fn begin(
        &mut self,
        epoch: Epoch,
        released: ReleasedEpochs,
        past_leaders: PastLeaders,
        state: &mut State,
    ) {
        self.lease_started_at = state.time.now.mono;
        self.released = released;
        self.past_leaders = past_leaders;
        state.emit(Output::Recover(epoch));
    }

    pub(crate) fn end_term(&mut self) {
        self.previous_runs.clear();
    }

    /// Replaces the in-memory tasks with the stored ones, applies changes from this agent's configuration, and gives
    /// the scheduler the lease. `executors` lists the members that have reported to this leader so far.
    pub(crate) fn fail_over(
        &mut self,
        epoch: Epoch,
        stored: RecoveredData,
        executors: BTreeMap<MemberId, Executor>,
        runs: &mut Runs,
        state: &mut State,
    ) {
        let RecoveredData { mut histories, journal, requests, cancellations, drained, .. } = stored;
        let now = state.time.moment();
        state.is_recovered = true;
        state.is_snapshot_stale = true;
        state.term = stored.term;
        state.term.record_last_agents(&histories, &journal);
        let restores_holds = state.settings.rules.is_enabled(Rule::HoldOutlivesLeader);
        let mut after_restore = stored.after_restore;
        let mut holds = after_restore.complete(stored.holds, state);
        workspaces::recover(stored.workspaces, &mut holds, state);
        if restores_holds {
            for (task, holds) in holds {
                state.set_holds(&task, &holds);
            }
        }
        // Must happen before the first task is written, because a cluster with a task is not considered new.
        pausing::recover(stored.pause, state);
        let due_since: BTreeMap<TaskName, Option<i64>> = stored.tasks.due_since().collect_map();
        let is_obsolete =
            |task: &TaskName, run| due_since.get(task).is_some_and(|since| predates_schedule(run, *since));
        let obsolete_runs: BTreeSet<&TaskName> = journal
            .0
            .iter()
            .filter(|(task, run)| is_obsolete(task, run) || after_restore.started_before_restore(run, state))
            .map(|(task, _)| task)
            .collect_set();
        definitions::fail_over(stored.tasks, stored.module_scans, state);
        task_removal::delete_leftovers(&stored.tasks_with_logs, &journal, &histories, state);
        renames::detect_renames(&state.registry.added_task_names(), Some(&histories), state);
        applied::recover(stored.residual_history, &mut histories, state);
        state.eligibility.restore(stored.ineligible);
        state.eligibility.restore_resignations(stored.resignations);
        for (task, stored_task) in state.registry.stored_tasks() {
            histories.entry(task.clone()).or_default().due_since = stored_task.record.due_since();
        }
        after_restore.correct_histories(&mut histories, &journal, state);
        let last_executors = journal.0.iter().map(|(task, run)| (task.clone(), run.agent.clone())).collect_map();
        let members = state.view.members.iter();
        let live_agents = members.filter(|it| it.state == MemberState::Alive && it.role == AgentRole::Agent);
        let live_agents = live_agents.filter(|it| state.view.version.may_execute(&it.id));
        state.tasks.failover().begin_delegation(
            last_executors,
            drained,
            live_agents.map(|it| it.id.clone()).collect_set(),
            executors,
            now,
        );

        // These tasks run even if nothing changed, because a run was requested, or was interrupted without being
        // canceled.
        let interrupted = journal.0.iter().filter(|(_, run)| run.is_interrupted() && !run.is_non_applying());
        let mut due_tasks: BTreeSet<TaskName> = interrupted.map(|(task, _)| task.clone()).collect_set();
        due_tasks.retain(|task| {
            !obsolete_runs.contains(task) || !state.registry.task(task).is_some_and(|it| it.runs_only_on_schedule())
        });
        for (task, cancellation) in cancellations {
            let latest = newest_apply(journal.0.get(&task), histories.get(&task));
            if let Some(cancelled) = cancellation.into_cancelled_run(latest) {
                due_tasks.remove(&task);
                histories.entry(task).or_default().cancelled = Some(Box::new(cancelled));
            }
        }
        due_tasks.extend(requests.keys().cloned());
        state.tasks.failover().restore(histories, &due_tasks);
        desired::backfill_applied_revisions(state);
        plans::recover(state);
        for (task, RunRequest { ticket, requested_by }) in requests {
            let accepted_loss = stored.accepted_losses.get(&task).filter(|(loss_ticket, _)| *loss_ticket == ticket);
            state.tasks.failover().restore_run_request(
                &task,
                ticket,
                requested_by,
                accepted_loss.map_or(AcceptedLoss::Nothing, |(_, it)| it.clone()),
            );
        }

        rollout::recover(stored.progress, &journal, epoch, state);
        let unfinished = self.load_previous_runs(epoch, journal, state);
        state.tasks.failover().reserve_capacity(self.adoptable_runs(now.mono));
        definitions::finish_failover(runs, self, state);
        let since = self.lease_started_at;
        let tasks = state.tasks.view().all_specs().count();
        state.emit(Output::FailoverComplete { epoch, since, tasks, unfinished: unfinished.len() });
        renames::read_states(state);
        state.block_undecodable_tasks();
        state.tasks.handle_lease(epoch, unfinished, now);
        pausing::continue_forced(state);
        state.replace_watches();
        state.prepare_disabled(&state.registry.names());
    }

    /// Loads the journal. Returns the runs that may still be running.
    fn load_previous_runs(&mut self, epoch: Epoch, journal: Journal, state: &mut State) -> Vec<PreviousRunWait> {
        let time_since_superseded = |epoch| self.past_leaders.time_since_superseded(epoch, self.lease_started_at);
        let unfinished =
            journal::unfinished_runs(&journal, &self.released, &self.exited_processes, epoch, time_since_superseded)
                .into_iter();
        let unfinished = unfinished.map(|journal::UnfinishedRun { task, wait, text }| {
            debug!(task = task.as_str(), ?wait, "{text}");
            PreviousRunWait { task, until: self.lease_started_at + wait, text }
        });
        let mut unfinished: Vec<_> = unfinished.collect();
        let deadlines: BTreeMap<&TaskName, Duration> = unfinished.iter().map(|it| (&it.task, it.until)).collect_map();
        // A run that is journaled as finished may have no event, because its next attempt never started.
        for (task, run) in journal.0.into_iter().filter(|(_, run)| run.is_interrupted() && run.epoch < epoch) {
            if !run.finished && reported_success(&run, state).is_none() {
                let id = run.run;
                let agent = run.agent.clone();
                state.emit(Output::RunFound { task: task.clone(), run: id, agent, epoch });
            }
            let exit_deadline = deadlines.get(&task).copied().unwrap_or(self.lease_started_at);
            // A restore brings back a deleted task without updating the journal.
            let task_was_deleted = run.belongs_to_deleted_task() || state.tasks.view().belongs_to_deleted_task(run.run);
            let belongs_to_task = state.registry.is_known(&task) && !task_was_deleted;
            state.term.entry(&task).expects_previous_result = belongs_to_task;
            self.previous_runs.insert(task, PreviousRun { run, exit_deadline });
        }
        self.close_succeeded(state);
        unfinished.retain(|it| it.until > state.time.now.mono && self.previous_runs.contains_key(&it.task));
        unfinished
    }

    /// Returns the delegated runs that may continue under this leader, with their executors.
    fn adoptable_runs(&self, now: Duration) -> BTreeMap<RunId, MemberId> {
        let active = self.previous_runs.values().filter(|it| it.exit_deadline > now).map(|it| &it.run);
        let delegated = active.filter(|entry| entry.placement.is_some() && !is_inspection(entry));
        delegated.map(|entry| (entry.run, entry.agent.clone())).collect_map()
    }

    /// Returns the previous leader's run that a task with this name must wait for.
    pub(crate) fn possibly_active_run(&self, task: &TaskName, state: &State) -> Option<&PreviousRun> {
        self.previous_runs.get(task).filter(|it| it.exit_deadline > state.time.now.mono)
    }

    /// Whether this task name's journal entry is still needed for a previous leader's run.
    pub(crate) fn has_previous_run(&self, task: &TaskName) -> bool {
        self.previous_runs.contains_key(task)
    }

    /// Stops waiting for a run so that it can continue under this leader, if its task is waiting for exactly that run
    /// (D7). Runs from before a snapshot restore are never taken over.
    pub(crate) fn adopt(
        &mut self,
        task: &TaskName,
        run: RunId,
        process: &ExecutorProcess,
        state: &State,
    ) -> Option<PreviousRun> {
        let PreviousRun { run: journaled_run, exit_deadline } = self.previous_runs.get(task)?;
        let id = journaled_run.run;
        let executor = journaled_run.agent.clone();
        let inherited = InheritedRun {
            run: id,
            executor,
            boot: journaled_run.placement.as_ref()?.boot,
            exit_deadline: *exit_deadline,
        };
        let is_match =
            inherited.may_be_adopted(DelegationRules::default(), run, &process.id, process.boot, state.time.now.mono);
        let belongs_to_task =
            state.registry.has(task) && state.term.get(task).is_some_and(|it| it.expects_previous_result);
        let can_continue = belongs_to_task
            && !is_inspection(journaled_run)
            && journaled_run.epoch >= state.view.restore_epoch
            && !state.tasks.view().has_run(task)
            && !state.term.is_undecodable(task);
        if is_match && can_continue { self.previous_runs.remove(task) } else { None }
    }

    /// Stops waiting for the runs that an agent started under this epoch, because it reported that they all exited.
    pub(crate) fn handle_released(&mut self, epoch: Epoch, agent: &MemberId, state: &mut State) {
        self.released.insert((epoch, agent.clone()));
        self.stop_waiting(agent, state, |run| run.placement.is_none() && run.epoch == epoch);
    }

    /// Closes a previous leader's run after its agent reports the exit. The agent has already reported any lost apply.
    /// A delegated run is taken over instead, unless it never got permission to start a process.
    pub(crate) fn handle_exit(&mut self, task: &TaskName, run: RunId, agent: &MemberId, exit: Exit, state: &mut State) {
        let is_match = |previous: &PreviousRun| {
            previous.run.run == run
                && previous.run.agent == *agent
                && (previous.run.placement.is_none() || exit.time_since_exit.is_none())
        };
        if self.previous_runs.get(task).is_some_and(is_match)
            && let Some(previous) = self.previous_runs.remove(task)
        {
            log_reported_exit(task, &previous.run);
            close_run(task, &previous.run, state);
            state.recorder.end_decision();
            state.tasks.failover().end_wait_for_previous_run(task);
        }
    }

    /// Stops waiting for a previous leader's inspection when its executor reports that it finished. Other runs are
    /// taken over first.
    pub(crate) fn handle_unknown_end(&mut self, run: RunId, agent: &MemberId, state: &mut State) {
        self.stop_waiting(agent, state, |journaled_run| journaled_run.run == run && is_inspection(journaled_run));
    }

    /// Stops waiting for an executor process's runs, because its guardian reported that they all exited.
    pub(crate) fn handle_process_ended(&mut self, process: &ExecutorProcess, state: &mut State) {
        if self.exited_processes.len() >= MAX_EXITED_PROCESSES {
            self.exited_processes.pop_first();
        }
        self.exited_processes.insert((process.id.clone(), process.boot));
        self.stop_waiting(&process.id, state, |run| run.placement.as_ref().is_some_and(|it| it.boot == process.boot));
    }

    /// Stops waiting for an agent's exited runs. A run that used its whole grace period was killed, so its task gets a
    /// warning.
    fn stop_waiting(&mut self, agent: &MemberId, state: &mut State, has_exited: impl Fn(&JournalEntry) -> bool) {
        let now = state.time.now;
        for (task, previous) in &mut self.previous_runs {
            if previous.run.agent == *agent && has_exited(&previous.run) && previous.exit_deadline > now.mono {
                previous.exit_deadline = now.mono;
                let epoch = previous.run.epoch;
                let elapsed = now.mono.saturating_sub(self.lease_started_at)
                    + self.past_leaders.time_since_superseded(epoch, self.lease_started_at);
                if previous.run.changes_resources()
                    && journal::exhausted_grace(Duration::from_millis(previous.run.grace_ms), elapsed)
                {
                    workspaces::record_lost_apply(task, previous.run.run, agent, state);
                }
                log_reported_exit(task, &previous.run);
                state.tasks.failover().end_wait_for_previous_run(task);
            }
        }
    }

    /// Closes the runs that turn out to have succeeded, so that their tasks neither wait for them nor repeat them
    /// (O16).
    pub(crate) fn close_succeeded(&mut self, state: &mut State) {
        let has_succeeded = |_: &TaskName, it: &mut PreviousRun| reported_success(&it.run, state).is_some();
        for (task, previous) in self.previous_runs.extract_if(.., has_succeeded).collect::<Vec<_>>() {
            close_run(&task, &previous.run, state);
            state.recorder.end_decision();
            state.tasks.failover().end_wait_for_previous_run(&task);
        }
    }

    /// Closes the runs that are now guaranteed to have exited. Returns whether there were any.
    pub(crate) fn close_exited(&mut self, state: &mut State) -> bool {
        let now = state.time.now.mono;
        let exited_runs: Vec<(TaskName, PreviousRun)> =
            self.previous_runs.extract_if(.., |_, it| it.exit_deadline <= now).collect();
        for (task, previous) in &exited_runs {
            self.assume_exited_unless_reported(task, &previous.run, state);
            close_run(task, &previous.run, state);
            state.recorder.end_decision();
        }
        !exited_runs.is_empty()
    }

    /// Closes the interrupted run of a task that is starting again. That run must have exited, or the task would still
    /// be waiting.
    pub(crate) fn close_before_start(&mut self, task: &TaskName, state: &mut State) {
        if let Some(previous) = self.previous_runs.remove(task) {
            self.assume_exited_unless_reported(task, &previous.run, state);
            close_run(task, &previous.run, state);
        }
    }

    /// Assumes that a run has exited, although its exit was neither journaled nor reported by a guardian. An apply is
    /// then considered lost.
    fn assume_exited_unless_reported(&self, task: &TaskName, run: &JournalEntry, state: &mut State) {
        let JournalEntry { epoch, agent, finished, .. } = run;
        let exit_reported = match &run.placement {
            Some(placement) => self.exited_processes.contains(&(agent.clone(), placement.boot)),
            None => self.released.contains(&(*epoch, agent.clone())),
        };
        if *finished || exit_reported {
            return;
        }
        detached_runs::assume_exited(task, run, state);
        if run.changes_resources() {
            workspaces::record_lost_apply(task, run.run, agent, state);
        }
    }

    pub(crate) fn poll_timeout(&self) -> Option<Duration> {
        self.previous_runs.values().map(|it| it.exit_deadline).min()
    }
}

fn log_reported_exit(task: &TaskName, JournalEntry { epoch, agent, .. }: &JournalEntry) {
    info!(task = task.as_str(), %epoch, member = %agent, "agent reported that the interrupted run exited");
}

/// Whether a run is for a scheduled time or request from before its task was recreated, enabled or rescheduled.
fn predates_schedule(run: &JournalEntry, due_since: Option<i64>) -> bool {
    run.start.as_ref().is_some_and(|start| {
        let start_second = Some(start.at.div_euclid(1_000_000));
        match Trigger::parse(&start.trigger) {
            Some(Trigger::Schedule | Trigger::Failover) => start_second <= due_since,
            // A request that creates or enables a task starts its run within the same second.
            _ => start_second < due_since,
        }
    })
}

/// Returns a task's latest run, ignoring inspections and checks, which overwrite its journal entry.
fn newest_apply(run: Option<&JournalEntry>, history: Option<&SavedHistory>) -> Option<RunId> {
    let journaled_run = run.filter(|run| !run.is_non_applying()).map(|run| run.run);
    let Some((latest, events)) = history.and_then(|it| Some((it.events.front()?, &it.events))) else {
        return journaled_run;
    };
    // A run that is canceled early has an event but no journal entry, so the journal still contains an earlier run.
    let is_superseded = |journaled_run: &RunId| {
        latest.result == RunResult::Cancelled && events.iter().any(|event| event.id == *journaled_run)
    };
    journaled_run.filter(|journaled_run| !is_superseded(journaled_run)).or(Some(latest.id))
}

/// Returns the success report, if this agent received one, for a run that is not journaled as finished.
fn reported_success(run: &JournalEntry, state: &State) -> Option<ReportedSuccess> {
    if run.finished { None } else { state.successes.for_run(run.run) }
}

/// Closes an interrupted run in the journal and records its event.
fn close_run(task: &TaskName, run: &JournalEntry, state: &mut State) {
    let success = reported_success(run, state);
    state.tasks.failover().release_previous_run(task, run.run, success.is_some());
    applied::record_progress(state);
    let Some(epoch) = state.recorder.epoch() else { return };
    if state.term.is_undecodable(task) {
        return;
    }
    if !state.registry.is_known(task) {
        return state.recorder.write(records::delete_owned(Owner::Run, task));
    }
    if !std::mem::take(&mut state.term.entry(task).expects_previous_result) {
        // The run belongs to a deleted task with the same name, so the new task neither records nor repeats it.
        let mut finished_entry = run.clone().into_finished(false);
        finished_entry.mark_task_deleted();
        return state.record_run(task, &finished_entry);
    }
    if !run.finished {
        let interrupted = !run.is_non_applying() && success.is_none();
        state.record_run(task, &run.clone().into_finished(interrupted));
    }
    let Some(event) = interrupted_event(run, state.time.wall) else { return };
    let revisions = state.registry.entry(task);
    let revision = run.revision.map_or_else(|| revisions.current(), |number| revisions.revision_by_number(number));
    let event = RunEvent { revision: revision.and_then(|revision| revision.id()), ..event };
    let id = event.id;
    let prefix = if success.is_some() { "success, although" } else { "interrupted:" };
    let line = format!("{prefix} {LEADER_LOST}");
    // Read-only runs produce no event. Among them, only drift checks have a log, which must also be closed.
    let has_log = match Trigger::parse(&event.trigger) {
        _ if let Some(ReportedSuccess { success, received_at, .. }) = success => {
            let agent = &run.agent;
            info!(task = task.as_str(), run = %id, member = %agent, "previous leader's run succeeded");
            // This agent's clock may be behind the previous leader's.
            let end_time = received_at.max(event.start_time);
            let exit_code = Some(0);
            let event = RunEvent { result: RunResult::Success, end_time, error: None, exit_code, ..event };
            state.tasks.failover().record_late_success(task, event, success.ticket, state.time.moment())
        }
        Some(Trigger::Terraform) => state.record_terraform_run(task, event),
        Some(Trigger::Destroy) => state.tasks.failover().record_previous_run(task, event),
        trigger if run.is_non_applying() => trigger == Some(Trigger::DriftCheck) && !run.finished,
        _ => state.tasks.failover().record_previous_run(task, event),
    };
    if has_log {
        state.recorder.defer(DeferredAction::Output(Output::CloseLog { epoch, task: task.clone(), run: id, line }));
    }
}

const LEADER_LOST: &str = "its leader was lost before the run finished";

/// Builds the event for an interrupted run, if its start is known.
fn interrupted_event(run: &JournalEntry, end_time: Timestamp) -> Option<RunEvent> {
    let start = run.start.as_ref()?;
    let started_at = Timestamp::from_microsecond(start.at).ok()?;
    Some(RunEvent {
        end_time,
        error: Some(LEADER_LOST.to_owned()),
        agent: Some(run.agent.clone()),
        revision_number: run.revision,
        ..RunEvent::new(run.run, RunResult::Interrupted, &start.trigger, run.epoch.0, started_at)
    })
}

/// Whether this delegated run is an inspection. Inspections are never taken over, because their caller was lost with
/// the leader.
fn is_inspection(run: &JournalEntry) -> bool {
    run.start.as_ref().is_some_and(|it| it.is_non_applying && it.trigger != Trigger::DriftCheck.as_str())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entered(number: u128, is_non_applying: bool) -> JournalEntry {
        let run = RunId::from_u128(number);
        let agent = MemberId::new("a1").unwrap();
        let start = Some(journal::JournalStart { trigger: "request".to_owned(), at: 0, is_non_applying });
        JournalEntry { start, ..JournalEntry::new(Epoch(1), run, agent, 0).into_finished(false) }
    }

    #[test]
    fn an_interrupted_run_event_has_the_revision_number() {
        let lost = JournalEntry { revision: Some(3), ..entered(1, false) };
        assert_eq!(interrupted_event(&lost, Timestamp::UNIX_EPOCH).unwrap().revision_number, Some(3));
    }

    #[test]
    fn a_tick_from_before_the_creation_of_a_task_is_not_repeated() {
        let run = |trigger: &str| {
            let start = journal::JournalStart { trigger: trigger.to_owned(), at: 9_000_021, is_non_applying: false };
            JournalEntry { start: Some(start), ..entered(1, false) }
        };
        let is_inherited = |due_since| predates_schedule(&run("schedule"), due_since);
        assert_eq!([None, Some(8), Some(9), Some(10)].map(is_inherited), [false, false, true, true]);
        assert_eq!([9, 10].map(|since| predates_schedule(&run("request"), Some(since))), [false, true]);
    }

    #[test]
    fn a_run_that_was_cancelled_before_its_journal_entry_is_the_newest() {
        let event = |number| interrupted_event(&entered(number, false), Timestamp::UNIX_EPOCH).unwrap();
        let events = [RunEvent { result: RunResult::Cancelled, ..event(2) }, event(1)].into();
        let history = SavedHistory { events, ..SavedHistory::default() };
        let latest = |in_journal| newest_apply(Some(&entered(in_journal, false)), Some(&history));
        assert_eq!((latest(1), latest(3)), (Some(RunId::from_u128(2)), Some(RunId::from_u128(3))));
    }

    #[test]
    fn an_inspection_does_not_count_as_the_run_after_a_cancelled_one() {
        let events = interrupted_event(&entered(1, false), Timestamp::UNIX_EPOCH).into_iter().collect();
        let history = SavedHistory { events, ..SavedHistory::default() };
        let latest = |is_read_only| newest_apply(Some(&entered(2, is_read_only)), Some(&history));
        assert_eq!((latest(true), latest(false)), (Some(RunId::from_u128(1)), Some(RunId::from_u128(2))));
    }

    #[test]
    fn any_record_of_a_task_that_cannot_be_decoded_holds_the_task() {
        let of_task = |it: &&records::Register| it.owner != Owner::Cluster && it.encoding != records::Encoding::Custom;
        let is_read = |it: &&records::Register| it.name != "watched/";
        for register in
            records::COORDINATOR_REGISTERS.iter().filter(of_task).filter(is_read).chain([&records::TASK.register])
        {
            let stored = RecoveredData::decode(&Values::from([(register.key("web"), vec![0xff; 3])]));
            assert_eq!(stored.term.get("web").unwrap().undecodable_key.as_ref(), Some(&register.key("web")));
        }
    }
}
