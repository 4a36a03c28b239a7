//! Delegated runs during leader and member failures: runs of one task never overlap, and they continue where possible.

use std::path::Path;
use std::time::Duration;

use quorate::api::bodies::ClusterTaskBody;
use rustix::process::Signal;
use serde_json::json;
use test_support::{Site, eventually, new_key, until, within};

/// A task that runs for `milliseconds` on one of the members `ids`.
struct Shared {
    name: &'static str,
    milliseconds: u64,
    ids: &'static [&'static str],
}

/// Three agents that share the runs of these tasks. Each run writes the name of its executor to the resource.
fn shared(tasks: &[Shared]) -> Site {
    shared_at(Site::new(3, "lan", "3200ms", Vec::new()), tasks, "")
}

/// Like `shared`, on this site and with `more` appended to the configuration files.
fn shared_at(mut site: Site, tasks: &[Shared], more: &str) -> Site {
    site.shape.in_cluster = String::from("executors = \"members\"");
    site.shape.key = Some(new_key());
    for number in 0..3 {
        let mut shape = site.shape.clone();
        shape.more = String::from(more);
        for Shared { name, milliseconds, ids } in tasks {
            // All agents use the leader's definition of the task, so the script finds its executor from its own path.
            let who = "agent=${QUORATE_INPUT%/tasks/*}; agent=${agent##*/}";
            let (work, record) = (site.resource.work.display(), site.resource.record.display());
            let script = format!("{who}; exec {work} {record} $agent {milliseconds}");
            let command = ["bash", "-c", &script];
            let ids = ids.iter().map(|id| format!("\"{id}\"")).collect::<Vec<_>>().join(", ");
            let task = format!(
                "\ntask {{\n name = \"{name}\"\n command = {command:?}\n grace = \"1s\"\n run_on {{ ids = [{ids}] }}\n}}\n"
            );
            shape.more.push_str(&task);
        }
        site.configure_as(number, &shape);
        site[number].start();
    }
    (0..3).for_each(|number| site[number].wait_up());
    site.wait_leader(0, &[0, 1, 2]);
    site
}

/// Three agents for a test that counts the changes of the leader. Their lease outlasts the pauses of a busy machine.
fn calm_site() -> Site {
    Site::new(3, "calm", "5400ms", Vec::new())
}

/// Returns a site where the task `long` runs on this member until the test finishes the run.
fn with_run_to_adopt(executor: &'static [&'static str; 1]) -> Site {
    let site = shared_at(calm_site(), &[Shared { name: "long", milliseconds: 600_000, ids: executor }], "");
    assert_eq!(begun(&site, "long", 0), executor[0]);
    site
}

/// Waits until run `number` of the task is under way, and returns its executor.
fn begun(site: &Site, task: &str, number: usize) -> String {
    let mut agent = String::new();
    eventually(&format!("run {} of {task} is under way", number + 1), || {
        let runs = site.resource.runs_of(task);
        runs.get(number).is_some_and(|run| {
            agent.clone_from(&run.agent);
            true
        })
    });
    agent
}

fn number_of(site: &Site, id: &str) -> usize {
    (0..3).find(|number| site[*number].id == id).unwrap()
}

fn now(site: &Site, number: usize, name: &str) -> Option<ClusterTaskBody> {
    let answer = site[number].get(&format!("/v1/cluster/tasks?task={name}")).filter(|answer| answer.status == 200)?;
    answer.json::<quorate::api::bodies::ClusterTasksBody>().tasks.into_iter().next()
}

/// Waits until the leader reports that the latest run succeeded. Returns the run's epoch.
fn went_well(site: &Site, number: usize, task: &str) -> u64 {
    let mut epoch = 0;
    eventually(&format!("{} tells that {task} went well", site[number].id), || {
        let Some(task) = now(site, number, task) else { return false };
        let Some(event) = task.events.first().filter(|event| event.success) else { return false };
        epoch = event.epoch;
        true
    });
    epoch
}

