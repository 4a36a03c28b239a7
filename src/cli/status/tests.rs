//! Tests of the status screen.

use quorate_api::attention::{AttentionInputs, NO_LEADER, problems};
use quorate_api::bodies::{
    ActivityState, AttentionKind, ClusterTaskBody, ClusterTasksBody, ObstacleBody, OpenEnum, ProblemBody, Quorum,
    SourceBody, SourceFaultBody, Subject, SyncState,
};
use quorate_cluster::settings::LeadershipMode;
use serde_json::json;

use super::samples::{sample, sample_tasks, summary};
use super::*;
use crate::cli::time::LocalTime;

/// Renders the status output, with the problems that an agent would derive from these responses.
pub(super) fn render(
    cluster: &Cluster,
    tasks: &Result<ClusterTasksBody, String>,
    now: LocalTime,
    view: View,
) -> String {
    let tasks = tasks.as_ref().map_err(String::as_str);
    let problems = problems(AttentionInputs { cluster, tasks, states: Ok(&[]), definitions: &[] }, now.timestamp);
    layout::render(cluster, tasks.ok(), &problems, now, view)
}

#[test]
fn an_unreadable_consul_is_reported() {
    let (cluster, now) = sample();
    let fault = |queries: &[&str]| SourceFaultBody {
        default_datacenter: true,
        error: "cannot reach Consul at localhost:8500: connection refused".to_owned(),
        limit_advice: Some(String::new()),
        queries: queries.iter().map(|query| (*query).to_owned()).collect(),
        datacenters: Vec::new(),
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
    let screen = |consul| {
        render(&cluster, &Ok(ClusterTasksBody { sources: vec![consul], ..sample_tasks() }), now, View::UNWRAPPED)
    };
    let away = screen(consul(vec![fault(&["service \"web\"", "key \"a\""])], 0));
    assert!(
        away.contains("Consul at localhost:8500: 2 of 3 queries failed, retrying") && away.contains("(for 119m)"),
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
Cluster  edge is degraded: 2 of 3 voters, survives no failure. Leader: cts-01, for 3m
Down     no response from cts-03 at 10.0.0.3:8559. Start it, or check the network. If it is gone for good, run \
         `quorate force-leave cts-03`
Epoch    7: lowest id alive, after cts-03 went down

MEMBER  STATE  FOR    VOTER  API ADDRESS    VERSION
cts-01  alive  3m12s  yes    10.0.0.1:8558  0.1.0    leader
cts-02  alive  6h50m  yes    10.0.0.2:8558  0.1.0    this agent
cts-03  down   -      yes    10.0.0.3:8558  0.1.0

TASK  STATUS    SINCE  LAST RUN              TOOK   TRIGGER    DETAIL
db    failing          04:01:13 (2m0s ago)   1m12s  take-over  cannot reach the firewall
dns   running   12s    never
web   in sync   3m     04:00:02 (3m10s ago)  1.2s   take-over  next run in 107s
new   disabled         never

To see the output of db: quorate task logs db
";
    assert_eq!(render(&cluster, &Ok(sample_tasks()), now, View::UNWRAPPED), expected);
}

#[test]
fn an_error_before_the_last_run_is_not_shown() {
    let (cluster, now) = sample();
    let mut tasks = sample_tasks();
    let failed = tasks.tasks[1].events[0].clone();
    tasks.tasks[0].events.push(failed);
    tasks.tasks.truncate(1);
    let text = render(&cluster, &Ok(tasks), now, View::UNWRAPPED);
    assert!(text.contains("\nweb   in sync  3m     04:00:02") && !text.contains("firewall"), "{text}");
}

#[test]
fn configured_tasks_deleted_at_runtime_are_listed() {
    let (cluster, now) = sample();
    let deleted = vec!["dns".to_owned(), "fw".to_owned()];
    let text = render(&cluster, &Ok(ClusterTasksBody { deleted, ..sample_tasks() }), now, View::UNWRAPPED);
    assert!(
        text.contains(
            "\nDeleted  dns, fw: in the leader's configuration, but deleted at runtime; `quorate task deploy NAME`"
        ),
        "{text}"
    );
}

#[test]
fn the_command_for_an_unsaved_state_can_be_copied() {
    let command = format!("quorate state push fw /w/{}/errored.tfstate", "d".repeat(200));
    let said = "task fw: a run of a1 could not save its state";
    let problem = ProblemBody::critical(AttentionKind::StateNotSaved, Subject::state("fw"), said)
        .with_step("To push it", &command);
    let (cluster, now) = sample();
    for view in [View::terminal(100), View::UNWRAPPED] {
        let text = layout::render(&cluster, None, std::slice::from_ref(&problem), now, view);
        assert!(text.contains(&format!("\nState    {said}\n         To push it:\n         {command}\n")), "{text}");
    }
}

#[test]
fn executor_load_is_shown_when_members_execute_runs() {
    let (cluster, now) = sample();
    let mut tasks = ClusterTasksBody { executors: super::samples::executors(), ..sample_tasks() };
    let why = "waits for a member that may run it (labels site=ams): none is here";
    tasks.tasks[0] = behind("web", &json!({"name": "no-executor", "text": why, "ends": "by-itself", "chosen": false}));
    tasks.tasks[0].unplaced = Some(why.to_owned());
    let text = render(&cluster, &Ok(tasks), now, View::UNWRAPPED);
    let expected = "\
MEMBER  STATE  FOR    VOTER  RUNS         API ADDRESS    VERSION
cts-01  alive  3m12s  yes    3/8          10.0.0.1:8558  0.1.0    leader
cts-02  alive  6h50m  yes    0/4 drained  10.0.0.2:8558  0.1.0    this agent
cts-03  down   -      yes    -            10.0.0.3:8558  0.1.0
";
    assert!(text.contains(expected), "{text}");
    assert!(text.contains(&format!("  {why}\n")), "{text}");
}

#[test]
fn witnesses_are_labeled_in_the_status_output() {
    let (mut cluster, now) = sample();
    for member in &mut cluster.members[1..] {
        member.role = "witness".to_owned();
    }
    let text = render(&cluster, &Ok(sample_tasks()), now, View::UNWRAPPED);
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
    cluster.health.problems.clear();
    let tasks = Err(NO_LEADER.to_owned());
    let expected = "\
Cluster  edge is unavailable (no leader): 2 of 3 voters are down
ALARM    two agents use the id cts-02
Tasks    unknown: there is no leader

MEMBER  STATE  FOR    VOTER  API ADDRESS    VERSION
cts-01  alive  3m12s  yes    10.0.0.1:8558  0.1.0    leader
";
    assert_eq!(render(&cluster, &tasks, now, View::UNWRAPPED), expected);
}

#[test]
fn a_clause_is_omitted_if_all_its_absent_members_are_shown_whatever_its_wording() {
    let (mut cluster, _) = sample();
    let clauses = json!([{"text": "1 of 3 vote"}, {"text": "gone are two", "absent": ["a2", "a3"]}]);
    cluster.reason_clauses = serde_json::from_value(clauses).unwrap();
    assert_eq!(cluster.explain_no_leader(|_| true), "1 of 3 vote");
    assert_eq!(cluster.explain_no_leader(|id| id == "a2"), "1 of 3 vote; gone are two");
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
    let text = render(&cluster, &Ok(stale), now, View::UNWRAPPED);
    let line = "\nTasks    cached on cts-02 at 04:02:00 (1m13s ago): none run without a leader\n\nTASK ";
    assert!(text.contains(line) && text.contains("\nweb   in sync"), "{text}");
}

#[test]
fn a_waiting_task_shows_its_reason_and_the_time_left() {
    let reason = "waiting for the interrupted run of cts-01 (epoch 6)";
    let until = "2026-11-23T04:03:16Z";
    let obstacle = json!({"name": "former-run", "text": reason, "ends": "at", "until": until, "chosen": false});
    let text = piped(vec![behind("db", &obstacle)]);
    assert!(text.contains(&format!("  {reason}; resumes in 3s\n")), "{text}");
}

#[test]
fn a_run_that_is_being_stopped_says_so() {
    let mut task = sample_tasks().tasks.remove(3);
    task.activity.why = Some("deleted: will be removed when this run finishes".to_owned());
    let text = piped(vec![task]);
    assert!(text.ends_with("  deleted: will be removed when this run finishes\n"), "{text}");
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
    let tasks = Err(NO_LEADER.to_owned());
    let text = render(&cluster, &tasks, now, View::UNWRAPPED);
    assert!(text.starts_with("Cluster  edge has not formed yet (no leader): "), "{text}");
    assert_eq!(text.matches("the seed a:1").count(), 1, "{text}");
}

#[test]
fn single_agent_mode_and_alive_leadership_mode_are_shown() {
    let (mut cluster, now) = sample();
    cluster.quorum.mode = LeadershipMode::Alive.into();
    let text = render(&cluster, &Ok(sample_tasks()), now, View::UNWRAPPED);
    assert!(text.contains("a network partition may cause two leaders (leadership = \"alive\")"), "{text}");
    cluster.details.as_mut().unwrap().high_availability = false;
    let text = render(&cluster, &Ok(sample_tasks()), now, View::UNWRAPPED);
    assert!(text.starts_with("Cluster  cts-01 is degraded: a single agent, without failover\n"), "{text}");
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
    let text = render(&cluster, &Ok(tasks), now, View { is_verbose: true, ..View::terminal(100) });
    assert!(text.lines().all(|line| line.chars().count() <= 100), "{text}");
}

#[test]
fn access_control_is_shown_when_it_is_on() {
    let (mut cluster, now) = sample();
    let mut line = |enabled: bool, anonymous: &str| {
        let access = AccessBody { enabled, anonymous: OpenEnum::parse(anonymous), insecure: false };
        cluster.details.as_mut().unwrap().access = access;
        let text = render(&cluster, &Ok(sample_tasks()), now, View::UNWRAPPED);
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
        let problems = Vec::from_iter(error.map(|_| json!({"kind": "witness", "text": ""})));
        cluster.health.problems = serde_json::from_value(problems.into()).unwrap();
        let text = render(&cluster, &Ok(sample_tasks()), now, View::UNWRAPPED);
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
pub(super) fn behind(name: &str, reason: &Value) -> ClusterTaskBody {
    let mut task = sample_tasks().tasks.remove(0);
    let needs_person = reason["ends"] == "by-person";
    let reason = if reason.is_null() { Value::Null } else { json!(with_advice(name, reason.clone())) };
    let sync = json!({"state": "behind", "since": "2026-11-23T04:00:00Z", "reason": reason, "needs_person": needs_person, "overdue": false});
    (task.name, task.sync) = (name.to_owned(), serde_json::from_value(sync).unwrap());
    task.summary =
        summary(if needs_person { "blocked" } else { "waiting" }, reason["text"].as_str().unwrap_or_default());
    task
}

/// Attaches the advice that an agent gives for this obstacle.
fn with_advice(task: &str, mut fields: Value) -> ObstacleBody {
    fields["advice"] = json!({"reason": "", "steps": []});
    let body: ObstacleBody = serde_json::from_value(fields).unwrap();
    let kind = body.name.known().unwrap();
    let obstacle = match (&body.command, &body.until) {
        (Some(command), _) => kind.cleared_by(command, &body.text),
        (None, Some(until)) => kind.until(until.parse().unwrap(), &body.text),
        (None, None) => kind.self_clearing(&body.text),
    };
    ObstacleBody { advice: quorate_api::advice::obstacle_body(task, &obstacle, None).advice, ..body }
}

/// Renders the sample cluster with these tasks, as a pipe gets it.
fn piped(tasks: Vec<ClusterTaskBody>) -> String {
    let (cluster, now) = sample();
    render(&cluster, &Ok(ClusterTasksBody { tasks, ..sample_tasks() }), now, View::UNWRAPPED)
}

pub(super) fn guard(text: &str, command: &str) -> Value {
    json!({"name": "guard", "text": text, "ends": "by-person", "command": command, "chosen": false})
}

#[test]
fn obstacle_text_is_untruncated_and_ends_with_a_command_or_resume_time() {
    let command = format!("quorate task run {}", "n".repeat(120));
    let until = "2026-11-23T04:03:20Z";
    let retry = json!({"name": "retry", "text": "it follows", "ends": "at", "until": until, "chosen": false});
    let text = piped(vec![behind("fw", &retry), behind("lb", &guard(&"§".repeat(2000), &command))]);
    assert!(text.contains(&format!("  {}\nfw ", "§".repeat(2000))), "{text}");
    assert!(text.contains(&format!(": {command}\n")), "{text}");
    assert!(text.contains("an attempt failed; next retry in 7s\n"), "{text}");
}

#[test]
fn the_guard_of_a_task_that_is_in_sync_is_shown_without_a_command() {
    let mut task = sample_tasks().tasks.remove(0);
    let guard = json!({"name": "guard", "text": "lower min_instances", "ends": "by-itself", "chosen": false});
    task.obstacles = vec![with_advice(&task.name, guard)];
    task.sync = serde_json::from_value(json!({"state": "in-sync", "needs_person": false, "overdue": false})).unwrap();
    let text = piped(vec![task]);
    assert!(text.contains("lower min_instances") && !text.contains("quorate task"), "{text}");
}

#[test]
fn a_row_starts_with_the_status_of_its_task() {
    let text = piped(vec![behind("lb", &guard("too few", "quorate task run lb"))]);
    assert!(text.contains("\nlb    blocked  3m  "), "{text}");
    assert_eq!(text.matches("too few").count(), 1, "{text}");
}

#[test]
fn a_blocked_task_shows_the_cause_when_another_obstacle_comes_first() {
    for (name, ends) in [("earlier-task", "by-itself"), ("failed", "by-person")] {
        let mut task = behind("lb", &json!({"name": name, "text": "other", "ends": ends, "chosen": false}));
        let cause = json!({"name": "no-executor", "text": "no member matches", "ends": "by-itself", "chosen": false});
        task.obstacles = vec![with_advice("lb", cause)];
        task.summary = summary("blocked", "no member matches");
        task.summary.obstacle = Some(task.obstacles[0].name.clone());
        assert_eq!(super::summary::blocked_note(&task).as_deref(), Some("Blocked: no member matches"));
        let text = piped(vec![task]);
        assert_eq!(text.matches("other; no member matches\n").count(), 1, "{text}");
    }
}

#[test]
fn a_held_task_lists_the_resources_to_check() {
    let mut obstacle = guard("the task is held", "quorate state dismiss lb");
    obstacle["name"] = json!("held");
    let mut task = behind("lb", &obstacle);
    let hold = json!({
        "reason": "lost-apply", "held": true, "text": "the task is held", "command": "quorate state dismiss lb",
        "since": "2026-11-23T04:00:00Z", "resources": [{"address": "module.lb.pool", "action": "create"}],
    });
    task.holds = vec![serde_json::from_value(hold).unwrap()];
    let text = piped(vec![task]);
    assert_eq!(text.matches("Check first: module.lb.pool.").count(), 1, "{text}");
}

#[test]
fn a_disabled_task_is_not_shown_as_in_sync() {
    let mut task = behind("lb", &Value::Null);
    task.sync.as_mut().unwrap().state = SyncState::InSync.into();
    task.summary = summary("disabled", "disabled");
    let text = piped(vec![task]);
    assert!(text.contains("\nlb    disabled") && !text.contains("in sync"), "{text}");
}

#[test]
fn two_hundred_different_problems_stay_on_one_screen_but_a_pipe_gets_all() {
    let (cluster, now) = sample();
    let tasks: Vec<_> = (0..200).map(|it| behind(&format!("t{it}"), &guard(&format!("{it} are gone"), "c"))).collect();
    assert_eq!(piped(tasks.clone()).matches(" are gone\n").count(), 200);
    let text = render(&cluster, &Ok(ClusterTasksBody { tasks, ..sample_tasks() }), now, View::terminal(100));
    assert!(text.lines().count() <= 30 && text.contains("195 blocked"), "{text}");
}

#[test]
fn tasks_with_the_same_cause_show_their_own_resume_time() {
    let mut tasks = vec![behind("t0", &guard("equal", "quorate task run -override-guard t0"))];
    for (name, time) in [("t1", "04:05:00"), ("t2", "04:09:00")] {
        let until = format!("2026-11-23T{time}Z");
        tasks.push(behind(
            name,
            &json!({"name": "guard", "text": "equal", "ends": "at", "until": until, "chosen": false}),
        ));
    }
    let text = piped(tasks);
    assert!(text.contains("equal; resumes in 107s\nt2 ") && text.contains("equal; resumes in 5m\n"), "{text}");
    assert!(
        text.contains("quorate task inspect t0\nTo apply them to t0: quorate task run -override-guard t0\n"),
        "{text}"
    );
}

#[test]
fn the_long_error_of_an_attempt_is_shown_once() {
    let retry = json!({"name": "retry", "text": "an attempt failed", "ends": "by-itself", "chosen": false});
    let error = "cannot connect to the master socket /run/haproxy/master.sock";
    let mut tasks: Vec<_> = (0..6).map(|number| behind(&format!("t{number}"), &retry)).collect();
    for task in &mut tasks {
        task.summary = summary("failing", "an attempt failed");
        task.summary.error = Some(error.to_owned());
    }
    let text = piped(tasks);
    assert_eq!([error, "same as t0"].map(|fact| text.matches(fact).count()), [1, 5], "{text}");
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
    let text = render(&cluster, &Ok(sample_tasks()), now, View::UNWRAPPED);
    assert!(text.contains("cts-02: 4 of 4 prepared, but cannot run tasks; cts-01: ready for 4 of 4 tasks"), "{text}");
}
