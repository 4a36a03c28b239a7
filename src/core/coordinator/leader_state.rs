//! The memory of one leadership. It is read at the take-over and dropped with the lease, and a deleted task loses its one entry.
//!
//! The roster and the tasks outlive it: a follower has files too, and a process may outlast the lease.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use quorate_cluster::collections::Collect as _;
use quorate_proto::MemberId;

use super::callers::Callers;
use super::definitions::Definitions;
use super::deployments::Planned;
use super::pausing::Pausing;
use super::revisions::Revisions;
use crate::journal::Journal;
use crate::parts::PartSet;
use crate::records::history::Written;
use crate::records::plans::{self, PlanBasis, PlanView};
use crate::records::{self, Rename, TerraformRuns, Undecodable, Values};
use crate::task::{SavedHistory, TaskName};
use crate::workspace::Workspace;

/// What this agent knows only while it leads. A take-over reads it from the registers.
#[derive(Debug, Default)]
pub(super) struct LeaderState {
    tasks: BTreeMap<TaskName, TaskMemory>,
    /// The plans that wait for an operator or for their apply.
    pub(super) plans: BTreeMap<TaskName, Arc<PlanView>>,
    /// Where the states live, also those of removed tasks.
    pub(super) workspaces: BTreeMap<TaskName, Arc<Workspace>>,
    pub(super) definitions: Definitions,
    pub(super) revisions: Revisions,
    pub(super) callers: Callers,
    /// The revisions that wait for their confirmation, oldest first.
    pub(super) planned: VecDeque<Planned>,
    pub(super) pause: Pausing,
}

/// What a leader knows about one task, besides its revisions and its schedule.
#[derive(Debug, Default)]
pub(super) struct TaskMemory {
    /// The key of a record that this agent cannot decode. The task does not run, so nothing overwrites it.
    pub(super) undecodable: Option<String>,
    /// The parts of its plan, if that is large.
    pub(super) plan_parts: Option<PartSet>,
    pub(super) plan_basis: Option<PlanBasis>,
    /// The deployment whose plan the next apply gets.
    pub(super) confirmed: Option<Box<Planned>>,
    /// The tickets of the stored requests whose run is not over.
    pub(super) requests: BTreeSet<u64>,
    /// What the registers have of the task's history.
    pub(super) written: Written,
    /// That history waits for the end of a former leader's run.
    pub(super) lacks_former_end: bool,
    pub(super) terraform_runs: TerraformRuns,
    /// The removed tasks that it may continue.
    pub(super) rename: Option<Rename>,
    /// The agent that ran it last.
    pub(super) last_agent: Option<MemberId>,
}

impl LeaderState {
    /// Decodes the registers. `undecodable`: what could not be decoded of the others.
    pub(super) fn read(values: &Values, written: BTreeMap<TaskName, Written>, mut undecodable: Undecodable) -> Self {
        let mut leading = Self::default();
        records::APPROVAL.decode_all(values, &mut undecodable);
        leading.plans.extend(plans::all(values).into_iter().map(|(task, plan)| (task, plan.into())));
        leading.fill(records::PLAN.decode_all(values, &mut undecodable), |task, plan| task.plan_parts = plan.parts());
        leading.fill(records::PLAN_BASIS.decode_all(values, &mut undecodable), |task, it| task.plan_basis = Some(it));
        leading.fill(records::TERRAFORM_RUNS.decode_all(values, &mut undecodable), |task, it| task.terraform_runs = it);
        leading.fill(records::RENAME.decode_all(values, &mut undecodable), |task, it| task.rename = Some(it));
        leading.fill(records::RUN_REQUEST.all(values), |task, it| task.requests = [it.ticket].into());
        leading.fill(written, |task, it| task.written = it);
        leading.fill(undecodable, |task, key| task.undecodable = Some(key));
        leading
    }

    fn fill<T>(&mut self, values: BTreeMap<TaskName, T>, set: impl Fn(&mut TaskMemory, T)) {
        for (task, value) in values {
            set(self.tasks.entry(task).or_default(), value);
        }
    }

    /// Finds the agent that last ran each task with a success.
    pub(super) fn note_last_agents(&mut self, histories: &BTreeMap<TaskName, SavedHistory>, journal: &Journal) {
        let last_agent = |(task, history): (&TaskName, &SavedHistory)| {
            let mut successes = history.events.iter().filter(|event| event.is_success()).peekable();
            successes.peek()?;
            // The first release noted the agent only in the journal.
            let newest = journal.0.get(task).filter(|run| !run.only_looks()).map(|run| run.agent.clone());
            Some((task.clone(), newest.or_else(|| successes.find_map(|event| event.agent.clone()))?))
        };
        self.fill(histories.iter().filter_map(last_agent).collect_map(), |task, agent| task.last_agent = Some(agent));
    }

    pub(super) fn get(&self, task: &str) -> Option<&TaskMemory> {
        self.tasks.get(task)
    }

    pub(super) fn get_mut(&mut self, task: &str) -> Option<&mut TaskMemory> {
        self.tasks.get_mut(task)
    }

    pub(super) fn entry(&mut self, task: &TaskName) -> &mut TaskMemory {
        self.tasks.entry(task.clone()).or_default()
    }

    pub(super) fn remove(&mut self, task: &str) -> TaskMemory {
        self.tasks.remove(task).unwrap_or_default()
    }

    pub(super) fn is_undecodable(&self, task: &str) -> bool {
        self.get(task).is_some_and(|it| it.undecodable.is_some())
    }

    pub(super) fn undecodable(&self) -> impl Iterator<Item = (&TaskName, &String)> {
        self.tasks.iter().filter_map(|(task, it)| Some((task, it.undecodable.as_ref()?)))
    }

    pub(super) fn plan(&self, task: &str) -> Option<&Arc<PlanView>> {
        self.plans.get(task)
    }

    pub(super) fn rename(&self, task: &str) -> Option<&Rename> {
        self.get(task)?.rename.as_ref()
    }

    pub(super) fn renames(&self) -> BTreeMap<TaskName, Rename> {
        self.tasks.iter().filter_map(|(task, it)| it.rename.clone().map(|rename| (task.clone(), rename))).collect_map()
    }
}
