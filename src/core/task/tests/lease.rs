//! Gaining, losing and transferring leadership; enabling and reloading tasks.

use super::*;

#[test]
fn nothing_starts_without_a_lease() {
    let mut world = World::new(vec![on_members("a", None), on_schedule("b", "* * * * *"), command("c")]);
    world.members(&["x"]);
    world.members(&["x", "y"]);
    world.pass(300.0);
    assert_eq!(world.request("c"), Err(TaskError::NotLeader));
    assert_eq!(world.enable("c", false), Err(TaskError::NotLeader));
    assert_eq!(world.take_starts(), [""; 0]);
    assert_eq!(world.tasks.poll_timeout(), None);
}

#[test]
fn failover_immediately_runs_every_enabled_task_once_in_order() {
    let off = TaskSpec { enabled: false, ..command("off") };
    let buffered = on_members("m", Some((5, 20)));
    let mut world = World::new(vec![command("z"), off, buffered, module(on_schedule("a", "0 0 1 1 *"))]);
    world.members(&["x"]);
    world.lead(3);
    assert!(world.starts.iter().all(|start| start.epoch == Epoch(3)));
    assert_eq!(world.take_starts(), ["z take-over 0", "m take-over 0", "a take-over 0"]);
    assert_eq!(world.tasks.task_states().process_count(), 3);
    assert_eq!((world.events("off"), world.activity("off")), (vec![], Activity::Idle));
}

#[test]
fn at_most_max_parallel_run_and_the_rest_follow_in_order() {
    let specs = ["a", "b", "c", "d"].map(command).to_vec();
    let mut world = World::with(specs, SchedulerSettings { max_parallel: Some(2), ..SchedulerSettings::default() });
    world.lead(1);
    let first = world.starts[0].clone();
    assert_eq!(world.take_starts(), ["a take-over 0", "b take-over 0"]);
    assert!(matches!(world.activity("c"), Activity::Waiting { reason: text, .. } if text.contains("another run")));
    // A later request for `a` does not overtake `c`.
    world.pass(1.0);
    world.request("a").unwrap();
    world.finish(&first, Outcome::Success);
    assert_eq!(world.take_starts(), ["c take-over 0"]);
}

#[test]
fn an_unfinished_previous_run_blocks_only_its_task_until_the_deadline() {
    let mut world = World::new(vec![command("a"), command("b")]);
    let until = world.now.mono + Duration::from_secs(30);
    let unfinished = |task: &str| PreviousRunWait { task: task.into(), until, text: "run of cts-01".to_owned() };
    world.lead_after(2, vec![unfinished("a"), unfinished("gone")]);
    assert_eq!(world.take_starts(), ["b take-over 0"]);
    assert!(
        matches!(world.activity("a"), Activity::Waiting { reason, until: Some(_) } if reason == "former-run: run of cts-01")
    );
    assert!(world.logged("is not configured"));
    world.pass(29.9);
    assert_eq!(world.take_starts(), [""; 0]);
    world.pass(0.1);
    assert_eq!(world.take_starts(), ["a take-over 0"]);
}

#[test]
fn the_wait_for_a_previous_run_ends_early_when_its_result_arrives() {
    let mut world = World::new(vec![command("a")]);
    let until = world.now.mono + Duration::from_secs(30);
    world.lead_after(2, vec![PreviousRunWait { task: "a".into(), until, text: String::new() }]);
    world.tasks.failover().end_wait_for_previous_run("a");
    world.drain();
    assert_eq!(world.take_starts(), ["a take-over 0"]);
}

#[test]
fn losing_the_lease_clears_triggers_timers_and_retries_but_keeps_events() {
    let specs = vec![on_members("gathers", Some((5, 20))), command("retries"), on_schedule("ticks", "* * * * *")];
    let mut world = World::idle_leader(specs);
    world.members(&["a", "b"]);
    world.request("retries").unwrap();
    let start = world.started();
    world.fail(&start, "no");
    assert!(matches!(world.activity("retries"), Activity::Retrying(_)));
    world.lose();
    world.pass(600.0);
    assert_eq!(world.take_starts(), [""; 0]);
    for task in ["gathers", "retries", "ticks"] {
        let report = world.report(task);
        let events = usize::from(task != "ticks");
        assert_eq!((report.activity, report.next_run, report.events.len()), (Activity::Idle, None, events), "{task}");
    }
}

