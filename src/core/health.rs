//! The cluster's health: will tasks keep running if a machine fails now?
//!
//! Each agent keeps the results of its checks in [`DependencyChecks`], and describes itself in a [`MemberReport`]
//! and an [`EligibilityReport`]. The leader ranks the voters by the latter, and merges the former into the replicated
//! [`HealthRecord`]. Every agent derives its [`HealthVerdict`] from that record and its own view with
//! [`ClusterHealth::assess`]. The API, the metrics and the notifications only display that verdict.
//!
//! No safety rule depends on this module.

mod checks;
mod configuration;
mod dependency;
mod eligibility;
mod problem;
mod readiness;
mod record;
mod report;
mod scope;
mod ssh_keys;
mod targets;
#[cfg(test)]
mod tests;
mod verdict;

use std::collections::BTreeSet;

use quorate_cluster::collections::{Collect as _, Sort as _};
use quorate_proto::MemberId;
use quorate_proto::autopilot::Cause;
use quorate_proto::identity::AgentRole;

pub use self::checks::{CheckOutcome, DependencyChecks, StandbyReport};
pub use self::configuration::{ConfigReport, FailedReload};
pub use self::dependency::Dependency;
pub use self::eligibility::{BlockedTasks, CheckFailures, Drawbacks, Eligibility, EligibilityReport, Outages};
pub use self::problem::{Problem, ProblemKind};
pub use self::readiness::{EligibilityGate, ExpectedWork};
pub use self::record::{HealthRecord, PolledMember};
pub use self::report::{CertificateValidity, Duty, MemberReport, Observations, Shortfalls, WitnessAccess};
pub use self::scope::TaskScope;
pub use self::ssh_keys::{KeyChecks, KeyUser};
pub use self::targets::{CheckedTarget, FailedRuns, TargetChecks, UnreachableReports};
pub use self::verdict::HealthVerdict;
use crate::cluster::View;
use crate::cluster::autopilot::faults;
use crate::cluster::member::MemberState;
use crate::cluster::settings::LeadershipMode;
use crate::cluster::tolerance::Tolerance;
use crate::cluster::view::MemberView;

/// The verdict in one word.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum HealthStatus {
    /// There is a leader, and no member has a problem.
    Healthy,
    /// There is a leader, but a member or the Consul witness has a problem.
    Degraded,
    /// This agent sees no leader with a quorum.
    #[default]
    Unavailable,
}

impl HealthStatus {
    /// Every status, from best to worst.
    pub const ALL: [Self; 3] = [Self::Healthy, Self::Degraded, Self::Unavailable];

    /// Returns the name used in the API and metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Healthy => "healthy",
            Self::Degraded => "degraded",
            Self::Unavailable => "unavailable",
        }
    }
}

/// One agent's verdict on its cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClusterHealth {
    /// The verdict in one word.
    pub status: HealthStatus,
    /// The reasons for the status, sorted by kind and member.
    pub problems: Vec<Problem>,
    /// The failure tolerance, also during an election.
    pub tolerance_with_leader: usize,
    /// The failure tolerance that the same voters have without problems.
    pub tolerance_when_healthy: usize,
    /// The failure tolerance after this agent has left and a learner has replaced it. `None` without a voter set.
    pub tolerance_after_leave: Option<usize>,
    /// The targets whose `check` no agent passes. They are shown on their tasks, and are no problem of the cluster.
    pub unreachable_targets: BTreeSet<String>,
}

impl ClusterHealth {
    /// Derives the verdict. `local` is this agent's current report.
    pub fn assess(view: &View, record: &HealthRecord, local: &MemberReport) -> Self {
        let inputs = HealthInputs { view, record: has_current_record(view).then_some(record), local };
        let mut problems = inputs.problems();
        problems.stable_sort_by_key(|problem| (problem.kind, problem.member.clone()));
        let status = match problems.first().map(|problem| problem.kind) {
            None => HealthStatus::Healthy,
            Some(ProblemKind::NoLeader) => HealthStatus::Unavailable,
            Some(_) => HealthStatus::Degraded,
        };
        let has_witness_vote = inputs.witness_access().all(|access| access == WitnessAccess::HasVote);
        let by_votes = |tolerance: Tolerance| tolerance.with_consul_witness(has_witness_vote).tolerated_failures();
        let by_work = inputs.spare_workers(None);
        let (tolerance_with_leader, tolerance_when_healthy) = match Tolerance::from_view(view) {
            Some(votes) => (by_votes(votes).min(by_work), votes.when_healthy(view).tolerated_failures()),
            None if view.mode == LeadershipMode::Alive => {
                (by_work, view.members.iter().filter(|member| !view.is_retired(member)).count().saturating_sub(1))
            }
            None => (0, 0),
        };
        let tolerance_after_leave = Tolerance::after_leave(view, &view.observer)
            .map(|votes| by_votes(votes).min(inputs.spare_workers(Some(&view.observer))));
        let Observations { reached_targets, unreachable_targets, .. } =
            Observations::union(inputs.live_agents().filter_map(|member| inputs.report(member)));
        let unreachable_targets = &unreachable_targets - &reached_targets;
        Self {
            status,
            problems,
            tolerance_with_leader,
            tolerance_when_healthy,
            tolerance_after_leave,
            unreachable_targets,
        }
    }

