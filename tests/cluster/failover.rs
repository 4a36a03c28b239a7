//! Leadership and runs when the leader is killed, stopped or asked to exit. Profile `lan`.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use rustix::process::Signal;
use test_support::agent::tail;
use test_support::processes::{self, Process};
use test_support::resource::{between, now};
use test_support::site::LeaderWatch;
use test_support::{Site, Task, eventually};

#[test]
fn a_killed_leader_fails_over_and_regains_leadership_by_transfer() {
    let mut site = Site::new(3, "lan", "3200ms", vec![Task::once("one"), Task::once("two"), Task::ticking("tick")]);
    site.bootstrap();
    site.wait_all_succeeded(0);
    let killed = now();
    site[0].kill();
    site.wait_leader(1, &[1, 2]);
    site.wait_all_ran(1);
    let first = site.resource.runs_of("one")[1].first;
    println!("SIGKILL of the leader: the next one's first run began after {:.3?}", between(killed, first));
    once_per_leader(&site, &["a1", "a2"]);

    let watch = LeaderWatch::start(&site, &[0, 1, 2]);
    site.start(0);
    site.wait_view(0, "a2 leads on when a1 is back", |view| view.leader.as_deref() == Some("a2"));
    assert!(!site[0].leads());
    let back = site.wait_leader(0, &[0, 1, 2]);
    let gap = watch.stop("a1");
    site.wait_all_ran(0);
    println!("back under the same id: leads again after {back:.2?}, at most {gap:.3?} without an answer of a leader");
    site[1].wait_log("transferring leadership");
    once_per_leader(&site, &["a1", "a2", "a1"]);
    assert_eq!(site.view(2).unwrap().epoch, 3);
    site.end();
}

#[test]
fn a_failure_is_detected_without_a_guardian_notification() {
    let mut site = Site::new(3, "lan", "3200ms", vec![Task::once("one"), Task::ticking("tick")]);
    site.bootstrap();
    site.wait_all_succeeded(0);
    let killed = now();
    site[0].kill_with_guardian();
    site.wait_leader(1, &[1, 2]);
    site.wait_all_ran(1);
    let first = site.resource.runs_of("one")[1].first;
    println!("SIGKILL of leader and guardian: the next one's first run began after {:.3?}", between(killed, first));
    once_per_leader(&site, &["a1", "a2"]);
    site.end();
}

#[test]
fn an_agent_exits_on_guardian_loss_and_the_next_leader_waits_for_its_run() {
    let long = Task { slow_to_stop: true, ..Task::long("long") };
    let mut site = Site::new(3, "lan", "3200ms", vec![long]);
    site.bootstrap();
    wait_orphan(&site, "a1");
    site[0].find_guardian().expect("a guardian").signal(Signal::KILL);
    site.wait_leader(1, &[1, 2]);
    assert_ne!(site[0].wait_end().code(), Some(0));
    site.wait_all_ran(1);
    let runs = site.resource.runs_of("long");
    let [first, second] = &runs[..] else { panic!("not two runs: {runs:?}") };
    assert!(first.agent == "a1" && second.agent == "a2" && first.last < second.first, "{runs:?}");
    assert_eq!(of_runs(&site, "a1"), [], "the agent has ended what its guardian left");
    site[1].wait_log("waiting for the interrupted run of a1 (epoch 1)");
    site.end();
}

#[test]
fn repeated_leader_kills_fail_over_without_waiting_for_lease_expiry() {
    let mut site = Site::new(3, "lan", "1h", vec![Task::ticking("tick")]);
    site.bootstrap();
    let mut leader = 0;
    for round in 0..8_usize {
        let next = usize::from(leader == 0);
        // A panic ends with SIGABRT, the OOM killer sends SIGKILL, and a guardian can be killed as well.
        match round % 4 {
            0 | 1 => site[leader].signal(Signal::KILL),
            2 => site[leader].signal(Signal::ABORT),
            _ => site[leader].find_guardian().expect("a guardian").signal(Signal::KILL),
        }
        site.wait_leader(next, &[next, 2]);
        site.wait_all_ran(next);
        site[leader].wait_end();
        site.start(leader);
        let id = site[next].id.clone();
        for number in 0..3 {
            site.wait_view(number, "all are alive and follow the new leader", |view| {
                view.leader.as_ref() == Some(&id) && view.members.iter().filter(|member| member.healthy).count() == 3
            });
        }
        // A voter that has just restarted waits for all earlier leases to expire.
        eventually("the agent that came back takes part", || {
            site[leader].api_client().get("/readyz").is_some_and(|answer| answer.status == 200)
        });
        leader = next;
    }
    for number in 0..3 {
        let log = site[number].log();
        // No claim had to wait for an old promise to expire.
        assert!(!log.contains("did not grant it in time"), "a{}: {}", number + 1, tail(&log, 60));
    }
    site.end();
}