#[test]
fn a_regained_lease_waits_for_the_previous_run_to_exit() {
    let mut world = World::new(vec![command("a")]);
    world.lead(1);
    let old = world.started();
    world.lose();
    world.lead(2);
    assert_eq!(world.take_starts(), [""; 0]);
    world.finish(&old, Outcome::Interrupted("the lease ended".to_owned()));
    assert_eq!(world.events("a"), []);
    let new = world.started();
    assert_eq!((new.epoch, new.trigger, new.attempt), (Epoch(2), Trigger::Failover, 0));
    assert_ne!(new.run, old.run);
}

#[test]
fn a_run_that_finishes_after_lease_loss_is_still_recorded() {
    let mut world = World::new(vec![command("a"), command("b")]);
    world.lead(1);
    let [a, b] = [world.starts[0].clone(), world.starts[1].clone()];
    world.lose();
    world.finish(&a, Outcome::Success);
    world.fail(&b, "no");
    assert_eq!(world.events("a")[0].epoch, 1);
    assert_eq!(world.events("b")[0].error.as_deref(), Some("no"));
    assert!(matches!(world.activity("b"), Activity::Idle), "nobody retries without a lease");
}

#[test]
fn a_run_that_never_started_records_no_event_and_is_retried_after_a_delay() {
    let mut world = World::new(vec![command("a")]);
    world.lead(1);
    let start = world.started();
    world.finish(&start, Outcome::Interrupted("too little of the lease left".to_owned()));
    assert!(world.logged("too little of the lease left"));
    assert_eq!((world.events("a"), world.take_starts()), (vec![], vec![]));
    world.pass(1.0);
    assert_eq!(world.take_starts(), ["a take-over 0"]);
}

#[test]
fn an_interrupted_run_does_not_cut_the_buffer_short() {
    let mut world = World::new(vec![on_members("a", Some((5, 20)))]);
    world.members(&["a"]);
    world.lead(1);
    let start = world.started();
    world.members(&["b"]);
    world.finish(&start, Outcome::Interrupted("too little of the lease left".to_owned()));
    world.pass(4.9);
    assert_eq!(world.take_starts(), [""; 0]);
    world.pass(0.1);
    assert_eq!(world.take_starts(), ["a members 0"]);
}

#[test]
fn an_interrupted_run_does_not_run_again_without_a_lease() {
    let mut world = World::new(vec![command("a")]);
    world.lead(1);
    let start = world.started();
    world.lose();
    world.finish(&start, Outcome::Interrupted("the lease ended".to_owned()));
    world.pass(60.0);
    assert_eq!((world.events("a"), world.take_starts()), (vec![], vec![]));
}

#[test]
fn no_run_or_retry_starts_during_a_leadership_transfer() {
    let mut world = World::new(vec![command("a"), command("b")]);
    world.lead(1);
    let [a, b] = [world.starts[0].clone(), world.starts[1].clone()];
    world.starts.clear();
    world.tasks.obstacles().begin_transfer();
    world.fail(&a, "no");
    world.finish(&b, Outcome::Success);
    world.pass(60.0);
    world.request("b").unwrap();
    assert_eq!((world.take_starts(), world.tasks.task_states().process_count()), (vec![], 0));
}

