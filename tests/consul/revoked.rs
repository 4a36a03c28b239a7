//! A revoked permission removes nothing, although the ACL cache of a Consul client agent still confirms it.

use std::io::{self, BufReader};
use std::net::TcpStream;
use std::time::Duration;

use quorate::definition::consul_query::{ConsulQuery, ServiceQuery};
use quorate::source::consul::{Client, ConsulError, Settings, explain_empty_result};
use serde_json::json;
use test_support::server::accept_concurrently;

use super::agent::{ROOT, WatchedConsul};
use super::newer::Message;
use super::rights::{catalog, fill, grant, start, until_hidden, with_token};
use super::watcher::TestWatcher;
use super::{key, regexp, service};

const SERVICES: &str = "service_prefix \"\"";
const NODES: &str = "node_prefix \"\"";
const KEYS: &str = "key_prefix \"\"";

/// Starts a server that blocks these endpoints. Returns it with the settings for a proxy that acts as a client agent
/// whose ACL cache is outdated. A real one clears its cache at some moment after it starts, which a test cannot observe.
fn server_and_client(blocked: &[&str]) -> (WatchedConsul, Settings) {
    let server = start(blocked);
    fill(&server);
    grant(&server, &[SERVICES, NODES, KEYS], &[]);
    let port = server.watched_port();
    let address = accept_concurrently(move |stream| forward(stream, port)).to_string();
    let settings = Settings { address, ..with_token(&server) };
    (server, settings)
}

/// Confirms every permission, and leaves all other requests to the server.
fn forward(client: TcpStream, consul: u16) -> io::Result<()> {
    let (mut client, mut server) = (BufReader::new(client), BufReader::new(TcpStream::connect(("127.0.0.1", consul))?));
    loop {
        let mut request = Message::read(&mut client)?;
        if request.first.contains("/acl/authorize") {
            request.set("x-consul-token", ROOT);
        }
        request.write(server.get_mut())?;
        Message::read(&mut server)?.write(client.get_mut())?;
    }
}

/// Returns once every query has a result.
async fn watch(settings: &Settings, queries: &[ConsulQuery]) -> TestWatcher {
    let mut watcher = TestWatcher::start(settings, queries).await;
    watcher.until("first responses", |it| it.last.len() == queries.len()).await;
    watcher
}

/// Keeps changing `web` and `app/x` until `done`, because a permission change wakes no blocking query.
async fn change_until(server: &WatchedConsul, done: impl Future<Output = ()>) {
    let changes = async {
        for port in 100..u16::MAX {
            let service = json!({"ID": "web", "Service": "web", "Port": port});
            server.put("catalog/register", &json!({"Node": "a", "Address": "10.0.0.1", "Service": service}));
            server.put_key("app/x", &port.to_string());
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    };
    tokio::select! {
        () = done => {}
        () = changes => unreachable!(),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revoked_service_or_key_permission_is_named_and_removes_nothing() {
    let (server, client) = server_and_client(&[]);
    let (datacenter, filter) = ("dc1".to_owned(), "Service.Port != 1".to_owned());
    let filtered = ConsulQuery::Service(ServiceQuery { name: "WEB".into(), datacenter, filter, ..Default::default() });
    let (queries, keys) = ([service("web"), filtered, regexp("^(web|db)$"), catalog("^(web|db)$")], key("app/", true));
    for watch_connections in [None, Some(0)] {
        grant(&server, &[SERVICES, NODES, KEYS], &[]);
        let settings = Settings { watch_connections, ..client.clone() };
        let mut watcher = watch(&settings, &[&queries[..], std::slice::from_ref(&keys)].concat()).await;
        grant(&server, &[SERVICES, NODES], &["service \"web\""]);
        change_until(&server, async {
            for query in &queries {
                until_hidden(&mut watcher, query, "is missing service:read for \"web\"").await;
            }
            until_hidden(&mut watcher, &keys, "is missing key:read for \"app/x\"").await;
        })
        .await;
        assert!(watcher.told.iter().all(|(_, data)| data.len() >= 2), "{:?}", watcher.told);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_that_sees_no_node_waits_for_the_acl_cache() {
    // Without the config entry, the empty catalog may be filtered too.
    for (blocked, remaining) in [(&[][..], &[SERVICES][..]), (&["/v1/config"], &[])] {
        let ((server, client), web) = (server_and_client(blocked), service("web"));
        let mut watcher = watch(&client, std::slice::from_ref(&web)).await;
        grant(&server, remaining, &[]);
        let suspicion = (web, ConsulError::AclFilteringSuspected);
        change_until(&server, watcher.until("a suspicion", |it| it.failures.contains(&suspicion))).await;
        assert!(watcher.told.iter().all(|(_, data)| data.len() == 2), "{:?}", watcher.told);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_other_services_of_a_regexp_do_not_prove_that_a_node_is_visible() {
    let ((server, client), query) = (server_and_client(&[]), regexp("^(web|other)$"));
    server.put("catalog/register", &json!({"Node": "c", "Address": "10.0.0.3", "Service": {"Service": "other"}}));
    let mut watcher = watch(&client, std::slice::from_ref(&query)).await;
    grant(&server, &[SERVICES], &[]);
    let suspicion = (query, ConsulError::AclFilteringSuspected);
    change_until(&server, watcher.until("a suspicion", |it| it.failures.contains(&suspicion))).await;
    assert!(watcher.told.iter().all(|(_, data)| data.len() == 3), "{:?}", watcher.told);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_that_was_revoked_before_its_first_response_is_not_taken_for_empty() {
    let ((server, settings), web, unknown) = (server_and_client(&[]), service("web"), service("unknown"));
    grant(&server, &[SERVICES, NODES], &["service \"web\""]);
    let mut watcher = TestWatcher::start(&settings, &[web.clone(), unknown.clone()]).await;
    // A newer Consul reports the filtering itself, and the message then names no service.
    let missing = match std::env::var_os("CONSUL_AS_NEWER") {
        Some(_) => "is missing node:read or service:read for all instances that exist",
        None => "is missing service:read for \"web\"",
    };
    until_hidden(&mut watcher, &web, missing).await;
    watcher.until_instances(&unknown, &[]).await;
    assert!(watcher.told.iter().all(|(query, _)| *query == unknown), "{:?}", watcher.told);

    let client = Client::new(&settings).await.unwrap();
    assert_eq!(explain_empty_result(&client, &web).await.unwrap(), format!("its token {missing}"));
    assert_eq!(explain_empty_result(&client, &unknown).await, None);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_is_emptied_although_its_config_entry_is_blocked() {
    let ((server, client), web) = (server_and_client(&["/v1/config"]), service("web"));
    let mut watcher = watch(&client, std::slice::from_ref(&web)).await;
    for node in ["a", "b"] {
        server.deregister_node(node);
    }
    watcher.until_instances(&web, &[]).await;
    assert_eq!(watcher.failures, []);
}
