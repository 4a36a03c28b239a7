//! A real Vault, whose dynamic secrets are tokens of a real Consul.

use std::fs;
use std::process::{Command, Stdio};
use std::time::Duration;

use serde_json::{Value, json};
use test_support::{Consul, Running, Sandbox, client, free_port, until, wait_for};

use crate::harness::{CtsAgent, CtsSandbox, conda, task};
use crate::state::SERVICES;

const ACL: &str = "acl { enabled = true default_policy = \"deny\" tokens { master = \"root\" agent = \"root\" } }";

/// With Vault's default policy, a token can renew its leases and cannot revoke them.
const POLICY: &str = r#"
path "consul/creds/*" { capabilities = ["read"] }
path "secret/*" { capabilities = ["read"] }
path "sys/leases/revoke/consul/creds/agent/*" { capabilities = ["update"] }
"#;

/// Waits until the file `go` exists, then presents its token to Consul.
const MODULE: &str = r#"
variable "services" {}
variable "token" {}
resource "terraform_data" "it" {
  provisioner "local-exec" {
    environment = { TOKEN = var.token }
    command     = "until [ -e ../../go ]; do sleep 0.1; done; curl -fs --noproxy '*' -H \"X-Consul-Token: $TOKEN\" $CONSUL_HTTP_ADDR/v1/acl/token/self"
  }
}
"#;

pub(crate) struct Vault {
    _process: Running,
    port: u16,
    root: String,
    key: Value,
    _dir: tempfile::TempDir,
}

impl Vault {
    pub(crate) fn start() -> Self {
        let (dir, port) = (tempfile::tempdir().unwrap(), free_port());
        let listener = format!("listener \"tcp\" {{\n address = \"127.0.0.1:{port}\"\n tls_disable = true\n}}");
        let file = dir.path().join("vault.hcl");
        fs::write(&file, format!("storage \"inmem\" {{}}\ndisable_mlock = true\n{listener}\n")).unwrap();
        let mut command = Command::new(conda("vault").join("bin/vault"));
        command.args(["server", "-config"]).arg(file).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        let mut vault = Self {
            _process: Running::start(&mut command, None),
            port,
            root: String::new(),
            key: Value::Null,
            _dir: dir,
        };
        let shares = json!({"secret_shares": 1, "secret_threshold": 1});
        let made = wait_for("Vault starts", || vault.send("PUT", "sys/init", &[], &shares));
        (vault.root, vault.key) = (made["root_token"].as_str().unwrap().to_owned(), made["keys"][0].clone());
        vault.unseal();
        vault.put("sys/policies/acl/agent", &json!({"policy": POLICY}));
        vault
    }

    fn send(&self, method: &str, path: &str, headers: &[(&str, &str)], body: &Value) -> Option<Value> {
        let url = format!("http://127.0.0.1:{}/v1/{path}", self.port);
        let headers = [&[("x-vault-token", self.root.as_str())], headers].concat();
        let (status, _, text) = client::send(method, &url, &headers, Some(body.to_string()), Duration::from_mins(1))?;
        (status < 300).then(|| serde_json::from_str(&text).unwrap_or_default())
    }

    /// Repeats the request while an engine is not ready.
    #[track_caller]
    pub(crate) fn put(&self, path: &str, body: &Value) -> Value {
        wait_for(path, || self.send("PUT", path, &[], body))
    }

    fn unseal(&self) {
        self.put("sys/unseal", &json!({"key": self.key}));
    }

    fn mount_consul(&self, consul: &Consul) {
        self.put("sys/mounts/consul", &json!({"type": "consul"}));
        self.put("consul/config/access", &json!({"address": consul.address(), "token": "root"}));
    }

    /// Returns a role's lease IDs.
    fn leases(&self, role: &str) -> Vec<String> {
        let listed = self.send("LIST", &format!("sys/leases/lookup/consul/creds/{role}"), &[], &json!({}));
        let ids = listed.and_then(|listed| listed["data"]["keys"].as_array().cloned()).unwrap_or_default();
        ids.iter().map(|id| format!("consul/creds/{role}/{}", id.as_str().unwrap())).collect()
    }

    pub(crate) fn block(&self, token: &Value, more: &str) -> String {
        format!("vault {{\n address = \"http://127.0.0.1:{}\"\n token = {token}\n {more}\n}}\n", self.port)
    }
}

