//! Tests of single machines. `tests/sim` has whole clusters.

use std::time::Duration;

use quorate_proto::message::{Body, Header, Message, Process, Put, Value};
use quorate_proto::{BootNonce, Epoch, Generation};

use super::fixtures::*;
use super::*;
use crate::durable::Promise;
use crate::member::MemberState;
use crate::output::Event;

/// Returns the data of a single agent after its first `quorate start` without a cluster.
fn single(number: u8) -> Durable {
    let alone = Settings { name: format!("cts-{number}"), expect: 1, max_voters: 1, ..settings() };
    let me = process(number);
    let durable = Durable::fresh(me.id, me.instance);
    let machine = Leadership::new(&alone, durable, me.boot, Rules::default(), [number; 32], at(Duration::ZERO));
    let mut machines = [(number, machine)];
    machines[0].1.handle_timeout(at(Duration::ZERO));
    deliver_messages(&mut machines, at(Duration::ZERO));
    assert!(machines[0].1.is_formed());
    machines[0].1.durable().clone()
}

/// Runs three agents that should form one cluster for a few seconds. The agents in `kept` have existing data.
fn grown(kept: &[u8]) -> Vec<(u8, Leadership)> {
    let one = |number| {
        let me = Process { boot: BootNonce([number + 100; 16]), ..process(number) };
        let durable = if kept.contains(&number) { single(number) } else { Durable::fresh(me.id, me.instance) };
        (number, Leadership::new(&settings(), durable, me.boot, Rules::default(), [number; 32], at(Duration::ZERO)))
    };
    let mut three: Vec<_> = (1..=3).map(one).collect();
    for millis in (0..5_000).step_by(50) {
        let now = at(Duration::from_millis(millis));
        for (number, machine) in &mut three {
            let others: Vec<_> =
                (1..=3).filter(|other| other != number).map(|other| (other, MemberState::Alive)).collect();
            machine.handle_members(peers(&others), now);
        }
        deliver_messages(&mut three, now);
    }
    three
}

/// The leader if a1 sends nothing more, gossip does not suspect it, and the others wake up `late` after its lease.
fn leaders_after_silence(late: Duration) -> Vec<u8> {
    let mut others = cluster_with_leader().split_off(1);
    let now = at(settings().timing.lease.grant + late);
    for (_, machine) in &mut others {
        machine.handle_timeout(now);
    }
    leaders(&deliver_messages(&mut others, now)).iter().map(|(who, _)| *who).collect()
}

#[test]
fn failover_happens_at_lease_expiry_without_waiting_for_gossip() {
    assert_eq!(leaders_after_silence(Duration::ZERO), [2]);
}

#[test]
fn advice_about_a_missing_seed_waits_for_half_a_minute() {
    let settings = Settings { seeds: vec![address(2).to_string()], ..settings() };
    let me = process(1);
    let durable = Durable::fresh(me.id, me.instance);
    let mut machine = Leadership::new(&settings, durable, me.boot, Rules::default(), [1; 32], at(Duration::ZERO));
    for (seconds, has_advice) in [(0, false), (29, false), (30, true)] {
        let now = at(Duration::from_secs(seconds));
        machine.handle_timeout(now);
        let reason = machine.reason(now).to_string();
        assert!(reason.contains("has not joined yet") && reason.contains("restart") == has_advice, "{reason}");
    }
}

#[test]
fn a_seed_with_other_settings_is_not_reported_as_missing() {
    let seeds = BTreeMap::from([1, 2].map(|number| (address(number).to_string(), vec![address(number)])));
    let mut machines = [(1, 2), (2, 5)].map(|(number, expect)| {
        let settings = Settings { expect, seeds: seeds.keys().cloned().collect(), ..settings() };
        let me = process(number);
        let durable = Durable::fresh(me.id, me.instance);
        let start = at(Duration::ZERO);
        let mut machine = Leadership::new(&settings, durable, me.boot, Rules::default(), [number; 32], start);
        machine.handle_seeds(seeds.clone(), address(number), start);
        (number, machine)
    });
    for seconds in 0..=31 {
        let now = at(Duration::from_secs(seconds));
        for (_, machine) in &mut machines {
            machine.handle_timeout(now);
        }
        deliver_messages(&mut machines, now);
    }
    let reason = machines[0].1.reason(at(Duration::from_secs(31))).to_string();
    assert_eq!(reason, "bootstrapping: a2 was started with expect = 5, this one with 2");
}

