//! The checker finds broken histories, accepts correct ones, and agrees with another implementation.

use stateright::semantics::{ConsistencyTester, LinearizabilityTester, SequentialSpec};

use super::{Answer, Call, LONGEST, Object, Op, check};
use crate::leadership::rng::Rng;

fn call(op: Op, requested_at: u64, answered: u64, response: Answer) -> Call {
    Call { op, requested_at, response: Some((answered, response)) }
}

fn unknown(op: Op, requested_at: u64) -> Call {
    Call { op, requested_at, response: None }
}

fn task(value: u64) -> Answer {
    Answer::Is(Object { exists: true, value, enabled: true, ..Object::default() })
}

const NOTHING: Answer = Answer::Is(Object { exists: false, value: 0, enabled: false, serial: 0, lock: None });

#[test]
fn a_correct_history_is_accepted() {
    let created = call(Op::Create(1), 0, 10, Answer::Done);
    let history = [
        created.clone(),
        call(Op::Change(2), 20, 40, Answer::Done),
        // During the change, a read may see either value.
        call(Op::Read, 25, 30, task(2)),
        call(Op::Read, 21, 24, task(1)),
        call(Op::Read, 50, 60, task(2)),
        call(Op::Delete, 61, 70, Answer::Done),
        call(Op::Read, 71, 80, NOTHING),
    ];
    assert_eq!(check(&history), Ok(()));
    // A change without a response may have happened, late, or not at all.
    let maybe = [created.clone(), unknown(Op::Change(2), 20), call(Op::Read, 30, 31, task(1))];
    assert_eq!(check(&maybe), Ok(()));
    let late = [&maybe[..], &[call(Op::Read, 40, 41, task(2))]].concat();
    assert_eq!(check(&late), Ok(()));
}

#[test]
fn a_lost_write_is_detected() {
    let history = [
        call(Op::Create(1), 0, 10, Answer::Done),
        call(Op::Change(2), 20, 30, Answer::Done),
        call(Op::Read, 40, 50, task(1)),
    ];
    assert!(check(&history).is_err());
}

#[test]
fn a_deleted_value_that_reappears_is_detected() {
    let history = [
        call(Op::Create(1), 0, 10, Answer::Done),
        call(Op::Delete, 20, 30, Answer::Done),
        call(Op::Read, 40, 50, task(1)),
    ];
    assert!(check(&history).is_err());
}

#[test]
fn a_stale_read_after_a_fresh_one_is_detected() {
    let history = [
        call(Op::Create(1), 0, 10, Answer::Done),
        unknown(Op::Change(2), 20),
        call(Op::Read, 30, 40, task(2)),
        call(Op::Read, 50, 60, task(1)),
    ];
    assert!(check(&history).is_err());
}

#[test]
fn a_read_of_a_never_written_value_is_detected() {
    assert!(check(&[call(Op::Read, 0, 1, task(9))]).is_err());
}

#[test]
fn duplicate_serials_and_concurrent_lock_holders_are_detected() {
    let store = |holder, value| Op::Store { holder, serial: 0, value };
    let locked = call(Op::Lock(1), 0, 10, Answer::Done);
    let stored = call(store(1, 5), 20, 30, Answer::Done);
    assert_eq!(check(&[locked.clone(), stored.clone()]), Ok(()));
    assert!(check(&[locked.clone(), stored.clone(), call(store(1, 6), 40, 50, Answer::Done)]).is_err());
    assert!(check(&[locked.clone(), call(Op::Lock(2), 40, 50, Answer::Done)]).is_err());
    assert_eq!(check(&[locked, call(Op::Lock(2), 40, 50, Answer::Locked)]), Ok(()));
}

/// The sequential specification for the other checker implementation.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
struct ReferenceSpec(Object);

impl SequentialSpec for ReferenceSpec {
    type Op = Op;
    type Ret = Answer;

    fn invoke(&mut self, op: &Op) -> Answer {
        let (response, after) = op.apply(self.0);
        self.0 = after;
        response
    }
}

/// Returns stateright's verdict. Each call gets its own thread, and events are replayed in order.
fn by_stateright(history: &[Call]) -> bool {
    let mut events: Vec<(u64, bool, usize)> = Vec::new();
    for (i, call) in history.iter().enumerate() {
        events.push((call.requested_at, false, i));
        events.extend(call.response.map(|(at, _)| (at, true, i)));
    }
    events.sort_unstable();
    let mut tester = LinearizabilityTester::new(ReferenceSpec::default());
    for (_, answered, i) in events {
        if let (true, Some((_, response))) = (answered, history[i].response) {
            tester.on_return(i, response).unwrap();
        } else {
            tester.on_invoke(i, history[i].op).unwrap();
        }
    }
    tester.is_consistent()
}

fn random_op(rng: &mut Rng, value: u64) -> Op {
    let holder = u8::try_from(rng.range(0, 2)).unwrap();
    match rng.index(9) {
        0..=2 => Op::Read,
        3 => Op::Create(value),
        4 => Op::Change(value),
        5 => Op::Delete,
        6 => Op::Lock(holder),
        7 => Op::Unlock(holder),
        _ => Op::Store { holder, serial: u32::try_from(rng.range(0, 2)).unwrap(), value },
    }
}

/// Generates overlapping calls to an object that behaves correctly, except that some responses are stale.
fn random_history(rng: &mut Rng) -> Vec<Call> {
    let mut object = Object::default();
    let mut history = Vec::new();
    let mut before = object;
    let broken = rng.percent(50);
    for value in 1..=rng.range(2, 7) {
        let op = random_op(rng, value);
        let stale = broken && rng.percent(60);
        let (response, after) = op.apply(if stale { before } else { object });
        before = object;
        let applied_at = value * 100;
        let (requested_at, answered) = (applied_at - rng.range(1, 120).min(applied_at), applied_at + rng.range(1, 120));
        let is_unanswered = rng.percent(15);
        if !(is_unanswered && rng.percent(50)) {
            object = after;
        }
        // All timestamps are distinct, so that every checker sees the same order.
        let times = (requested_at * 16 + value, answered * 16 + value + 8);
        let answered = (!is_unanswered).then_some((times.1, response));
        history.push(Call { op, requested_at: times.0, response: answered });
    }
    history
}

#[test]
fn the_linearizability_checker_agrees_with_stateright() {
    let (mut fine, mut broken) = (0, 0);
    for seed in 0..4_000 {
        let history = random_history(&mut Rng::new(seed));
        let ours = check(&history).is_ok();
        assert_eq!(ours, by_stateright(&history), "seed {seed}: {history:#?}");
        if ours { fine += 1 } else { broken += 1 }
    }
    println!("{fine} histories explained, {broken} not");
    assert!(fine > 300 && broken > 150, "{fine} explained, {broken} not");
}

#[test]
fn a_long_history_with_many_unknown_outcomes_is_checked_in_time() {
    let mut rng = Rng::new(1);
    let mut history = vec![call(Op::Create(1), 0, 1, Answer::Done)];
    let mut value = 1;
    for i in 1..LONGEST as u64 {
        let at = i * 10;
        if i % 16 == 0 {
            history.push(unknown(Op::Change(1_000 + i), at));
        } else if rng.percent(50) {
            value = i + 1;
            history.push(call(Op::Change(value), at, at + 9, Answer::Done));
        } else {
            history.push(call(Op::Read, at, at + 9, task(value)));
        }
    }
    assert_eq!(check(&history), Ok(()));
    let last = history.len() - 1;
    history[last] = call(Op::Read, 5_000, 5_001, task(7_777));
    assert!(check(&history).is_err());
}
