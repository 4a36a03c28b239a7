//! The requests of operators, and the callers that wait for a run.
//!
//! As in CTS, a module is initialised and validated before it is created or enabled. With `run=now` a new task must also
//! have run successfully. A requested run is stored until it is over, so that the next leader starts it if this one does
//! not.

use std::collections::{BTreeMap, BTreeSet};

use super::context::{Context, forget};
use super::manual::ManualRuns;
use super::pausing::Pausing;
use super::state::State;
use super::{
    Answer, CallId, ChangeError, Deployment, Output, Plan, Request, RunMode, TrialResult, definitions, revisions,
};
use crate::access::Caller;
use crate::cluster::Feature;
use crate::hold;
use crate::records::{ACCEPTED, RUN_REQUEST, RunRequest};
use crate::revision::{Cause, RevisionId};
use crate::roster::{Source, Submission};
use crate::task::{Obstacle, ObstacleKind, Outcome, RunId, RunKind, TaskError, TaskName, TaskSpec, Tasks};

/// A request that waits for its trial run.
#[derive(Debug)]
struct Trial {
    caller: CallId,
    task: TaskName,
    kind: RunKind,
    next: Next,
    /// The task was changed meanwhile. The older request must not undo that.
    is_outdated: bool,
}

/// What follows a successful trial run.
#[derive(Debug)]
enum Next {
    ShowPlan,
    ShowRevision,
    CheckPlan(RevisionId),
    Create(Caller),
    Enable(Caller),
}

/// The state of a request after its first step.
enum Progress {
    Changed(Answer),
    Unchanged(Answer),
    WaitsForRun,
}

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Changes {
    trials: BTreeMap<RunId, Trial>,
    manual: ManualRuns,
    /// What the inspections that have just ended have found.
    plans: BTreeMap<RunId, Plan>,
    /// The tickets of the stored requests whose run is not over, by task.
    stored: BTreeMap<TaskName, BTreeSet<u64>>,
    /// The callers that wait for the end of a run, and their tasks, by ticket.
    waiting: BTreeMap<u64, (CallId, TaskName)>,
    /// The answers of those of them that have confirmed a revision.
    deployments: BTreeMap<u64, Deployment>,
}

impl Changes {
    /// A new leader has found these requests.
    pub(super) fn begin(&mut self, requests: &BTreeMap<TaskName, RunRequest>) {
        self.stored = requests.iter().map(|(task, request)| (task.clone(), [request.ticket].into())).collect();
    }

    /// The next leader starts the stored requests, but it does not know who waits.
    pub(super) fn end(&mut self, state: &mut State) {
        let Self { trials, manual, waiting, .. } = std::mem::take(self);
        manual.end(state);
        for Trial { caller, kind, .. } in trials.into_values() {
            // After a run with effects the client must not repeat the request by itself.
            let error = if kind.applies() { ChangeError::Lost } else { ChangeError::NotLeading };
            state.emit(Output::Answer(caller, Err(error)));
        }
        for (caller, _) in waiting.into_values() {
            state.emit(Output::Answer(caller, Err(ChangeError::Lost)));
        }
    }

