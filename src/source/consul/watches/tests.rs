use quorate_core::definition::Instance;
use quorate_core::definition::consul_query::{KvQuery, RegexpQuery, ServiceQuery};

use super::*;
use crate::consul::permissions::AclCheckOutcome;

mod clearance;
mod confirmation;
mod connection_limit;
mod isolation;
mod losses;
mod namespace;
mod node_dump;
mod rate_limit;

/// The watches, a clock, and the in-flight requests.
struct Bench {
    watches: Watches,
    now: Duration,
    out: BTreeMap<Endpoint, (u64, Option<u64>)>,
    /// The wait time of the latest blocking query.
    waits: BTreeMap<Endpoint, Duration>,
    notices: Vec<(ConsulQuery, Result<Arc<Data>, ConsulError>)>,
    /// The result of every ping.
    answers_pings: bool,
    /// The result of every permission check.
    rights: Result<AclCheckOutcome, ConsulError>,
    /// The datacenter whose permission checks get no response.
    hanging: Option<&'static str>,
    /// The result of a permission check that queries a server, if it differs.
    from_server: Option<AclCheckOutcome>,
    /// The number of permissions that were sent to a server.
    server_requests: usize,
    /// The index of every response that confirms a fall.
    confirming_index: u64,
    /// What came with the latest result.
    info: ResponseInfo,
}

fn service(name: &str) -> ConsulQuery {
    ConsulQuery::Service(ServiceQuery { name: name.into(), ..ServiceQuery::default() })
}

fn key(path: &str) -> ConsulQuery {
    ConsulQuery::Kv(KvQuery { path: path.into(), ..KvQuery::default() })
}

fn at(query: &ConsulQuery) -> Endpoint {
    match query {
        ConsulQuery::Service(query) => Endpoint::for_service(query),
        ConsulQuery::Kv(query) => Endpoint::Kv(query.clone()),
        _ => panic!("{query:?}"),
    }
}

fn instances(ids: &[&str]) -> Content {
    let one = |id: &&str| Instance { id: (*id).into(), node: "n".into(), ..Instance::default() };
    Content::Service(Arc::new(ids.iter().map(one).collect()))
}

fn names(names: &[&str]) -> Content {
    Content::Catalog(Arc::new(names.iter().map(|name| ((*name).into(), Vec::new())).collect()))
}

fn checks(of: &[(&str, u64)]) -> Content {
    Content::Checks(Arc::new(of.iter().map(|(name, hash)| ((*name).into(), *hash)).collect()))
}

fn away() -> ConsulError {
    ConsulError::Unreachable { address: "c".into(), why: "refused".into(), is_closed: true }
}

impl Bench {
    fn new(queries: &[ConsulQuery]) -> Self {
        Self::with(32, queries)
    }

    /// Watches the queries together, regardless of their number.
    fn together(queries: &[ConsulQuery]) -> Self {
        Self::with(0, queries)
    }

    fn with(single_max: impl Into<Option<usize>>, queries: &[ConsulQuery]) -> Self {
        let mut bench = Self {
            watches: Watches::new(&Settings { watch_connections: single_max.into(), ..Settings::default() }, 1),
            now: Duration::from_secs(1),
            out: BTreeMap::new(),
            waits: BTreeMap::new(),
            notices: Vec::new(),
            answers_pings: true,
            rights: Ok(AclCheckOutcome::AclsDisabled),
            hanging: None,
            from_server: None,
            server_requests: 0,
            confirming_index: 0,
            info: ResponseInfo::default(),
        };
        bench.watches.set_queries(&queries.iter().cloned().collect(), bench.now);
        bench.drain();
        bench
    }

