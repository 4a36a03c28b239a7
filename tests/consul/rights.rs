//! Data that a token cannot read is never treated as deleted.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use quorate::definition::consul_query::{CatalogQuery, ConsulQuery};
use quorate::definition::{Data, Query};
use quorate::source::Resources;
use quorate::source::consul::{ConsulError, Settings};
use quorate::task::SeenNames;
use serde_json::json;

use super::agent::{ROOT, WatchedConsul};
use super::watcher::TestWatcher;
use super::{key, regexp, service};

const TOKEN: &str = "7d8a1f52-9f6e-4a53-8b8e-0c4f6a1d2e3b";
/// Only some services, some nodes and some keys.
const LIMITED: [&str; 6] = [
    "service_prefix \"web\"",
    "service \"api\"",
    "node \"a\"",
    "node \"b\"",
    "key_prefix \"app/\"",
    "key_prefix \"old/\"",
];

pub(crate) fn catalog(regexp: &str) -> ConsulQuery {
    ConsulQuery::Catalog(CatalogQuery { regexp: regexp.to_owned(), ..CatalogQuery::default() })
}

/// Grants the token read access to `read` and denies access to `deny`.
pub(crate) fn grant(consul: &WatchedConsul, read: &[&str], deny: &[&str]) {
    let rules = |all: &[&str], policy: &str| -> Vec<String> {
        all.iter().map(|rule| format!("{rule} {{ policy = \"{policy}\" }}\n")).collect()
    };
    let rules = [rules(read, "read"), rules(deny, "deny")].concat().concat();
    let id = consul.get("acl/policy/name/tasks")["ID"].as_str().unwrap().to_owned();
    consul.put(&format!("acl/policy/{id}"), &json!({"Name": "tasks", "Rules": rules}));
}

/// Starts a Consul that blocks these endpoints. [`TOKEN`] has no permissions yet.
pub(crate) fn start(blocked: &[&str]) -> WatchedConsul {
    let consul = WatchedConsul::with_acls(blocked);
    consul.put("acl/policy", &json!({"Name": "tasks", "Rules": ""}));
    consul.put("acl/token", &json!({"SecretID": TOKEN, "Policies": [{"Name": "tasks"}]}));
    consul
}

pub(crate) fn with_token(consul: &WatchedConsul) -> Settings {
    Settings { token: TOKEN.into(), ..consul.settings() }
}

pub(crate) fn fill(consul: &WatchedConsul) {
    for (node, name) in [("a", "web"), ("b", "web"), ("a", "api"), ("a", "db")] {
        consul.register_node(node, name, "passing");
    }
    consul.put_key("app/x", "1");
    consul.put_key("app/y", "1");
}

