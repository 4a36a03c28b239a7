//! Runs that are stopped early.

use super::super::report::{RunResult, Status};
use super::*;

const BY: &str = "cancelled by somebody";

impl World {
    fn cancel(&mut self, task: &str) -> Result<PendingCancellation, TaskError> {
        let result = self.tasks.requests().cancel(task, BY, self.now);
        self.drain();
        result
    }
}

#[test]
fn a_cancelled_run_is_an_event_and_is_not_tried_again() {
    let mut world = World::idle_leader(vec![command("a")]);
    let ticket = world.request("a").unwrap();
    let start = world.started();
    let cancelling = world.cancel("a").unwrap();
    assert!(cancelling.has_process && cancelling.queued_trigger.is_none() && !cancelling.has_pending_request);
    assert_eq!(cancelling.event.id, start.run);
    assert!(matches!(world.activity("a"), Activity::Running(_)), "until its process has ended");
    assert_eq!(world.report("a").run.unwrap().cancelled_by.as_deref(), Some(BY));
    assert_eq!(world.cancel("a").unwrap().event.id, start.run, "asking again is no mistake");
    world.finish(&start, Outcome::Cancelled(BY.to_owned()));
    world.pass(60.0);
    assert_eq!(world.take_starts(), [""; 0]);
    let event = world.events("a").remove(0);
    assert_eq!((event.outcome(), event.error.as_deref()), ("cancelled", Some(BY)));
    assert_eq!(world.report("a").status, Status::Errored);
    assert_eq!(world.served.pop(), Some((ticket, Some(BY.to_owned()))), "the waiting caller is told");
}

#[test]
fn a_cancelled_run_counts_as_cancelled_unless_it_succeeded() {
    for (outcome, expected, error) in [
        (
            Outcome::Failure("exit code 1".to_owned()),
            "cancelled",
            Some("cancelled by somebody; it had failed: exit code 1"),
        ),
        (Outcome::Interrupted("the lease".to_owned()), "cancelled", Some(BY)),
        (Outcome::TimedOut("late".to_owned()), "cancelled", Some(BY)),
        (Outcome::Unchanged, "cancelled", Some(BY)),
        (Outcome::Success, "success", None),
    ] {
        let mut world = World::idle_leader(vec![command("a")]);
        world.request("a").unwrap();
        let start = world.started();
        world.cancel("a").unwrap();
        world.finish(&start, outcome);
        world.pass(60.0);
        assert_eq!(world.take_starts(), [""; 0]);
        let event = world.events("a").remove(0);
        assert_eq!((event.outcome(), event.error.as_deref()), (expected, error));
    }
}

#[test]
fn a_trigger_queued_behind_a_cancelled_run_starts_a_new_run() {
    let mut world = World::idle_leader(vec![on_members("a", None)]);
    world.members(&["a", "b"]);
    let first = world.started();
    world.members(&["a", "c"]);
    let cancelling = world.cancel("a").unwrap();
    assert_eq!((cancelling.queued_trigger, cancelling.has_pending_request), (Some(Trigger::Members), false));
    world.request("a").unwrap();
    assert!(world.cancel("a").unwrap().has_pending_request);
    world.finish(&first, Outcome::Cancelled(BY.to_owned()));
    let second = world.started();
    assert_ne!(second.run, first.run);
}

#[test]
fn cancelling_between_attempts_ends_the_run_immediately() {
    let mut world = World::idle_leader(vec![command("a")]);
    world.request("a").unwrap();
    let start = world.started();
    world.fail(&start, "one");
    assert!(!world.cancel("a").unwrap().has_process);
    assert_eq!(world.events("a")[0].outcome(), "cancelled");
    world.pass(60.0);
    assert_eq!(world.take_starts(), [""; 0]);
}

#[test]
fn an_idle_task_has_nothing_to_cancel() {
    let mut world = World::idle_leader(vec![command("a"), on_members("b", Some((5, 20)))]);
    assert_eq!(world.cancel("none"), Err(TaskError::Unknown("none".into())));
    let text = |error: TaskError| error.to_string();
    assert_eq!(world.cancel("a").map_err(text), Err("task 'a' is not running: there is nothing to cancel".to_owned()));
    world.members(&["x"]);
    assert!(world.cancel("b").map_err(text).unwrap_err().ends_with("(its trigger is in the buffer period)"));
    world.lose();
    assert_eq!(world.cancel("a"), Err(TaskError::NotLeader));
}

