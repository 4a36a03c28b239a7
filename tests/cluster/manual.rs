//! Terraform's own commands on a task, and the destruction of its resources, through a follower. Needs `terraform` or
//! `tofu` on the PATH. Profile `calm`.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Command, Stdio};

use serde_json::Value;
use test_support::{Site, binary, eventually};

/// Each resource notes its creation and its destruction in the file `RECORD`. The file `SLOW` delays the destruction.
const MODULE: &str = r#"
variable "services" {}
variable "password" {}
resource "terraform_data" "it" {
  for_each = toset(split(",", file("NAMES")))
  provisioner "local-exec" { command = "echo made ${each.key} >> RECORD" }
  provisioner "local-exec" {
    when    = destroy
    command = "echo gone ${each.key} >> RECORD; while [ -e SLOW ]; do sleep 0.1; done"
  }
}
resource "terraform_data" "login" {
  input      = nonsensitive(sensitive(var.password))
  depends_on = [terraform_data.it]
}
"#;

/// Three agents and a module.
pub(crate) struct Net {
    pub(crate) site: Site,
}

/// What a command has printed.
#[derive(Debug)]
pub(crate) struct Said {
    pub(crate) code: i32,
    pub(crate) out: String,
    pub(crate) err: String,
}

impl Net {
    /// Starts the task `net` with the resource `a`. `more` is added to the task; `DIR` in it is the site's directory.
    pub(crate) fn found(more: &str) -> Self {
        Self::found_with(more, "")
    }

    /// Like `found`, with extra `blocks` in the configuration files.
    pub(crate) fn found_with(more: &str, blocks: &str) -> Self {
        let mut net = Self { site: Site::new(3, "calm", "5400ms", Vec::new()) };
        let path = |name: &str| net.site.path().join(name).display().to_string();
        let module = MODULE.replace("RECORD", &path("made")).replace("NAMES", &path("names"));
        std::fs::create_dir_all(path("module")).unwrap();
        net.write("module/main.tf", &module.replace("SLOW", &path("slow")));
        net.write("names", "a");
        net.site.shape.more =
            net.task_block("net", more) + &blocks.replace("DIR", &net.site.path().display().to_string());
        net.site.bootstrap();
        net.site.wait_all_succeeded(0);
        net
    }

    pub(crate) fn task_block(&self, name: &str, more: &str) -> String {
        let variables = "variables = { password = \"\\\"hunter22\\\"\" }\n  sensitive_variables = [\"password\"]";
        let block = format!(
            "task {{\n  name = \"{name}\"\n  module = \"DIR/module\"\n  grace = \"1s\"\n  {variables}\n  {more}\n}}\n"
        );
        block.replace("DIR", &self.site.path().display().to_string())
    }

    pub(crate) fn write(&self, name: &str, text: &str) {
        std::fs::write(self.site.path().join(name), text).unwrap();
    }

    pub(crate) fn record(&self) -> String {
        std::fs::read_to_string(self.site.path().join("made")).unwrap_or_default()
    }

    /// Returns a command for the last agent, which is always a follower.
    fn command(&self, line: &str) -> Command {
        let mut command = Command::new(binary());
        command.args(line.split(' ')).env("QUORATE_HTTP_ADDR", format!("http://{}", self.site[2].addr));
        command
    }

    pub(crate) fn say(&self, line: &str) -> Said {
        let output = self.command(line).output().unwrap();
        let text = |bytes| String::from_utf8(bytes).unwrap();
        Said { code: output.status.code().unwrap(), out: text(output.stdout), err: text(output.stderr) }
    }

    pub(crate) fn ok(&self, line: &str) -> String {
        let said = self.say(line);
        assert_eq!(said.code, 0, "{line}: {said:?}");
        said.out
    }

    pub(crate) fn refused(&self, line: &str, why: &str) {
        let said = self.say(line);
        assert!(said.code == 11 && said.err.contains(why), "{line}: {said:?}");
    }

    pub(crate) fn task(&self, name: &str) -> Value {
        serde_json::from_str(&self.say(&format!("task show -json {name}")).out).unwrap_or_default()
    }
}

