//! Automatic retries after a failed run.

use super::*;
use crate::hold::{Hold, Reason};

fn with(enabled: Option<bool>, spec: TaskSpec) -> TaskSpec {
    let retry_later = RetryLater { enabled, ..RetryLater::default() };
    without_retry(TaskSpec { run: RunOptions { retry_later, ..RunOptions::default() }, ..spec })
}

/// Creates a leader whose only task just finished with this outcome.
fn after(spec: TaskSpec, outcome: Outcome) -> World {
    let mut world = World::idle_leader(vec![spec]);
    world.request("a").unwrap();
    let start = world.started();
    world.finish(&start, outcome);
    world
}

fn failed(spec: TaskSpec) -> World {
    after(spec, Outcome::Failure("the device is away".to_owned()))
}

fn watching() -> TaskSpec {
    with(None, module(on_members("a", None)))
}

#[test]
fn a_failed_module_runs_again_less_and_less_often_until_it_succeeds() {
    let mut world = failed(with(Some(true), watching()));
    for minutes in [1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 60.0, 60.0] {
        assert_eq!(world.report("a").next_retry, Some(world.in_seconds(minutes * 60.0)));
        world.pass(minutes * 60.0 - 1.0);
        assert!(world.starts.is_empty());
        world.pass(1.0);
        let start = world.started();
        assert_eq!(
            (start.trigger, start.skip_if_fingerprint, world.report("a").next_retry),
            (Trigger::Retry, None, None)
        );
        world.fail(&start, "still away");
    }
    world.members(&["a", "b"]);
    let start = world.started();
    world.finish(&start, Outcome::Success);
    world.pass(86_400.0);
    assert_eq!((world.take_starts(), world.report("a").next_retry), (vec![], None));
}

#[test]
fn without_retries_only_modules_that_watch_data_run_again_unless_the_policy_differs() {
    let yearly = || on_schedule("a", "0 0 1 1 * 2090");
    for (spec, runs) in [
        (watching(), true),
        (with(Some(false), watching()), false),
        (with(None, on_members("a", None)), false),
        (with(Some(true), on_members("a", None)), true),
        (with(None, module(yearly())), false),
        (with(Some(true), yearly()), true),
    ] {
        let mut world = failed(spec.clone());
        world.pass(60.0);
        assert_eq!(world.starts.len(), usize::from(runs), "{spec:?}");
    }
}

#[test]
fn a_timeout_counts_and_a_cancelled_run_does_not() {
    for (outcome, runs) in [(Outcome::TimedOut("late".to_owned()), 1), (Outcome::Cancelled("me".to_owned()), 0)] {
        let mut world = after(watching(), outcome);
        world.pass(3_600.0);
        assert_eq!(world.starts.len(), runs);
    }
}

#[test]
fn the_next_retry_time_survives_failover() {
    let spec = with(Some(true), on_schedule("a", "0 0 1 1 * 2090"));
    let mut old = failed(spec.clone());
    old.pass(60.0);
    let start = old.started();
    old.fail(&start, "again");
    let mut new = World::new(vec![spec]);
    new.pass(90.0);
    new.tasks
        .failover()
        .restore([("a".into(), old.tasks.view().history("a").unwrap().clone())].into(), &BTreeSet::new());
    new.lead(2);
    assert_eq!(new.report("a").next_retry, Some(old.in_seconds(120.0)));
    new.pass(90.0);
    assert_eq!(new.take_starts(), ["a retry 0"]);
}

#[test]
fn a_retry_waits_for_the_end_of_a_pause_or_a_hold() {
    let obstacles: [fn(&mut World, bool); 2] = [
        |world, is_on| world.tasks.obstacles().set_pause(is_on.then(pause)),
        |world, is_on| {
            let hold = is_on.then(|| Hold::new("a", Reason::UnsavedState, "not saved".to_owned()));
            world.tasks.obstacles().set_holds("a", hold.as_slice(), world.now);
        },
    ];
    for set in obstacles {
        let mut world = failed(watching());
        set(&mut world, true);
        world.pass(3_600.0);
        world.drain();
        assert_eq!((world.take_starts(), world.report("a").next_retry), (vec![], None));
        set(&mut world, false);
        world.drain();
        world.pass(1.0);
        assert_eq!(world.take_starts().len(), 1);
    }
}

#[test]
fn a_task_that_is_disabled_or_switched_off_meanwhile_does_not_run() {
    let changes: [fn(&mut World); 2] =
        [|world| world.enable("a", false).unwrap(), |world| world.replace(vec![with(Some(false), watching())])];
    for change in changes {
        let mut world = failed(watching());
        change(&mut world);
        world.pass(3_600.0);
        assert_eq!((world.take_starts(), world.report("a").next_retry), (vec![], None));
    }
}

/// Fails all attempts of the run that has just started.
fn fail_run(world: &mut World) {
    for backoff in [2.0, 3.0, 0.0] {
        let start = world.started();
        world.fail(&start, "the device is away");
        world.pass(backoff);
    }
}

#[test]
fn a_command_with_retries_runs_again_if_it_watches_data() {
    let never = RunOptions { retry_later: with(Some(false), command("a")).run.retry_later, ..RunOptions::default() };
    for (spec, expected) in [
        (on_members("a", None), vec!["a retry 0"]),
        (TaskSpec { run: never, ..on_members("a", None) }, vec![]),
        (command("a"), vec![]),
        (on_schedule("a", "0 0 1 1 * 2090"), vec![]),
    ] {
        let mut world = World::idle_leader(vec![spec.clone()]);
        world.request("a").unwrap();
        fail_run(&mut world);
        world.pass(60.0);
        assert_eq!(world.take_starts(), expected, "{spec:?}");
    }
}