    fn drain(&mut self) {
        while let Some(output) = self.watches.poll_output() {
            match output {
                Output::Request { ticket, endpoint, .. }
                    if self.watches.tickets.get(&ticket).is_some_and(|(suspect, _)| *suspect != endpoint) =>
                {
                    self.watches.handle_reply(ticket, Ok(Reply::new(self.confirming_index, names(&[]))), self.now);
                }
                Output::Request { ticket, endpoint, blocking } => {
                    let index = blocking.map(|it| it.index);
                    self.waits.extend(blocking.map(|it| (endpoint.clone(), it.wait)));
                    assert!(self.out.insert(endpoint, (ticket, index)).is_none(), "asked twice at a time");
                }
                Output::CheckPermissions { check, .. } if self.hanging == Some(plan::datacenter(&check.query)) => {}
                Output::CheckPermissions { ticket, check } => {
                    let reaches_server = self.rights.is_ok() && !check.unconfirmed.is_empty();
                    self.server_requests += if reaches_server { check.unconfirmed.len() } else { 0 };
                    let result =
                        self.from_server.clone().filter(|_| reaches_server).map_or_else(|| self.rights.clone(), Ok);
                    self.watches.handle_permission_check(ticket, result, self.now);
                }
                Output::Ping(datacenter) => self.watches.handle_ping(datacenter, self.answers_pings, self.now),
                Output::Cancel(ticket) => self.out.retain(|_, (out, _)| *out != ticket),
                Output::Data(query, data, info) => {
                    self.info = info;
                    self.notices.push((query, Ok(data)));
                }
                Output::Error(query, error) => self.notices.push((query, Err(error))),
                Output::Refreshed { query, data, .. } => self.notices.push((query, Ok(data))),
            }
        }
    }

    fn pass(&mut self, millis: u64) {
        let end = self.now + Duration::from_millis(millis);
        while let Some(due) = self.watches.poll_timeout().filter(|due| *due <= end) {
            self.now = self.now.max(due);
            self.watches.handle_timeout(self.now);
            self.drain();
        }
        self.now = end;
    }

    fn reply(&mut self, endpoint: &Endpoint, reply: Result<(u64, Content), ConsulError>) {
        let (ticket, _) = self.out.remove(endpoint).unwrap_or_else(|| panic!("{endpoint:?} is not asked"));
        let reply = reply.map(|(index, content)| Reply::new(index, content));
        self.watches.handle_reply(ticket, reply, self.now);
        self.drain();
    }

    fn index(&self, endpoint: &Endpoint) -> Option<u64> {
        self.out[endpoint].1
    }

    /// Responds to every request with this content, for two seconds. Returns what was published.
    fn serve_content(&mut self, index: u64, content: &Content) -> Vec<(ConsulQuery, usize)> {
        for _ in 0..20 {
            for endpoint in self.out.keys().cloned().collect::<Vec<_>>() {
                let is_leader_check = endpoint == Endpoint::LOCAL_LEADER;
                self.reply(
                    &endpoint,
                    Ok(if is_leader_check { (0, Content::Leader(true)) } else { (index, content.clone()) }),
                );
            }
            self.pass(100);
        }
        self.news()
    }

    fn news(&mut self) -> Vec<(ConsulQuery, usize)> {
        let told = std::mem::take(&mut self.notices);
        told.into_iter().filter_map(|(query, data)| Some((query, data.ok()?.len()))).collect()
    }
}

#[test]
fn queries_block_on_the_last_index_and_reset_it_if_it_decreases() {
    let web = service("web");
    let mut bench = Bench::new(std::slice::from_ref(&web));
    assert_eq!(bench.index(&at(&web)), None);
    bench.reply(&at(&web), Ok((7, instances(&["a"]))));
    assert_eq!(bench.news(), [(web.clone(), 1)]);
    assert!(!bench.out.contains_key(&at(&web)), "the next request is 100 ms away");
    bench.pass(120);
    assert_eq!(bench.index(&at(&web)), Some(7));
    bench.reply(&at(&web), Ok((8, instances(&["a"]))));
    assert_eq!(bench.news(), [], "no news");
    bench.pass(120);
    bench.reply(&at(&web), Ok((3, instances(&["a", "b"]))));
    bench.pass(500);
    assert_eq!(bench.index(&at(&web)), None);
}

