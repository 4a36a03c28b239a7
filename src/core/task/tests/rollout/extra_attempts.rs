//! Extra attempts to reach a device that refuses connections.

use super::slots::running;
use super::*;
use crate::hold::Hold;

/// What a device does with an attempt.
#[derive(Clone, Copy, PartialEq)]
enum Device {
    Unreachable,
    Rejecting,
    Working,
}

fn on_host(name: &str, host: &str) -> TaskSpec {
    TaskSpec { condition: on_services(name, &["web"]).condition, ..running(name, &format!("ssh {host}")) }
}

impl World {
    /// Finishes all attempts for this many seconds. Returns the task and the second of each.
    fn attempts(&mut self, device: Device, seconds: u32) -> Vec<(String, u32)> {
        let mut attempts = Vec::new();
        for second in 0..seconds {
            while let Some(start) = self.starts.first().cloned() {
                self.tasks.run(start.run).record_connect_failure(device == Device::Unreachable);
                self.end(&start.task, if device == Device::Working { Outcome::Success } else { failure() });
                attempts.push((start.task.to_string(), second));
            }
            self.pass(1.0);
        }
        attempts
    }
}

/// Creates a leader whose tasks have failed to connect for 200 s. Their next ordinary retry is about 115 s away.
fn outage(tasks: Vec<TaskSpec>, prepare: impl FnOnce(&mut World)) -> World {
    let mut world = site(tasks, 0);
    world.register("a:1");
    world.apply_all();
    prepare(&mut world);
    world.register("a:1 b:1");
    world.attempts(Device::Unreachable, 200);
    world
}

fn three_tasks() -> World {
    outage(vec![on_host("a", "fw"), on_host("b", "admin@fw"), on_host("c", "fw")], |_| ())
}

#[test]
fn the_tasks_of_a_device_take_turns_every_eight_seconds() {
    let attempts = three_tasks().attempts(Device::Unreachable, 48);
    assert_eq!(attempts.len(), 6, "{attempts:?}");
    assert!(attempts.array_windows().all(|[first, second]| second.1 - first.1 == 8), "{attempts:?}");
    assert!(attempts.array_windows().all(|[a, b, c]| a.0 != b.0 && b.0 != c.0 && a.0 != c.0), "{attempts:?}");
}

#[test]
fn each_device_has_its_own_turns() {
    let mut world = outage(vec![on_host("a", "fw1"), on_host("b", "fw2")], |_| ());
    assert_eq!(world.attempts(Device::Unreachable, 48).len(), 12);
}

#[test]
fn an_extra_attempt_that_fails_to_connect_changes_no_event_and_no_backoff() {
    let mut world = three_tasks();
    let before = world.uncached_reports();
    let notifications = world.notifications.len();
    assert!(!world.attempts(Device::Unreachable, 48).is_empty());
    assert_eq!((world.uncached_reports(), world.notifications.len()), (before, notifications));
}

#[test]
fn one_success_makes_the_other_tasks_of_the_device_due() {
    let mut world = three_tasks();
    let attempts = world.attempts(Device::Working, 600);
    assert!(attempts.len() == 3 && attempts.iter().all(|(_, second)| *second <= 8), "{attempts:?}");
    assert!(world.uncached_reports().iter().all(|report| report.events[0].is_success()));
}

#[test]
fn a_rejected_extra_attempt_takes_the_place_of_a_retry_and_is_the_last() {
    let mut world = three_tasks();
    let attempts = world.attempts(Device::Rejecting, 300);
    let tasks: BTreeSet<_> = attempts.iter().map(|(task, _)| task).collect();
    assert_eq!((attempts.len(), tasks.len()), (3, 3), "each task has one retry in this time: {attempts:?}");
    assert!(attempts[0].1 <= 8 && attempts[1].1 > 100, "{attempts:?}");
}

#[test]
fn extra_attempts_end_after_ten_minutes_and_start_again_after_a_success() {
    let mut world = outage(vec![on_host("a", "fw")], |_| ());
    assert!(world.attempts(Device::Unreachable, 400).len() > 45);
    assert_eq!(world.attempts(Device::Unreachable, 900).len(), 3);
    world.attempts(Device::Working, 300);
    world.register("a:1");
    assert!(world.attempts(Device::Unreachable, 200).len() > 20);
}

#[test]
fn a_change_during_a_queued_extra_attempt_gets_an_event() {
    let mut task = on_host("a", "fw");
    task.run.rollout.targets.insert("x".to_owned());
    let mut world = outage(vec![task, at("other", &["x"])], |_| ());
    let latest = world.events("a")[0].id;
    world.request("other").unwrap();
    world.pass(9.0);
    world.register("a:1 c:1");
    world.end("other", Outcome::Success);
    world.attempts(Device::Unreachable, 1);
    assert_ne!(world.events("a")[0].id, latest);
}

#[test]
fn a_retry_policy_a_check_a_lost_apply_or_a_pause_rules_out_extra_attempts() {
    let plain = || TaskSpec { run: at("", &["x"]).run, ..on_host("a", "fw") };
    let mut with_policy = plain();
    with_policy.run.retry_later.base = Duration::from_mins(10);
    let with_check = |world: &mut World| {
        let mut blocks = world.tasks.view().rollout_blocks().clone();
        blocks.checks.insert("x".to_owned(), "fw:22".to_owned());
        world.tasks.set_rollout_blocks(blocks);
    };
    let mut lost = outage(vec![plain()], |_| ());
    let warning = Hold { blocks: false, ..Hold::new("a", crate::hold::Reason::LostApply, String::new()) };
    lost.tasks.obstacles().set_holds("a", &[warning], lost.now);
    let mut paused = outage(vec![plain()], |_| ());
    paused.tasks.obstacles().set_obstacle(&"a".into(), pause());
    for mut world in [outage(vec![with_policy], |_| ()), outage(vec![plain()], with_check), lost, paused] {
        assert_eq!(world.attempts(Device::Unreachable, 48), []);
    }
    assert_eq!(outage(vec![plain()], |_| ()).attempts(Device::Unreachable, 48).len(), 6);
}