#[test]
fn a_claim_says_how_the_previous_lease_ended() {
    for (dead, cause) in [(true, "its process exited"), (false, "it released its lease")] {
        let mut three = cluster_with_leader();
        let header = three[0].1.node.header();
        let message = Message { header, body: Body::LeaseEnded { epoch: Epoch(1), holder: process(1), dead } };
        for (_, machine) in &mut three[1..] {
            machine.handle_message(address(1), message.clone(), at(Duration::ZERO));
        }
        let events = deliver_messages(&mut three[1..], at(Duration::ZERO));
        let has_cause = |event: &Event| matches!(event, Event::Claiming { reason, .. } if reason.ends_with(cause));
        assert!(events.iter().any(|(_, event)| has_cause(event)), "{events:?}");
    }
}

#[test]
fn a_claim_is_retried_as_soon_as_the_lease_expires_on_a_voter() {
    let mut others = cluster_with_leader().split_off(1);
    let (grant, moment) = (settings().timing.lease.grant, Duration::from_millis(3));
    others[1].1.node.acceptor.extend_lease(grant, at(moment).mono);
    for (after, expected) in [(grant, 0), (grant + moment * 2, 1)] {
        others[0].1.handle_timeout(at(after));
        assert_eq!(leaders(&deliver_messages(&mut others, at(after))).len(), expected, "after {after:?}");
    }
}

#[test]
fn agents_that_stalled_wait_for_the_old_leader_before_claiming() {
    assert!(leaders_after_silence(Duration::from_millis(500)).is_empty());
}

#[test]
fn new_agents_join_a_cluster_bootstrapped_by_a_single_agent() {
    let three = grown(&[1]);
    for (number, machine) in &three {
        assert_eq!(machine.durable().cluster, three[0].1.durable().cluster, "a{number}");
        assert_eq!(machine.leader(), Some(&id("a1")), "a{number}: {}", machine.reason(at(Duration::from_secs(5))));
        assert!(machine.reason(at(Duration::from_secs(5))).is_empty());
    }
}

#[test]
fn standalone_agents_that_kept_their_data_report_a_cluster_mismatch() {
    let three = grown(&[1, 2]);
    for (number, other) in [(0, "a2"), (1, "a1")] {
        let reason = three[number].1.reason(at(Duration::from_secs(5))).to_string();
        assert!(reason.contains(&format!("this agent and {other} were started with data of different")), "{reason}");
    }
}

#[test]
fn an_implausible_promised_epoch_does_not_depose_the_leader() {
    let mut three = cluster_with_leader();
    let refuse = Body::Refuse {
        epoch: Epoch(1),
        round: Round(0),
        promised: Epoch(1 << 62),
        holder: None,
        remaining_ms: u32::MAX,
        reason: quorate_proto::message::RejectReason::Promised,
    };
    let header = three[2].1.node.header();
    for _ in 0..3 {
        three[0].1.handle_message(
            address(3),
            Message { header: header.clone(), body: refuse.clone() },
            at(Duration::ZERO),
        );
    }
    assert!(three[0].1.lease(at(Duration::ZERO)).is_some(), "it leads on");
    let events = deliver_messages(&mut three, at(Duration::ZERO));
    let odd = events.iter().filter_map(|(_, event)| match event {
        Event::ImplausibleNumber { number, text, .. } => Some((*number, text.is_some())),
        _ => None,
    });
    assert_eq!(odd.collect::<Vec<_>>(), [("epoch", true), ("epoch", false), ("epoch", false)], "told once a minute");
}