#[test]
fn a_panic_of_any_thread_ends_the_process() {
    if std::env::var_os("QUORATE_TEST_PANICS").is_some() {
        quorate::agent::fail_stop::install_panic_hook();
        drop(std::thread::spawn(|| panic!("on purpose")).join());
        std::process::exit(0);
    }
    let test = ["--exact", "failover::a_panic_of_any_thread_ends_the_process", "--nocapture"];
    let mut command = std::process::Command::new(std::env::current_exe().unwrap());
    let ended = command.args(test).env("QUORATE_TEST_PANICS", "1").output().unwrap();
    let text = String::from_utf8_lossy(&ended.stderr);
    assert_eq!(std::os::unix::process::ExitStatusExt::signal(&ended.status), Some(6), "{text}");
    assert!(text.contains("on purpose"), "{text}");
}

#[test]
fn leader_shutdown_interrupts_its_run_and_transfers_leadership() {
    let long = Task { slow_to_stop: true, ..Task::long("long") };
    let mut site = Site::new(3, "lan", "3200ms", vec![long, Task::once("one")]);
    site.bootstrap();
    wait_orphan(&site, "a1");
    let asked = now();
    site[0].signal(Signal::TERM);
    site.wait_leader(1, &[1, 2]);
    site.wait_all_ran(1);
    assert_eq!(site[0].wait_end().code(), Some(0));
    let runs = site.resource.runs_of("long");
    let [first, second] = &runs[..] else { panic!("not two runs: {runs:?}") };
    assert!(first.interrupted && first.agent == "a1" && second.agent == "a2", "{runs:?}");
    println!(
        "SIGTERM in a run that leaves 1 s of grace to a grandchild: its last sign {:.3?} after the signal, the next run {:.3?}",
        between(asked, first.last),
        between(asked, second.first)
    );
    assert!(second.epoch > first.epoch);
    site.wait_view(2, "a1 has left", |view| view.members.iter().any(|m| m.id == "a1" && m.state == "left"));
    site.end();
}

#[test]
fn a_frozen_leader_is_replaced_and_its_run_is_terminated_before_it_resumes() {
    let long = Task { slow_to_stop: true, ..Task::long("long") };
    let mut site = Site::new(3, "lan", "3200ms", vec![long, Task::ticking("tick")]);
    site.bootstrap();
    wait_orphan(&site, "a1");
    let stopped = now();
    site[0].signal(Signal::STOP);
    site.wait_leader(1, &[1, 2]);
    site.wait_all_ran(1);
    let agent = site[0].pid();
    assert_eq!(processes::state(agent), Some('T'), "the agent is still stopped");
    let runs = site.resource.runs_of("long");
    assert!(runs[0].orphaned && runs[0].interrupted, "{runs:?}");
    assert_eq!(of_runs(&site, "a1"), [], "the guardian has stopped the whole tree");
    println!(
        "SIGSTOP of the leader: the run's last sign {:.3?} after it, the next leader's run {:.3?}",
        between(stopped, runs[0].last),
        between(stopped, runs[1].first)
    );
    let before = site.resource.lines().iter().filter(|line| line.agent == "a1").count();
    site[0].signal(Signal::CONT);
    site.wait_view(0, "it is deposed", |view| view.leader.as_deref() == Some("a2"));
    assert!(!site[0].leads());
    let after = site.resource.lines().iter().filter(|line| line.agent == "a1").count();
    assert_eq!(after, before, "it ran nothing between waking up and following");
    site[0].wait_log("leadership lost");
    // a2's run would take minutes, and a1 waits for it. An operator can force the transfer.
    site[1].wait_log("with the lower ID until no local run is active");
    assert!(site.command(1, &["step-down"]).status.success());
    site.wait_leader(0, &[0, 1, 2]);
    site.wait_all_ran(0);
    let epochs: Vec<u64> = site.resource.runs_of("long").iter().map(|run| run.epoch).collect();
    assert_eq!(epochs, [1, 2, 3]);
    site.end();
}

