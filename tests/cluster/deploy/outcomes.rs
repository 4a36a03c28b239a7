//! What the commands that change a task report, compared with what the device has.

use serde_json::Value;
use test_support::eventually;

use super::checkout::{Checkout, module};

const FREEZE: &str = "window \"freeze\" {\n cron = \"0 * * * *\"\n duration = \"2h\"\n timezone = \"UTC\"\n}\n";
const DEPLOY: &str = "quorate task deploy -json -auto-approve -task-file tasks/edge.hcl";
const CREATE: &str = "quorate task create -auto-approve -task-file task.hcl";

#[test]
fn deploy_reports_each_outcome_and_rollback_respects_a_freeze() {
    let checkout = Checkout::found(FREEZE);
    for (script, more, code, outcome, words) in [
        ("echo good", "", 0, "applied", ""),
        ("echo typo", "never_in = [\"frieze\"]", 11, "refused", "nothing was changed"),
        ("false", "policy { retries = 0 }", 11, "failed", "stored, but the run failed"),
        ("echo frozen", "never_in = [\"freeze\"]", 11, "waiting", "stored, waiting to be applied"),
    ] {
        checkout.write_command("edge", script, more);
        let said = checkout.shell(code, DEPLOY);
        assert_eq!(serde_json::from_str::<Value>(&said.out).unwrap()["outcome"], outcome);
        let result = said.err.lines().find(|line| !line.to_lowercase().contains(" warning: "));
        assert!(result.unwrap_or_default().contains(words), "{said:?}");
    }
    assert!(
        checkout.shell(11, "quorate task rollback -auto-approve edge 1").err.contains("would bypass the closed window")
    );
    assert_eq!(checkout.lines("device"), ["good"]);
    assert_eq!(checkout.json(0, "quorate task rollback -json -auto-approve -force edge 1")["to"], 4);
    assert_eq!(checkout.lines("device"), ["good", "good"]);
    checkout.site.end();
}

#[test]
fn a_rollback_is_not_starved_by_a_continuously_running_task() {
    let checkout = Checkout::found("");
    checkout.write_command("edge", "echo good", "");
    checkout.shell(0, DEPLOY);
    let address = &checkout.site[0].addr;
    let run_again = format!("{} task run -http-addr=http://{address} edge >&2", test_support::binary().display());
    for (script, more) in [(run_again.as_str(), ""), ("false", "policy { retries = 100 }")] {
        checkout.write_command("edge", &format!("echo bad; {script}"), more);
        std::thread::scope(|scope| {
            scope.spawn(|| checkout.shell(if script == "false" { 11 } else { 0 }, DEPLOY));
            eventually("the bad revision runs", || checkout.lines("device").last().unwrap() == "bad");
            checkout.shell(0, "quorate task rollback -auto-approve edge 1");
        });
        assert_eq!(checkout.lines("device").last().unwrap(), "good");
    }
    checkout.site.end();
}

#[test]
fn a_rejected_revision_fails_each_request_and_sends_one_notification() {
    let notify = r#"notify "ops" {
  on      = ["failure", "recovery", "behind", "in-sync"]
  command = ["sh", "-c", "echo $(cat) >> DIR/notices"]
}"#;
    let checkout = Checkout::found(notify);
    checkout.write("value", "one");
    checkout.write("module/main.tf", &module("${file(\"DIR/value\")}"));
    checkout.write("task.hcl", "task {\n name = \"edge\"\n module = \"DIR/module\"\n policy { retries = 0 }\n}\n");
    checkout.shell(0, CREATE);
    checkout.write("module/typo.tf", "output \"port\" { value = var.prot }");
    assert!(checkout.shell(11, "quorate task run -wait edge").err.contains("was rejected"));
    checkout.write("value", "two");
    let said = checkout.shell(11, "quorate pause; quorate task run -wait -force edge");
    assert!(said.out.contains("prot"), "the revision is tried again: {said:?}");
    assert_eq!(checkout.lines("device"), ["one", "two"], "the earlier revision serves the request, with its -force");
    assert!(checkout.shell(11, "quorate resume; quorate task inspect edge").err.contains("prot"));
    assert_eq!(checkout.site[0].tasks().unwrap()["edge"].status, "errored");
    let metrics = checkout.site[0].get("/metrics").unwrap().body;
    assert!(metrics.contains("quorate_task_last_run_success{task=\"edge\"} 0"), "{metrics}");

    checkout.shell(0, "rm module/typo.tf; quorate task run -wait edge");
    eventually("the recovery is told", || checkout.lines("notices").concat().contains("recovered"));
    let notices = checkout.lines("notices");
    assert!(notices.len() == 2 && notices[0].contains("revision 2 was rejected"), "{notices:#?}");
    checkout.site.end();
}

#[test]
fn an_upgrade_applies_only_the_plan_that_it_has_shown() {
    let checkout = Checkout::found("");
    let rules = "resource \"terraform_data\" \"rule\" { count = file(\"DIR/count\") }\n";
    checkout.write("count", "2");
    checkout.write("module/main.tf", &(module("one") + rules));
    checkout.write("task.hcl", "task {\n name = \"edge\"\n module = \"DIR/module\"\n}\n");
    checkout.shell(0, CREATE);
    checkout.write("module/main.tf", &(module("two") + rules));
    let person = "until grep -qs 'Enter a value\\|Error' said; do sleep 0.1; done; printf 1 > count; echo yes";
    checkout.shell(11, &format!("({person}) | quorate task upgrade edge > said 2>&1"));
    assert!(checkout.lines("said").concat().contains("changed since the plan"));
    assert_eq!(checkout.lines("device"), ["one"]);
    checkout.shell(0, "echo yes | quorate task upgrade edge");
    assert_eq!(checkout.lines("device"), ["one", "two"]);
    checkout.site.end();
}
