//! The state that the coordinator's components share: the in-memory tasks, the write queue and the output queue.
//!
//! [`recorder`] orders the writes, and defers outputs until they are committed. [`successes`] tracks the scheduled
//! commands that succeeded but whose agent failed to store the result.

pub(super) mod events;
pub(super) mod leader_state;
pub(super) mod pending_requests;
pub(super) mod recorder;
pub(super) mod successes;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use quorate_cluster::collections::Collect as _;
use quorate_proto::Epoch;
use tracing::{info, warn};

use self::events::{Events, TaskEventKind};
use self::leader_state::LeaderState;
use self::recorder::{DeferredAction, Recorder};
use self::successes::Successes;
use super::eligibility::EligibilityTracker;
use super::{CallId, ChangeError, ChangeResponse, Mode, Output, Settings, Snapshot, Time};
use crate::cluster::View;
use crate::cluster::version::Feature;
use crate::cluster::view::MemberChange;
use crate::definition::TaskSpec;
use crate::extensible::Unencoded;
use crate::hold::{Hold, HoldChange, Reason};
use crate::journal::JournalEntry;
use crate::records;
use crate::records::plans::PlanView;
use crate::registry::{Adoption, LeaderInfo, LocalConfig, Reconciler, TaskRegistry};
use crate::rules::Rule;
use crate::task::report::RunEvent;
use crate::task::{Assigner, ObstacleKind, RunId, RunKind, TaskName, Tasks};

/// The data that all coordinator components read and modify.
#[derive(Debug)]
pub(super) struct State {
    pub(super) settings: Settings,
    /// The time of the current input.
    pub(super) time: Time,
    pub(super) view: Arc<View>,
    /// Whether this leader has loaded the stored data. Until then, its in-memory state may be stale and is neither
    /// published nor written.
    pub(super) is_recovered: bool,
    /// Whether the configuration was reloaded after this leader started loading the stored data.
    pub(super) is_reloaded: bool,
    /// The registry of tasks and their revisions.
    pub(super) registry: TaskRegistry,
    /// Decides when configuration files change the registry.
    pub(super) adoption: Adoption,
    /// The scheduler, with the tasks' inputs, holds, runs and histories.
    pub(super) tasks: Tasks,
    /// The state of the current leadership term.
    pub(super) term: LeaderState,
    pub(super) eligibility: EligibilityTracker,
    pub(super) successes: Successes,
    pub(super) events: Events,
    pub(super) recorder: Recorder,
    /// Whether the tasks have changed since the last snapshot.
    pub(super) is_snapshot_stale: bool,
    outputs: VecDeque<Output>,
}

impl State {
    pub(super) fn new(settings: Settings, specs: Vec<TaskSpec>, view: Arc<View>, seed: [u8; 32], time: Time) -> Self {
        let mut tasks = Tasks::new(specs.clone(), settings.tasks, seed).with_rules(settings.rules);
        if let Some(executor) = &settings.executor {
            tasks.enable_delegation(Assigner::new(settings.local_id.clone(), executor.clone()));
        }
        if settings.mode != Mode::Daemon {
            tasks.start_only_one_offs(settings.mode == Mode::Once { overrides_guards: true });
        }
        Self {
            recorder: Recorder::new(settings.rules),
            adoption: Adoption::default(),
            registry: TaskRegistry::new(LocalConfig::new(specs, settings.machine.clone()), settings.rules),
            settings,
            time,
            view,
            is_recovered: false,
            is_reloaded: false,
            tasks,
            term: LeaderState::default(),
            eligibility: EligibilityTracker::default(),
            successes: Successes::default(),
            events: Events::default(),
            is_snapshot_stale: false,
            outputs: VecDeque::new(),
        }
    }

    pub(super) fn set_view(&mut self, view: Arc<View>) {
        self.view = view;
        self.tasks.handle_version(&self.view.version);
    }

