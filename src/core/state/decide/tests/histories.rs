//! Random sequences of run and operator requests.

use proptest::prelude::*;

use super::*;

/// A step of a random history.
#[derive(Debug, Clone)]
enum Move {
    /// The current or a later leader journals a new run.
    Start {
        later: bool,
    },
    Finish,
    /// A request from a run. `back` is 0 for the latest run, 1 for the previous one, and so on.
    Ask {
        back: usize,
        request: usize,
        id: u8,
        serial: u64,
    },
    Push {
        serial: u64,
        force: bool,
    },
}

fn moves() -> impl Strategy<Value = Vec<Move>> {
    let one = prop_oneof![
        any::<bool>().prop_map(|later| Move::Start { later }),
        Just(Move::Finish),
        (0..4_usize, 0..6_usize, 0..3_u8, 0..12_u64).prop_map(|(back, request, id, serial)| Move::Ask {
            back,
            request,
            id,
            serial
        }),
        (0..12_u64, any::<bool>()).prop_map(|(serial, force)| Move::Push { serial, force }),
    ];
    prop::collection::vec(one, 1..60)
}

proptest! {
    /// Requests from superseded or finished runs change nothing, the fence never decreases, retained versions stay
    /// readable, and requests are idempotent.
    #[test]
    fn stale_requests_never_change_the_document(history in moves()) {
        let mut world = World::new();
        let mut runs = vec![token(1, 1)];
        for step in history {
            let before = world.registers.clone();
            let fence_before = world.document().fence.map_or(Epoch(0), |token| token.epoch);
            match step {
                Move::Start { later } => {
                    let last = *runs.last().unwrap();
                    let next = token(last.epoch.0 + u64::from(later), last.run.into_bytes()[0].wrapping_add(1));
                    runs.push(next);
                    world.start(next);
                }
                Move::Finish => world.finish(),
                Move::Ask { back, request, id, serial } => {
                    let back = back.min(runs.len() - 1);
                    let token = runs[runs.len() - 1 - back];
                    let id = format!("l{id}");
                    let request = match request {
                        0 => StateRequest::Get { version: None },
                        1 | 2 => StateRequest::Put { lock_id: Some(id), content: state("a", serial, "") },
                        3 => StateRequest::Delete { lock_id: Some(id) },
                        4 => StateRequest::Lock { info: info(&id) },
                        _ => StateRequest::Unlock { info: info(&id) },
                    };
                    let stale = back > 0 || world.fence.unwrap().finished;
                    let response = world.run(token, request.clone());
                    prop_assert_eq!(stale, matches!(response, StateResponse::Fenced { .. }));
                    if !matches!(response, StateResponse::Done) {
                        prop_assert_eq!(&world.registers, &before);
                    }
                    let after = world.registers.clone();
                    prop_assert_eq!(world.run(token, request), response);
                    prop_assert_eq!(&world.registers, &after);
                }
                Move::Push { serial, force } => {
                    let in_flight = !world.fence.unwrap().finished;
                    let response = world.push(state("a", serial, "pushed"), force);
                    if in_flight {
                        prop_assert_eq!(&world.registers, &before);
                        prop_assert!(matches!(response, StateResponse::Conflict(_)));
                    }
                }
            }
            let index = world.document();
            prop_assert!(index.fence.map_or(Epoch(0), |token| token.epoch) >= fence_before);
            prop_assert!(index.versions.len() as u64 <= RETAINED_VERSIONS);
            let numbers: Vec<u64> = index.versions.iter().map(|version| version.number).collect();
            for number in numbers {
                let response = world.ask(StateCaller::Operator, StateRequest::Get { version: Some(number) });
                prop_assert!(matches!(response, StateResponse::Content { .. }), "version {}: {:?}", number, response);
            }
        }
    }
}
