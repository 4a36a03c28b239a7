//! A commit is copied over a module at the worst moments, and the device never gets a mixture of two commits.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

use serde_json::Value;
use test_support::{Mode, Site, eventually};

/// The device gets the variable, then a word from a second configuration file, and one from a template.
const MODULE: &str = r#"
variable "services" {}
variable "limit" {}
locals { rate = "${var.limit}${local.prefix}${file("${path.module}/unit")}" }
resource "terraform_data" "it" {
  triggers_replace = local.rate
  provisioner "local-exec" { command = "echo ${local.rate} >> 'SITE/device'" }
}
"#;
/// Runs the script `before-STEP` once, and then Terraform.
const TERRAFORM: &str = r#"#!/bin/sh
if [ -e "SITE/before-$1" ]; then mv "SITE/before-$1" SITE/script && sh SITE/script; fi
exec "$(command -v terraform || command -v tofu)" "$@"
"#;
const MEGA: &str = r#"echo 'locals { prefix = "M" }' > module/prefix.tf"#;
const FIVE: &str = "echo 'limit = 5' > net.tfvars";

#[test]
fn files_that_change_as_the_apply_starts_are_not_applied_with_the_old_variables() {
    let site = start(1, Mode::Quorum, "");
    let mut expected = vec!["5000kbit"];
    for (edit, limit, rate) in [
        (MEGA, 5, "5Mbit"),
        ("printf byte > module/unit", 6, "6Mbyte"),
        (r#"echo 'locals { prefix = "G" }' > module/override.tf"#, 7, "7Gbyte"),
        ("rm module/override.tf", 8, "8Mbyte"),
    ] {
        before(&site, "apply", &format!("{edit}; echo 'limit = {limit}' > net.tfvars"));
        run(&site);
        assert_eq!(device(&site), expected, "{edit}");
        reload(&site);
        expected.push(rate);
        assert_eq!(device(&site), expected, "{edit}");
    }
    site.end();
}

#[test]
fn files_that_change_as_the_plan_or_the_validation_starts_are_not_applied_with_the_old_variables() {
    for (step, keys) in [("plan", r#"policy { command = ["true"] }"#), ("validate", "")] {
        let site = start(1, Mode::Quorum, keys);
        shell(&site, "echo '# needs a validation' >> module/main.tf");
        before(&site, step, &format!("{MEGA}; {FIVE}"));
        run(&site);
        reload(&site);
        assert_eq!(device(&site), ["5000kbit", "5Mbit"], "{step}");
        site.end();
    }
}

#[test]
fn a_module_that_alone_changes_as_the_apply_starts_is_applied_as_a_new_revision() {
    let site = start(1, Mode::Quorum, "");
    before(&site, "apply", MEGA);
    run(&site);
    assert_eq!(device(&site), ["5000kbit", "5000Mbit"]);
    assert_eq!(task(&site)["events"][0]["revision_number"], 2);
    let left = test_support::files::files_with(site.path(), "quorate_module_has_changed = ");
    assert!(left.is_empty(), "{left:?}");
    site.end();
}

#[test]
fn a_data_file_that_changes_before_every_apply_does_not_stop_the_task() {
    let site = start(1, Mode::Quorum, "");
    before(&site, "apply", r#"printf s >> module/unit; cp "$0" "${0%/*}/before-apply""#);
    run(&site);
    assert_eq!(device(&site), ["5000kbit", "5000kbitss"]);
    site.end();
}

#[test]
fn without_stored_modules_only_a_combined_module_and_config_edit_requires_a_reload() {
    let site = start(2, Mode::Alive, "");
    shell(&site, "printf byte > module/unit");
    run(&site);
    shell(&site, &format!("{FIVE}; echo note > module/README.md"));
    run(&site);
    shell(&site, MEGA);
    // The request is rejected if the leader has already seen the files. Otherwise its run detects them.
    site.command(0, &["task", "run", "net"]);
    reload(&site);
    assert_eq!(device(&site), ["5000kbit", "5000kbyte", "5Mbyte"]);
    site.end();
}

/// Agents that have applied `5000kbit`. `keys`: more keys of the task.
fn start(agents: usize, mode: Mode, keys: &str) -> Site {
    let mut site = Site::new(agents, "calm", "5400ms", Vec::new());
    let root = site.path().display().to_string();
    let program = site.path().join("terraform");
    fs::write(&program, TERRAFORM.replace("SITE", &root)).unwrap();
    fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
    site.shape.mode = mode;
    site.shape.more = format!(
        r#"task {{ name = "net" module = "./module" variable_files = ["net.tfvars"] {keys} }}
        driver "terraform" {{
          path = "{root}/terraform"
          backend "local" {{ workspace_dir = "{root}/states" }}
        }}"#
    );
    for agent in 0..agents {
        fs::create_dir_all(site[agent].dir.join("module")).unwrap();
        fs::write(site[agent].dir.join("module/main.tf"), MODULE.replace("SITE", &root)).unwrap();
        fs::write(site[agent].dir.join("module/prefix.tf"), r#"locals { prefix = "k" }"#).unwrap();
        fs::write(site[agent].dir.join("module/unit"), "bit").unwrap();
        fs::write(site[agent].dir.join("net.tfvars"), "limit = 5000").unwrap();
    }
    site.bootstrap();
    eventually("the first run", || task(&site)["events"][0]["success"] == true);
    site
}

/// Has a script run in the leader's directory after the agent has started this step, and before Terraform reads a file.
fn before(site: &Site, step: &str, script: &str) {
    fs::write(site.path().join(format!("before-{step}")), format!("cd '{}'; {script}", site[0].dir.display())).unwrap();
}

fn shell(site: &Site, script: &str) {
    assert!(Command::new("sh").args(["-c", script]).current_dir(&site[0].dir).status().unwrap().success());
}

#[track_caller]
fn run(site: &Site) {
    let output = site.command(0, &["task", "run", "-wait", "net"]);
    assert!(output.status.success(), "{output:?}");
}

/// Waits until the task asks for a reload, and then until that is applied.
fn reload(site: &Site) {
    eventually("a reload is advised", || task(site)["sync"]["reason"]["command"] == "quorate reload");
    assert!(site.command(0, &["reload"]).status.success());
    eventually("the commit is applied", || task(site)["sync"]["state"] == "in-sync");
}

fn task(site: &Site) -> Value {
    let answer = site[0].get("/v1/cluster/tasks").filter(|answer| answer.status == 200);
    answer.map_or(Value::Null, |answer| answer.json::<Value>()["tasks"][0].clone())
}

fn device(site: &Site) -> Vec<String> {
    fs::read_to_string(site.path().join("device")).unwrap().lines().map(str::to_owned).collect()
}
