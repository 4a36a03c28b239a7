//! The changes that a request applies immediately to the task list, a run, a plan or a member.

use std::time::Duration;

use quorate_cluster::collections::Collect as _;
use quorate_proto::MemberId;
use tracing::info;

use crate::access::Caller;
use crate::coordinator::definitions::{self, desired, revisions, rollout};
use crate::coordinator::leadership_term::recovery::Recovery;
use crate::coordinator::runs::{Runs, applied, plans};
use crate::coordinator::state::State;
use crate::coordinator::state::recorder::DeferredAction;
use crate::coordinator::workspaces::task_removal;
use crate::coordinator::{CancellationReport, ChangeError, InputsView, LeadershipState, Output};
use crate::definition::TaskSpec;
use crate::records::plans::{ApprovalDecision, PlanView};
use crate::records::{self, APPROVAL, CANCELLATION, Cancellation, DRAINED, Owner, RUN_REQUEST, TASK};
use crate::registry::Submission;
use crate::rules::Rule;
use crate::task::CancelReason;
use crate::task::{RunId, SeenNames, TaskError, TaskName, Trigger, speculative};

/// The API rejects new tasks beyond this count, to bound the store's size. Each task has up to 20 registers besides its
/// logs and Terraform state.
const MAX_TASKS: usize = 20_000;

/// The parts of the coordinator that a request reads and modifies. A method that returns an error changes nothing.
pub(crate) struct Context<'a> {
    pub(crate) leadership: &'a LeadershipState,
    pub(crate) recovery: &'a Recovery,
    pub(crate) runs: &'a mut Runs,
    pub(crate) state: &'a mut State,
    /// Whether the request has `-force`.
    pub(crate) force: bool,
}

impl<'a> Context<'a> {
    pub(crate) fn new(
        leadership: &'a LeadershipState,
        recovery: &'a Recovery,
        runs: &'a mut Runs,
        state: &'a mut State,
    ) -> Self {
        Self { leadership, recovery, runs, state, force: false }
    }

    /// Returns a task's definition. Fails if the task is unknown or cannot be modified.
    pub(crate) fn task(&self, task: &TaskName) -> Result<TaskSpec, ChangeError> {
        self.state.check_decodable(task)?;
        self.state.registry.task(task).ok_or_else(|| ChangeError::Unknown(task.clone()))
    }

    /// Lets the requested run with this ticket bypass a pause or closed window, if the request has `-force`.
    pub(super) fn apply_force(&mut self, task: &TaskName, ticket: u64) {
        if self.force {
            super::pausing::force(task, ticket, self.state);
        }
    }

    /// Checks that this task may be created.
    pub(crate) fn check_can_create(&self, spec: &TaskSpec) -> Result<(), ChangeError> {
        let state = &*self.state;
        state.check_decodable(&spec.name)?;
        state.check_version(spec)?;
        rollout::check_definition(spec, state)?;
        if state.tasks.view().removed_specs().any(|removed| removed.name == spec.name) {
            return Err(ChangeError::Exists(spec.name.clone()));
        }
        state.registry.check_name_available(&spec.name)?;
        if state.tasks.view().all_specs().len() >= MAX_TASKS {
            return Err(ChangeError::Conflict(format!(
                "the limit of {MAX_TASKS} tasks has been reached: delete some tasks first"
            )));
        }
        self.check_exclusive_use(spec)
    }

    /// Checks that the task shares no `auto_commit` provider or file with another task, and has its files on one machine.
    pub(crate) fn check_exclusive_use(&self, spec: &TaskSpec) -> Result<(), ChangeError> {
        let state = &*self.state;
        let machine = state.registry.local_config().machine();
        machine.check_placement(spec).map_err(ChangeError::Invalid)?;
        if machine.auto_commit_providers.is_empty() && !spec.has_templates() {
            return Ok(());
        }
        let is_other = |other: &&TaskSpec| other.name != spec.name && !speculative::is_speculative_name(&other.name);
        let conflict =
            state.tasks.view().all_specs().filter(is_other).find_map(|other| machine.conflict([other, spec]));
        conflict.map_or(Ok(()), |conflict| Err(ChangeError::Invalid(conflict)))
    }

