//! Values from files, the environment and Vault, and sensitive variables. Needs Terraform.

use std::path::Path;

use serde_json::json;
use test_support::Sandbox;
use test_support::files::files_with;

use super::runs::run_now;
use super::vault::Vault;

const FROM_FILE: &str = "file-Kq7vZ2";
const FROM_ENV: &str = "env-Wm4xT9";
const FROM_VAULT: &str = "vault-Bn8cR3";
const VAULT_TOKEN: &str = "hvs.Lp5sD1";

/// Writes a hash of its input to a file, which does not reveal the input.
const MODULE: &str = r#"variable "services" {}
variable "a" {}
variable "b" {}
variable "c" {}
variable "out" {}
resource "terraform_data" "proof" {
  triggers_replace = [sha256(var.a), sha256(var.b), sha256(var.c)]
  provisioner "local-exec" {
    command     = "printf %s \"$A|$B|$C\" | sha256sum > $OUT; echo $A $B $C"
    environment = { A = var.a, B = var.b, C = var.c, OUT = var.out }
  }
}
"#;

fn hash(texts: &[&str]) -> String {
    use std::fmt::Write as _;
    let digest = <sha2::Sha256 as sha2::Digest>::digest(texts.join("|").as_bytes());
    digest.iter().fold(String::new(), |mut text, byte| {
        write!(text, "{byte:02x}").unwrap();
        text
    })
}

fn proves(out: &Path, texts: &[&str]) -> bool {
    std::fs::read_to_string(out).is_ok_and(|found| found.starts_with(&hash(texts)))
}

#[test]
fn a_secret_is_visible_only_to_the_run_and_is_read_again_for_each_run() {
    let sandbox = Sandbox::new();
    let vault = Vault::new(VAULT_TOKEN, FROM_VAULT);
    sandbox.file("module/main.tf", MODULE);
    let file = sandbox.file("secret", format!("{FROM_FILE}\n"));
    sandbox.file("vault-token", VAULT_TOKEN);
    let out = sandbox.path("out");
    sandbox.file(
        "agent.hcl",
        format!(
            r#"id = "a1"
http_addr = "127.0.0.1:0"
log_level = "TRACE"
driver "terraform" {{ log = true }}
vault {{
  address = "http://{}"
  token   = file("vault-token")
}}
task {{
  name      = "net"
  module    = "./module"
  condition "schedule" {{ cron = "0 0 1 1 *" }}
  variables = {{
    a   = file("secret")
    b   = env("RUN_SECRET")
    c   = "{{{{ with secret \"kv/db\" }}}}{{{{ .Data.password }}}}{{{{ end }}}}"
    out = "\"{}\""
  }}
}}
"#,
            vault.addr,
            out.display()
        ),
    );
    let agent = sandbox.start_with_env(&["start", "-config-file", "agent.hcl"], &[("RUN_SECRET", FROM_ENV)]);
    agent.wait_leading();
    assert_eq!(agent.event("net")["success"], true, "{}", agent.log());
    assert!(proves(&out, &[FROM_FILE, FROM_ENV, FROM_VAULT]), "the module was given other values");

    let changed = "file-Zz9yX8";
    std::fs::write(&file, changed).unwrap();
    vault.change("vault-Jj6hG5");
    assert_eq!(run_now(&agent, &sandbox, "net")["success"], true, "{}", agent.log());
    assert!(proves(&out, &[changed, FROM_ENV, "vault-Jj6hG5"]));

    let shown = [
        agent.json("/v1/tasks").to_string(),
        agent.json("/v1/tasks/net").to_string(),
        agent.json("/v1/status/tasks?include=events").to_string(),
        agent.log(),
    ];
    let environ = |pid: u32| std::fs::read(format!("/proc/{pid}/environ")).unwrap();
    let environ = String::from_utf8_lossy(&environ(agent.pid())).into_owned();
    for secret in [FROM_FILE, changed, FROM_ENV, FROM_VAULT, "vault-Jj6hG5", VAULT_TOKEN] {
        for text in &shown {
            assert!(!text.contains(secret), "{secret} is shown:\n{text}");
        }
        assert!(!environ.contains(secret), "{secret} is in the environment of the agent");
        let mut found = files_with(&sandbox.path(""), secret);
        // The operator has put the secrets into these files.
        found.retain(|path| !["secret", "vault-token"].iter().any(|name| *path == sandbox.path(name)));
        assert_eq!(found, Vec::<std::path::PathBuf>::new(), "{secret}");
    }
    assert_eq!(agent.json("/v1/tasks/net")["task"]["variables"]["a"], r#"{{ file "secret" }}"#);
    assert!(agent.stop().success());
}

#[test]
fn an_unreadable_value_fails_the_run_with_its_location_and_a_later_run_finds_it() {
    let sandbox = Sandbox::new();
    let agent = sandbox.start(
        r#"task {
  name      = "cmd"
  command   = ["sh", "-c", "echo said $DB >&2; test \"$DB\" = right-''Pw1"]
  policy { retries = 0 }
  run_env { set { DB = file("missing") } }
}
"#,
    );
    agent.wait_leading();
    let checked = sandbox.run(&["config", "check", "-config-file", "agent.hcl"]);
    let checked = String::from_utf8_lossy(&checked.stdout).into_owned();
    assert!(checked.contains("task \"cmd\" cannot run") && checked.contains("file \"missing\""), "{checked}");
    let error = agent.event("cmd")["error"]["message"].to_string();
    for part in ["task \\\"cmd\\\"", "run_env.set.DB", "file \\\"missing\\\"", "No such file or directory"] {
        assert!(error.contains(part), "{part}: {error}");
    }
    sandbox.file("missing", "wrong-Pw0\n");
    let error = run_now(&agent, &sandbox, "cmd")["error"]["message"].to_string();
    assert!(error.contains("said (sensitive value)") && !error.contains("wrong-Pw0"), "{error}");
    sandbox.file("missing", "right-Pw1\n");
    let ran = run_now(&agent, &sandbox, "cmd");
    assert_eq!(ran["success"], true, "{ran}");
    for secret in ["wrong-Pw0", "right-Pw1"] {
        let found = files_with(&sandbox.path(""), secret);
        assert!(
            found.iter().all(|path| *path == sandbox.path("missing") || *path == sandbox.path("agent.hcl")),
            "{found:?}"
        );
        assert!(!agent.log().contains(secret));
    }
    assert!(agent.stop().success());
}

