//! Why a result became empty, and the wait after Consul's index falls.

use quorate_core::definition::hashed_name;

use super::*;

fn instance(id: &str, status: &str) -> Instance {
    Instance { id: id.into(), name: "web".into(), node: "n".into(), status: status.into(), ..Instance::default() }
}

/// A Consul whose services `web` and `db` have these numbers of passing instances.
#[derive(Clone, Copy)]
struct Catalog {
    index: u64,
    web: usize,
    db: usize,
}

const FULL: Catalog = Catalog { index: 70, web: 2, db: 2 };

impl Bench {
    /// Responds to every request for this many seconds. Returns the sizes of the published results.
    fn serve_catalog(&mut self, seconds: u64, catalog: Catalog) -> Vec<usize> {
        let content = |name: &str| {
            let one = |n| Instance { name: name.into(), ..instance(&format!("{name}-{n}"), "passing") };
            Content::Service(Arc::new((0..if name == "web" { catalog.web } else { catalog.db }).map(one).collect()))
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
fn failing_instances_are_reported_until_they_are_deregistered_or_in_maintenance() {
    for mut bench in benches() {
        bench.serve_catalog(1, FULL);
        assert_eq!(bench.unfiltered_reads, 0);
        bench.registered = vec![instance("web-0", "critical"), instance("web-1", "warning")];
        assert_eq!(bench.serve_catalog(2, Catalog { index: 71, web: 0, ..FULL }), [0]);
        let failing = bench.registered.iter().map(hashed_name).collect();
        assert_eq!((bench.info.follows_gap, &bench.info.failing), (false, &failing));

        bench.registered = vec![instance("web-0", "maintenance")];
        assert_eq!(bench.serve_catalog(2, Catalog { index: 72, web: 0, ..FULL }), [0]);
        assert_eq!(bench.info, ResponseInfo { index: 72, ..ResponseInfo::default() });
        let reads = bench.unfiltered_reads;
        bench.serve_catalog(2, Catalog { index: 73, web: 0, ..FULL });
        assert_eq!(bench.unfiltered_reads, reads, "nothing is left to find out");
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
        bench.registered = vec![instance("web-0", "critical")];
        bench.serve_catalog(2, Catalog { index: 71, web: 0, ..FULL });
        bench.fail_all();
        bench.registered.clear();
        assert_eq!(bench.serve_catalog(10, Catalog { index: 72, web: 0, ..FULL }), [0]);
        assert!(bench.info.follows_gap && bench.info.failing.is_empty());
    }
}

#[test]
fn after_the_index_falls_each_query_waits_for_its_entries() {
    for max in [0, 32] {
        let mut bench = Bench::with(max, &[service("web"), service("db")]);
        bench.serve_catalog(1, FULL);
        bench.fail_all();
        assert!(bench.serve_catalog(20, Catalog { index: 6, web: 0, db: 0 }).is_empty());
        assert!(bench.serve_catalog(20, Catalog { index: 90, web: 2, db: 1 }).is_empty());
        assert_eq!(bench.watches.faults(), [(service("db"), ConsulError::IndexFell)].into());
        assert_eq!(bench.serve_catalog(20, Catalog { index: 91, web: 1, db: 1 }), [1], "`web` was complete");
        assert!(bench.serve_catalog(235, Catalog { index: 91, web: 1, db: 1 }).is_empty());
        assert_eq!(bench.serve_catalog(15, Catalog { index: 91, web: 1, db: 1 }), [1]);
        assert!(bench.info.follows_gap && bench.watches.faults().is_empty());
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
        bench.registered = vec![instance("web-0", "critical")];
        bench.serve_catalog(2, Catalog { index: 71, web: 0, ..FULL });
        bench.fail_all();
        assert!(bench.serve_catalog(4, Catalog { index: 30, web: 3, ..FULL }).is_empty());
        assert!(bench.serve_catalog(10, Catalog { index: 71, web: 0, ..FULL }).is_empty());
        assert!(bench.watches.faults().is_empty());
        bench.registered.clear();
        assert_eq!(bench.serve_catalog(10, Catalog { index: 72, web: 0, ..FULL }), [0]);
        assert!(!bench.info.follows_gap);
    }
}
