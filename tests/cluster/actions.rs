//! Terraform actions that fail or are interrupted after their resource is saved. Needs the newest Terraform.

use std::fs;
use std::os::unix::fs::symlink;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;
use test_support::programs::fetch;
use test_support::{stderr, until};

use crate::device::DeviceSite;

const MODULE: &str = r#"
resource "terraform_data" "candidate" {
  lifecycle {
    action_trigger {
      events  = [after_create]
      actions = [action.local_command.step["validate"], action.local_command.step["commit"], action.local_command.announce]
    }
  }
}
action "local_command" "step" {
  for_each = toset(["validate", "commit"])
  config {
    command   = "sh"
    arguments = ["DIR/device.sh", each.key]
    stdin     = sensitive("hunter2")
  }
}
action "local_command" "announce" {
  config {
    command   = "sh"
    arguments = ["DIR/device.sh", "announce"]
  }
}
"#;

/// Appends each completed step to the file `device`. A commit fails while `busy` exists, and hangs once if `slow` does.
const DEVICE: &str = r#"
if [ "$1" = commit ]; then
  if [ -e DIR/busy ]; then echo "another commit is in progress" >&2; exit 1; fi
  if rm DIR/slow 2>/dev/null; then cut -d ' ' -f 4 /proc/$PPID/stat > DIR/terraform-pid; exec sleep 600; fi
fi
echo "$1" >> DIR/device
"#;

const ALL_STEPS: &str = "validate\ncommit\nannounce\n";
const NO_RETRIES: &str = "policy { retries = 0 }";

/// Configures a cluster whose device has this fault.
fn configured(agents: usize, fault: &str, options: &str) -> DeviceSite {
    let mut net = DeviceSite::new(agents, "local", MODULE, options);
    let driver = format!("driver \"terraform\" {{ path = {} }}\n", json!(fetch("conda", &["terraform"]).join("bin")));
    net.site.shape.more += &driver;
    net.write("device.sh", DEVICE);
    net.write(fault, "");
    net
}

fn started(agents: usize, fault: &str, options: &str) -> DeviceSite {
    let mut net = configured(agents, fault, options);
    net.site.bootstrap();
    net
}

/// Waits until the commit hangs, and returns the Terraform process.
fn hanging_apply(net: &DeviceSite) -> Pid {
    until("the commit hangs", || net.read("terraform-pid").ends_with('\n'));
    Pid::from_raw(net.read("terraform-pid").trim().parse().unwrap()).unwrap()
}

/// Asserts that the task ends in sync, after a commit and then the action that follows it.
fn assert_committed(net: DeviceSite, agent: usize) {
    net.wait(agent, "in-sync", "success");
    assert!(net.read("device").ends_with("commit\nannounce\n"), "{}", net.read("device"));
    net.site.end();
}

#[test]
fn incomplete_actions_fail_the_task_until_a_run_repeats_them_in_order() {
    let net = started(1, "busy", "policy { retries = 1 }");
    let task = net.wait(0, "failing", "failure");
    assert!(task["holds"].is_null(), "{task}");
    assert!(!net.site.command(0, &["task", "wait", "-timeout", "1s", "net"]).status.success());
    assert!(net.run(0, "task inspect net").contains("quorate state dismiss net"));
    assert_eq!(net.read("device"), "validate\n");
    net.remove("busy");
    for _ in 0..2 {
        net.run(0, "task run -wait net");
        assert_eq!(net.read("device"), ALL_STEPS);
    }
    assert_committed(net, 0);
}

#[test]
fn the_next_leader_repeats_an_action_that_a_failover_interrupted() {
    let net = started(3, "slow", "grace = \"10s\"");
    hanging_apply(&net);
    net.site[0].kill();
    net.site.wait_leader(1, &[1, 2]);
    assert_committed(net, 1);
}

#[test]
fn another_executor_repeats_the_actions_of_a_delegated_run() {
    let mut net = configured(3, "busy", &format!("{NO_RETRIES}\n run_on {{ ids = [\"a2\", \"a3\"] }}"));
    net.site.shape.in_cluster = String::from("executors = \"members\"");
    net.site.bootstrap();
    let executor = net.wait(0, "failing", "failure")["events"][0]["agent"].take();
    net.run(0, &format!("drain {}", executor.as_str().unwrap()));
    net.remove("busy");
    net.run(0, "task run net");
    assert_ne!(net.wait(0, "in-sync", "success")["events"][0]["agent"], executor);
    assert_eq!(net.read("device"), ALL_STEPS);
    net.site.end();
}

#[test]
fn a_canceled_action_is_repeated_by_the_next_run() {
    let net = started(1, "slow", "grace = \"10s\"");
    hanging_apply(&net);
    net.run(0, "task cancel net");
    net.wait(0, "blocked", "cancelled");
    net.run(0, "task run net");
    assert_committed(net, 0);
}

#[test]
fn releasing_a_hold_keeps_the_pending_actions() {
    let net = started(1, "busy", "policy { retries = 0 lost_apply = \"hold\" }");
    net.wait(0, "failing", "failure");
    net.write("slow", "");
    net.remove("busy");
    net.run(0, "task run net");
    kill_process(hanging_apply(&net), Signal::KILL).unwrap();
    net.wait(0, "blocked", "failure");
    net.run(0, "state dismiss net");
    assert_committed(net, 0);
}