    /// Drops the leadership term's state. Returns the actions that were waiting for its writes.
    pub(super) fn end_leadership(&mut self) -> VecDeque<DeferredAction> {
        self.is_recovered = false;
        self.term = LeaderState::default();
        self.events.end_term();
        self.eligibility.end();
        self.tasks.handle_lease_lost();
        // Without a watch, the data would silently become stale.
        self.tasks.inputs().clear_results();
        self.emit(Output::Watch(BTreeSet::new()));
        self.recorder.end_term()
    }

    // Outputs.

    /// Queues an output without waiting for a commit. The output must not reveal any task decision.
    pub(super) fn emit(&mut self, output: Output) {
        self.outputs.push_back(output);
    }

    pub(super) fn has_outputs(&self) -> bool {
        !self.outputs.is_empty()
    }

    pub(super) fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// Proposes the next batch if it is due. Returns the deferred actions to release.
    pub(super) fn flush(&mut self) -> VecDeque<DeferredAction> {
        let (batch, released) = self.recorder.flush();
        self.outputs.extend(batch);
        released
    }

    /// Responds to a request that may have made a change, once that change is committed.
    pub(super) fn respond(&mut self, id: CallId, result: Result<ChangeResponse, ChangeError>) {
        self.is_snapshot_stale = true;
        self.recorder.defer(DeferredAction::Response { id, result, fallback_error: ChangeError::LeadershipLost });
    }

    /// Responds to a request that changed nothing. The response is still deferred, because it may reveal an earlier
    /// decision.
    pub(super) fn respond_unchanged(&mut self, id: CallId, result: Result<ChangeResponse, ChangeError>) {
        self.recorder.defer(DeferredAction::Response { id, result, fallback_error: ChangeError::NotLeader });
    }

    /// Starts publishing events, beginning with a replay from the data that this leader loaded.
    pub(super) fn begin_events(&mut self, epoch: Epoch) {
        let snapshot = self.snapshot();
        let replay = self.events.begin_term(epoch, &snapshot);
        self.defer_event(Output::Replay(Box::new(replay)));
    }

    /// Defers the queued events until their writes are committed.
    pub(super) fn defer_events(&mut self) {
        for event in self.events.take(&self.tasks, self.time.wall) {
            self.defer_event(Output::Event(Box::new(event)));
        }
    }

    /// Publishes a member change after all earlier events.
    pub(super) fn publish_member_change(&mut self, change: &MemberChange) {
        if self.events.record_member(change) {
            self.defer_event(Output::MemberEvent(change.clone()));
        }
    }

    /// Defers an event until all earlier writes are committed.
    fn defer_event(&mut self, output: Output) {
        if self.settings.rules.is_enabled(Rule::PublishAfterCommit) {
            self.recorder.defer(DeferredAction::Event(output));
        } else {
            self.emit(output);
        }
    }

    /// Watches exactly the queries that the tasks use. Call it whenever they change.
    pub(super) fn update_watches(&mut self) {
        match self.tasks.definitions().take_changed_queries() {
            Some(queries) => self.emit(Output::AddWatches(queries)),
            None => self.replace_watches(),
        }
    }

    /// Like [`Self::update_watches`], but does a full resync.
    pub(super) fn replace_watches(&mut self) {
        self.tasks.definitions().take_changed_queries();
        let queries = self.tasks.definitions().prune_queries();
        self.emit(Output::Watch(queries));
    }

