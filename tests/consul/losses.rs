//! A removal that the watches see differs from data that Consul lost, although both can lower an index.

use quorate::definition::consul_query::{ConsulQuery, ServiceQuery};
use quorate::source::consul::{ConsulError, Settings};
use quorate::task::SeenNames;
use serde_json::json;

use super::agent::WatchedConsul;
use super::rights::catalog;
use super::watcher::TestWatcher;
use super::{key, regexp, service};

/// Starts watching, and waits for the first responses.
async fn watch(settings: &Settings, queries: &[ConsulQuery]) -> TestWatcher {
    let mut watcher = TestWatcher::start(settings, queries).await;
    watcher.until("first responses", |watcher| watcher.last.len() == queries.len()).await;
    watcher
}

/// Saves a snapshot, or restores it.
fn snapshot(consul: &WatchedConsul, action: &str, directory: &tempfile::TempDir) {
    let mut command = std::process::Command::new(test_support::consul::binary());
    command.args(["snapshot", action, "-http-addr", &consul.address()]).arg(directory.path().join("snapshot"));
    let output = command.output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn renaming_the_last_instance_is_a_removal() {
    let consul = WatchedConsul::start();
    // Consul reports the index of the last service extinction for a service without instances.
    consul.register_node("old", "old", "passing");
    consul.deregister_node("old");
    consul.register_node("a", "web", "passing");
    let queries = [service("web"), regexp("^web$"), catalog("^web$")];
    let mut watcher = watch(&consul.settings(), &queries).await;
    let index = watcher.infos[&queries[0]].index;
    let renamed = json!({"ID": "web", "Service": "shop", "Port": 80});
    consul.put("catalog/register", &json!({"Node": "a", "Address": "10.0.0.1", "Service": renamed}));
    watcher.until("empty results", |watcher| watcher.last.values().all(|data| data.is_empty())).await;
    assert!(watcher.infos[&queries[0]].index < index, "the index fell");
    assert!(watcher.infos.values().all(|info| !info.follows_gap), "{:?}", watcher.infos);
    assert_eq!(watcher.failures, []);

    let seen = SeenNames { services: ["web".to_owned()].into(), count: 1, index, ..SeenNames::default() };
    let mut new_leader = TestWatcher::expecting(&consul.settings(), &queries[0], seen).await;
    new_leader.until_instances(&queries[0], &[]).await;
    assert_eq!(new_leader.failures, []);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_that_loses_a_service_is_withheld_until_the_wait_is_ended() {
    let (consul, directory) = (WatchedConsul::start(), tempfile::tempdir().unwrap());
    snapshot(&consul, "save", &directory);
    consul.register_node("a", "web", "passing");
    let queries = [service("web"), regexp("^web$"), catalog("^web$")];
    let mut watcher = watch(&consul.settings(), &queries).await;
    snapshot(&consul, "restore", &directory);
    let waits = |watcher: &TestWatcher, query: &ConsulQuery| {
        watcher.failures.iter().any(|(failed, error)| failed == query && matches!(error, ConsulError::IndexFell(_)))
    };
    watcher.until("the waits", |watcher| queries.iter().all(|query| waits(watcher, query))).await;
    assert_eq!(watcher.told.len(), queries.len());
    watcher.inner.stop_awaiting(queries.into());
    watcher.until("empty results", |watcher| watcher.last.values().all(|data| data.is_empty())).await;
    assert!(watcher.infos.values().all(|info| info.follows_gap), "{:?}", watcher.infos);
    watcher.until_healthy().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn deleting_a_parent_prefix_is_a_removal() {
    let (consul, prefix) = (WatchedConsul::start(), key("app/web/", true));
    consul.put_key("app/web/old", "1");
    consul.delete_key("app/web/old");
    consul.put_key("app/web/a", "1");
    let mut watcher = watch(&consul.settings(), std::slice::from_ref(&prefix)).await;
    consul.delete_key("app/?recurse");
    watcher.until_pairs(&prefix, &[]).await;
    assert!(!watcher.infos[&prefix].follows_gap);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_prefix_that_a_restore_loses_follows_a_gap() {
    let (consul, directory) = (WatchedConsul::start(), tempfile::tempdir().unwrap());
    consul.put_key("other", "1");
    snapshot(&consul, "save", &directory);
    consul.put_key("app/a", "1");
    let prefix = key("app/", true);
    let mut watcher = watch(&consul.settings(), std::slice::from_ref(&prefix)).await;
    snapshot(&consul, "restore", &directory);
    watcher.until_pairs(&prefix, &[]).await;
    assert!(watcher.infos[&prefix].follows_gap);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_filter_on_the_status_shows_failing_instances_unless_an_or_hides_them() {
    let consul = WatchedConsul::start();
    consul.register_node("a", "web", "passing");
    consul.register_node("b", "web", "warning");
    let cases: [(&str, &[&str], bool); 4] = [
        ("Checks.Status == passing", &["(a/web)", "(b/web)"], false),
        ("Node.Node == a and not Checks.Status == critical", &["(a/web)"], false),
        ("Checks.Status == passing or Node.Node == b", &["b/web"], true),
        ("Checks.Status == critical", &["a/web"], false),
    ];
    let queries = cases.map(|(filter, ..)| {
        ConsulQuery::Service(ServiceQuery {
            name: "web".to_owned(),
            filter: filter.to_owned(),
            ..ServiceQuery::default()
        })
    });
    let mut watcher = watch(&consul.settings(), &queries).await;
    consul.register_node("a", "web", "critical");
    for (query, (filter, expected, follows_gap)) in queries.iter().zip(cases) {
        watcher.until_instances(query, expected).await;
        assert_eq!(watcher.infos[query].follows_gap, follows_gap, "{filter}");
    }
}
