//! Delegated runs as users see them: where a task runs, a drain, a task without an executor. Profile `calm`.

use quorate::api::bodies::{ClusterTaskBody, ClusterTasksBody, ExecutorBody, Executors};
use serde_json::{Value, json};
use test_support::{Site, eventually};

/// Three agents with these tasks that share the runs. Each agent has its own label `site`.
fn shared(tasks: &str) -> Site {
    let mut site = Site::new(3, "calm", "5400ms", Vec::new());
    site.shape.in_cluster = String::from("executors = \"members\"");
    for number in 0..3 {
        let mut shape = site.shape.clone();
        shape.more = format!("labels = {{ site = \"s{}\" }}\ncapacity = 2\n{tasks}", number + 1);
        site.configure_as(number, &shape);
        site[number].start();
    }
    (0..3).for_each(|number| site[number].wait_up());
    site.wait_leader(0, &[0, 1, 2]);
    eventually("all execute runs", || executors(&site, 0).len() == 3);
    site
}

fn task(name: &str, run_on: &str) -> String {
    format!("task {{\n name = \"{name}\"\n command = [\"true\"]\n run_on {{ {run_on} }}\n}}\n")
}

fn executors(site: &Site, number: usize) -> Vec<ExecutorBody> {
    let answer = site[number].get("/v1/cluster/executors").filter(|answer| answer.status == 200);
    answer.map_or_default(|answer| answer.json::<Executors>().executors)
}

fn now(site: &Site, number: usize, name: &str) -> Option<ClusterTaskBody> {
    let answer = site[number].get(&format!("/v1/cluster/tasks?task={name}")).filter(|answer| answer.status == 200)?;
    answer.json::<ClusterTasksBody>().tasks.into_iter().next()
}

/// Requests a run of the task.
fn run(site: &Site, number: usize, name: &str) {
    assert_eq!(site[number].send("POST", &format!("/v1/tasks/{name}/run"), None).unwrap().status, 202);
}

/// Waits until the task has run `times` times and is idle. Returns its last executor.
fn ran(site: &Site, number: usize, name: &str, times: usize) -> String {
    let mut place = String::new();
    eventually(&format!("{name} has run {times} times"), || {
        let Some(task) = now(site, number, name) else { return false };
        place = task.agent.unwrap_or_default();
        task.activity.state.as_str() == "idle" && task.events.iter().filter(|run| run.success).count() >= times
    });
    place
}

