//! A readiness rule that each agent evaluates locally.

use quorate_proto::identity::AgentRole;

use crate::View;
use crate::settings::LeadershipMode;

/// Whether this agent is about to become a voter. An operator who replaces data directories one at a time must wait for
/// the promotion, or the next loss can stop the cluster permanently.
pub(super) fn is_promotion_pending(view: &View, is_swapping: bool) -> bool {
    let Some(local_member) = view.members.iter().find(|member| member.id == view.observer) else { return false };
    if !view.formed || view.mode == LeadershipMode::Alive || local_member.voter || is_swapping {
        return false;
    }
    // A voter that is missing from the member list has lost its data directory.
    let listed_voters = || view.members.iter().filter(|member| member.voter);
    // A complete voter set is a pair with a Consul witness, or has an odd size.
    let full_size = if view.consul_witness.is_some() && view.voters <= 2 { 2 } else { view.voters | 1 };
    let witnesses = listed_voters().filter(|member| member.role == AgentRole::Witness).count();
    listed_voters().count() < full_size && (local_member.role == AgentRole::Agent || witnesses < (full_size - 1) / 2)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::leadership::fixtures::{process, settings};
    use crate::view::{ConsulWitnessView, MemberView};
    use AgentRole::{Agent, Witness};
    use quorate_proto::message::Voter;

    /// Builds the view of the first member, which is the only non-voter. `voters` is the size of the voter set.
    fn view(roles: &[AgentRole], voters: usize) -> View {
        let member = |(number, role): (u8, &AgentRole)| {
            let of = Voter { id: process(number).id, instance: process(number).instance };
            MemberView { role: *role, voter: number > 1, ..MemberView::missing(&of, None) }
        };
        let members = (1..).zip(roles).map(member).collect();
        View { members, voters, formed: true, ..View::empty(&settings(), process(1).id) }
    }

    fn waits_for_vote(view: &View) -> bool {
        super::is_promotion_pending(view, false)
    }

    #[test]
    fn a_member_waits_for_promotion_to_voter_only_if_it_will_be_promoted() {
        // Before and after the removal of its old data directory.
        for voters in [3, 2] {
            assert!(waits_for_vote(&view(&[Agent, Agent, Witness], voters)));
            assert!(waits_for_vote(&view(&[Witness, Agent, Agent], voters)));
            assert!(!waits_for_vote(&view(&[Witness, Agent, Witness], voters)));
        }
        assert!(!waits_for_vote(&view(&[Agent; 4], 3)));
    }

    #[test]
    fn with_a_consul_witness_only_the_second_agent_waits_for_promotion() {
        let consul =
            ConsulWitnessView { listed_voters: Vec::new(), is_solo: false, leader_needs_me: false, last_error: None };
        let waits =
            |roles, voters| waits_for_vote(&View { consul_witness: Some(consul.clone()), ..view(roles, voters) });
        assert!(waits(&[Agent; 2], 2) && waits(&[Agent; 2], 1) && !waits(&[Agent; 3], 2));
    }
}