#[test]
fn failures_are_retried_for_ever_and_reported_once() {
    let web = service("web");
    let mut bench = Bench::new(std::slice::from_ref(&web));
    bench.reply(&at(&web), Ok((7, instances(&["a"]))));
    bench.pass(120);
    let mut waits = Vec::new();
    for _ in 0..200 {
        bench.reply(&at(&web), Err(away()));
        let left = bench.watches.endpoints[&at(&web)].due().unwrap().checked_sub(bench.now).unwrap();
        waits.push(left.as_secs_f64());
        bench.pass(u64::try_from(left.as_millis()).unwrap() + 1);
        assert_eq!(bench.index(&at(&web)), None);
    }
    assert!((1.0..1.5).contains(&waits[0]) && (2.0..3.0).contains(&waits[1]), "{waits:?}");
    assert!(waits[10..].iter().all(|wait| (60.0..=90.0).contains(wait)), "{waits:?}");
    let failures = bench.notices.iter().filter(|(_, data)| data.is_err()).count();
    assert_eq!(failures, 1);
    assert_eq!(bench.watches.faults()[&web], away());
    bench.reply(&at(&web), Ok((2, instances(&["b"]))));
    assert_eq!(bench.news().last(), Some(&(web, 1)));
    assert!(bench.watches.faults().is_empty());
}

#[test]
fn watching_resumes_within_a_second_after_a_long_outage() {
    for hangs in [false, true] {
        let endpoint = at(&service("web"));
        let mut bench = Bench::new(&[service("web")]);
        bench.answers_pings = false;
        for _ in 0..10 {
            bench.pass(90_000);
            bench.reply(&endpoint, Err(away()));
        }
        bench.pass(if hangs { 90_000 } else { 5_000 });
        let before = bench.out.get(&endpoint).copied();
        assert_eq!(before.is_some(), hangs);
        bench.answers_pings = true;
        bench.pass(1000);
        assert_ne!(bench.out.get(&endpoint).copied(), before, "a new request");
        bench.reply(&endpoint, Ok((2, instances(&["b"]))));
        assert_eq!(bench.news(), [(service("web"), 1)]);
        assert_eq!(bench.watches.outages.poll_timeout(), None);
    }
}

#[test]
fn a_watch_that_consul_refuses_is_repeated_every_few_seconds() {
    let mut bench = Bench::new(&[key("a")]);
    for _ in 0..10 {
        bench.reply(&at(&key("a")), Err(ConsulError::Response { status: 403, body: "ACL not found".into() }));
        bench.pass(6000);
        assert_eq!(bench.out.len(), 1);
    }
}

#[test]
fn a_rejected_query_is_reported_and_retried_slowly() {
    let mut bench = Bench::new(&[key("a")]);
    let refusal = ConsulError::Response { status: 400, body: "Invalid query parameter".into() };
    bench.reply(&at(&key("a")), Err(refusal.clone()));
    assert_eq!(bench.notices, [(key("a"), Err(refusal))]);
    bench.pass(59_000);
    assert!(bench.out.is_empty());
    bench.pass(32_000);
    assert_eq!(bench.index(&at(&key("a"))), None);
}

#[test]
fn a_refresh_is_nonblocking_and_waits_for_a_response_pending_confirmation() {
    let web = service("web");
    let mut bench = Bench::new(std::slice::from_ref(&web));
    bench.reply(&at(&web), Ok((7, instances(&["a"]))));
    bench.pass(120);
    bench.news();
    bench.watches.refresh([web.clone()].into(), Duration::ZERO, bench.now);
    bench.drain();
    for expected in [Vec::new(), vec![(web.clone(), 0); 2]] {
        assert_eq!(bench.index(&at(&web)), None);
        bench.reply(&Endpoint::LOCAL_LEADER, Ok((0, Content::Leader(true))));
        bench.reply(&at(&web), Ok((8, instances(&[]))));
        assert_eq!(bench.news(), expected);
        bench.pass(520);
    }
}

