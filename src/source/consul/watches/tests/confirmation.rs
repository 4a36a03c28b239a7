use super::*;

const NAMES: [&str; 3] = ["a", "b", "c"];

fn of(name: &str, count: usize) -> Content {
    let one = |n| Instance { name: name.into(), node: format!("n{n}"), ..Instance::default() };
    Content::Service(Arc::new((0..count).map(one).collect()))
}

fn matched(name: &str) -> Endpoint {
    Endpoint::for_regexp_match(&RegexpQuery::default(), name)
}

/// Responds to all requests for `millis`, with `counts` instances per service. Returns the published sizes.
fn serve(bench: &mut Bench, millis: u64, index: u64, counts: [usize; 3]) -> Vec<usize> {
    let content = |name: &str| of(name, counts[NAMES.iter().position(|it| *it == name).unwrap()]);
    for _ in 0..millis / 50 {
        answer_all(bench, index, &names(&NAMES), &checks(&[]), content);
        if bench.out.contains_key(&Endpoint::LOCAL_LEADER) {
            bench.reply(&Endpoint::LOCAL_LEADER, Ok((0, Content::Leader(true))));
        }
        bench.pass(50);
    }
    bench.news().into_iter().map(|(_, size)| size).collect()
}

/// A regexp whose three services have two instances each.
fn watching(single_max: usize) -> Bench {
    let mut bench = Bench::with(single_max, &[ConsulQuery::Services(RegexpQuery::default())]);
    assert_eq!(serve(&mut bench, 500, 70, [2; 3]), [6]);
    bench.pass(200);
    bench
}

#[test]
fn a_node_removal_updates_all_regexp_matched_services_at_once() {
    for single_max in [0, 32] {
        assert_eq!(serve(&mut watching(single_max), 1000, 71, [1; 3]), [3]);
    }
}

#[test]
fn an_empty_regexp_matched_service_needs_a_confirming_read() {
    for single_max in [0, 32] {
        let mut bench = watching(single_max);
        assert!(serve(&mut bench, 400, 71, [0, 2, 2]).is_empty());
        assert!(serve(&mut bench, 2000, 72, [2; 3]).is_empty(), "it came back in time");
        assert_eq!(serve(&mut bench, 2000, 73, [0, 2, 2]), [4]);
    }
}

#[test]
fn a_regexp_query_does_not_mix_responses_across_a_consul_restart() {
    for single_max in [0, 32] {
        assert_eq!(serve(&mut watching(single_max), 7000, 5, [3; 3]), [9], "the index went back");
        let mut bench = watching(single_max);
        for endpoint in bench.out.keys().cloned().collect::<Vec<_>>() {
            bench.reply(&endpoint, Err(away()));
        }
        assert_eq!(serve(&mut bench, 4000, 90, [3; 3]), [9], "it was away");
    }
}

#[test]
fn a_rejected_service_query_is_reported_and_keeps_its_instances() {
    let mut bench = watching(32);
    bench.reply(&matched("b"), Err(ConsulError::Response { status: 400, body: String::new() }));
    let faults: Vec<String> = bench.watches.faults().values().map(ToString::to_string).collect();
    assert_eq!(faults, ["service \"b\": Unexpected response code: 400 ()"]);
    assert_eq!(bench.news(), []);
}

#[test]
fn a_confirmation_does_not_discard_an_in_flight_retry() {
    let mut bench = watching(32);
    bench.reply(&matched("a"), Err(away()));
    bench.pass(2000);
    bench.reply(&matched("b"), Ok((5, of("b", 3))));
    assert_eq!(serve(&mut bench, 7000, 5, [3; 3]), [9]);
}

#[test]
fn a_failed_node_updates_all_regexp_matched_services_at_once() {
    let mut bench = watching(32);
    for name in NAMES {
        let Content::Service(mut instances) = of(name, 2) else { panic!() };
        Arc::make_mut(&mut instances)[1].is_failing = true;
        bench.reply(&matched(name), Ok((71, Content::Service(instances))));
    }
    assert_eq!(bench.news(), []);
    bench.pass(150);
    bench.reply(&Endpoint::LOCAL_LEADER, Ok((0, Content::Leader(true))));
    assert_eq!(bench.news().len(), 1);
}
