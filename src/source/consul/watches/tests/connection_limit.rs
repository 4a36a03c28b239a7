use quorate_core::definition::consul_query::CatalogQuery;

use super::*;

/// Watches nine services and these queries. All have a result and are waiting for changes.
fn nine_and(more: &[ConsulQuery]) -> Bench {
    let services = (0..9).map(|n| service(&format!("s{n}")));
    let mut bench = Bench::new(&services.chain(more.iter().cloned()).collect::<Vec<_>>());
    answer_watches(&mut bench);
    bench.pass(200);
    bench
}

/// Responds to all pending requests.
fn answer_watches(bench: &mut Bench) {
    while let Some(endpoint) = bench.out.keys().next().cloned() {
        answer(bench, &endpoint);
    }
}

fn answer(bench: &mut Bench, endpoint: &Endpoint) {
    let content = match endpoint {
        Endpoint::Service { .. } => instances(&["a"]),
        Endpoint::Catalog { .. } => names(&["a"]),
        Endpoint::Checks(_) | Endpoint::NodeChecks(_) => checks(&[]),
        Endpoint::Nodes(_) => Content::Nodes,
        Endpoint::NodeDump(_) => Content::NodeDump(Arc::default()),
        Endpoint::Kv(_) => Content::Kv(Arc::default()),
        Endpoint::Leader(_) => Content::Leader(true),
    };
    bench.reply(endpoint, Ok((5, content)));
}

/// Fails a request twice, with a successful response for another service in between.
fn fail_while_others_work(bench: &mut Bench, endpoint: &Endpoint, error: &ConsulError) {
    bench.reply(endpoint, Err(error.clone()));
    bench.pass(100);
    answer(bench, &at(&service("s0")));
    while !bench.out.contains_key(endpoint) {
        bench.pass(100);
    }
    bench.reply(endpoint, Err(error.clone()));
}

fn are_together(bench: &Bench) -> bool {
    bench.watches.endpoints.contains_key(&Endpoint::Checks(Scope::default()))
}

#[test]
fn services_are_watched_together_when_consul_refuses_connections() {
    let mut bench = nine_and(&[]);
    assert_eq!(bench.out.len(), 9);
    fail_while_others_work(&mut bench, &at(&service("s8")), &away());
    answer_watches(&mut bench);
    bench.pass(200);
    assert_eq!(bench.out.len(), 3, "the three that show changes: {:?}", bench.out);
}

#[test]
fn a_connection_limit_is_inferred_only_after_consul_recovers_from_an_outage() {
    let mut bench = nine_and(&[]);
    let refused = at(&service("s8"));
    for _ in 0..600 {
        while let Some(endpoint) = bench.out.keys().next().cloned() {
            bench.reply(&endpoint, Err(away()));
        }
        bench.pass(1000);
    }
    assert!(!are_together(&bench) && bench.watches.endpoints[&refused].failures.attempts > 5);
    while bench.out.len() < 9 {
        bench.pass(1000);
    }
    for n in 0..8 {
        answer(&mut bench, &at(&service(&format!("s{n}"))));
    }
    bench.reply(&refused, Err(away()));
    assert!(!are_together(&bench), "this request is older than the answers");
    bench.pass(1100);
    bench.reply(&refused, Err(away()));
    assert!(are_together(&bench));
}

#[test]
fn refused_kv_and_catalog_watches_also_indicate_a_connection_limit() {
    let scope = Scope { datacenter: "dc2".into(), ..Scope::default() };
    let catalog = CatalogQuery { datacenter: "dc2".into(), ..CatalogQuery::default() };
    let queries = [key("k"), ConsulQuery::Catalog(catalog)];
    for refused in [at(&queries[0]), Endpoint::Catalog { scope, node_meta: BTreeMap::new() }] {
        let mut bench = nine_and(&queries);
        fail_while_others_work(&mut bench, &refused, &away());
        assert!(are_together(&bench), "{refused:?}");
    }
}

