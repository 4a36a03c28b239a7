//! A task's next step, and the retry that it advises.

use super::*;
use crate::hold::{Hold, Reason};
use crate::task::next::{Actor, NextAction};

const RETRY: Option<&str> = Some("quorate task retry lb");

fn guarded() -> TaskSpec {
    let mut task = on_services("lb", &["web"]);
    task.guards.min_instances = Some(2);
    task
}

/// Creates a leader whose tasks have applied three instances.
fn applied(tasks: Vec<TaskSpec>) -> World {
    let mut world = site(tasks, 0);
    world.register("a:1 b:1 c:1");
    world.apply_all();
    world
}

fn unsaved(task: &str) -> Hold {
    Hold::unsaved_in_backend(task, RunId::from_u128(1), &"a1", "errored.tfstate", "tofu state push")
}

impl World {
    /// Returns the next step from the cached reports, which the API serves.
    fn next(&mut self, task: &str) -> Next {
        self.drain();
        self.tasks.reports().get(task).unwrap().next.clone().unwrap()
    }

    #[track_caller]
    fn expect_next(&mut self, task: &str, step: (NextAction, Actor, ObstacleKind), command: Option<&str>) {
        let next = self.next(task);
        assert_eq!(
            ((next.action, next.actor, next.cause.unwrap()), next.command.as_deref()),
            (step, command),
            "{next:?}"
        );
    }

    fn retry(&mut self, task: &str) {
        self.tasks.requests().trigger(task, None, self.now).unwrap();
        self.drain();
    }

    /// Fails every attempt of a task's current run.
    fn fail_run(&mut self, task: &str) {
        while self.report(task).run.is_some() {
            if self.active().contains(&task) {
                self.end(task, failure());
            } else {
                self.pass(0.5);
            }
        }
    }
}

#[test]
fn the_next_step_follows_a_change_through_its_failure_and_retry() {
    let mut task = guarded();
    task.buffer = Some(Buffer { min: Duration::from_secs(5), max: Duration::from_secs(20) });
    let mut world = applied(vec![task]);
    assert_eq!((world.next("lb").action, world.next("lb").cause), (NextAction::Idle, None));
    world.register("a:1 b:1");
    world.expect_next("lb", (NextAction::Run, Actor::Agent, ObstacleKind::BufferPeriod), None);
    assert_eq!(world.next("lb").at, Some(world.in_seconds(5.0)));
    world.pass(5.0);
    world.expect_next("lb", (NextAction::Finish, Actor::Agent, ObstacleKind::Running), None);
    world.fail_run("lb");
    world.expect_next("lb", (NextAction::Retry, Actor::Agent, ObstacleKind::Failed), RETRY);
    assert_eq!(world.next("lb").at, Some(world.in_seconds(10.0)));
    world.pass(10.0);
    world.expect_next("lb", (NextAction::Finish, Actor::Agent, ObstacleKind::Failed), RETRY);
    world.lose();
    assert_eq!(world.report("lb").next, None);
}

#[test]
fn a_task_that_is_not_retried_waits_for_an_operator_or_its_schedule() {
    for (outcome, cause) in
        [(failure(), ObstacleKind::Failed), (Outcome::Cancelled("me".to_owned()), ObstacleKind::Cancelled)]
    {
        for (task, action, actor) in [
            (command("lb"), NextAction::Wait, Actor::Operator),
            (on_schedule("lb", "0 0 1 1 * 2090"), NextAction::Run, Actor::Agent),
        ] {
            let mut world = site(vec![without_retry(task)], 0);
            world.retry("lb");
            world.end("lb", outcome.clone());
            world.expect_next("lb", (action, actor, cause), RETRY);
            assert_eq!(world.next("lb").at, world.report("lb").next_run);
        }
    }
}

#[test]
fn a_failed_override_waits_for_the_guard() {
    let mut world = applied(vec![guarded()]);
    world.register("a:1");
    world.request("lb").unwrap();
    world.fail_run("lb");
    world.expect_next(
        "lb",
        (NextAction::Wait, Actor::Operator, ObstacleKind::Guard),
        Some("quorate task run -override-guard lb"),
    );
    let text = world.obstacle("lb", ObstacleKind::Failed).text;
    assert!(text.ends_with("A retry waits until the obstacle `guard` clears"), "{text}");
    assert!(world.tasks.view().blocking_guard("lb").is_some());
    world.pass(3_600.0);
    assert_eq!(world.starts, []);
}

#[test]
fn a_retry_has_the_instances_that_a_guard_keeps() {
    let mut task = guarded();
    task.run.keeps_instances = true;
    let mut world = applied(vec![task]);
    world.register("d:1");
    world.fail_run("lb");
    assert_eq!((world.reason("lb"), world.tasks.view().blocking_guard("lb")), (Some("guard"), None));
    world.expect_next("lb", (NextAction::Retry, Actor::Agent, ObstacleKind::Failed), RETRY);
    world.tasks.obstacles().set_pause(Some(pause()));
    assert_eq!(world.next("lb").command.as_deref(), RETRY);
    world.tasks.obstacles().set_pause(None);
    for _ in 0..2 {
        world.retry("lb");
        assert_eq!(world.apply_all(), ["lb a:1 b:1 c:1 d:1"]);
    }
    assert_eq!((world.served.len(), world.next("lb").cause), (2, Some(ObstacleKind::Guard)));
    world.request("lb").unwrap();
    assert!(world.tasks.view().blocking_guard("lb").is_some(), "a retry does not join an override");
}

