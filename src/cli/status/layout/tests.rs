//! Tests of what a terminal wraps and leaves out. `tests/cli/terminal.rs` covers real agents.

use quorate_api::bodies::{ClusterTaskBody, ClusterVersionBody};
use serde_json::json;

use super::super::samples::{sample, sample_tasks};
use super::super::tests::{behind, guard, render};
use super::*;

fn screen(tasks: Vec<ClusterTaskBody>, view: View) -> String {
    let (cluster, now) = sample();
    render(&cluster, &Ok(ClusterTasksBody { tasks, ..sample_tasks() }), now, view)
}

#[test]
fn the_brief_view_has_the_expected_text() {
    let expected = "\
Cluster  edge is degraded: 2 of 3 voters, survives no failure
Leader   cts-01, for 3m
Down     no response from cts-03 at 10.0.0.3:8559. Start it, or check the
         network. If it is gone for good, run `quorate force-leave cts-03`
Members  cts-01, cts-02 (this agent), cts-03 (down)

TASK  STATUS    SINCE  DETAIL
db    failing          cannot reach the firewall
dns   running   12s
web   in sync   3m     next run in 107s
new   disabled

To see the output of db: quorate task logs db
";
    assert_eq!(screen(sample_tasks().tasks, View::terminal(80)), expected);
}

#[test]
fn redacted_output_is_recognized() {
    for (error, is_redacted) in [
        ("(run output requires the operate role)", true),
        ("the device refused the change (it requires the operate role)", false),
    ] {
        let mut task = sample_tasks().tasks.into_iter().find(|task| task.name == "db").unwrap();
        task.events[0].error = Some(error.to_owned());
        let text = screen(vec![task], View::terminal(120));
        assert_eq!(text.contains("With an operate token"), is_redacted, "{text}");
    }
}

#[test]
fn no_view_hides_an_approval_behind_other_problems() {
    let blocked = |it| behind(&format!("t{it}"), &guard(&format!("{it} are gone"), &format!("quorate task run t{it}")));
    let mut approval = guard("a plan is waiting", "quorate task approve fw");
    approval["name"] = json!("approval");
    let tasks: Vec<_> = (0..200).map(blocked).chain([behind("fw", &approval)]).collect();
    let text = screen(tasks.clone(), View::terminal(80));
    assert!(text.contains("quorate task approve fw\n") && text.lines().count() <= 24, "{text}");
    let text = screen(tasks, View::UNWRAPPED);
    assert!(text.contains("quorate task approve fw\n") && text.contains("199 are gone"), "{text}");
}

#[test]
fn a_hold_and_its_command_are_never_cut() {
    let command = format!("quorate state push lb /{}/errored.tfstate", "d".repeat(150));
    let mut hold = guard(&"§".repeat(900), &command);
    hold["name"] = json!("held");
    for width in [40, 80, 120] {
        let text = screen(vec![behind(&"n".repeat(64), &hold)], View::terminal(width));
        let too_long: Vec<_> = text.lines().filter(|line| line.chars().count() > width).map(str::trim).collect();
        assert_eq!((too_long, text.matches('§').count()), (vec![command.as_str()], 900), "{text}");
    }
}

#[test]
fn a_consul_outage_is_explained_once() {
    let (cluster, now) = sample();
    let fault = json!({"error": "connection refused", "queries": ["service web"], "since": "2026-11-23T04:00:00Z"});
    let consul = json!({"kind": "consul", "address": "localhost:8500", "watched": 1, "waiting": 0, "faults": [fault]});
    let reason =
        json!({"name": "source-failing", "text": "no data: connection refused", "ends": "by-itself", "chosen": false});
    let tasks = (0..30).map(|it| behind(&format!("t{it}"), &reason)).collect();
    let tasks = ClusterTasksBody { tasks, sources: vec![serde_json::from_value(consul).unwrap()], ..sample_tasks() };
    let text = render(&cluster, &Ok(tasks), now, View::terminal(120));
    assert_eq!(["refused", "no data", "and 21 more"].map(|it| text.matches(it).count()), [1; 3], "{text}");
}

#[test]
fn the_cluster_version_appears_only_while_it_is_held_back() {
    let (mut cluster, now) = sample();
    for held_by in [vec![], vec!["cts-03".to_owned()]] {
        let is_held = !held_by.is_empty();
        let version = ClusterVersionBody { version: 5, newest: 6, held_by, too_old: Vec::new() };
        cluster.details.as_mut().unwrap().cluster_version = Some(version);
        assert_eq!(render(&cluster, &Ok(sample_tasks()), now, View::terminal(80)).contains("version 5"), is_held);
    }
}
