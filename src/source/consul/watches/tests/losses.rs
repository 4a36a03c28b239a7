//! Why a result became empty, and the wait after Consul's index falls.

use super::*;

fn instance(id: &str) -> Instance {
    Instance { id: id.into(), name: "web".into(), node: "n".into(), ..Instance::default() }
}

/// A Consul whose services `web` and `db` have these numbers of passing instances.
#[derive(Clone, Copy)]
struct Catalog {
    index: u64,
    web: usize,
    db: usize,
    /// The number of failing instances that each service has after its passing ones.
    failing: usize,
}

const FULL: Catalog = Catalog { index: 70, web: 2, db: 2, failing: 0 };

impl Bench {
    /// Responds to every request for this many seconds. Returns the sizes of the published results.
    fn serve_catalog(&mut self, seconds: u64, catalog: Catalog) -> Vec<usize> {
        let content = |name: &str| {
            let passing = if name == "web" { catalog.web } else { catalog.db };
            let one = |n| Instance { name: name.into(), is_failing: n >= passing, ..instance(&format!("{name}-{n}")) };
            Content::Service(Arc::new((0..passing + catalog.failing).map(one).collect()))
        };
        for _ in 0..seconds * 10 {
            answer_all(self, catalog.index, &names(&["db", "web"]), &checks(&[]), content);
            if self.out.contains_key(&Endpoint::LOCAL_LEADER) {
                self.reply(&Endpoint::LOCAL_LEADER, Ok((0, Content::Leader(true))));
            }
            self.pass(100);
        }
        self.news().into_iter().map(|(_, size)| size).collect()
    }

    fn fail_all(&mut self) {
        self.pass(200);
        for endpoint in self.out.keys().cloned().collect::<Vec<_>>() {
            if self.out.contains_key(&endpoint) {
                self.reply(&endpoint, Err(ConsulError::Leaderless));
            }
        }
    }
}

/// Each kind of query for `web`, watched individually and together.
fn benches() -> impl Iterator<Item = Bench> {
    let regexp = ConsulQuery::Services(RegexpQuery { regexp: "web".into(), ..RegexpQuery::default() });
    [service("web"), regexp]
        .into_iter()
        .flat_map(|query| [0, 32].map(|max| Bench::with(max, std::slice::from_ref(&query))))
}

#[test]
fn a_result_with_only_failing_instances_is_confirmed_like_an_empty_one() {
    for mut bench in benches() {
        bench.serve_catalog(1, FULL);
        bench.pass(200);
        answer_all(&mut bench, 71, &names(&["db", "web"]), &checks(&[]), |_| {
            Content::Service(vec![Instance { is_failing: true, ..instance("web-0") }].into())
        });
        assert_eq!(bench.news(), []);
        assert_eq!(bench.serve_catalog(2, Catalog { index: 72, web: 0, failing: 1, ..FULL }), [1]);
        assert_eq!((bench.info.follows_gap, bench.info.own_service.as_str()), (false, "consul-terraform-sync"));
    }
}

#[test]
fn a_filter_that_hides_failures_always_reports_a_gap() {
    for (filter, follows_gap) in
        [("Checks.Status == passing or a in Service.Tags", true), ("Checks.Status == passing", false)]
    {
        let query = ServiceQuery { name: "web".into(), filter: filter.into(), ..ServiceQuery::default() };
        let mut bench = Bench::new(&[ConsulQuery::Service(query)]);
        bench.serve_catalog(1, FULL);
        assert_eq!(bench.serve_catalog(2, Catalog { index: 71, web: 0, ..FULL }), [0]);
        assert_eq!(bench.info.follows_gap, follows_gap, "{filter}");
    }
}

#[test]
fn only_a_change_during_a_failure_follows_a_gap() {
    for (mut bench, web) in benches().map(|bench| (bench, 0)).chain(benches().map(|bench| (bench, 2))) {
        bench.serve_catalog(1, FULL);
        bench.fail_all();
        bench.serve_catalog(10, Catalog { index: 71, web, ..FULL });
        bench.serve_catalog(10, Catalog { index: 72, web: 0, ..FULL });
        assert_eq!(bench.info.follows_gap, web == 0);
    }
}

