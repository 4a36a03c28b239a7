//! The state of a task follows the configuration, even if the task's directory records another backend. No resource is
//! created twice.

use std::fs;
use std::path::Path;

use serde_json::json;
use test_support::{Consul, free_port, until, wait_for};

use crate::harness::{CtsSandbox, task};
use crate::retention::succeeds;

/// The state key of CTS and single agents.
pub(crate) const KEY: &str = "consul-terraform-sync/terraform-env:edge";

/// Returns how many times the task's resources were created.
pub(crate) fn made(sandbox: &CtsSandbox) -> usize {
    fs::read_to_string(sandbox.path().join("counted")).unwrap_or_default().lines().count()
}

fn directory(sandbox: &CtsSandbox) -> std::path::PathBuf {
    sandbox.path().join("sync-tasks")
}

/// Starts the agent and asserts that the task succeeds without creating anything. Returns the current state version in
/// the cluster, if any.
#[track_caller]
pub(crate) fn runs(sandbox: &CtsSandbox, tasks: &str, what: &str) -> Option<u64> {
    let agent = sandbox.ready(tasks);
    let checkpoint = agent.checkpoint("edge");
    until("the run is accepted", || agent.call("POST", "tasks/edge/run", None).0 == 202);
    let is_idle = || agent.get("cluster/tasks")["tasks"][0]["activity"]["state"] == "idle";
    until(what, || !checkpoint.events().is_empty() && is_idle());
    let events = checkpoint.events();
    assert!(events.iter().all(|event| event["success"] == true), "{what}: {events:#?}");
    assert_eq!(made(sandbox), 1, "{what}: created once");
    let stored = agent.get("cluster/state/edge/history")["state"]["current"].as_u64();
    assert!(agent.interrupt().success(), "{what}");
    stored
}

/// Starts the agent, waits until a run fails, and returns its error.
#[track_caller]
fn fails(sandbox: &CtsSandbox, tasks: &str) -> String {
    let agent = sandbox.serve(tasks);
    let newest = || agent.events("edge").first().cloned().filter(|event| event["success"] == false);
    let event = wait_for("a run fails", newest);
    assert!(agent.interrupt().success());
    event["error"]["message"].to_string()
}

pub(crate) fn cluster(tasks: &str) -> String {
    format!(
        "high_availability {{\n cluster {{\n name = \"edge\"\n gossip {{\n bind = \"127.0.0.1:{}\"\n }}\n }}\n}}\n{tasks}",
        free_port()
    )
}

pub(crate) const SERVICES: &str = "condition \"services\" {\n names = [\"api\"]\n }";

fn in_consul(path: &str, more: &str) -> String {
    format!("driver \"terraform\" {{\n  backend \"consul\" {{\n    path = \"{path}\"\n    {more}\n  }}\n}}\n")
}

/// The first run initializes the directory for the cluster and fails before any state exists.
#[test]
fn a_task_without_a_state_runs_after_a_failed_first_run() {
    let consul = Consul::start();
    consul.register("api", "api-1", "10.0.0.1");
    let sandbox = CtsSandbox::new(&consul);
    // Every Terraform version detects this error only after `init`.
    sandbox.module("invalid", "variable \"services\" {}\nresource \"terraform_data\" \"it\" { unknown = 1 }\n");
    fails(&sandbox, &cluster(&task("edge", "invalid", SERVICES)));
    let note = fs::read_to_string(directory(&sandbox).join("edge/.terraform/terraform.tfstate")).unwrap();
    assert!(note.contains("\"http\""), "{note}");
    assert!(
        runs(&sandbox, &cluster(&task("edge", "counted", SERVICES)), "the next run looks in Consul again").is_some()
    );
}

