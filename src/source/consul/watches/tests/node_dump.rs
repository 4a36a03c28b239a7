//! Many services are watched together, and the node dump selects those to read.

use super::*;
use crate::consul::node_dump::NodeDump;

const SERVICES: usize = 40;

/// The watches, and a fake Consul that serves their reads.
struct Site {
    bench: Bench,
    index: u64,
    /// The index of each service.
    indexes: BTreeMap<String, u64>,
    dump: Result<NodeDump, ConsulError>,
}

impl Site {
    fn new() -> Self {
        let indexes: BTreeMap<String, u64> = (0..SERVICES).map(|n| (format!("s{n}"), 1)).collect();
        let bench = Bench::new(&indexes.keys().map(|name| service(name)).collect::<Vec<_>>());
        let dump = Ok(NodeDump { services: indexes.clone(), instances: SERVICES });
        let mut site = Self { bench, index: 1, indexes, dump };
        site.bench.reply(&Endpoint::Checks(Scope::default()), Ok((1, checks(&[]))));
        site.bench.reply(&Endpoint::Nodes(Scope::default()), Ok((1, Content::Nodes)));
        site.answer_catalog();
        assert_eq!(site.reads().len(), SERVICES);
        site
    }

    fn answer_catalog(&mut self) {
        let [catalog, ..] = plan::sentinels(&Scope::default());
        let all: Vec<&str> = self.indexes.keys().map(String::as_str).collect();
        self.bench.reply(&catalog, Ok((self.index, names(&all))));
    }

    /// Changes an instance. Returns the services that are read because of it.
    fn change(&mut self, name: &str) -> Vec<String> {
        self.change_unnoticed(name);
        self.answer_catalog();
        self.reads()
    }

    /// Starts a refresh of all services, and responds to the sentinels and the leader check.
    fn refresh(&mut self) {
        self.bench.notices.clear();
        let all = self.bench.watches.queries.compiled.keys().cloned().collect();
        self.bench.watches.refresh(all, self.bench.now, self.bench.now);
        self.bench.drain();
        assert!(self.bench.out.values().all(|(_, index)| index.is_none()), "no request blocks");
        self.bench.reply(&Endpoint::LOCAL_LEADER, Ok((0, Content::Leader(true))));
        self.bench.reply(&Endpoint::Checks(Scope::default()), Ok((1, checks(&[]))));
        self.bench.reply(&Endpoint::Nodes(Scope::default()), Ok((1, Content::Nodes)));
        assert!(self.bench.notices.is_empty(), "the catalog has not responded");
        self.answer_catalog();
    }

    fn change_unnoticed(&mut self, name: &str) {
        self.index += 1;
        self.indexes.insert(name.into(), self.index);
        if let Some(hash) = self.dump.as_mut().ok().and_then(|dump| dump.services.get_mut(name)) {
            *hash = self.index;
        }
    }

    /// Responds to all reads for five seconds. Returns the services that were read.
    fn reads(&mut self) -> Vec<String> {
        let mut read = BTreeSet::new();
        for _ in 0..100 {
            for endpoint in self.bench.out.keys().cloned().collect::<Vec<_>>() {
                let reply = match &endpoint {
                    Endpoint::Service { name, .. } => {
                        read.insert(name.clone());
                        Ok((self.indexes[name], instances(&["a"])))
                    }
                    Endpoint::NodeDump(_) => self.dump.clone().map(|dump| (self.index, Content::NodeDump(dump.into()))),
                    _ => continue,
                };
                self.bench.reply(&endpoint, reply);
            }
            self.bench.pass(50);
        }
        read.into_iter().collect()
    }
}

#[test]
fn only_the_changed_service_is_read() {
    let mut site = Site::new();
    assert_eq!(site.change("s7"), ["s7"]);
    assert_eq!(site.change("s9"), ["s9"]);
}

#[test]
fn without_the_dump_all_services_are_read_until_it_works_again() {
    let mut site = Site::new();
    let working = std::mem::replace(&mut site.dump, Err(ConsulError::Response { status: 403, body: String::new() }));
    assert_eq!([site.change("s7").len(), site.change("s7").len()], [SERVICES; 2]);
    assert!(site.bench.watches.faults().is_empty() && site.bench.notices.iter().all(|(_, data)| data.is_ok()));
    site.dump = working;
    site.bench.pass(600_000);
    assert_eq!(site.reads().len(), SERVICES);
    assert_eq!(site.change("s7"), ["s7"]);
}

