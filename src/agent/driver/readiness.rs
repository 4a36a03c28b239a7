//! The checks of `/readyz`: whether this agent can process changes.

use quorate_proto::identity::AgentRole;

use crate::cluster::View;
use crate::cluster::settings::LeadershipMode;
use crate::cluster::tolerance::NEVER_A_VOTE;
use crate::coordinator::Tenure;
use crate::report::health::{Check, Health};

fn check(name: &'static str, failure: Option<String>, success: impl Into<String>) -> Check {
    let passed = failure.is_none();
    Check { name, passed, text: failure.unwrap_or_else(|| success.into()) }
}

const WAITS_FOR_VOTE: &str =
    "this agent gets its vote when it has been alive for `settle`; wait before you stop another one";

/// The health of this process. `shows_tasks`: it leads and has read the stored tasks.
pub(super) fn health(view: &View, tenure: &Tenure, shows_tasks: bool, disk_full: Option<&str>) -> Health {
    let stopping = tenure.is_stopping().then_some("stopping");
    let ending = stopping.or(tenure.is_leaving().then_some("leaving the cluster for good"));
    let founding = (!view.formed).then(|| view.reason.clone());
    let is_stranded = view.strands_learners && !view.members.iter().any(|it| it.id == view.observer && it.voter);
    let no_vote = if is_stranded {
        Some(format!("this agent {NEVER_A_VOTE}"))
    } else {
        waits_for_vote(view).then(|| WAITS_FOR_VOTE.to_owned())
    };
    let checks = vec![
        majority(view, founding.clone()),
        check("leader", no_leader(view, tenure), leader(view)),
        check("caught-up", behind(view, tenure, shows_tasks).map(str::to_owned), "this agent has the leader's data"),
        check("vote", no_vote, "this agent has its vote, or needs none"),
        check("disk", disk_full.map(str::to_owned), "the disk is writable"),
        check("stopping", ending.map(str::to_owned), "not stopping"),
    ];
    Health {
        not_ready: stopping.or(disk_full).or(tenure.unreadable()).map(str::to_owned).or(founding),
        checks,
        ..Health::default()
    }
}

/// Why no leader would accept a change from clients of this agent.
fn no_leader(view: &View, tenure: &Tenure) -> Option<String> {
    let Some(leader) = &view.leader else {
        let why = if view.reason.is_empty() { "an election is under way" } else { &view.reason };
        return Some(format!("no leader is known: {why}"));
    };
    if *leader != view.observer {
        return None;
    }
    if tenure.is_handing_over() {
        return Some("this leader is handing leadership over".to_owned());
    }
    if tenure.lease().is_none() {
        return Some("the lease of this leader is suspended".to_owned());
    }
    (!view.reason.is_empty()).then(|| view.reason.clone())
}

/// Why this agent's data is not complete yet.
fn behind(view: &View, tenure: &Tenure, shows_tasks: bool) -> Option<&'static str> {
    if tenure.lease().is_some() {
        return (!shows_tasks).then_some("this new leader is still reading the stored tasks");
    }
    let follows = view.leader.is_some() && view.mode == LeadershipMode::Quorum;
    (follows && !view.caught_up).then_some("this agent is still fetching data from the leader")
}

/// Whether this agent has no vote yet, although it will get one. An operator who replaces the data of one agent after the
/// other must wait for it: without it, the next loss can stop the cluster for ever.
fn waits_for_vote(view: &View) -> bool {
    let Some(me) = view.members.iter().find(|member| member.id == view.observer) else { return false };
    if !view.formed || view.mode == LeadershipMode::Alive || me.voter {
        return false;
    }
    // A voter that is not shown has lost its data directory.
    let shown = || view.members.iter().filter(|member| member.voter);
    // A complete voter set is a pair with a witness in Consul, or has an odd size.
    let complete = if view.tiebreaker.is_some() && view.voters <= 2 { 2 } else { view.voters | 1 };
    let witnesses = shown().filter(|member| member.role == AgentRole::Witness).count();
    shown().count() < complete && (me.role == AgentRole::Agent || witnesses < (complete - 1) / 2)
}

fn leader(view: &View) -> String {
    view.leader.as_ref().map_or_else(String::new, |leader| format!("{leader} leads with epoch {}", view.epoch))
}

fn majority(view: &View, founding: Option<String>) -> Check {
    let count = format!("{} of {} voters alive, {} needed", view.voters_alive, view.voters, view.needed);
    let few = view.mode == LeadershipMode::Quorum && view.voters_alive < view.needed;
    check("majority", founding.or_else(|| few.then(|| format!("no majority: {count}"))), count)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::member::MemberState;
    use crate::cluster::view::TiebreakerView;
    use AgentRole::{Agent, Witness};

    /// The view of the first of these members, which alone has no vote, of a set of so many voters.
    fn view(roles: &[AgentRole], voters: usize) -> View {
        let view = crate::samples::view(1, &["a", "b", "c", "d"].map(|id| (id, MemberState::Alive))[..roles.len()]);
        let mut members = view.members.to_vec();
        members.iter_mut().zip(roles).for_each(|(member, role)| member.role = *role);
        members[0].voter = false;
        View { members: members.into(), voters, ..view }
    }

    #[test]
    fn a_member_waits_for_a_vote_only_if_it_will_get_one() {
        // Before and after the removal of its old data directory.
        for voters in [3, 2] {
            assert!(waits_for_vote(&view(&[Agent, Agent, Witness], voters)));
            assert!(waits_for_vote(&view(&[Witness, Agent, Agent], voters)));
            assert!(!waits_for_vote(&view(&[Witness, Agent, Witness], voters)));
        }
        assert!(!waits_for_vote(&view(&[Agent; 4], 3)));
    }

    #[test]
    fn with_a_witness_in_consul_only_the_second_agent_waits() {
        let consul = TiebreakerView { names: Vec::new(), alone: false, leader_needs_me: false, last_error: None };
        let waits = |roles, voters| waits_for_vote(&View { tiebreaker: Some(consul.clone()), ..view(roles, voters) });
        assert!(waits(&[Agent; 2], 2) && waits(&[Agent; 2], 1) && !waits(&[Agent; 3], 2));
    }
}
