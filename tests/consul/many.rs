//! The agent watches many services over few connections and misses no change.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::{join, join_all};
use quorate::definition::Instance;
use quorate::definition::consul_query::{ConsulQuery, ServiceQuery};
use quorate::source::consul::Settings;
use serde_json::json;
use test_support::wait::LIMIT;

use super::agent::WatchedConsul;
use super::watcher::TestWatcher;
use super::{enterprise, regexp, service};

/// Counts the local connections to a port.
fn connections(port: u16) -> usize {
    let remote = format!("0100007F:{port:04X}");
    let table = std::fs::read_to_string("/proc/net/tcp").unwrap();
    let rows = table.lines().skip(1).map(|line| line.split_whitespace().collect::<Vec<_>>());
    // The third column is the remote address and the fourth is the state: 01 means established.
    let established = rows.filter(|row| row[2] == remote && row[3] == "01");
    // The kernel repeats rows if other connections come and go while the table is read.
    established.map(|row| row[1]).collect::<BTreeSet<_>>().len()
}

/// Returns a watcher with no queries and nine idle connections. It opens a tenth only if those are not enough.
///
/// A pool that grows while Consul responds can gain spare connections: a request takes one that becomes free, and the
/// one that it started to open stays in the pool.
async fn watcher_with_nine_connections(consul: &WatchedConsul) -> TestWatcher {
    let watcher = TestWatcher::start(&consul.settings(), &[]).await;
    consul.pause();
    let reads = join_all((0..9).map(|_| watcher.inner.kv_get("absent")));
    let resume = async {
        while connections(consul.watched_port()) < 9 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        consul.resume();
    };
    let (answers, ()) = tokio::time::timeout(LIMIT, join(reads, resume)).await.expect("nine connections are opened");
    assert!(answers.iter().all(Result::is_ok), "{answers:?}");
    watcher
}

/// With one worker, a busy machine cannot delay returning a connection to the pool while other requests proceed.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn five_hundred_services_need_fewer_than_ten_connections() {
    let consul = WatchedConsul::start();
    let queries: Vec<ConsulQuery> = (0..500).map(|n| service(&format!("s{n}"))).collect();
    for n in 0..500 {
        consul.register_node(&format!("n{}", n % 10), &format!("s{n}"), "passing");
    }
    let mut watcher = watcher_with_nine_connections(&consul).await;
    let began = std::time::Instant::now();
    watcher.inner.set_queries(queries.into_iter().collect());
    let mut most = 0;
    for n in (20..=500).step_by(20) {
        watcher.until("first answers", |it| it.told.len() >= n).await;
        most = most.max(connections(consul.watched_port()));
    }
    eprintln!("500 services watched after {:?}, at most {most} connections", began.elapsed());
    assert!(most > 0, "the count counts nothing");
    assert!(most < 10, "{most} connections");
    let began = std::time::Instant::now();
    consul.put("catalog/register", &json!({"Node": "new", "Address": "10.0.0.1", "Service": {"Service": "s7"}}));
    watcher.until_instances(&service("s7"), &["n7/s7", "new/s7"]).await;
    eprintln!("an instance without checks is told after {:?}", began.elapsed());
    assert!(connections(consul.watched_port()) < 10);
}

#[tokio::test(flavor = "multi_thread")]
async fn watches_use_fewer_connections_when_consul_limits_them() {
    let consul = WatchedConsul::with_connections(15);
    let queries: Vec<ConsulQuery> = (0..25).map(|n| service(&format!("s{n}"))).collect();
    for n in 0..25 {
        consul.register_node("n", &format!("s{n}"), "passing");
    }
    let mut watcher = TestWatcher::start(&consul.settings(), &queries).await;
    watcher.until("first answers", |it| it.last.len() == 25).await;
    consul.deregister_node("n");
    watcher
        .until("the end of all", |it| queries.iter().all(|query| it.instances(query).is_some_and(<[_]>::is_empty)))
        .await;
    assert!(connections(consul.watched_port()) < 15);
}