#[test]
fn a_dump_that_costs_more_than_all_reads_is_not_used() {
    let mut site = Site::new();
    site.dump.as_mut().unwrap().instances = 100_000;
    assert_eq!(site.change("s7"), ["s7"]);
    assert_eq!(site.change("s7").len(), SERVICES);
}

#[test]
fn a_service_missing_from_the_dump_is_read_after_every_change() {
    let mut site = Site::new();
    site.dump.as_mut().unwrap().services.remove("s7");
    site.change("s1");
    assert_eq!(site.change("s7"), ["s7"]);
}

#[test]
fn a_change_is_not_lost_when_the_catalog_becomes_too_large_for_the_dump() {
    let mut site = Site::new();
    site.indexes.extend((0..1000).map(|n| (format!("other{n}"), 2)));
    assert_eq!(site.change("s7").len(), SERVICES);
}

#[test]
fn a_read_between_two_equal_hashes_is_repeated() {
    let mut site = Site::new();
    let sentinel = Endpoint::Checks(Scope::default());
    // The read sees index 3, which neither the checks nor the dump reflect.
    site.indexes.insert("s7".into(), 3);
    site.bench.reply(&sentinel, Ok((2, checks(&[("s7", 1)]))));
    assert_eq!(site.reads(), ["s7"]);
    // Index 4 undoes that change.
    site.index = 4;
    site.bench.reply(&sentinel, Ok((4, checks(&[("s7", 1)]))));
    assert_eq!(site.reads(), ["s7"], "it may have seen a check that is gone");
    site.answer_catalog();
    assert_eq!(site.reads(), ["s7"], "it may have seen an instance that is gone");
}

#[test]
fn all_services_are_read_when_the_index_goes_back() {
    let mut site = Site::new();
    site.change("s7");
    site.index = 1;
    site.answer_catalog();
    assert_eq!(site.reads().len(), SERVICES);
}

#[test]
fn a_change_during_a_dump_does_not_shorten_the_pause_after_it() {
    let mut site = Site::new();
    site.dump.as_mut().unwrap().instances = 100_000;
    site.change("s7");
    site.change("s7");
    site.bench.pass(600_000);
    let dump = Endpoint::NodeDump(Scope::default());
    site.index += 1;
    site.answer_catalog();
    site.bench.reply(&dump, Ok((site.index, Content::NodeDump(site.dump.clone().unwrap().into()))));
    assert!(site.bench.watches.endpoints[&dump].due().unwrap() > site.bench.now + Duration::from_mins(1));
}

#[test]
fn an_empty_response_is_reported_as_being_confirmed_until_it_is_withdrawn() {
    let mut site = Site::new();
    assert_eq!(site.bench.watches.take_confirming_changes(), []);
    site.bench.reply(&Endpoint::Checks(Scope::default()), Ok((2, checks(&[("s7", 1)]))));
    site.bench.reply(&at(&service("s7")), Ok((2, instances(&[]))));
    assert_eq!(site.bench.watches.take_confirming_changes(), [(service("s7"), true)]);
    site.indexes.insert("s7".into(), 3);
    site.reads();
    assert_eq!(site.bench.watches.take_confirming_changes(), [(service("s7"), false)]);
}

#[test]
fn a_refresh_without_a_change_reads_no_service() {
    let mut site = Site::new();
    site.refresh();
    assert_eq!((site.bench.notices.len(), site.reads()), (SERVICES, Vec::new()));
}

#[test]
fn a_refresh_waits_for_the_dump_and_the_read_of_a_change_that_no_watch_reported() {
    let mut site = Site::new();
    site.change_unnoticed("s7");
    site.refresh();
    assert!(site.bench.notices.is_empty());
    let dump = Content::NodeDump(site.dump.clone().unwrap().into());
    site.bench.reply(&Endpoint::NodeDump(Scope::default()), Ok((site.index, dump)));
    let is_refreshed = |site: &Site| site.bench.notices.iter().any(|(query, _)| *query == service("s7"));
    assert!(site.bench.notices.len() == SERVICES - 1 && !is_refreshed(&site));
    assert_eq!(site.reads(), ["s7"]);
    assert!(is_refreshed(&site));
}

#[test]
fn a_refresh_reads_all_services_if_the_dump_fails() {
    let mut site = Site::new();
    site.change_unnoticed("s7");
    site.refresh();
    site.bench
        .reply(&Endpoint::NodeDump(Scope::default()), Err(ConsulError::Response { status: 403, body: String::new() }));
    assert!(site.bench.notices.is_empty());
    assert_eq!((site.reads().len(), site.bench.notices.len()), (SERVICES, SERVICES));
}
