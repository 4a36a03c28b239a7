//! A run whose leader dies is reported as interrupted, with its output so far. A rejoining member with a lower ID does
//! not interrupt runs. Profile `calm`.

use std::fs::File;
use std::io::Read as _;
use std::process::{Command, Stdio};

use serde_json::{Value, json};
use test_support::{Site, Task, binary, eventually};

pub(crate) fn runs(site: &Site, agent: usize, task: &str) -> Vec<Value> {
    let answer = site[agent].get(&format!("/v1/runs?task={task}")).filter(|answer| answer.status == 200);
    answer.and_then(|answer| answer.json::<Value>()["runs"].as_array().cloned()).unwrap_or_default()
}

fn log(site: &Site, agent: usize, run: &str) -> String {
    site[agent].get(&format!("/v1/runs/{run}/log")).map_or_default(|answer| answer.body)
}

#[test]
fn a_run_interrupted_by_a_leader_crash_stays_in_the_history_with_its_log() {
    let mut site = Site::new(3, "calm", "5400ms", Vec::new());
    let gate = site.path().join("gate");
    site.shape.more = format!(
        "log_level = \"DEBUG\"\ntask {{\n  name = \"talk\"\n  command = [\"/bin/sh\", \"-c\", \"echo the first words; while [ ! -e {} ]; do echo more; sleep 0.05; \
         done\"]\n  grace = \"1s\"\n}}\n",
        gate.display()
    );
    site.bootstrap();
    let mut run = String::new();
    eventually("it runs and has said something", || {
        let Some(first) = runs(&site, 0, "talk").into_iter().next() else { return false };
        run = first["id"].as_str().unwrap().to_owned();
        log(&site, 0, &run).contains("the first words")
    });
    // The agent logs these words when it has stored the output of active runs.
    let written = || site[0].log().matches("stored the output of active runs").count();
    let before = written();
    eventually("its log is written while it runs", || written() > before);
    // A client follows the log through another agent.
    let told = site.path().join("told");
    let mut command = Command::new(binary());
    command.args(["task", "logs", "-follow", "-run", &run, "talk", "-http-addr", &format!("http://{}", site[2].addr)]);
    let mut follower = command.stdout(File::create(&told).unwrap()).stderr(Stdio::piped()).spawn().unwrap();
    eventually("it hears the log", || std::fs::read_to_string(&told).unwrap().contains("the first words"));

    site[0].kill();
    site.wait_leader(1, &[1, 2]);
    let mut old = Value::Null;
    eventually("the run is told as interrupted, before the one that follows it", || {
        let all = runs(&site, 2, "talk");
        old = all.iter().find(|it| it["id"] == run.as_str()).cloned().unwrap_or_default();
        old["outcome"] == "interrupted" && all.iter().any(|it| it["state"] == "running")
    });
    assert_eq!((old["agent"].as_str(), old["trigger"].as_str()), (Some("a1"), Some("take-over")), "{old}");
    eventually("its log has what it printed and an end", || {
        let log = log(&site, 2, &run);
        log.contains("the first words\n") && log.ends_with("interrupted: its leader was lost before the run finished\n")
    });
    let status = follower.wait().unwrap();
    let mut why = String::new();
    follower.stderr.take().unwrap().read_to_string(&mut why).unwrap();
    assert!(status.code() == Some(11) && why.contains("was not successful: interrupted"), "{status}: {why}");
    std::fs::write(&gate, "").unwrap();
    eventually("the next run ends well, and says where", || {
        let newest = runs(&site, 1, "talk").into_iter().next().unwrap_or_default();
        newest["outcome"] == "success" && newest["agent"] == "a2" && newest["exit_code"] == 0
    });
    let shown = site.command(1, &["task", "show", "talk"]);
    let shown = String::from_utf8_lossy(&shown.stdout).into_owned();
    assert!(shown.contains("interrupted") && shown.contains("executed by a2, exit code 0"), "{shown}");
    site.end();
}

