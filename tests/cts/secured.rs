//! A Consul that requires certificates and tokens. Watches, Terraform's state and the registration all use them.

use std::fs;

use serde_json::{Value, json};
use test_support::certificates::{Use, issue, new_ca, self_signed};
use test_support::{Consul, free_port, until};

use crate::harness::{CtsSandbox, task};

const API: &str = "condition \"services\" {\n names = [\"api\"]\n }";
/// The permissions that a daemon with these tasks needs (`docs/moving-from-cts.md`).
const RULES: &str = r#"
service_prefix "" { policy = "read" }
node_prefix "" { policy = "read" }
service "consul-terraform-sync" { policy = "write" }
agent_prefix "" { policy = "read" }
key_prefix "consul-terraform-sync/" { policy = "write" }
session_prefix "" { policy = "write" }
"#;
const SECRET: &str = "7d8a1f52-9f6e-4a53-8b8e-0c4f6a1d2e3b";

/// A Consul with a TLS port, and the directory with `ca.pem`, `other.pem`, `client.pem` and `client.key`.
struct Secured {
    consul: Consul,
    https: u16,
    dir: tempfile::TempDir,
}

impl Secured {
    fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let (ca, other) = (new_ca("the authority"), new_ca("another authority"));
        fs::write(dir.path().join("ca.pem"), ca.pem()).unwrap();
        fs::write(dir.path().join("other.pem"), other.pem()).unwrap();
        issue(dir.path(), &ca, "server", Use::Server);
        issue(dir.path(), &ca, "client", Use::Client);
        let https = free_port();
        let file = |name: &str| json!(dir.path().join(name));
        let more = format!(
            "acl {{ enabled = true default_policy = \"deny\" down_policy = \"deny\" tokens {{ master = \"root\" agent = \
             \"root\" }} }} ports {{ https = {https} }} verify_incoming_https = true ca_file = {} cert_file = {} key_file = {}",
            file("ca.pem"),
            file("server.pem"),
            file("server.key")
        );
        let consul = Consul::start_with(&more, Some("root"));
        consul.put("acl/policy", &json!({"Name": "tasks", "Rules": RULES}));
        let secured = Self { consul, https, dir };
        secured.grant();
        secured
    }

    /// Creates the daemon's token, always with the same secret.
    fn grant(&self) -> Value {
        self.consul.put("acl/token", &json!({"SecretID": SECRET, "Policies": [{"Name": "tasks"}]}))
    }

    /// Returns a sandbox that connects to this Consul with the given CA and extra settings.
    fn sandbox(&self, authority: &str, more: &str) -> CtsSandbox {
        let mut sandbox = CtsSandbox::new(&self.consul);
        sandbox.consul = format!("localhost:{}", self.https);
        let file = |name: &str| json!(self.dir.path().join(name));
        sandbox.more = format!(
            "token = \"{SECRET}\"\n  tls {{\n    enabled = true\n    ca_cert = {}\n{more}  }}",
            file(authority)
        );
        sandbox
    }

    fn identity(&self) -> String {
        let file = |name: &str| json!(self.dir.path().join(name));
        format!("    cert = {}\n    key = {}\n", file("client.pem"), file("client.key"))
    }
}

#[test]
fn consul_access_works_with_mutual_tls_and_a_least_privilege_token() {
    let secured = Secured::start();
    let consul = &secured.consul;
    consul.register("api", "api-1", "10.0.0.1");
    let mut sandbox = secured.sandbox("ca.pem", &secured.identity());
    sandbox.driver.push_str("id = \"cts-01\"\n");
    let agent = sandbox.ready(&task("edge", "addresses", API));
    assert_eq!((agent.status("edge"), sandbox.resources("edge")), ("successful".to_owned(), vec!["api-1".to_owned()]));
    assert_eq!(consul.keys("consul-terraform-sync/"), ["consul-terraform-sync/terraform-env:edge"]);
    until("it is registered", || consul.get("agent/services").get("cts-01").is_some());
    let checkpoint = agent.checkpoint("edge");
    consul.register("api", "api-2", "10.0.0.2");
    checkpoint.wait(1);

    // Secrets are passed in the environment, not in a file, and are not logged.
    let files = ["main.tf", "terraform.tfvars", "variables.tf"]
        .map(|file| fs::read_to_string(sandbox.of("edge", file)).unwrap());
    assert!(files[0].contains("scheme") && files[0].contains("ca_file"), "{}", files[0]);
    assert!(files.iter().all(|text| !text.contains(SECRET)) && !sandbox.log().contains(SECRET));

    // Without the token Consul only returns errors, so nothing is applied. With it the missed change is applied.
    let accessor = consul
        .get("acl/tokens")
        .as_array()
        .unwrap()
        .iter()
        .find(|it| it["Policies"][0]["Name"] == "tasks")
        .unwrap()["AccessorID"]
        .clone();
    consul.delete(&format!("acl/token/{}", accessor.as_str().unwrap()));
    consul.register("api", "api-3", "10.0.0.3");
    until("it says so", || agent.get("cluster/tasks")["consul"]["faults"].to_string().contains("ACL not found"));
    assert_eq!((checkpoint.events().len(), sandbox.resources("edge").len()), (1, 2));
    secured.grant();
    checkpoint.wait(2);
    assert_eq!(sandbox.resources("edge"), ["api-1", "api-2", "api-3"]);
    until("the status is calm again", || agent.get("cluster/tasks")["consul"]["faults"] == json!([]));
    assert!(agent.interrupt().success());
    assert!(consul.get("agent/services").get("cts-01").is_none(), "a clean stop takes it away");
}

