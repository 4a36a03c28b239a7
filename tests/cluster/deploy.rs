//! Deployments and rollbacks through a follower. Needs `terraform` or `tofu` on the PATH. Profile `calm`.

mod aliases;
mod checkout;
mod idle_timeout;
mod inspections;
mod outcomes;
mod pipeline;
mod programs;
mod repository;
mod values;

use std::time::Duration;

use serde_json::{Value, json};
use test_support::{Site, eventually};

use crate::manual::Net;

const MODULE: &str = r#"
variable "services" {}
variable "group" {}
variable "password" {}
resource "terraform_data" "it" {
  triggers_replace = ["EDITION", var.group]
  provisioner "local-exec" { command = "echo EDITION ${var.group} ${length(fileset(path.module, "*"))} >> RECORD" }
}
resource "terraform_data" "fails" {
  count = var.group == "failing" ? 1 : 0
  provisioner "local-exec" { command = "false" }
}
"#;

/// Runs `task deploy` with files that exist only during the command. The module counts its files.
fn deploy(net: &Net, flags: &str, edition: &str, group: &str) -> crate::manual::Said {
    let dir = tempfile::tempdir().unwrap();
    let (path, record) = (dir.path().display(), net.site.path().join("made").display().to_string());
    let task = format!(
        "task {{\n name = \"sent\"\n module = \"{path}\"\n variable_files = [\"{path}/values\"]\n \
         sensitive_variables = [\"password\"]\n grace = \"2s\"\n policy {{ retries = 0 }}\n}}\n"
    );
    let files = [
        ("main.tf", MODULE.replace("EDITION", edition).replace("RECORD", &record)),
        ("values", format!("group = \"{group}\"\npassword = \"hunter22\"\n")),
        ("task.hcl", task),
    ];
    for (name, text) in files {
        std::fs::write(dir.path().join(name), text).unwrap();
    }
    net.say(&format!("task deploy {flags} -task-file {path}/task.hcl"))
}

#[test]
fn an_uploaded_module_is_updated_in_place_and_the_next_leader_rolls_it_back() {
    let net = Net::found("");
    net.write("made", "");
    let created = deploy(&net, "-auto-approve", "one", "blue");
    assert!(
        created.out.contains("1 to add") && created.out.contains("has revision 1: applied successfully"),
        "{created:?}"
    );
    let planned: Value = serde_json::from_str(&deploy(&net, "-json", "two", "green").out).unwrap();
    let changes = json!([{"name": "module/main.tf"}, {"name": "variables.group"}]);
    assert_eq!((&planned["changes"], &planned["deployed"]), (&changes, &json!(false)));
    assert_eq!(deploy(&net, "-auto-approve", "${var.missing}", "red").code, 11);
    assert_eq!(net.record(), "one blue 1\n", "neither a plan nor an invalid module is applied");
    let changed = deploy(&net, "-auto-approve", "two", "green");
    assert!(changed.out.contains("1 to destroy") && changed.out.contains("Revision 1 -> 2"), "{changed:?}");

    let planned: Value = serde_json::from_str(&net.ok("task deploy -json net")).unwrap();
    let path = format!("/v1/tasks/net/deploy?plan={}", planned["id"].as_str().unwrap());
    net.write("names", "b");
    let refused = net.site[2].ask("POST", &path, Duration::from_mins(2)).unwrap();
    assert!(refused.status == 409 && refused.body.contains("changed since the plan"), "{}", refused.body);
    net.write("names", "a");
    assert_eq!(net.site[2].ask("POST", &path, Duration::from_mins(2)).unwrap().status, 200);

    net.site[0].kill();
    net.site.wait_leader(1, &[1, 2]);
    eventually("the new leader has the task", || net.task("sent")["activity"]["state"] == "idle");
    net.refused("task rollback -auto-approve sent 7", "task history sent");
    net.refused("task rollback sent", "no confirmation received");
    assert!(net.ok("task rollback -auto-approve sent").contains("has revision 3: applied successfully"));
    assert_eq!(net.record(), "one blue 1\ntwo green 1\none blue 1\n");
    assert!(net.site[1].dir.join("tasks/sent/main.tf").exists(), "each leader uses its own directory");
    let history = net.ok("task history sent");
    assert!(history.contains("rollback") && history.contains("variables.group\n"), "{history}");
    assert!(![history, changed.out, net.ok("task history -json sent")].concat().contains("hunter22"));

    assert_eq!(deploy(&net, "-auto-approve", "three", "failing").code, 11);
    let undone = net.ok("task rollback -auto-approve sent");
    assert!(
        undone.contains("has revision 5: applied successfully"),
        "half an apply is undone without approval: {undone}"
    );
    net.site.end();
}

