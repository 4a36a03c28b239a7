//! The readiness check that stops a rollout at the first agent that can do less than the agents that it replaces.

use quorate_proto::identity::AgentRole;

use super::record::HealthRecord;
use super::report::{Duty, Shortfalls};
use crate::cluster::View;
use crate::cluster::settings::LeadershipMode;
use crate::revision::Digest;

/// The work that a starting agent must be able to do if a voter can.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum ExpectedWork {
    /// Leading, and executing every task.
    #[default]
    All,
    /// Only leading. Where tasks use `run_on`, an executor with labels may be equipped for a task that is yet to come.
    Leading,
    /// `run_on` selects this executor for the tasks with this hash. It may be in a network that reaches only their
    /// devices, so nothing is expected unless all voters are selected for the same tasks.
    Placed(Digest),
}

impl ExpectedWork {
    /// Returns the hash of the tasks whose `run_on` selects the agent.
    pub fn placement(self) -> Option<Digest> {
        if let Self::Placed(placement) = self { Some(placement) } else { None }
    }

    fn includes(self, work: &Duty) -> bool {
        self == Self::All || self == Self::Leading && work.is_for_leader()
    }
}

/// Keeps a starting agent from becoming ready while it has a new shortfall. The gate never closes again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EligibilityGate {
    /// The agent belongs to no cluster yet.
    Joining,
    /// The agent has joined or restarted, and has not been ready since.
    Starting,
    /// The agent has been ready, or is exempt.
    Open,
}

impl EligibilityGate {
    /// Creates the gate from the first view of a process.
    pub fn new(view: &View, role: AgentRole) -> Self {
        if role == AgentRole::Witness || view.mode == LeadershipMode::Alive {
            Self::Open
        } else if view.formed {
            Self::Starting
        } else {
            Self::Joining
        }
    }

    /// Returns why this agent is not ready. Call it for every view.
    pub fn check(
        &mut self,
        view: &View,
        record: &HealthRecord,
        local: Option<&Shortfalls>,
        expected: ExpectedWork,
    ) -> Option<String> {
        if *self == Self::Joining && view.formed {
            let has_bootstrapped = view.member(&view.observer).is_some_and(|member| member.voter);
            *self = if has_bootstrapped { Self::Open } else { Self::Starting };
        }
        if *self != Self::Starting {
            return None;
        }
        let voters = view.members.iter().filter(|it| it.voter && it.is_live() && it.role == AgentRole::Agent);
        let peers: Vec<_> = voters.map(|voter| &voter.id).filter(|id| **id != view.observer).collect();
        peers.first()?;
        let Some(local) = local else {
            return Some("this agent is still checking what the tasks need".to_owned());
        };
        // A voter that has not reported yet does so within seconds.
        let report = |id| record.report(id).filter(|it| it.shortfalls.is_some());
        let can_do = |id, work| report(id).and_then(|it| it.shortfalls.as_ref()).is_none_or(|it| !it.includes(work));
        let is_like_voters = expected.placement().is_some()
            && peers.iter().filter_map(|id| report(id)).all(|it| it.placement == expected.placement());
        let expected = if is_like_voters { ExpectedWork::All } else { expected };
        let mut new =
            local.work.iter().filter(|work| expected.includes(work) && !record.tolerates(&view.observer, work));
        let better = new.find_map(|work| peers.iter().copied().find(|id| can_do(*id, work)))?;
        Some(format!(
            "this agent {}, so it cannot take over from {better}. `quorate status` or `quorate config check` has the \
             details. Repair this agent before you stop another one, or exclude this check if that is intended",
            local.cause
        ))
    }
}