#[test]
fn an_empty_service_is_accepted_within_a_second_after_a_confirming_read() {
    let web = service("web");
    let mut bench = Bench::new(std::slice::from_ref(&web));
    bench.reply(&at(&web), Ok((7, instances(&["a"]))));
    bench.pass(120);
    bench.news();
    bench.reply(&at(&web), Ok((8, instances(&[]))));
    assert_eq!(bench.news(), []);
    bench.pass(520);
    assert_eq!(bench.index(&at(&web)), None, "the second look does not wait for a change");
    bench.reply(&at(&web), Ok((8, instances(&[]))));
    assert_eq!(bench.news(), [], "the leader is not known yet");
    bench.reply(&Endpoint::LOCAL_LEADER, Ok((0, Content::Leader(true))));
    assert_eq!(bench.news(), [(web.clone(), 0)]);
    bench.pass(120);
    assert_eq!(bench.index(&at(&web)), Some(8));
}

#[test]
fn an_empty_response_from_a_restarted_consul_is_not_accepted_immediately() {
    let web = service("web");
    let mut bench = Bench::new(std::slice::from_ref(&web));
    bench.reply(&at(&web), Ok((700, instances(&["a"]))));
    bench.pass(120);
    bench.news();
    bench.reply(&at(&web), Err(away()));
    bench.pass(1600);
    for _ in 0..8 {
        bench.reply(&at(&web), Ok((5, instances(&[]))));
        if bench.out.contains_key(&Endpoint::LOCAL_LEADER) {
            bench.reply(&Endpoint::LOCAL_LEADER, Ok((0, Content::Leader(true))));
        }
        bench.pass(500);
    }
    assert_eq!(bench.news(), [], "four seconds are not enough");
    bench.pass(1000);
    bench.reply(&at(&web), Ok((9, instances(&["a", "b"]))));
    assert_eq!(
        bench.serve_content(9, &instances(&["a", "b"])),
        [(web, 2)],
        "it came back before the emptiness was believed"
    );
}

#[test]
fn empty_responses_are_not_accepted_while_consul_has_no_leader() {
    let web = service("web");
    let mut bench = Bench::new(std::slice::from_ref(&web));
    bench.reply(&at(&web), Ok((7, instances(&["a"]))));
    bench.pass(120);
    bench.news();
    for _ in 0..60 {
        if bench.out.contains_key(&at(&web)) {
            bench.reply(&at(&web), Ok((8, instances(&[]))));
        }
        if bench.out.contains_key(&Endpoint::LOCAL_LEADER) {
            bench.reply(&Endpoint::LOCAL_LEADER, Ok((0, Content::Leader(false))));
        }
        bench.pass(500);
    }
    assert_eq!(bench.news(), []);
}

/// Advances time, and responds to the reads that are repeated because they started before the node dump response.
fn finish_reads(bench: &mut Bench, index: u64) {
    bench.pass(2000);
    while let Some(read) = bench.out.keys().find(|it| matches!(it, Endpoint::Service { .. })).cloned() {
        bench.reply(&read, Ok((index, instances(&["a"]))));
    }
    bench.pass(2000);
}

/// Without the node dump, services that may have changed are all read.
fn refuse_dump(bench: &mut Bench) {
    bench.reply(&Endpoint::NodeDump(Scope::default()), Err(ConsulError::Response { status: 404, body: String::new() }));
}

/// Responds to all pending requests: sentinels with `index`, services with `content`. Rejects the node dump.
fn answer_all(bench: &mut Bench, index: u64, catalog: &Content, health: &Content, content: impl Fn(&str) -> Content) {
    while let Some(endpoint) = bench.out.keys().find(|it| !matches!(it, Endpoint::Leader(_))).cloned() {
        let response = match &endpoint {
            Endpoint::Catalog { .. } => catalog.clone(),
            Endpoint::Checks(_) => health.clone(),
            Endpoint::Nodes(_) => Content::Nodes,
            Endpoint::Service { name, .. } => content(name),
            Endpoint::NodeDump(_) => {
                refuse_dump(bench);
                continue;
            }
            other => panic!("{other:?}"),
        };
        bench.reply(&endpoint, Ok((index, response)));
    }
}

