//! The revisions of the tasks as the leader has them, and their writes. The rules are in [`crate::revision`].

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_proto::{Epoch, MemberId, hex};
use tracing::info;

use super::recorder::Recorder;
use super::state::State;
use super::{ChangeError, Plan};
use crate::cluster::View;
use crate::journal::Journal;
use crate::records::{REVISION, REVISION_CONTENT};
use crate::revision::{Content, Definition, Revision, RevisionId};
use crate::task::{RunKind, SavedHistory, TaskName, TaskSpec};

/// The revision of each task that has one. Copies share the revisions.
pub type RevisionsByTask = BTreeMap<TaskName, Arc<Revision>>;

/// What the leader knows about the revision of one task.
#[derive(Debug, Clone)]
pub struct RevisionFacts {
    /// The leader's definition of the task.
    pub spec: TaskSpec,
    /// Its revision.
    pub stored: Option<Arc<Revision>>,
    /// The agent that ran it last, if it has succeeded before the cluster stored revisions.
    pub last_agent: Option<MemberId>,
    /// A run of this task plans an upgrade.
    pub is_upgrade: bool,
}

/// What the leader knows about the revisions of all tasks.
#[derive(Debug, Clone)]
pub struct AllRevisions {
    /// The epoch of its leadership.
    pub epoch: Epoch,
    /// Its definitions of the tasks.
    pub tasks: Vec<Arc<TaskSpec>>,
    /// Their revisions.
    pub stored: Arc<RevisionsByTask>,
    /// The tasks that have run without a revision, each with the agent that ran it last.
    pub missing: BTreeMap<TaskName, MemberId>,
}

/// A planned or stored upgrade.
#[derive(Debug, Clone, PartialEq)]
pub struct UpgradeReport {
    /// The revision before.
    pub from: Option<Arc<Revision>>,
    /// The new one.
    pub to: Arc<Revision>,
    /// The plan with the new one, if this request has made it.
    pub plan: Option<Plan>,
    /// A run with the new one has succeeded.
    pub has_run: bool,
}

impl UpgradeReport {
    /// Whether there is anything newer.
    pub fn is_new(&self) -> bool {
        self.from.as_ref().is_none_or(|from| from.id() != self.to.id())
    }
}

/// An upgrade that is being planned, or waits for its confirmation. The next leader does not know it.
#[derive(Debug)]
enum Upgrade {
    Planning,
    Drafted { base: Option<RevisionId>, revision: Box<Revision>, content: Content, is_planned: bool },
}

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Revisions {
    pub(super) stored: Arc<RevisionsByTask>,
    last_agents: BTreeMap<TaskName, MemberId>,
    upgrades: BTreeMap<TaskName, Upgrade>,
}

impl Revisions {
    /// What a new leader has found.
    pub(super) fn new(
        stored: BTreeMap<TaskName, Revision>,
        histories: &BTreeMap<TaskName, SavedHistory>,
        journal: &Journal,
    ) -> Self {
        let last_agent = |(task, history): (&TaskName, &SavedHistory)| {
            let mut successes = history.events.iter().filter(|event| event.success).peekable();
            successes.peek()?;
            // The first release noted the agent only in the journal.
            let newest = journal.0.get(task).filter(|run| !run.only_looks()).map(|run| run.agent.clone());
            Some((task.clone(), newest.or_else(|| successes.find_map(|event| event.agent.clone()))?))
        };
        let last_agents =
            histories.iter().filter(|(task, _)| !stored.contains_key(*task)).filter_map(last_agent).collect();
        let stored = Arc::new(stored.into_iter().map(|(task, revision)| (task, revision.into())).collect());
        Self { stored, last_agents, upgrades: BTreeMap::new() }
    }

    pub(super) fn facts(&self, spec: TaskSpec) -> RevisionFacts {
        let task = &spec.name;
        let (stored, last_agent) = (self.stored.get(task).cloned(), self.last_agents.get(task).cloned());
        RevisionFacts { stored, last_agent, is_upgrade: self.is_planning(task), spec }
    }

    /// The tasks that have run without a revision.
    pub(super) fn missing(&self) -> &BTreeMap<TaskName, MemberId> {
        &self.last_agents
    }

    /// A run of this task has succeeded on this agent.
    pub(super) fn note_success(&mut self, task: &TaskName, agent: MemberId) {
        if !self.stored.contains_key(task) {
            self.last_agents.insert(task.clone(), agent);
        }
    }

    pub(super) fn id(&self, task: &TaskName) -> Option<RevisionId> {
        self.stored.get(task).map(|revision| revision.id())
    }

    fn is_planning(&self, task: &TaskName) -> bool {
        matches!(self.upgrades.get(task), Some(Upgrade::Planning | Upgrade::Drafted { is_planned: false, .. }))
    }

    pub(super) fn begin_upgrade(&mut self, task: &TaskName) {
        self.upgrades.insert(task.clone(), Upgrade::Planning);
    }