    /// Checks that a one-off run of this task could start.
    pub(crate) fn check_one_off_allowed(&self, spec: &TaskSpec) -> Result<(), ChangeError> {
        // A task that was deleted after a leader died may still have a run in progress.
        if self.recovery.possibly_active_run(&spec.name, self.state).is_some() {
            return Err(TaskError::Active(spec.name.clone()).into());
        }
        Ok(())
    }

    /// Creates a task. It may already exist as a hidden placeholder for its validation or first run.
    pub(super) fn create(&mut self, submission: &Submission) -> Result<(), ChangeError> {
        let now = self.state.time.moment();
        let spec = submission.spec.clone();
        let task = spec.name.clone();
        self.check_can_create(&spec)?;
        self.state.reconciler(&definitions::leader_info(self.state)).submit(submission)?;
        info!(task = task.as_str(), by = submission.revision.author, "task created through the API");
        definitions::store(&task, self.state);
        if self.state.tasks.view().is_provisional(&task) {
            self.state.tasks.definitions().confirm_creation(&task);
            revisions::record_outcomes_in_history(&task, self.state);
            definitions::store(&task, self.state);
            applied::record_history(&task, self.state);
        } else {
            self.state.tasks.definitions().add(spec, now);
            wait_for_previous_run(&task, self.recovery, self.state);
            self.state.update_watches();
        }
        desired::record_created(&task, self.state);
        self.state.events.record_holds(&task, &[], self.state.tasks.view().task_holds(&task));
        self.trigger_if_deferred(&task);
        Ok(())
    }

    /// Deletes a task and its records. A running process is allowed to finish.
    pub(crate) fn delete(&mut self, task: &TaskName, caller: &Caller) -> Result<(), ChangeError> {
        let time = self.state.time;
        rollout::check_removal(task, self.state)?;
        match self.state.registry.delete(task, caller.to_stored(), time.wall.as_second()) {
            Ok(()) => {
                task_removal::begin(task, self.state);
                self.state.tasks.definitions().remove(task, time.moment());
                self.state.update_watches();
            }
            Err(_) if self.state.term.is_undecodable(task) => self.state.recorder.write([TASK.delete(task)]),
            Err(_) if self.state.tasks.view().removed_specs().any(|removed| removed.name == *task) => return Ok(()),
            Err(error) => return Err(error.into()),
        }
        info!(task = task.as_str(), by = caller.to_stored(), "task deleted through the API");
        self.state.term.callers.mark_stale(task);
        delete_task_records(task, self.runs, self.recovery, self.state);
        definitions::store(task, self.state);
        Ok(())
    }

    /// Enables or disables a task, and persists the change.
    pub(super) fn set_enabled(&mut self, task: &TaskName, enabled: bool, caller: &Caller) -> Result<(), ChangeError> {
        let state = &mut *self.state;
        let is_newly_enabled = enabled && state.registry.task(task).is_some_and(|spec| !spec.enabled);
        state.tasks.definitions().set_enabled(task, enabled, state.time.moment())?;
        state.registry.set_enabled(task, enabled, caller.to_stored(), state.time.wall.as_second());
        definitions::store(task, state);
        state.term.callers.mark_stale(task);
        if is_newly_enabled {
            self.trigger_if_deferred(task);
        }
        Ok(())
    }

    /// Triggers a task that is created or enabled during a pause or outside its window, so that it runs later if
    /// needed.
    fn trigger_if_deferred(&mut self, task: &TaskName) {
        let is_window_closed =
            self.state.tasks.view().spec(task).is_some_and(|it| rollout::waits_for_window(it, self.state));
        if self.state.term.pause.current().is_some() || is_window_closed && !self.force {
            applied::assume_state_edited(task, self.state);
            self.state.trigger_changed(&[task]);
        }
    }

    /// Accepts incomplete query results for a task, after permissions were deliberately removed from the Consul token.
    pub(super) fn accept_hidden(&mut self, task: &TaskName, caller: &Caller) -> Result<(), ChangeError> {
        let mut queries = self.task(task)?.queries();
        queries.retain(|query| self.state.tasks.view().is_result_withheld(query));
        if queries.is_empty() {
            return Err(ChangeError::Conflict(format!(
                "task '{task}' has no query result that is withheld because of missing permissions, so there \
                 is nothing to accept"
            )));
        }
        info!(task = task.as_str(), by = caller.to_stored(), "resuming task without the data that Consul filters out");
        applied::clear_expected_names(task, &queries, self.state);
        self.state.tasks.inputs().accept_hidden(&queries);
        let empty_expectations = queries.into_iter().map(|query| (query, SeenNames::default())).collect_map();
        self.state.recorder.defer(DeferredAction::Output(Output::ExpectNames(empty_expectations)));
        Ok(())
    }

