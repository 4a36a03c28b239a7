//! Tests of the status screen.

use quorate_api::attention::{AttentionInputs, problems};
use quorate_api::bodies::{
    AccessBody, ActivityState, AttentionKind, OpenEnum, Quorum, SourceBody, SourceFaultBody, Subject, SyncState,
};
use quorate_cluster::settings::LeadershipMode;
use serde_json::json;

use super::super::table::WIDTH;
use super::samples::{sample, sample_tasks};
use super::*;

/// Renders the status output, with the problems that an agent would derive from these responses.
pub(super) fn render(
    cluster: &Cluster,
    tasks: &Result<ClusterTasksBody, String>,
    now: DateTime<FixedOffset>,
    view: View,
) -> String {
    let tasks = tasks.as_ref().map_err(String::as_str);
    let problems = problems(AttentionInputs { cluster, tasks, states: Ok(&[]), definitions: &[] }, now.to_utc());
    let render = if view.is_terminal { terminal::render } else { super::render };
    render(cluster, tasks.ok(), &problems, now, view)
}

#[test]
fn an_unreadable_consul_is_reported() {
    let (cluster, now) = sample();
    let fault = |queries: &[&str]| SourceFaultBody {
        error: "cannot reach Consul at localhost:8500: connection refused".to_owned(),
        queries: queries.iter().map(|query| (*query).to_owned()).collect(),
        since: "2026-11-23T02:04:05Z".to_owned(),
    };
    let consul = |faults, waiting| SourceBody {
        kind: "consul".to_owned(),
        name: String::new(),
        warnings: Vec::new(),
        address: "localhost:8500".to_owned(),
        watched: 3,
        waiting,
        faults,
    };
    let screen =
        |consul| render(&cluster, &Ok(ClusterTasksBody { consul: Some(consul), ..sample_tasks() }), now, View::PIPED);
    let away = screen(consul(vec![fault(&["service \"web\"", "key \"a\""])], 0));
    assert!(
        away.contains("Consul at localhost:8500: 2 of 3 queries failed, retrying") && away.contains("(for 1h59m)"),
        "{away}"
    );
    let one = screen(consul(vec![fault(&["service \"web\""])], 0));
    assert!(one.contains("service \"web\" failed, retrying"), "{one}");
    assert!(screen(consul(Vec::new(), 2)).contains("2 of 3 queries are waiting for their first response"));
    assert!(!screen(consul(Vec::new(), 0)).contains("Consul"), "nothing to tell");
}

#[test]
fn the_status_has_the_expected_text() {
    let (cluster, now) = sample();
    let expected = "\
Cluster  edge, reported by cts-02
Leader   cts-01 since 04:00:01 (3m12s), epoch 7: lowest id alive, after cts-03 went down
Quorum   held: 2 of 3 voters alive, 2 needed

MEMBER  STATE  FOR    VOTER  API ADDRESS    VERSION
cts-01  alive  3m12s  yes    10.0.0.1:8558  0.1.0    leader
cts-02  alive  6h50m  yes    10.0.0.2:8558  0.1.0    this agent
cts-03  down   -      yes    10.0.0.3:8558  0.1.0

Failed   task db: the last run failed (for 2m0s)
         Last error: cannot reach the firewall
Down     this agent at 10.0.0.2:8559 gets no response from cts-03 at 10.0.0.3:8559
TASK  STATUS      LAST RUN              TOOK   TRIGGER    NOW
web   successful  04:00:02 (3m10s ago)  1.2s   take-over  idle, next at 04:05:00
db    errored     04:01:13 (2m0s ago)   1m12s  take-over  tries again in 7s
new   unknown     never                                   disabled
dns   unknown     never                                   running for 12s
";
    assert_eq!(render(&cluster, &Ok(sample_tasks()), now, View::PIPED), expected);
}