#[test]
fn a_follower_that_stops_does_not_release_the_epoch_of_the_leader() {
    let promise = Promise { epoch: Epoch(6), holder: process(1), lease: Duration::from_secs(1) };
    let mut follower = machine(2, Some(promise));
    follower.step_down("this agent stops", true, at(Duration::ZERO));
    assert!(
        follower.released_epochs().is_empty(),
        "runs of epoch 6 may still be alive: {:?}",
        follower.released_epochs()
    );
}

#[test]
fn a_late_release_does_not_exclude_a_restarted_agent_from_the_candidates() {
    for (released, first_candidate) in [(Epoch(6), "a2"), (Epoch(5), "a1")] {
        let promise = Promise { epoch: Epoch(6), holder: process(2), lease: Duration::from_secs(1) };
        let mut voter = machine(3, Some(promise));
        voter.handle_members(peers(&[(1, MemberState::Alive), (2, MemberState::Alive)]), at(Duration::ZERO));
        let header = machine(1, None).node.header();
        let body = Body::Release { epoch: released, holder: process(1), successor: None, leaving: true };
        voter.handle_message(address(1), Message { header, body }, at(Duration::ZERO));
        assert_eq!(voter.election.succession.first_candidate(&voter.node), Some(id(first_candidate)), "{released:?}");
    }
}

#[test]
fn the_lower_id_wins_a_contested_claim_immediately_in_the_next_epoch() {
    let mut both = [(1, machine(1, None)), (2, machine(2, None))];
    // a3 is dead, and a2 believes that it has the lowest live ID.
    both[0].1.handle_members(peers(&[(2, MemberState::Alive), (3, MemberState::Down)]), at(Duration::ZERO));
    both[1].1.handle_members(peers(&[(1, MemberState::Down), (3, MemberState::Down)]), at(Duration::ZERO));
    // Neither hears the other until both have promised themselves epoch 1.
    for (_, machine) in &mut both {
        machine.election.claim(&mut machine.node, Epoch(1), at(Duration::ZERO));
    }
    let events = deliver_messages(&mut both, at(Duration::ZERO));
    let given_up = |(number, event): &(u8, Event)| {
        matches!(event, Event::ClaimAbandoned { epoch: Epoch(1), .. }).then_some(*number)
    };
    assert_eq!(events.iter().filter_map(given_up).collect::<Vec<_>>(), [2], "{events:?}");
    assert_eq!(leaders(&events), [(1, Epoch(2))], "no time passes: {events:?}");
    let promised = both[1].1.durable().promised.clone().unwrap();
    assert_eq!((promised.epoch, promised.holder), (Epoch(2), process(1)));
}

#[test]
fn a_won_claim_is_not_abandoned_for_a_competing_claim() {
    let mut both = [(1, machine(1, None)), (2, machine(2, None))];
    both[0].1.handle_members(peers(&[(2, MemberState::Alive), (3, MemberState::Down)]), at(Duration::ZERO));
    both[1].1.handle_members(peers(&[(1, MemberState::Alive), (3, MemberState::Down)]), at(Duration::ZERO));
    both[1].1.election.claim(&mut both[1].1.node, Epoch(1), at(Duration::ZERO));
    let events = deliver_messages(&mut both, at(Duration::ZERO));
    assert_eq!(leaders(&events), [(2, Epoch(1))], "{events:?}");
    let claim = Body::Claim { epoch: Epoch(1), lease_ms: 1_000, round: Round(1) };
    let header = both[0].1.node.header();
    both[1].1.handle_message(address(1), Message { header, body: claim }, at(Duration::ZERO));
    assert!(both[1].1.lease(at(Duration::ZERO)).is_some(), "it leads on");
}

#[test]
fn a_claimant_forwards_a_missed_lease_release_and_retries_immediately() {
    let dead = process(3);
    let promise = Promise { epoch: Epoch(4), holder: dead.clone(), lease: Duration::from_secs(1) };
    let mut both = [(1, machine(1, Some(promise.clone()))), (2, machine(2, Some(promise)))];
    let later = at(Duration::from_millis(10));
    for (number, machine) in &mut both {
        let other = 3 - *number;
        machine.handle_members(peers(&[(other, MemberState::Alive), (3, MemberState::Alive)]), later);
    }
    // The guardian's datagram to a2 is lost.
    let header = Header { from: dead.clone(), ..both[0].1.node.header() };
    let body = Body::LeaseEnded { epoch: Epoch(4), holder: dead, dead: true };
    both[0].1.handle_message(address(3), Message { header, body }, later);
    let events = deliver_messages(&mut both, later);
    assert_eq!(leaders(&events), [(1, Epoch(5))], "{events:?}");
}

