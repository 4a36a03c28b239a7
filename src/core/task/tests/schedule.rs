//! Schedules and clock steps.

use std::collections::BTreeMap;

use super::*;

const EVERY_TEN_SECONDS: &str = "*/10 * * * * * *";

#[test]
fn a_schedule_runs_its_task_at_each_tick() {
    let mut world = World::idle_leader(vec![on_schedule("a", EVERY_TEN_SECONDS)]);
    assert_eq!(world.report("a").next_run, Some(world.in_seconds(10.0)));
    world.pass(9.9);
    assert_eq!(world.take_starts(), [""; 0]);
    world.pass(0.1);
    let start = world.started();
    assert_eq!(start.trigger, Trigger::Schedule);
    assert_eq!(world.report("a").next_run, None, "known again after the run");
    world.finish(&start, Outcome::Success);
    assert_eq!(world.report("a").next_run, Some(world.in_seconds(10.0)));
}

#[test]
fn ticks_during_a_run_are_skipped() {
    let mut world = World::idle_leader(vec![on_schedule("a", EVERY_TEN_SECONDS)]);
    world.pass(10.0);
    let start = world.started();
    world.pass(25.0);
    world.finish(&start, Outcome::Success);
    assert_eq!(world.take_starts(), [""; 0]);
    assert_eq!(world.report("a").next_run, Some(world.in_seconds(5.0)));
}

#[test]
fn a_tick_during_a_manual_run_is_skipped_and_logged() {
    let mut world = World::idle_leader(vec![on_schedule("a", EVERY_TEN_SECONDS)]);
    world.pass(5.0);
    world.request("a").unwrap();
    let start = world.started();
    world.pass(10.0);
    assert!(world.logged("task 'a' is active and cannot be run at this time"));
    world.finish(&start, Outcome::Success);
    world.pass(4.0);
    assert_eq!(world.take_starts(), [""; 0]);
    world.pass(1.0);
    assert_eq!(world.take_starts(), ["a schedule 0"]);
}

#[test]
fn a_change_of_the_members_does_not_run_a_scheduled_task() {
    let run_inputs = TaskSpec { inputs: vec![ModuleInput::Members], ..on_schedule("a", "0 0 1 1 *") };
    let mut world = World::idle_leader(vec![run_inputs]);
    world.members(&["a", "b"]);
    world.pass(600.0);
    assert_eq!(world.take_starts(), [""; 0]);
}

#[test]
fn a_forward_clock_jump_fires_one_late_tick() {
    let mut world = World::idle_leader(vec![on_schedule("a", "0 * * * *")]);
    world.now.wall += SignedDuration::from_hours(5);
    world.pass(30.0);
    let start = world.started();
    world.finish(&start, Outcome::Success);
    world.pass(60.0);
    assert_eq!(world.take_starts(), [""; 0]);
}

#[test]
fn a_clock_set_back_by_an_hour_repeats_no_tick() {
    let mut world = World::idle_leader(vec![on_schedule("a", "0 * * * *")]);
    world.pass(3600.0);
    let start = world.started();
    world.now.wall -= SignedDuration::from_mins(30);
    world.finish(&start, Outcome::Success);
    // The hour of that tick comes again half an hour later, and the next one an hour after that.
    world.pass(1800.0 + 60.0);
    assert_eq!(world.take_starts(), [""; 0]);
    world.pass(3600.0);
    assert_eq!(world.take_starts(), ["a schedule 0"]);
}

#[test]
fn setting_the_clock_back_by_years_restarts_the_schedule() {
    let mut world = World::idle_leader(vec![on_schedule("a", EVERY_TEN_SECONDS)]);
    world.pass(10.0);
    let start = world.started();
    world.finish(&start, Outcome::Success);
    world.now.wall -= SignedDuration::from_hours(4000 * 24);
    world.pass(60.0);
    assert_eq!(world.take_starts(), ["a schedule 0"]);
}

#[test]
fn a_clock_that_was_a_day_behind_for_a_while_repeats_no_tick() {
    for changes_leader in [false, true] {
        let mut world = World::idle_leader(vec![on_schedule("a", "0 * * * *")]);
        world.pass(3600.0);
        let start = world.started();
        world.now.wall -= SignedDuration::from_hours(24);
        world.finish(&start, Outcome::Success);
        world.now.wall += SignedDuration::from_hours(24);
        if changes_leader {
            world.lose();
            take_over(&mut world, 2, None, &[]);
        }
        world.pass(60.0);
        assert_eq!(world.take_starts(), [""; 0]);
        world.pass(3600.0);
        assert_eq!(world.take_starts(), ["a schedule 0"]);
    }
}

#[test]
fn the_wall_clock_is_rechecked_before_a_distant_tick() {
    let world = World::idle_leader(vec![on_schedule("a", "0 0 1 1 *")]);
    assert_eq!(world.tasks.poll_timeout(), Some((world.now.mono + Duration::from_secs(30), "check the wall clock")));
}

#[test]
fn a_module_with_an_expired_or_invalid_schedule_still_runs_at_failover() {
    let specs = [on_schedule("over", "0 0 1 1 * 2020"), on_schedule("wrong", "often")].map(module);
    let mut world = World::new(specs.to_vec());
    assert!(world.logged("has an invalid schedule: missing field(s)"));
    world.lead(1);
    let starts = world.starts.clone();
    assert_eq!(world.take_starts(), ["over take-over 0", "wrong take-over 0"]);
    for start in &starts {
        world.finish(start, Outcome::Success);
    }
    assert_eq!(world.tasks.poll_timeout(), None);
}

