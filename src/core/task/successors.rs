//! Advises a leadership transfer for a task that fails only on this leader.
//!
//! No check finds a wrong key or a missing host key, but the history shows that another agent ran the task. A device that
//! broke during the failover looks the same, so only an operator makes the transfer. An error's text cannot tell them
//! apart: a missing key and a revoked key both give "Permission denied".

use std::collections::{BTreeMap, BTreeSet};

use quorate_proto::{Epoch, MemberId};

use super::report::{RunEvent, RunResult};
use super::task_state::TaskState;
use super::{Next, TaskName};
use crate::hold::Reason;

/// What a leader that executes all runs knows about the agents that could replace it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Successors {
    pub(crate) leader: MemberId,
    pub(crate) epoch: Epoch,
    /// The voters to which the leader would transfer leadership on request, with the tasks that each cannot run.
    pub(crate) candidates: BTreeMap<MemberId, BTreeSet<TaskName>>,
    /// The targets whose latest `check` failed on any agent.
    pub(crate) failing_targets: BTreeSet<String>,
}

impl Successors {
    /// Returns the step of a failed task with a transfer as its command, or `None` if a transfer is unlikely to help.
    pub(super) fn advise(&self, task: &TaskState, step: &Next) -> Option<Next> {
        if !task.definition.spec.run.rollout.targets.is_disjoint(&self.failing_targets) {
            return None;
        }
        // Every agent would miss the state.
        let has_lost_state =
            |event: &RunEvent| event.error.as_ref().is_some_and(|it| it.contains(Reason::StateNotFound.as_str()));
        if task.history.latest().is_some_and(has_lost_state) {
            return None;
        }
        let other = self.other_successful_agent(task)?;
        let candidates = self.candidates.iter().filter(|(_, blocked)| !blocked.contains(&task.definition.spec.name));
        let successor = candidates.map(|(id, _)| id).min_by_key(|id| *id != other)?;
        let leader = &self.leader;
        let deadline = if leader < successor {
            format!(". {leader} has the lower ID, so repair or stop it within ten minutes")
        } else {
            String::new()
        };
        let sentence = format!(
            "It last succeeded on {other}, and has since failed only on {leader}. A leadership transfer moves all tasks \
             to {successor}{deadline}"
        );
        Some(Next {
            command: Some(format!("quorate step-down -to {successor}")),
            successor: Some(successor.clone()),
            ..step.clone().with_sentence(&sentence)
        })
    }

    /// Returns the agent of the task's last success, if the same revision has since failed, and only on this leader.
    fn other_successful_agent<'a>(&self, task: &'a TaskState) -> Option<&'a MemberId> {
        let events = &task.history.saved().events;
        let is_applied = |event: &RunEvent| event.result == RunResult::Success && !event.is_skipped;
        let index = events.iter().position(is_applied)?;
        let success = &events[index];
        let failures = || events.iter().take(index).filter(|event| event.is_failure());
        let has_same_revision = failures().next()?.revision_number == Some(success.revision_number?);
        // A run that fails before it starts a process has no agent.
        let is_only_here = failures()
            .all(|event| event.agent.as_ref().map_or(event.epoch == self.epoch.0, |agent| *agent == self.leader));
        success.agent.as_ref().filter(|agent| has_same_revision && is_only_here && **agent != self.leader)
    }
}