#[test]
fn a_sensitive_variable_is_never_shown() {
    let sandbox = Sandbox::new();
    sandbox.file("module/main.tf", MODULE);
    let out = sandbox.path("out");
    let config = format!(
        r#"task {{
  name      = "net"
  module    = "./module"
  condition "schedule" {{ cron = "0 0 1 1 *" }}
  sensitive_variables = ["a", "b"]
  variables = {{ a = "\"top-Hq2w\"", b = "\"top-Er4t\"", c = "\"open\"", out = "\"{}\"" }}
}}
"#,
        out.display()
    );
    let agent = sandbox.start(&config);
    agent.wait_leading();
    assert_eq!(agent.event("net")["success"], true, "{}", agent.log());
    assert!(proves(&out, &["top-Hq2w", "top-Er4t", "open"]));
    let task = &agent.json("/v1/tasks/net")["task"];
    assert_eq!(task["variables"]["a"], "(sensitive value)");
    assert_eq!(task["sensitive_variables"], json!(["a", "b"]));
    let (status, answer) = agent.post(
        "/v1/tasks",
        &json!({"task": {"name": "again", "module": "./module",
        "condition": {"schedule": {"cron": "0 0 1 1 *"}}, "variables": task["variables"]}})
        .to_string(),
    );
    assert_eq!(status, 400, "the placeholder is no value: {answer}");
    let found = files_with(&sandbox.path(""), "top-Hq2w");
    assert_eq!(found, [sandbox.path("agent.hcl")], "only where the operator wrote it");
    let declared = std::fs::read_to_string(sandbox.path("sync-tasks/net/variables.module.tf")).unwrap();
    assert_eq!(declared.matches("sensitive = true").count(), 2, "{declared}");
    sandbox.file("bad.hcl", config.replace("\"a\", \"b\"]", "\"a\", \"bb\"]"));
    let said = sandbox.run(&["config", "check", "-config-file", "bad.hcl"]);
    let said = String::from_utf8_lossy(&said.stdout).into_owned() + &String::from_utf8_lossy(&said.stderr);
    assert!(said.contains("the task has no variable \"bb\"") && !said.contains("top-Hq2w"), "{said}");
    assert!(agent.stop().success());
}

#[test]
fn a_secret_that_ansible_escapes_is_redacted_in_the_log_and_the_summary() {
    let sandbox = Sandbox::new();
    sandbox.file("secret", "p\u{e4}ss-Zr5hN8");
    sandbox.file("result", r#"fatal: [lb]: FAILED! => {"msg": "denied: p\u00e4ss-Zr5hN8"}"#);
    let agent = sandbox.start(
        r#"task {
  name = "lb"
  command = ["sh", "-c", "cat result; exit 2"]
  run_env { set { LOGIN = file("secret") } }
  policy { retries = 0 }
  condition "members" {}
}
"#,
    );
    agent.wait_leading();
    assert_eq!(agent.event("lb")["success"], false);
    let status = agent.json("/v1/cluster/tasks").to_string();
    assert!(status.contains("lb failed: denied: (sensitive value)") && !status.contains("Zr5hN8"), "{status}");
    let log = sandbox.run(&["task", "logs", &format!("-http-addr=http://{}", agent.addr), "lb"]);
    let log = String::from_utf8_lossy(&log.stdout);
    assert!(log.contains("denied: (sensitive value)") && !log.contains("Zr5hN8"), "{log}");
}