#[test]
fn state_migrates_to_the_configured_backend_from_any_working_directory() {
    let consul = Consul::start();
    consul.register("api", "api-1", "10.0.0.1");
    let mut sandbox = CtsSandbox::new(&consul);
    let single = task("edge", "counted", SERVICES);
    let broken = cluster(&task("edge", "no-services", SERVICES));
    let disabled = cluster(&task("edge", "counted", &format!("enabled = false\n {SERVICES}")));
    let cluster = cluster(&single);
    assert_eq!(runs(&sandbox, &single, "a single agent keeps the state where CTS does"), None);
    assert_eq!(consul.keys("consul-terraform-sync/"), [KEY]);

    // The first leader has a new directory.
    let (of_cts, dir) = (sandbox.path().join("of-cts"), directory(&sandbox));
    fs::rename(&dir, &of_cts).unwrap();
    fs::remove_dir_all(sandbox.path().join("quorate-data")).unwrap();
    let agent = sandbox.ready(&disabled);
    let (code, plan) = agent.enable("edge", true, "?run=inspect");
    assert!(code == 200 && plan.to_string().contains("No changes."), "{plan}");
    let (_, stored) = agent.call("GET", "cluster/state/edge/history", None);
    assert!(!stored.to_string().contains("serial"), "an inspection stores nothing in the cluster: {stored}");
    assert!(agent.interrupt().success());
    drop(agent);
    fs::remove_dir_all(sandbox.path().join("quorate-data")).unwrap();
    assert_eq!(runs(&sandbox, &cluster, "a cluster takes over the state of CTS"), Some(1));

    // The next leader has the directory that CTS left.
    replace(&dir, &of_cts);
    assert_eq!(runs(&sandbox, &cluster, "the directory of CTS does not count any more"), Some(1));

    // Move the state out of the cluster and back, each time on an agent with a new or an old directory.
    let (code, log) = sandbox.start(&single, &["-once"]);
    assert!(code != 0 && log.contains("quorate state pull edge"), "without the data of the cluster: {log}");
    assert_eq!(runs(&sandbox, &cluster, "the state is still in the cluster"), Some(1));
    assert_eq!(runs(&sandbox, &single, "a single agent takes the state back to Consul"), None);
    fs::remove_dir_all(&dir).unwrap();
    assert_eq!(runs(&sandbox, &cluster, "a cluster takes the state from Consul again"), Some(2));
    fs::remove_dir_all(&dir).unwrap();
    sandbox.driver = in_consul("other", "");
    assert_eq!(runs(&sandbox, &cluster, "a backend is configured, and the directory is new"), None);
    assert_eq!(consul.keys("other"), ["other-env:edge"]);
    fs::remove_dir_all(&dir).unwrap();
    runs(&sandbox, &cluster, "another agent finds it there");

    // A directory that used a different backend does not overwrite the newer state.
    replace(&dir, &of_cts);
    runs(&sandbox, &cluster, "the directory of CTS does not replace the state in another backend");

    // The next backend does not work at first. The state stays where it is, and is found there later.
    sandbox.driver = in_consul("third", "address = \"127.0.0.1:1\"");
    fails(&sandbox, &cluster);
    sandbox.driver = in_consul("third", "");
    runs(&sandbox, &cluster, "the state is moved after a failed move");
    assert_eq!(consul.keys("third"), ["third-env:edge"]);

    // Back and forth. Terraform does not copy the states of other tasks.
    let foreign = r#"{"version": 4, "terraform_version": "1.0.0", "serial": 1, "lineage": "f",
                      "outputs": {"a": {"value": "1", "type": "string"}}, "resources": []}"#;
    consul.put_key("other-env:foreign", foreign);
    sandbox.driver = in_consul("other", "");
    fails(&sandbox, &broken);
    sandbox.driver = in_consul("third", "");
    runs(&sandbox, &cluster, "a configuration returns");
    assert_eq!(consul.keys("third"), ["third-env:edge"]);

    // Only the cluster knows the path of the state.
    fs::remove_dir_all(&dir).unwrap();
    consul.delete_key(KEY);
    sandbox.driver.clear();
    assert_eq!(runs(&sandbox, &cluster, "a new directory finds the state at the path of the last run"), Some(3));
}