#[test]
fn a_trusted_self_signed_consul_certificate_is_accepted() {
    let dir = tempfile::tempdir().unwrap();
    self_signed(dir.path(), "server");
    let https = free_port();
    let file = |name: &str| json!(dir.path().join(name));
    let (cert, key) = (file("server.pem"), file("server.key"));
    let consul = Consul::start_with(&format!("ports {{ https = {https} }} cert_file = {cert} key_file = {key}"), None);
    consul.register("api", "api-1", "10.0.0.1");
    let mut sandbox = CtsSandbox::new(&consul);
    sandbox.consul = format!("localhost:{https}");
    sandbox.more = format!("tls {{\n    enabled = true\n    ca_cert = {cert}\n  }}");
    let (code, log) = sandbox.start(&task("edge", "addresses", API), &["-once"]);
    assert_eq!((code, sandbox.resources("edge")), (0, vec!["api-1".to_owned()]), "{log}");
}

#[test]
fn watches_state_and_registration_work_over_a_consul_unix_socket() {
    let dir = tempfile::tempdir().unwrap();
    let socket = format!("unix://{}", dir.path().join("consul.sock").display());
    let consul = Consul::start_with(&format!("addresses {{ http = \"127.0.0.1 {socket}\" }}"), None);
    consul.register("api", "api-1", "10.0.0.1");
    let mut sandbox = CtsSandbox::new(&consul);
    sandbox.consul.clone_from(&socket);
    sandbox.driver.push_str("id = \"cts-01\"\n");
    let agent = sandbox.ready(&task("edge", "addresses", API));
    assert_eq!((agent.status("edge"), sandbox.resources("edge")), ("successful".to_owned(), vec!["api-1".to_owned()]));
    // Terraform's own state uses the same address, in the form that CTS writes.
    let main = fs::read_to_string(sandbox.of("edge", "main.tf")).unwrap();
    assert!(main.contains(&format!("address = {socket:?}")), "{main}");
    assert_eq!(consul.keys("consul-terraform-sync/"), ["consul-terraform-sync/terraform-env:edge"]);
    until("it is registered", || consul.get("agent/services").get("cts-01").is_some());
    let checkpoint = agent.checkpoint("edge");
    consul.register("api", "api-2", "10.0.0.2");
    checkpoint.wait(1);
    assert_eq!(sandbox.resources("edge"), ["api-1", "api-2"]);
    assert!(agent.interrupt().success());
    assert!(consul.get("agent/services").get("cts-01").is_none(), "a clean stop takes it away");
}

#[test]
fn connection_failures_are_explained() {
    let secured = Secured::start();
    let tasks = task("edge", "addresses", API);
    for (authority, identity, words) in [
        ("other.pem", true, "certificate signed by unknown authority"),
        ("ca.pem", false, "certificate required; no client certificate is configured"),
    ] {
        let identity = if identity { secured.identity() } else { String::new() };
        let sandbox = secured.sandbox(authority, &identity);
        let (code, log) = sandbox.start(&tasks, &["-once"]);
        assert_eq!(code, 15, "{log}");
        assert!(log.contains(words), "{words}: {log}");
    }
    // A daemon keeps running and reports the same error.
    let sandbox = secured.sandbox("other.pem", &secured.identity());
    let agent = sandbox.serve(&tasks);
    until("the status says so", || {
        agent.get("cluster/tasks")["consul"]["faults"].to_string().contains("signed by unknown authority")
    });
    assert_eq!(agent.status("edge"), "unknown");
}