    /// Returns how many machines, whichever they are, can fail while tasks keep running.
    pub fn failure_tolerance(&self) -> usize {
        if self.status == HealthStatus::Unavailable { 0 } else { self.tolerance_with_leader }
    }
}

/// Whether this agent gets the leader's writes. During an election, the last record is the best that anyone has.
fn has_current_record(view: &View) -> bool {
    let Some(leader) = view.leader.as_ref().filter(|leader| **leader != view.observer) else { return true };
    !view.replication_faults.iter().any(|fault| fault.involves(leader) && fault.involves(&view.observer))
}

/// What the verdict is derived from.
#[derive(Clone, Copy)]
struct HealthInputs<'a> {
    view: &'a View,
    record: Option<&'a HealthRecord>,
    local: &'a MemberReport,
}

impl<'a> HealthInputs<'a> {
    fn live_members(self) -> impl Iterator<Item = &'a MemberView> + Clone {
        self.view.members.iter().filter(|member| member.is_live())
    }

    fn live_agents(self) -> impl Iterator<Item = &'a MemberView> + Clone {
        self.live_members().filter(|member| member.role == AgentRole::Agent)
    }

    fn report(self, member: &MemberView) -> Option<&'a MemberReport> {
        if member.id == self.view.observer { Some(self.local) } else { self.record?.report(&member.id) }
    }

    fn shortfalls(self, member: &MemberView) -> Option<&'a Shortfalls> {
        self.report(member)?.shortfalls.as_ref()
    }

    /// Whether a member can do this work. That is assumed for the few seconds until its first report.
    fn can_do(self, member: &MemberView, work: &Duty) -> bool {
        self.shortfalls(member).is_none_or(|shortfalls| !shortfalls.includes(work))
    }

    /// Returns the work that this member cannot do although a live voter can.
    fn unshared_shortfalls(self, member: &MemberView) -> impl Iterator<Item = &'a Duty> {
        let all = self.shortfalls(member).into_iter().flat_map(|shortfalls| &shortfalls.work);
        all.filter(move |work| self.live_agents().any(|other| other.voter && self.can_do(other, work)))
    }

    /// Returns how many agents can fail before some work that an agent can do now is left without one.
    fn spare_workers(self, leaving: Option<&MemberId>) -> usize {
        let view = self.view;
        let replacement = leaving.and_then(|id| Tolerance::replacement(view, id)).map(|member| &member.id);
        let is_usable = |member: &&MemberView| {
            Some(&member.id) != leaving
                && view.can_replicate(&member.id)
                && view.version.outdated_agents().all(|id| *id != member.id)
        };
        let may_lead = |it: &&MemberView| it.voter || Some(&it.id) == replacement || view.mode == LeadershipMode::Alive;
        let candidates = self.live_agents().filter(may_lead).filter(is_usable);
        let can_lead = candidates.map(|member| !self.unshared_shortfalls(member).any(Duty::is_for_leader));
        let leaders = match view.mode {
            LeadershipMode::Quorum => can_lead.filter(|it| *it).count(),
            // The next ID takes over even if it cannot do the work.
            LeadershipMode::Alive => can_lead.take_while(|it| *it).count(),
        };

        let is_drained = |id: &MemberId| self.record.is_some_and(|record| record.drained.contains(id.as_str()));
        let executors: Vec<_> = self
            .live_agents()
            .filter(|it| (may_lead(it) || self.shortfalls(it).is_some()) && !is_drained(&it.id))
            .collect();
        let blocked = executors.iter().filter_map(|it| self.shortfalls(it)).flat_map(|shortfalls| &shortfalls.work);
        let delegated: BTreeSet<&Duty> = blocked.filter(|work| matches!(work, Duty::DelegatedTask(_))).collect_set();
        let executor_counts = delegated.into_iter().filter_map(|work| {
            let mut able = executors.iter().copied().filter(|member| self.can_do(member, work)).peekable();
            able.peek().is_some().then(|| able.filter(is_usable).count())
        });
        let usable_executors = executors.iter().copied().filter(is_usable).count();
        executor_counts.fold(leaders.min(usable_executors), usize::min).saturating_sub(1)
    }

    /// Returns each live voter's access to the Consul witness. This agent's own stands in for a missing report.
    fn witness_access(self) -> impl Iterator<Item = WitnessAccess> {
        let own = WitnessAccess::from_view(self.view);
        let voters = self.live_members().filter(|member| member.voter);
        voters.map(move |voter| self.report(voter).and_then(|report| report.witness).unwrap_or(own))
    }

    fn problems(self) -> Vec<Problem> {
        let view = self.view;
        let mut problems = Vec::new();
        if view.leader.is_none() || !view.has_quorum() {
            problems.push(Problem::of_cluster(ProblemKind::NoLeader, "there is no leader with a quorum"));
        }
        if self.witness_access().any(|access| access == WitnessAccess::Unreachable) {
            problems.push(Problem::of_cluster(ProblemKind::Witness, "the Consul witness is unreachable"));
        }
        problems.extend(view.members.iter().filter_map(|member| self.absence(member)));
        problems.extend(view.voter_set.iter().filter_map(|voter| {
            let text = match view.member(&voter.id) {
                None => "has not responded yet",
                Some(member) if member.voter || member.state == MemberState::Down => return None,
                Some(_) => "has a new data directory, and has not got its vote back yet",
            };
            Some(Problem::of_member(ProblemKind::MissingVote, &voter.id, text))
        }));
        let too_old = view.version.outdated_agents();
        problems.extend(too_old.map(|id| Problem::of_member(ProblemKind::TooOld, id, "is older than the cluster")));
        for member in self.live_members() {
            problems.extend(self.replication_problem(&member.id));
            problems.extend(self.work_problem(member));
            let expiry = self.report(member).and_then(|report| report.expiring_certificate);
            problems.extend(expiry.map(|expiry| Problem::of_certificate(&member.id, expiry)));
        }
        problems
    }

    fn absence(self, member: &MemberView) -> Option<Problem> {
        // A learner that is stopped has been scaled in, but a spare's promotion does not excuse a stopped voter.
        let was_voter = || {
            member.voter
                || self.view.mode == LeadershipMode::Alive
                || self.record.is_some_and(|record| record.was_voter_when_last_live(&member.id))
        };
        let (kind, text) = match member.state {
            MemberState::Down => (ProblemKind::Down, "is down"),
            MemberState::Left if was_voter() => (ProblemKind::Stopped, "is stopped"),
            MemberState::Alive | MemberState::Suspect | MemberState::Left => return None,
        };
        (!self.view.is_retired(member)).then(|| Problem::of_member(kind, &member.id, text))
    }

    fn replication_problem(self, id: &MemberId) -> Option<Problem> {
        let own_faults = || self.view.replication_faults.iter().filter(|fault| fault.member == *id);
        let cause = own_faults().map(|fault| fault.cause).min()?;
        let peers: Vec<&str> = own_faults().filter(|it| it.cause == cause).map(|fault| fault.peer.as_str()).collect();
        let peers = peers.join(", ");
        let text = match cause {
            Cause::Network(protocol) => {
                format!("cannot replicate with {peers} over {}", faults::protocol_name(protocol))
            }
            Cause::Storage => format!("does not store the writes of {peers}"),
        };
        Some(Problem::of_member(ProblemKind::CannotReplicate, id, &text))
    }

    fn work_problem(self, member: &MemberView) -> Option<Problem> {
        let shortfalls = self.shortfalls(member)?;
        let is_shared = self.unshared_shortfalls(member).next().is_none();
        // A pool runs without a site that is down for everyone.
        if is_shared && shortfalls.work.iter().all(|work| matches!(work, Duty::Site(_))) {
            return None;
        }
        Some(Problem { is_shared, ..Problem::of_member(ProblemKind::CannotWork, &member.id, &shortfalls.cause) })
    }
}