    /// Serves a request as the leader.
    pub(super) fn handle(&mut self, id: CallId, request: Request, mut cx: Context<'_>) {
        let done = |()| Progress::Changed(Answer::Done);
        let (request, force) = if let Request::Forced(request) = request { (*request, true) } else { (request, false) };
        cx.force = force;
        let request = if force { request } else { super::rollout::postpone_first_run(request, cx.state) };
        let progress = match request {
            _ if let Err(stopped) = admit(&request, force, cx.state) => Err(stopped),
            Request::Pause { by, reason, duration } => Pausing::pause(&by, reason, duration, cx.state)
                .map(|()| Progress::Changed(Answer::Pause(cx.state.term.pause.current().cloned()))),
            Request::Resume { by } => Ok(Progress::Changed(Answer::Pause(Pausing::resume(&by.kept(), cx.state)))),
            Request::Forced(_) => return self.handle(id, request, cx),
            Request::Create { by, spec, run } => self.create(id, *spec, run, by, &mut cx),
            Request::Delete { by, task } => cx.delete(&task, &by).map(|()| self.outdate(&task)).map(done),
            Request::SetEnabled { by, task, enabled, run } => self.set_enabled(id, &task, enabled, run, by, &mut cx),
            Request::Run { by, task } => cx
                .task(&task)
                .and_then(|_| self.request_run(&task, &by, &mut cx))
                .map(Answer::Ticket)
                .map(Progress::Changed),
            Request::Manual { by, task, run } => {
                self.manual.begin(id, task, run, by, &mut cx).map(|()| Progress::WaitsForRun)
            }
            Request::ReplaceState { task } => {
                super::plans::note_state_replaced(&task, cx.state);
                super::baselines::note_state_replaced(&task, cx.state);
                Ok(done(()))
            }
            Request::StateGone { task, to } => {
                super::renames::note_state_gone(&task, to.as_ref(), &mut cx);
                Ok(done(()))
            }
            Request::Cancel { by, task, force } => {
                cx.cancel(&task, by, force).map(Answer::Cancelled).map(Progress::Changed)
            }
            Request::Decide { by, task, plan, approved } => cx.decide(&task, plan, approved, &by).and_then(|decided| {
                let ticket = if approved { self.request_run(&task, &by, &mut cx)? } else { None };
                Ok(Progress::Changed(Answer::Decided(decided, ticket)))
            }),
            Request::Drain { by, member, drained } => cx.drain(&member, drained, &by).map(done),
            Request::PlanRevision { by, task, source } => self.plan_revision(id, &task, source, &by, &mut cx),
            Request::CheckPlan { task, planned } => {
                cx.state.term.revisions.planned(&task, planned).cloned().and_then(|(submission, _)| {
                    self.try_submission(id, submission, RunKind::Inspect, Next::CheckPlan(planned), &mut cx)
                })
            }
            Request::SubmitRevision { by, task, planned } => self.submit_revision(id, &task, planned, &by, &mut cx),
            Request::ChangeHolds { task, changes } => cx.state.check_decodable(&task).map(|()| {
                for change in &changes {
                    cx.state.change_holds(&task, change);
                }
                Progress::Unchanged(Answer::Held(cx.state.tasks.held(&task)))
            }),
            Request::AcceptHidden { by, task } => cx.accept_hidden(&task, &by).map(done),
            Request::ShowOutputs { task } => cx
                .task(&task)
                .and_then(|spec| super::rollout::outputs(&spec, cx.state))
                .map(Answer::Outputs)
                .map(Progress::Unchanged),
            Request::ShowInputs { task } => cx.inputs(&task).map(Answer::Inputs).map(Progress::Unchanged),
            Request::Reload(..) | Request::StepDown | Request::Leave | Request::ForceLeave { .. } => {
                unreachable!("other machines handle these")
            }
        };
        match progress {
            Ok(Progress::Changed(answer)) => cx.state.answer(id, Ok(answer)),
            Ok(Progress::Unchanged(answer)) => cx.state.answer_unchanged(id, Ok(answer)),
            Ok(Progress::WaitsForRun) => {}
            Err(error) => cx.state.answer_unchanged(id, Err(error)),
        }
    }

    fn create(
        &mut self,
        id: CallId,
        spec: TaskSpec,
        run: RunMode,
        by: Caller,
        cx: &mut Context<'_>,
    ) -> Result<Progress, ChangeError> {
        cx.check_new(&spec)?;
        let source = Source::Sent { spec: spec.clone().into(), module: None };
        let submission = cx.state.roster.plan(&spec.name, source, by.kept(), &definitions::leader(cx.state))?;
        let kind = match run {
            RunMode::Inspect => return self.try_submission(id, submission, RunKind::Inspect, Next::ShowPlan, cx),
            RunMode::Now if spec.enabled => RunKind::FirstApply,
            _ if spec.module().is_some() => RunKind::Prepare,
            // Another definition is tried under this name, or its process has not ended.
            _ if cx.state.tasks.all_specs().any(|other| other.name == spec.name) => {
                return Err(TaskError::Active(spec.name).into());
            }
            _ => return cx.create(&submission).map(|()| Progress::Changed(Answer::Done)),
        };
        self.try_submission(id, submission, kind, Next::Create(by), cx)
    }