    /// Cancels a task's run immediately, and persists the cancellation so that no later leader restarts the run.
    pub(crate) fn cancel(
        &mut self,
        task: &TaskName,
        run: Option<RunId>,
        caller: Caller,
        force: bool,
    ) -> Result<CancellationReport, ChangeError> {
        let state = &mut *self.state;
        let message = format!("canceled by {caller}");
        let grace = force.then_some(Duration::ZERO);
        let target_task = super::speculation::cancel_target(task, run, state)?;
        // The next leader does not repeat one-off runs, so nothing is stored.
        if let Some((run, started)) = state.tasks.requests().cancel_one_off(&target_task, &message) {
            info!(task = task.as_str(), %run, by = %caller, "one-off run canceled");
            state.events.record_cancel(task, run, &message, &state.tasks);
            let grace_period =
                started.then(|| self.runs.cancel(run, CancelReason::Requested(message.clone()), grace, state));
            let start_time = state.time.wall;
            let trigger = Trigger::Request.as_str().to_owned();
            return Ok(CancellationReport {
                run,
                start_time,
                trigger,
                cancelled_by: message,
                grace_period,
                queued_trigger: None,
            });
        }
        let cancellation = state.tasks.requests().cancel(task, &message, state.time.moment())?;
        let event = &cancellation.event;
        let message = event.error.clone().unwrap_or(message);
        info!(task = task.as_str(), run = %event.id, by = %caller, force, "run canceled");
        state.events.record_cancel(task, event.id, &message, &state.tasks);
        let grace_period = cancellation
            .has_process
            .then(|| self.runs.cancel(event.id, CancelReason::Requested(message.clone()), grace, state));
        if !cancellation.is_task_deleted && state.settings.rules.is_enabled(Rule::CancelOutlivesLeader) {
            state.recorder.write([CANCELLATION.put(task, &Cancellation::new(&cancellation, caller))]);
        }
        if !cancellation.has_pending_request {
            // Any stored run request belongs to the canceled run.
            state.recorder.write([RUN_REQUEST.delete(task)]);
        }
        let start_time = event.start_time;
        let trigger = event.trigger.clone();
        let queued_trigger = cancellation.queued_trigger.map(Trigger::as_str);
        Ok(CancellationReport {
            run: event.id,
            start_time,
            trigger,
            cancelled_by: message,
            grace_period,
            queued_trigger,
        })
    }

    /// Stores the approval or rejection of the pending plan. `plan` is the plan ID, which ensures that operators only
    /// decide on a plan that they have reviewed. The caller must request the run that applies it.
    pub(super) fn decide_plan(
        &mut self,
        task: &TaskName,
        plan: RunId,
        approved: bool,
        caller: &Caller,
    ) -> Result<PlanView, ChangeError> {
        let spec = self.task(task)?;
        let state = &mut *self.state;
        let latest_plan = state.term.plan(task).ok_or_else(|| ChangeError::no_plan(task))?;
        if state.settings.rules.is_enabled(Rule::DecideOnce) {
            check_plan_undecided(task, latest_plan, plan)?;
        }
        if approved {
            plans::check_guards(&spec, state)?;
        }
        if approved
            && (state.tasks.view().has_run(task)
                || state.tasks.view().is_busy(task) && !plans::is_current(&spec, state))
        {
            return Err(ChangeError::Conflict(format!(
                "task '{task}' has an active or pending run, which may generate a new plan: check again \
                 (quorate task plan {task})"
            )));
        }
        let decided_by = caller.to_stored();
        info!(task = task.as_str(), %plan, by = decided_by, "{}", if approved { "plan approved" } else { "plan rejected" });
        let decision = ApprovalDecision { plan, approved, by: decided_by, at: state.time.wall.as_second() };
        state.recorder.write([APPROVAL.put(task, &decision)]);
        let decided_plan = PlanView { decision: Some(decision), ..PlanView::clone(latest_plan) };
        state.set_plan(task, decided_plan.clone());
        Ok(decided_plan)
    }

