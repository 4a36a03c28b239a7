//! What runs when a device or Vault is back.

use quorate_proto::MemberId;

use super::*;
use crate::health::Outages;

const HOURLY: Option<Drift> = Some(Drift { every: Duration::from_hours(1), corrects: true });

/// A task on the target `x` that waits 16 minutes after a failure.
fn patient(name: &str) -> TaskSpec {
    let mut task = without_retry(TaskSpec { condition: on_members("", None).condition, ..at(name, &["x"]) });
    task.run.retry_later = RetryLater { enabled: Some(true), base: Duration::from_mins(16), ..RetryLater::default() };
    task
}

fn device_down() -> Outages {
    Outages { targets: ["x".to_owned()].into(), ..Outages::default() }
}

fn vault_down() -> Outages {
    Outages { secrets: ["a".into()].into(), ..Outages::default() }
}

impl World {
    fn observe(&mut self, member: Option<&str>, outages: &Outages) {
        let member = member.map(|id| MemberId::new(id).unwrap());
        self.tasks.handle_outages(member.as_ref(), outages, self.now);
        self.drain();
    }

    /// Lets this agent's checks find an outage of five seconds.
    fn outage(&mut self, outages: &Outages) {
        self.observe(None, outages);
        self.pass(5.0);
        self.observe(None, &Outages::default());
    }
}

/// Creates a leader whose task `a` has failed on its device.
fn failed(tasks: Vec<TaskSpec>) -> World {
    let mut world = site(tasks, 0);
    world.request("a").unwrap();
    world.end("a", failure());
    world
}

#[test]
fn a_device_that_returns_ends_the_backoff_which_then_starts_again() {
    let mut elsewhere = patient("b");
    elsewhere.run.rollout.targets = ["y".to_owned()].into();
    let mut world = failed(vec![patient("a"), elsewhere]);
    world.pass(16.0 * 60.0);
    world.end("a", failure());
    world.request("b").unwrap();
    world.end("b", failure());
    world.outage(&device_down());
    assert_eq!((world.active(), world.starts[0].trigger), (vec!["a"], Trigger::Retry));
    world.end("a", failure());
    assert_eq!(world.report("a").next_retry, Some(world.in_seconds(16.0 * 60.0)));
}

#[test]
fn a_run_that_began_during_the_outage_is_retried_at_once() {
    let mut world = site(vec![patient("a")], 0);
    world.request("a").unwrap();
    world.outage(&device_down());
    world.end("a", failure());
    world.pass(0.0);
    assert_eq!(world.take_starts(), ["a retry 0"]);

    let retry = Retry { retries: 1, base: Duration::from_mins(5), cap: Duration::from_mins(5) };
    let mut world = failed(vec![TaskSpec { retry, ..patient("a") }]);
    world.outage(&device_down());
    assert_eq!(world.take_starts(), ["a request 1"]);
}

#[test]
fn a_flapping_device_resumes_its_tasks_once_a_minute_and_after_its_last_outage() {
    let mut world = failed(vec![patient("a")]);
    world.outage(&device_down());
    world.end("a", failure());
    for _ in 0..5 {
        world.pass(5.0);
        world.outage(&device_down());
    }
    world.pass(9.0);
    assert_eq!(world.starts, []);
    world.pass(1.0);
    world.end("a", failure());
    world.outage(&device_down());
    world.observe(None, &device_down());
    world.pass(600.0);
    assert_eq!(world.starts, [], "the device is down again");
}

#[test]
fn a_device_that_returns_starts_no_parked_task_and_none_without_a_retry() {
    let park = Some(Park { after: 1, base: Duration::from_mins(5), cap: Duration::from_mins(5) });
    let mut parked = TaskSpec { park, ..patient("a") };
    parked.run.drift = HOURLY;
    let mut unrepeatable = patient("a");
    unrepeatable.run.retry_later = RetryLater::default();
    for (task, later_runs) in [(parked, 1), (unrepeatable, 0)] {
        let mut world = failed(vec![task]);
        world.outage(&device_down());
        world.pass(294.0);
        assert_eq!(world.starts, []);
        world.pass(1.0);
        assert_eq!(world.starts.len(), later_runs);
    }
}

#[test]
fn a_device_that_returns_is_checked_for_drift_until_a_check_succeeds() {
    let mut task = module(patient("a"));
    task.run.drift = HOURLY.map(|drift| Drift { corrects: false, ..drift });
    let mut world = site(vec![task], 0);
    world.outage(&device_down());
    for backoff in [10.0, 20.0, 40.0] {
        assert_eq!(world.starts[0].trigger, Trigger::DriftCheck);
        world.end("a", failure());
        world.pass(backoff - 1.0);
        assert_eq!(world.starts, []);
        world.pass(1.0);
    }
    world.end("a", Outcome::Success);
    world.pass(3_599.0);
    assert_eq!(world.starts, []);
}