#[test]
fn many_services_need_few_requests_at_a_time_and_changes_are_read() {
    let queries: Vec<ConsulQuery> = (0..500).map(|n| service(&format!("s{n:03}"))).collect();
    let mut bench = Bench::new(&queries);
    let sentinels: Vec<_> = bench.out.keys().cloned().collect();
    assert_eq!(sentinels.len(), 3, "no service before the sentinels");
    let all: Vec<String> = (0..500).map(|n| format!("s{n:03}")).collect();
    let all: Vec<&str> = all.iter().map(String::as_str).collect();
    for sentinel in &sentinels {
        let response = match sentinel {
            Endpoint::Catalog { .. } => names(&all),
            Endpoint::Checks(_) => checks(&[("s007", 1)]),
            _ => Content::Nodes,
        };
        bench.reply(sentinel, Ok((10, response)));
    }
    refuse_dump(&mut bench);
    let mut most = 0;
    while let Some(read) = bench.out.keys().find(|it| matches!(it, Endpoint::Service { .. })).cloned() {
        most = most.max(bench.out.len());
        bench.reply(&read, Ok((10, instances(&["a"]))));
    }
    assert_eq!((bench.news().len(), most), (500, 3));
    finish_reads(&mut bench, 10);
    assert_eq!(bench.out.len(), 3);
    assert!(bench.out.values().all(|(_, index)| *index == Some(10)), "all three wait");
    bench.reply(&Endpoint::Checks(Scope::default()), Ok((11, checks(&[("s007", 2)]))));
    let read: Vec<_> = bench.out.keys().filter(|it| matches!(it, Endpoint::Service { .. })).cloned().collect();
    assert_eq!(read, [at(&service("s007"))]);
    bench.reply(&read[0], Ok((11, instances(&[]))));
    assert_eq!(bench.news(), [], "an empty one is doubted here too");
    // A node address change does not identify the affected service.
    bench.pass(100);
    bench.reply(&Endpoint::Nodes(Scope::default()), Ok((12, Content::Nodes)));
    let mut read = BTreeSet::new();
    for _ in 0..40 {
        while let Some(endpoint) = bench.out.keys().find(|it| matches!(it, Endpoint::Service { .. })).cloned() {
            bench.reply(&endpoint, Ok((12, instances(&["b"]))));
            read.insert(endpoint);
        }
        bench.pass(100);
    }
    assert_eq!((read.len(), bench.news().len()), (500, 500));
}

#[test]
fn a_reread_service_is_compared_by_its_content_whatever_its_index() {
    let queries: Vec<ConsulQuery> = (0..50).map(|n| service(&format!("s{n:02}"))).collect();
    let mut bench = Bench::new(&queries);
    let all: Vec<String> = (0..50).map(|n| format!("s{n:02}")).collect();
    let catalog = names(&all.iter().map(String::as_str).collect::<Vec<_>>());
    answer_all(&mut bench, 10, &catalog, &checks(&[]), |_| instances(&["a"]));
    finish_reads(&mut bench, 10);
    let (watched, changed) =
        (Endpoint::Catalog { scope: Scope::default(), node_meta: BTreeMap::new() }, service("s40"));
    let sweep = |bench: &mut Bench, catalog_index: u64, index: u64, ids: &[&str]| {
        bench.pass(2000);
        bench.reply(&watched, Ok((catalog_index, catalog.clone())));
        let goes_first = bench.out.contains_key(&at(&changed));
        let mut read_count = 0;
        while let Some(endpoint) = bench.out.keys().find(|it| matches!(it, Endpoint::Service { .. })).cloned() {
            let reply = if endpoint == at(&changed) { (index, instances(ids)) } else { (10, instances(&["a"])) };
            bench.reply(&endpoint, Ok(reply));
            read_count += 1;
        }
        assert_eq!(read_count, 50);
        goes_first
    };
    bench.news();
    assert!(!sweep(&mut bench, 11, 11, &["a", "b"]));
    assert_eq!(bench.news(), [(changed.clone(), 2)]);
    assert!(sweep(&mut bench, 12, 12, &["a", "b"]), "it has changed lately");
    assert_eq!(bench.news(), [], "its index has moved, and nothing else");
    sweep(&mut bench, 13, 12, &["a"]);
    assert_eq!(bench.news(), [(changed.clone(), 1)], "an instance got another service name");
}