    /// The run that plans an upgrade is over. Returns the revision that it has planned.
    pub(super) fn end_planning(&mut self, task: &TaskName, has_succeeded: bool) -> Option<Arc<Revision>> {
        if let Some(Upgrade::Drafted { revision, is_planned, .. }) =
            self.upgrades.get_mut(task).filter(|_| has_succeeded)
        {
            *is_planned = true;
            return Some(Arc::new(Revision::clone(revision)));
        }
        self.upgrades.remove(task);
        None
    }

    pub(super) fn forget(&mut self, task: &TaskName, is_undecodable: bool, recorder: &mut Recorder) {
        self.last_agents.remove(task);
        self.upgrades.remove(task);
        if self.stored.contains_key(task) || is_undecodable {
            Arc::make_mut(&mut self.stored).remove(task);
            recorder.write([REVISION_CONTENT.delete(task)]);
        }
    }
}

/// The name of this agent's data directory in a revision.
pub fn own_instance(view: &View) -> String {
    let me = view.members.iter().find(|member| member.id == view.observer);
    me.map(|me| hex(&me.instance.0[..6])).unwrap_or_default()
}

/// A run has validated a draft of the revision `base`. Returns its name. `Err`: why it is not stored, for people.
pub(super) fn keep(
    task: &TaskName,
    kind: RunKind,
    (base, revision, content): (Option<RevisionId>, &[u8], &[u8]),
    state: &mut State,
) -> Result<RevisionId, String> {
    let (Some(revision), Some(content)) = (REVISION.decode(revision), REVISION_CONTENT.decode(content)) else {
        return Err("the revision cannot be read".to_owned());
    };
    if !content.fits() {
        return Err(format!("the files and variables of task '{task}' have more than 16 MiB, the limit of a revision"));
    }
    let (id, present) = (revision.id(), state.revisions.id(task));
    // If only the answer was lost, the revision is stored already.
    if present != base && present != Some(id) {
        return Err(format!("the revision of task '{task}' has changed during the run"));
    }
    if kind != RunKind::Inspect {
        store(task, revision, &content, state);
    } else if state.revisions.is_planning(task) {
        let drafted = Upgrade::Drafted { base, revision: Box::new(revision), content, is_planned: false };
        state.revisions.upgrades.insert(task.clone(), drafted);
    }
    Ok(id)
}

/// Stores the planned upgrade with this name, so that nobody confirms one whose plan they have not seen.
pub(super) fn confirm(task: &TaskName, id: RevisionId, state: &mut State) -> Result<UpgradeReport, ChangeError> {
    let (present, from) = (state.revisions.id(task), state.revisions.stored.get(task).cloned());
    let is_it = |upgrade: &Upgrade| matches!(upgrade, Upgrade::Drafted { base, content, is_planned: true, .. } if content.id == id && *base == present);
    if state.revisions.upgrades.get(task).is_some_and(is_it)
        && let Some(Upgrade::Drafted { revision, content, .. }) = state.revisions.upgrades.remove(task)
    {
        store(task, *revision, &content, state);
    }
    if let Some(to) = state.revisions.stored.get(task).filter(|stored| stored.id() == id) {
        return Ok(UpgradeReport { from, to: to.clone(), plan: None, has_run: false });
    }
    Err(ChangeError::Conflict(format!(
        "no upgrade of task '{task}' to revision {id} is planned: the task or the leader has changed since, or another \
         plan has replaced it. Plan it again (quorate task upgrade {task})"
    )))
}

/// Stores what a task last ran with as its first revision.
pub(super) fn adopt(task: &TaskName, revision: Revision, content: &Content, state: &mut State) {
    if content.fits()
        && state.revisions.last_agents.contains_key(task)
        && state.roster.has(task)
        && !state.undecodable.contains_key(task)
    {
        store(task, revision, content, state);
    }
}

/// Stores the definition that this leader has, so that it notices a change after a restart.
pub(super) fn note_definition(task: &TaskName, definition: &Definition, state: &mut State) {
    let Some(revision) = Arc::make_mut(&mut state.revisions.stored).get_mut(task) else { return };
    Arc::make_mut(revision).note_leader(&own_instance(&state.view), definition);
    state.recorder.write([REVISION.put(task, revision)]);
}

fn store(task: &TaskName, revision: Revision, content: &Content, state: &mut State) {
    if state.revisions.id(task) != Some(content.id) {
        let (number, cause) = (revision.number, revision.origin.cause.as_str());
        info!(task = task.as_str(), revision = %content.id, number, cause, "the task has a new revision");
    }
    state.recorder.write([REVISION.put(task, &revision), REVISION_CONTENT.put(task, content)]);
    state.revisions.last_agents.remove(task);
    Arc::make_mut(&mut state.revisions.stored).insert(task.clone(), revision.into());
    state.is_outdated = true;
}
