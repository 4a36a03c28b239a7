//! Adds, changes and removes tasks.

use std::collections::BTreeSet;

use crate::definition::spec::Condition;
use crate::definition::{Cron, Query, TaskSpec};
use crate::rules::{Rule, Rules};
use crate::task::comparison::SyncCheck;
use crate::task::holds::Holds;
use crate::task::outbox::Outbox;
use crate::task::report::RunResult;
use crate::task::scheduler::Scheduler;
use crate::task::sources::Sources;
use crate::task::task_state::{Moment, ReplacedByReload, TaskLifecycle, TaskState};
use crate::task::task_states::{TaskStateId, TaskStates};
use crate::task::timers::Timers;
use crate::task::{Level, Outcome, RevisionKey, TaskError, TaskName, TaskOutput, Trigger};

/// Updates the set of tasks and their definitions, and purges removed tasks from all other parts.
pub(crate) struct DefinitionHandler<'a> {
    pub(super) task_states: &'a mut TaskStates,
    pub(super) sources: &'a mut Sources,
    pub(super) holds: &'a mut Holds,
    pub(super) scheduler: &'a mut Scheduler,
    pub(super) timers: &'a mut Timers,
    pub(super) outbox: &'a mut Outbox,
    pub(super) rules: Rules,
}

impl DefinitionHandler<'_> {
    /// Applies a new configuration. An existing task keeps its events and its run. Its new settings take effect at its
    /// next start, except for `enabled`, which takes effect immediately. A new task waits for its first trigger. A
    /// removed task starts no more runs, and disappears when its process exits.
    pub(crate) fn replace(&mut self, specs: Vec<TaskSpec>, at: Moment) {
        self.process_due_timers(at);
        self.define_all(specs);
    }

    /// Like [`Self::replace`] with one more task at the end. It does not copy or compare the other tasks.
    pub(crate) fn add(&mut self, spec: TaskSpec, at: Moment) {
        self.process_due_timers(at);
        self.define(spec);
    }

    /// Like [`Self::replace`] with new definitions for some tasks, which keep their positions. An unknown task is added
    /// at the end.
    pub(crate) fn update(&mut self, specs: impl IntoIterator<Item = TaskSpec>, at: Moment) {
        self.process_due_timers(at);
        for spec in specs {
            let Ok(id) = self.task_states.existing_id(&spec.name) else {
                self.define(spec);
                continue;
            };
            self.sources.order.record_definition(&spec);
            let cron = self.parse_schedule(&spec);
            self.task_states
                .redefine(id, |task_state| set_definition(task_state, spec, cron, self.timers.last_checked_at()));
        }
    }

    /// Like [`Self::replace`] without this task, which may be a placeholder that was never created.
    pub(crate) fn remove(&mut self, task: &str, at: Moment) {
        self.process_due_timers(at);
        self.remove_task(task);
    }

    /// Enables or disables a task. Disabling drops a pending trigger, but lets a running process finish. Enabling
    /// starts no run until the next trigger.
    pub(crate) fn set_enabled(&mut self, task: &str, enabled: bool, at: Moment) -> Result<(), TaskError> {
        self.scheduler.lease.ok_or(TaskError::NotLeader)?;
        let id = self.task_states.existing_id(task)?;
        let task_state = &mut self.task_states[id];
        if task_state.definition.enabled == enabled {
            return Ok(());
        }
        task_state.definition.enabled = enabled;
        // Operators often disable a module task in order to edit its Terraform state.
        task_state.history.attempts_mut().includes_manual_edit = task_state.definition.spec.module().is_some();
        drop_pending(task_state, at);
        self.outbox.log(Level::Info, task_state.name(), None, if enabled { "enabled" } else { "disabled" }.to_owned());
        self.task_states.request_scheduling();
        Ok(())
    }

    /// Sets the revision that a task should apply. This starts no run.
    pub(crate) fn set_revision(&mut self, task: &str, key: RevisionKey) {
        if let Some(id) = self.task_states.id_by_name_if(task, |task_state| task_state.definition.revision != Some(key))
        {
            self.task_states[id].definition.revision = Some(key);
            self.task_states.request_scheduling();
        }
    }

    /// Sets the stored revisions that write the same as the one that a task should apply.
    pub(crate) fn set_revisions_with_same_effect(&mut self, task: &str, numbers: Vec<u64>) {
        let differs = |task_state: &TaskState| task_state.definition.revisions_with_same_effect != numbers;
        if let Some(id) = self.task_states.id_by_name_if(task, differs) {
            self.task_states[id].definition.revisions_with_same_effect = numbers;
            self.task_states.request_scheduling();
        }
    }

    /// Sets the revision of a task's last success, if none is recorded.
    pub(crate) fn assume_applied_revision(&mut self, task: &str, key: RevisionKey) {
        if self.rules.is_enabled(Rule::CompareRevision)
            && let Some(id) = self.task_states.id_by_name(task)
            && let Some(applied) = &mut self.task_states[id].history.last_success_mut().desired
        {
            applied.revision.get_or_insert(key);
        }
    }

    /// Records that a task that has applied the revision `from` has also applied `to`.
    pub(crate) fn renumber_applied_revision(&mut self, task: &str, from: u64, to: u64) {
        let applied =
            self.task_states.history_mut(task).and_then(|history| history.last_success_mut().desired.as_mut());
        if let Some(key) = applied.and_then(|applied| applied.revision.as_mut()).filter(|key| key.number == from) {
            key.number = to;
        }
    }

    /// Sets the number and time of a task's revision, if there is an earlier one to roll back to.
    pub(crate) fn set_revertible_revision(&mut self, task: &str, revision: Option<(u64, i64)>) {
        if let Some(id) =
            self.task_states.id_by_name_if(task, |task_state| task_state.definition.revertible_revision != revision)
        {
            self.task_states[id].definition.revertible_revision = revision;
        }
    }

    /// Sets whether the task's next run will find an edit of its module.
    pub(crate) fn set_has_module_edit(&mut self, task: &str, has_edit: bool) {
        if let Some(id) = self.task_states.id_by_name_if(task, |it| it.definition.has_module_edit != has_edit) {
            self.task_states[id].definition.has_module_edit = has_edit;
        }
    }

    /// Triggers tasks whose configuration is new or changed, and clears any backoff caused by the old configuration. A
    /// scheduled command waits for its next scheduled time.
    pub(crate) fn handle_reload<'a>(&mut self, tasks: impl IntoIterator<Item = &'a TaskName>, at: Moment) {
        if !self.scheduler.is_leader() {
            return;
        }
        for task in tasks {
            let is_triggered_by_reload = |task_state: &TaskState| {
                task_state.definition.exists() && !task_state.definition.spec.runs_only_on_schedule()
            };
            let Some(task_state) =
                self.task_states.id_by_name_if(task, is_triggered_by_reload).map(|id| &mut self.task_states[id])
            else {
                continue;
            };

            // A run inherited from the previous leader does not satisfy a reload, even if it has the current inputs.
            task_state.last_run.inherited_run_inputs = None;
            if task_state.definition.enabled {
                task_state.parked_until = None;
                task_state.skip_backoff(at);
                task_state.add_trigger(Trigger::Reload, None, at);
            }
        }
        self.task_states.request_scheduling();
    }

    /// Returns the task in which to execute a one-off run of this definition. An unknown task is added as a hidden
    /// placeholder until [`Self::confirm_creation`] or [`Self::remove`].
    pub(super) fn task_for_one_off(&mut self, spec: &TaskSpec) -> TaskStateId {
        self.task_states.existing_id(&spec.name).unwrap_or_else(|_| {
            let id = self.define(spec.clone());
            self.task_states.update(id, |task_state| task_state.definition.stage = TaskLifecycle::Provisional);
            id
        })
    }

    /// Promotes a hidden placeholder task to a regular one. It keeps the event of its first run and any triggers that
    /// fired in the meantime.
    pub(crate) fn confirm_creation(&mut self, task: &str) {
        let Some(id) = self.task_states.id_by_name_if(task, |task_state| !task_state.definition.is_removed()) else {
            return;
        };
        let mut task_state = self.task_states.remove(id);
        task_state.definition.stage = TaskLifecycle::Created;
        self.sources.order.record_definition(&task_state.definition.spec);
        if !self.rules.is_enabled(Rule::FirstRunSeesChanges) {
            task_state.pending = None;
        }
        self.task_states.push(task_state);
        self.task_states.request_scheduling();
    }

    /// Removes all not-yet-created placeholder tasks.
    pub(super) fn remove_provisional(&mut self) {
        let provisional = self.task_states.hidden();
        for task in provisional.map(|task_state| task_state.name().clone()).collect::<Vec<_>>() {
            self.remove_task(&task);
        }
    }

    /// Handles due scheduled runs before a definition changes, because they belong to the old schedule.
    fn process_due_timers(&mut self, at: Moment) {
        if self.rules.is_enabled(Rule::ScheduleFromNow) {
            let sync_check = SyncCheck { sources: self.sources, rules: self.rules };
            self.timers.advance(self.task_states, sync_check, self.scheduler, self.outbox, at);
        }
        self.task_states.request_scheduling();
    }

    /// Defines these tasks in this order, and removes all others except those that are still being created.
    pub(super) fn define_all(&mut self, specs: Vec<TaskSpec>) {
        let mut names = BTreeSet::new();
        for spec in specs {
            if names.insert(spec.name.clone()) {
                self.define(spec);
            } else {
                self.outbox.log(
                    Level::Error,
                    &spec.name,
                    None,
                    "task is configured twice, ignoring the second definition".to_owned(),
                );
            }
        }
        for id in self.task_states.ids() {
            if names.contains(self.task_states[id].name()) {
                continue;
            }
            let task_state = self.task_states.remove(id);
            if task_state.definition.stage == TaskLifecycle::Provisional {
                self.task_states.push(task_state);
            } else {
                self.retire(task_state);
            }
        }
        self.prune_queries();
        if let Some(assigner) = &mut self.scheduler.assigner {
            assigner.retain_tasks(|task| self.task_states.id_by_name(task).is_some());
        }
    }

    /// Defines a task at the end of the list, keeping the state of any existing task with the same name.
    fn define(&mut self, spec: TaskSpec) -> TaskStateId {
        self.sources.order.record_definition(&spec);
        let cron = self.parse_schedule(&spec);
        let Some(existing_id) = self.task_states.id_by_name(&spec.name) else {
            return self.task_states.create(spec, cron);
        };
        let mut task_state = self.task_states.remove(existing_id);
        if task_state.definition.is_removed() {
            // This is a different task with the same name. It must wait for the old task's process to exit.
            task_state.history = task_state.history.into_retained();
            task_state.definition.revision = None;
            task_state.run.iter_mut().for_each(|run| run.replaced = Some(ReplacedByReload::Task));
        }
        set_definition(&mut task_state, spec, cron, self.timers.last_checked_at());
        self.task_states.push(task_state)
    }

    /// Removes one task.
    fn remove_task(&mut self, task: &str) {
        let Some(id) = self.task_states.id_by_name_if(task, |task_state| !task_state.definition.is_removed()) else {
            return;
        };
        let task_state = self.task_states.remove(id);
        self.retire(task_state);
    }

    /// Fails the pending requests for a removed task. The task stays at the end of the list until its process exits.
    fn retire(&mut self, mut task_state: TaskState) {
        self.holds.clear_task_obstacles(task_state.name());
        self.sources.remove_task(&task_state.definition.spec);
        self.scheduler.targets.leave_queue(task_state.name());
        self.scheduler.unreachable.remove(task_state.name());
        if let Some(assigner) = &mut self.scheduler.assigner {
            assigner.remove_task(task_state.name());
        }
        task_state.requests.fail_all("the task was removed");
        if let Some(one_off) = task_state.one_off.take() {
            let outcome = Outcome::Interrupted("the task was removed".to_owned());
            self.outbox.push(TaskOutput::OneOffFinished { run: one_off.id, outcome });
        }
        self.outbox.report_completed_requests(&mut task_state);
        if task_state.is_started() {
            task_state.end_lease();
            task_state.definition.stage =
                if task_state.definition.is_hidden() { TaskLifecycle::Discarded } else { TaskLifecycle::Removed };
            self.task_states.push(task_state);
        } else {
            self.task_states.retain_history(task_state.name().clone(), task_state.history);
        }
    }

    /// Returns the queries whose users may have changed since the last call. Returns `None` if one has no user left, in
    /// which case [`Self::prune_queries`] must follow.
    pub(crate) fn take_changed_queries(&mut self) -> Option<BTreeSet<Query>> {
        self.task_states.take_changed_queries()
    }

    /// Drops the responses to queries that no task uses. Returns the queries that are in use.
    pub(crate) fn prune_queries(&mut self) -> BTreeSet<Query> {
        let queries = self.task_states.queries();
        self.sources.retain(&queries);
        queries
    }

    /// Parses the schedule of a task, if it has one. An invalid one is logged.
    fn parse_schedule(&mut self, spec: &TaskSpec) -> Option<Cron> {
        let Condition::Schedule { cron, timezone } = &spec.condition else { return None };
        match Cron::in_zone(cron, timezone.as_deref()) {
            Ok(cron) => Some(cron),
            Err(error) => {
                self.outbox.log(Level::Error, &spec.name, None, format!("task has an invalid schedule: {error}"));
                None
            }
        }
    }
}