/// A task without a condition runs once for every leader. Checks that the leaders were these, in this order.
fn once_per_leader(site: &Site, leaders: &[&str]) {
    for task in site.shape.tasks.iter().filter(|task| task.cron.is_none()) {
        let runs = site.resource.runs_of(task.name);
        let agents: Vec<&str> = runs.iter().map(|run| run.agent.as_str()).collect();
        assert_eq!(agents, leaders, "{}: {runs:?}", task.name);
    }
}

/// Waits until the run of an agent has a grandchild that ignores all signals that can be ignored.
fn wait_orphan(site: &Site, agent: &str) {
    eventually("the run has its grandchild", || {
        site.resource.lines().iter().any(|line| line.agent == agent && line.what == "orphan")
    });
}

/// Returns the living processes of the runs of an agent.
fn of_runs(site: &Site, agent: &str) -> Vec<Process> {
    let record = site.resource.record.display();
    processes::marked(&format!("{record} {agent} "))
}

#[test]
fn a_leader_that_resumes_after_lease_expiry_serves_no_stale_reads() {
    let mut site = Site::new(3, "lan", "3200ms", vec![Task::once("one")]);
    site.bootstrap();
    // The requests race with the agent detecting its lease expiry, so send many, on connections that are already open.
    let paths = ["/v1/tasks/new", "/leader"].repeat(8);
    let mut streams: Vec<_> = paths.iter().map(|_| TcpStream::connect(site[0].api_client().addr).unwrap()).collect();
    assert!(site[0].leads());
    site[0].signal(Signal::STOP);
    site.wait_leader(1, &[1, 2]);
    let condition = serde_json::json!({"schedule": {"cron": "0 0 1 1 *"}});
    let task = serde_json::json!({"task": {"name": "new", "command": ["true"], "condition": condition}});
    assert_eq!(site[1].send("POST", "/v1/tasks", Some(&task)).unwrap().status, 201);
    for (path, stream) in paths.iter().zip(&mut streams) {
        write!(stream, "GET {path} HTTP/1.1\r\nHost: 127.0.0.1\r\nConnection: close\r\n\r\n").unwrap();
    }
    site[0].signal(Signal::CONT);
    for (path, mut stream) in paths.into_iter().zip(streams) {
        let mut answer = String::new();
        stream.read_to_string(&mut answer).unwrap();
        let is_right = match path {
            "/leader" => answer.starts_with("HTTP/1.1 503"),
            _ => answer.starts_with("HTTP/1.1 200") || answer.contains("x-quorate-stale: true"),
        };
        assert!(is_right, "{path}: {answer}");
    }
    site.end();
}

#[test]
fn a_change_during_a_clock_jump_waits_for_the_next_renewal() {
    let mut site = Site::new(3, "calm", "1h", Vec::new());
    site[0].use_fake_clock();
    site[0].env.push(("FAKETIME_NO_CACHE".to_owned(), "1".to_owned()));
    site.bootstrap();
    let followers = [1, 2].map(|number| Process::of(site[number].pid()).unwrap());
    let leader = &site[0];
    let mut round = 0;
    // The write wakes the core, which then notices the jump. A large task comes back from the disk only after that.
    eventually("a change arrives before the leader notices the jump", || {
        round += 1;
        let (name, condition) = (format!("new-{round}"), serde_json::json!({"schedule": {"cron": "0 0 1 1 *"}}));
        let task =
            serde_json::json!({"task": {"name": name, "command": ["true", "x".repeat(4096)], "condition": condition}});
        let answer = std::thread::scope(|scope| {
            for follower in followers {
                follower.signal(Signal::STOP);
            }
            leader.set_clock(round * 2);
            let created = scope.spawn(|| leader.send("POST", "/v1/tasks", Some(&task)).unwrap());
            // The fault duration, during which the lease is not renewed.
            std::thread::sleep(Duration::from_millis(300));
            for follower in followers {
                follower.signal(Signal::CONT);
            }
            created.join().unwrap()
        });
        match answer.status {
            201 => {}
            503 => assert_ne!(leader.get(&format!("/v1/tasks/{name}")).unwrap().status, 200, "refused, but there"),
            _ => drop(leader.wait_log("leadership lost")),
        }
        answer.status == 201 && round >= 3
    });
    leader.wait_log("the wall clock jumped");
    site.end();
}