#[test]
fn each_repeated_action_needs_approval_and_can_be_dismissed() {
    let net = started(1, "busy", "approval = \"always\"");
    assert_eq!(net.wait(0, "needs-approval", "planned")["plan"]["summary"]["text"], "+1 ~0 -0, 3 actions");
    net.run(0, "task approve -auto-approve net");
    assert_eq!(net.wait(0, "needs-approval", "failure")["plan"]["summary"]["text"], "+0 ~0 -0, 1 action");
    let plan = net.site[0].json("/v1/tasks/net/plan");
    assert_eq!(plan["changes"]["action_invocations"][0]["address"], "module.net.action.local_command.step[\"commit\"]");
    assert!(!plan.to_string().contains("hunter2"), "{plan}");

    net.remove("busy");
    net.run(0, "task approve -auto-approve net");
    net.wait(0, "needs-approval", "planned");
    net.run(0, "state dismiss net");
    assert!(net.wait(0, "in-sync", "success")["plan"].is_null());
    assert_eq!(net.read("device"), "validate\ncommit\n");
    net.site.end();
}

#[test]
fn a_policy_can_reject_a_repeated_action() {
    let mut net = configured(1, "busy", "policy { retries = 0 command = [\"sh\", \"DIR/policy.sh\"] }");
    net.write("policy.sh", "! grep -c invoke_action_trigger");
    net.site.bootstrap();
    net.wait(0, "failing", "failure");
    net.remove("busy");
    assert!(!net.site.command(0, &["task", "run", "-wait", "net"]).status.success());
    assert_eq!(net.read("device"), "validate\n");
    net.write("policy.sh", "grep -c action_invocations");
    net.run(0, "task run -wait net");
    assert_committed(net, 0);
}

#[test]
fn removing_an_action_or_its_instance_ends_the_wait() {
    let net = started(1, "busy", NO_RETRIES);
    net.wait(0, "failing", "failure");
    let (module, _) = MODULE.split_once("action \"local_command\" \"announce\"").unwrap();
    let module = module.replace(", action.local_command.step[\"commit\"], action.local_command.announce", "");
    net.write_module(&module.replace(", \"commit\"", ""));
    net.run(0, "task run -wait net");
    net.wait(0, "in-sync", "success");
    assert_eq!(net.read("device"), "validate\n");
    net.site.end();
}

#[test]
fn once_mode_repeats_the_actions_of_its_previous_invocation() {
    let net = configured(1, "busy", "");
    net.write("once.hcl", &format!("working_dir = \"DIR/tasks\"\n{}", net.site.shape.more));
    let check_once = |succeeds: bool| {
        let mut command = test_support::quorate(&["start", "-once", "-config-file", "once.hcl"]);
        let output = command.current_dir(net.site.path()).output().unwrap();
        assert_eq!(output.status.success(), succeeds, "{}", stderr(&output));
    };
    check_once(false);
    assert_eq!(net.read("device"), "validate\n");
    net.remove("busy");
    for _ in 0..2 {
        check_once(true);
        assert_eq!(net.read("device"), ALL_STEPS);
    }
}

/// One resource for each line of the file `servers`. Creating one triggers a commit.
const SERVERS: &str = r#"
resource "terraform_data" "server" {
  for_each = toset(compact(split("\n", file("DIR/servers"))))
  lifecycle {
    action_trigger {
      events  = [after_create]
      actions = [action.local_command.register]
    }
  }
}
action "local_command" "register" {
  config {
    command   = "sh"
    arguments = ["DIR/device.sh", "commit"]
  }
}
"#;

/// conda-forge has no Terraform 1.16, so a script adds its behavior to 1.15.
#[test]
fn an_action_with_a_caller_is_repeated_only_for_its_own_resource() {
    let mut net = DeviceSite::new(1, "local", SERVERS, NO_RETRIES);
    let bin = net.site.path().join("bin");
    fs::create_dir(&bin).unwrap();
    fs::copy(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cluster/terraform-1.16.py"), bin.join("terraform")).unwrap();
    symlink(fetch("conda", &["terraform"]).join("bin/terraform"), net.site.path().join("real-terraform")).unwrap();
    let driver = format!("driver \"terraform\" {{ path = {} }}\n", json!(bin));
    net.site.shape.more += &driver;
    net.write("device.sh", DEVICE);
    net.write("servers", "a\n");
    net.site.bootstrap();
    net.wait(0, "in-sync", "success");
    let fails = || assert!(!net.site.command(0, &["task", "run", "-wait", "net"]).status.success());
    let fail_to_add = |servers: &str| {
        net.write("servers", servers);
        net.write("busy", "");
        fails();
        net.remove("busy");
    };
    let only_b = "module.net.terraform_data.server[\"b\"]\n";
    fail_to_add("a\nb\n");
    net.run(0, "task run -wait net");
    assert_eq!(net.read("callers"), only_b);

    net.write("destroys", "");
    fail_to_add("a\nb\nc\n");
    fails();
    let hold = net.wait(0, "blocked", "failure")["holds"][0].take();
    assert!(hold["reason"] == "unrepeatable-action" && hold["text"].as_str().unwrap().contains("[\"c\"]"), "{hold}");
    net.run(0, "state dismiss net");
    net.wait(0, "in-sync", "success");
    assert_eq!((net.read("callers").as_str(), net.read("device").as_str()), (only_b, "commit\ncommit\n"));
    net.site.end();
}