/// Gives an existing task a new definition. `last_pass` is the time of the last scheduling pass.
fn set_definition(task_state: &mut TaskState, spec: TaskSpec, cron: Option<Cron>, last_pass: Option<Moment>) {
    let old = &task_state.definition.spec;
    let is_same_schedule = old.runs_only_on_schedule() && old.condition == spec.condition;
    if spec.runs_only_on_schedule()
        && !is_same_schedule
        && let Some(last_pass) = last_pass
    {
        drop_previous_triggers(task_state, last_pass);
    }
    task_state.definition.enabled = spec.enabled;
    if !spec.enabled
        && let Some(last_pass) = last_pass
    {
        drop_pending(task_state, last_pass);
    }
    task_state.set_spec(spec);
    task_state.schedule.set(cron);
    task_state.definition.stage = TaskLifecycle::Created;
}

/// Drops the triggers of the previous condition, because the task became a scheduled command. Requests are retained.
fn drop_previous_triggers(task_state: &mut TaskState, at: Moment) {
    task_state.history.sync_mut().tick = None;
    task_state.history.attempts_mut().needs_repeat = false;
    task_state.pending = None;
    if !task_state.requests.tickets.is_empty() {
        task_state.add_trigger(Trigger::Request, None, at);
    }
    if let Some(run) = task_state.run.as_mut().filter(|run| !run.kind.is_one_off() && run.request.tickets.is_empty()) {
        run.replaced.get_or_insert(ReplacedByReload::Condition);
        if !task_state.is_started() {
            task_state.end_run(RunResult::Failure, at);
        }
    }
}

/// Drops a pending trigger, and fails a run that is between attempts.
fn drop_pending(task_state: &mut TaskState, at: Moment) {
    task_state.pending = None;
    task_state.schedule.clear();
    task_state.parked_until = None;
    task_state.requests.fail_all("the task was disabled");
    if !task_state.is_started() {
        task_state.end_run(RunResult::Failure, at);
    }
}
