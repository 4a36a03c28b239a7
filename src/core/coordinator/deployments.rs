//! A deployment, a roll-back or an upgrade, from its plan to the run that applies it.
//!
//! The leader plans a revision without storing it. After a person has read the plan, a second one shows whether it still
//! holds. Then the revision is stored, and the next apply gets the plan that was shown. Another leader knows only the revision.

use std::sync::Arc;

use super::callers::{Progress, Purpose, store_request, try_out};
use super::context::Context;
use super::state::State;
use super::{Answer, ChangeError, Plan, definitions};
use crate::access::Caller;
use crate::cluster::Feature;
use crate::hold::{Change, Reason};
use crate::plan::{Strictness, TerraformPlan};
use crate::revision::{Cause, Deploying, Digest, RevisionId, ShownPlan};
use crate::roster::{Source, Submission, TaskRevision};
use crate::rules::Rule;
use crate::task::{ObstacleKind, RunId, RunKind, Start, TaskError, TaskName, TaskSpec, Tasks};

/// The most revisions that wait for their confirmation.
const PLANNED_MAX: usize = 32;

/// A revision that a person has planned or confirmed.
#[derive(Debug, Clone, PartialEq)]
pub struct Deployment {
    /// The name with which it is confirmed.
    pub id: RevisionId,
    /// The revision before.
    pub from: Option<Arc<TaskRevision>>,
    /// The new one.
    pub to: Arc<TaskRevision>,
    /// The plan with the new one, if this request has made it.
    pub plan: Option<Plan>,
    /// A run with the new one has succeeded.
    pub has_run: bool,
}

impl Deployment {
    /// Whether the two revisions differ.
    pub fn is_new(&self) -> bool {
        self.from.as_ref().is_none_or(|from| from.digest() != self.to.digest())
    }
}

/// A revision whose plan was shown.
#[derive(Debug, Clone)]
pub(super) struct Planned {
    id: RevisionId,
    submission: Submission,
    plan: ShownPlan,
}

/// An upgrade confirms versions, not a plan. It is also known by the name of its module.
fn is_upgrade(submission: &Submission) -> bool {
    submission.revision.cause == Cause::Upgrade
}

fn find<'a>(task: &TaskName, id: RevisionId, state: &'a State) -> Result<&'a Planned, ChangeError> {
    let has_id = |it: &Planned| it.id == id || is_upgrade(&it.submission) && it.submission.revision.id() == Some(id);
    state.leading.planned.iter().rfind(|it| it.submission.spec.name == *task && has_id(it)).ok_or_else(|| {
        ChangeError::Conflict(format!(
            "no revision {id} of task '{task}' is planned under this leader and for the present state: plan it again"
        ))
    })
}

fn check_definition(spec: &TaskSpec, cx: &Context<'_>) -> Result<(), ChangeError> {
    super::rollout::check_definition(spec, cx.state)?;
    if cx.state.roster.has(&spec.name) { cx.check_providers(spec) } else { cx.check_new(spec) }
}

/// Starts the plan of a new revision.
pub(super) fn plan(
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
    check_definition(&submission.spec, cx)?;
    try_out(submission.spec.clone(), Some(submission), Purpose::ShowRevision, cx)
}

/// Keeps a submission whose plan a person gets now. Two plans of one revision have different ids.
pub(super) fn show(run: RunId, submission: Submission, plan: Plan, state: &mut State) -> Answer {
    let (id, from) = (Digest::of(&run).short(), submission.planned_on().cloned());
    let (to, planned) = (submission.revision.clone(), &mut state.leading.planned);
    planned.drain(..planned.len().saturating_sub(PLANNED_MAX - 1));
    planned.push_back(Planned {
        id,
        submission,
        plan: ShownPlan { run, actions: TerraformPlan::from_text(&plan.text).digest(Strictness::Actions) },
    });
    Answer::Deployment(Deployment { id, from, to, plan: Some(plan), has_run: false })
}

/// Starts the second plan.
pub(super) fn check(task: &TaskName, id: RevisionId, cx: &mut Context<'_>) -> Result<Progress, ChangeError> {
    let submission = find(task, id, cx.state)?.submission.clone();
    cx.state.roster.check_base(&submission)?;
    try_out(submission.spec.clone(), Some(submission), Purpose::CheckPlan(id), cx)
}

/// Checks that the second plan is the one that a person has read.
pub(super) fn compare(id: RevisionId, again: &Submission, plan: &Plan, state: &State) -> Result<Answer, ChangeError> {
    let task = &again.spec.name;
    let first = find(task, id, state)?;
    let what = match (
        first.submission.inputs == again.inputs,
        TerraformPlan::from_text(&plan.text).matches(first.plan.actions, Strictness::Actions),
    ) {
        (true, true) => return Ok(Answer::Done),
        (false, _) => "inputs",
        (true, false) => "resources",
    };
    Err(ChangeError::Conflict(format!(
        "nothing was deployed, because the {what} of task '{task}' have changed since the plan: plan it again"
    )))
}