fn says(site: &Site, number: usize, words: &[&str]) -> String {
    let output = site.command(number, words);
    assert!(output.status.success(), "{words:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn placement_respects_constraints_and_drains_across_failover() {
    let pair = task("pair", "ids = [\"a2\", \"a3\"]");
    let site = &mut shared(&(task("third", "labels = { site = \"s3\" }") + &pair));
    assert_eq!(ran(site, 1, "third", 1), "a3");
    let home = ran(site, 1, "pair", 1);
    assert!(home == "a2" || home == "a3", "{home}");
    run(site, 2, "pair");
    assert_eq!(ran(site, 1, "pair", 2), home, "it stays where its directory is");

    let list = says(site, 1, &["task", "list"]);
    assert!(list.lines().next().unwrap().contains("WHERE") && list.contains("  a3 "), "{list}");
    let members = says(site, 1, &["members"]);
    assert!(members.contains("  0/2 ") && members.contains("    labels site=s3\n"), "{members}");
    let members: Value = serde_json::from_str(&says(site, 1, &["members", "-json"])).unwrap();
    assert_eq!(members["executors"][2]["labels"], json!({"site": "s3"}));

    // The request goes through a follower.
    let said = says(site, 2, &["drain", &home]);
    assert_eq!(said, format!("==> {home} is not accepting new runs; no runs are active\n"));
    run(site, 0, "pair");
    let other = ran(site, 1, "pair", 3);
    assert_ne!(other, home);
    assert!(says(site, 0, &["status"]).contains("0/2 drained"));

    site[0].kill();
    site.wait_leader(1, &[1, 2]);
    eventually("the next leader knows who executes runs", || {
        executors(site, 1).iter().filter(|it| it.here).count() == 2
    });
    let drained: Vec<String> = executors(site, 2).into_iter().filter(|it| it.drained).map(|it| it.id).collect();
    assert_eq!(drained, [home.as_str()]);
    let said = says(site, 1, &["drain", "-off", &home]);
    assert_eq!(said, format!("==> {home} accepts runs again\n"));
    assert!(executors(site, 1).iter().all(|it| !it.drained));

    // After a failover, each task is checked on its executor.
    eventually("the take-over is complete", || {
        ["third", "pair"]
            .iter()
            .all(|name| now(site, 1, name).is_some_and(|task| task.activity.state.as_str() == "idle"))
            && executors(site, 1).iter().all(|it| it.running == 0)
    });
    // Without an ID, the agent that receives the request is drained.
    assert_eq!(says(site, 2, &["drain", "-wait", "30s"]), "==> a3 is not accepting new runs; no runs are active\n");
    let refused = site.command(1, &["drain", "a9"]);
    let why = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert!(!refused.status.success() && why.contains("member a9 not found"), "{why}");
}

#[test]
fn a_template_is_written_and_compared_only_on_its_member_which_checks_it_when_it_starts() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("file");
    let template = json!({"contents": "rendered", "destination": file});
    let block = format!("template {{ contents = \"rendered\" destination = {} }}", template["destination"]);
    let site = &mut shared(&format!("task {{ name = \"lb\" {block} run_on {{ ids = [\"a3\"] }} }}"));
    assert_eq!(ran(site, 0, "lb", 1), "a3");
    let unbound = json!({"task": {"name": "other", "condition": {}, "template": [template]}});
    let (status, response) = site[1].post("/v1/tasks", &unbound.to_string());
    assert!(status == 400 && response.to_string().contains("run_on"), "{response}");

    std::fs::write(&file, "edited").unwrap();
    assert!(says(site, 0, &["task", "inspect", "lb"]).contains("-edited"));
    site[2].stop();
    eventually("a3 is no executor", || executors(site, 0).len() == 2);
    assert!(says(site, 0, &["task", "inspect", "lb"]).contains("the files are not compared"));
    site[2].start();
    eventually("the file is repaired", || std::fs::read_to_string(&file).unwrap() == "rendered");
}

#[test]
fn a_stored_template_is_blocked_when_the_cluster_stops_delegating() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("file");
    let mut site = Site::new(1, "calm", "5400ms", Vec::new());
    let mut start = |executors: &str| {
        site.shape.in_cluster = format!("executors = \"{executors}\"");
        site.configure(0);
        site[0].start();
        site[0].wait_up();
        site[0].wait_leading();
        if executors == "members" {
            let template = json!({"contents": "", "destination": file});
            let task = json!({"name": "lb", "condition": {}, "template": [template], "run_on": {"ids": ["a1"]}});
            assert_eq!(site[0].post("/v1/tasks?run=now", &json!({"task": task}).to_string()).0, 201);
            site[0].stop();
            std::fs::remove_file(&file).unwrap();
        }
    };
    start("members");
    start("leader");
    eventually("the task is blocked with advice", || {
        let reason = &site[0].json("/v1/cluster/tasks")["tasks"][0]["sync"]["reason"];
        reason["name"] == "no-executor" && reason.to_string().contains("set executors")
    });
    assert!(!file.exists());
}

#[test]
fn a_new_leader_counts_its_inherited_runs_against_its_capacity() {
    let names = ["one", "two", "three"];
    let started = tempfile::tempdir().unwrap();
    let tasks = names.map(|name| {
        let script = format!("touch {}/{name}; exec sleep 600", started.path().display());
        format!(
            "task {{\n name = {name:?}\n command = [\"sh\", \"-c\", {script:?}]\n run_on {{ ids = [\"a2\"] }}\n}}\n"
        )
    });
    let start_count = || started.path().read_dir().unwrap().count();
    let site = &mut shared(&tasks.concat());
    let running = |site: &Site| -> Vec<&str> {
        names
            .into_iter()
            .filter(|name| now(site, 1, name).is_some_and(|it| it.activity.state.as_str() == "running"))
            .collect()
    };
    // Let every task start once: a new leader assigns a task to its last executor without waiting for other members.
    eventually("a2 is at capacity", || start_count() == 2 && running(site).len() == 2);
    let cancelled = running(site)[0];
    says(site, 1, &["task", "cancel", cancelled]);
    eventually("the third task runs", || running(site).iter().filter(|name| **name != cancelled).count() == 2);
    eventually("a2 started three processes", || start_count() == 3);
    run(site, 1, cancelled);
    let before = running(site);

    site[0].kill();
    eventually("a2 adopts both runs", || site[1].log().matches("adopted run from the previous leader").count() == 2);
    eventually("both runs are listed", || before.iter().all(|name| running(site).contains(name)));
    assert_eq!(running(site), before);
}