#[test]
fn a_repeat_follows_an_outage_even_if_a_run_was_in_progress_or_the_cluster_paused() {
    let mut task = patient("a");
    task.run.drift = HOURLY;
    let mut world = site(vec![task], 0);
    world.request("a").unwrap();
    world.outage(&device_down());
    world.tasks.obstacles().set_pause(Some(pause()));
    world.end("a", Outcome::Success);
    world.pass(100.0);
    assert_eq!(world.starts, []);
    world.tasks.obstacles().set_pause(None);
    world.pass(0.0);
    assert_eq!(world.starts[0].trigger, Trigger::Drift);
    world.end("a", Outcome::Success);
    world.pass(3_599.0);
    assert_eq!(world.starts, []);
}

#[test]
fn a_new_leader_handles_only_an_outage_that_has_just_ended() {
    for (seconds, expected) in [(5.0, vec!["a drift-check 0"]), (60.0, vec![])] {
        let mut task = module(patient("a"));
        task.run.drift = HOURLY.map(|drift| Drift { corrects: false, ..drift });
        let mut world = site(vec![task], 0);
        world.lose();
        world.outage(&device_down());
        world.pass(seconds);
        world.lead(2);
        world.end("a", Outcome::Unchanged);
        world.pass(0.0);
        assert_eq!(world.take_starts(), expected);
    }
}

#[test]
fn the_checks_of_other_members_count_once_and_only_if_they_execute_runs() {
    for delegates in [false, true] {
        let mut world = failed(vec![patient("a")]);
        if delegates {
            let executor = Executor { labels: BTreeMap::new(), capacity: 8 };
            world.tasks.enable_delegation(Assigner::new(MemberId::new("a1").unwrap(), executor));
        }
        for (member, outages) in [("a2", device_down()), ("a3", device_down()), ("a2", Outages::default())] {
            world.observe(Some(member), &outages);
        }
        assert_eq!(world.apply_all().len(), usize::from(delegates));
        world.request("a").unwrap();
        world.end("a", failure());
        world.pass(15.0);
        world.observe(Some("a3"), &Outages::default());
        world.pass(600.0);
        assert_eq!(world.starts, []);
    }
}

#[test]
fn readable_secrets_rerun_only_a_run_that_started_no_process() {
    let mut never = on_members("a", None);
    never.run.retry_later.enabled = Some(false);
    let yearly = on_schedule("a", "0 0 1 1 * 2090");
    for (task, has_started, runs) in
        [(never.clone(), false, 1), (never, true, 0), (module(yearly.clone()), false, 1), (yearly, false, 0)]
    {
        let mut world = site(vec![without_retry(task.clone())], 0);
        world.request("a").unwrap();
        let start = world.started();
        if has_started {
            world.record_end(&start, None);
        }
        world.fail(&start, "Vault is sealed");
        world.outage(&vault_down());
        assert_eq!(world.starts.len(), runs, "{task:?}, {has_started}");
        while let Some(start) = world.starts.pop() {
            world.fail(&start, "another error");
        }
        world.pass(3_600.0);
        assert_eq!(world.starts, []);
    }
}

#[test]
fn readable_secrets_repeat_a_scheduled_run_only_with_retry_later() {
    let hourly = || on_schedule("a", "0 * * * *");
    for (enabled, runs) in [(None, 0), (Some(false), 0), (Some(true), 1)] {
        for mut task in [hourly(), module(hourly())] {
            task.run.retry_later.enabled = enabled;
            let mut world = site(vec![without_retry(task.clone())], 0);
            while world.starts.is_empty() {
                world.pass(1.0);
            }
            let start = world.started();
            world.fail(&start, "Vault is sealed");
            world.outage(&vault_down());
            assert_eq!(world.starts.len(), runs, "{task:?}");
        }
    }
}

#[test]
fn readable_secrets_repeat_only_a_drift_check_that_failed() {
    for (outcome, checks) in [(failure(), 1), (Outcome::Success, 0)] {
        let mut task = module(on_members("a", None));
        task.run.drift = HOURLY;
        let mut world = site(vec![task], 0);
        world.pass(3_600.0);
        world.end("a", outcome);
        world.outage(&vault_down());
        assert_eq!(world.starts.len(), checks);
    }
}
