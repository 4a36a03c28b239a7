//! When a failing task's next step is a leadership transfer.

use quorate_proto::MemberId;

use super::*;
use crate::health::Outages;
use crate::task::report::RunResult::{self, Failure, Interrupted, Success};

const RETRY: &str = "quorate task retry lb";

#[test]
fn the_first_failure_on_a_new_leader_advises_the_agent_of_the_last_success() {
    let mut world = failing(&[run(Success, "a3")], &["a1", "a3"]);
    let report = world.report("lb");
    let next = report.next.unwrap();
    assert_eq!((next.command.as_deref(), next.successor), (Some("quorate step-down -to a3"), Some(id("a3"))));
    let usual = failing(&[], &["a1", "a3"]).report("lb").next.unwrap();
    assert_eq!((next.action, next.actor, next.cause), (usual.action, usual.actor, usual.cause));
    for part in ["last succeeded on a3", "moves all tasks", "a2 has the lower ID, so repair or stop it within ten"] {
        assert!(next.text.contains(part), "{}", next.text);
    }
    assert!(!world.obstacle("lb", ObstacleKind::Failed).command().is_some_and(|it| it.contains("step-down")));

    world.request("lb").unwrap();
    world.apply_all();
    assert_eq!(world.report("lb").next.unwrap().command, None);
}

#[test]
fn the_next_candidate_replaces_an_agent_that_would_be_refused() {
    let next = failing(&[run(Success, "a3")], &["a1", "a4"]).report("lb").next.unwrap();
    assert_eq!(next.command.as_deref(), Some("quorate step-down -to a1"));
    assert!(next.text.contains("last succeeded on a3") && !next.text.contains("ten minutes"), "{}", next.text);
    assert_eq!(failing(&[run(Success, "a3")], &[]).advice(), RETRY);
}

#[test]
fn an_agent_that_cannot_run_the_task_is_not_advised() {
    assert_eq!(failing(&[run(Success, "a0")], &["a0", "a3"]).advice(), "quorate step-down -to a3");
    assert_eq!(failing(&[run(Success, "a0")], &["a0"]).advice(), RETRY);
}

#[test]
fn the_history_decides_whether_another_leader_could_help() {
    const TRANSFER: &str = "quorate step-down -to a1";
    let skipped = |agent| RunEvent { is_skipped: true, ..run(Success, agent) };
    let unstarted = |epoch| RunEvent { agent: None, epoch, ..run(Failure, "a2") };
    for (case, earlier_runs, expected) in [
        ("no success", vec![], RETRY),
        ("a success here", vec![run(Success, "a1"), run(Success, "a2")], RETRY),
        ("a skipped run here", vec![run(Success, "a1"), skipped("a2")], TRANSFER),
        ("a skipped run elsewhere", vec![run(Success, "a2"), skipped("a1")], RETRY),
        ("another revision", vec![RunEvent { revision_number: Some(2), ..run(Success, "a1") }], RETRY),
        ("a failure elsewhere", vec![run(Success, "a1"), run(Failure, "a3")], RETRY),
        ("a failure before the success", vec![run(Failure, "a3"), run(Success, "a1")], TRANSFER),
        ("an earlier failure here", vec![run(Success, "a1"), run(Failure, "a2")], TRANSFER),
        ("an interruption", vec![run(Success, "a1"), run(Interrupted, "a1")], TRANSFER),
        ("no process in this term", vec![run(Success, "a1"), unstarted(2)], TRANSFER),
        ("no process in an earlier term", vec![run(Success, "a1"), unstarted(1)], RETRY),
    ] {
        assert_eq!(failing(&earlier_runs, &["a1", "a3"]).advice(), expected, "{case}");
    }
}

#[test]
fn a_failing_target_or_delegation_withdraws_the_advice() {
    let mut world = failing(&[run(Success, "a1")], &["a1"]);
    for (target, expected) in [("y", "quorate step-down -to a1"), ("x", RETRY)] {
        let outages = Outages { targets: [target.to_owned()].into(), ..Outages::default() };
        world.tasks.handle_outages(None, &outages, world.now);
        assert_eq!(world.advice(), expected, "{target}");
    }

    let mut world = failing(&[run(Success, "a1")], &["a1"]);
    world.tasks.obstacles().set_successors(None);
    assert_eq!(world.advice(), RETRY);
}

fn id(name: &str) -> MemberId {
    MemberId::new(name).unwrap()
}

fn run(result: RunResult, agent: &str) -> RunEvent {
    let event = RunEvent::new(RunId::from_u128(1), result, "request", 1, Timestamp::UNIX_EPOCH);
    RunEvent { agent: Some(id(agent)), revision_number: Some(1), ..event }
}

/// Creates the leader `a2`, on which the task `lb` has just failed after these runs, the oldest of which is first.
/// The candidate `a0` reports that it cannot run the task.
fn failing(earlier_runs: &[RunEvent], candidates: &[&str]) -> World {
    let mut world = World::new(vec![without_retry(at("lb", &["x"]))]);
    let targets = [("x".to_owned(), Target { max_parallel: 1, min_interval: Duration::ZERO })].into();
    world.tasks.set_rollout_blocks(RolloutBlocks { targets, ..Default::default() });
    let history = SavedHistory { events: earlier_runs.iter().rev().cloned().collect(), ..SavedHistory::default() };
    world.tasks.failover().restore([("lb".into(), history)].into(), &BTreeSet::new());
    world.lead(2);
    let blocked_tasks = |agent: &str| BTreeSet::from([if agent == "a0" { "lb" } else { "other" }.into()]);
    world.tasks.obstacles().set_successors(Some(Successors {
        leader: id("a2"),
        epoch: Epoch(2),
        candidates: candidates.iter().map(|name| (id(name), blocked_tasks(name))).collect(),
        failing_targets: BTreeSet::new(),
    }));
    let start = world.started();
    world.tasks.run(start.run).set_revision_number(Some(1));
    world.tasks.run(start.run).record_process_exit(id("a2"), Some(255), None, world.now.wall);
    world.finish(&start, failure());
    world
}

impl World {
    /// Returns the advised command from the cached reports, which the API serves.
    fn advice(&mut self) -> String {
        self.drain();
        self.tasks.reports().get("lb").unwrap().next.clone().unwrap().command.unwrap()
    }
}