#[test]
fn changes_are_accepted_while_a_leadership_transfer_waits_for_a_run() {
    let mut site = Site::new(3, "lan", "1h", vec![Task::once("one"), Task::once("two")]);
    let running = site.path().join("running");
    let command = ["sh", "-c", r#"touch "$0"; while [ -e "$0" ]; do sleep 0.05; done"#, running.to_str().unwrap()];
    let yearly = r#"condition "schedule" { cron = "0 0 1 1 *" }"#;
    let task = |name| format!("task {{\n name = \"{name}\"\n command = {command:?}\n grace = \"5m\"\n {yearly}\n}}\n");
    site.shape.more = task("slow") + &task("never");
    site.bootstrap();
    let (leader, follower) = (&site[0], &site[2]);
    eventually("the first runs have ended", || {
        leader.tasks().is_some_and(|tasks| ["one", "two"].iter().all(|task| tasks[*task].status == "successful"))
    });
    let send = |method, path, body: Option<serde_json::Value>| follower.send(method, path, body.as_ref()).unwrap();
    let enabled = |enabled| Some(serde_json::json!({"enabled": enabled}));
    assert_eq!(send("POST", "/v1/tasks/slow/run", None).status, 202);
    eventually("the slow run starts", || running.exists());
    std::thread::scope(|scope| {
        scope.spawn(|| leader.send("POST", "/v1/cluster/step-down", None));
        leader.wait_log("transferring leadership");
        assert_eq!(send("PATCH", "/v1/tasks/two", enabled(false)).status, 200);
        assert_eq!(send("POST", "/v1/tasks/one/run", None).status, 202);
        // Disabling drops the request, also for later leaders.
        assert_eq!(send("POST", "/v1/tasks/never/run", None).status, 202);
        for flag in [false, true] {
            assert_eq!(send("PATCH", "/v1/tasks/never", enabled(flag)).status, 200);
        }
        // This response would wait for a run, and no run can start now.
        let refused = send("PATCH", "/v1/tasks/two?run=now", enabled(true));
        assert!(refused.status == 503 && refused.retry_after.is_some(), "{}", refused.body);
        assert_eq!(site.resource.runs_of("one").len(), 1);
        std::fs::remove_file(&running).unwrap();
    });
    site.wait_leader(1, &[0, 1, 2]);
    eventually("the next leader starts the requested run", || {
        let runs = site[1].get("/v1/runs?task=one").unwrap().json::<serde_json::Value>();
        runs["runs"][0]["epoch"] == 2 && runs["runs"][0]["asked_by"].is_string()
    });
    eventually("the next leader has the change", || site[1].tasks().is_some_and(|tasks| !tasks["two"].enabled));
    assert!(!running.exists(), "the dropped request does not run");
    site.end();
}

#[test]
fn a_task_whose_first_run_finishes_during_a_leadership_transfer_is_created() {
    let mut site = Site::new(3, "lan", "1h", Vec::new());
    site.bootstrap();
    let running = site.path().join("running");
    let command = ["sh", "-c", r#"touch "$0"; while [ -e "$0" ]; do sleep 0.05; done"#, running.to_str().unwrap()];
    let condition = serde_json::json!({"schedule": {"cron": "0 0 1 1 *"}});
    let task = serde_json::json!({"task": {"name": "new", "command": command, "condition": condition}});
    let leader = &site[0];
    let answer = std::thread::scope(|scope| {
        let created = scope.spawn(|| leader.send("POST", "/v1/tasks?run=now", Some(&task)).unwrap());
        eventually("the first run starts", || running.exists());
        scope.spawn(|| leader.send("POST", "/v1/cluster/step-down", None));
        leader.wait_log("transferring leadership");
        std::fs::remove_file(&running).unwrap();
        created.join().unwrap()
    });
    assert_eq!((answer.status, answer.retry_after), (201, None), "{}", answer.body);
    eventually("the next leader has the task", || {
        site[1].send("GET", "/v1/tasks/new", None).is_some_and(|answer| answer.status == 200)
    });
    site.end();
}
