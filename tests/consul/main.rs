//! Tests watches against a real Consul (`scripts/fetch-consul`; `CONSUL` overrides the binary).
//!
//! `scripts/suites/newer-consul` reruns these tests behind the `newer` proxy.

#![expect(clippy::disallowed_methods, reason = "tests wait on the real clock")]

mod agent;
mod enterprise;
mod filters;
mod losses;
mod many;
mod newer;
mod outages;
mod queries;
mod revoked;
mod rights;
mod watcher;

use quorate::definition::consul_query::{ConsulQuery, KvQuery, RegexpQuery, ServiceQuery};
use quorate::source::consul::{Registrar, settings::Registration};
use rand::SeedableRng as _;
use serde_json::json;

use agent::WatchedConsul;

/// Services by name.
fn service(name: &str) -> ConsulQuery {
    ConsulQuery::Service(ServiceQuery { name: name.to_owned(), ..ServiceQuery::default() })
}

/// Services by regexp.
fn regexp(regexp: &str) -> ConsulQuery {
    ConsulQuery::Services(RegexpQuery { regexp: regexp.to_owned(), ..RegexpQuery::default() })
}

/// A key, or a prefix.
fn key(path: &str, recurse: bool) -> ConsulQuery {
    ConsulQuery::Kv(KvQuery { path: path.to_owned(), recurse, ..KvQuery::default() })
}

#[tokio::test(flavor = "multi_thread")]
async fn an_agent_registers_and_deregisters_itself() {
    let consul = WatchedConsul::start();
    let registrar = Registrar {
        client: quorate::source::consul::Client::new(&consul.settings()).await.unwrap(),
        settings: Registration::default(),
        id: "cts-01".to_owned(),
        port: Some(8558),
        is_tls: false,
        cluster: Some("edge".to_owned()),
    };
    let mut rng = rand::rngs::StdRng::seed_from_u64(1);
    registrar.register(&mut rng).await.unwrap();
    let service = consul.get("agent/service/cts-01");
    assert_eq!(service["Tags"], json!(["cts", "cts-cluster:edge"]));
    assert_eq!((&service["Service"], &service["Port"]), (&json!("consul-terraform-sync"), &json!(8558)));
    let check = &consul.get("agent/checks")["cts-01-health"];
    assert_eq!((&check["Name"], &check["Type"]), (&json!("CTS Health Status"), &json!("http")));
    assert_eq!(check["Notes"], "Check created by Consul-Terraform-Sync");
    registrar.deregister(&mut rng).await.unwrap();
    assert_eq!(consul.get("agent/services"), json!({}));
}
