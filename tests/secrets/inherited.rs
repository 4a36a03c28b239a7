//! Secrets that a run inherits from the agent's environment are redacted in logs and errors, and nowhere else.

use test_support::{Sandbox, eventually, stdout};

const MODULE: &str = r#"
variable "services" {}
variable "code" {}
output "zone" { value = "inherited-word-1" }
resource "terraform_data" "x" {
  for_each = toset(["inherited-word"])
  provisioner "local-exec" { command = "echo db=$DB_PASSWORD url=$DB_URL state=$TF_HTTP_PASSWORD flag=$USE_TOKEN login=$FW_LOGIN; exit ${var.code}" }
}
"#;
const TASKS: &str = r#"
id = "a1"
http_addr = "127.0.0.1:0"
task { name = "fails" module = "./m" variables = { code = 1 } policy { retries = 0 } }
task { name = "other" command = ["true"] enabled = false run_env { set = { LOGIN = env("FW_LOGIN") } } }
task { name = "exports" module = "./m" variables = { code = 0 } outputs = true }
task { name = "waits" module = "./m" variables = { code = 0 } approval = "always" }
task {
  name = "command"
  command = ["sh", "-c", "echo db=$DB_PASSWORD url=$DB_URL flag=$USE_TOKEN; exit 1"]
  run_env { names = ["DB_*", "USE_TOKEN"] }
  policy { retries = 0 }
}
"#;

#[test]
fn inherited_secrets_are_redacted_in_logs_and_errors_but_not_in_outputs_or_plans() {
    let sandbox = Sandbox::new();
    sandbox.file("m/main.tf", MODULE);
    let gossip = format!("bind = \"127.0.0.1:{}\" expect = 1", test_support::free_port());
    sandbox.file("agent.hcl", format!("{TASKS}high_availability {{ cluster {{ gossip {{ {gossip} }} }} }}"));
    let env = [
        ("DB_PASSWORD", "planted-password"),
        ("DB_URL", "postgres://app:planted-in-url@db/app"),
        ("FW_LOGIN", "planted-for-another-task"),
        ("USE_TOKEN", "true"),
        ("SORT_KEY", "inherited-word"),
    ];
    let agent = sandbox.start_with_env(&["start", "-config-file", "agent.hcl"], &env);
    agent.wait_leading();
    let address = format!("-http-addr={}", agent.addr);
    let show = |what: &str, task: &str| stdout(&sandbox.run(&["task", what, &address, task]));
    for (task, backend) in [("fails", " state=(sensitive value)"), ("command", "")] {
        let expected = format!("db=(sensitive value) url=postgres://app:(sensitive value)@db/app{backend} flag=true");
        for text in [agent.event(task)["error"]["message"].as_str().unwrap(), &show("logs", task)] {
            let words = text.split_whitespace().collect::<Vec<_>>().join(" ");
            assert!(words.contains(&expected) && !text.contains("planted"), "{task}: {text}");
        }
    }
    assert_eq!(agent.event("exports")["success"], true);
    assert!(show("outputs", "exports").contains("inherited-word-1"));
    eventually("the plan is unaltered", || show("plan", "waits").contains("x[\"inherited-word\"]"));
    let plan = stdout(&sandbox.run(&["task", "plan", "-json", &address, "waits"]));
    assert!(plan.contains("inherited-word") && !plan.contains("x[\\\"(sensitive"), "{plan}");
    assert!(!agent.log().contains("planted"));
    assert!(agent.stop().success());
}
