//! Certificates and tokens are replaced in their files while the agent runs.

use std::fs;
use std::path::Path;

use serde_json::{Value, json};
use test_support::certificates::{Use, issue, new_ca};
use test_support::request::Request;
use test_support::server::{Recorder, Response};
use test_support::{Consul, Sandbox, free_port, until};

use crate::harness::{CtsAgent, CtsSandbox, task};
use crate::state::SERVICES;

const ACL: &str = r#"acl { enabled = true default_policy = "deny" tokens { master = "root" agent = "root" } }"#;
const STATE_RULES: &str = r#"key_prefix "" { policy = "write" } session_prefix "" { policy = "write" }
agent_prefix "" { policy = "read" } node_prefix "" { policy = "read" }"#;

fn faults(agent: &CtsAgent<'_>) -> String {
    agent.get("cluster/tasks")["consul"]["faults"].to_string()
}

fn reload(sandbox: &CtsSandbox) {
    let output = sandbox.command(&["reload", &format!("-http-addr=127.0.0.1:{}", sandbox.port)]).output().unwrap();
    assert!(output.status.success() && !format!("{output:?}").contains("restart"), "{output:?}");
}

/// Writes `ca.pem` and a key pair for each side, all from a new CA.
fn issue_all(dir: &Path, name: &str) {
    let ca = new_ca(name);
    fs::write(dir.join("ca.pem"), ca.pem()).unwrap();
    issue(dir, &ca, "server", Use::Server);
    issue(dir, &ca, "client", Use::Client);
}

#[test]
fn a_new_ca_and_client_certificate_are_used_and_unusable_files_are_not() {
    let (issued, https) = (Sandbox::new(), free_port());
    issue_all(&issued.path(""), "first");
    let [ca, cert, key] = ["ca.pem", "server.pem", "server.key"].map(|name| json!(issued.path(name)));
    let tls = format!("verify_incoming_https = true ca_file = {ca} cert_file = {cert} key_file = {key}");
    let mut consul = Consul::start_with(&format!("ports {{ https = {https} }} {tls}"), None);
    let mut sandbox = CtsSandbox::new(&consul);
    sandbox.consul = format!("localhost:{https}");
    r#"tls { ca_cert = "ca.pem" cert = "client.pem" key = "client.key" }"#.clone_into(&mut sandbox.more);
    let install = |name: &str| fs::copy(issued.path(name), sandbox.path().join(name)).unwrap();
    for name in ["ca.pem", "client.pem", "client.key"] {
        install(name);
    }
    let pool = issued.path("pool");
    let agent =
        sandbox.ready(&format!("task {{\n name = \"lb\"\n command = {}\n {SERVICES}\n}}\n", json!(["tee", pool])));
    let applies = |consul: &Consul, id: &str| {
        consul.register("api", id, "10.0.0.1");
        until(id, || fs::read_to_string(&pool).unwrap().contains(id));
    };

    // Only the new certificate has arrived, so the agent trusts Consul but still presents the old key pair.
    issue_all(&issued.path(""), "second");
    install("ca.pem");
    install("client.pem");
    consul.stop();
    consul.restart();
    until("the rejection is explained", || faults(&agent).contains("does not trust the client's certificate"));
    install("client.key");
    applies(&consul, "api-1");

    fs::remove_file(sandbox.path().join("ca.pem")).unwrap();
    fs::write(sandbox.path().join("client.key"), "").unwrap();
    consul.stop();
    consul.restart();
    applies(&consul, "api-2");
}