    /// Has the driver prepare those of these tasks that are disabled, because no run will.
    pub(super) fn prepare_disabled<'a>(&mut self, tasks: impl IntoIterator<Item = &'a TaskName>) {
        let names = tasks.into_iter().filter(|task| !self.registry.entry(task).record.is_enabled());
        let disabled: Vec<_> = names.filter_map(|task| self.registry.task(task)).collect();
        if !disabled.is_empty() && self.settings.mode == Mode::Daemon {
            self.emit(Output::PrepareDisabled(disabled));
        }
    }

    /// Returns a snapshot of the tasks. Does no work for tasks that are unchanged since the last snapshot.
    pub(super) fn snapshot(&mut self) -> Arc<Snapshot> {
        let (tasks, specs) = self.tasks.reports_and_specs();
        Arc::new(Snapshot {
            tasks,
            specs,
            one_off_runs: self.tasks.view().one_off_runs().collect_set(),
            config_differences: self.registry.differences(),
            deleted: self.registry.deleted_task_names(),
            held_back_files: self.term.held_back_files.clone(),
            commits: self
                .view
                .version
                .allows(Feature::DirectoryCommits)
                .then(|| self.term.commits.values().cloned().collect()),
            pause: self.term.pause.current().cloned(),
            plans: self.term.plans.clone(),
            workspace_warnings: self.term.workspace_warnings.clone(),
            removed_task_holds: self.removed_task_holds(),
            revisions: self.registry.stored_tasks().clone(),
            executors: self.tasks.view().executors(),
        })
    }

    // Writes.

    /// Returns the reconciler, which applies configuration changes and submitted revisions to the registry.
    pub(super) fn reconciler<'a>(&'a mut self, leader: &'a LeaderInfo) -> Reconciler<'a> {
        Reconciler::new(&mut self.registry, &mut self.adoption, leader)
    }

    /// Triggers tasks whose definition changed. The next leader runs them too, even if their last run was canceled.
    pub(super) fn trigger_changed(&mut self, tasks: &[&TaskName]) {
        for task in tasks {
            self.clear_cancellation(task);
        }
        self.tasks.definitions().handle_reload(tasks.iter().copied(), self.time.moment());
    }

    /// Writes the journal entry of a task.
    pub(super) fn record_run(&mut self, task: &TaskName, entry: &JournalEntry) {
        self.recorder.write(records::journal::entries(task, entry));
    }

    /// Deletes the stored cancellation of a task that a reload has triggered, so that a later leader runs it too.
    pub(super) fn clear_cancellation(&mut self, task: &TaskName) {
        if self.tasks.histories().clear_cancellation(task) {
            self.recorder.write([records::CANCELLATION.delete(task)]);
        }
    }

    /// Persists the result of a manual Terraform command. Returns whether it was not already recorded.
    pub(super) fn record_terraform_run(&mut self, task: &TaskName, event: RunEvent) -> bool {
        if !self.is_recovered || !self.registry.is_known(task) {
            return false;
        }
        let runs = &mut self.term.entry(task).terraform_runs;
        let is_new = runs.add(event);
        self.recorder.write(is_new.then(|| records::TERRAFORM_RUNS.put(task, runs)));
        is_new
    }

    /// Records and publishes a task's plan, or the decision on it. The caller must persist it.
    pub(super) fn set_plan(&mut self, task: &TaskName, plan: PlanView) {
        let plan = Arc::new(plan);
        self.tasks.requests().set_approved(task, plan.is_approved());
        self.events.enqueue(task, TaskEventKind::Plan(plan.clone()));
        self.term.plans.insert(task.clone(), plan);
        self.update_plan_obstacles(task);
        self.is_snapshot_stale = true;
    }

    /// Drops the plan of a task. Returns whether it had one. The caller deletes its records.
    pub(super) fn take_plan(&mut self, task: &TaskName) -> bool {
        self.delete_plan_parts(task);
        self.term.entry(task).plan_basis = None;
        let Some(plan) = self.term.plans.remove(task) else { return false };
        self.tasks.requests().set_approved(task, false);
        self.events.enqueue(task, TaskEventKind::PlanRemoved(plan));
        self.update_plan_obstacles(task);
        self.is_snapshot_stale = true;
        true
    }

    /// Updates the task's `Approval` and `Rejected` obstacles from its plan.
    pub(super) fn update_plan_obstacles(&mut self, task: &TaskName) {
        self.tasks.obstacles().clear_obstacle(task, ObstacleKind::Approval);
        self.tasks.obstacles().clear_obstacle(task, ObstacleKind::Rejected);
        let basis = self.term.get(task).and_then(|it| it.plan_basis.as_ref());
        if let Some(obstacle) = self.term.plan(task).and_then(|plan| plan.obstacle(task, basis)) {
            self.tasks.obstacles().set_obstacle(task, obstacle);
        }
    }

    /// Deletes the stored parts of a plan that is being deleted or replaced.
    pub(super) fn delete_plan_parts(&mut self, task: &TaskName) {
        if let Some(parts) = self.term.entry(task).plan_parts.take() {
            self.recorder.write(parts.delete());
        }
    }

    // Holds.

    /// Updates and persists a task's holds. An operator's dismissal goes through `workspaces::dismiss_holds`.
    pub(super) fn change_holds(&mut self, task: &TaskName, change: &HoldChange) {
        let mut change = change.clone();
        if let HoldChange::Supersede { hold, writers } = &change {
            match hold.superseded(task).filter(|_| self.are_applies(task, writers)) {
                Some(warning) => self.change_holds(task, &HoldChange::Place(warning)),
                None => change = HoldChange::Place(hold.clone()),
            }
        }
        if let HoldChange::Place(hold) = &mut change
            && let Some(warning) = self.as_lost_apply(task, hold)
        {
            *hold = warning;
        }
        let mut holds = self.tasks.view().task_holds(task).to_vec();
        // A task is not in the registry during the run that creates it.
        let spec = self.registry.revision(task).map(|revision| &revision.spec).or_else(|| self.tasks.view().spec(task));
        let holds_lost_apply = spec.is_some_and(|spec| spec.run.holds_lost_apply);
        if let HoldChange::Place(hold @ Hold { reason: Reason::LostApply, run: Some(_), .. }) = &mut change {
            hold.blocks |= holds_lost_apply;
            let open_apply = self.term.workspaces.get(task).and_then(|workspace| workspace.usage.open_apply.as_ref());
            if let Some(apply) = open_apply.filter(|apply| hold.is_from(apply.run, &apply.agent)) {
                hold.resources.0.extend(&apply.resources);
            }
            hold.hold_if_repeated(&holds);
        } else if let HoldChange::Withdraw { run, agent } = &change {
            // The apply that made a repeated loss a hold has lost nothing after all.
            for hold in holds.iter_mut().filter(|hold| hold.reason == Reason::LostApply && hold.is_from(*run, agent)) {
                hold.blocks &= holds_lost_apply;
            }
        }
        if matches!(change, HoldChange::Dismiss | HoldChange::Release(Reason::OutdatedFiles))
            && holds.iter().any(|hold| hold.reason == Reason::OutdatedFiles)
        {
            self.registry.mark_changed(task);
        }
        if self.term.is_undecodable(task) || !change.clone().apply(&mut holds, self.time.wall.as_millisecond()) {
            return;
        }
        if let HoldChange::Place(hold) = change {
            let kind = if hold.blocks { "hold" } else { "warning" };
            warn!(task = task.as_str(), reason = hold.reason.as_str(), "{kind} placed on task: {}", hold.summary());
        } else {
            info!(task = task.as_str(), left = holds.len(), "task hold or warning released");
        }
        self.record_holds(task, &holds);
    }

    /// Returns the lost-apply warning that replaces an unsaved-state hold once a later apply has succeeded. Any duplicate
    /// resources already exist by then, so holding the task would not help.
    pub(super) fn as_lost_apply(&self, task: &str, hold: &Hold) -> Option<Hold> {
        if hold.reason != Reason::UnsavedState || !self.settings.rules.is_enabled(Rule::LaterApplyEndsHold) {
            return None;
        }
        self.tasks.view().history(task)?.success_after(hold.run?)?;
        hold.superseded(task)
    }

    /// Whether none of these runs was an operator's Terraform command, whose edit an unsaved state may contradict (X4).
    fn are_applies(&self, task: &str, runs: &[RunId]) -> bool {
        let mut commands = self.term.get(task).into_iter().flat_map(|it| it.terraform_runs.events());
        self.settings.rules.is_enabled(Rule::LaterApplyEndsHold) && !commands.any(|event| runs.contains(&event.id))
    }

    /// Returns the holds for the unsaved states of a task name, with advice that also applies once the task is removed.
    pub(super) fn unsaved_holds(&self, task: &TaskName) -> Vec<Hold> {
        let holds = self.tasks.view().task_holds(task).iter().filter(|hold| hold.reason == Reason::UnsavedState);
        holds.map(|hold| if self.registry.has(task) { hold.clone() } else { hold.for_removed_task(task) }).collect()
    }

    /// Returns the unsaved states that removed tasks left for a backend. No task report has these holds.
    fn removed_task_holds(&self) -> BTreeMap<TaskName, Vec<Hold>> {
        let removed_tasks = self.term.pushes.keys().filter(|task| !self.registry.has(task));
        // Addresses need the operate role, and the advice does not use them.
        let without_resources = |hold| Hold { resources: Unencoded::default(), ..hold };
        let holds = removed_tasks.map(|task| {
            (task.clone(), self.unsaved_holds(task).into_iter().map(without_resources).collect::<Vec<_>>())
        });
        holds.filter(|(_, holds)| !holds.is_empty()).collect_map()
    }

    /// Replaces a task's holds: persists them, publishes the changes, and blocks or unblocks the task.
    pub(super) fn record_holds(&mut self, task: &TaskName, holds: &[Hold]) {
        self.recorder.write([records::holds_entry(task, holds)]);
        if self.registry.has(task) {
            self.events.record_holds(task, self.tasks.view().task_holds(task), holds);
        }
        self.set_holds(task, holds);
    }

    /// Blocks or unblocks a task according to its stored holds.
    pub(super) fn set_holds(&mut self, task: &TaskName, holds: &[Hold]) {
        self.tasks.obstacles().set_holds(task, holds, self.time.moment());
        if !self.settings.stores_terraform_state {
            self.term.schedule_push(task, holds, self.time.now.mono);
            self.is_snapshot_stale |= !self.registry.has(task);
        }
    }

    // Checks.

    /// Rejects changes to a task with a record that this agent cannot decode.
    pub(super) fn check_decodable(&self, task: &TaskName) -> Result<(), ChangeError> {
        self.term
            .get(task)
            .and_then(|it| it.undecodable_key.as_ref())
            .map_or(Ok(()), |key| Err(ChangeError::Conflict(undecodable_message(task, key))))
    }

    /// Rejects a run request that a long-lived obstacle would block.
    pub(super) fn admit(&self, spec: &TaskSpec, run: RunKind, force: bool) -> Result<(), ChangeError> {
        let blockers = self.tasks.view().request_blockers(spec, run, force, self.time.moment());
        let Some(obstacle) = blockers.first() else { return Ok(()) };
        Err(ChangeError::blocked_by(&spec.name, &self.tasks.view().advice_for(&spec.name, obstacle)))
    }

    /// Blocks the tasks with a record that this agent cannot decode.
    pub(super) fn block_undecodable_tasks(&mut self) {
        for (task, key) in self.term.undecodable() {
            let obstacle = ObstacleKind::Unreadable
                .cleared_by(format!("quorate task delete {task}"), undecodable_message(task, key));
            self.tasks.obstacles().set_obstacle(task, obstacle);
        }
    }

    /// Rejects a task that the cluster version does not support, because an older leader would run it without its
    /// options.
    pub(super) fn check_version(&self, spec: &TaskSpec) -> Result<(), ChangeError> {
        self.tasks.view().check_version(spec).map_err(|error| ChangeError::Conflict(error.to_string()))
    }
}

/// Explains why a task with an undecodable record does not run.
fn undecodable_message(task: &TaskName, key: &str) -> String {
    format!(
        "the stored record {key:?} cannot be read, so task '{task}' is left as it is: a newer version may have written \
         it. Upgrade this agent, or delete the task, which leaves its resources unmanaged"
    )
}