#[test]
fn a_failed_task_keeps_its_executor_and_a_binary_missing_everywhere_is_reported() {
    let task =
        |name: &str| format!("task {{\n name = \"{name}\"\n command = [\"{name}\"]\n policy {{ retries = 0 }}\n}}\n");
    let site = &shared(&(task("false") + &task("nowhere")));
    let has_failed =
        |name: &str| now(site, 1, name).is_some_and(|it| it.activity.state.as_str() == "idle" && !it.events.is_empty());
    eventually("both have failed", || has_failed("false") && has_failed("nowhere"));
    let home = now(site, 1, "false").unwrap().agent;
    for name in ["false", "nowhere", "false"] {
        assert!(!site.command(1, &["task", "run", "-wait", name]).status.success());
        let event = site[1].event(name);
        assert!(
            event["error"].to_string().contains(name) && !event["error"].to_string().contains("rejected"),
            "{event}"
        );
        assert_eq!(now(site, 1, "false").unwrap().agent, home);
    }
    eventually("status says what is missing", || {
        let status = String::from_utf8_lossy(&site.command(1, &["status"]).stdout).into_owned();
        status.contains("is not ready for nowhere") && status.contains("ready for 1 of 2 tasks")
    });
}

#[test]
fn a_task_without_an_executor_waits_and_reports_the_reason() {
    let site = &shared(&(task("lost", "labels = { site = \"ams\" }") + &task("third", "ids = [\"a3\"]")));
    let why = "waiting for a matching member (labels site=ams): none is available";
    eventually("it says what it waits for", || {
        now(site, 2, "lost").and_then(|task| task.unplaced).as_deref() == Some(why)
    });
    assert_eq!(ran(site, 1, "third", 1), "a3", "others run meanwhile");

    let list = test_support::stderr(&site.command(1, &["task", "list"]));
    assert!(list.contains(&format!("    {why}\n")), "{list}");
    let shown = says(site, 1, &["task", "show", "lost"]);
    assert!(shown.contains(&format!("Where      {why}\n")), "{shown}");
    let status = says(site, 1, &["status"]);
    assert!(status.contains(&format!("    {why}\n")), "{status}");
    let ready = site[0].get("/readyz?verbose").unwrap();
    let checks = ready.json::<Value>()["checks"].clone();
    let check = checks.as_array().unwrap().iter().find(|check| check["check"] == "placement").unwrap();
    assert_eq!((ready.status, &check["passed"]), (200, &json!(false)), "the agent is ready all the same");
    let numbers = site[0].get("/metrics").unwrap().body;
    for line in [
        "quorate_tasks_unplaced 1",
        "quorate_executor_capacity{member=\"a3\"} 2",
        "quorate_executor_runs{member=\"a1\"} 0",
        "quorate_executor_drained{member=\"a2\"} 0",
    ] {
        assert!(numbers.lines().any(|found| found == line), "{line}\n{numbers}");
    }
    assert!(!site[1].get("/metrics").unwrap().body.contains("quorate_executor"), "only the leader tells");

    says(site, 1, &["drain", "a3"]);
    run(site, 1, "third");
    let drained = "waiting for a matching member (ids a3): all that match are drained";
    eventually("it says so", || now(site, 1, "third").and_then(|task| task.unplaced).as_deref() == Some(drained));
    says(site, 1, &["drain", "-off", "a3"]);
    assert_eq!(ran(site, 1, "third", 2), "a3");
    assert!(now(site, 1, "third").unwrap().unplaced.is_none());
}