#[test]
fn a_delegated_run_survives_failover_and_the_next_leader_records_its_result() {
    let site = with_run_to_adopt(&["a3"]);
    site[0].kill_with_guardian();
    site.wait_leader(1, &[1, 2]);
    site[1].wait_log("adopted run from the previous leader");
    site.resource.finish_runs();
    assert_eq!(went_well(&site, 1, "long"), 2);
    let runs = site.resource.runs_of("long");
    assert!(runs.len() == 1 && runs[0].ended && !runs[0].interrupted, "{runs:?}");
    let log = site.command(1, &["task", "logs", "long"]);
    let log = String::from_utf8_lossy(&log.stdout).into_owned();
    assert!(log.contains("by a3, epoch 1: take-over"), "the next leader has the whole log: {log}");
    site.end();
}

#[test]
fn an_executor_that_becomes_the_leader_stores_the_log_of_its_run_once() {
    let site = with_run_to_adopt(&["a2"]);
    site[0].kill_with_guardian();
    site[1].wait_log("adopted run from the previous leader");
    site.resource.finish_runs();
    went_well(&site, 1, "long");
    eventually("the log is stored", || crate::interrupted::runs(&site, 2, "long")[0]["log"]["open"] == false);
    let log = String::from_utf8(site.command(2, &["task", "logs", "long"]).stdout).unwrap();
    assert_eq!((log.matches("by a2, epoch 1").count(), log.matches(" success\n").count()), (1, 1), "{log}");
    site.end();
}

#[test]
fn a_reelected_leader_shows_the_full_log_of_a_run_that_its_successor_adopted() {
    let site = with_run_to_adopt(&["a3"]);
    assert!(site.command(0, &["step-down"]).status.success());
    site[1].wait_log("adopted run from the previous leader");
    site.resource.finish_runs();
    eventually("it has ended", || site.resource.runs_of("long")[0].ended);
    let log = |agent| String::from_utf8(site.command(agent, &["task", "logs", "long"]).stdout).unwrap();
    eventually("a2 has the end of the log", || log(1).ends_with(" success\n"));
    assert!(site[1].stop().success());
    site.wait_leader(0, &[0, 2]);
    eventually("a1 has it too", || log(0).ends_with(" success\n"));
    site.end();
}

#[test]
fn the_log_of_an_adopted_retry_has_all_attempts() {
    let site = Site::new(3, "calm", "1h", Vec::new());
    let (failed, gate) = (site.path().join("failed"), site.path().join("gate"));
    let script =
        "[ -e $0 ] || { touch $0; echo one; exit 1; }; echo two; until [ -e $1 ]; do sleep 0.05; done; echo three";
    let command = json!(["sh", "-c", script, failed, gate]);
    let task = format!("task {{\n name = \"t\"\n command = {command}\n run_on {{ ids = [\"a3\"] }}\n}}\n");
    let site = shared_at(site, &[], &task);
    let log = |agent| String::from_utf8(site.command(agent, &["task", "logs", "t"]).stdout).unwrap();
    eventually("the retry is under way", || log(0).ends_with("two\n"));
    assert!(site.command(0, &["step-down"]).status.success());
    site[1].wait_log("adopted run from the previous leader");
    std::fs::write(gate, "").unwrap();
    eventually("it has succeeded", || log(1).ends_with(" success\n"));
    let log = log(1);
    assert_eq!(
        log.lines().filter(|line| !line.starts_with("==>")).collect::<Vec<_>>(),
        ["one", "two", "three"],
        "{log}"
    );
    site.end();
}

#[test]
fn a_delegated_run_continues_when_the_leader_steps_down() {
    let site = with_run_to_adopt(&["a3"]);
    site.command(0, &["step-down"]);
    site.wait_leader(1, &[0, 1, 2]);
    site.command(1, &["step-down"]);
    site.wait_leader(0, &[0, 1, 2]);
    site[0].wait_log("adopted run from the previous leader");
    site.resource.finish_runs();
    // The epoch grew twice.
    assert_eq!(went_well(&site, 0, "long"), 3);
    let runs = site.resource.runs_of("long");
    assert!(runs.len() == 1 && runs[0].ended, "{runs:?}");
    site.end();
}