#[test]
fn only_connection_limit_errors_switch_to_shared_watches() {
    let response = |status, body: &str| ConsulError::Response { status, body: body.into() };
    let timeout = ConsulError::Unreachable { address: "c".into(), why: "timed out".into(), is_closed: false };
    let check = |error: &ConsulError, expected: bool| {
        let mut bench = nine_and(&[]);
        fail_while_others_work(&mut bench, &at(&service("s8")), error);
        assert_eq!(are_together(&bench), expected, "{error}");
    };
    check(&response(429, "Your IP is issuing too many concurrent connections, please rate limit your calls"), true);
    check(&response(429, "rate limit exceeded, try again later or against a different server"), false);
    check(&response(500, "No path to datacenter"), false);
    check(&ConsulError::Leaderless, false);
    check(&timeout, false);
}

#[test]
fn a_small_number_of_services_is_always_watched_individually() {
    let keys: Vec<ConsulQuery> = (0..20).map(|n| key(&format!("k{n}"))).collect();
    let mut bench = Bench::new(&[&keys[..], &[service("s0"), service("s1")]].concat());
    answer_watches(&mut bench);
    bench.pass(200);
    fail_while_others_work(&mut bench, &at(&keys[0]), &away());
    assert!(!are_together(&bench), "three watches are more than two");
}

#[test]
fn individual_watches_are_retried_with_exponential_backoff() {
    let mut bench = nine_and(&[]);
    let refused = at(&service("s8"));
    let mut minutes = Vec::new();
    for _ in 0..7 {
        fail_while_others_work(&mut bench, &refused, &away());
        let began = bench.now;
        while are_together(&bench) {
            answer_watches(&mut bench);
            bench.pass(10_000);
        }
        minutes.push(bench.now.saturating_sub(began).as_secs() / 60);
        assert_eq!((bench.out.len(), bench.index(&refused)), (9, None), "each is read again");
        answer_watches(&mut bench);
        bench.pass(200);
    }
    assert_eq!(minutes, [10, 20, 40, 80, 160, 240, 240]);
    bench.pass(5 * 3_600_000);
    fail_while_others_work(&mut bench, &refused, &away());
    bench.pass(11 * 60_000);
    assert!(!are_together(&bench), "it has worked for hours");
}

#[test]
fn the_first_blocking_query_is_short() {
    let web = service("web");
    let mut bench = Bench::new(std::slice::from_ref(&web));
    let mut waits = Vec::new();
    for reply in [Ok(7), Ok(8), Ok(9), Err(away()), Ok(10), Ok(11)] {
        bench.reply(&at(&web), reply.map(|index| (index, instances(&["a"]))));
        bench.pass(1600);
        waits.push(bench.index(&at(&web)).map(|_| bench.waits[&at(&web)].as_secs()));
    }
    assert_eq!(waits, [Some(2), Some(25), Some(25), None, Some(2), Some(25)]);
}

#[test]
fn the_default_limit_is_higher_while_all_services_are_in_one_local_namespace() {
    let services = |count: usize, datacenter: &str, namespace: &str| -> Vec<ConsulQuery> {
        let scoped = ServiceQuery { datacenter: datacenter.into(), namespace: namespace.into(), ..Default::default() };
        (0..count).map(|n| ConsulQuery::Service(ServiceQuery { name: format!("s{n}"), ..scoped.clone() })).collect()
    };
    let shares_watches = |bench: &Bench| bench.watches.endpoints.keys().any(|it| matches!(it, Endpoint::Checks(_)));
    for (limit, count, datacenter, namespace, expected) in [
        (None, 64, "", "", false),
        (None, 64, "", "team", false),
        (None, 65, "", "", true),
        (None, 32, "dc2", "", false),
        (None, 33, "dc2", "", true),
        (Some(32), 33, "", "", true),
        (Some(100), 100, "dc2", "", false),
    ] {
        let bench = Bench::with(limit, &services(count, datacenter, namespace));
        assert_eq!(shares_watches(&bench), expected, "{limit:?} {count} {datacenter} {namespace}");
    }
    let local = services(33, "", "");
    let mut bench = Bench::with(None, &local);
    for other in [services(1, "dc2", ""), services(1, "", "team")] {
        bench.watches.add_queries(&other.into_iter().collect(), bench.now);
        assert!(shares_watches(&bench));
        bench.watches.set_queries(&local.iter().cloned().chain([key("a")]).collect(), bench.now);
        assert!(!shares_watches(&bench));
    }
}
