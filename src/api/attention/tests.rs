//! Tests of what counts as a problem, and of the order.

use serde_json::{Value, json};

use super::*;
use crate::bodies::{ApiEnum as _, Severity};

#[test]
fn buffer_periods_and_closed_windows_do_not_need_attention() {
    let buffer = json!({"name": "buffer-period", "text": "it gathers", "ends": "at", "chosen": false});
    assert_eq!(list(&json!({}), &[task("a", &[buffer]), task("b", &[window()])]), []);
}

#[test]
fn an_intentional_wait_does_not_hide_an_obstacle_that_needs_attention() {
    let found = list(&json!({}), &[task("a", &[window(), by_person("guard", "a")])]);
    assert_eq!(found.len(), 1, "{found:?}");
    assert_eq!(found[0].command.as_deref(), Some("quorate task run -override-guard a"));
}

#[test]
fn the_guard_of_a_task_that_is_in_sync_is_a_warning() {
    let mut task = task("a", &[json!({"name": "guard", "text": "too few", "ends": "by-itself", "chosen": false})]);
    task["sync"] = json!({"state": "in-sync", "needs_person": false, "overdue": false});
    let [problem] = &list(&json!({}), &[task])[..] else { panic!("not one problem") };
    assert!(problem.severity == Severity::Warning && problem.command.is_none(), "{problem:?}");
}

#[test]
fn identical_problems_are_grouped_and_approvals_are_listed_last() {
    let tasks = [("plan", "approval"), ("a", "guard"), ("b", "parked"), ("c", "guard")];
    let found = list(&json!({}), &tasks.map(|(name, reason)| task(name, &[by_person(reason, name)])));
    let order: Vec<_> = found.iter().map(|problem| (problem.subject.name.as_str(), problem.group)).collect();
    assert_eq!(order, [("a", 0), ("c", 0), ("b", 1), ("plan", 2)]);
}

#[test]
fn deploy_is_suggested_only_for_differing_files_on_the_leader() {
    let differs = json!({"health_score": 0, "differing_copies": ["deleted", "fw"]});
    let found = list(&json!({"a1": differs, "a2": differs}), &[task("fw", &[window()])]);
    let advice: Vec<_> = found.iter().map(|it| (it.subject.name.as_str(), it.command.as_deref())).collect();
    assert_eq!(advice, [("a1", Some("quorate task deploy fw")), ("a2", None)]);
}

#[test]
fn a_followers_differing_files_get_advice_unless_each_task_has_its_own_warning() {
    let has_advice = |differences: Value| {
        let held_back = json!({"fw": {"reason": "rolled-back", "text": "it was rolled back"}});
        let tasks = json!({"answered_by": "a1", "tasks": [], "request_id": "r", "differences": {"a2": differences},
                           "held_back_files": held_back});
        members::differing_files(&serde_json::from_value(tasks).unwrap()).any(|it| it.text.contains("Update them"))
    };
    assert!(!has_advice(json!({"fw": "changed"})));
    assert!(has_advice(json!({"fw": "changed", "lb": "changed"})));
}

#[test]
fn a_certificate_needs_attention_two_weeks_before_it_expires() {
    for (day, expected) in [("25", None), ("23", Some(Severity::Warning)), ("09", Some(Severity::Critical))] {
        let health = json!({"health_score": 0, "certificate_expiry": format!("2026-11-{day}T00:00:00Z")});
        assert_eq!(
            list(&json!({"a2": health}), &[]).first().and_then(|problem| problem.severity.known()),
            expected,
            "{day}"
        );
    }
}

#[test]
fn time_zones_are_compared_by_utc_offset_rather_than_name() {
    let member = |zone: &str, offset: i32| json!({"health_score": 0, "timezone": zone, "utc_offsets": [offset]});
    let beside_utc = |other: Value| list(&json!({"a1": member("UTC", 0), "a2": other}), &[]);
    assert_eq!(beside_utc(member("Etc/UTC", 0)), []);
    assert_eq!(beside_utc(json!({"health_score": 0})), []);
    let text = &beside_utc(member("Asia/Tokyo", 32_400))[0].text;
    assert!(text.contains("(a1 UTC, a2 Asia/Tokyo)") && text.ends_with(": nightly"), "{text}");
}

#[test]
fn a_failed_reload_and_a_pending_restart_name_their_agent() {
    let vitals = json!({
        "a1": {"health_score": 0, "reload_failed_at": "2026-11-09T23:30:05Z", "config_check_command": "check"},
        "a2": {"health_score": 0, "needs_restart": ["access", "run_env"]},
    });
    let [failed, pending] = &list(&vitals, &[])[..] else { panic!("{:?}", list(&vitals, &[])) };
    assert!(failed.kind == AttentionKind::ReloadFailed && failed.subject == Subject::agent("a1"), "{failed:?}");
    assert!(
        failed.text.contains("2026-11-09 at 23:30 UTC") && failed.command.as_deref() == Some("check"),
        "{failed:?}"
    );
    assert!(pending.kind == AttentionKind::RestartPending && pending.subject == Subject::agent("a2"), "{pending:?}");
    assert!(pending.text.contains("access, run_env"), "{pending:?}");
}