#[test]
fn an_error_before_the_last_run_is_not_shown() {
    let (cluster, now) = sample();
    let mut tasks = sample_tasks();
    let failed = tasks.tasks[1].events[0].clone();
    tasks.tasks[0].events.push(failed);
    tasks.tasks.truncate(1);
    let text = render(&cluster, &Ok(tasks), now, View::PIPED);
    assert!(text.contains("\nweb   successful  04:00:02") && !text.contains("error"), "{text}");
}

#[test]
fn configured_tasks_deleted_at_runtime_are_listed() {
    let (cluster, now) = sample();
    let deleted = vec!["dns".to_owned(), "fw".to_owned()];
    let text = render(&cluster, &Ok(ClusterTasksBody { deleted, ..sample_tasks() }), now, View::PIPED);
    assert!(
        text.contains(
            "\nDeleted  dns, fw: in the leader's configuration, but deleted at runtime; `quorate task create"
        ),
        "{text}"
    );
}

#[test]
fn the_command_for_an_unsaved_state_can_be_copied() {
    let command = format!("quorate state push fw /w/{}/errored.tfstate", "d".repeat(200));
    let said = "task fw: a run of a1 could not save its state; look at it, then on a1 run:";
    let problem =
        ProblemBody::critical(AttentionKind::StateNotSaved, Subject::state("fw"), said).with_command(&command);
    let text = attention::render(&[problem], &[], Section::Notes, sample().1, View::PIPED);
    let expected = format!("State    {said}\n");
    assert_eq!(text, format!("{expected}         {command}\n"));
}

#[test]
fn executor_load_is_shown_when_members_execute_runs() {
    let (cluster, now) = sample();
    let mut tasks = ClusterTasksBody { executors: super::samples::executors(), ..sample_tasks() };
    let why = "waits for a member that may run it (labels site=ams): none is here";
    tasks.tasks[0].unplaced = Some(why.to_owned());
    tasks.tasks[0].activity.state = ActivityState::Waiting.into();
    tasks.tasks[0].activity.why = Some(why.to_owned());
    tasks.tasks[0].activity.until = None;
    let text = render(&cluster, &Ok(tasks), now, View::PIPED);
    let expected = "\
MEMBER  STATE  FOR    VOTER  RUNS         API ADDRESS    VERSION
cts-01  alive  3m12s  yes    3/8          10.0.0.1:8558  0.1.0    leader
cts-02  alive  6h50m  yes    0/4 drained  10.0.0.2:8558  0.1.0    this agent
cts-03  down   -      yes    -            10.0.0.3:8558  0.1.0
";
    assert!(text.contains(expected), "{text}");
    assert!(text.contains("\n    waits for a member that may run it (labels site=ams): none is here\n"), "{text}");
}

#[test]
fn witnesses_are_labeled_in_the_status_output() {
    let (mut cluster, now) = sample();
    for member in &mut cluster.members[1..] {
        member.role = "witness".to_owned();
    }
    let text = render(&cluster, &Ok(sample_tasks()), now, View::PIPED);
    assert!(text.contains("10.0.0.2:8558  0.1.0    witness, this agent\n"), "{text}");
    assert!(text.contains("10.0.0.3:8558  0.1.0    witness\n"), "{text}");
}

#[test]
fn problems_come_first_with_their_reasons() {
    let (mut cluster, now) = sample();
    cluster.leader = None;
    cluster.reason = "2 of 3 voters are down".to_owned();
    cluster.alarms = vec!["two agents use the id cts-02".to_owned()];
    cluster.quorum.alive = 1;
    cluster.quorum.held = false;
    cluster.members.truncate(1);
    let tasks = Err("no agent leads at the moment: 2 of 3 voters are down".to_owned());
    let expected = "\
ALARM    two agents use the id cts-02

Cluster  edge, reported by cts-02
Leader   none: 2 of 3 voters are down
Quorum   lost: 1 of 3 voters alive, 2 needed

MEMBER  STATE  FOR    VOTER  API ADDRESS    VERSION
cts-01  alive  3m12s  yes    10.0.0.1:8558  0.1.0    leader

Tasks    unknown: no agent leads at the moment
";
    assert_eq!(render(&cluster, &tasks, now, View::PIPED), expected);
}

