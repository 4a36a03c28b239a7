//! Plans awaiting approval across failovers, with a real Terraform. Needs `terraform` or `tofu` on the PATH. Profile
//! `calm`.

use std::path::PathBuf;

use serde_json::Value;
use test_support::{Site, eventually};

/// Each of these resources writes its name to a file when it is created.
fn resource(name: &str, made: &str) -> String {
    format!(
        r#"
resource "terraform_data" "{name}" {{
  input = "{name}"
  provisioner "local-exec" {{ command = "echo made {name} >> '{made}'" }}
}}
"#
    )
}

struct Net {
    site: Site,
    module: PathBuf,
    made: PathBuf,
}

impl Net {
    /// Starts three agents with one task. `more` is added to the task.
    fn found(more: &str, resources: &[&str]) -> Self {
        Self::found_in("", more, resources)
    }

    /// `in_cluster` is added to the block `cluster`.
    fn found_in(in_cluster: &str, more: &str, resources: &[&str]) -> Self {
        let mut site = Site::new(3, "calm", "5400ms", Vec::new());
        site.shape.in_cluster = String::from(in_cluster);
        let (module, made) = (site.path().join("module"), site.path().join("made"));
        std::fs::create_dir_all(&module).unwrap();
        site.shape.more = format!(
            "task {{\n  name = \"net\"\n  module = \"{}\"\n  {more}\n}}\ndriver \"terraform\" {{}}\n",
            module.display()
        );
        let net = Self { site, module, made };
        net.write(resources);
        let mut net = net;
        net.site.bootstrap();
        net
    }

    fn write(&self, resources: &[&str]) {
        let made = self.made.display().to_string();
        let text: String = resources.iter().map(|name| resource(name, &made)).collect();
        std::fs::write(self.module.join("main.tf"), format!("variable \"services\" {{}}\n{text}")).unwrap();
    }

    fn made(&self) -> Vec<String> {
        let text = std::fs::read_to_string(&self.made).unwrap_or_default();
        text.lines().map(str::to_owned).collect()
    }

    fn task(&self, agent: usize) -> Option<Value> {
        let answer = self.site[agent].get("/v1/cluster/tasks").filter(|answer| answer.status == 200)?;
        let tasks: Value = answer.json();
        tasks["tasks"].as_array()?.iter().find(|task| task["name"] == "net").cloned()
    }

    /// Waits for a plan whose ID is not in `but`.
    fn waits(&self, agent: usize, but: &[&str]) -> String {
        let mut id = String::new();
        eventually("a plan waits", || {
            let Some(task) = self.task(agent) else { return false };
            let plan = &task["plan"];
            let idle = task["activity"]["state"] == "idle" && plan["decision"].is_null();
            plan["id"].as_str().unwrap_or_default().clone_into(&mut id);
            idle && !id.is_empty() && !but.contains(&id.as_str())
        });
        id
    }

    fn decide(&self, agent: usize, what: &str, plan: &str) -> (u16, String) {
        let answer = self.site[agent].send("POST", &format!("/v1/tasks/net/{what}?plan={plan}"), None).unwrap();
        (answer.status, answer.body)
    }

    fn eventually_made(&self, lines: &[&str]) {
        eventually(&format!("{lines:?} is done"), || self.made() == lines);
    }

    /// Waits until there is no plan and the task is idle. Returns the outcome of its latest run.
    fn wait_idle(&self, agent: usize) -> String {
        let mut outcome = String::new();
        eventually("nothing waits", || {
            let Some(task) = self.task(agent) else { return false };
            task["events"][0]["outcome"].as_str().unwrap_or_default().clone_into(&mut outcome);
            task["activity"]["state"] == "idle" && task["plan"].is_null()
        });
        outcome
    }
}