#[test]
fn only_blocks_that_both_agents_report_are_compared() {
    let texts = |blocks: Value| {
        let leader = json!({"health_score": 0, "blocks": {"target \"fw\"": "1", "window \"freeze\"": "2"}});
        let problems = list(&json!({"a1": leader, "a2": {"health_score": 0, "blocks": blocks}}), &[]);
        problems.into_iter().map(|problem| problem.text).collect::<String>()
    };
    let text = texts(json!({"target \"fw\"": "1", "window \"freeze\"": "3"}));
    assert!(text.starts_with("a2 has other values than the leader in window \"freeze\", and"), "{text}");
    assert_eq!(texts(json!({"target \"fw\"": "1", "target \"spare\"": "4"})), "");
    assert_eq!(texts(json!({})), "");
}

#[test]
fn a_missing_block_is_named_once_with_its_tasks() {
    let missing = json!({"lb": ["target \"edge\""], "fw": ["target \"edge\"", "window \"freeze\""]});
    let problems = list(&json!({"a2": {"health_score": 0, "missing_blocks": missing}}), &[]);
    let expected = r#"a2 is missing target "edge", window "freeze", so as the leader it could not run fw, lb."#;
    assert!(problems.len() == 1 && problems[0].text.starts_with(expected), "{problems:?}");
}

#[test]
fn the_manual_lists_every_kind_of_problem() {
    let page = include_str!("../../../docs/monitoring.md");
    for kind in AttentionKind::VARIANTS {
        assert!(page.contains(&format!("`{}`", kind.api_name())), "docs/monitoring.md is missing {kind:?}");
    }
}

/// Returns the problems of a two-agent cluster on November 10, with `a1` as the leader.
fn list(vitals: &Value, tasks: &[Value]) -> Vec<ProblemBody> {
    let member = |id: &str| {
        json!({"id": id, "service_name": "", "healthy": true, "leader": id == "a1", "state": "alive", "voter": true,
               "incarnation": 0, "gossip_address": "", "api_address": "", "version": ""})
    };
    let cluster = json!({
        "cluster_name": "edge", "members": [member("a1"), member("a2")], "leader": "a1", "epoch": 1,
        "quorum": {"mode": "quorum", "voters": 2, "alive": 2, "needed": 2, "held": true},
        "observed_by": "a2", "index": 1, "request_id": "r",
        "details": {"high_availability": true, "formed": true, "leading": false, "leader_why": "", "vitals": vitals,
                    "leaderships": [], "access": {"enabled": false, "anonymous": "write", "insecure": false}},
        "health": {"status": "healthy", "failure_tolerance": 0, "problems": []},
    });
    let cluster: Cluster = serde_json::from_value(cluster).unwrap();
    let tasks: ClusterTasksBody =
        serde_json::from_value(json!({"answered_by": "a1", "tasks": tasks, "request_id": "r"})).unwrap();
    let definitions = &[TaskObject(json!({"name": "nightly", "condition": {"schedule": {"cron": "0 3 * * *"}}}))];
    let responses = AttentionInputs { cluster: &cluster, tasks: Ok(&tasks), states: Ok(&[]), definitions };
    problems(responses, "2026-11-10T00:00:00Z".parse().unwrap())
}

/// Returns a task that is out of sync because of its first obstacle.
fn task(name: &str, obstacles: &[Value]) -> Value {
    let obstacles: Vec<Value> = obstacles.iter().cloned().map(with_advice).collect();
    let reason = &obstacles[0];
    json!({
        "name": name, "status": "successful", "enabled": true, "activity": {"state": "idle"}, "source": "",
        "providers": [], "events": [], "obstacles": obstacles, "grace": "10s",
        "summary": {"status": "waiting", "reason": ""},
        "sync": {"state": "behind", "reason": reason, "needs_person": reason["ends"] == "by-person", "overdue": false},
    })
}

/// Adds advice that repeats an obstacle's text and command.
fn with_advice(mut obstacle: Value) -> Value {
    let step = |command| json!({"label": "To continue", "command": command, "effect": "resolve"});
    let steps = Vec::from_iter(obstacle.get("command").map(step));
    obstacle["advice"] = json!({"reason": obstacle["text"], "cause": obstacle["name"], "steps": steps});
    obstacle
}

fn window() -> Value {
    json!({"name": "window", "text": "it is closed", "ends": "at", "chosen": true})
}

fn by_person(name: &str, task: &str) -> Value {
    let flag = if name == "guard" { "-override-guard " } else { "" };
    json!({"name": name, "text": format!("{name} stops '{task}'"), "ends": "by-person",
           "command": format!("quorate task run {flag}{task}"), "chosen": false})
}