#[test]
fn a_stale_plan_is_rejected_and_task_deploy_restores_the_config_file_definition() {
    let mut site = Site::new(1, "calm", "1h", Vec::new());
    let trail = site.path().join("audit.log");
    site.shape.more = format!(
        "audit {{ file = {trail:?} }}\ntask {{\n name = \"note\"\n command = [\"true\"]\n no_new_privs = true\n}}\n"
    );
    site.bootstrap();
    site.wait_all_succeeded(0);
    let post = |query: &str, body: &Value| {
        site[0].send("POST", &format!("/v1/tasks/note/deploy{query}"), Some(body)).unwrap().parts()
    };
    let task = |name: &str, description: &str| {
        let command = ["grep", "-q", "NoNewPrivs:.1", "/proc/self/status"];
        json!({"task": {"name": name, "description": description, "command": command, "condition": {}}})
    };
    let plan =
        |description| format!("?plan={}", post("?run=inspect", &task("note", description)).1["id"].as_str().unwrap());
    let (first, second) = (plan("first"), plan("second"));
    let (status, deployed) = post(&second, &json!({}));
    assert_eq!((status, &deployed["ran"]), (200, &json!(true)), "the run is still confined: {deployed}");
    assert_eq!(post(&first, &json!({})).0, 409, "another deployment has won");
    for (query, body) in [("?run=inspekt", json!({})), ("", json!({"taks": {}})), ("", task("other", ""))] {
        assert_eq!(post(query, &body).0, 400, "{query} {body}");
    }

    let description = || site[0].get("/v1/tasks/note").unwrap().json::<Value>()["task"]["description"].clone();
    assert!(site.command(0, &["reload"]).status.success());
    assert_eq!(description(), "second");
    assert!(site.command(0, &["task", "deploy", "-auto-approve", "note"]).status.success());
    assert_eq!(description(), "");
    assert!(site.command(0, &["task", "history", "note"]).status.success());
    for part in [r#""before":{"revision":2},"after":{"revision":3}"#, "task.history"] {
        eventually(part, || std::fs::read_to_string(&trail).unwrap().contains(part));
    }
    site.end();
}

impl Net {
    /// Replaces the module on the agents' disk. It notes this edition and the text of the file `value`.
    fn edit_module(&self, edition: &str) {
        let module = r#"
variable "services" {}
variable "password" { default = "" }
data "terraform_remote_state" "outside" {
  backend = "local"
  config  = { path = "DIR/value" }
}
resource "terraform_data" "note" {
  triggers_replace = "EDITION ${data.terraform_remote_state.outside.outputs.value}"
  provisioner "local-exec" { command = "echo ${self.triggers_replace} >> DIR/made" }
}
"#;
        let dir = self.site.path().display().to_string();
        self.write("module/main.tf", &module.replace("EDITION", edition).replace("DIR", &dir));
    }

    fn set_value(&self, value: &str) {
        let outputs = json!({"value": {"type": "string", "value": value}});
        self.write("value", &json!({"version": 4, "serial": 1, "lineage": "l", "outputs": outputs}).to_string());
    }

    /// Plans the leader's configuration files and returns the plan ID.
    fn plan(&self) -> String {
        serde_json::from_str::<Value>(&self.ok("task deploy -json net")).unwrap()["id"].as_str().unwrap().to_owned()
    }

    fn confirm(&self, id: &str) -> u16 {
        self.site[2].ask("POST", &format!("/v1/tasks/net/deploy?plan={id}"), Duration::from_mins(2)).unwrap().status
    }
}

#[test]
fn a_deployment_applies_the_values_and_the_files_of_the_plan_that_was_confirmed() {
    let net = Net::found("");
    net.write("made", "");
    net.edit_module("one");
    net.set_value("shown");
    let first = net.plan();
    net.set_value("later");
    net.edit_module("two");
    assert_eq!(net.confirm(&first), 200);
    assert_eq!(net.record(), "one shown\n");
    net.ok("task run -wait net");
    assert_eq!(net.record(), "one shown\ntwo later\n", "an edit since the plan counts with the next run");

    net.set_value("first");
    let first = net.plan();
    net.set_value("second");
    let second = net.plan();
    assert_eq!(net.confirm(&first), 200);
    assert!(net.record().ends_with("two first\n"), "each plan has its own id: {}", net.record());
    net.ok("task terraform net -- state mv module.net.terraform_data.note module.net.terraform_data.other");
    net.ok("task terraform net -- state mv module.net.terraform_data.other module.net.terraform_data.note");
    assert_eq!(net.confirm(&second), 409, "an operator changed the state");
    net.site.end();
}

#[test]
fn the_module_of_a_created_task_takes_effect_again_once_an_operator_selects_it() {
    let net = Net::found("");
    net.write("made", "");
    net.set_value("x");
    net.edit_module("one");
    let dir = net.site.path().display();
    net.write("task.hcl", &format!("task {{\n name = \"sent\"\n module = \"{dir}/module\"\n}}\n"));
    net.ok(&format!("task create -auto-approve -task-file {dir}/task.hcl"));
    net.edit_module("two");
    net.ok(&format!("task deploy -auto-approve -task-file {dir}/task.hcl"));
    net.ok("task rollback -auto-approve sent");
    net.ok("task run -wait sent");
    assert_eq!(net.record(), "one x\ntwo x\none x\n");
    net.edit_module("three");
    net.ok("task run -wait sent");
    assert_eq!(net.record(), "one x\ntwo x\none x\n");
    net.ok("task deploy -auto-approve sent");
    net.edit_module("four");
    net.ok("task run -wait sent");
    assert_eq!(net.record(), "one x\ntwo x\none x\nthree x\nfour x\n");
    net.site.end();
}