#[test]
fn a_run_that_took_too_long_is_not_tried_again() {
    let mut world = World::idle_leader(vec![command("a")]);
    world.request("a").unwrap();
    let start = world.started();
    world.finish(&start, Outcome::TimedOut("timed out".to_owned()));
    world.pass(60.0);
    assert_eq!(world.take_starts(), [""; 0]);
    let event = world.events("a").remove(0);
    assert_eq!((event.result, event.error.as_deref()), (RunResult::TimedOut, Some("timed out")));
}

#[test]
fn timeouts_park_a_task_but_cancellations_do_not() {
    let park = Park { after: 2, base: Duration::from_mins(1), cap: Duration::from_hours(1) };
    for (outcome, parked) in [(Outcome::Cancelled(BY.to_owned()), false), (Outcome::TimedOut("late".to_owned()), true)]
    {
        let mut world = World::idle_leader(vec![TaskSpec { park: Some(park), ..on_members("a", None) }]);
        for member in ["x", "y"] {
            world.members(&[member]);
            let start = world.started();
            world.finish(&start, outcome.clone());
        }
        world.members(&["z"]);
        assert_eq!(world.starts.is_empty(), parked, "{outcome:?}");
    }
}

/// Creates the next leader, whose history contains only a canceled run.
fn next_leader(spec: TaskSpec, cancelling: &PendingCancellation, before: &[&str], after: &[&str]) -> World {
    let mut next = World::new(vec![spec]);
    next.members(before);
    next.members(after);
    let cancelled = CancelledRun {
        event: cancelling.event.clone(),
        watched_data_hash: cancelling.watched_data_hash,
        has_queued_trigger: cancelling.queued_trigger.is_some(),
    };
    let kept = SavedHistory { cancelled: Some(Box::new(cancelled)), ..SavedHistory::default() };
    next.tasks.failover().restore([("a".into(), kept)].into(), &BTreeSet::new());
    next.lead(2);
    next
}

#[test]
fn failover_records_a_cancelled_run_without_restarting_it() {
    let mut world = World::idle_leader(vec![command("a")]);
    world.request("a").unwrap();
    let cancelling = world.cancel("a").unwrap();
    let mut next = next_leader(command("a"), &cancelling, &["a"], &["b"]);
    next.pass(60.0);
    assert_eq!(next.take_starts(), [""; 0]);
    assert!(next.logged("not run after failover: its latest run was cancelled by somebody"));
    assert_eq!(next.events("a"), std::slice::from_ref(&cancelling.event));
    assert!(next.changes > 0 && matches!(next.activity("a"), Activity::Idle));
    // The following leader has the event, and does not start the task either.
    let kept = next.tasks.view().history("a").cloned().unwrap();
    next.lose();
    next.tasks.failover().restore([("a".into(), kept)].into(), &BTreeSet::new());
    next.lead(3);
    assert_eq!((next.take_starts(), next.events("a").len()), (Vec::new(), 1));
    // The task still runs on request.
    next.request("a").unwrap();
    assert_eq!(next.take_starts(), ["a request 0"]);
}

#[test]
fn failover_runs_a_task_that_was_triggered_after_its_cancelled_run_started() {
    let mut world = World::idle_leader(vec![on_members("a", None)]);
    world.members(&["x"]);
    world.started();
    let cancelling = world.cancel("a").unwrap();
    let runs = |cancelling: &PendingCancellation, members: &[&str]| {
        next_leader(on_members("a", None), cancelling, &["x"], members).take_starts()
    };
    assert_eq!(runs(&cancelling, &["x"]), [""; 0]);
    assert_eq!(runs(&cancelling, &["y"]), ["a take-over 0"], "the members have changed since");
    let queued = PendingCancellation { queued_trigger: Some(Trigger::Members), ..cancelling };
    assert_eq!(runs(&queued, &["x"]), ["a take-over 0"], "a trigger was queued behind it");
}

#[test]
fn disabling_a_running_task_lets_the_attempt_finish_and_starts_no_more() {
    let mut world = World::idle_leader(vec![on_members("a", None)]);
    world.members(&["x"]);
    let start = world.started();
    world.members(&["y"]);
    world.enable("a", false).unwrap();
    assert!(!world.report("a").enabled && world.report("a").run.is_some());
    world.fail(&start, "no");
    world.pass(60.0);
    assert_eq!(world.take_starts(), [""; 0], "neither the queued trigger nor another attempt");
    assert_eq!((world.events("a")[0].outcome(), world.activity("a")), ("failure", Activity::Idle));
}
