//! Commands that correct drift by running again when they are idle.

use super::skips::in_sync;
use super::*;

const EVERY: f64 = 60.0;

fn repeating(mut task: TaskSpec) -> TaskSpec {
    task.run.drift = Some(Drift { every: Duration::from_secs_f64(EVERY), corrects: true });
    task
}

fn balancer() -> TaskSpec {
    repeating(without_retry(on_services("lb", &["web"])))
}

/// Creates a leader whose tasks have applied the instances `a:1` and `b:1`.
fn applied(tasks: Vec<TaskSpec>) -> World {
    let mut world = site(tasks, 0);
    world.register("a:1 b:1");
    world.pass(10.0);
    world.apply_all();
    world
}

#[test]
fn a_successful_repeat_leaves_no_event_triggers_no_task_and_keeps_the_task_in_sync() {
    let mut tasks = linked(&["lb", "dns"]);
    tasks[0] = repeating(tasks[0].clone());
    let mut world = applied(tasks);
    let events = world.events("lb");
    for _ in 0..3 {
        world.pass(EVERY - 1.0);
        assert_eq!(world.starts, []);
        world.pass(1.0);
        assert_eq!((world.starts[0].trigger, world.starts[0].skip_if_fingerprint), (Trigger::Drift, None));
        assert!(world.report("lb").run.unwrap().is_repeat && world.reason("lb").is_none());
        world.pass(5.0);
        assert_eq!(world.apply_all(), ["lb a:1 b:1"]);
        assert_eq!(world.report("lb").drift.unwrap().checked_at, world.now.wall);
    }
    assert_eq!((world.events("lb"), world.reason("dns"), &world.notifications), (events, None, &vec![]));
}

#[test]
fn a_repeat_with_new_inputs_is_an_ordinary_run() {
    let mut tasks = linked(&["lb", "dns"]);
    let services = Services::Names(vec![named("web")]);
    tasks[0] = repeating(TaskSpec { inputs: vec![ModuleInput::Services(services)], ..on_members("lb", None) });
    tasks[1].condition = Condition::None;
    let mut world = applied(tasks);
    world.register("a:1 c:1");
    world.pass(EVERY);
    assert!(!world.report("lb").run.unwrap().is_repeat);
    assert_eq!(world.apply_all(), ["lb a:1 c:1", "dns"]);
    assert_eq!(world.events("lb")[0].trigger, "drift");
}

#[test]
fn repeats_continue_after_a_failure_but_not_after_a_cancellation() {
    let mut world = applied(vec![balancer()]);
    for outcome in [failure(), Outcome::TimedOut("late".to_owned()), Outcome::Success] {
        world.pass(EVERY);
        world.end("lb", outcome.clone());
        let (event, next_retry) = (&world.events("lb")[0], world.report("lb").next_retry);
        assert_eq!((event.result, event.trigger.as_str()), (outcome.result().0, "drift"));
        assert_eq!(next_retry.map(|at| (at - world.now.wall).as_secs()), event.is_failure().then_some(60));
    }
    assert_eq!(world.notifications, ["failed", "in-sync"]);
    world.pass(EVERY);
    world.end("lb", Outcome::Cancelled("canceled".to_owned()));
    world.pass(10.0 * EVERY);
    assert_eq!(world.starts, []);
}

#[test]
fn a_repeat_goes_last_on_its_target_and_is_not_interrupted() {
    let lb = TaskSpec { run: repeating(at("lb", &["x"])).run, ..balancer() };
    let mut world = applied(vec![lb, at("a", &["x"]), at("b", &["x"])]);
    world.request("a").unwrap();
    world.pass(EVERY + 1.0);
    assert_eq!((world.activity("lb"), world.reason("lb")), (Activity::Idle, None));
    world.request("b").unwrap();
    world.end("a", Outcome::Success);
    world.end("b", Outcome::Success);
    world.request("a").unwrap();
    world.pass(1.0);
    world.register("a:1");
    assert_eq!((world.active(), &world.preempted), (vec!["lb"], &vec![]));
    assert_eq!(world.apply_all(), ["lb a:1 b:1", "a", "lb a:1"]);
    assert_eq!(world.reason("lb"), None);
}

#[test]
fn a_repeat_waits_for_a_window_and_a_guard() {
    let mut lb = balancer();
    lb.guards.min_instances = Some(2);
    lb.run.rollout.only_in.insert("hourly".to_owned());
    let mut world = applied(vec![lb]);
    world.pass(3_589.0);
    assert_eq!((world.take_starts(), world.activity("lb"), world.reason("lb")), (vec![], Activity::Idle, None));
    world.pass(1.0);
    assert_eq!(world.apply_all(), ["lb a:1 b:1"]);
    world.register("a:1");
    world.pass(7_200.0);
    assert_eq!((world.take_starts(), world.reason("lb")), (vec![], Some("guard")));
}

#[test]
fn a_change_replaces_a_waiting_repeat_and_gets_its_buffer_period() {
    let buffer = Some(Buffer { min: Duration::from_secs(5), max: Duration::from_secs(20) });
    let mut world = applied(vec![TaskSpec { buffer, ..balancer() }]);
    world.tasks.obstacles().set_pause(Some(pause()));
    world.pass(EVERY);
    world.register("a:1");
    world.tasks.obstacles().set_pause(None);
    world.pass(4.0);
    assert_eq!(world.starts, []);
    world.pass(1.0);
    assert_eq!(world.take_starts(), ["lb services 0"]);
}

#[test]
fn a_command_that_a_new_leader_skips_gets_one_ordinary_repeat() {
    let mut commit = on_services("commit", &["web"]);
    commit.run.rollout.after.insert("lb".into());
    let mut world = in_sync(vec![balancer(), commit], 0);
    let events = world.events("lb");
    world.restart();
    world.check_prints("web", 0);
    assert_eq!(world.execute_all(), ["lb skipped", "commit skipped", "lb drift"]);
    assert_eq!(world.events("lb"), events);
    world.check_prints("web", 1);
    world.pass(EVERY - 1.0);
    assert_eq!(world.execute_all(), ["lb skipped", "commit skipped"]);
    world.pass(0.0);
    assert_eq!(world.starts, []);
}

#[test]
fn a_repeat_follows_a_new_leaders_run_that_lists_only_changes() {
    for lists_changes in [false, true] {
        let mut task = balancer();
        task.run.lists_changes = lists_changes;
        let mut world = in_sync(vec![task], 0);
        world.restart();
        world.register("a:1 b:1");
        assert_eq!(world.execute(), "lb take-over");
        world.pass(0.0);
        let added = world.starts.first().map(|start| start.instance_changes.as_ref().unwrap().added.len());
        assert_eq!(added, lists_changes.then_some(2));
    }
}

#[test]
fn the_repeat_after_a_restart_respects_a_guard() {
    for keeps_instances in [false, true] {
        let mut task = balancer();
        task.run.keeps_instances = keeps_instances;
        task.guards.min_instances = Some(1);
        let mut world = in_sync(vec![task], 0);
        let events = world.events("lb");
        world.restart();
        world.register("");
        world.pass(0.0);
        assert_eq!(world.apply_all(), Vec::from_iter(keeps_instances.then_some("lb a:1")));
        assert_eq!(world.events("lb"), events);
        world.pass(1.0);
        assert_eq!(world.starts, []);
    }
}