#[test]
fn failing_instances_that_vanish_during_a_failure_follow_a_gap() {
    for mut bench in benches() {
        bench.serve_catalog(1, FULL);
        bench.serve_catalog(2, Catalog { index: 71, web: 0, failing: 1, ..FULL });
        bench.fail_all();
        assert_eq!(bench.serve_catalog(15, Catalog { index: 72, web: 0, ..FULL }), [0]);
        assert!(bench.info.follows_gap);
    }
}

#[test]
fn after_the_index_falls_each_query_waits_for_its_entries() {
    for max in [0, 32] {
        let mut bench = Bench::with(max, &[service("web"), service("db")]);
        bench.serve_catalog(1, FULL);
        bench.fail_all();
        assert!(bench.serve_catalog(20, Catalog { index: 6, web: 0, db: 0, ..FULL }).is_empty());
        assert!(bench.serve_catalog(20, Catalog { index: 90, web: 2, db: 1, ..FULL }).is_empty());
        let withheld =
            bench.watches.faults().into_iter().map(|(query, error)| (query, error.to_fault().incomplete_data));
        let sizes: Vec<_> = withheld.map(|(query, data)| (query, data.unwrap().len())).collect();
        assert_eq!(sizes, [(service("db"), 1)], "the fault has the latest response");
        assert_eq!(bench.serve_catalog(20, Catalog { index: 91, web: 1, db: 1, ..FULL }), [1], "`web` was complete");
        assert!(bench.serve_catalog(235, Catalog { index: 91, web: 1, db: 1, ..FULL }).is_empty());
        assert_eq!(bench.serve_catalog(15, Catalog { index: 91, web: 1, db: 1, ..FULL }), [1]);
        assert!(bench.info.follows_gap && bench.watches.faults().is_empty());
    }
}

#[test]
fn the_fall_of_an_empty_response_counts_only_if_the_confirming_index_fell_too() {
    let prefix = ConsulQuery::Kv(KvQuery { path: "a/".into(), recurse: true, ..KvQuery::default() });
    let pairs = Content::Kv(Arc::new([("a/k".to_owned(), String::new())].into()));
    for (query, full, empty) in
        [(service("web"), instances(&["a"]), instances(&[])), (prefix, pairs, Content::Kv(Arc::default()))]
    {
        for confirming_index in [18, 20] {
            let mut bench = Bench::new(std::slice::from_ref(&query));
            bench.serve_content(19, &full);
            bench.confirming_index = confirming_index;
            let published: usize = (0..4).map(|_| bench.serve_content(14, &empty).len()).sum();
            let has_fallen = confirming_index < 19;
            let waits = has_fallen && query.lists_instances();
            assert_eq!((published, bench.info.follows_gap), (usize::from(!waits), has_fallen && !waits), "{query}");
            assert_eq!(bench.watches.faults().values().any(|error| error.to_fault().has_lost_entries()), waits);
        }
    }
}

#[test]
fn a_key_that_outlasts_a_fall_is_later_deleted_in_plain_sight() {
    let mut bench = Bench::new(&[service("web"), key("k")]);
    let pairs = Content::Kv(Arc::new([("k".to_owned(), String::new())].into()));
    for index in std::iter::once(70).chain([30; 60]) {
        for (endpoint, response) in [
            (at(&key("k")), (5, pairs.clone())),
            (at(&service("web")), (index, instances(&["a"]))),
            (Endpoint::LOCAL_LEADER, (0, Content::Leader(true))),
        ] {
            if bench.out.contains_key(&endpoint) {
                bench.reply(&endpoint, Ok(response));
            }
        }
        bench.pass(200);
    }
    bench.watches.set_queries(&[key("k")].into(), bench.now);
    bench.drain();
    bench.news();
    let published: Vec<_> = (0..4).flat_map(|_| bench.serve_content(71, &Content::Kv(Arc::default()))).collect();
    assert_eq!((published, bench.info.follows_gap), (vec![(key("k"), 0)], false));
}

