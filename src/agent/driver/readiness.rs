//! The checks of `/readyz`: whether this agent can process changes.

use quorate_cluster::View;
use quorate_cluster::autopilot::faults;
use quorate_cluster::tolerance::STRANDED_LEARNER_ADVICE;
use quorate_core::coordinator::LeadershipState;
use quorate_report::health::{Check, Health};

fn check(name: &'static str, failure: Option<String>, success: impl Into<String>) -> Check {
    let passed = failure.is_none();
    Check { name, passed, text: failure.unwrap_or_else(|| success.into()) }
}

/// Computes this process's health. `tasks_loaded` means that it is the leader and has loaded the stored tasks.
pub(super) fn health(
    view: &View,
    leadership: &LeadershipState,
    tasks_loaded: bool,
    disk_fault: Option<&str>,
    ineligible_reason: Option<String>,
) -> Health {
    let stopping = leadership.is_stopping().then_some("stopping");
    let shutdown_reason = stopping.or(leadership.is_leaving().then_some("leaving the cluster permanently"));
    let bootstrapping = (!view.formed).then(|| view.reason.to_string());
    let is_stranded = view.has_stranded_learners && !view.members.iter().any(|it| it.id == view.observer && it.voter);
    let vote_failure = if is_stranded {
        Some(format!("this agent {STRANDED_LEARNER_ADVICE}"))
    } else {
        view.readiness_obstacle.as_ref().map(|reason| format!("{reason}; wait before you stop another agent"))
    };
    let catch_up_failure =
        replication_failure(view).or_else(|| catch_up_reason(view, leadership, tasks_loaded).map(str::to_owned));
    let checks = vec![
        quorum_check(view, bootstrapping.clone()),
        check("leader", no_leader_reason(view, leadership), describe_leader(view)),
        check("caught-up", catch_up_failure, "this agent has the leader's data"),
        check("vote", vote_failure, "this agent is a voter, or does not need to be one"),
        check("disk", disk_fault.map(str::to_owned), "the disk is writable"),
        check("stopping", shutdown_reason.map(str::to_owned), "not stopping"),
        check("eligible", ineligible_reason, "this agent did not start with a new shortfall"),
    ];
    Health {
        not_ready_reason: stopping
            .or(disk_fault)
            .or(leadership.unreadable_reason())
            .map(str::to_owned)
            .or(bootstrapping),
        checks,
        ..Health::default()
    }
}

/// Returns why no leader would accept a change from clients of this agent.
fn no_leader_reason(view: &View, leadership: &LeadershipState) -> Option<String> {
    let Some(leader) = &view.leader else {
        return Some(format!("no leader is known: {}", view.reason.or_election()));
    };
    if *leader != view.observer {
        return None;
    }
    if leadership.is_transferring() {
        return Some("this leader is transferring leadership".to_owned());
    }
    if leadership.lease().is_none() {
        return Some("this leader's lease is suspended".to_owned());
    }
    (!view.reason.is_empty()).then(|| view.reason.to_string())
}

/// Returns why this agent's data is not complete yet.
fn catch_up_reason(view: &View, leadership: &LeadershipState, tasks_loaded: bool) -> Option<&'static str> {
    if leadership.lease().is_some() {
        return (!tasks_loaded).then_some("this new leader is still reading the stored tasks");
    }
    (view.leader.is_some() && !view.caught_up).then_some("this agent is still fetching data from the leader")
}

/// Returns why this follower cannot replicate with the leader. Other faults do not keep it from processing a change.
fn replication_failure(view: &View) -> Option<String> {
    let leader = view.leader.as_ref().filter(|leader| **leader != view.observer)?;
    let fault = view.replication_faults.iter().find(|it| it.involves(leader) && it.involves(&view.observer))?;
    let mut descriptions = faults::describe(view).into_iter();
    descriptions.find(|(member, cause, _)| (*member, *cause) == (&fault.member, fault.cause)).map(|(.., text)| text)
}

fn describe_leader(view: &View) -> String {
    view.leader.as_ref().map_or_else(String::new, |leader| format!("{leader} is the leader in epoch {}", view.epoch))
}

fn quorum_check(view: &View, bootstrapping: Option<String>) -> Check {
    let voter_summary = format!("{} of {} voters alive, {} needed", view.voters_alive, view.voters, view.quorum_size);
    check(
        "majority",
        bootstrapping.or_else(|| (!view.has_quorum()).then(|| format!("no quorum: {voter_summary}"))),
        voter_summary,
    )
}
