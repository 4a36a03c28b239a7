use std::time::Duration;

use super::super::Rules;
use super::super::fixtures::*;
use super::*;

fn put(key: &str, value: &[u8]) -> Put {
    Put { key: key.to_owned(), value: Some(Value::from(value.to_vec())) }
}

/// The first leader crashes with an unreplicated batch that updates one key and creates another. The second leader
/// crashes after `messages` messages, and the first returns. Returns whether the last leader has each of the two
/// writes.
fn after_two_deaths(rules: Rules, messages: usize) -> [bool; 2] {
    let mut machines: Vec<_> = (1..=3).map(|number| (number, machine_with(number, None, &settings(), rules))).collect();
    run_agents(&mut machines, 0, usize::MAX, |_, _| {});
    let now = at(Duration::from_secs(10));
    machines[0].1.propose(&[put("task/changed", b"before"), put("task/other", b"kept")], now).unwrap();
    deliver_messages(&mut machines, now);
    machines[0].1.propose(&[put("task/changed", b"after"), put("task/new", b"after")], now).unwrap();
    let first = machines.remove(0);
    run_agents(&mut machines, 10, messages, |_, _| {});
    machines[0] = restarted(&first, rules, 20);
    let mut found = Registers::new();
    run_agents(&mut machines, 20, usize::MAX, |leader, _| found.clone_from(&leader.durable().registers));
    let value = |key: &str| found.get(key).and_then(|(_, value)| value.as_ref()?.inline());
    assert_eq!(value("task/other"), Some(&b"kept"[..]));
    assert!(value("task/changed").is_some());
    ["task/changed", "task/new"].map(|key| value(key) == Some(b"after"))
}

#[test]
fn batch_recovery_is_atomic_whenever_the_next_leader_crashes() {
    let mut outcomes: Vec<_> = (0..40).map(|messages| after_two_deaths(Rules::default(), messages)).collect();
    outcomes.dedup();
    assert_eq!(outcomes, [[true, true], [false, false]]);
}

#[test]
fn batch_recovery_is_atomic_when_split_into_many_parts() {
    let mut outcomes: Vec<_> =
        (0..60).map(|messages| after_two_deaths(Rules::default().with_small_limits(), messages)).collect();
    outcomes.dedup();
    assert_eq!(outcomes, [[true, true], [false, false]]);
}

#[test]
fn a_batch_is_partially_recovered_without_the_atomic_recovery_rule() {
    let rules = Rules::without(Rule::AtomicRecovery).with_small_limits();
    assert!((0..60).any(|messages| after_two_deaths(rules, messages) == [false, true]));
}

#[test]
fn a_voter_that_restarts_during_recovery_receives_all_parts_again() {
    let rules = Rules::default().with_small_limits();
    let mut machines: Vec<_> = (1..=3).map(|number| (number, machine_with(number, None, &settings(), rules))).collect();
    run_agents(&mut machines, 0, usize::MAX, |_, _| {});
    let now = at(Duration::from_secs(10));
    for number in 0..9 {
        machines[0].1.propose(&[put(&format!("task/{number}"), b"kept")], now).unwrap();
        deliver_messages(&mut machines, now);
    }
    for messages in 0..60 {
        let mut survivors = machines[1..].to_vec();
        // The lease has just ended, so all messages are sent at this one moment.
        run_agents(&mut survivors, 11, messages, |_, _| {});
        survivors[1] = restarted(&survivors[1], rules, 11);
        let mut is_led = survivors[0].1.lease(at(Duration::from_secs(11))).is_some();
        run_agents(&mut survivors, 11, usize::MAX, |_, _| is_led = true);
        assert!(is_led, "after {messages} messages");
        assert_eq!(survivors[0].1.durable().registers, survivors[1].1.durable().registers, "after {messages} messages");
    }
}

#[test]
fn a_batch_is_partially_recovered_without_the_no_leftovers_rule() {
    assert_eq!(after_two_deaths(Rules::without(Rule::NoLeftovers), usize::MAX), [false, true]);
}