#[test]
fn a_restarted_member_becomes_a_candidate_again() {
    let dead = process(1);
    let promise = Promise { epoch: Epoch(4), holder: dead.clone(), lease: Duration::from_secs(1) };
    let mut survivor = machine(3, Some(promise));
    let all = [(1, MemberState::Alive), (2, MemberState::Alive)];
    survivor.handle_members(peers(&all), at(Duration::ZERO));
    let header = Header { from: dead.clone(), ..survivor.node.header() };
    let body = Body::Release { epoch: Epoch(4), holder: dead, successor: None, leaving: true };
    survivor.handle_message(address(1), Message { header, body }, at(Duration::ZERO));
    assert_eq!(survivor.election.succession.first_candidate(&survivor.node), Some(id("a2")), "a1 is dead");
    // So far only gossip shows this.
    let mut back = peers(&all);
    back.get_mut(&id("a1")).unwrap().generation = Generation(2);
    survivor.handle_members(back, at(Duration::from_secs(1)));
    assert_eq!(survivor.election.succession.first_candidate(&survivor.node), Some(id("a1")));
}

#[test]
fn a_leader_whose_disk_hangs_lets_another_agent_lead() {
    let mut three = cluster_with_leader();
    let leader = &mut three[0].1;
    let written_at = Duration::from_millis(500);
    let now = at(written_at);
    assert!(leader.lease(now).is_some());
    let entry = Put { key: "k".to_owned(), value: Some(Value::from(vec![1])) };
    assert!(leader.propose(&[entry], now).is_some());
    // The local write never finishes.
    while leader.poll_output().is_some() {}
    pass(&mut three, written_at, Duration::from_millis(14_900));
    let (leader, later) = (&mut three[0].1, at(written_at + super::DISK_TIMEOUT));
    assert!(leader.lease(later).is_some(), "renewals need no disk");
    leader.handle_timeout(later);
    assert!(leader.lease(later).is_none());
    assert_eq!(leader.election.succession.first_candidate(&leader.node), Some(id("a2")));
    let settled = at(later.mono + leader.node.timing.settle);
    leader.handle_timeout(settled);
    assert_eq!(leader.election.succession.first_candidate(&leader.node), Some(id("a1")), "it may try again");
}

/// Lets time pass for all machines, in steps that are shorter than a lease. Returns the events.
fn pass(machines: &mut [(u8, Leadership)], from: Duration, length: Duration) -> Vec<(u8, Event)> {
    let (mut events, mut after) = (Vec::new(), from);
    while after < from + length {
        after += Duration::from_millis(100);
        for (_, machine) in machines.iter_mut() {
            machine.handle_timeout(at(after));
        }
        events.extend(deliver_messages(machines, at(after)));
    }
    events
}

/// Returns, for each leadership transfer of the second agent, whether it waits for runs.
fn hand_overs(events: &[(u8, Event)]) -> Vec<bool> {
    let transfer = |(number, event): &(u8, Event)| match event {
        Event::TransferLeadership { wait_for_runs, .. } if *number == 2 => Some(*wait_for_runs),
        _ => None,
    };
    events.iter().filter_map(transfer).collect()
}

/// Creates three voters with the second as the leader. The first has just returned.
fn led_by_the_second() -> Vec<(u8, Leadership)> {
    let mut three: Vec<(u8, Leadership)> = (1..=3).map(|number| (number, machine(number, None))).collect();
    for returned in [false, true] {
        for (number, machine) in &mut three {
            let state = |other| if other == 1 && !returned { MemberState::Down } else { MemberState::Alive };
            let others: Vec<_> = (1..=3).filter(|other| other != number).map(|other| (other, state(other))).collect();
            if *number != 1 || returned {
                machine.handle_members(peers(&others), at(Duration::ZERO));
            }
        }
        if !returned {
            assert_eq!(leaders(&deliver_messages(&mut three[1..], at(Duration::ZERO))), [(2, Epoch(1))]);
        }
    }
    three
}