    fn set_enabled(
        &mut self,
        id: CallId,
        task: &TaskName,
        enabled: bool,
        run: RunMode,
        by: Caller,
        cx: &mut Context<'_>,
    ) -> Result<Progress, ChangeError> {
        let before = cx.task(task)?;
        let needs_check = enabled && !before.enabled && before.module().is_some();
        let spec = TaskSpec { enabled, ..before };
        match run {
            RunMode::Inspect if !enabled => return Ok(Progress::Unchanged(Answer::Plan(Plan::default()))),
            RunMode::Inspect => return self.try_out(id, spec, RunKind::Inspect, Next::ShowPlan, cx),
            RunMode::Later if needs_check => return self.try_out(id, spec, RunKind::Prepare, Next::Enable(by), cx),
            // The answer would wait for a run that may hang.
            RunMode::Now if enabled && cx.state.tasks.is_running(task) => {
                return Err(TaskError::Active(task.clone()).into());
            }
            RunMode::Now if enabled && cx.tenure.is_handing_over() => return Err(ChangeError::NotLeading),
            RunMode::Now | RunMode::Later => {}
        }
        cx.set_enabled(task, enabled, &by)?;
        self.outdate(task);
        if run == RunMode::Later || !enabled {
            return Ok(Progress::Changed(Answer::Done));
        }
        let time = cx.state.time;
        let ticket = cx.state.tasks.trigger_confirmed(task, Some(by.kept()), time.moment())?;
        self.waiting.insert(ticket, (id, task.clone()));
        cx.waive(task, ticket);
        Ok(Progress::WaitsForRun)
    }

    fn plan_revision(
        &mut self,
        id: CallId,
        task: &TaskName,
        source: Source,
        by: &Caller,
        cx: &mut Context<'_>,
    ) -> Result<Progress, ChangeError> {
        let (state, is_upgrade) = (&*cx.state, matches!(source, Source::Upgrade));
        state.check_decodable(task)?;
        if is_upgrade && cx.task(task)?.module().is_none() {
            return Err(ChangeError::Invalid(format!("task '{task}' runs a command: only a module can be upgraded")));
        }
        if definitions::runs_own_files(state) {
            return Err(ChangeError::Invalid("in mode `alive` the cluster stores no revisions".to_owned()));
        }
        let feature = if is_upgrade { Feature::Revisions } else { Feature::WholeRevisions };
        state.view.version.require(feature).map_err(|why| ChangeError::Conflict(why.to_string()))?;
        let submission = state.roster.plan(task, source, by.kept(), &definitions::leader(state))?;
        super::rollout::check_definition(&submission.spec, state)?;
        if state.roster.has(task) { cx.check_providers(&submission.spec) } else { cx.check_new(&submission.spec) }?;
        self.try_submission(id, submission, RunKind::Inspect, Next::ShowRevision, cx)
    }

    fn submit_revision(
        &mut self,
        id: CallId,
        task: &TaskName,
        planned: RevisionId,
        by: &Caller,
        cx: &mut Context<'_>,
    ) -> Result<Progress, ChangeError> {
        let submission = cx.state.term.revisions.planned(task, planned)?.0.clone();
        if cx.tenure.is_handing_over() {
            return Err(ChangeError::NotLeading);
        }
        let (from, mut roster, time) =
            (cx.state.roster.entry(task).newest().cloned(), cx.state.roster.clone(), cx.state.time);
        roster.submit(&submission, &definitions::leader(cx.state))?;
        let (spec, to) =
            roster.task(task).zip(roster.revision(task).cloned()).ok_or_else(|| ChangeError::Unknown(task.clone()))?;
        if cx.state.tasks.is_provisional(task) {
            return Err(TaskError::Active(task.clone()).into());
        }
        super::rollout::check_definition(&spec, cx.state)?;
        if from.is_some() { cx.check_providers(&spec) } else { cx.check_new(&spec) }?;
        // A new revision may be what ends another obstacle, so only a pause refuses it.
        let runs = spec.enabled && !spec.runs_only_on_schedule();
        let refusals = cx.state.tasks.refusals(&spec, RunKind::Apply, cx.force, time.moment());
        if let Some(pause) = refusals.iter().find(|it| runs && it.kind == ObstacleKind::Paused) {
            return Err(ChangeError::stopped(task, pause));
        }
        cx.state.roster = roster;
        definitions::follow(runs.then_some(task), cx.runs, cx.recovery, cx.state);
        cx.state.change_holds(task, &hold::Change::Release(hold::Reason::OutdatedFiles));
        let deployment = Deployment { id: planned, from, to, plan: None, has_run: runs };
        if !runs {
            return Ok(Progress::Changed(Answer::Deployment(deployment)));
        }
        // A pipeline may deploy at any time, also while a guard holds back a loss of instances.
        let trigger =
            if submission.revision.cause == Cause::Upgrade { Tasks::trigger_confirmed } else { Tasks::trigger_guarded };
        let ticket = trigger(&mut cx.state.tasks, task, Some(by.kept()), time.moment())?;
        self.store_request(task, ticket, by, cx);
        self.waiting.insert(ticket, (id, task.clone()));
        self.deployments.insert(ticket, deployment);
        Ok(Progress::WaitsForRun)
    }