#[test]
fn a_plan_survives_failover_and_is_applied_unchanged() {
    let mut net = Net::found("approval = \"always\"", &["one"]);
    let plan = net.waits(1, &[]);
    assert_eq!(net.made(), [""; 0]);
    let shown: Value = net.site[2].get("/v1/tasks/net/plan").unwrap().json();
    assert_eq!(shown["plan"]["summary"]["text"], "+1 ~0 -0", "{shown}");
    assert!(shown["text"].as_str().unwrap().contains("Plan: 1 to add, 0 to change, 0 to destroy."), "{shown}");
    assert_eq!(shown["changes"]["resource_changes"][0]["change"]["actions"][0], "create");
    assert_eq!(net.task(1).unwrap()["events"][0]["outcome"], "planned");

    net.site[0].kill();
    net.site.wait_leader(1, &[1, 2]);
    assert_eq!(net.waits(2, &[]), plan, "the same plan waits");
    let (status, text) = net.decide(2, "approve", "00000000-0000-0000-0000-000000000007");
    assert!(status == 409 && text.contains("is not the latest"), "{text}");
    let (status, text) = net.decide(2, "approve", &plan);
    assert_eq!(status, 202, "{text}");
    net.eventually_made(&["made one"]);
    assert_eq!(net.wait_idle(1), "success");
    let (status, text) = net.decide(2, "approve", &plan);
    assert!(status == 409 && text.contains("task 'net' has no plan awaiting approval"), "{text}");
    assert_eq!(net.site[2].get("/v1/tasks/net/plan").unwrap().status, 404);
    let event = net.task(2).unwrap()["events"][0].clone();
    assert!(event["asked_by"].as_str().unwrap().ends_with("through a3"), "{event}");

    // A failover creates no new plan if everything is applied.
    net.site[1].kill();
    net.site.start(0);
    net.site.wait_leader(0, &[0, 2]);
    assert_eq!(net.wait_idle(0), "success");
    assert_eq!(net.made(), ["made one"]);
    net.site.end();
}

#[test]
fn a_delegated_plan_survives_failover() {
    let more = "approval = \"always\"\n run_on { ids = [\"a3\"] }";
    let net = Net::found_in("executors = \"members\"", more, &["one"]);
    let plan = net.waits(1, &[]);
    net.site[0].kill_with_guardian();
    net.site.wait_leader(1, &[1, 2]);
    // The next leader checks the task, and the plan stays.
    eventually("the take-over is through", || {
        net.site[2].log().contains("skipping run: nothing has changed since the last apply or plan")
            || net.waits(1, &[]) != plan
    });
    assert_eq!(net.waits(2, &[]), plan, "the same plan waits");
    assert_eq!(net.decide(2, "approve", &plan).0, 202);
    net.eventually_made(&["made one"]);
    assert_eq!(net.wait_idle(1), "success");
    let changes = net.task(1).unwrap()["events"][0]["changes"].clone();
    assert_eq!(changes["resources"][0]["action"], "create", "the member has told the leader: {changes}");
    net.site.end();
}

#[test]
fn an_acknowledged_approval_survives_an_immediate_leader_crash() {
    let net = Net::found("approval = \"always\"", &["one"]);
    let plan = net.waits(0, &[]);
    assert_eq!(net.decide(1, "approve", &plan).0, 202);
    net.site[0].kill();
    net.site.wait_leader(1, &[1, 2]);
    eventually("it is applied", || !net.made().is_empty());
    // The plan is gone, whichever leader has applied it.
    net.wait_idle(1);
    // If the kill has interrupted the run after its effect and before Terraform could store it, the next leader applies
    // the plan again.
    let events = net.task(1).unwrap()["events"].clone();
    let interrupted = events.as_array().unwrap().iter().any(|event| event["outcome"] == "interrupted");
    let made = net.made();
    assert!(
        made.len() <= 1 + usize::from(interrupted) && made.iter().all(|line| line == "made one"),
        "{made:?} {events}"
    );
    net.site.end();
}

#[test]
fn an_outdated_plan_is_not_applied() {
    let net = Net::found("approval = \"always\"", &["one"]);
    let first = net.waits(0, &[]);
    // The module has changed since the plan.
    net.write(&["one", "two"]);
    assert_eq!(net.decide(1, "approve", &first).0, 202);
    let second = net.waits(0, &[&first]);
    assert_eq!(net.made(), [""; 0]);
    assert_eq!(net.decide(2, "approve", &second).0, 202);
    eventually("both are made", || net.made().len() == 2);
    assert_eq!(net.wait_idle(0), "success");

    // The state has changed since the plan, so Terraform itself rejects it.
    net.write(&["one", "two", "three"]);
    assert_eq!(net.site[1].send("POST", "/v1/tasks/net/run", None).unwrap().status, 202);
    let third = net.waits(0, &[&first, &second]);
    let pulled = net.site.command(1, &["state", "pull", "net"]);
    let mut state: Value = serde_json::from_slice(&pulled.stdout).unwrap();
    state["serial"] = Value::from(state["serial"].as_u64().unwrap() + 1);
    let file = net.site.path().join("pushed.tfstate");
    std::fs::write(&file, state.to_string()).unwrap();
    let pushed = net.site.command(1, &["state", "push", "net", file.to_str().unwrap()]);
    assert!(pushed.status.success(), "{}", String::from_utf8_lossy(&pushed.stderr));
    assert_eq!(net.decide(1, "approve", &third).0, 202);
    let fourth = net.waits(0, &[&first, &second, &third]);
    net.site[0].wait_log("the approved plan is out of date");
    assert_eq!(net.made().len(), 2);
    assert_eq!(net.decide(1, "approve", &fourth).0, 202);
    eventually("the third is made", || net.made().last().is_some_and(|line| line == "made three"));
    net.site.end();
}

