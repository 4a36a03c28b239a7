//! How many losses the voters survive, now and after a change of them, as one agent sees it. For people and for the
//! commands that change the voters; no safety rule depends on it.

use quorate_proto::MemberId;
use quorate_proto::identity::AgentRole;

use super::member::MemberState;
use super::settings::LeadershipMode;
use super::view::{MemberView, View};

/// Counts of a voter set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Tolerance {
    voters: usize,
    /// Voters that are alive and can replicate.
    alive: usize,
    /// Those of them that can lead.
    agents: usize,
    witnesses: usize,
    /// A witness in Consul has the third vote of two voters.
    has_tiebreaker: bool,
}

impl Tolerance {
    /// That of the present voters. `None`: there are none, before the founding and in mode `alive`.
    pub fn of(view: &View) -> Option<Self> {
        let voters = || view.members.iter().filter(|member| member.voter);
        (view.formed && view.mode == LeadershipMode::Quorum).then(|| Self {
            voters: view.voters,
            alive: view.voters_alive.saturating_sub(voters().filter(|it| is_here(it) && !works(view, it)).count()),
            agents: voters().filter(|member| works(view, member) && member.role == AgentRole::Agent).count(),
            witnesses: voters().filter(|member| member.role == AgentRole::Witness).count(),
            has_tiebreaker: view.tiebreaker.as_ref().is_some_and(|it| it.last_error.is_none() && it.names.len() == 2),
        })
    }

    /// That of the voters without this member, before another takes its place.
    pub fn without(view: &View, id: &MemberId) -> Option<Self> {
        let mut rest = Self::of(view)?;
        if let Some(member) = view.members.iter().find(|member| member.id == *id && member.voter) {
            let (works, is_agent) = (works(view, member), member.role == AgentRole::Agent);
            rest.voters = rest.voters.saturating_sub(1);
            rest.alive = rest.alive.saturating_sub(works.into());
            rest.agents -= usize::from(works && is_agent);
            rest.witnesses -= usize::from(!is_agent);
        }
        Some(rest)
    }

    /// That of the voters when this member has left and its replacement votes.
    pub fn after_leave(view: &View, id: &MemberId) -> Option<Self> {
        let mut rest = Self::without(view, id)?;
        if let Some(member) = Self::replacement(view, id) {
            (rest.voters, rest.alive) = (rest.voters + 1, rest.alive + 1);
            rest.agents += usize::from(member.role == AgentRole::Agent);
        }
        Some(rest)
    }

    /// A learner that gets a vote when this member has none, because the voters are then incomplete.
    pub fn replacement<'a>(view: &'a View, id: &MemberId) -> Option<&'a MemberView> {
        let rest = Self::without(view, id)?;
        let is_pair = view.tiebreaker.is_some() && view.voters <= 2;
        let is_incomplete = if is_pair { rest.voters < 2 } else { rest.voters.is_multiple_of(2) };
        let fits = |member: &&MemberView| {
            (member.state == MemberState::Alive && !member.voter && member.id != *id)
                && (member.role == AgentRole::Agent || rest.witnesses < rest.voters / 2)
                && view.can_replicate(&member.id)
                && view.version.too_old().all(|old| *old != member.id)
        };
        view.members.iter().filter(fits).min_by_key(|it| it.role != AgentRole::Agent).filter(|_| is_incomplete)
    }

    /// Whether enough voters are alive.
    pub fn has_majority(self) -> bool {
        self.alive > self.voters / 2
    }

    /// How many more voters can fail, whichever they are, while the others still have a leader.
    pub fn losses_survived(self) -> usize {
        let needed = if self.has_tiebreaker && self.voters == 2 { 1 } else { self.voters / 2 + 1 };
        self.alive.saturating_sub(needed).min(self.agents.saturating_sub(1))
    }
}

/// What learners wait for in vain, if there are any while the majority is missing.
pub(super) fn stranded(members: &[MemberView], needed: usize) -> Option<String> {
    let here = || members.iter().filter(|member| is_here(member));
    let learners: Vec<&str> = here().filter(|member| !member.voter).map(|member| member.id.as_str()).collect();
    (here().count() - learners.len() < needed && !learners.is_empty())
        .then(|| format!("{} {NEVER_A_VOTE}", learners.join(", ")))
}

/// The end of the sentence about learners without a majority.
pub const NEVER_A_VOTE: &str = "will never get a vote unless a majority of the voters returns with its data. If that is lost for \
                                good, recover with `quorate snapshot save -stale` and `snapshot restore`: see docs/recovery.md";

fn works(view: &View, member: &MemberView) -> bool {
    is_here(member) && view.can_replicate(&member.id)
}

fn is_here(member: &MemberView) -> bool {
    matches!(member.state, MemberState::Alive | MemberState::Suspect)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_loss_is_survived_with_a_majority_of_which_one_can_lead() {
        let survived = |voters, alive, agents, has_tiebreaker| {
            Tolerance { voters, alive, agents, witnesses: 0, has_tiebreaker }.losses_survived()
        };
        assert_eq!([1, 2, 3, 4, 5].map(|all| survived(all, all, all, false)), [0, 0, 1, 1, 2]);
        assert_eq!([4, 3, 2].map(|alive| survived(5, alive, alive, false)), [1, 0, 0]);
        assert_eq!((survived(3, 3, 2, false), survived(3, 3, 1, false)), (1, 0), "witnesses never lead");
        assert_eq!((survived(2, 2, 2, true), survived(2, 1, 1, true)), (1, 0));
    }
}
