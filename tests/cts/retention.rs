//! What an agent keeps of providers, trace logs and state versions, and what it removes.

use std::fs;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::process::Output;

use serde_json::json;
use test_support::{Consul, stdout, until, wait_for};

use crate::harness::{CtsSandbox, conda, task};
use crate::providers::{add_packed_release, install_from, module};
use crate::state::{SERVICES, cluster};

pub(crate) fn cli(sandbox: &CtsSandbox, words: &str) -> Output {
    let mut command = sandbox.command(&words.split(' ').collect::<Vec<_>>());
    command.env("QUORATE_HTTP_ADDR", format!("http://127.0.0.1:{}", sandbox.port)).output().unwrap()
}

#[track_caller]
pub(crate) fn succeeds(sandbox: &CtsSandbox, words: &str) -> String {
    let output = cli(sandbox, words);
    assert!(output.status.success(), "{words}: {output:?}");
    stdout(&output)
}

#[track_caller]
fn deploy(sandbox: &CtsSandbox, keys: &str) -> String {
    fs::write(sandbox.path().join("task.hcl"), task("edge", "it", &format!("{keys}\n{SERVICES}"))).unwrap();
    succeeds(sandbox, "task deploy -auto-approve -task-file=task.hcl")
}

/// Writes the module `it`. Returns the mirror for its provider, and the parent of the task directories.
fn null_provider(sandbox: &mut CtsSandbox) -> (PathBuf, PathBuf) {
    let (mirror, tasks) = (sandbox.path().join("mirror"), sandbox.path().join("sync-tasks"));
    install_from(sandbox, &mirror, "");
    sandbox.module("it", &module("null", "resource \"null_resource\" \"it\" {}"));
    (mirror, tasks)
}

/// Returns the version of each provider binary below a directory, without following symlinks.
fn copies(dir: &Path) -> Vec<String> {
    let mut versions = Vec::new();
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            versions.extend(copies(&entry.path()));
        }
        versions.extend(entry.file_name().to_string_lossy().strip_prefix("terraform-provider-null_v").map(Into::into));
    }
    versions.sort();
    versions
}

#[test]
fn a_provider_stays_once_for_an_offline_rollback_and_goes_with_its_last_revision() {
    check_offline_rollback("");
}

/// For OpenTofu, the lock file also lists the provider under an address that nothing installs.
#[test]
fn an_offline_rollback_is_the_same_with_opentofu() {
    check_offline_rollback(&format!("path = {}", json!(conda("opentofu").join("bin"))));
}

fn check_offline_rollback(driver: &str) {
    let consul = Consul::start();
    let mut sandbox = CtsSandbox::new(&consul);
    let (mirror, tasks) = null_provider(&mut sandbox);
    sandbox.driver = format!("{}driver \"terraform\" {{ {driver} }}\n", sandbox.driver);
    let _agent = sandbox.serve(&cluster("id = \"a1\"\n"));
    let links = tasks.join(".standby-a1/edge/.terraform/providers/registry.terraform.io/hashicorp/null");
    let is_stored =
        |version: &str| copies(&tasks.join(".standby-a1/.quorate-providers/agent")).contains(&version.into());
    add_packed_release(&mirror, "3.1.0");
    deploy(&sandbox, "");
    until("the first release is prepared", || is_stored("3.1.0"));
    add_packed_release(&mirror, "3.2.0");
    succeeds(&sandbox, "task upgrade -auto-approve edge");
    until("the second release is prepared", || is_stored("3.2.0") && !links.join("3.1.0").exists());
    until("the first is stored once", || !copies(&tasks.join("edge")).contains(&"3.1.0".into()));

    fs::remove_dir_all(mirror.join("registry.terraform.io")).unwrap();
    succeeds(&sandbox, "task rollback -auto-approve edge");
    assert!(fs::read_to_string(sandbox.of("edge", ".terraform.lock.hcl")).unwrap().contains("3.1.0"));
    for edit in 0..9 {
        deploy(&sandbox, &format!("description = \"{edit}\""));
    }
    until("no revision needs the second release", || copies(&tasks) == ["3.1.0"]);
    until("the standby directory has one symlink", || fs::read_dir(&links).unwrap().count() == 1);
}