#[test]
fn cached_task_status_is_shown_when_there_is_no_leader() {
    let (mut cluster, now) = sample();
    cluster.leader = None;
    cluster.reason = "2 of 3 voters are down".to_owned();
    let stale = ClusterTasksBody {
        answered_by: "cts-02".to_owned(),
        stale_since: Some("2026-11-23T04:02:00Z".to_owned()),
        ..sample_tasks()
    };
    let text = render(&cluster, &Ok(stale), now, View::PIPED);
    let line = "\nTasks    cached on cts-02 at 04:02:00 (1m13s ago): there is no leader, so no tasks run\nTASK ";
    assert!(text.contains(line) && text.contains("\nweb   successful"), "{text}");
}

#[test]
fn a_long_wait_reason_is_printed_below_its_task() {
    let (cluster, now) = sample();
    let mut tasks = sample_tasks();
    tasks.tasks.truncate(2);
    let whys = ["for the next leader", "waiting for the interrupted run of cts-01 (epoch 6)"];
    for (task, why) in tasks.tasks.iter_mut().zip(whys) {
        task.events.clear();
        task.activity.state = ActivityState::Waiting.into();
        task.activity.why = Some(why.to_owned());
        task.activity.until = None;
    }
    tasks.tasks[1].activity.until = Some((now + chrono::TimeDelta::seconds(3)).to_rfc3339());
    let text = render(&cluster, &Ok(tasks), now, View::PIPED);
    assert!(text.contains("waits for the next leader\n"), "{text}");
    assert!(text.contains("  waits\n    waits for the interrupted run of cts-01 (epoch 6), 3s left\n"), "{text}");
}

#[test]
fn bootstrapping_is_not_shown_as_quorum_loss_and_its_reason_appears_once() {
    let (mut cluster, now) = sample();
    cluster.leader = None;
    cluster.reason = "founding: the seed a:1 is not here yet".to_owned();
    cluster.quorum = Quorum { alive: 0, held: false, ..cluster.quorum };
    if let Some(details) = &mut cluster.details {
        details.formed = false;
        details.not_ready = Some(cluster.reason.clone());
    }
    let tasks = Err(format!("no agent leads at the moment: {}", cluster.reason));
    let text = render(&cluster, &tasks, now, View::PIPED);
    assert!(text.contains("\nQuorum   not yet: a new cluster needs 3 agents\n"), "{text}");
    assert_eq!(text.matches("the seed a:1").count(), 1, "{text}");
}

#[test]
fn single_agent_mode_and_alive_leadership_mode_are_shown() {
    let (mut cluster, now) = sample();
    if let Some(details) = &mut cluster.details {
        details.high_availability = false;
    }
    cluster.quorum.mode = LeadershipMode::Alive.into();
    let text = render(&cluster, &Ok(sample_tasks()), now, View::PIPED);
    assert!(text.starts_with("Cluster  none: cts-02 is a single agent\n"), "{text}");
    assert!(text.contains("Quorum   not needed (leadership = \"alive\"): a network partition"), "{text}");
}

#[test]
fn the_output_fits_with_names_of_any_length() {
    let (mut cluster, now) = sample();
    let mut tasks = sample_tasks();
    cluster.reason = "word ".repeat(200);
    cluster.members[0].id = "x".repeat(63);
    cluster.members[0].api_address = "[2001:db8:1111:2222:3333:4444:5555:6666]:65535".to_owned();
    for task in &mut tasks.tasks {
        task.name = "y".repeat(64);
        task.activity.state = ActivityState::Waiting.into();
        task.activity.why = Some("z".repeat(300));
        for run in &mut task.events {
            run.error = run.error.as_ref().map(|_| "e".repeat(5000));
        }
    }
    let text = render(&cluster, &Ok(tasks), now, View::PIPED);
    assert!(text.lines().all(|line| line.chars().count() <= WIDTH), "{text}");
}

