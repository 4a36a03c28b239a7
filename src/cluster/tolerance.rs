//! How many votes the voter set can lose, now and after a change, as one agent sees it. This is one input of the cluster's
//! health, and of the commands that change the voters. No safety rule depends on it.

use quorate_proto::MemberId;
use quorate_proto::identity::AgentRole;

use super::member::MemberState;
use super::view::{MemberView, View};

/// The voter counts that determine failure tolerance.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Tolerance {
    voters: usize,
    /// Voters that are alive and can replicate.
    alive: usize,
    /// Healthy voters that can become the leader.
    agents: usize,
    witnesses: usize,
    /// Whether a Consul witness provides the third vote for two voters.
    has_consul_witness: bool,
}

impl Tolerance {
    /// Returns the tolerance of the current voters, or `None` before bootstrap and in `alive` mode.
    pub fn from_view(view: &View) -> Option<Self> {
        let voters = || view.members.iter().filter(|member| member.voter);
        view.has_voters().then(|| Self {
            voters: view.voters,
            alive: view.voters_alive.saturating_sub(voters().filter(|it| is_live(it) && !is_healthy(view, it)).count()),
            agents: voters().filter(|member| is_healthy(view, member) && member.role == AgentRole::Agent).count(),
            witnesses: voters().filter(|member| member.role == AgentRole::Witness).count(),
            has_consul_witness: false,
        })
    }

    /// Sets whether the Consul witness provides the third vote.
    #[must_use]
    pub fn with_consul_witness(self, has_consul_witness: bool) -> Self {
        Self { has_consul_witness, ..self }
    }

    /// Returns the tolerance that the same voters have if all of them work.
    #[must_use]
    pub fn when_healthy(self, view: &View) -> Self {
        let agents = self.voters.saturating_sub(self.witnesses);
        Self { alive: self.voters, agents, has_consul_witness: view.consul_witness.is_some(), ..self }
    }

    /// Returns the tolerance without this member, before it is replaced.
    pub fn without(view: &View, id: &MemberId) -> Option<Self> {
        let mut remaining = Self::from_view(view)?;
        if let Some(member) = view.members.iter().find(|member| member.id == *id && member.voter) {
            let (healthy, is_agent) = (is_healthy(view, member), member.role == AgentRole::Agent);
            remaining.voters = remaining.voters.saturating_sub(1);
            remaining.alive = remaining.alive.saturating_sub(healthy.into());
            remaining.agents -= usize::from(healthy && is_agent);
            remaining.witnesses -= usize::from(!is_agent);
        }
        Some(remaining)
    }

    /// Returns the tolerance after this member has left and its replacement has become a voter.
    pub fn after_leave(view: &View, id: &MemberId) -> Option<Self> {
        let mut remaining = Self::without(view, id)?;
        if let Some(member) = Self::replacement(view, id) {
            (remaining.voters, remaining.alive) = (remaining.voters + 1, remaining.alive + 1);
            remaining.agents += usize::from(member.role == AgentRole::Agent);
        }
        Some(remaining)
    }

    /// Returns the learner that would be promoted to fill this member's vacancy.
    pub fn replacement<'a>(view: &'a View, id: &MemberId) -> Option<&'a MemberView> {
        let remaining = Self::without(view, id)?;
        let is_pair = view.consul_witness.is_some() && view.voters <= 2;
        let is_incomplete = if is_pair { remaining.voters < 2 } else { remaining.voters.is_multiple_of(2) };
        let is_eligible = |member: &&MemberView| {
            (member.state == MemberState::Alive && !member.voter && member.id != *id)
                && (member.role == AgentRole::Agent || remaining.witnesses < remaining.voters / 2)
                && view.can_replicate(&member.id)
                && view.version.outdated_agents().all(|outdated_id| *outdated_id != member.id)
        };
        view.members.iter().filter(is_eligible).min_by_key(|it| it.role != AgentRole::Agent).filter(|_| is_incomplete)
    }

    /// Whether enough voters are alive.
    pub fn has_majority(self) -> bool {
        self.alive > self.voters / 2
    }

    /// Returns how many more voter failures the cluster tolerates in the worst case.
    pub fn tolerated_failures(self) -> usize {
        let quorum_size = if self.has_consul_witness && self.voters == 2 { 1 } else { self.voters / 2 + 1 };
        self.alive.saturating_sub(quorum_size).min(self.agents.saturating_sub(1))
    }
}

/// Returns recovery advice if there are learners but no quorum to promote them.
pub(super) fn stranded_learner_advice(members: &[MemberView], quorum_size: usize) -> Option<String> {
    let live_members = || members.iter().filter(|member| is_live(member));
    let learners: Vec<&str> = live_members().filter(|member| !member.voter).map(|member| member.id.as_str()).collect();
    (live_members().count() - learners.len() < quorum_size && !learners.is_empty())
        .then(|| format!("{} {STRANDED_LEARNER_ADVICE}", learners.join(", ")))
}

/// The advice for learners that have no quorum to promote them. It follows their IDs in the message.
pub const STRANDED_LEARNER_ADVICE: &str = "will never get a vote unless a majority of the voters returns with its data. If that \
    data is permanently lost, recover with `quorate snapshot save -stale` on a surviving agent and \
    `snapshot restore`: see docs/recovery.md";

fn is_healthy(view: &View, member: &MemberView) -> bool {
    is_live(member) && view.can_replicate(&member.id)
}

fn is_live(member: &MemberView) -> bool {
    matches!(member.state, MemberState::Alive | MemberState::Suspect)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failure_tolerance_requires_quorum_and_a_voter_that_can_lead() {
        let survived = |voters, alive, agents, has_consul_witness| {
            Tolerance { voters, alive, agents, witnesses: 0, has_consul_witness }.tolerated_failures()
        };
        assert_eq!([1, 2, 3, 4, 5].map(|all| survived(all, all, all, false)), [0, 0, 1, 1, 2]);
        assert_eq!([4, 3, 2].map(|alive| survived(5, alive, alive, false)), [1, 0, 0]);
        assert_eq!((survived(3, 3, 2, false), survived(3, 3, 1, false)), (1, 0), "witnesses never lead");
        assert_eq!((survived(2, 2, 2, true), survived(2, 1, 1, true)), (1, 0));
    }
}