    // Requested runs.

    /// Returns the ticket, if events can name it.
    fn request_run(&mut self, task: &TaskName, by: &Caller, cx: &mut Context<'_>) -> Result<Option<u64>, ChangeError> {
        let ticket = cx.state.tasks.trigger(task, Some(by.kept()), cx.state.time.moment())?;
        self.store_request(task, ticket, by, cx);
        Ok(cx.state.view.version.allows(Feature::ExtensibleRecords).then_some(ticket))
    }

    fn store_request(&mut self, task: &TaskName, ticket: u64, by: &Caller, cx: &mut Context<'_>) {
        let (state, by) = (&mut *cx.state, Some(by.kept()));
        self.stored.entry(task.clone()).or_default().insert(ticket);
        state.recorder.write([RUN_REQUEST.put(task, &RunRequest { ticket, by })]);
        state.recorder.write(state.tasks.accepted(task).map(|loss| ACCEPTED.put(task, &(ticket, loss.clone()))));
        cx.waive(task, ticket);
    }

    /// The run with this ticket has ended, with all its attempts, or will not start.
    pub(super) fn handle_served(&mut self, ticket: u64, task: &TaskName, error: Option<String>, state: &mut State) {
        if self.stored.get_mut(task).is_some_and(|tickets| tickets.remove(&ticket) && tickets.is_empty()) {
            self.stored.remove(task);
            state.recorder.write([RUN_REQUEST.delete(task)]);
        }
        if let Some(report) = self.deployments.remove(&ticket)
            && let Some((caller, _)) = self.waiting.remove(&ticket)
        {
            let failed = |error| format!("the task has revision {}, but its run has failed: {error}", report.to.number);
            let error = error.map(failed).map(ChangeError::Failed);
            state.answer(caller, error.map_or(Ok(Answer::Deployment(report)), Err));
        } else if let Some((caller, _)) = self.waiting.remove(&ticket) {
            let error = error.map(|error| ChangeError::Failed(format!("Unable to run the task: {error}")));
            state.answer(caller, error.map_or(Ok(Answer::Done), Err));
        }
    }

    /// Answers the callers whose run has met a lasting obstacle.
    pub(super) fn answer_stuck(&mut self, state: &mut State) {
        self.waiting.retain(|ticket, (caller, task)| {
            let Some(obstacle) = state.tasks.stuck_at(task).map(Obstacle::to_string) else { return true };
            let stored =
                self.deployments.remove(ticket).map(|it| format!("the task has revision {}, but ", it.to.number));
            let stored = stored.unwrap_or_default();
            state.answer(*caller, Err(ChangeError::Conflict(format!("{stored}the requested run waits: {obstacle}"))));
            false
        });
    }

    // Trial runs.

    fn try_out(
        &mut self,
        caller: CallId,
        spec: TaskSpec,
        kind: RunKind,
        next: Next,
        cx: &mut Context<'_>,
    ) -> Result<Progress, ChangeError> {
        cx.check_triable(&spec)?;
        let (task, state) = (spec.name.clone(), &mut *cx.state);
        let by = if let Next::Create(by) | Next::Enable(by) = &next { Some(by.kept()) } else { None };
        let run = state.tasks.begin_trial(spec, kind, by, state.time.moment())?;
        self.trials.insert(run, Trial { caller, task, kind, next, is_outdated: false });
        state.watch();
        Ok(Progress::WaitsForRun)
    }

    /// A trial run with a revision that is not stored.
    fn try_submission(
        &mut self,
        caller: CallId,
        submission: Submission,
        kind: RunKind,
        next: Next,
        cx: &mut Context<'_>,
    ) -> Result<Progress, ChangeError> {
        let progress = self.try_out(caller, submission.spec.clone(), kind, next, cx)?;
        let run = self.trials.iter().find(|(_, trial)| trial.caller == caller);
        cx.state.term.revisions.tried.extend(run.map(|(run, _)| (*run, submission)));
        Ok(progress)
    }