impl Net {
    /// Writes a task with this value of its variable `v`, and returns the command that deploys it.
    fn sending(&self, value: &str, more: &str) -> String {
        let dir = self.site.path().display();
        let head = format!("name = \"net\"\n module = \"{dir}/module\"\n variables = {{ v = \"\\\"{value}\\\"\" }}");
        self.write("task.hcl", &format!("task {{\n {head}\n {more}\n}}\n"));
        format!("task deploy -task-file {dir}/task.hcl")
    }

    /// Replaces the module by one that runs this command whenever its text changes.
    fn set_command(&self, command: &str, more: &str) {
        let module = r#"
variable "services" {}
variable "v" {}
resource "terraform_data" "note" {
  triggers_replace = "COMMAND"
  provisioner "local-exec" { command = "${self.triggers_replace} >> RECORD" }
}
"#;
        let record = self.site.path().join("made").display().to_string();
        self.write("module/main.tf", &(module.replace("COMMAND", command).replace("RECORD", &record) + more));
        self.write("made", "");
    }
}

#[test]
fn plans_are_delegated_when_the_leader_is_ineligible_for_the_task() {
    let mut net = Net { site: Site::new(3, "calm", "5400ms", Vec::new()) };
    "executors = \"members\"".clone_into(&mut net.site.shape.in_cluster);
    net.site.bootstrap();
    net.site.wait_all_succeeded(0);
    std::fs::create_dir(net.site.path().join("module")).unwrap();
    net.set_command("echo ${var.v}", "");
    let nowhere = net.sending("nowhere", "run_on { ids = [\"mistyped\"] }");
    net.refused(&(nowhere + " -auto-approve"), "none is available");

    let member = &net.site[1];
    std::fs::write(member.dir.join("device"), "reached").unwrap();
    net.set_command("echo ${var.v} ${file(\"../../device\")}", "");
    for value in ["one", "two"] {
        let said = net.ok(&(net.sending(value, &format!("run_on {{ ids = [{:?}] }}", member.id)) + " -auto-approve"));
        assert!(said.contains(&format!("echo {value} reached")), "{said}");
    }
    assert!(net.ok("task logs net").contains("using the plan shown by the deployment"));
    assert!(net.ok("task rollback -json net").contains("echo one reached"));
    assert!(net.ok("task inspect net").contains("No changes"));
    assert_eq!(net.record(), "one reached\ntwo reached\n", "a plan applies nothing");

    net.set_command("echo ${file(\"../../device\")}", "");
    std::fs::write(member.dir.join("device"), "x".repeat(1 << 20)).unwrap();
    let long = net.ok(&(net.sending("", &format!("run_on {{ ids = [{:?}] }}", member.id)) + " -json"));
    assert!(long.contains("its beginning is missing"));
    net.site.end();
}

#[test]
fn an_inspection_does_not_change_the_archive_of_a_pending_plan() {
    let home = tempfile::tempdir().unwrap();
    let net = Net::found_with("", &crate::standby::mirror(home.path()));
    let archive = r#"
data "archive_file" "it" {
  type                    = "tar.gz"
  source_content          = var.v
  source_content_filename = "value"
  output_path             = "it.tar.gz"
}
"#;
    net.set_command("tar -xOf ${data.archive_file.it.output_path}", archive);
    net.ok(&(net.sending("approved", "approval = \"always\"") + " -auto-approve"));
    net.ok(&(net.sending("previewed", "") + " -json"));
    net.ok("task approve -auto-approve net");
    eventually("the plan is applied", || !net.record().is_empty());
    assert_eq!(net.record(), "approved");
    net.site.end();
}

#[test]
fn a_rejected_plan_and_a_conflicting_secret_change_are_not_stored() {
    let net = Net::found("policy { command = [\"sh\", \"-c\", \"! grep -q forbidden\"] }");
    net.set_command("echo ${var.v}", "");
    net.refused(&(net.sending("forbidden", "") + " -auto-approve"), "the policy rejected");
    let secret = |value, flag| net.ok(&(net.sending(value, "sensitive_variables = [\"v\"]") + flag));
    assert!(secret("secret-one", " -auto-approve").contains("Revision 1 -> 2"));
    let plans = ["secret-two", "secret-three"].map(|it| serde_json::from_str::<Value>(&secret(it, " -json")).unwrap());
    assert_eq!(plans.map(|plan| net.confirm(plan["id"].as_str().unwrap())), [200, 409]);
    assert_eq!(net.record(), "secret-one\nsecret-two\n");
    net.site.end();
}