#[test]
fn with_a_connection_for_each_service_a_change_costs_one_request() {
    let regexp = ConsulQuery::Services(RegexpQuery { regexp: "^s".into(), ..RegexpQuery::default() });
    let ConsulQuery::Services(query) = &regexp else { panic!() };
    let all: Vec<String> = (0..32).map(|n| format!("s{n:02}")).collect();
    let mut all: Vec<&str> = all.iter().map(String::as_str).collect();
    let mut bench = Bench::new(std::slice::from_ref(&regexp));
    let catalog = Endpoint::Catalog { scope: Scope::default(), node_meta: BTreeMap::new() };
    bench.reply(&catalog, Ok((5, names(&all))));
    for name in &all {
        bench.reply(&Endpoint::for_regexp_match(query, name), Ok((5, instances(&[name]))));
    }
    assert_eq!(bench.news(), [(regexp.clone(), 32)]);
    bench.pass(2000);
    assert_eq!(bench.out.len(), 33, "each service and the list of names");
    bench.reply(&Endpoint::for_regexp_match(query, "s07"), Ok((6, instances(&["a", "b"]))));
    assert_eq!((bench.news(), bench.out.len()), (vec![(regexp.clone(), 33)], 32), "nothing else is asked");
    // One service more, and they are watched together.
    all.push("s99");
    bench.reply(&catalog, Ok((7, names(&all))));
    answer_all(&mut bench, 7, &names(&all), &checks(&[]), |_| instances(&["a"]));
    finish_reads(&mut bench, 7);
    let waiting: Vec<_> = bench.out.keys().filter(|it| !matches!(it, Endpoint::Service { .. })).collect();
    assert_eq!((waiting.len(), bench.out.len()), (3, 3), "{:?}", bench.out);
}

#[test]
fn a_change_during_an_in_flight_read_causes_another_read() {
    let regexp = ConsulQuery::Services(RegexpQuery { regexp: "^web".into(), ..RegexpQuery::default() });
    let mut bench = Bench::together(std::slice::from_ref(&regexp));
    answer_all(&mut bench, 5, &names(&["consul", "web"]), &checks(&[("web", 1)]), |_| instances(&["a"]));
    assert_eq!(bench.news(), [(regexp.clone(), 1)]);
    bench.pass(2000);
    let health = Endpoint::Checks(Scope::default());
    bench.reply(&health, Ok((6, checks(&[("web", 2)]))));
    bench.pass(150);
    bench.reply(&health, Ok((7, checks(&[("web", 3)]))));
    let web = bench.out.keys().find(|it| matches!(it, Endpoint::Service { .. })).cloned().unwrap();
    bench.reply(&web, Ok((6, instances(&["a", "b"]))));
    assert_eq!(bench.news(), [(regexp.clone(), 2)]);
    bench.pass(150);
    bench.reply(&web, Ok((7, instances(&["a", "b", "c"]))));
    assert_eq!(bench.news(), [(regexp, 3)]);
}