/// Fails over to a new leader that has the task history.
fn take_over(world: &mut World, epoch: u64, due_since: Option<Timestamp>, interrupted: &[&str]) {
    let mut kept = world.tasks.view().history("a").unwrap().clone();
    kept.due_since = due_since.map(Timestamp::as_second);
    let interrupted = interrupted.iter().map(|&task| task.into()).collect();
    world.tasks.failover().restore(BTreeMap::from([("a".into(), kept)]), &interrupted);
    world.lead(epoch);
}

#[test]
fn a_deferred_tick_runs_once_with_or_without_the_leadership_transfer() {
    for hands_over in [true, false] {
        let mut world = World::idle_leader(vec![on_schedule("a", EVERY_TEN_SECONDS), command("b")]);
        world.pass(10.0);
        let start = world.started();
        world.finish(&start, Outcome::Success);
        world.tasks.obstacles().defer_to_next_leader(["a".into(), "b".into()].into());
        world.pass(12.0);
        assert_eq!(world.take_starts(), [""; 0]);
        world.request("b").unwrap();
        let unscheduled = world.started();
        world.finish(&unscheduled, Outcome::Success);
        if hands_over {
            world.lose();
            world.lead(2);
        } else {
            world.tasks.obstacles().defer_to_next_leader([].into());
        }
        world.pass(1.0);
        world.starts.retain(|start| start.task.as_str() == "a");
        assert_eq!(world.take_starts(), ["a schedule 0"], "{hands_over}");
    }
}

#[test]
fn a_tick_missed_without_a_leader_runs_once() {
    let mut world = World::idle_leader(vec![module(on_schedule("a", "0 * * * *"))]);
    let led = |world: &mut World, epoch, after| {
        world.lose();
        world.pass(after);
        world.lead(epoch);
        let start = world.started();
        world.finish(&start, Outcome::Success);
        start.trigger
    };
    assert_eq!(led(&mut world, 2, 1800.0), Trigger::Failover, "no tick yet");
    assert_eq!(led(&mut world, 3, 1800.0), Trigger::Schedule, "so it runs whatever has not changed");
    assert!(world.logged("while there was no leader"));
    assert_eq!(led(&mut world, 4, 0.0), Trigger::Failover, "once");
    assert_eq!(world.report("a").next_run, Some(world.in_seconds(3600.0)));
    // Enabled again after the moment at which it would have been due.
    world.lose();
    let enabled = world.in_seconds(3610.0);
    world.pass(4000.0);
    take_over(&mut world, 5, Some(enabled), &[]);
    assert_eq!(world.started().trigger, Trigger::Failover, "ticks of a disabled task are skipped");
}

#[test]
fn a_scheduled_command_runs_on_schedule_and_not_on_failover() {
    let mut world = World::new(vec![on_schedule("a", "30 3 * * *"), command("other")]);
    let added = world.now.wall;
    world.lead(1);
    assert_eq!(world.take_starts(), ["other take-over 0"], "not when it is new");
    world.tasks.definitions().handle_reload(&["a".into()], world.now);
    world.drain();
    assert_eq!(world.take_starts(), [""; 0], "not when its configuration has changed");
    let due = world.report("a").next_run.unwrap();
    // The task has never run, and there is no leader when it first becomes due.
    world.lose();
    world.pass((due - world.now.wall).as_secs_f64() + 60.0);
    take_over(&mut world, 2, Some(added), &[]);
    let start = world.starts.iter().find(|start| start.task == "a").unwrap().clone();
    assert_eq!(start.trigger, Trigger::Schedule);
    world.finish(&start, Outcome::Success);
    world.starts.clear();
    for epoch in 3..6 {
        world.lose();
        world.pass(600.0);
        take_over(&mut world, epoch, Some(added), &[]);
        assert!(world.starts.drain(..).all(|start| start.task == "other"), "it has run for that time");
    }
    assert_eq!(world.report("a").next_run, Some(due + SignedDuration::from_hours(24)));
}

#[test]
fn a_command_with_a_schedule_runs_again_if_it_was_interrupted() {
    let mut world = World::new(vec![on_schedule("a", "30 3 * * *")]);
    world.lead(1);
    world.lose();
    take_over(&mut world, 2, None, &["a"]);
    let start = world.started();
    assert_eq!((start.trigger, start.skip_if_fingerprint), (Trigger::Failover, None));
    // So does a run that an operator requested.
    world.finish(&start, Outcome::Success);
    world.lose();
    world.tasks.failover().restore_run_request("a", 7, None, AcceptedLoss::Everything);
    world.lead(3);
    assert_eq!(world.started().tickets, [7]);
}

#[test]
fn a_tick_is_not_repeated_if_the_next_leader_has_a_slower_clock() {
    let mut world = World::idle_leader(vec![on_schedule("a", "0 * * * *")]);
    world.pass(3600.0);
    let start = world.started();
    world.finish(&start, Outcome::Success);
    let mut next = World::new(vec![on_schedule("a", "0 * * * *")]);
    next.now.wall = world.now.wall - SignedDuration::from_secs(5);
    let kept = world.tasks.view().history("a").unwrap().clone();
    next.tasks.failover().restore(BTreeMap::from([("a".into(), kept)]), &BTreeSet::new());
    next.lead(2);
    next.pass(60.0);
    assert_eq!(next.take_starts(), [""; 0]);
    next.pass(3600.0);
    assert_eq!(next.take_starts(), ["a schedule 0"]);
}