#[test]
fn a_plan_is_not_applied_to_another_state_with_the_same_serial() {
    let net = Net::found("approval = \"destroy\"", &["one", "two"]);
    eventually("both are made", || net.made().len() == 2);
    net.wait_idle(0);
    net.write(&["one"]);
    assert_eq!(net.site[1].send("POST", "/v1/tasks/net/run", None).unwrap().status, 202);
    let plan = net.waits(0, &[]);
    let pull = || String::from_utf8(net.site.command(1, &["state", "pull", "net"]).stdout).unwrap();
    let (file, pushed) = (net.site.path().join("pushed.tfstate"), pull().replace("\"two\"", "\"other\""));
    std::fs::write(&file, &pushed).unwrap();
    let output = net.site.command(1, &["state", "push", "-force", "net", file.to_str().unwrap()]);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));

    net.site[0].kill();
    net.site.wait_leader(1, &[1, 2]);
    assert_eq!(net.waits(1, &[]), plan);
    assert_eq!(net.decide(1, "approve", &plan).0, 202);
    net.waits(1, &[&plan]);
    net.site[1].wait_log("an operator replaced the state");
    assert_eq!(pull(), pushed);
    net.site.end();
}

#[test]
fn changed_review_settings_invalidate_a_pending_plan_on_reload_but_not_on_failover() {
    let mut net = Net::found("approval = \"always\"", &["one"]);
    let first = net.waits(0, &[]);
    let files = net.site.shape.more.clone();
    let reload = |net: &mut Net, agent: usize, review: &str| {
        net.site.shape.more = files.replace("approval = \"always\"", review);
        net.site.configure(agent);
        assert!(net.site.command(agent, &["reload"]).status.success());
    };
    reload(&mut net, 0, "approval = \"always\"\n policy {\n command = [\"false\"]\n retries = 0\n }");
    assert_eq!(net.wait_idle(0), "failure");
    assert_eq!(net.decide(0, "approve", &first).0, 409);
    reload(&mut net, 0, "approval = \"always\"");
    let second = net.waits(0, &[&first]);

    // The next leader's configuration requires no approval, but may be outdated.
    reload(&mut net, 1, "");
    net.site[0].kill();
    net.site.wait_leader(1, &[1, 2]);
    net.site[1].wait_log("skipping run: nothing has changed");
    assert_eq!((net.waits(1, &[]), net.made()), (second, vec![]));
    // A reload applies an edit once that leader has had the files in effect.
    reload(&mut net, 1, "approval = \"always\"");
    reload(&mut net, 1, "approval = \"destroy\"");
    net.eventually_made(&["made one"]);
    assert_eq!(net.wait_idle(1), "success");
    net.site.end();
}