#[test]
fn a_new_leader_deletes_the_logs_of_a_task_that_does_not_exist() {
    let mut site = Site::new(3, "calm", "5400ms", Vec::new());
    site.bootstrap();
    let has_logs = |agent| {
        let file = site.path().join("saved.snap");
        let is_saved = site.command(agent, &["snapshot", "save", file.to_str().unwrap()]).status.success();
        is_saved.then(|| String::from_utf8_lossy(&std::fs::read(file).unwrap()).contains("log/preview/"))
    };
    let condition = json!({"schedule": {"cron": "0 0 1 1 *"}});
    let task = json!({"task": {"name": "preview", "command": ["/bin/sleep", "600"], "condition": condition}});
    let client = site[0].api_client();
    let creation = std::thread::spawn(move || client.send("POST", "/v1/tasks?run=now", Some(&task)));
    eventually("the log of the first run is stored", || has_logs(0) == Some(true));

    site[0].kill();
    creation.join().unwrap();
    site.wait_leader(1, &[1, 2]);
    eventually("the log is deleted", || has_logs(1) == Some(false));
    site.end();
}

#[test]
fn a_rejoining_lower_id_does_not_interrupt_runs_or_delay_tasks() {
    let mut site = Site::new(3, "calm", "5400ms", vec![Task::ticking("tick")]);
    let (begun, gate) = (site.path().join("begun"), site.path().join("gate"));
    site.shape.more = format!(
        "task {{\n  name = \"long\"\n  command = [\"/bin/sh\", \"-c\", \"touch {}; while [ ! -e {} ]; do sleep 0.05; done\"]\n  grace = \"1s\"\n}}\n\
         task {{\n  name = \"yearly\"\n  command = [\"true\"]\n  condition \"schedule\" {{ cron = \"0 0 1 1 *\" }}\n}}\n",
        begun.display(),
        gate.display()
    );
    site.bootstrap();
    eventually("the long run has begun", || begun.exists());
    site[0].kill();
    site.wait_leader(1, &[1, 2]);
    site.start(0);
    site[1].wait_log("with the lower ID until no local run is active");
    let ticks = site.resource.runs_of("tick").len();
    eventually("the other task runs at its times", || site.resource.runs_of("tick").len() > ticks + 2);
    assert!(site[1].leads());
    std::fs::write(&gate, "").unwrap();
    site.wait_leader(0, &[0, 1, 2]);
    eventually("each leader has run the task once", || {
        let newest_first = runs(&site, 0, "long");
        let ends: Vec<_> = newest_first.iter().map(|run| (run["agent"].as_str(), run["outcome"].as_str())).collect();
        ends == [(Some("a1"), Some("success")), (Some("a2"), Some("success")), (Some("a1"), Some("interrupted"))]
    });
    assert!(runs(&site, 0, "yearly").is_empty(), "no change of the leader makes it due");
    site.end();
}

#[test]
fn the_log_of_a_run_that_a_step_down_interrupts_is_stored_to_its_end() {
    let mut site = Site::new(3, "calm", "1h", Vec::new());
    site.shape.more = "task {\n  name = \"talk\"\n  command = [\"/bin/sh\", \"-c\", \"trap 'echo the last words; exit 1' INT; echo begun; while :; \
                       do sleep 0.05; done\"]\n  grace = \"1s\"\n}\n"
        .to_owned();
    site.bootstrap();
    let mut run = String::new();
    eventually("it runs", || {
        run = runs(&site, 0, "talk").first().map_or_default(|run| run["id"].as_str().unwrap().to_owned());
        !run.is_empty() && log(&site, 0, &run).contains("begun")
    });
    assert!(site.command(0, &["step-down"]).status.success());
    site.wait_leader(1, &[0, 1, 2]);
    let end = log(&site, 2, &run);
    assert!(end.contains("the last words\n"), "{end}");
    assert!(!site[0].log().contains("failed to store") && !site[0].log().contains("could not be stored"));
    site.end();
}
