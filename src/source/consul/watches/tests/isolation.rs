//! A failing datacenter or query delays no other.

use super::*;

/// Both roles for the local datacenter, as (healthy, failing).
const SITES: [(&str, &str); 2] = [("", "dc2"), ("dc2", "")];

/// `None` leaves the request hanging.
type Response = Option<Result<(u64, Content), ConsulError>>;

fn service_in(datacenter: &str, name: &str) -> ConsulQuery {
    ConsulQuery::Service(ServiceQuery { name: name.into(), datacenter: datacenter.into(), ..ServiceQuery::default() })
}

/// The response of a datacenter in which every service has these instances.
fn state(endpoint: &Endpoint, index: u64, ids: &[&str]) -> (u64, Content) {
    match endpoint {
        Endpoint::Leader(_) => (0, Content::Leader(true)),
        Endpoint::Catalog { .. } => (index, names(&["web"])),
        Endpoint::Checks(_) => (index, checks(&[])),
        Endpoint::Nodes(_) => (index, Content::Nodes),
        _ => (index, instances(ids)),
    }
}

fn server_error() -> ConsulError {
    ConsulError::Response { status: 500, body: String::new() }
}

/// Responds to all requests for this long, and returns what was published.
fn serve(bench: &mut Bench, millis: u64, respond: impl Fn(&Endpoint) -> Response) -> Vec<(ConsulQuery, usize)> {
    for _ in 0..millis / 50 {
        while let Some((endpoint, reply)) = bench.out.keys().find_map(|it| Some((it.clone(), respond(it)?))) {
            bench.reply(&endpoint, reply);
        }
        bench.pass(50);
    }
    bench.news()
}

/// Watches `web` in one datacenter and eight services in the other. Returns the query for `web`.
fn watching(single_max: usize, healthy: &str, failing: &str) -> (Bench, ConsulQuery) {
    let web = service_in(healthy, "web");
    let others = (0..8).map(|n| service_in(failing, &format!("s{n}")));
    let mut bench = Bench::with(single_max, &others.chain([web.clone()]).collect::<Vec<_>>());
    assert_eq!(serve(&mut bench, 500, |it| Some(Ok(state(it, 7, &["a"])))).len(), 9);
    (bench, web)
}

#[test]
fn a_failing_datacenter_does_not_delay_a_loss_in_another() {
    for (healthy, failing) in SITES {
        let (mut bench, web) = watching(32, healthy, failing);
        let respond = |it: &Endpoint| {
            Some(if it.is_in_datacenter(healthy) { Ok(state(it, 8, &[])) } else { Err(server_error()) })
        };
        assert_eq!(serve(&mut bench, 1000, respond), [(web, 0)]);
    }
}

#[test]
fn a_loss_needs_a_leader_in_its_own_datacenter_only() {
    for (healthy, failing) in SITES {
        let (mut bench, web) = watching(32, healthy, failing);
        let leader = Endpoint::Leader(failing.into());
        let respond =
            |it: &Endpoint| Some(Ok(if *it == leader { (0, Content::Leader(false)) } else { state(it, 8, &[]) }));
        assert_eq!(serve(&mut bench, 7000, respond), [(web, 0)]);
        // A response can arrive well after its request.
        bench.pass(1000);
        bench.reply(&leader, Ok((0, Content::Leader(false))));
        assert_eq!(bench.watches.faults().into_values().collect::<Vec<_>>(), vec![ConsulError::Leaderless; 8]);

        bench.watches.take_faults_changed();
        assert_eq!(serve(&mut bench, 7000, |it| Some(Ok(state(it, 8, &[])))).len(), 8);
        assert!(bench.watches.take_faults_changed() && bench.watches.faults().is_empty());
    }
}

#[test]
fn a_failing_leader_check_is_reported_for_the_queries_whose_loss_it_delays() {
    let (mut bench, web) = watching(32, "", "");
    let other = service("s0");
    for (index, emptied) in [(8, vec![&web]), (9, vec![&other, &web]), (10, vec![&web])] {
        bench.watches.take_faults_changed();
        let respond = |it: &Endpoint| match it {
            Endpoint::Leader(_) => Some(Err(server_error())),
            _ if emptied.iter().any(|query| at(query) == *it) => Some(Ok(state(it, index, &[]))),
            _ => Some(Ok(state(it, index, &["a"]))),
        };
        assert_eq!(serve(&mut bench, 1000, respond), []);
        assert!(bench.watches.take_faults_changed());
        assert_eq!(bench.watches.faults().keys().collect::<Vec<_>>(), emptied);
    }
    let respond = |it: &Endpoint| Some(Ok(state(it, 10, if *it == at(&web) { &[] } else { &["a"] })));
    assert_eq!(serve(&mut bench, 20_000, respond), [(web, 0)]);
    assert!(bench.watches.faults().is_empty());
}