#[test]
fn task_terraform_runs_terraform_subcommands_but_rejects_apply() {
    let net = Net::found("");
    let shown = net.ok("task terraform net -- state show module.net.terraform_data.login");
    assert!(shown.contains("(sensitive value)") && !shown.contains("hunter22"), "{shown}");
    net.refused("task terraform net -- apply", "use `quorate task retry`");

    net.write("names", "a,b");
    assert!(net.ok("task inspect net").contains("1 to add"));
    net.ok("task disable net");
    net.refused("task run net", "409 status code with error: task 'net' cannot run now: the task is disabled");
    assert!(
        net.ok("task terraform net -- import module.net.terraform_data.it[\"b\"] id-7").contains("Import successful")
    );
    let missing = net.say("task terraform net -- state rm module.net.terraform_data.none");
    assert!(missing.code == 1 && missing.err.contains("No matching objects"), "{missing:?}");
    assert_eq!(
        net.site[2].send("PATCH", "/v1/tasks/net", Some(&serde_json::json!({"enabled": true}))).unwrap().status,
        200
    );

    net.site[0].kill();
    net.site.wait_leader(1, &[1, 2]);
    net.site[1].wait_log("skipping run: nothing has changed since the last apply or plan");
    // Until its end is shown, that check is in the list of runs.
    eventually("the take-over is through", || net.task("net")["activity"]["state"] == "idle");
    assert_eq!(net.task("net")["status"], "successful");
    let runs: Value = net.site[2].get("/v1/runs").unwrap().json();
    let summary = |run: &Value| format!("{} {}", run["trigger"].as_str().unwrap(), run["exit_code"]);
    let runs: Vec<String> = runs["runs"].as_array().unwrap().iter().map(summary).collect();
    assert_eq!(runs, ["terraform 1", "terraform 0", "terraform 0", "take-over 0"]);

    net.write("names", "a,b,c");
    assert!(net.ok("task run -wait net").contains("Apply complete! Resources: 1 added"));
    assert_eq!(net.record(), "made a\nmade c\n", "b was imported");

    // An import with an edited module stores it as a revision.
    net.write("module/added.tf", "resource \"terraform_data\" \"added\" {}\n");
    net.ok("task terraform net -- import module.net.terraform_data.added id-8");
    net.site.end();
}

#[test]
fn destroy_applies_only_the_confirmed_plan_and_is_not_undone_by_failover() {
    let net = Net::found("policy {\n    command = [\"test\", \"!\", \"-e\", \"DIR/forbidden\"]\n    retries = 0\n  }");
    net.refused("task destroy net", "no confirmation received");

    // Another resource is created while the prompt is open.
    let piped = || Stdio::piped();
    let mut asking = net.command("task destroy net").stdin(piped()).stdout(piped()).stderr(piped()).spawn().unwrap();
    let mut lines = BufReader::new(asking.stdout.take().unwrap()).lines();
    assert!(lines.any(|line| line.unwrap().contains("destroy 2 resources of 'net'?")));
    net.write("names", "a,b");
    net.ok("task run -wait net");
    asking.stdin.take().unwrap().write_all(b"yes\n").unwrap();
    let answered = asking.wait_with_output().unwrap();
    assert!(String::from_utf8_lossy(&answered.stderr).contains("nothing was destroyed"), "{answered:?}");
    net.write("forbidden", "");
    net.refused("task destroy -auto-approve net", "the policy rejected the plan");
    std::fs::remove_file(net.site.path().join("forbidden")).unwrap();
    assert_eq!((net.record().as_str(), &net.task("net")["enabled"]), ("made a\nmade b\n", &Value::Bool(true)));

    net.write("slow", "");
    let destroying = net.command("task destroy -auto-approve net").stdout(piped()).stderr(piped()).spawn().unwrap();
    eventually("the destruction has begun", || net.record().contains("gone"));
    net.site[0].kill();
    assert_eq!(destroying.wait_with_output().unwrap().status.code(), Some(11));
    std::fs::remove_file(net.site.path().join("slow")).unwrap();
    eventually("the next leader shows the run", || net.task("net")["events"][0]["outcome"] == "interrupted");
    let task = net.task("net");
    assert!(task["enabled"] == false && task["events"][0]["trigger"] == "destroy", "{task}");

    let done: Value = serde_json::from_str(&net.ok("task destroy -auto-approve -delete -json net")).unwrap();
    assert!(done["destroyed"] == true && done["deleted"] == true, "{done}");
    assert!(net.task("net").is_null());
    net.refused("state pull net", "no such state");
    assert!(["gone a", "gone b"].iter().all(|line| net.record().contains(line)));
    assert_eq!(net.record().matches("made").count(), 2);
    net.site.end();
}

#[test]
fn a_task_that_a_reload_enables_during_its_destruction_is_not_deleted() {
    let mut net = Net::found("");
    net.write("slow", "");
    let mut destroy = net.command("task destroy -auto-approve -delete net");
    let destroying = destroy.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    eventually("the destruction has begun", || net.record().contains("gone"));
    for more in ["enabled = false", ""] {
        net.site.shape.more = net.task_block("net", more);
        net.site.configure(0);
        assert!(net.site.command(0, &["reload"]).status.success());
    }
    std::fs::remove_file(net.site.path().join("slow")).unwrap();
    let said = destroying.wait_with_output().unwrap();
    assert!(String::from_utf8_lossy(&said.stderr).contains("so it was not deleted"), "{said:?}");
    eventually("the task has its resource again", || net.task("net")["events"][0]["trigger"] == "reload");
    assert_eq!(net.record(), "made a\ngone a\nmade a\n");
    net.site.end();
}

#[test]
fn a_task_whose_state_was_repaired_in_a_pause_runs_afterwards_under_any_leader() {
    let net = Net::found("");
    for line in ["pause", "task disable net", "task terraform net -- taint module.net.terraform_data.it[\"a\"]"] {
        net.ok(line);
    }
    assert!(net.ok("task enable -auto-approve net").contains("when the cluster is resumed"));
    net.site[0].kill();
    net.site.wait_leader(1, &[1, 2]);
    net.ok("resume");
    eventually("the resource is replaced", || net.record().matches("made a").count() == 2);
    net.site.end();
}