pub(crate) fn template(path: &str, field: &str) -> Value {
    json!(format!("{{{{ with secret \"{path}\" }}}}{{{{ .Data.{field} }}}}{{{{ end }}}}"))
}

#[test]
fn vault_tokens_and_leases_stay_valid_only_while_in_use() {
    let (consul, vault) = (Consul::start_with(ACL, Some("root")), Vault::start());
    a_wrapped_token_is_unwrapped_once_and_renewed(&consul, &vault);

    vault.mount_consul(&consul);
    // The agent's lease cannot be extended.
    for (role, max_ttl) in [("agent", "30s"), ("run", "1h")] {
        let terms = json!({"consul_policies": ["global-management"], "ttl": "30s", "max_ttl": max_ttl});
        vault.put(&format!("consul/roles/{role}"), &terms);
    }
    let token = vault.put("auth/token/create", &json!({"policies": ["agent"], "period": "1h"}));
    let mut sandbox = CtsSandbox::new(&consul);
    sandbox.module("token", MODULE);
    sandbox.more = format!("token = {}", template("consul/creds/agent", "token"));
    sandbox.driver = vault.block(&token["auth"]["client_token"], "");
    let variables = format!("variables = {{ token = {} }}", template("consul/creds/run", "token"));
    let agent = sandbox.serve(&task(
        "edge",
        "token",
        &format!("approval = \"always\"\npolicy {{ revoke_secrets = true }}\n{variables}\n{SERVICES}"),
    ));
    let first = vault.leases("agent");
    let plan =
        wait_for("a plan waits", || agent.get("cluster/tasks")["tasks"][0]["plan"]["id"].as_str().map(str::to_owned));
    until("the lease of the plan is over", || vault.leases("run").is_empty());

    until("the agent has another token", || sandbox.log().contains("new credentials for Consul"));
    vault.put("sys/leases/revoke", &json!({"lease_id": first[0], "sync": true}));
    let checkpoint = agent.checkpoint("edge");
    assert_eq!(agent.call("POST", &format!("tasks/edge/approve?plan={plan}"), None).0, 202);
    until("the lease of the run is renewed", || {
        let about = |id| vault.send("PUT", "sys/leases/lookup", &[], &json!({"lease_id": id}));
        vault.leases("run").into_iter().filter_map(about).any(|about| about["data"]["last_renewal"].is_string())
    });
    fs::write(sandbox.path().join("go"), "").unwrap();
    checkpoint.wait(1);
    until("the plan is applied", || agent.get("cluster/tasks")["tasks"][0]["events"][0]["outcome"] == "success");
    until("the lease of the run is over", || vault.leases("run").is_empty());
    follows_consul(&consul, &agent);
    assert!(!vault.leases("agent").is_empty() && agent.interrupt().success());
    assert_eq!(vault.leases("agent"), [""; 0]);
}

#[test]
fn a_file_gets_a_static_secret_and_never_a_dynamic_one() {
    let (consul, vault) = (Consul::start_with(ACL, Some("root")), Vault::start());
    vault.mount_consul(&consul);
    vault.put("consul/roles/run", &json!({"consul_policies": ["global-management"]}));
    vault.put("sys/mounts/secret", &json!({"type": "kv"}));
    vault.put("secret/db", &json!({"password": "hunter2"}));
    let sandbox = Sandbox::new();
    let task = |name: &str, contents: Value| {
        let block = format!("contents = {contents} destination = {} perms = \"0600\"", json!(sandbox.path(name)));
        format!("task {{ name = \"{name}\" template {{ {block} }} policy {{ retries = 0 }} }}\n")
    };
    let tasks =
        task("static", template("secret/db", "password")) + &task("dynamic", template("consul/creds/run", "token"));
    let agent = sandbox.start(&(vault.block(&json!(vault.root), "") + &tasks));
    agent.wait_leading();
    assert_eq!(agent.event("static")["success"], true);
    assert_eq!(fs::read_to_string(sandbox.path("static")).unwrap(), "hunter2");
    let event = agent.event("dynamic").to_string();
    assert!(event.contains("it would expire in the file") && !sandbox.path("dynamic").exists(), "{event}");
    until("its lease is revoked", || vault.leases("run").is_empty());
}

/// Asserts that the watches use the latest token.
fn follows_consul(consul: &Consul, agent: &CtsAgent<'_>) {
    consul.register("api", "api-1", "10.0.0.1");
    until("the instance is known", || agent.sandbox.tfvars("edge").contains("api-1"));
}

