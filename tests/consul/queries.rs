//! Every query type picks up changes.

use quorate::definition::Data;
use quorate::definition::consul_query::{CatalogQuery, ConsulQuery, RegexpQuery, ServiceQuery};
use serde_json::json;

use super::agent::WatchedConsul;
use super::watcher::TestWatcher;
use super::{key, regexp, service};

#[tokio::test(flavor = "multi_thread")]
async fn service_watches_by_name_and_regexp_track_health_changes() {
    let mut consul = WatchedConsul::start();
    consul.as_newer();
    consul.register_node("a", "web", "passing");
    consul.register_node("b", "web", "critical");
    let filter = "Checks.Status != \"\"".to_owned();
    let all = ConsulQuery::Service(ServiceQuery { name: "web".to_owned(), filter, ..ServiceQuery::default() });
    let found = regexp("^we");
    let with_failing = RegexpQuery { regexp: "^web".to_owned(), includes_failing: true, ..RegexpQuery::default() };
    let with_failing = ConsulQuery::Services(with_failing);
    let mut alone = TestWatcher::start(&consul.settings(), &[service("web")]).await;
    let mut watcher = TestWatcher::start(&consul.settings(), &[all.clone(), found.clone(), with_failing.clone()]).await;
    watcher.until_instances(&with_failing, &["a/web", "(b/web)"]).await;
    alone.until_instances(&service("web"), &["a/web", "(b/web)"]).await;
    watcher.until_instances(&found, &["a/web", "(b/web)"]).await;
    watcher.until_instances(&all, &["a/web", "b/web"]).await;
    assert_eq!(watcher.instances(&all).unwrap()[1].status, "critical");
    consul.register_node("b", "web", "passing");
    alone.until_instances(&service("web"), &["a/web", "b/web"]).await;
    watcher.until_instances(&found, &["a/web", "b/web"]).await;
    consul.register_node("a", "web", "critical");
    alone.until_instances(&service("web"), &["(a/web)", "b/web"]).await;
    watcher.until_instances(&found, &["(a/web)", "b/web"]).await;
    consul.register_node("c", "wet", "passing");
    watcher.until_instances(&found, &["(a/web)", "b/web", "c/wet"]).await;
    for node in ["a", "b", "c"] {
        consul.deregister_node(node);
    }
    alone.until_instances(&service("web"), &[]).await;
    watcher.until_instances(&found, &[]).await;
    watcher.until_instances(&all, &[]).await;
    assert!(alone.failures.is_empty() && watcher.failures.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn catalog_and_kv_watches_track_changes() {
    let consul = WatchedConsul::start();
    let catalog = ConsulQuery::Catalog(CatalogQuery { regexp: "^web".to_owned(), ..CatalogQuery::default() });
    let (one, prefix) = (key("a b", false), key("a", true));
    let mut watcher = TestWatcher::start(&consul.settings(), &[catalog.clone(), one.clone(), prefix.clone()]).await;
    watcher.until("first answers", |it| it.last.len() == 3).await;
    consul.put_key("a%20b", "1");
    watcher.until_pairs(&one, &[("a b", "1")]).await;
    consul.put_key("a/c", "${x}\"");
    watcher.until_pairs(&prefix, &[("a b", "1"), ("a/c", "${x}\"")]).await;
    consul.put_key("a%20b", "2");
    watcher.until_pairs(&one, &[("a b", "2")]).await;
    consul.delete_key("a%20b");
    watcher.until_pairs(&one, &[]).await;
    watcher.until_pairs(&prefix, &[("a/c", "${x}\"")]).await;
    consul.put(
        "catalog/register",
        &json!({"Node": "n", "Address": "10.0.0.1", "Service": {"Service": "web", "Tags": ["b", "a"]}}),
    );
    let expected = Data::Catalog([("web".to_owned(), vec!["a".to_owned(), "b".to_owned()])].into());
    watcher.until("the service", |it| *it.last[&catalog] == expected).await;
    watcher.until("the names", |it| it.last.get(&catalog).is_some_and(|data| **data == expected)).await;
    assert_eq!(watcher.inner.kv_get("/a/c").await, Ok(Some("${x}\"".to_owned())));
    assert_eq!(watcher.inner.kv_get("absent").await, Ok(None));
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_queries_fail_with_the_consul_error_message() {
    let consul = WatchedConsul::start();
    let of = |datacenter: &str, namespace: &str, filter: &str| {
        let [datacenter, namespace, filter] = [datacenter, namespace, filter].map(ToOwned::to_owned);
        ConsulQuery::Service(ServiceQuery {
            name: "web".to_owned(),
            datacenter,
            namespace,
            filter,
            ..ServiceQuery::default()
        })
    };
    let cases = [
        (of("nowhere", "", ""), "Unexpected response code: 500 (No path to datacenter)"),
        (of("", "team", ""), "Invalid query parameter"),
        (of("", "", "Foo == 1"), "Selector"),
    ];
    let queries: Vec<_> = cases.iter().map(|(query, _)| query.clone()).collect();
    let mut watcher = TestWatcher::start(&consul.settings(), &queries).await;
    watcher.until("all failures", |it| it.failures.len() >= cases.len()).await;
    for (query, text) in &cases {
        let (_, told) = watcher.failures.iter().find(|(failed, _)| failed == query).unwrap();
        assert!(told.to_string().contains(text), "{told}");
        watcher.until_known_as_fault(query).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_regexp_watch_skips_service_names_that_consul_rejects() {
    let consul = WatchedConsul::start();
    for name in ["web", "web\u{a0}shop", "web\tshop", "web shop?"] {
        consul.register_node("a", name, "passing");
    }
    let all = super::regexp("^web");
    for watch_connections in [Some(0), Some(32)] {
        let settings = quorate::source::consul::Settings { watch_connections, ..consul.settings() };
        consul.register_node("b", "web", "passing");
        let mut watcher = TestWatcher::start(&settings, std::slice::from_ref(&all)).await;
        watcher.until_instances(&all, &["a/web", "a/web shop?", "b/web"]).await;
        consul.deregister_node("b");
        watcher.until_instances(&all, &["a/web", "a/web shop?"]).await;
        assert_eq!(Vec::from_iter(watcher.inner.health().skipped), ["web\tshop", "web\u{a0}shop"]);
        assert_eq!(watcher.failures, []);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_name_that_changes_in_a_path_never_yields_another_service() {
    let consul = WatchedConsul::start();
    let unreadable = [".", "..", "/a", "a/./b", "a//b", "c/../a"];
    for name in unreadable.into_iter().chain(["a", "a/", "a/b", "a.b"]) {
        consul.register_node("n", name, "passing");
    }
    let all = regexp("[./]");
    let mut watcher = TestWatcher::start(&consul.settings(), std::slice::from_ref(&all)).await;
    watcher.until_instances(&all, &["n/a.b", "n/a/", "n/a/b"]).await;
    assert_eq!(Vec::from_iter(watcher.inner.health().skipped), unreadable);

    let mut watcher = TestWatcher::start(&consul.settings(), &[service("a//b")]).await;
    super::rights::until_hidden(&mut watcher, &service("a//b"), "cannot look up service \"a//b\"").await;
    assert_eq!(watcher.told, []);
}