#[test]
fn a_provider_is_stored_once_without_another_run_and_a_waiting_plan_still_applies() {
    let consul = Consul::start();
    let mut sandbox = CtsSandbox::new(&consul);
    let (mirror, tasks) = null_provider(&mut sandbox);
    add_packed_release(&mirror, "3.1.0");
    let agent = sandbox.serve(&cluster(&task("edge", "it", &format!("approval = \"always\"\n{SERVICES}"))));
    let plan =
        wait_for("a plan waits", || agent.get("cluster/tasks")["tasks"][0]["plan"]["id"].as_str().map(String::from));
    until("only the store has a copy", || copies(&tasks.join("edge")).is_empty() && copies(&tasks) == ["3.1.0"]);

    fs::remove_dir_all(mirror.join("registry.terraform.io")).unwrap();
    assert_eq!(agent.call("POST", &format!("tasks/edge/approve?plan={plan}"), None).0, 202);
    succeeds(&sandbox, "task wait edge");
    assert_eq!(agent.get("cluster/state/edge")["resources"][0]["type"], "null_resource");
}

#[test]
fn a_run_installs_a_provider_again_if_the_store_was_removed() {
    let consul = Consul::start();
    let mut sandbox = CtsSandbox::new(&consul);
    let (mirror, tasks) = null_provider(&mut sandbox);
    add_packed_release(&mirror, "3.1.0");
    let config = cluster(&format!("id = \"a1\"\n{}", task("edge", "it", SERVICES)));
    let agent = sandbox.ready(&config);
    until("the task uses the store", || copies(&tasks.join("edge")).is_empty());
    assert!(agent.interrupt().success());
    fs::remove_dir_all(tasks.join(".standby-a1")).unwrap();
    let _agent = sandbox.serve(&format!("{config}\ndriver \"terraform\" {{ prepare_ahead = false }}"));
    succeeds(&sandbox, "task run -wait edge");
    assert_eq!(copies(&tasks), ["3.1.0"]);
}

#[test]
fn a_user_that_cannot_reach_the_store_keeps_its_own_provider() {
    let consul = Consul::start();
    let mut sandbox = CtsSandbox::new(&consul);
    let (mirror, tasks) = null_provider(&mut sandbox);
    add_packed_release(&mirror, "3.1.0");
    let private = sandbox.path().join("private");
    fs::DirBuilder::new().mode(0o700).create(&private).unwrap();
    let keys = format!("run_as = \"nobody\"\nworking_dir = {}\n{SERVICES}", json!(tasks));
    let config = format!("working_dir = {}\n{}", json!(private.join("work")), task("edge", "it", &keys));
    let _agent = sandbox.ready(&cluster(&config));
    until("the store has the provider", || copies(&private) == ["3.1.0"]);
    let leftover = tasks.join(".terraform/providers/registry.terraform.io/hashicorp/null/3.0.0");
    fs::create_dir(&leftover).unwrap();
    until("the directory is pruned", || !leftover.exists());
    assert_eq!(copies(&tasks), ["3.1.0"]);
    succeeds(&sandbox, "task run -wait edge");
}

#[test]
fn a_single_agent_removes_the_providers_of_a_destroyed_task() {
    let consul = Consul::start();
    let mut sandbox = CtsSandbox::new(&consul);
    let (mirror, tasks) = null_provider(&mut sandbox);
    add_packed_release(&mirror, "3.1.0");
    let leftover = sandbox.of("edge", ".terraform/providers/registry.terraform.io/hashicorp/null/3.0.0/linux_amd64");
    fs::create_dir_all(&leftover).unwrap();
    let _agent = sandbox.serve("");
    deploy(&sandbox, "");
    until("a release from before the upgrade is removed", || !leftover.exists());
    assert_eq!(copies(&tasks), ["3.1.0"]);
    succeeds(&sandbox, "task destroy -auto-approve -delete edge");
    until("the provider is removed", || copies(&tasks).is_empty());
    deploy(&sandbox, "");
    assert_eq!(copies(&tasks), ["3.1.0"]);
}