pub(crate) async fn until_hidden(watcher: &mut TestWatcher, query: &ConsulQuery, missing: &str) {
    let is_named =
        |(failed, error): &(ConsulQuery, ConsulError)| failed == query && error.to_string().contains(missing);
    watcher.until(&format!("{query} lacks {missing}"), |it| it.failures.iter().any(is_named)).await;
    watcher.until_known_as_fault(query).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn acl_filtered_results_are_a_fault_on_old_and_new_consul_versions() {
    let mut consul = start(&[]);
    for _ in 0..2 {
        fill(&consul);
        a_first_answer_without_rights_does_not_count(&consul).await;
        withdrawn_rights_keep_the_last_data(&consul).await;
        a_limited_token_follows_what_it_sees(&consul).await;
        consul.as_newer();
    }
    // Only the header shows that the one node with a rule of its own has instances.
    consul.register_node("a", "web", "passing");
    grant(&consul, &["service_prefix \"\"", "node_prefix \"\""], &["node \"a\""]);
    let mut watcher = TestWatcher::start(&with_token(&consul), &[service("web")]).await;
    until_hidden(&mut watcher, &service("web"), "for all instances").await;
}

async fn a_first_answer_without_rights_does_not_count(consul: &WatchedConsul) {
    let anonymous = [
        (service("web"), "it has no token, and the anonymous token is missing service:read for \"web\""),
        (regexp("^web"), "service:read for the services that match \"^web\""),
        (catalog(".*"), "service:read for the services that match \".*\""),
        (key("app/", true), "key:read for \"app/\""),
        (key("app/x", false), "Permission denied"),
    ];
    let without_nodes =
        [(service("web"), "its token is missing node:read"), (regexp("^web"), "its token is missing node:read")];
    grant(consul, &["service_prefix \"\"", "node \"n1\""], &[]);
    for (settings, cases) in [(consul.settings(), &anonymous[..]), (with_token(consul), &without_nodes[..])] {
        let queries: Vec<ConsulQuery> = cases.iter().map(|(query, _)| query.clone()).collect();
        let mut watcher = TestWatcher::start(&settings, &queries).await;
        for (query, missing) in cases {
            until_hidden(&mut watcher, query, missing).await;
        }
        assert_eq!(watcher.told, []);
    }
}

async fn withdrawn_rights_keep_the_last_data(consul: &WatchedConsul) {
    grant(consul, &LIMITED, &[]);
    let (web, api, names, keys) = (service("web"), regexp("^api"), catalog(".*"), key("app/", true));
    let queries = [web.clone(), api.clone(), names.clone(), keys.clone()];
    let mut watcher = TestWatcher::start(&with_token(consul), &queries).await;
    watcher.until("first answers", |it| it.last.len() == queries.len()).await;
    grant(consul, &LIMITED, &["node \"b\"", "service \"api\"", "key \"app/y\""]);
    let hidden = async {
        until_hidden(&mut watcher, &web, "node:read for \"b\"").await;
        until_hidden(&mut watcher, &api, "service:read for \"api\"").await;
        until_hidden(&mut watcher, &names, "service:read for \"api\"").await;
        until_hidden(&mut watcher, &keys, "key:read for \"app/y\"").await;
    };
    // A permission change does not wake a blocking query, and a query in progress may keep the old permissions.
    let change = |port: u16| {
        let service = json!({"ID": "web", "Service": "web", "Port": port});
        consul.put("catalog/register", &json!({"Node": "a", "Address": "10.0.0.1", "Service": service}));
        consul.put_key("app/x", &port.to_string());
    };
    let changes = async {
        for port in 100..u16::MAX {
            change(port);
            tokio::time::sleep(std::time::Duration::from_millis(200)).await;
        }
    };
    tokio::select! {
        () = hidden => {}
        () = changes => unreachable!(),
    }
    change(2);

    grant(consul, &LIMITED, &[]);
    watcher.until_pairs(&keys, &[("app/x", "2"), ("app/y", "1")]).await;
    watcher.until("the new port", |it| it.instances(&web).unwrap()[0].port == 2).await;
    watcher.until_healthy().await;
    for (query, data) in &watcher.told {
        assert_eq!(data.len(), if *query == api { 1 } else { 2 }, "{query}: {data:?}");
    }
}

async fn a_limited_token_follows_what_it_sees(consul: &WatchedConsul) {
    let (all, names, keys) = (regexp(".*"), catalog(".*"), key("app/", true));
    let absent = [service("web-none"), regexp("^web-none$"), catalog("^web-none$"), key("old/", true)];
    let queries = [&absent[..], &[all.clone(), names.clone(), keys.clone()]].concat();
    let mut watcher = TestWatcher::start(&with_token(consul), &queries).await;
    watcher.until("first answers", |it| it.last.len() == queries.len()).await;
    watcher.until_instances(&all, &["a/api", "a/web", "b/web"]).await;
    consul.deregister_node("b");
    watcher.until_instances(&all, &["a/api", "a/web"]).await;
    consul.deregister_node("a");
    consul.delete_key("app/?recurse");
    watcher.until_instances(&all, &[]).await;
    watcher.until_pairs(&keys, &[]).await;
    watcher.until("no names", |it| *it.last[&names] == Data::Catalog([].into())).await;
    assert_eq!(watcher.failures, []);
}

/// Returns the watcher of a new leader, where the last run saw `web` on these nodes.
async fn taking_over(settings: &Settings, nodes: &[&str]) -> TestWatcher {
    let nodes = nodes.iter().map(|node| (*node).to_owned()).collect();
    TestWatcher::expecting(settings, &service("web"), SeenNames { nodes, ..SeenNames::default() }).await
}

#[tokio::test(flavor = "multi_thread")]
async fn acl_filtering_is_inferred_when_the_permission_query_is_rejected() {
    let (mut consul, web) = (start(&["/v1/internal"]), service("web"));
    fill(&consul);
    grant(&consul, &LIMITED, &["key \"app/y\""]);
    let (limited, root) = (with_token(&consul), Settings { token: ROOT.into(), ..consul.settings() });

    // A partial loss needs no proof unless the option requires it.
    consul.deregister_node("b");
    taking_over(&limited, &["a", "b"]).await.until_instances(&web, &["a/web"]).await;
    let strict = Settings { require_acl_check: true, ..root.clone() };
    until_hidden(&mut taking_over(&strict, &["a", "b"]).await, &web, "was rejected").await;

    // A total loss is proven by the catalog, or by the token's policies.
    consul.register_node("a", "web", "critical");
    taking_over(&limited, &["a"]).await.until_instances(&web, &["(a/web)"]).await;
    taking_over(&root, &["a", "b"]).await.until_instances(&web, &["(a/web)"]).await;
    let mut watcher = taking_over(&limited, &["a", "b"]).await;
    until_hidden(&mut watcher, &web, "cannot verify node:read for \"b\"").await;
    watcher.inner.set_baselines([(web.clone(), SeenNames::default())].into());
    watcher.until_instances(&web, &["(a/web)"]).await;
    consul.put("acl/policy", &json!({"Name": "acls", "Rules": "acl = \"read\""}));
    consul.put("acl/role", &json!({"Name": "team", "Policies": [{"Name": "tasks"}]}));
    let token = consul.put("acl/token", &json!({"Policies": [{"Name": "acls"}], "Roles": [{"Name": "team"}]}));
    let reads_rules = Settings { token: token["SecretID"].as_str().unwrap().into(), ..consul.settings() };
    taking_over(&reads_rules, &["a", "b"]).await.until_instances(&web, &["(a/web)"]).await;
    until_hidden(&mut taking_over(&reads_rules, &["c"]).await, &web, "is missing node:read for \"c\"").await;

    // Consul responds for each key individually.
    let (keys, had) =
        (key("app/", true), |key: &str| SeenNames { keys: [key.to_owned()].into(), ..SeenNames::default() });
    TestWatcher::expecting(&limited, &keys, had("app/gone")).await.until_pairs(&keys, &[("app/x", "1")]).await;
    until_hidden(&mut TestWatcher::expecting(&limited, &keys, had("app/y")).await, &keys, "is missing key:read").await;

    // A newer Consul's filtering header is evidence against a partial loss.
    consul.as_newer();
    consul.register_node("a", "web", "passing");
    consul.register_node("c", "web", "passing");
    until_hidden(&mut taking_over(&with_token(&consul), &["a", "c"]).await, &web, "node:read for \"c\"").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_intentionally_denied_key_does_not_block_the_watch() {
    let (mut consul, keys) = (start(&[]), key("app/", true));
    consul.as_newer();
    consul.put_key("app/secret", "1");
    grant(&consul, &LIMITED, &["key \"app/secret\""]);
    for seen in [SeenNames::default(), SeenNames { keys: ["app/gone".to_owned()].into(), ..SeenNames::default() }] {
        let mut watcher = TestWatcher::expecting(&with_token(&consul), &keys, seen).await;
        watcher.until_pairs(&keys, &[]).await;
        assert_eq!(watcher.failures, []);
    }
}

/// The tasks are new, and have no state.
#[derive(Debug)]
struct NoResources;

impl Resources for NoResources {
    fn could_be_removed<'a>(&'a self, _: &'a Query) -> BoxFuture<'a, bool> {
        Box::pin(async { false })
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_task_waits_only_for_a_named_service_or_prefix_that_the_token_cannot_read() {
    let consul = start(&[]);
    fill(&consul);
    grant(&consul, &LIMITED, &[]);
    let accepted = [regexp("^db"), catalog("^db"), service("web-none"), key("old", true)];
    let denied = [(service("db"), "service:read for \"db\""), (key("team", true), "key:read for \"team/\"")];
    let mut watcher = TestWatcher::start(&with_token(&consul), &[]).await;
    watcher.inner.set_resources(Arc::new(NoResources));
    watcher.inner.set_queries(accepted.iter().chain(denied.iter().map(|(query, _)| query)).cloned().collect());
    for (query, missing) in &denied {
        until_hidden(&mut watcher, query, missing).await;
    }
    watcher.until("the others", |watcher| accepted.iter().all(|query| watcher.last.contains_key(query))).await;
    assert_eq!(watcher.last.len(), accepted.len());
}