#[test]
fn access_control_is_shown_when_it_is_on() {
    let (mut cluster, now) = sample();
    let mut line = |enabled: bool, anonymous: &str| {
        let access = AccessBody { enabled, anonymous: OpenEnum::parse(anonymous), insecure: false };
        cluster.details.as_mut().unwrap().access = Some(access);
        let text = render(&cluster, &Ok(sample_tasks()), now, View::PIPED);
        text.lines().find_map(|line| line.strip_prefix("Access   ").map(str::to_owned))
    };
    assert_eq!(line(false, "write"), None);
    assert_eq!(line(true, "deny").as_deref(), Some("by token or certificate only"));
    assert!(line(true, "read").unwrap().ends_with("callers may read"));
}

#[test]
fn the_consul_witness_is_shown_with_its_current_state() {
    let (mut cluster, now) = sample();
    let mut shown = |names: &[&str], error: Option<&str>| {
        let names = names.iter().map(|name| (*name).to_owned()).collect();
        let witness = WitnessBody { names, alone: false, error: error.map(str::to_owned) };
        cluster.details.as_mut().unwrap().witness = Some(witness);
        let text = render(&cluster, &Ok(sample_tasks()), now, View::PIPED);
        text.lines().find(|line| line.starts_with("Witness")).unwrap().to_owned()
    };
    assert_eq!(shown(&["a1", "a2"], None), "Witness  in Consul: lists a1 and a2; each can continue without the other");
    assert_eq!(
        shown(&["a1"], None),
        "Witness  in Consul: lists only a1; a second agent is added once it has caught up"
    );
    assert!(shown(&["a1"], Some("refused")).contains("not responding"));
}

/// Returns a task that has been out of sync since 04:00:00.
pub(super) fn behind(name: &str, reason: &Value) -> quorate_api::bodies::ClusterTaskBody {
    let mut task = sample_tasks().tasks.remove(0);
    let needs_person = reason["ends"] == "by-person";
    let sync = json!({"state": "behind", "since": "2026-11-23T04:00:00Z", "reason": reason, "needs_person": needs_person, "overdue": false});
    (task.name, task.sync) = (name.to_owned(), serde_json::from_value(sync).unwrap());
    task
}

pub(super) fn guard(text: &str, command: &str) -> Value {
    json!({"name": "guard", "text": text, "ends": "by-person", "command": command, "chosen": false})
}

#[test]
fn obstacle_text_is_untruncated_and_ends_with_a_command_or_resume_time() {
    let (cluster, now) = sample();
    let command = format!("quorate task run {}", "n".repeat(120));
    let retry =
        json!({"name": "retry", "text": "it follows", "ends": "at", "until": "2026-11-23T04:03:20Z", "chosen": false});
    let tasks = vec![behind("fw", &retry), behind("lb", &guard(&"§".repeat(2000), &command))];
    let text = render(&cluster, &Ok(ClusterTasksBody { tasks, ..sample_tasks() }), now, View::PIPED);
    let top = "Tasks    0 of 2 in sync, 2 behind (1 guard, 1 retry)\n\n\
               Behind   lb has been behind since 04:00:00, for 3m13s (guard):\n";
    assert!(text.starts_with(top) && text.contains(&format!(": {command}\n")), "{text}");
    assert_eq!(text.matches('§').count(), 2000);
    assert!(text.contains("(retry): it follows\n    Resumes at 04:03:20 (in 7s)\n"), "{text}");
}

#[test]
fn a_problem_starts_with_the_status_of_its_task() {
    let (cluster, now) = sample();
    let mut task = behind("lb", &guard("too few", "quorate task run lb"));
    task.summary = serde_json::from_value(json!({"status": "blocked", "reason": "too few"})).unwrap();
    let text = render(&cluster, &Ok(ClusterTasksBody { tasks: vec![task], ..sample_tasks() }), now, View::PIPED);
    assert!(text.contains("Behind   lb is blocked, behind since 04:00:00"), "{text}");
    assert!(!text.contains("Blocked:"), "{text}");
}