#[test]
fn a_disabled_task_neither_runs_nor_has_events_until_its_next_trigger_after_enabling() {
    let off = TaskSpec { enabled: false, ..on_members("a", Some((5, 20))) };
    let mut world = World::idle_leader(vec![off]);
    world.members(&["a", "b"]);
    assert_eq!(world.request("a"), Err(TaskError::Disabled("a".into())));
    world.enable("a", true).unwrap();
    world.pass(60.0);
    assert_eq!((world.take_starts(), world.events("a").len()), (vec![], 0));
    // The buffer period works even though the task was initially disabled.
    world.members(&["a"]);
    assert_eq!(world.activity("a"), Activity::Buffering(world.in_seconds(5.0)));
    world.pass(5.0);
    assert_eq!(world.take_starts(), ["a members 0"]);
}

#[test]
fn enabling_with_a_run_runs_at_once() {
    let mut world = World::idle_leader(vec![TaskSpec { enabled: false, ..command("a") }]);
    world.enable("a", true).unwrap();
    world.request("a").unwrap();
    assert_eq!(world.take_starts(), ["a request 0"]);
}

#[test]
fn disabling_drops_waiting_triggers() {
    let mut world = World::idle_leader(vec![on_members("a", Some((5, 20))), on_schedule("b", "* * * * *")]);
    world.members(&["a", "b"]);
    for task in ["a", "b"] {
        world.enable(task, false).unwrap();
        assert_eq!((world.activity(task), world.report(task).next_run), (Activity::Idle, None));
    }
    world.pass(120.0);
    assert_eq!(world.take_starts(), [""; 0]);
}

#[test]
fn disabling_a_task_between_attempts_records_the_failure() {
    let mut world = World::new(vec![command("a")]);
    world.lead(1);
    let start = world.started();
    let rejection = world.tasks.begin_one_off(command("a"), RunKind::Inspect, None, world.now).unwrap_err();
    assert_eq!(rejection.to_string(), "task 'a' is active and cannot be updated at this time");
    world.fail(&start, "no");
    world.enable("a", false).unwrap();
    world.pass(60.0);
    assert_eq!(world.take_starts(), [""; 0]);
    assert_eq!(world.events("a")[0].error.as_deref(), Some("no"));
}

#[test]
fn unknown_tasks_and_unknown_runs_change_nothing() {
    let mut world = World::idle_leader(vec![command("a")]);
    assert_eq!(world.request("b"), Err(TaskError::Unknown("b".into())));
    assert_eq!(world.enable("b", true), Err(TaskError::Unknown("b".into())));
    let before = world.uncached_reports();
    world.tasks.handle_run_finished(RunId::from_u128(0), Outcome::Success, world.now);
    world.drain();
    assert_eq!(world.uncached_reports(), before);
    assert!(world.logged("not active"));
}

#[test]
fn a_new_configuration_keeps_events_and_never_runs_a_task_twice_at_once() {
    let mut world = World::idle_leader(vec![command("kept"), command("removed")]);
    world.request("removed").unwrap();
    let running = world.started();
    world.replace(vec![command("new"), on_schedule("kept", "* * * * *")]);
    world.drain();
    let names = |world: &World| world.uncached_reports().into_iter().map(|report| report.name).collect::<Vec<_>>();
    assert_eq!(names(&world), ["new", "kept", "removed"], "it is there until its run has ended");
    assert!(world.report("removed").deleted && world.tasks.view().removed_specs().count() == 1);
    assert_eq!((world.take_starts(), world.tasks.task_states().process_count()), (vec![], 1));
    assert_eq!(world.events("kept").len(), 1);
    assert!(world.report("kept").next_run.is_some());
    // The task is added back while its process is still running, so its next run waits.
    world.replace(vec![command("kept"), command("removed")]);
    world.drain();
    assert_eq!(world.report("kept").next_run, None);
    let ticket = world.request("removed").unwrap();
    assert_eq!(world.take_starts(), [""; 0]);
    world.finish(&running, Outcome::Success);
    let again = world.started();
    world.replace(vec![command("kept")]);
    world.drain();
    world.finish(&again, Outcome::Success);
    assert!(world.served.contains(&(ticket, None)), "the waiting caller is told");
    assert_eq!((names(&world), world.tasks.task_states().process_count()), (vec!["kept".into()], 0));
    assert!(world.tasks.view().history("removed").is_none(), "its events went with it");
}