#[tokio::test(flavor = "multi_thread")]
async fn no_kind_of_change_goes_unnoticed_when_services_are_watched_together() {
    let consul = WatchedConsul::start();
    let register = |address: &str, meta: &str, service: serde_json::Value, status: &str, output: &str| {
        let check = json!({"Node": "n", "CheckID": "c", "ServiceID": "i", "Status": status, "Output": output});
        consul.put(
            "catalog/register",
            &json!({"Node": "n", "Address": address, "NodeMeta": {"m": meta}, "Service": service, "Check": check}),
        );
    };
    let plain = || json!({"ID": "i", "Service": "web", "Port": 1});
    register("10.0.0.1", "1", plain(), "passing", "");
    let filtered = |name: &str| {
        let filter = "Checks.Status != \"\" or Service.ID != \"\"".to_owned();
        ConsulQuery::Service(ServiceQuery { name: name.to_owned(), filter, ..ServiceQuery::default() })
    };
    let others: Vec<String> = (0..40).map(|n| format!("other-{n}")).collect();
    let queries: Vec<ConsulQuery> = others.iter().map(String::as_str).chain(["web"]).map(filtered).collect();
    let web = filtered("web");
    let settings = Settings { watch_connections: Some(40), ..consul.settings() };
    let mut watcher = TestWatcher::start(&settings, &queries).await;
    watcher.until("first answers", |it| it.last.len() == 41).await;
    let changes: [(&str, &dyn Fn()); 11] = [
        ("output", &|| register("10.0.0.1", "1", plain(), "passing", "ok")),
        ("status", &|| register("10.0.0.1", "1", plain(), "warning", "ok")),
        ("port", &|| register("10.0.0.1", "1", json!({"ID": "i", "Service": "web", "Port": 2}), "warning", "ok")),
        ("weights", &|| {
            let weights = json!({"Passing": 5, "Warning": 1});
            let service = json!({"ID": "i", "Service": "web", "Port": 2, "Weights": weights});
            register("10.0.0.1", "1", service, "warning", "ok");
        }),
        ("node's address", &|| drop(consul.put("catalog/register", &json!({"Node": "n", "Address": "10.0.0.2"})))),
        ("node's metadata", &|| {
            consul.put("catalog/register", &json!({"Node": "n", "Address": "10.0.0.2", "NodeMeta": {"m": "2"}}));
        }),
        ("node's check", &|| {
            let check = json!({"Node": "n", "CheckID": "node", "Status": "warning"});
            consul.put("catalog/register", &json!({"Node": "n", "Address": "10.0.0.2", "Check": check}));
        }),
        ("instance with the name in another case", &|| {
            consul.put("catalog/register", &json!({"Node": "m", "Address": "10.0.0.3", "Service": {"Service": "Web"}}));
        }),
        ("node removed", &|| consul.deregister_node("m")),
        ("check removed", &|| drop(consul.put("catalog/deregister", &json!({"Node": "n", "CheckID": "c"})))),
        ("service removed", &|| drop(consul.put("catalog/deregister", &json!({"Node": "n", "ServiceID": "i"})))),
    ];
    for (what, change) in changes {
        let before = watcher.last[&web].clone();
        change();
        watcher.until(what, |it| it.last[&web] != before).await;
    }
    assert_eq!(watcher.instances(&web).unwrap(), []);
}

/// Consul raises only the index of the new name.
#[tokio::test(flavor = "multi_thread")]
async fn an_instance_with_a_new_service_name_leaves_its_old_service() {
    let consul = WatchedConsul::start();
    let register = |node: &str, id: &str, name: &str| {
        let service = json!({"ID": id, "Service": name});
        consul.put("catalog/register", &json!({"Node": node, "Address": "10.0.0.1", "Service": service}));
    };
    let instances = [("n", "shares-its-node"), ("m", "has-its-own-node"), ("n", "is-the-last")];
    for (node, id) in instances {
        register(node, id, "shop");
    }
    let shop = service("shop");
    let settings = Settings { watch_connections: Some(1), ..consul.settings() };
    let mut watcher = TestWatcher::start(&settings, &[shop.clone(), service("other")]).await;
    watcher.until("first answers", |it| it.last.len() == 2).await;
    for ((node, id), remaining) in instances.into_iter().zip([2, 1, 0]) {
        register(node, id, "office");
        watcher.until(id, |it| it.instances(&shop).is_some_and(|list| list.len() == remaining)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn all_services_are_read_despite_a_rate_limit() {
    let consul = WatchedConsul::with(&json!({"limits": {"rpc_rate": 20, "rpc_max_burst": 20}}));
    for batch in 0..3 {
        let node = json!({"Node": {"Verb": "set", "Node": {"Node": "n", "Address": "10.0.0.1"}}});
        let names = (0..50).map(|n| format!("s{batch}-{n}"));
        let services =
            names.map(|it| json!({"Service": {"Verb": "set", "Node": "n", "Service": {"ID": it, "Service": it}}}));
        let body: serde_json::Value = [node].into_iter().chain(services).collect();
        test_support::until("Consul accepts the services", || {
            consul.send("PUT", "txn", Some(body.to_string())).is_some()
        });
    }
    let all = regexp("^s");
    let mut watcher = TestWatcher::start(&consul.settings(), std::slice::from_ref(&all)).await;
    watcher.until("all instances", |it| it.instances(&all).is_some_and(|it| it.len() == 150)).await;
    watcher.until_healthy().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_failure_is_noticed_in_an_enterprise_namespace() {
    let consul = WatchedConsul::start();
    for n in 0..40 {
        consul.register_node("n", &format!("s{n}"), "passing");
    }
    consul.register_node("m", "s0", "passing");
    let settings = Settings {
        address: enterprise::proxy(consul.port()),
        namespace: "team".into(),
        watch_connections: Some(32),
        ..Settings::default()
    };
    let all = regexp("^s");
    let mut watcher = TestWatcher::start(&settings, std::slice::from_ref(&all)).await;
    for (status, count) in [("passing", 41), ("critical", 40)].repeat(2) {
        let check = json!({"CheckID": "alive", "Status": status});
        consul.put(
            "catalog/register",
            &json!({"Node": "m", "Address": "10.0.0.1", "SkipNodeUpdate": true, "Check": check}),
        );
        let selected = |instances: &[Instance]| instances.iter().filter(|instance| !instance.is_failing).count();
        watcher.until(status, |watcher| watcher.instances(&all).map(selected) == Some(count)).await;
    }
}