/// Each run has a new directory, as on another agent.
#[test]
fn a_new_backend_path_migrates_state_and_a_server_without_the_state_holds_the_task() {
    let (consul, empty) = (Consul::start(), Consul::start());
    consul.register("api", "api-1", "10.0.0.1");
    let mut sandbox = CtsSandbox::new(&consul);
    let tasks = cluster(&task("edge", "counted", SERVICES));
    let alias = format!("address = {:?}", consul.address().replace("127.0.0.1", "localhost"));
    for (path, address) in [("old", ""), ("new", ""), ("old", ""), ("old", &alias)] {
        sandbox.driver = in_consul(path, address);
        runs(&sandbox, &tasks, &sandbox.driver);
        fs::remove_dir_all(directory(&sandbox)).unwrap();
    }

    sandbox.driver = in_consul("old", &format!("address = {:?}", empty.address()));
    let agent = sandbox.serve(&tasks);
    until("the task is held", || agent.get("cluster/tasks")["tasks"][0]["holds"][0]["reason"] == "state-not-found");
    until("its run has failed", || agent.events("edge")[0]["success"] == false);
    assert_eq!((agent.call("POST", "tasks/edge/run", None).0, made(&sandbox)), (409, 1));
    let address = format!("-http-addr=http://127.0.0.1:{}", sandbox.port);
    assert!(sandbox.command(&["state", "dismiss", &address, "edge"]).status().unwrap().success());
    until("the task begins again without a state", || made(&sandbox) == 2);
}

/// The last run has the directory of an agent that missed the backend change.
#[test]
fn a_task_that_was_destroyed_and_deleted_starts_again_without_the_state_in_its_first_backend() {
    let consul = Consul::start();
    consul.register("api", "api-1", "10.0.0.1");
    let mut sandbox = CtsSandbox::new(&consul);
    let (config, first_directory) = (cluster(""), sandbox.path().join("first"));
    fs::write(sandbox.path().join("task.hcl"), task("edge", "counted", SERVICES)).unwrap();
    let deploy = "task deploy -auto-approve -task-file=task.hcl";
    sandbox.driver = in_consul("old", "");
    let agent = sandbox.ready(&config);
    succeeds(&sandbox, deploy);
    assert!(agent.interrupt().success());
    fs::rename(directory(&sandbox), &first_directory).unwrap();

    sandbox.driver = in_consul("new", "");
    sandbox.configure(&config);
    let agent = sandbox.spawn();
    agent.wait_up(1);
    succeeds(&sandbox, "task run -wait edge");
    assert_eq!(made(&sandbox), 1);
    succeeds(&sandbox, "task destroy -auto-approve -delete edge");
    assert!(agent.interrupt().success());

    replace(&directory(&sandbox), &first_directory);
    let _agent = sandbox.ready(&config);
    succeeds(&sandbox, deploy);
    assert_eq!(made(&sandbox), 2);
}

/// Each run has a new directory, as on another agent, and writes a new version.
#[test]
fn switching_back_to_a_server_with_outdated_state_holds_the_task() {
    let (first, second) = (Consul::start(), Consul::start());
    let mut sandbox = CtsSandbox::new(&first);
    let counted = fs::read_to_string(sandbox.path().join("modules/counted/main.tf")).unwrap();
    sandbox.module("changing", &(counted + "resource \"terraform_data\" \"each_run\" { input = uuid() }\n"));
    let tasks = cluster(&task("edge", "changing", SERVICES));
    let copy = |from: &Consul, to: &Consul| to.put_key("p-env:edge", &from.get("kv/p-env:edge?raw").to_string());
    let use_server = |sandbox: &mut CtsSandbox, consul: &Consul| {
        sandbox.driver = in_consul("p", &format!("address = {:?}\ngzip = false", consul.address()));
        fs::remove_dir_all(directory(sandbox)).ok();
    };
    use_server(&mut sandbox, &first);
    runs(&sandbox, &tasks, "the first server");
    copy(&first, &second);
    use_server(&mut sandbox, &second);
    runs(&sandbox, &tasks, "the second server has a current copy");

    use_server(&mut sandbox, &first);
    let agent = sandbox.serve(&tasks);
    until("the task is held", || {
        agent.call("POST", "tasks/edge/run", None);
        agent.get("cluster/tasks")["tasks"][0]["holds"][0]["reason"] == "state-not-found"
    });
    assert!(agent.interrupt().success());
    drop(agent);
    copy(&second, &first);
    runs(&sandbox, &tasks, "the first server has a current copy");
}

