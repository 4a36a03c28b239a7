use super::*;
use crate::consul::node_dump::NodeDump;

/// Serves 80 services for this long, with at most `rate` requests a second. Returns the number of requests.
fn serve(bench: &mut Bench, rate: u64, is_busy: bool, seconds: u64) -> u64 {
    let catalog = Content::Catalog(Arc::new((0..80).map(|n| (format!("s{n}"), Vec::new())).collect()));
    let dump = Arc::new(NodeDump { services: (0..80).map(|n| (format!("s{n}"), 1)).collect(), instances: 80 });
    let (mut budget, mut seen) = (0, BTreeSet::new());
    for step in 1..=seconds * 200 {
        bench.pass(5);
        budget = (budget + 5 * rate).min(5000);
        for (endpoint, (ticket, index)) in bench.out.clone() {
            if !bench.out.contains_key(&endpoint) || !seen.insert(ticket) {
                continue;
            }
            if budget < 1000 {
                bench.reply(&endpoint, Err(ConsulError::Response { status: 429, body: String::new() }));
                continue;
            }
            budget -= 1000;
            let content = match endpoint {
                _ if index.is_some() && !is_busy => continue,
                Endpoint::Catalog { .. } => catalog.clone(),
                Endpoint::Checks(_) => checks(&[]),
                Endpoint::Nodes(_) => Content::Nodes,
                Endpoint::NodeDump(_) => Content::NodeDump(Arc::clone(&dump)),
                Endpoint::Leader(_) => Content::Leader(true),
                _ => instances(&["a"]),
            };
            bench.reply(&endpoint, Ok((if is_busy { step } else { 1 }, content)));
        }
    }
    u64::try_from(seen.len()).unwrap()
}

#[test]
fn the_first_read_takes_about_as_long_as_the_limit_requires() {
    let all = ConsulQuery::Services(RegexpQuery::default());
    for (rate, is_busy, seconds) in [(20, false, 6), (5, false, 24), (20, true, 18)] {
        let mut bench = Bench::new(std::slice::from_ref(&all));
        let requests = serve(&mut bench, rate, is_busy, seconds);
        assert!(requests < rate * seconds * 4 / 3, "{requests} requests at {rate} a second");
        assert!(bench.notices.iter().all(|(_, data)| data.is_ok()), "{rate} {is_busy}");
        assert_eq!(bench.news(), [(all.clone(), 80)], "{rate} {is_busy}");
    }
}

#[test]
fn persistent_rejections_fail_the_queries_and_are_not_taken_for_a_connection_limit() {
    let queries: Vec<_> = (0..20).map(|n| service(&format!("s{n}"))).collect();
    let mut bench = Bench::new(&queries);
    assert!(serve(&mut bench, 0, false, 10) < 70);
    let faults = bench.watches.faults();
    assert!(faults.len() == 20 && !faults.values().any(ConsulError::is_connection_limit), "{faults:?}");
    serve(&mut bench, 20, false, 10);
    assert_eq!((bench.news().len(), bench.watches.faults().len()), (20, 0));
}