#[test]
fn a_new_consul_token_reaches_watches_and_terraform_and_a_weaker_one_removes_nothing() {
    let consul = Consul::start_with(ACL, Some("root"));
    consul.put("acl/policy", &json!({"Name": "weak", "Rules": STATE_RULES}));
    consul.register("api", "api-1", "10.0.0.1");
    let mut sandbox = CtsSandbox::new(&consul);
    "token = file(\"token\")".clone_into(&mut sandbox.more);
    let file = sandbox.path().join("token");
    let rotate = |policy: &str, old: Option<Value>| {
        let token = consul.put("acl/token", &json!({"Policies": [{"Name": policy}]}));
        fs::write(&file, token["SecretID"].as_str().unwrap()).unwrap();
        if let Some(old) = old {
            consul.delete(&format!("acl/token/{}", old["AccessorID"].as_str().unwrap()));
        }
        Some(token)
    };
    let token = rotate("global-management", None);
    let agent = sandbox.ready(&task("edge", "addresses", SERVICES));
    let checkpoint = agent.checkpoint("edge");

    let token = rotate("global-management", token);
    consul.register("api", "api-2", "10.0.0.2");
    checkpoint.wait(1);
    reload(&sandbox);

    fs::remove_file(&file).unwrap();
    reload(&sandbox);
    fs::write(&file, "").unwrap();
    consul.register("api", "api-3", "10.0.0.3");
    checkpoint.wait(2);

    let token = rotate("weak", token);
    consul.register("api", "api-4", "10.0.0.4");
    until("the permission is missed", || faults(&agent).contains("service:read"));
    rotate("global-management", token);
    checkpoint.wait(3);
    assert_eq!(sandbox.resources("edge"), ["api-1", "api-2", "api-3", "api-4"]);
    until("the fault clears", || faults(&agent) == "[]");
}

#[test]
fn terraform_and_a_reload_use_the_last_good_token_while_its_file_is_missing() {
    let consul = Consul::start_with(ACL, Some("root"));
    let sandbox = CtsSandbox::new(&consul);
    let file = sandbox.path().join("token");
    fs::write(&file, "root").unwrap();
    sandbox.configure(&task("edge", "addresses", SERVICES));
    let agent = sandbox.spawn_with_env(&[("CONSUL_HTTP_TOKEN_FILE", &file)]);
    agent.wait_up(1);
    agent.wait_ready();
    let checkpoint = agent.checkpoint("edge");

    fs::remove_file(&file).unwrap();
    reload(&sandbox);
    consul.register("api", "api-1", "10.0.0.1");
    checkpoint.wait(1);
    assert_eq!(sandbox.resources("edge"), ["api-1"]);
}

#[test]
fn notifications_traces_and_inventories_follow_their_files() {
    let server = Recorder::start(|_| Response::json(200, "[]"));
    let (sandbox, url) = (Sandbox::new(), server.url());
    sandbox.file("token", "first\n");
    let kubeconfig = json!({
        "current-context": "it",
        "contexts": [{"name": "it", "context": {"cluster": "it", "user": "it"}}],
        "clusters": [{"name": "it", "cluster": {"server": url}}],
        "users": [{"name": "it", "user": {"tokenFile": "token"}}],
    });
    sandbox.file("kubeconfig", kubeconfig.to_string());
    let token = r#"{{ file \"token\" }}"#;
    let agent = sandbox.start(&format!(
        r#"
        notify "ops" {{ webhook = "{url}/hook?key={token}" on = ["failure", "recovery"] }}
        telemetry {{ otlp {{ endpoint = "{url}" headers = {{ authorization = "Bearer {token}" }} }} }}
        inventory "cmdb" {{ every = "1s" http_sd {{ url = "{url}/targets" authorization = "Bearer {token}" }} }}
        task {{ name = "lb" command = ["true"] condition "services" {{ inventory = "cmdb" names = ["web"] }} }}
        inventory "pods" {{ every = "1s" kubernetes {{ kubeconfig = "kubeconfig" }} }}
        task {{ name = "ingress" command = ["true"] condition "services" {{ inventory = "pods" names = ["web"] }} }}
        task {{ name = "flip" command = ["sh", "-c", "! rm flag && touch flag"] policy {{ retries = 0 }} }}
        "#
    ));
    agent.wait_leading();
    for (contents, expected) in [("first", "first"), ("second\n", "second"), ("\n", "second"), ("thi\0\0", "second")] {
        sandbox.file("token", contents);
        server.clear();
        let address = format!("-http-addr={}", agent.api_client().addr);
        for _ in 0..2 {
            sandbox.run(&["task", "run", "-wait", &address, "flip"]);
        }
        for path in ["/hook", "/v1/traces", "/targets", "/endpointslices"] {
            until(path, || server.requests().iter().any(|it| it.head.contains(path) && it.head.contains(expected)));
        }
    }
}