#[test]
fn an_adopted_run_stays_cancelled() {
    let site = with_run_to_adopt(&["a3"]);
    site[0].kill_with_guardian();
    site.wait_leader(1, &[1, 2]);
    site[1].wait_log("adopted run from the previous leader");
    assert!(site.command(2, &["task", "cancel", "long"]).status.success());
    site.command(1, &["step-down"]);
    site[2].wait_log("not run after failover: its latest run was canceled");
    assert_eq!(site.resource.runs_of("long").len(), 1);
    site.end();
}

#[test]
fn a_run_restarts_immediately_on_another_agent_when_its_executor_is_killed() {
    let site = shared(&[Shared { name: "long", milliseconds: 3_000, ids: &["a2", "a3"] }]);
    let first = begun(&site, "long", 0);
    let died = test_support::resource::now();
    let number = number_of(&site, &first);
    site[number].kill();
    let second = begun(&site, "long", 1);
    assert_ne!(second, first);
    let runs = site.resource.runs_of("long");
    println!("killed agent of a run: the next one begins after {:.3} s", runs[1].first - died);
    assert!(runs[0].interrupted, "{runs:?}");
    assert_eq!(went_well(&site, 0, "long"), 1);
    site.end();
}

#[test]
fn a_run_on_a_frozen_executor_never_overlaps_with_its_replacement() {
    let site = shared(&[Shared { name: "long", milliseconds: 8_000, ids: &["a2", "a3"] }]);
    let first = begun(&site, "long", 0);
    let number = number_of(&site, &first);
    site[number].signal(Signal::STOP);
    // The run's authority, the adoption window, W, and a margin for a busy machine.
    within(Duration::from_secs(30), "it begins elsewhere", || site.resource.runs_of("long").len() == 2);
    let runs = site.resource.runs_of("long");
    assert!(runs[0].interrupted && runs[1].agent != first, "its guardian ended it: {runs:?}");
    site[number].signal(Signal::CONT);
    assert_eq!(went_well(&site, 0, "long"), 1);
    site.end();
}

#[test]
fn a_run_continues_when_its_executor_becomes_the_leader() {
    let site = with_run_to_adopt(&["a2"]);
    site[0].kill_with_guardian();
    site.wait_leader(1, &[1, 2]);
    site[1].wait_log("adopted run from the previous leader");
    site.resource.finish_runs();
    assert_eq!(went_well(&site, 1, "long"), 2);
    let runs = site.resource.runs_of("long");
    assert!(runs.len() == 1 && runs[0].ended, "{runs:?}");
    site.end();
}

#[test]
fn a_delegated_run_can_be_canceled_and_is_reassigned_on_executor_shutdown() {
    let site = shared(&[
        Shared { name: "long", milliseconds: 600_000, ids: &["a3"] },
        Shared { name: "moves", milliseconds: 3_000, ids: &["a2", "a3"] },
    ]);
    assert_eq!(begun(&site, "long", 0), "a3");
    let answer = site[1].send("POST", "/v1/tasks/long/cancel", None).unwrap();
    assert_eq!(answer.status, 202, "{}", answer.body);
    eventually("it is cancelled", || {
        let task = now(&site, 0, "long");
        task.and_then(|task| task.events.first().cloned()).is_some_and(|event| !event.success)
    });
    assert!(site.resource.runs_of("long")[0].interrupted);
    went_well(&site, 0, "moves");
    let before = site.resource.runs_of("moves").len();
    assert_eq!(site[0].send("POST", "/v1/tasks/moves/run", None).unwrap().status, 202);
    let first = begun(&site, "moves", before);
    let number = number_of(&site, &first);
    site[number].signal(Signal::TERM);
    let second = begun(&site, "moves", before + 1);
    assert_ne!(first, second);
    assert!(site[number].wait_end().success());
    eventually("the next one ends", || site.resource.runs_of("moves").last().is_some_and(|run| run.ended));
    site.end();
}

/// Runs the task once more, which must happen on `a3`.
fn runs_once_more(site: &Site, task: &str) {
    let before = site.resource.runs_of(task).len();
    assert_eq!(site[0].send("POST", &format!("/v1/tasks/{task}/run"), None).unwrap().status, 202);
    assert_eq!(begun(site, task, before), "a3");
}