#[test]
fn leadership_transfer_to_a_lower_id_waits_for_active_runs() {
    let mut three = led_by_the_second();
    let second = Duration::from_secs(1);
    assert_eq!(hand_overs(&pass(&mut three, Duration::ZERO, second * 15)), [true], "a1 has settled");
    three[1].1.postpone_transfer(Some(Postponement::ActiveRuns), at(second * 15));
    let events = pass(&mut three, second * 15, second * 60);
    assert!(
        events.iter().all(|(_, event)| !matches!(event, Event::TransferLeadership { .. } | Event::LeaseLost { .. }))
    );
    assert!(three[1].1.lease(at(second * 75)).is_some(), "a2 leads on");
    three[1].1.postpone_transfer(None, at(second * 75));
    assert_eq!(hand_overs(&deliver_messages(&mut three, at(second * 75))), [true]);
    three[1].1.runs_stopped(at(second * 75));
    assert_eq!(leaders(&deliver_messages(&mut three, at(second * 75))), [(1, Epoch(2))]);
}

#[test]
fn a_requested_step_down_is_not_postponed_by_active_runs() {
    let mut three = led_by_the_second();
    let now = at(Duration::from_secs(15));
    pass(&mut three, Duration::ZERO, Duration::from_secs(15));
    // The step-down request arrives before the transfer to the lower ID is postponed.
    three[1].1.step_down("asked to", false, now);
    three[1].1.postpone_transfer(Some(Postponement::ActiveRuns), now);
    assert_eq!(hand_overs(&deliver_messages(&mut three, now)), [false]);
    three[1].1.runs_stopped(now);
    assert_eq!(leaders(&deliver_messages(&mut three, now)), [(1, Epoch(2))]);
}

#[test]
fn only_a_leadership_transfer_is_reported_as_planned() {
    let now = at(Duration::ZERO);
    let reports = |three: &mut [(u8, Leadership)]| {
        let mut reports: Vec<_> = deliver_messages(three, now)
            .into_iter()
            .filter_map(|(number, event)| match event {
                Event::LeaseLost { is_planned, .. } | Event::LeaderChanged { leader: None, is_planned, .. } => {
                    Some((number, is_planned))
                }
                _ => None,
            })
            .collect();
        reports.sort_unstable();
        reports
    };
    for is_stopping in [false, true] {
        let mut three = cluster_with_leader();
        three[0].1.step_down("asked to", is_stopping, now);
        three[0].1.runs_stopped(now);
        assert_eq!(reports(&mut three), [(1, true), (1, true), (2, true), (3, true)]);
        three[1].1.end_lease("its guardian exited", now);
        assert_eq!(reports(&mut three), [(1, false), (2, false), (2, false), (3, false)]);
    }
}

#[test]
fn a_stopping_follower_is_not_a_candidate() {
    let mut three = cluster_with_leader();
    let now = at(Duration::ZERO);
    three[1].1.step_down("it stops", true, now);
    deliver_messages(&mut three, now);
    three[0].1.step_down("asked to", false, now);
    three[0].1.runs_stopped(now);
    assert_eq!(leaders(&deliver_messages(&mut three, now)), [(3, Epoch(2))], "no time passes");
}

#[test]
fn no_transfer_goes_to_a_stopping_follower_whose_leave_message_was_lost() {
    let mut three = led_by_the_second();
    three[0].1.step_down("it stops", true, at(Duration::ZERO));
    let mut alone = [three.remove(0)];
    pass(&mut alone, Duration::ZERO, Duration::from_millis(500));
    three.extend(alone);
    assert_eq!(hand_overs(&pass(&mut three, Duration::from_millis(500), Duration::from_secs(15))), [false; 0]);
}