fn a_wrapped_token_is_unwrapped_once_and_renewed(consul: &Consul, vault: &Vault) {
    vault.put("sys/mounts/secret", &json!({"type": "kv", "options": {"version": "2"}}));
    vault.put("secret/data/db", &json!({"data": {"password": "hunter2"}}));
    let periodic = json!({"policies": ["agent"], "period": "1h"});
    let wrapped = vault.send("PUT", "auth/token/create", &[("x-vault-wrap-ttl", "10m")], &periodic).unwrap();
    vault.put("sys/seal", &json!({}));

    let mut sandbox = CtsSandbox::new(consul);
    "token = \"root\"".clone_into(&mut sandbox.more);
    sandbox.driver = vault.block(&wrapped["wrap_info"]["token"], "unwrap_token = true");
    let (password, version) =
        (template("secret/db", "data.password"), template("secret/metadata/db", "current_version"));
    let command = json!(["sh", "-c", format!("echo $A $B >> {}/seen", sandbox.path().display())]);
    let set = format!("run_env {{\n set = {{ A = {password}, B = {version} }}\n }}");
    let agent = sandbox.serve(&format!("task {{\n name = \"edge\"\n command = {command}\n {set}\n {SERVICES}\n}}\n"));
    until("Vault is sealed", || sandbox.log().contains("Vault is sealed"));
    vault.unseal();
    let seen = || fs::read_to_string(sandbox.path().join("seen")).unwrap_or_default();
    until("two runs have their secrets", || {
        agent.call("POST", "tasks/edge/run", None);
        seen().starts_with("hunter2 1\nhunter2 1\n")
    });
    let accessor = json!({"accessor": wrapped["wrap_info"]["wrapped_accessor"]});
    until("the token is renewed", || {
        vault.put("auth/token/lookup-accessor", &accessor)["data"]["last_renewal"].is_string()
    });
    assert!(agent.interrupt().success());
}

#[test]
fn potentially_shared_secrets_are_not_revoked_after_a_run() {
    let (consul, vault) = (Consul::start_with(ACL, Some("root")), Vault::start());
    vault.mount_consul(&consul);
    for role in ["login", "module", "command", "cached"] {
        vault.put(&format!("consul/roles/{role}"), &json!({"consul_policies": ["global-management"], "ttl": "1h"}));
    }
    // With this permission, revocation completes before the agent exits.
    vault.put("sys/policies/acl/agent", &json!({"policy": POLICY.replace("creds/agent/", "creds/")}));
    let mut sandbox = CtsSandbox::new(&consul);
    "token = \"root\"".clone_into(&mut sandbox.more);
    sandbox.module("app", "variable \"services\" {}\nvariable \"token\" {}\n");
    let secret = |role: &str| template(&format!("consul/creds/{role}"), "token");
    let command = |value: Value, more: &str| {
        format!(
            "task {{\n name = \"cmd\"\n command = [\"true\"]\n run_env {{ set {{ A = {value} }} }}\n {more}\n {SERVICES}\n}}\n"
        )
    };

    // The agent starts before Vault Agent, and needs a secret at startup.
    let (address, sink) = (format!("http://127.0.0.1:{}", vault.port), sandbox.path().join("token"));
    sandbox.driver = format!(
        "vault {{ address = \"{address}\" vault_agent_token_file = {} }}\nterraform_provider \"terraform\" {{ task_env {{ A = {} }} }}\n",
        json!(sink),
        secret("login")
    );
    let rest = format!("providers = [\"terraform\"]\nvariables = {{ token = {} }}\n{SERVICES}", secret("module"));
    sandbox.configure(&(task("app", "app", &rest) + &command(secret("command"), "")));
    let agent = sandbox.spawn();
    until("the file is missed", || sandbox.log().contains("has Vault Agent logged in?"));
    let (_vault_agent, cache) = start_vault_agent(&vault, &sandbox);
    agent.wait_up(2);
    agent.wait_ready();
    assert_eq!([agent.status("app"), agent.status("cmd")], ["successful"; 2]);
    assert!(agent.interrupt().success());
    assert_eq!(["login", "module", "command"].map(|role| vault.leases(role).len()), [0, 1, 1]);

    // Any other client of the cache gets the same secret.
    sandbox.driver =
        documented_block("http://127.0.0.1:8100", cache).replace("/run/vault/token", sink.to_str().unwrap());
    for _ in 0..2 {
        let (code, log) = sandbox.start(&command(secret("cached"), "policy { revoke_secrets = true }"), &["-once"]);
        assert_eq!((code, vault.leases("cached").len()), (0, 1), "{log}");
    }

    let batch = vault.put("auth/token/create", &json!({"policies": ["agent"], "type": "batch", "ttl": "1h"}));
    sandbox.driver = vault.block(&batch["auth"]["client_token"], "");
    vault.put("sys/mounts/pki", &json!({"type": "pki"}));
    vault.put("pki/root/generate/internal", &json!({"common_name": "authority", "key_type": "ec"}));
    // Paths are checked in name order. The first needs no policy.
    let paths = "{{ with secret \"pki/cert/ca\" }}{{ end }}{{ with secret \"pki/roles/web\" }}{{ end }}";
    // Only a clustered agent checks its permissions.
    let cluster = format!("high_availability {{ cluster {{ gossip {{ bind = \"127.0.0.1:{}\" }} }} }}\n", free_port());
    sandbox.configure(&(cluster + &command(json!(paths), "")));
    let _agent = sandbox.spawn();
    until("the end of the token is announced", || sandbox.log().contains("because it cannot be renewed"));
    let lacks = wait_for("a right is missed", || {
        sandbox.log().lines().find(|it| it.contains("is missing `read`")).map(str::to_owned)
    });
    assert!(lacks.contains("pki/roles/web"), "{lacks}");
}

