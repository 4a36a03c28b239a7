//! Runs that hang: when they are stalled, which are interrupted, and which other tasks still get a slot.

use super::*;

fn balancer() -> TaskSpec {
    let mut task = TaskSpec { run: at("lb", &["x"]).run, ..on_services("lb", &["web"]) };
    task.run.drift = Some(Drift { every: Duration::from_secs(10), corrects: true });
    task.run.lists_changes = true;
    task
}

/// Creates a leader whose task `lb` has just started a repeat.
fn repeating(tasks: Vec<TaskSpec>, min_interval: u64) -> World {
    let mut world = site(tasks, min_interval);
    world.register("a:1 b:1");
    while world.starts.first().is_none_or(|start| start.trigger != Trigger::Drift) {
        world.apply_all();
        world.pass(1.0);
    }
    world.tasks.run(world.starts[0].run).record_started(world.now);
    world
}

fn stalled_after(world: &World, task: &str) -> Option<u64> {
    Some(world.report(task).run?.stalled_after?.as_secs())
}

#[test]
fn a_run_is_stalled_after_ten_times_the_longest_success_or_after_warn_behind() {
    let mut world = World::new(vec![without_retry(command("a"))]);
    world.lead(1);
    for (limit, takes, outcome) in
        [(600, 700, failure()), (600, 2, Outcome::Success), (30, 50, Outcome::Success), (500, 501, failure())]
    {
        for second in 0..takes {
            assert_eq!(stalled_after(&world, "a"), (second >= limit).then_some(limit), "after {second} s");
            world.pass(1.0);
        }
        world.end("a", outcome);
        world.request("a").unwrap();
    }
    assert_eq!(world.preempted, []);
}

#[test]
fn a_stalled_repeat_is_interrupted_once_and_followed_by_a_full_recorded_run() {
    for has_change in [false, true] {
        let mut world = repeating(vec![balancer(), at("other", &["x"])], 0);
        world.pass(29.0);
        assert_eq!((world.reason("lb"), world.preempted.len()), (None, 0));
        world.request("other").unwrap();
        if has_change {
            world.register("a:1 b:1 c:1");
        }
        world.pass(1.0);
        assert_eq!((world.reason("lb"), world.preempted.len()), (Some("running"), 1));
        world.end("lb", crate::task::CancelReason::Preempted.into());
        assert_eq!(world.active(), ["lb"], "it keeps its turn on the target");
        assert_eq!(world.starts[0].instance_changes.as_ref().unwrap().added.len(), 2 + usize::from(has_change));
        world.pass(100.0);
        assert_eq!((stalled_after(&world, "lb"), world.preempted.len()), (Some(30), 1));
        world.end("lb", Outcome::Success);
        let outcomes: Vec<_> = world.events("lb").iter().map(RunEvent::outcome).collect();
        assert_eq!((outcomes, world.reason("lb")), (vec!["success", "interrupted", "success"], None));
        assert!(world.notifications.is_empty());
    }
}

#[test]
fn a_stalled_repeat_is_not_interrupted_while_the_task_cannot_run_again() {
    type Block = fn(&mut World, bool);
    let blocks: [Block; 3] = [
        |world, is_on| world.tasks.obstacles().set_pause(is_on.then(pause)),
        |world, is_on| world.register(if is_on { "" } else { "a:1 b:1" }),
        |world, is_on| world.enable("lb", !is_on).unwrap(),
    ];
    for block in blocks {
        let guards = Guards { min_instances: Some(1), ..Guards::default() };
        let mut world = repeating(vec![TaskSpec { guards, ..balancer() }], 0);
        block(&mut world, true);
        world.pass(100.0);
        assert!(world.preempted.is_empty() && world.reason("lb").is_some());
        block(&mut world, false);
        world.drain();
        assert_eq!(world.preempted.len(), 1);
    }
}

#[test]
fn a_stalled_repeat_is_not_interrupted_before_min_interval_or_as_its_window_closes() {
    let mut world = repeating(vec![balancer()], 100);
    world.pass(99.0);
    assert_eq!(world.preempted, []);
    world.pass(1.0);
    assert_eq!(world.preempted.len(), 1);

    let mut task = TaskSpec { grace: Duration::from_secs(30), ..balancer() };
    task.run.rollout.only_in.insert("hourly".to_owned());
    let mut world = repeating(vec![task], 0);
    world.pass(100.0);
    assert_eq!(world.preempted, []);
    world.end("lb", Outcome::Success);
    assert_eq!((world.events("lb").len(), world.reason("lb")), (2, None), "its duration raises the limit");
}

#[test]
fn a_stalled_drift_check_starts_again_with_twice_the_time_until_one_is_quick() {
    let mut task = module(command("a"));
    task.run.drift = Some(Drift { every: Duration::from_hours(1), corrects: true });
    let mut world = site(vec![task], 0);
    for (interruptions, takes) in [(&[30.0, 60.0][..], 100.0), (&[], 100.0), (&[120.0], 1.0), (&[30.0], 1.0)] {
        world.pass(3_600.0);
        for seconds in interruptions {
            world.pass(seconds - 1.0);
            assert_eq!(world.preempted, []);
            world.pass(1.0);
            assert_eq!((stalled_after(&world, "a"), world.preempted.drain(..).count()), (Some(30), 1));
            world.end("a", crate::task::CancelReason::Preempted.into());
        }
        world.pass(takes);
        world.end("a", Outcome::Success);
    }
    assert_eq!((world.events("a").len(), world.preempted.len()), (1, 0));
}

#[test]
fn a_successful_repeat_sets_the_limit_although_it_has_no_event() {
    let mut world = repeating(vec![balancer()], 0);
    world.pass(25.0);
    world.end("lb", Outcome::Success);
    world.pass(10.0 + 249.0);
    assert_eq!((world.starts[0].trigger, world.preempted.len()), (Trigger::Drift, 0));
    world.pass(1.0);
    assert_eq!(world.preempted.len(), 1);
}