#[test]
fn the_suggested_commands_migrate_a_renamed_tasks_state_from_its_previous_backend() {
    let consul = Consul::start();
    for (old, new) in [("one", String::new()), ("two", in_consul("three", ""))] {
        let mut sandbox = CtsSandbox::new(&consul);
        sandbox.driver = in_consul(old, "gzip = false");
        runs(&sandbox, &cluster(&task("edge", "counted", SERVICES)), "the old name");
        sandbox.driver = new;
        let agent = sandbox.serve(&cluster(&task("border", "counted", SERVICES)));
        until("the task is held", || agent.get("cluster/tasks")["tasks"][0]["holds"][0]["reason"] == "renamed");
        let address = format!("-http-addr=http://127.0.0.1:{}", sandbox.port);
        let state = |verb, last| sandbox.command(&["state", verb, &address, "edge", last]).output().unwrap();
        let refusal = String::from_utf8(state("move", "border").stderr).unwrap();
        assert!(refusal.split_whitespace().collect::<Vec<_>>().join(" ").contains("state push edge FILE"), "{refusal}");
        let file = sandbox.path().join("edge.tfstate");
        fs::write(&file, consul.get(&format!("kv/{old}-env:edge?raw")).to_string()).unwrap();
        for done in [state("push", file.to_str().unwrap()), state("move", "border")] {
            assert!(done.status.success(), "{done:?}");
        }
        until("the task has run", || agent.events("border").iter().any(|event| event["success"] == true));
        assert_eq!(made(&sandbox), 1);
    }
}

#[test]
fn a_listed_state_that_was_locked_but_never_written_can_be_deleted() {
    let consul = Consul::start();
    consul.register("api", "api-1", "10.0.0.1");
    let sandbox = CtsSandbox::new(&consul);
    // This passes validation, and fails in the plan, which holds the lock.
    sandbox.module("invalid", "variable \"services\" {}\noutput \"it\" { value = var.services[\"missing\"] }\n");
    let agent = sandbox.serve(&cluster(&task("edge", "invalid", SERVICES)));
    until("a run fails", || !agent.events("edge").is_empty());
    assert_eq!(agent.enable("edge", false, "").0, 200);
    assert_eq!(agent.get("cluster/state")["states"][0]["task"], "edge");
    assert!(agent.get("cluster/state/edge/history")["state"]["current"].is_null());

    let address = format!("-http-addr=http://127.0.0.1:{}", sandbox.port);
    let delete = || sandbox.command(&["state", "delete", "-auto-approve", &address, "edge"]).status().unwrap();
    until("the state is deleted", || delete().success());
    assert_eq!(agent.get("cluster/state")["states"], json!([]));
    assert!(!delete().success());
}