/// Returns the block of docs/vault.md that contains `text`, with this port for the cache.
fn documented_block(text: &str, port: u16) -> String {
    let mut blocks = include_str!("../../docs/vault.md").split("```").filter_map(|block| block.strip_prefix("hcl"));
    blocks.find(|block| block.contains(text)).unwrap().replace(":8100", &format!(":{port}"))
}

/// Starts Vault Agent with the configuration of docs/vault.md and its cache. Returns the port of the cache.
fn start_vault_agent(vault: &Vault, sandbox: &CtsSandbox) -> (Running, u16) {
    vault.put("sys/auth/approle", &json!({"type": "approle"}));
    vault.put(
        "auth/approle/role/quorate",
        &json!({"token_policies": ["agent"], "token_period": "1h", "role_id": "role"}),
    );
    let login = vault.put("auth/approle/role/quorate/secret-id", &json!({}));
    let (dir, port) = (sandbox.path(), free_port());
    fs::write(dir.join("role-id"), "role").unwrap();
    fs::write(dir.join("secret-id"), login["data"]["secret_id"].as_str().unwrap()).unwrap();
    let shown = documented_block("auto_auth {", port) + &documented_block("cache {}", port);
    let shown = shown.replace("https://vault.example.com:8200", &format!("http://127.0.0.1:{}", vault.port));
    fs::write(dir.join("vault.hcl"), shown.replace("/etc/vault.d/", "./").replace("/run/vault/", "./")).unwrap();
    let mut command = test_support::programs::isolated(conda("vault").join("bin/vault"));
    command.args(["agent", "-config=vault.hcl"]).current_dir(dir).env("HOME", dir);
    (Running::logging(&mut command, None, &dir.join("vault.log")), port)
}

#[test]
fn the_token_file_is_reread_and_its_last_good_value_outlives_it() {
    let (consul, vault) = (Consul::start(), Vault::start());
    vault.put("sys/mounts/secret", &json!({"type": "kv"}));
    vault.put("secret/fw", &json!({"password": "hunter2"}));
    let mut sandbox = CtsSandbox::new(&consul);
    sandbox.driver = vault.block(&json!("{{ file `token` | trimSpace }}"), "");
    let file = sandbox.path().join("token");
    let issue = || {
        let token = vault.put("auth/token/create", &json!({"policies": ["agent"]}))["auth"]["client_token"].clone();
        fs::write(&file, token.as_str().unwrap()).unwrap();
        token
    };
    let first = issue();
    let env = format!("run_env {{ set {{ A = {} }} }}", template("secret/fw", "password"));
    let agent = sandbox.ready(&format!("task {{\n name = \"cmd\"\n command = [\"true\"]\n {env}\n {SERVICES}\n}}\n"));
    let checkpoint = agent.checkpoint("cmd");
    issue();
    vault.put("auth/token/revoke", &json!({"token": first}));
    consul.register("api", "api-1", "10.0.0.1");
    checkpoint.wait(1);
    fs::remove_file(&file).unwrap();
    consul.register("api", "api-2", "10.0.0.2");
    checkpoint.wait(2);
}