#[test]
fn disabling_a_task_in_the_configuration_stops_its_retries() {
    let mut world = World::new(vec![command("a")]);
    world.lead(1);
    let start = world.started();
    world.fail(&start, "no");
    world.replace(vec![TaskSpec { enabled: false, ..command("a") }]);
    world.drain();
    world.pass(60.0);
    assert_eq!((world.take_starts(), world.activity("a")), (vec![], Activity::Idle));
    assert_eq!(world.events("a").len(), 1);
}

#[test]
fn a_reload_disables_a_task_that_was_enabled_at_run_time() {
    let disabled = || vec![TaskSpec { enabled: false, ..command("a") }];
    let mut world = World::idle_leader(vec![command("a")]);
    world.replace(disabled());
    world.enable("a", true).unwrap();
    world.replace(disabled());
    assert!(!world.report("a").enabled);
}

#[test]
fn single_tasks_are_added_and_removed_while_others_run() {
    let mut world = World::idle_leader(vec![command("a"), command("b")]);
    let specs =
        |world: &World| world.tasks.view().specs().map(|it| format!("{} {}", it.name, it.enabled)).collect::<Vec<_>>();
    world.request("a").unwrap();
    let running = world.started();
    world.enable("b", false).unwrap();
    world.tasks.definitions().remove("a", world.now);
    world.tasks.definitions().add(command("c"), world.now);
    assert_eq!(specs(&world), ["b false", "c true"]);
    assert_eq!(world.uncached_reports().last().unwrap().name, "a", "it is there until its run has ended");
    world.tasks.definitions().add(command("a"), world.now);
    world.request("a").unwrap();
    assert_eq!(world.take_starts(), [""; 0], "the new task waits for the run of the old one");
    world.finish(&running, Outcome::Success);
    assert_eq!(world.take_starts(), ["a request 0"]);
    assert_eq!(specs(&world), ["b false", "c true", "a true"]);
}

#[test]
fn a_run_interrupted_after_starting_is_recorded_and_rerun() {
    let mut world = World::new(vec![command("a")]);
    world.lead(1);
    let start = world.started();
    world.record_end(&start, None);
    world.finish(&start, Outcome::Interrupted("SIGINT".to_owned()));
    assert_eq!((world.events("a").len(), world.events("a")[0].outcome()), (1, "interrupted"));
    world.pass(1.0);
    assert_eq!(world.take_starts(), ["a take-over 0"]);
}

#[test]
fn a_returning_leader_respects_flags_set_by_another_leader() {
    let mut world = World::new(vec![TaskSpec { enabled: false, ..command("a") }]);
    world.lead(1);
    world.enable("a", true).unwrap();
    world.lose();
    // The next leader disabled the task; it was also disabled in this agent's previous leadership term.
    world.take_starts();
    world.replace(vec![TaskSpec { enabled: false, ..command("a") }]);
    world.lead(3);
    assert_eq!((world.take_starts(), world.report("a").enabled), (vec![], false));
}

#[test]
fn an_interrupted_run_skips_the_queue_and_a_failed_one_does_not() {
    let specs = ["a", "b", "c"].map(|name| without_retry(command(name))).to_vec();
    let mut world = World::with(specs, SchedulerSettings { max_parallel: Some(1), ..SchedulerSettings::default() });
    world.lead(1);
    let first = world.started();
    let cut_off = Outcome::Interrupted("its machine is gone".to_owned());
    world.record_end(&first, None);
    world.finish(&first, cut_off);
    let second = world.started();
    world.pass(60.0);
    world.finish(&second, Outcome::Success);
    let again = world.started();
    assert_eq!((second.task.as_str(), again.task.as_str()), ("b", "a"));
    // The interrupted task has used up its priority.
    world.request("a").unwrap();
    world.fail(&again, "exit code 1");
    assert_eq!(world.started().task, "c");
}