#[test]
fn existing_cts_state_is_imported_once() {
    let consul = Consul::start();
    consul.register("api", "api-1", "10.0.0.1");
    let sandbox = CtsSandbox::new(&consul);
    let single = task("edge", "counted", SERVICES);
    assert_eq!(sandbox.start(&single, &["-once"]).0, 0);
    let agent = sandbox.ready(&cluster(&single));
    assert_eq!((agent.enable("edge", false, "").0, made(&sandbox)), (200, 1));
    let address = format!("-http-addr=http://127.0.0.1:{}", sandbox.port);
    assert!(sandbox.command(&["state", "delete", "-auto-approve", &address, "edge"]).status().unwrap().success());
    fs::remove_dir_all(directory(&sandbox)).unwrap();
    assert_eq!((agent.enable("edge", true, "?run=now").0, made(&sandbox)), (200, 2));
}

/// The first release joined `kv_path` and `terraform` without a slash. Each run has a new directory, as on another agent.
#[test]
fn a_state_at_the_path_of_the_first_release_is_found() {
    let consul = Consul::start();
    consul.register("api", "api-1", "10.0.0.1");
    let mut sandbox = CtsSandbox::new(&consul);
    let single = task("edge", "counted", SERVICES);
    sandbox.more = "kv_path = \"team\"".to_owned();
    sandbox.driver = in_consul("teamterraform", "");
    runs(&sandbox, &single, "the state is where the first release put it");

    sandbox.driver = "driver \"terraform\" {\n  backend \"consul\" {}\n}\n".to_owned();
    fs::remove_dir_all(directory(&sandbox)).unwrap();
    runs(&sandbox, &single, "the backend in Consul gets it");
    assert_eq!(consul.keys("team"), ["team/terraform-env:edge", "teamterraform-env:edge"]);

    consul.delete_key("team/terraform-env:edge");
    sandbox.driver.clear();
    fs::remove_dir_all(directory(&sandbox)).unwrap();
    fs::remove_dir_all(sandbox.path().join("quorate-data")).unwrap();
    assert_eq!(runs(&sandbox, &cluster(&single), "a cluster gets it"), Some(1));
}

#[test]
fn a_consul_lock_error_explains_that_the_lock_expires_automatically() {
    let consul = Consul::start();
    let sandbox = CtsSandbox::new(&consul);
    let agent = sandbox.ready(&task("edge", "counted", &format!("{SERVICES}\n policy {{ retries = 0 }}")));
    // Consul's lock API marks its keys with these flags.
    let session = consul.put("session/create", &json!({"LockDelay": "1ms"}))["ID"].as_str().unwrap().to_owned();
    consul.put(&format!("kv/{KEY}/.lock?acquire={session}&flags=3304740253564472344"), &json!(""));
    let run = || {
        let checkpoint = agent.checkpoint("edge");
        until("the run is accepted", || agent.call("POST", "tasks/edge/run", None).0 == 202);
        wait_for("the run ends", || checkpoint.events().pop())
    };
    for holder in ["apply@host", "init@host"] {
        let info = json!({"ID": session, "Who": holder, "Created": "2026-01-02T03:04:05Z"});
        consul.put_key(&format!("{KEY}/.lockinfo"), &info.to_string());
        let error = run()["error"].to_string();
        assert!(error.contains("expires by itself") && !error.contains("force-unlock"), "{error}");
        let obstacle = wait_for("the obstacle names the holder", || {
            let obstacles = agent.get("cluster/tasks")["tasks"][0]["obstacles"].as_array()?.clone();
            obstacles.into_iter().find(|it| it["name"] == "state-locked" && it["text"].to_string().contains(holder))
        });
        assert_eq!(obstacle["command"], "quorate task retry edge");
        // The next run must initialize the directory again.
        fs::remove_file(sandbox.of("edge", ".terraform/terraform.tfstate")).ok();
    }
    consul.put(&format!("session/destroy/{session}"), &json!(null));
    assert_eq!(run()["success"], true);
    assert_eq!(made(&sandbox), 1);
}

fn replace(dir: &Path, by: &Path) {
    fs::remove_dir_all(dir).unwrap();
    let copied = std::process::Command::new("cp").arg("-a").args([by, dir]).status().unwrap();
    assert!(copied.success());
}