#[test]
fn a_rejected_plan_is_not_recreated_until_a_run_is_requested() {
    let net = Net::found("approval = \"always\"", &["one"]);
    let plan = net.waits(0, &[]);
    assert_eq!(net.decide(1, "reject", &plan).0, 200);
    let (status, text) = net.decide(1, "approve", &plan);
    assert!(status == 409 && text.contains("was rejected by"), "{text}");
    net.site[0].kill();
    net.site.wait_leader(1, &[1, 2]);
    eventually("it is still rejected", || {
        net.task(2).is_some_and(|task| task["plan"]["id"] == plan && task["plan"]["decision"]["approved"] == false)
    });
    assert_eq!(net.site[2].send("POST", "/v1/tasks/net/run", None).unwrap().status, 202);
    let second = net.waits(1, &[&plan]);
    assert_eq!(net.made(), [""; 0]);
    // This is how an operator does it.
    let show = net.site.command(2, &["task", "show", "net"]);
    let text = String::from_utf8_lossy(&show.stdout).into_owned();
    assert!(text.contains(&format!("+1 ~0 -0 awaiting approval, {second}")), "{text}");
    let list = net.site.command(2, &["task", "list"]);
    assert!(String::from_utf8_lossy(&list.stdout).contains("plan +1 ~0 -0 to approve"));
    let approve = net.site.command(2, &["task", "approve", "-auto-approve", "net"]);
    let text = String::from_utf8_lossy(&approve.stdout).into_owned();
    assert!(approve.status.success() && text.contains("Plan: 1 to add") && text.contains("was approved"), "{text}");
    net.eventually_made(&["made one"]);
    net.site.end();
}

#[test]
fn only_destructive_plans_wait_if_configured() {
    let net = Net::found("approval = \"destroy\"", &["one", "two"]);
    eventually("both are made without a word", || net.made().len() == 2);
    assert_eq!(net.wait_idle(0), "success");
    net.write(&["one"]);
    assert_eq!(net.site[1].send("POST", "/v1/tasks/net/run", None).unwrap().status, 202);
    let plan = net.waits(0, &[]);
    assert_eq!(net.made().len(), 2);
    // After a revert, a later run finds nothing to approve and the plan is discarded.
    net.write(&["one", "two"]);
    assert_eq!(net.site[1].send("POST", "/v1/tasks/net/run", None).unwrap().status, 202);
    assert_eq!(net.wait_idle(0), "success");
    assert_eq!(net.decide(1, "approve", &plan).0, 409);
    net.write(&["one"]);
    assert_eq!(net.site[1].send("POST", "/v1/tasks/net/run", None).unwrap().status, 202);
    let plan = net.waits(0, &[&plan]);
    assert_eq!(net.decide(1, "approve", &plan).0, 202);
    assert_eq!(net.wait_idle(0), "success");
    let pulled = net.site.command(1, &["state", "pull", "net"]);
    let state = String::from_utf8_lossy(&pulled.stdout).into_owned();
    assert!(state.contains("\"one\"") && !state.contains("\"two\""), "{state}");
    net.site.end();
}

#[test]
fn a_plan_is_applied_only_if_the_policy_command_accepts_it() {
    let dir = tempfile::tempdir().unwrap();
    let policy = dir.path().join("policy");
    let script = "#!/bin/sh\nplan=$(cat)\ncase $plan in\n*'\"name\":\"two\"'*) echo 'two is not allowed on fridays' >&2; exit \
                  1 ;;\nesac\n";
    std::fs::write(&policy, script).unwrap();
    std::fs::set_permissions(&policy, std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
    let more = format!("policy {{\n command = [\"{}\"]\n retries = 0\n }}", policy.display());
    let net = Net::found(&more, &["one", "two"]);
    eventually("the policy rejected", || {
        let task = net.task(0).unwrap_or_default();
        let error = task["events"][0]["error"].as_str().unwrap_or_default().to_owned();
        error.contains("the policy rejected the plan") && error.contains("two is not allowed on fridays")
    });
    assert_eq!(net.made(), [""; 0]);
    net.write(&["one"]);
    assert_eq!(net.site[1].send("POST", "/v1/tasks/net/run", None).unwrap().status, 202);
    net.eventually_made(&["made one"]);
    assert_eq!(net.wait_idle(0), "success");
    // The input of the policy is in no log.
    let run = net.task(0).unwrap()["events"][0]["id"].as_str().unwrap().to_owned();
    let log = net.site[0].get(&format!("/v1/runs/{run}/log")).unwrap().body;
    assert!(log.contains("policy: ") && !log.contains("resource_changes"), "{log}");
    let kept = net.site.path().join("a1");
    assert!(!files_below(&kept).iter().any(|file| file.ends_with("quorate.tfplan")), "no plan file stays");
    net.site.end();
}

fn files_below(dir: &std::path::Path) -> Vec<PathBuf> {
    let entries: Vec<PathBuf> = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect();
    entries.into_iter().flat_map(|path| if path.is_dir() { files_below(&path) } else { vec![path] }).collect()
}