#[test]
fn a_task_that_is_never_confirmed_keeps_only_the_providers_of_its_last_plan() {
    let consul = Consul::start();
    let mut sandbox = CtsSandbox::new(&consul);
    let (mirror, tasks) = (sandbox.path().join("mirror"), sandbox.path().join("sync-tasks"));
    install_from(&mut sandbox, &mirror, "");
    let _agent = sandbox.serve("");
    fs::write(sandbox.path().join("task.hcl"), task("edge", "it", SERVICES)).unwrap();
    for version in ["3.1.0", "3.2.0"] {
        add_packed_release(&mirror, version);
        let constraint = format!("provider \"null\" {{ version = \"{version}\" }}");
        sandbox.module("it", &module("null", &constraint));
        let output = cli(&sandbox, "task deploy -task-file=task.hcl");
        assert!(copies(&tasks).contains(&version.into()), "{output:?}");
    }
    assert!(!succeeds(&sandbox, "task list").contains("edge"));
    until("the first release is removed", || copies(&tasks) == ["3.2.0"]);
}

#[test]
fn a_full_trace_log_is_rotated_before_the_next_run() {
    let consul = Consul::start();
    let mut sandbox = CtsSandbox::new(&consul);
    "driver \"terraform\" { persist_log = true }\n".clone_into(&mut sandbox.driver);
    let _agent = sandbox.ready(&task("edge", "addresses", SERVICES));
    let size = |name: &str| sandbox.of("edge", name).metadata().unwrap().len();
    for full in [7 << 20, 6 << 20] {
        fs::File::create(sandbox.of("edge", "terraform.log")).unwrap().set_len(full).unwrap();
        succeeds(&sandbox, "task run -wait edge");
        assert_eq!(size("terraform.log.1"), full);
        assert!((1..full).contains(&size("terraform.log")));
    }
}

/// Each attempt replaces the resource, and fails while the file `broken` exists.
const REPLACED: &str = r#"
variable "services" {}
resource "terraform_data" "pool" {
  triggers_replace = fileexists("../../broken")
  provisioner "local-exec" { command = "test ! -e ../../broken" }
}
"#;

#[test]
fn retries_count_a_resource_once_and_do_not_displace_the_last_good_state() {
    let consul = Consul::start();
    let sandbox = CtsSandbox::new(&consul);
    sandbox.module("it", REPLACED);
    let agent = sandbox.ready(&cluster(&task("edge", "it", SERVICES)));
    // The last successful run is not the one that wrote the state.
    succeeds(&sandbox, "task run -wait edge");
    let history = || agent.get("cluster/state/edge/history")["state"].clone();
    let (version, good) = (history()["current"].as_u64().unwrap(), agent.get("cluster/state/edge"));
    fs::write(sandbox.path().join("broken"), "").unwrap();
    wait_for("the history wraps around", || {
        assert!(!cli(&sandbox, "task run -wait edge").status.success());
        history()["current"].as_u64().filter(|current| *current > version + 10)
    });
    assert_eq!(agent.get(&format!("cluster/state/edge?version={version}")), good);
    assert_eq!(history()["last_applied"], version);
    let run = agent.get("runs?task=edge&outcome=failure")["runs"][0].clone();
    assert_eq!(run["changes"]["summary"]["destroy"], json!(1), "{run}");
}

#[test]
fn a_diff_shows_the_contents_of_templates_but_not_of_other_files() {
    let consul = Consul::start();
    let sandbox = CtsSandbox::new(&consul);
    let names = ["pool.tftpl", "acl.tpl", "key.pem"];
    let outputs = format!("locals {{ texts = [for it in {} : file(\"${{path.module}}/${{it}}\")] }}", json!(names));
    sandbox.module("it", &format!("variable \"services\" {{}}\n{outputs}\n"));
    let _agent = sandbox.serve("");
    let [_, diff] = ["old", "new"].map(|age| {
        for name in names {
            fs::write(sandbox.path().join("modules/it").join(name), format!("{age} {name}\n")).unwrap();
        }
        deploy(&sandbox, "")
    });
    assert_eq!(names.map(|name| diff.contains(&format!("+new {name}"))), [true, true, false], "{diff}");
}