    /// A later request or reload has created, deleted, enabled or disabled this task.
    pub(super) fn outdate(&mut self, task: &TaskName) {
        self.manual.outdate(task);
        for trial in self.trials.values_mut().filter(|trial| trial.task == *task) {
            trial.is_outdated = true;
        }
    }

    pub(super) fn note_result(&mut self, run: RunId, found: Option<TrialResult>) {
        match found {
            Some(TrialResult::Plan(plan)) => drop(self.plans.insert(run, plan)),
            Some(TrialResult::Manual(result)) => self.manual.note_result(run, result),
            None => {}
        }
    }

    pub(super) fn take_plan(&mut self, run: RunId) -> Plan {
        self.plans.remove(&run).unwrap_or_default()
    }

    /// A trial run is over.
    pub(super) fn handle_tried(&mut self, run: RunId, outcome: Outcome, mut cx: Context<'_>) {
        if self.manual.has(run) {
            return self.manual.handle_tried(run, outcome, &mut cx);
        }
        let plan = self.take_plan(run);
        let Some(Trial { caller, task, kind, next, is_outdated }) = self.trials.remove(&run) else { return };
        let only_looked = !kind.applies();
        let submission = cx.state.term.revisions.tried.remove(&run).ok_or_else(|| ChangeError::Unknown(task.clone()));
        let result = ChangeError::of_trial(outcome).and_then(|()| match next {
            Next::ShowPlan => Ok(Answer::Plan(plan)),
            Next::ShowRevision => Ok(Answer::Deployment(revisions::note_planned(submission?, plan, cx.state))),
            Next::CheckPlan(id) => revisions::check_plan(id, &submission?, &plan, cx.state).map(|()| Answer::Done),
            Next::Create(_) => cx.create(&submission?).map(|()| Answer::Done),
            Next::Enable(_) if is_outdated => Err(ChangeError::Conflict(format!(
                "task '{task}' was changed while it was inspected, so it was not enabled: try again"
            ))),
            Next::Enable(by) => cx.set_enabled(&task, true, &by).map(|()| Answer::Done),
        });
        if cx.state.tasks.is_provisional(&task) {
            cx.state.tasks.remove(&task, cx.state.time.moment());
            // The files of another agent may have a task of this name, whose events stay.
            if !cx.state.roster.is_known(&task) {
                forget(&task, cx.runs, cx.recovery, cx.state);
            }
        }
        cx.state.watch();
        if only_looked && result != Ok(Answer::Done) {
            cx.state.answer_unchanged(caller, result);
        } else {
            cx.state.answer(caller, result);
        }
    }
}

/// Asks the gate about the run that a request would start. A request for an unknown task is refused later.
fn admit(request: &Request, force: bool, state: &State) -> Result<(), ChangeError> {
    let ask = |task: &TaskName, run| state.roster.task(task).map_or(Ok(()), |spec| state.admit(&spec, run, force));
    let ask_enabled = |spec: TaskSpec, force| state.admit(&TaskSpec { enabled: true, ..spec }, RunKind::Apply, force);
    match request {
        Request::Create { spec, run: RunMode::Now, .. } if spec.enabled && !state.roster.has(&spec.name) => {
            super::rollout::check_definition(spec, state)?;
            state.admit(spec, RunKind::FirstApply, force)
        }
        Request::Run { task, .. } => ask(task, RunKind::Apply),
        Request::Delete { task, .. } => super::rollout::check_removal(task, state),
        Request::Manual {
            task, run: run @ crate::task::manual::ManualRun::Destroy { deletes_task: true, .. }, ..
        } => super::rollout::check_removal(task, state).and_then(|()| ask(task, run.kind())),
        Request::Manual { task, run, .. } => ask(task, run.kind()),
        Request::SetEnabled { task, enabled: true, run: RunMode::Now, .. } => {
            state.roster.task(task).map_or(Ok(()), |spec| ask_enabled(spec, force))
        }
        Request::Decide { task, approved: true, .. } if let Some(spec) = state.roster.task(task) => {
            // An approved plan may wait for its time.
            let all = state.tasks.refusals(&spec, RunKind::Apply, force, state.time.moment());
            let refusal = all.iter().find(|it| it.kind != ObstacleKind::Window);
            refusal.map_or(Ok(()), |obstacle| Err(ChangeError::stopped(task, obstacle)))
        }
        _ => Ok(()),
    }
}