#[test]
fn a_blocked_task_shows_the_cause_when_another_obstacle_comes_first() {
    let (cluster, now) = sample();
    for (name, ends) in [("earlier-task", "by-itself"), ("failed", "by-person")] {
        let mut task = behind("lb", &json!({"name": name, "text": "other", "ends": ends, "chosen": false}));
        task.summary = serde_json::from_value(json!({"status": "blocked", "reason": "Consul is down"})).unwrap();
        let text = render(&cluster, &Ok(ClusterTasksBody { tasks: vec![task], ..sample_tasks() }), now, View::PIPED);
        assert_eq!(text.matches("Blocked: Consul is down\n").count(), 1, "{text}");
    }
}

#[test]
fn a_disabled_task_is_not_counted_as_in_sync() {
    let (cluster, now) = sample();
    let mut task = behind("lb", &Value::Null);
    task.sync.as_mut().unwrap().state = SyncState::InSync.into();
    task.summary = serde_json::from_value(json!({"status": "disabled", "reason": "disabled"})).unwrap();
    let text = render(&cluster, &Ok(ClusterTasksBody { tasks: vec![task], ..sample_tasks() }), now, View::PIPED);
    assert!(text.contains("1 disabled") && text.contains("0 of 1 in sync"), "{text}");
}

#[test]
fn two_hundred_different_problems_stay_on_one_screen() {
    let (cluster, now) = sample();
    let tasks = (0..200).map(|it| behind(&format!("t{it}"), &guard(&format!("{it} are gone"), "c"))).collect();
    let text = render(&cluster, &Ok(ClusterTasksBody { tasks, ..sample_tasks() }), now, View::PIPED);
    assert!(text.lines().count() <= 30 && text.contains("197 more not shown"), "{text}");
}

#[test]
fn grouped_tasks_show_their_own_resume_time() {
    let (cluster, now) = sample();
    let until = |time: &str| {
        let until = format!("2026-11-23T{time}Z");
        json!({"name": "guard", "text": "equal", "ends": "at", "until": until, "chosen": false})
    };
    let mut tasks = vec![behind("t0", &guard("equal", "quorate task run t0"))];
    for (name, time) in [("t1", "04:05:00"), ("t2", "04:05:00"), ("t3", "04:09:00")] {
        let mut task = behind(name, &until(time));
        task.sync.as_mut().unwrap().overdue = true;
        tasks.push(task);
    }
    let text = render(&cluster, &Ok(ClusterTasksBody { tasks, ..sample_tasks() }), now, View::PIPED);
    assert!(text.contains("Also affects t2, t3 (resumes at 04:09:00)\n"), "{text}");
    assert!(text.contains("override the guard of t0: quorate task run t0\n"), "{text}");
}

#[test]
fn the_error_of_an_attempt_is_shown_once() {
    let (cluster, now) = sample();
    let retry = json!({"name": "retry", "text": "an attempt failed", "ends": "by-itself", "chosen": false});
    let summary = json!({"status": "failing", "reason": "an attempt failed", "error": "no master socket"});
    let mut tasks: Vec<_> = (0..6).map(|number| behind(&format!("t{number}"), &retry)).collect();
    for task in &mut tasks {
        task.summary = serde_json::from_value(summary.clone()).unwrap();
    }
    let text = render(&cluster, &Ok(ClusterTasksBody { tasks, ..sample_tasks() }), now, View::PIPED);
    assert_eq!(text.matches("Last error: no master socket").count(), 1, "{text}");
}

#[test]
fn an_ineligible_agent_is_not_shown_as_ready() {
    let (mut cluster, now) = sample();
    let standby = json!({"ready": 4, "pending": 0, "failed": 0});
    let vitals = json!({
        "cts-01": {"health_score": 0, "standby": standby},
        "cts-02": {"health_score": 0, "standby": standby, "cannot_work": {"consul": "connection refused"}},
    });
    cluster.details.as_mut().unwrap().vitals = serde_json::from_value(vitals).unwrap();
    let text = render(&cluster, &Ok(sample_tasks()), now, View::PIPED);
    assert!(text.contains("cts-02: 4 of 4 prepared, but cannot run tasks; cts-01: ready for 4 of 4 tasks"), "{text}");
}