#[test]
fn a_member_that_was_restarted_while_its_old_runs_were_ending_gets_runs_again() {
    // The guardian of the old process sends its message long after the new process has started.
    let slow_to_stop = "\ntask {\n name = \"deaf\"\n command = [\"bash\", \"-c\", \"trap '' INT TERM; echo up; sleep 600; sleep 600\"]\n \
                    grace = \"3s\"\n run_on { ids = [\"a3\"] }\n}\n";
    let short = Shared { name: "short", milliseconds: 100, ids: &["a3"] };
    let mut site = shared_at(Site::new(3, "lan", "3200ms", Vec::new()), &[short], slow_to_stop);
    assert_eq!(begun(&site, "short", 0), "a3");
    eventually("it ignores signals", || {
        String::from_utf8_lossy(&site.command(0, &["task", "logs", "deaf"]).stdout).lines().any(|line| line == "up")
    });
    site[2].kill();
    site[2].start();
    site[2].wait_up();
    site[0].wait_log("run terminated because its agent process exited");
    runs_once_more(&site, "short");
    went_well(&site, 0, "short");
    site.end();
}

#[test]
fn a_canceled_run_terminates_even_if_leader_requests_do_not_reach_its_executor() {
    let long = Shared { name: "long", milliseconds: 600_000, ids: &["a3"] };
    let site = shared_at(Site::on_hosts(3, "lan", "3200ms", Vec::new()), &[long], "");
    assert_eq!(begun(&site, "long", 0), "a3");
    site.net.as_ref().unwrap().block_control_connections(2, 0);
    assert_eq!(site[0].send("POST", "/v1/tasks/long/cancel", None).unwrap().status, 202);
    eventually("it is cancelled", || {
        let task = now(&site, 0, "long");
        task.and_then(|task| task.events.first().cloned()).is_some_and(|event| !event.success)
    });
    assert!(site.resource.runs_of("long")[0].interrupted);
    site.end();
}

const MODULE: &str = r#"
variable "services" {}
variable "made" {}
resource "terraform_data" "first" {
  provisioner "local-exec" {
    command     = "echo first >> \"$MADE\"; sleep 5"
    environment = { MADE = var.made }
  }
}
resource "terraform_data" "second" {
  depends_on = [terraform_data.first]
  provisioner "local-exec" {
    command     = "echo second >> \"$MADE\""
    environment = { MADE = var.made }
  }
}
"#;

/// The cluster keeps the state. The run writes it under the old and the new leader, with one lock.
#[test]
fn an_apply_continues_under_the_next_leader_and_saves_its_state() {
    let mut site = Site::new(3, "lan", "3200ms", Vec::new());
    let (module, made) = (site.path().join("module"), site.path().join("made"));
    std::fs::create_dir_all(&module).unwrap();
    std::fs::write(module.join("main.tf"), MODULE).unwrap();
    site.shape.in_cluster = String::from("executors = \"members\"");
    site.shape.more = format!(
        "task {{\n name = \"net\"\n module = \"{}\"\n variables = {{ made = \"\\\"{}\\\"\" }}\n run_on {{ ids = [\"a3\"] }}\n}}\n",
        module.display(),
        made.display(),
    );
    site.bootstrap();
    let lines = |made: &Path| std::fs::read_to_string(made).unwrap_or_default();
    until("the apply is under way", || lines(&made) == "first\n");
    site[0].kill_with_guardian();
    site.wait_leader(1, &[1, 2]);
    assert_eq!(went_well(&site, 1, "net"), 2);
    assert_eq!(lines(&made), "first\nsecond\n", "everything is made once");
    let state = site[2].get("/v1/cluster/state").unwrap().json::<serde_json::Value>();
    let text = state.to_string();
    assert!(text.contains("\"task\":\"net\"") && text.contains("\"errored\":[]"), "{text}");
    assert_eq!(site[1].send("POST", "/v1/tasks/net/run", None).unwrap().status, 202);
    until("it runs again", || now(&site, 1, "net").is_some_and(|task| task.events.len() == 2));
    assert_eq!(lines(&made), "first\nsecond\n", "the state knows all of it: {}", json!(state));
    site.end();
}