/// Stores a planned revision, and requests its run.
pub(super) fn submit(
    task: &TaskName,
    id: RevisionId,
    by: &Caller,
    cx: &mut Context<'_>,
) -> Result<Progress, ChangeError> {
    let planned = find(task, id, cx.state)?.clone();
    if cx.tenure.is_handing_over() {
        return Err(ChangeError::NotLeading);
    }
    let (mut roster, at) = (cx.state.roster.clone(), cx.state.time.moment());
    let from = roster.entry(task).newest().cloned();
    roster.submit(&planned.submission, &definitions::leader(cx.state))?;
    let to = roster.revision(task).cloned().ok_or_else(|| ChangeError::Unknown(task.clone()))?;
    let spec = roster.spec_of(&to);
    if cx.state.tasks.is_provisional(task) {
        return Err(TaskError::Active(task.clone()).into());
    }
    check_definition(&spec, cx)?;
    // A new revision may be what ends another obstacle, so only a pause refuses it.
    let runs = spec.enabled && !spec.runs_only_on_schedule();
    let refusals = cx.state.tasks.refusals(&spec, RunKind::Apply, cx.force, at);
    if let Some(pause) = refusals.iter().find(|it| runs && it.kind == ObstacleKind::Paused) {
        return Err(ChangeError::stopped(task, pause));
    }
    cx.state.roster = roster;
    definitions::apply_roster_changes(runs.then_some(task), cx.runs, cx.recovery, cx.state);
    cx.state.change_holds(task, &Change::Release(Reason::OutdatedFiles));
    let deployment = Deployment { id, from, to, plan: None, has_run: runs };
    if !runs {
        return Ok(Progress::Changed(Answer::Deployment(deployment)));
    }
    // A pipeline may deploy at any time, also while a guard holds back a loss of instances.
    let trigger = if is_upgrade(&planned.submission) { Tasks::trigger_confirmed } else { Tasks::trigger_guarded };
    let ticket = trigger(&mut cx.state.tasks, task, Some(by.kept()), at)?;
    store_request(task, ticket, by, cx);
    cx.state.leading.entry(task).confirmed = (!is_upgrade(&planned.submission)).then(|| planned.into());
    Ok(Progress::Waits(task.clone(), ticket, Some(deployment)))
}

/// The part that an attempt with this revision has in a deployment. A confirmed plan stays until an apply enters the
/// journal, because a member may refuse an attempt.
pub(super) fn part_of(start: &Start, revision: &TaskRevision, state: &State) -> Option<Deploying> {
    if let Some(trial) = state.leading.callers.trial(start.run) {
        return match trial.purpose {
            Purpose::ShowRevision if revision.cause != Cause::Upgrade => Some(Deploying::Plan),
            Purpose::CheckPlan(_) => Some(Deploying::Check),
            _ => None,
        };
    }
    let Planned { submission, plan, .. } =
        state.leading.get(&start.task)?.confirmed.as_deref().filter(|_| start.kind.applies())?;
    let has_inputs = submission.inputs == Some(start.inputs.data_hash(&start.spec));
    let is_current = has_inputs && submission.revision.digest() == revision.digest();
    (is_current && state.settings.rules.keep(Rule::DeploymentAppliesPlan)).then_some(Deploying::Apply(*plan))
}

/// An attempt enters the journal. If it has the confirmed plan, no later one gets that.
pub(super) fn note_entered(task: &TaskName, run: RunId, state: &mut State) {
    if let Some(Deploying::Apply(shown)) = state.leading.revisions.deploying(run) {
        state.leading.entry(task).confirmed.take_if(|confirmed| confirmed.plan == shown);
    }
}

/// The caller of this deployment waits no longer. A run that begins hours later makes its own plan.
pub(super) fn drop_confirmed(task: &TaskName, deployment: Option<&Deployment>, state: &mut State) {
    if let Some((memory, deployment)) = state.leading.get_mut(task).zip(deployment) {
        memory.confirmed.take_if(|confirmed| confirmed.id == deployment.id);
    }
}

/// A person changes the state of a task, so no earlier plan is for it.
pub(super) fn note_state_replaced(task: &TaskName, state: &mut State) {
    state.leading.planned.retain(|it| it.submission.spec.name != *task || is_upgrade(&it.submission));
    if let Some(memory) = state.leading.get_mut(task) {
        memory.confirmed = None;
    }
}
