//! The cluster members, as seen by this agent.
//!
//! The `task` and `cluster` modules are independent, so this module converts between them. A suspect member is treated
//! as present: most suspicions are refuted, and should not trigger tasks.

use quorate_cluster::member::MemberState;
use quorate_cluster::view::{MemberView, View};
use quorate_core::task::MemberInput;
use quorate_proto::hex;

/// All members that are present, this agent included.
pub fn members(view: &View) -> Vec<MemberInput> {
    view.members.iter().filter(|member| is_present(member.state)).map(member_input).collect()
}

fn is_present(state: MemberState) -> bool {
    match state {
        MemberState::Alive | MemberState::Suspect => true,
        MemberState::Down | MemberState::Left => false,
    }
}

fn member_input(member: &MemberView) -> MemberInput {
    let (major, minor, patch) = member.software;
    MemberInput {
        id: member.id.to_string(),
        instance: hex(&member.instance.0),
        address: if member.address.is_empty() { member.gossip_addr.ip().to_string() } else { member.address.clone() },
        api_address: member.api_addr.to_string(),
        gossip_address: member.gossip_addr.to_string(),
        version: format!("{major}.{minor}.{patch}"),
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::Epoch;

    use super::*;

    #[test]
    fn down_and_departed_members_are_not_in_the_input() {
        let view = view(&[MemberState::Alive, MemberState::Suspect, MemberState::Down, MemberState::Left]);
        let ids: Vec<_> = members(&view).into_iter().map(|member| member.id).collect();
        assert_eq!(ids, ["m0", "m1"]);
    }

    #[test]
    fn suspicion_leadership_votes_and_restarts_change_nothing() {
        let before = view(&[MemberState::Alive, MemberState::Alive]);
        let mut after = view(&[MemberState::Alive, MemberState::Suspect]);
        for member in std::sync::Arc::make_mut(&mut after.members) {
            member.leader = !member.leader;
            member.voter = !member.voter;
            member.generation += 1;
            member.incarnation += 1;
        }
        after.epoch = Epoch(9);
        assert_eq!(members(&before), members(&after));
    }

    #[test]
    fn an_address_change_changes_the_members_input() {
        let before = view(&[MemberState::Alive]);
        let mut after = before.clone();
        std::sync::Arc::make_mut(&mut after.members)[0].api_addr = "10.0.0.9:8558".parse().unwrap();
        assert_ne!(members(&before), members(&after));
        assert_eq!(members(&after)[0].api_address, "10.0.0.9:8558");
        assert_eq!(members(&after)[0].instance, "07".repeat(16));
    }

    fn view(states: &[MemberState]) -> View {
        let members: Vec<_> = ["m0", "m1", "m2", "m3"].into_iter().zip(states.iter().copied()).collect();
        quorate_cluster::samples::view(1, &members)
    }
}
