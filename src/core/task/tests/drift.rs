//! Drift checks: when they run, what they detect, and which runs must not be treated as one.

use super::*;
use crate::task::drift::DetectedDrift;

const HOUR: f64 = 3600.0;

fn looking(corrects: bool) -> TaskSpec {
    let drift = Some(Drift { every: Duration::from_hours(1), corrects });
    let mut spec = command("edge");
    spec.run.drift = drift;
    spec
}

/// A leader whose first run was successful.
fn applied(spec: TaskSpec) -> World {
    World::idle_leader(vec![spec])
}

fn found(world: &World) -> Option<DetectedDrift> {
    world.report("edge").drift.and_then(|drift| drift.detected)
}

#[test]
fn a_drift_check_comes_an_hour_after_the_run_and_then_hourly() {
    let mut world = applied(looking(false));
    world.pass(HOUR - 1.0);
    assert!(world.starts.is_empty());
    world.pass(1.0);
    let look = world.started();
    assert_eq!(look.trigger, Trigger::DriftCheck);
    world.finish(&look, Outcome::Success);
    let report = world.report("edge");
    assert!(report.drift.is_some_and(|drift| drift.detected.is_none()) && report.events.len() == 1, "it is no event");
    world.pass(HOUR);
    let look = world.started();
    world.finish(&look, Outcome::Drifted("one".to_owned()));
    let first = found(&world).unwrap();
    assert_eq!((first.text.as_str(), first.run), ("one", look.run));
    assert!(world.starts.is_empty(), "it is only told");
    world.pass(HOUR);
    let look = world.started();
    world.finish(&look, Outcome::Failure("the firewall is away".to_owned()));
    assert_eq!(found(&world), Some(first), "the earlier result counts");
    assert_eq!(world.report("edge").events.len(), 1, "and nothing is tried again");
    // A successful run corrects the difference.
    world.request("edge").unwrap();
    let run = world.started();
    assert_eq!(run.trigger, Trigger::Request);
    world.finish(&run, Outcome::Success);
    assert_eq!(found(&world), None);
}

#[test]
fn found_drift_is_corrected_if_configured() {
    let mut world = applied(looking(true));
    world.pass(HOUR);
    let look = world.started();
    world.finish(&look, Outcome::Drifted("one".to_owned()));
    let run = world.started();
    assert_eq!((run.trigger, run.skip_if_fingerprint), (Trigger::Drift, None));
    world.finish(&run, Outcome::Success);
    assert_eq!(found(&world), None);
    assert_eq!(world.events("edge")[0].trigger, "drift");
}

#[test]
fn a_trigger_replaces_a_waiting_drift_check_and_follows_a_running_one() {
    let mut world = applied(looking(false));
    world.pass(HOUR);
    let look = world.started();
    world.request("edge").unwrap();
    assert!(world.starts.is_empty(), "never two at once");
    world.finish(&look, Outcome::Success);
    assert_eq!(world.started().trigger, Trigger::Request);

    // At capacity, the drift check is still queued when a trigger fires.
    let settings = SchedulerSettings { max_parallel: Some(1), ..SchedulerSettings::default() };
    let mut world = World::with(vec![looking(false), command("other")], settings);
    world.lead(1);
    for _ in 0..2 {
        let run = world.started();
        world.finish(&run, Outcome::Success);
    }
    world.request("other").unwrap();
    let other = world.started();
    world.pass(HOUR);
    world.request("edge").unwrap();
    world.finish(&other, Outcome::Success);
    let run = world.started();
    assert_eq!((run.task.as_str(), run.trigger), ("edge", Trigger::Request));
}

#[test]
fn drift_is_not_checked_after_a_failure_with_a_waiting_plan_or_while_disabled() {
    for outcome in [Outcome::Planned("plan +1".to_owned()), Outcome::Failure("no".to_owned())] {
        let mut world = World::new(vec![without_retry(looking(false))]);
        world.lead(1);
        let run = world.started();
        world.finish(&run, outcome);
        world.pass(3.0 * HOUR);
        assert!(world.starts.is_empty());
    }
    let mut world = applied(looking(false));
    world.enable("edge", false).unwrap();
    world.pass(3.0 * HOUR);
    assert!(world.starts.is_empty());
}

#[test]
fn a_new_leader_checks_drift_on_schedule_rather_than_at_failover() {
    let mut world = applied(looking(false));
    world.pass(HOUR);
    let look = world.started();
    world.finish(&look, Outcome::Drifted("one".to_owned()));
    world.pass(HOUR / 2.0);
    let kept = world.tasks.view().history("edge").cloned().unwrap();
    world.tasks.failover().restore([("edge".into(), kept)].into(), &BTreeSet::new());
    world.lead(2);
    let run = world.started();
    assert_eq!(run.trigger, Trigger::Failover);
    world.finish(&run, Outcome::Unchanged);
    assert!(found(&world).is_some(), "a run that was not needed corrects nothing");
    world.pass(HOUR / 2.0 - 60.0);
    assert!(world.starts.is_empty());
    world.pass(60.0);
    assert_eq!(world.started().trigger, Trigger::DriftCheck);
}

#[test]
fn a_tick_during_a_check_runs_after_it() {
    let mut world =
        applied(module(TaskSpec { condition: on_schedule("edge", "0 0 3 * *").condition, ..looking(false) }));
    world.pass(HOUR);
    let look = world.started();
    world.pass(72.0 * HOUR);
    world.finish(&look, Outcome::Success);
    assert_eq!(world.take_starts(), ["edge schedule 0"]);
}

fn preempted() -> Outcome {
    crate::task::CancelReason::Preempted.into()
}

#[test]
fn a_change_interrupts_a_check_only_when_its_run_can_start() {
    let mut world = applied(TaskSpec { run: looking(false).run, ..on_members("edge", Some((5, 20))) });
    world.pass(HOUR);
    let check = world.started();
    world.members(&["a", "b"]);
    assert_eq!(world.preempted, [], "the change is in its buffer period");
    world.tasks.obstacles().set_pause(Some(pause()));
    world.pass(5.0);
    assert_eq!(world.preempted, []);
    world.tasks.obstacles().set_pause(None);
    world.pass(1.0);
    assert_eq!(world.preempted, [check.run]);
    assert!(world.starts.is_empty(), "the check must exit first");
    world.finish(&check, preempted());
    assert_eq!(world.events("edge").len(), 1);
    let run = world.started();
    world.finish(&run, Outcome::Unchanged);
    world.pass(0.0);
    assert_eq!(world.started().trigger, Trigger::DriftCheck, "a skipped run verifies nothing");
}

#[test]
fn a_run_takes_the_capacity_of_one_check_and_overtakes_queued_checks() {
    let checked = |name: &str| TaskSpec { run: looking(false).run, ..command(name) };
    let settings = SchedulerSettings { max_parallel: Some(2), ..SchedulerSettings::default() };
    let mut world = World::with(vec![checked("a"), checked("b"), checked("c"), command("other")], settings);
    world.lead(1);
    while let Some(start) = world.starts.pop() {
        world.finish(&start, Outcome::Success);
    }
    world.pass(HOUR + 1.0);
    let checks = std::mem::take(&mut world.starts);
    assert_eq!(world.preempted, [], "a check does not interrupt another");
    world.request("other").unwrap();
    world.request("other").unwrap();
    assert_eq!(world.preempted, [checks[0].run]);
    world.finish(&checks[0], preempted());
    assert_eq!(world.take_starts(), ["other request 0"]);
}