#[test]
fn ending_the_wait_publishes_the_current_result_once_even_if_it_is_unchanged() {
    for mut bench in benches() {
        let queries = bench.watches.queries.compiled.keys().cloned().collect();
        let restored = Catalog { index: 6, web: 1, ..FULL };
        bench.serve_catalog(1, FULL);
        assert!(bench.serve_catalog(20, restored).is_empty());
        for _ in 0..2 {
            bench.watches.stop_awaiting(&queries, bench.now);
            bench.drain();
            assert_eq!(bench.serve_catalog(10, restored), [1]);
            assert!(bench.info.follows_gap && bench.watches.faults().is_empty());
        }
    }
}

#[test]
fn a_new_leader_compares_the_stored_index() {
    for (index, published) in [(69, vec![]), (70, vec![1])] {
        let mut bench = Bench::new(&[]);
        let names = SeenNames { services: ["web".to_owned()].into(), count: 2, index: 70, ..SeenNames::default() };
        bench.watches.set_baselines([(service("web"), names)].into(), bench.now);
        bench.watches.set_queries(&[service("web")].into(), bench.now);
        bench.drain();
        assert_eq!(bench.serve_catalog(10, Catalog { index, web: 1, ..FULL }), published);
        assert_eq!(bench.serve_catalog(2, Catalog { index: 71, ..FULL }), [2], "the wait ends with its cause");
    }
}

#[test]
fn a_lower_index_of_a_key_delays_nothing() {
    let mut bench = Bench::new(&[service("web"), key("k")]);
    let pairs = Content::Kv(Arc::new([("k".to_owned(), String::new())].into()));
    for index in [50, 5] {
        bench.pass(200);
        bench.reply(&at(&key("k")), Ok((index, pairs.clone())));
        bench.reply(&at(&service("web")), Ok((70 - index, instances(&["a", "b"][..if index == 50 { 2 } else { 1 }]))));
    }
    assert_eq!(bench.news().pop(), Some((service("web"), 1)));
}

#[test]
fn a_blocking_query_that_ends_early_without_a_change_is_repeated_without_its_index() {
    for (millis, next_index) in [(1000, None), (2000, Some(7))] {
        let web = at(&service("web"));
        let mut bench = Bench::new(&[service("web")]);
        bench.reply(&web, Ok((7, instances(&["a"]))));
        bench.pass(120);
        bench.pass(millis);
        bench.reply(&web, Ok((7, instances(&["a"]))));
        bench.pass(120);
        assert_eq!(bench.index(&web), next_index);
    }
}

#[test]
fn the_old_states_that_a_restarting_server_replays_change_nothing() {
    for mut bench in benches() {
        bench.serve_catalog(1, FULL);
        bench.serve_catalog(2, Catalog { index: 71, web: 0, failing: 1, ..FULL });
        bench.fail_all();
        assert!(bench.serve_catalog(4, Catalog { index: 30, web: 3, ..FULL }).is_empty());
        assert!(bench.serve_catalog(10, Catalog { index: 71, web: 0, failing: 1, ..FULL }).is_empty());
        assert!(bench.watches.faults().is_empty());
        assert_eq!(bench.serve_catalog(10, Catalog { index: 72, web: 0, ..FULL }), [0]);
        assert!(!bench.info.follows_gap);
    }
}

#[test]
fn an_instance_is_missing_only_if_its_service_has_neither_its_key_nor_its_address_and_port() {
    let old = Instance { address: "10.0.0.1".into(), port: 80, ..instance("a") };
    let portless = Instance { port: 0, ..old.clone() };
    for (old, new, is_missing) in [
        (&old, Instance { node: "other".into(), ..old.clone() }, false),
        (&old, Instance { address: "10.0.0.2".into(), ..old.clone() }, false),
        (&old, Instance { id: "b".into(), port: 81, ..old.clone() }, true),
        (&old, Instance { name: "db".into(), ..old.clone() }, true),
        (&old, Instance { is_failing: true, ..old.clone() }, true),
        (&portless, Instance { id: "b".into(), ..portless.clone() }, true),
    ] {
        let baseline = Baseline::LastResponse(Data::Services(vec![old.clone()].into()).into());
        assert_eq!(baseline.exceeds(&Data::Services(vec![new.clone()].into())), is_missing, "{new:?}");
    }
}