#[test]
fn a_request_that_a_guard_delayed_waits_for_the_buffer_period_and_a_retry_does_not_end_it() {
    let mut task = guarded();
    task.buffer = Some(Buffer { min: Duration::from_secs(5), max: Duration::from_secs(20) });
    let mut world = applied(vec![task]);
    world.request("lb").unwrap();
    world.request("lb").unwrap();
    world.register("");
    world.end("lb", Outcome::Success);
    world.pass(60.0);
    world.register("a:1 b:1");
    world.retry("lb");
    world.pass(4.0);
    world.register("a:1 b:1 c:1");
    world.pass(5.0);
    assert_eq!((world.apply_all(), world.served.len()), (vec!["lb a:1 b:1 c:1".to_owned()], 3));
}

#[test]
fn a_guard_needs_attention_once_the_run_before_it_has_stalled() {
    let mut world = applied(vec![guarded()]);
    world.request("lb").unwrap();
    world.register("a:1");
    world.pass(29.0);
    assert_eq!(world.reason("lb"), Some("running"));
    world.pass(1.0);
    assert_eq!((world.next("lb").cause, &world.notifications), (Some(ObstacleKind::Guard), &vec!["guard"]));
}

#[test]
fn an_unsaved_state_needs_an_operator_only_for_a_lock_or_once_the_leader_gives_up() {
    let mut world = applied(vec![guarded()]);
    let task = "lb".into();
    let mut progress = PushProgress { next_attempt: Some(world.in_seconds(5.0)), ..PushProgress::default() };
    world.tasks.obstacles().set_holds("lb", &[unsaved("lb")], world.now);
    world.tasks.obstacles().set_push(&task, Some(&progress));
    world.expect_next("lb", (NextAction::PushState, Actor::Agent, ObstacleKind::Held), None);
    assert_eq!((world.next("lb").at, world.next("lb").ends_wait()), (progress.next_attempt, false));

    progress.locked = unsaved("lb").with_lock("the state is locked by bot", "unlock");
    world.tasks.obstacles().set_push(&task, Some(&progress));
    world.expect_next("lb", (NextAction::Wait, Actor::Operator, ObstacleKind::Held), Some("unlock"));
    assert!(world.next("lb").text.contains("locked by bot") && !world.next("lb").text.contains("Fix the backend"));

    for hold in [unsaved("lb").with_conflict("lb").unwrap(), unsaved("lb").without_file("lb").unwrap()] {
        world.tasks.obstacles().set_holds("lb", &[hold], world.now);
        world.expect_next("lb", (NextAction::Wait, Actor::Operator, ObstacleKind::Held), None);
        let next = world.next("lb");
        assert!(
            next.ends_wait() && next.text.contains("tofu state push") && next.text.contains("gives up the file"),
            "{next:?}"
        );
        assert_eq!(world.obstacle("lb", ObstacleKind::Held).command(), Some("quorate state dismiss lb"));
    }
}

#[test]
fn a_wait_for_an_earlier_task_ends_only_if_that_task_needs_an_operator() {
    let mut tasks = linked(&["fw", "lb", "dns"]);
    tasks[0].run.retry_later.enabled = Some(true);
    let mut world = site(tasks.clone(), 0);
    world.register("a:1");
    world.fail_run("fw");
    let ends_wait = |world: &mut World| ["lb", "dns"].map(|task| world.next(task).ends_wait());
    assert_eq!(ends_wait(&mut world), [false, false]);

    world.tasks.obstacles().set_holds(
        "fw",
        &[Hold::new("fw", Reason::PlanTooLarge, "too large".to_owned())],
        world.now,
    );
    assert_eq!(ends_wait(&mut world), [true, true]);
    world.tasks.obstacles().set_holds("fw", &[unsaved("fw")], world.now);
    world.tasks.obstacles().set_push(&"fw".into(), Some(&PushProgress::default()));
    assert_eq!(ends_wait(&mut world), [false, false]);

    tasks[0].run.retry_later.enabled = Some(false);
    let mut world = site(tasks, 0);
    world.register("a:1");
    world.fail_run("fw");
    world.expect_next(
        "dns",
        (NextAction::Wait, Actor::Operator, ObstacleKind::EarlierTask),
        Some("quorate task retry fw"),
    );
    world.retry("fw");
    assert_eq!(ends_wait(&mut world), [false, false]);
    world.end("fw", Outcome::Cancelled("me".to_owned()));
    assert_eq!(ends_wait(&mut world), [true, true]);
}

#[test]
fn a_queued_retry_advises_freeing_a_slot() {
    let settings = SchedulerSettings { max_parallel: Some(1), ..SchedulerSettings::default() };
    let mut world = World::with(vec![on_services("lb", &["web"]), command("hung")], settings);
    world.lead(1);
    world.register("a:1");
    world.apply_all();
    world.register("a:1 b:1");
    world.fail_run("lb");
    world.retry("hung");
    world.pass(10.0);
    world.expect_next("lb", (NextAction::Retry, Actor::Agent, ObstacleKind::Failed), None);
    assert!(world.next("lb").text.ends_with("raise `max_parallel`"));
}

#[test]
fn a_repeat_after_a_failure_makes_one_attempt_and_keeps_its_interval() {
    for (enabled, lists_changes) in
        [(None, false), (None, true), (Some(false), false), (Some(true), false), (Some(true), true)]
    {
        let mut task = guarded();
        task.run.drift = Some(Drift { every: Duration::from_secs(10), corrects: true });
        task.run.retry_later.enabled = enabled;
        task.run.lists_changes = lists_changes;
        let mut world = applied(vec![task]);
        world.pass(10.0);
        world.fail_run("lb");
        for _ in 0..10 {
            world.pass(9.0);
            assert_eq!(world.starts, []);
            world.pass(1.0);
            world.end("lb", failure());
            assert_eq!(world.report("lb").run, None, "{enabled:?}, {lists_changes}");
        }
    }
}