#[test]
fn a_regexp_query_tracks_added_and_removed_services() {
    let regexp = ConsulQuery::Services(RegexpQuery { regexp: "^web".into(), ..RegexpQuery::default() });
    let mut bench = Bench::new(std::slice::from_ref(&regexp));
    answer_all(&mut bench, 5, &names(&["consul"]), &checks(&[]), |_| instances(&["a"]));
    assert_eq!(bench.news(), [(regexp.clone(), 0)]);
    bench.pass(2000);
    let catalog = bench.out.keys().find(|it| matches!(it, Endpoint::Catalog { .. })).cloned().unwrap();
    bench.reply(&catalog, Ok((6, names(&["consul", "web-1", "web-2"]))));
    for name in ["web-1", "web-2"] {
        let ConsulQuery::Services(query) = &regexp else { panic!() };
        bench.reply(&Endpoint::for_regexp_match(query, name), Ok((6, instances(&["a"]))));
    }
    assert_eq!(bench.news(), [(regexp.clone(), 2)]);
    bench.pass(2000);
    bench.reply(&catalog, Ok((7, names(&["consul", "web-2"]))));
    assert_eq!(bench.news(), [(regexp, 1)]);
}

#[test]
fn all_services_are_reread_when_a_failed_sentinel_recovers() {
    let regexp = ConsulQuery::Services(RegexpQuery::default());
    let mut bench = Bench::together(std::slice::from_ref(&regexp));
    let catalog = names(&["a", "b"]);
    answer_all(&mut bench, 5, &catalog, &checks(&[("a", 1)]), |_| instances(&["i"]));
    bench.pass(2000);
    bench.news();
    bench.reply(&Endpoint::Checks(Scope::default()), Err(away()));
    bench.pass(1600);
    bench.reply(&Endpoint::Checks(Scope::default()), Ok((5, checks(&[("a", 1)]))));
    let mut read = BTreeSet::new();
    while let Some(endpoint) = bench.out.keys().find(|it| matches!(it, Endpoint::Service { .. })).cloned() {
        bench.reply(&endpoint, Ok((5, instances(&["i"]))));
        read.insert(endpoint);
    }
    assert_eq!(read.len(), 2);
}

#[test]
fn unused_watches_are_stopped_and_an_invalid_regexp_is_reported() {
    let (web, other) = (service("web"), key("k"));
    let mut bench = Bench::new(&[web.clone(), other.clone()]);
    assert_eq!(bench.out.len(), 2);
    bench.watches.set_queries(&BTreeSet::from([other.clone()]), bench.now);
    bench.drain();
    assert_eq!(bench.out.keys().collect::<Vec<_>>(), [&at(&other)]);
    let bad = ConsulQuery::Services(RegexpQuery { regexp: "(".into(), ..RegexpQuery::default() });
    bench.watches.set_queries(&BTreeSet::from([bad]), bench.now);
    bench.drain();
    assert!(matches!(bench.notices.last(), Some((_, Err(ConsulError::Query(_))))));
}

#[test]
fn adding_queries_one_by_one_gives_the_same_plan_as_setting_all() {
    let [mut added, mut set] = [(); 2].map(|()| Bench::with(3, &[]));
    let mut all = BTreeSet::new();
    for number in 0..45 {
        let query = if number % 20 == 10 { key("k") } else { service(&format!("s{}", number % 42)) };
        all.insert(query.clone());
        added.watches.add_queries(&[query].into(), added.now);
        set.watches.set_queries(&all, set.now);
        let [added, set] = [&mut added, &mut set].map(|bench| {
            bench.drain();
            if number == 5 {
                bench.reply(&plan::catalog(&service("s0")), Ok((1, names(&["s0"]))));
            }
            let Watches { endpoints: slots, queries, .. } = &bench.watches;
            let slots: Vec<_> = slots
                .iter()
                .map(|(endpoint, endpoint_state)| (endpoint, endpoint_state.kind, endpoint_state.due()))
                .collect();
            (slots, &queries.readers, queries.waiting, &bench.out)
        });
        assert_eq!(added, set, "after {number}");
    }
    assert!(added.watches.endpoints.contains_key(&Endpoint::NodeDump(Scope::default())));
}