#[test]
fn a_failed_command_needs_attention_from_its_failure_until_a_retry_succeeds() {
    let needs_attention = |world: &World| world.report("a").out_of_sync.is_some_and(|it| it.needs_attention());
    let mut world = World::idle_leader(vec![on_members("a", None)]);
    world.members(&["b"]);
    fail_run(&mut world);
    for seconds in [10.0, 20.0, 40.0, 80.0] {
        assert!(needs_attention(&world) && world.report("a").next_retry.is_some());
        world.pass(seconds);
        assert!(needs_attention(&world));
        let start = world.started();
        world.fail(&start, "the device is away");
    }
    world.pass(160.0);
    world.succeed();
    assert_eq!(world.notifications, ["failed", "in-sync"]);
}

#[test]
fn a_failed_command_waits_for_a_pause_and_still_accepts_a_request() {
    let mut world = World::idle_leader(vec![on_members("a", None)]);
    world.members(&["b"]);
    fail_run(&mut world);
    world.tasks.obstacles().set_pause(Some(pause()));
    world.pass(3_600.0);
    assert_eq!(world.reason("a"), Some("paused"));
    assert!(world.starts.is_empty() && world.tasks.view().needs_run_request("a"));
    world.tasks.obstacles().set_pause(None);
    world.pass(0.0);
    assert_eq!(world.take_starts(), ["a retry 0"]);
}

/// Fails every attempt for this long, and returns the seconds at which they started.
fn attempts_during(world: &mut World, seconds: u64) -> Vec<u64> {
    let mut attempts = Vec::new();
    for second in 0..seconds {
        while let Some(start) = world.starts.pop() {
            attempts.push(second);
            world.fail(&start, "the device is away");
        }
        world.pass(1.0);
    }
    attempts
}

fn attempts_in_the_first_hour(spec: TaskSpec) -> Vec<u64> {
    let mut world = World::idle_leader(vec![spec]);
    world.members(&["b"]);
    attempts_during(&mut world, 3_600)
}

#[test]
fn default_retries_come_sooner_without_more_attempts_in_the_first_hour() {
    for spec in [on_members("a", None), module(on_members("a", None))] {
        let quick = attempts_in_the_first_hour(spec.clone());
        let gaps: Vec<u64> = quick[2..].windows(2).map(|pair| pair[1] - pair[0]).collect();
        assert_eq!(gaps[..7], [10, 20, 40, 80, 160, 300, 300]);
        let mut configured = spec.clone();
        configured.run.retry_later.enabled = Some(true);
        let park = Park { after: 100, base: Duration::from_mins(1), cap: Duration::from_mins(1) };
        for slow in [configured, TaskSpec { park: Some(park), ..spec }].map(attempts_in_the_first_hour) {
            assert!(slow[3] >= 60 && slow.len() == quick.len(), "{slow:?}, {quick:?}");
        }
    }
}

#[test]
fn changes_during_an_outage_do_not_lengthen_the_default_backoff() {
    let mut world = failed(watching());
    for member in ["b", "c", "d", "e", "f"] {
        world.members(&[member]);
        attempts_during(&mut world, 2);
    }
    assert_eq!(world.report("a").next_retry, Some(world.in_seconds(8.0)));
}

#[test]
fn a_default_retry_that_serves_a_request_makes_all_attempts() {
    let mut world = World::idle_leader(vec![on_members("a", None)]);
    world.members(&["b"]);
    fail_run(&mut world);
    world.tasks.obstacles().set_obstacle(&"a".into(), ObstacleKind::RenameCheck.self_clearing("not yet"));
    world.pass(10.0);
    world.request("a").unwrap();
    world.tasks.obstacles().clear_obstacle("a", ObstacleKind::RenameCheck);
    world.drain();
    assert_eq!(attempts_during(&mut world, 9).len(), 3);
}

#[test]
fn a_lost_apply_keeps_the_long_backoff_even_if_its_warning_is_late() {
    let mut world = failed(watching());
    let warning = Hold::lost_apply("a", world.events("a")[0].id, &"a1");
    world.tasks.obstacles().set_holds("a", &[warning], world.now);
    world.drain();
    assert_eq!(attempts_during(&mut world, 90), [60, 80]);
}

#[test]
fn only_retries_that_an_operator_asked_for_park_a_command() {
    let park = Some(Park { after: 2, base: Duration::from_mins(30), cap: Duration::from_hours(1) });
    for (enabled, is_parked) in [(None, false), (Some(true), true)] {
        let mut spec = TaskSpec { park, ..on_members("a", None) };
        spec.run.retry_later.enabled = enabled;
        let mut world = World::idle_leader(vec![spec]);
        world.members(&["b"]);
        attempts_during(&mut world, 600);
        world.members(&["c"]);
        assert_eq!(world.starts.is_empty(), is_parked, "{enabled:?}");
        if !is_parked {
            let attempts = attempts_during(&mut world, 1_820);
            assert!(attempts.len() == 6 && attempts[3] > 1_800, "the second failed change parks it: {attempts:?}");
            world.members(&["d"]);
            assert_eq!(world.take_starts(), ["a members 0"], "the retry does not park it again");
        }
    }
}