/// Starts an agent, waits until it is `passing` in the catalog, and then replaces and revokes its token.
fn rotate_registered_token<'a>(consul: &Consul, sandbox: &'a mut CtsSandbox) -> CtsAgent<'a> {
    "token = file(\"token\")".clone_into(&mut sandbox.more);
    let file = sandbox.path().join("token");
    let issue_token = || {
        let token = consul.put("acl/token", &json!({"Policies": [{"Name": "global-management"}]}));
        fs::write(&file, token["SecretID"].as_str().unwrap()).unwrap();
        format!("acl/token/{}", token["AccessorID"].as_str().unwrap())
    };
    let first_token = issue_token();
    let agent = sandbox.serve("");
    until("the check passes", || catalog_status(consul) == "passing");
    issue_token();
    consul.delete(&first_token);
    agent
}

fn catalog_status(consul: &Consul) -> Value {
    consul.get("health/checks/consul-terraform-sync")[0]["Status"].clone()
}

#[test]
fn an_agent_that_dies_after_a_token_rotation_becomes_critical_in_the_catalog() {
    let consul = Consul::start_with(ACL, Some("root"));
    let mut sandbox = CtsSandbox::new(&consul);
    let agent = rotate_registered_token(&consul, &mut sandbox);
    until("the agent registers again", || agent.sandbox.log().contains("service with the current Consul token"));
    assert_eq!(catalog_status(&consul), "passing");
    agent.kill();
    until("the check fails", || catalog_status(&consul) == "critical");
}

#[test]
fn an_agent_that_stops_right_after_a_token_rotation_leaves_the_catalog() {
    let consul = Consul::start_with(ACL, Some("root"));
    let mut sandbox = CtsSandbox::new(&consul);
    assert!(rotate_registered_token(&consul, &mut sandbox).interrupt().success());
    until("the service is removed", || catalog_status(&consul).is_null());
}

#[test]
fn blank_lines_around_a_token_are_ignored_at_startup_and_after_a_rotation() {
    let server = Recorder::start(|_| Response::json(200, "[]"));
    let (sandbox, url) = (Sandbox::new(), server.url());
    sandbox.file("token", "\nfirst\n");
    let token = r#"{{ file \"token\" }}"#;
    let agent = sandbox.start(&format!(
        r#"
        consul {{ address = "{url}" token = "{token}" }}
        telemetry {{ otlp {{ endpoint = "{url}" headers = {{ authorization = "Bearer {token}" }} }} }}
        inventory "cmdb" {{ every = "1s" http_sd {{ url = "{url}/targets" authorization = "Bearer {token}" }} }}
        task {{ name = "lb" command = ["true"] condition "services" {{ inventory = "cmdb" names = ["web"] }} }}
        inventory "jobs" {{ every = "1s" nomad {{ address = "{url}" token = "{token}" }} }}
        task {{ name = "dns" command = ["true"] condition "services" {{ inventory = "jobs" names = ["web"] }} }}
        task {{ name = "tick" command = ["true"] condition "schedule" {{ cron = "* * * * * * *" }} }}
        "#
    ));
    agent.wait_leading();
    for contents in ["\nfirst\n", " \r\nsecond\r\n\r\n"] {
        sandbox.file("token", contents);
        let senders = [("/targets", "bearer"), ("/v1/traces", "bearer"), ("", "consul-token:"), ("", "nomad-token:")];
        for (path, header) in senders {
            let expected = format!("{header} {}", contents.trim());
            let is_sent = |request: &Request| request.head.contains(path) && request.head.contains(&expected);
            until(&format!("{path} gets {expected}"), || server.requests().iter().any(is_sent));
        }
    }
}
