//! Failed runs.

use super::report::Status;
use super::*;

#[test]
fn a_failed_run_is_retried_twice_with_backoff_and_then_recorded() {
    let mut world = World::idle_leader(vec![command("a")]);
    world.request("a").unwrap();
    let started_at = world.now.wall;
    let first = world.started();
    world.fail(&first, "one");
    assert_eq!(world.events("a").len(), 1, "not over yet");
    pause_between(&mut world, 1.0, 1.5);
    let second = world.started();
    assert_eq!((second.run, second.attempt, second.trigger), (first.run, 1, Trigger::Request));
    world.fail(&second, "two");
    pause_between(&mut world, 2.0, 3.0);
    let third = world.started();
    world.fail(&third, "three");
    world.pass(60.0);
    assert_eq!(world.take_starts(), [""; 0]);
    let event = world.events("a").remove(0);
    let text = "retry attempt #2 failed 'three': retry attempt #1 failed 'two'";
    assert_eq!((event.is_success(), event.error.as_deref()), (false, Some(text)));
    assert_eq!((event.id, event.start_time), (first.run, started_at));
    assert!(event.end_time < world.now.wall);
    assert!(world.logged("one"), "the first cause is in the log");
    assert!(world.logged(&format!("could not apply changes for task a: {text}")));
    assert_eq!(world.report("a").status, Status::Errored);
}

#[test]
fn a_successful_retry_records_a_single_success_event() {
    let mut world = World::idle_leader(vec![command("a")]);
    world.request("a").unwrap();
    let first = world.started();
    world.fail(&first, "one");
    world.pass(1.5);
    let second = world.started();
    world.finish(&second, Outcome::Success);
    let events = world.events("a");
    assert_eq!((events.len(), events[0].is_success(), events[0].error.clone()), (2, true, None));
}

#[test]
fn a_new_plan_does_not_hide_that_the_approved_one_has_failed() {
    for (uses_approval, outcome, error) in [(true, "failure", Some("tainted")), (false, "planned", None)] {
        let mut world = World::idle_leader(vec![command("a")]);
        world.request("a").unwrap();
        let first = world.started();
        if uses_approval {
            world.tasks.run(first.run).use_approval();
        }
        world.fail(&first, "tainted");
        world.pass(1.5);
        let second = world.started();
        world.finish(&second, Outcome::Planned("a plan waits".to_owned()));
        let event = world.events("a").remove(0);
        assert_eq!((event.outcome(), event.error.as_deref()), (outcome, error));
    }
}

#[test]
fn a_run_whose_retry_never_begins_has_an_event() {
    let mut world = World::idle_leader(vec![command("a")]);
    world.request("a").unwrap();
    let first = world.started();
    world.fail(&first, "one");
    world.pass(1.5);
    let second = world.started();
    world.finish(&second, Outcome::Interrupted("refused".to_owned()));
    let event = world.events("a").remove(0);
    assert_eq!((event.id, event.outcome()), (first.run, "interrupted"));
}

#[test]
fn only_the_final_attempt_records_an_event() {
    let mut world = World::idle_leader(vec![command("a")]);
    let ticket = world.request("a").unwrap();
    let first = world.started();
    world.record_end(&first, Some([7; 32]));
    world.fail(&first, "one");
    assert!(world.tasks.view().is_in_progress(first.run) && world.events("a").len() == 1, "it is tried again");
    world.pass(1.5);
    let second = world.started();
    world.record_end(&second, Some([8; 32]));
    world.finish(&second, Outcome::Success);
    let kept = world.tasks.view().history("a").unwrap();
    assert_eq!((kept.count, kept.events[0].id, kept.last_success.fingerprint), (2, first.run, Some([8; 32])));
    assert_eq!(world.served, [(ticket, None)]);
}

#[test]
fn a_failover_run_is_retried() {
    let mut world = World::new(vec![command("a")]);
    world.lead(1);
    let start = world.started();
    world.fail(&start, "no");
    world.pass(1.5);
    assert_eq!(world.take_starts(), ["a take-over 1"]);
}

#[test]
fn without_retries_the_error_has_no_retry_prefix() {
    let mut world = World::new(vec![without_retry(command("a"))]);
    world.lead(1);
    let start = world.started();
    world.fail(&start, "exit status 3");
    assert_eq!(world.events("a")[0].error.as_deref(), Some("exit status 3"));
    assert_eq!(world.report("a").status, Status::Errored);
}

#[test]
fn retry_backoff_is_capped() {
    let retry = Retry { retries: 50, base: Duration::from_secs(1), cap: Duration::from_secs(4) };
    let mut world = World::new(vec![TaskSpec { retry, ..command("a") }]);
    world.lead(1);
    for attempt in 0..50 {
        let start = world.started();
        assert_eq!(start.attempt, attempt);
        world.fail(&start, "no");
        pause_between(&mut world, if attempt > 1 { 4.0 } else { 1.0 }, 4.0);
    }
}

#[test]
fn a_run_in_backoff_frees_its_slot_and_is_requeued() {
    let specs = vec![command("a"), command("b")];
    let mut world = World::with(specs, SchedulerSettings { max_parallel: Some(1), ..SchedulerSettings::default() });
    world.lead(1);
    let a = world.started();
    world.fail(&a, "no");
    let b = world.started();
    assert_eq!(b.task, "b");
    world.pass(10.0);
    assert_eq!(world.take_starts(), [""; 0]);
    world.finish(&b, Outcome::Success);
    assert_eq!(world.take_starts(), ["a take-over 1"]);
}

#[test]
fn a_request_between_attempts_begins_the_next_attempt() {
    let mut world = World::idle_leader(vec![command("a")]);
    world.request("a").unwrap();
    let first = world.started();
    world.fail(&first, "no");
    world.request("a").unwrap();
    let second = world.started();
    assert_eq!(second.attempt, 1);
    world.finish(&second, Outcome::Success);
    world.pass(60.0);
    assert_eq!(world.take_starts(), [""; 0]);
}

#[test]
fn a_retry_uses_the_latest_members_and_consumes_their_trigger() {
    let mut world = World::idle_leader(vec![on_members("a", Some((5, 20)))]);
    world.request("a").unwrap();
    let first = world.started();
    world.fail(&first, "no");
    world.members(&["b"]);
    world.pass(1.5);
    let second = world.started();
    assert!(second.inputs.members.clone().unwrap().get("b").is_some());
    world.finish(&second, Outcome::Success);
    world.pass(60.0);
    assert_eq!(world.take_starts(), [""; 0]);
}

/// Asserts that the next start occurs after between `least` and `most` seconds.
fn pause_between(world: &mut World, least: f64, most: f64) {
    world.pass(least - 0.001);
    assert!(world.starts.is_empty(), "too early");
    world.pass(most - least + 0.002);
    assert!(!world.starts.is_empty(), "too late");
}
