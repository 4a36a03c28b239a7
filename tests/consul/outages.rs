//! Consul stops, restarts, and loses its data.

use std::time::Duration;

use quorate::definition::Data;

use super::agent::WatchedConsul;
use super::watcher::TestWatcher;
use super::{key, regexp, service};

#[tokio::test(flavor = "multi_thread")]
async fn watches_catch_up_after_an_outage_and_never_report_empty_results() {
    let mut consul = WatchedConsul::start();
    consul.register_node("a", "web", "passing");
    consul.put_key("k", "1");
    let (web, found, k) = (service("web"), regexp("^web$"), key("k", false));
    let mut watcher = TestWatcher::start(&consul.settings(), &[web.clone(), found.clone(), k.clone()]).await;
    watcher.until("first answers", |it| it.last.len() == 3).await;
    consul.stop();
    let has_failed = |it: &TestWatcher, query| it.failures.iter().any(|(failed, _)| failed == query);
    watcher.until("failures", |it| [&web, &found, &k].into_iter().all(|query| has_failed(it, query))).await;
    while watcher.inner.health().faults.len() < 3 {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    tokio::time::sleep(Duration::from_secs(3)).await;
    consul.restart();
    consul.register_node("b", "web", "passing");
    consul.put_key("k", "2");
    watcher.until_pairs(&k, &[("k", "2")]).await;
    watcher.until_instances(&web, &["a/web", "b/web"]).await;
    watcher.until_instances(&found, &["a/web", "b/web"]).await;
    let is_empty = |data: &Data| matches!(data, Data::Services(all) if all.is_empty());
    assert!(watcher.told.iter().all(|(_, data)| !is_empty(data)), "{:?}", watcher.told);
}

#[tokio::test(flavor = "multi_thread")]
async fn watches_resume_after_consul_restarts_without_data() {
    let mut consul = WatchedConsul::start();
    for n in 0..20 {
        // Push this server's index far beyond its replacement's.
        consul.put_key("k", &n.to_string());
    }
    consul.register_node("a", "web", "passing");
    for n in 0..40 {
        consul.register_node("a", &format!("api{n}"), "passing");
    }
    let (web, k, many) = (service("web"), key("k", false), regexp("^api"));
    let mut watcher = TestWatcher::start(&consul.settings(), &[web.clone(), k.clone()]).await;
    watcher.until("first answers", |it| it.last.len() == 2).await;
    let mut of_many = TestWatcher::start(&consul.settings(), std::slice::from_ref(&many)).await;
    of_many.until("the first answer", |it| it.last.len() == 1).await;
    consul.stop();
    consul.lose_data();
    consul.restart();
    consul.register_node("b", "web", "passing");
    consul.register_node("a", "web", "passing");
    watcher.until_instances(&web, &["a/web", "b/web"]).await;
    watcher.until_pairs(&k, &[]).await;
    assert!(watcher.infos[&k].follows_gap);
    consul.put_key("k", "new");
    watcher.until_pairs(&k, &[("k", "new")]).await;
    for n in 0..41 {
        consul.register_node("a", &format!("api{n}"), "passing");
    }
    of_many.until("all have returned", |it| it.last[&many].len() == 41).await;
    assert!(of_many.told.iter().all(|(_, data)| data.len() >= 40), "the lost services were awaited");
}