    /// Drains or undrains a member, and persists the change.
    pub(crate) fn drain(&mut self, member: &MemberId, drained: bool, caller: &Caller) -> Result<(), ChangeError> {
        let state = &mut *self.state;
        if !state.tasks.view().is_delegation_enabled() {
            let message = "cannot drain a member because only the leader executes runs in this cluster: set executors = \
                 \"members\" in the `cluster` block of all agents, or have the leader step down";
            return Err(ChangeError::Invalid(message.to_owned()));
        }
        if drained && !state.view.members.iter().any(|it| it.id == *member) {
            return Err(ChangeError::Invalid(format!("member {member} not found")));
        }
        info!(%member, drained, by = %caller, "member {}", if drained { "drained" } else { "no longer drained" });
        state.tasks.executors().drain(member, drained);
        let member = member.as_str();
        let is_stored = drained && state.settings.rules.is_enabled(Rule::DrainOutlivesLeader);
        state.recorder.write([if is_stored {
            DRAINED.put(member, &caller.to_stored())
        } else {
            DRAINED.delete(member)
        }]);
        Ok(())
    }

    /// Returns the inputs that a run would get if it started now.
    pub(crate) fn inputs(&self, task: &TaskName) -> Result<InputsView, ChangeError> {
        let spec = self.task(task)?;
        let (inputs, changes) = self.state.tasks.view().next_inputs(&spec);
        let missing = spec.queries().into_iter().filter(|query| !inputs.data.contains_key(query));
        Ok(InputsView {
            missing: missing.map(|query| query.to_string()).collect(),
            inputs: inputs.redacted().document(&spec).with_changes(changes.as_ref()).to_map(),
        })
    }
}

/// Makes a new task wait for a run that a dead leader started for a deleted task with the same name.
pub(crate) fn wait_for_previous_run(task: &TaskName, recovery: &Recovery, state: &mut State) {
    let time = state.time;
    if let Some(previous) = recovery.possibly_active_run(task, state) {
        state.tasks.failover().wait_for_previous_run(task, &previous.run.agent, previous.exit_deadline, time.moment());
        let mut entry = previous.run.clone();
        entry.mark_task_deleted();
        state.record_run(task, &entry);
    }
}

/// Deletes the stored records of a task that does not exist. Its journal entry, which prevents overlapping runs,
/// remains until its run is guaranteed to have exited (O5).
pub(crate) fn delete_task_records(task: &TaskName, runs: &Runs, recovery: &Recovery, state: &mut State) {
    task_removal::purge(task, state);
    let may_be_running = runs.has_task(task) || recovery.has_previous_run(task);
    if !may_be_running || !state.settings.rules.is_enabled(Rule::FenceOutlivesTask) {
        state.recorder.write(records::delete_owned(Owner::Run, task));
    }
}

/// Checks that `plan` is the latest plan and has not been approved or rejected yet.
fn check_plan_undecided(task: &TaskName, latest_plan: &PlanView, plan: RunId) -> Result<(), ChangeError> {
    let conflict = match &latest_plan.decision {
        _ if latest_plan.id != plan => format!(
            "plan {plan} of task '{task}' is not the latest: {} replaced it. Review that plan first (quorate \
             task plan {task})",
            latest_plan.id
        ),
        None => return Ok(()),
        Some(ApprovalDecision { approved: true, by, .. }) => {
            format!("plan {plan} of task '{task}' was already approved by {by}")
        }
        Some(ApprovalDecision { by, .. }) => {
            format!(
                "plan {plan} of task '{task}' was rejected by {by}: run `quorate task retry {task}` to generate a new one"
            )
        }
    };
    Err(ChangeError::Conflict(conflict))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::records::plans;

    #[test]
    fn only_the_pending_plan_can_be_approved_or_rejected() {
        let waits = plans::sample(1).view(None);
        let decided = |approved| {
            let decision = ApprovalDecision { plan: waits.id, approved, by: "token b".to_owned(), at: 9 };
            PlanView { decision: Some(decision), ..waits.clone() }
        };
        let refused = |latest_plan: &PlanView, plan| {
            check_plan_undecided(&"web".into(), latest_plan, plan).unwrap_err().to_string()
        };
        assert_eq!(check_plan_undecided(&"web".into(), &waits, waits.id), Ok(()));
        assert!(refused(&waits, RunId::from_u128(2)).contains("is not the latest"));
        assert!(refused(&decided(true), waits.id).contains("already approved by token b"));
        assert!(refused(&decided(false), waits.id).contains("was rejected by token b"));
    }
}