#[test]
fn hanging_reads_delay_no_change_or_refresh_in_another_datacenter() {
    for (healthy, failing) in SITES {
        let (mut bench, web) = watching(0, healthy, failing);
        let all: BTreeSet<_> = bench.watches.queries.compiled.keys().cloned().collect();
        let is_shared = |it: &Endpoint| it.is_in_datacenter(failing) && !plan::is_query_specific(it);
        assert_eq!(serve(&mut bench, 500, |it| is_shared(it).then(|| Ok(state(it, 8, &["a"])))), []);
        for (index, expected) in [(7, vec![(web.clone(), 1)]), (8, vec![(web.clone(), 2); 2])] {
            let ids = &["a", "b"][..expected[0].1];
            bench.watches.refresh(all.clone(), bench.now, bench.now);
            bench.drain();
            assert_eq!(
                serve(&mut bench, 500, |it| it.is_in_datacenter(healthy).then(|| Ok(state(it, index, ids)))),
                expected
            );
        }
        assert_eq!(bench.out.keys().filter(|it| it.is_in_datacenter(failing)).count(), 3 + READS_MAX);
    }
}

#[test]
fn services_that_lose_their_instances_together_are_confirmed_and_refreshed_independently() {
    for single_max in [0, 32] {
        let (mut bench, web) = watching(single_max, "", "");
        let all: BTreeSet<_> = bench.watches.queries.compiled.keys().cloned().collect();
        assert_eq!(serve(&mut bench, 300, |it| Some(Ok(state(it, 8, &[])))), []);
        assert_eq!(bench.watches.queries.unconfirmed, all);
        assert_eq!(bench.watches.affected_queries(&at(&web), false), [web.clone()].into());

        bench.watches.refresh(all, bench.now, bench.now);
        bench.drain();
        // Each service is reported twice: its loss, and its refresh.
        assert_eq!(serve(&mut bench, 1000, |it| (*it != at(&web)).then(|| Ok(state(it, 8, &[])))).len(), 2 * 8);
        assert_eq!(serve(&mut bench, 1000, |it| (*it == at(&web)).then(|| Ok(state(it, 8, &[])))), vec![(web, 0); 2]);
    }
}

#[test]
fn losses_in_quick_succession_share_leader_checks() {
    let (mut bench, _) = watching(32, "", "");
    bench.pass(200);
    for query in bench.watches.queries.compiled.keys().cloned().collect::<Vec<_>>() {
        bench.reply(&at(&query), Ok((8, instances(&[]))));
        bench.pass(5);
    }
    let mut leader_checks = 0;
    for _ in 0..1000 {
        while let Some(endpoint) = bench.out.keys().next().cloned() {
            leader_checks += usize::from(matches!(endpoint, Endpoint::Leader(_)));
            bench.reply(&endpoint, Ok(state(&endpoint, 8, &[])));
        }
        bench.pass(1);
    }
    assert_eq!((bench.news().len(), leader_checks), (9, 2));
}

#[test]
fn a_refresh_during_an_outage_reads_no_service_until_consul_is_back() {
    let (mut bench, _) = watching(0, "", "");
    serve(&mut bench, 500, |_| Some(Err(server_error())));
    bench.watches.refresh(bench.watches.queries.compiled.keys().cloned().collect(), bench.now, bench.now);
    bench.drain();
    serve(&mut bench, 500, |endpoint| {
        assert!(!plan::is_query_specific(endpoint), "{endpoint:?}");
        Some(Err(server_error()))
    });
    assert_eq!(bench.watches.faults().len(), 9);
    serve(&mut bench, 10_000, |it| Some(Ok(state(it, 7, &["a"]))));
    assert!(bench.watches.queries.refreshes.is_empty() && bench.watches.faults().is_empty());
}

#[test]
fn hanging_acl_checks_do_not_delay_a_loss_in_another_datacenter() {
    for (healthy, failing) in SITES {
        let (mut bench, web) = watching(32, healthy, failing);
        bench.hanging = Some(failing);
        assert_eq!(serve(&mut bench, 1000, |it| it.is_in_datacenter(failing).then(|| Ok(state(it, 8, &[])))), []);
        assert_eq!(serve(&mut bench, 1000, |it| Some(Ok(state(it, 8, &[])))), [(web, 0)]);
    }
}

#[test]
fn queries_that_keep_failing_do_not_starve_a_loss_in_the_same_datacenter() {
    let (mut bench, web) = watching(32, "", "");
    let working = [at(&web), Endpoint::LOCAL_LEADER];
    let respond = |it: &Endpoint| Some(if working.contains(it) { Ok(state(it, 8, &[])) } else { Err(server_error()) });
    assert_eq!(serve(&mut bench, 4000, respond), [], "the failures are new");
    assert_eq!(serve(&mut bench, 3000, respond), [(web, 0)]);
}

#[test]
fn an_empty_response_after_a_long_failure_uses_the_long_confirmation_delay() {
    let web = service_in("dc2", "web");
    let mut bench = Bench::new(std::slice::from_ref(&web));
    serve(&mut bench, 500, |it| Some(Ok(state(it, 7, &["a"]))));
    serve(&mut bench, 60_000, |_| Some(Err(server_error())));
    bench.pass(6000);
    assert_eq!(serve(&mut bench, 4500, |it| Some(Ok(state(it, 8, &[])))), []);
    assert_eq!(serve(&mut bench, 1500, |it| Some(Ok(state(it, 8, &[])))), [(web, 0)]);
}
