use std::time::Duration;

use super::*;
use crate::definition::TaskSpec;
use crate::definition::spec::Work;
use crate::hold::Reason;
use crate::records::plans;
use crate::task::SchedulerSettings;

const GOOD: RunResult = RunResult::Success;
const BAD: RunResult = RunResult::Failure;
fn moment() -> crate::task::Moment {
    crate::task::Moment { mono: Duration::ZERO, wall: wall(), zone: &crate::time::UTC }
}

fn wall() -> Timestamp {
    Timestamp::UNIX_EPOCH
}

fn leading(found: &Snapshot) -> Events {
    let mut events = Events::default();
    events.begin_term(Epoch(9), found);
    events
}

fn event(run: u64, epoch: u64, result: RunResult) -> RunEvent {
    RunEvent {
        end_time: wall() + Duration::from_secs(run),
        ..RunEvent::new(RunId::from_u128(run.into()), result, "schedule", epoch, wall())
    }
}

/// Builds a history from `events`, which are listed oldest first.
fn history(events: &[RunEvent]) -> SavedHistory {
    SavedHistory { events: events.iter().rev().cloned().collect(), ..SavedHistory::default() }
}

/// Returns the task `web` with these events, and the snapshot that a leader in epoch 9 loads.
fn found(events: &[RunEvent]) -> (Tasks, Snapshot) {
    let spec = TaskSpec::new("web", Work::Command { argv: vec!["true".to_owned()] });
    let mut tasks = Tasks::new(vec![spec], SchedulerSettings::default(), [0; 32]);
    tasks.failover().restore([("web".into(), history(events))].into(), &[].into());
    let snapshot = Snapshot { tasks: tasks.reports(), ..Snapshot::default() };
    (tasks, snapshot)
}

fn words(events: &[TaskEvent]) -> Vec<String> {
    let words = |event: &TaskEvent| match &event.kind {
        TaskEventKind::Started(_) => "started".to_owned(),
        TaskEventKind::Cancelled(_) => "cancelled".to_owned(),
        TaskEventKind::Ended { event, follows_failure: true } if event.result == GOOD => "recovers".to_owned(),
        TaskEventKind::Ended { event, .. } => format!("ended: {}", event.outcome()),
        TaskEventKind::Drift(_) => "drift".to_owned(),
        TaskEventKind::Held(hold) => format!("held: {}", hold.reason.as_str()),
        TaskEventKind::Released(hold) => format!("released: {}", hold.reason.as_str()),
        TaskEventKind::Plan(_) | TaskEventKind::PlanRemoved(_) => "plan".to_owned(),
        TaskEventKind::Behind(..) | TaskEventKind::InSync => "sync".to_owned(),
    };
    events.iter().map(words).collect()
}

#[test]
fn only_a_success_ends_a_series_of_failures() {
    let (planned, interrupted) = (RunResult::Planned, RunResult::Interrupted);
    let follows_failure = |outcomes: &[RunResult]| {
        let events: Vec<_> = outcomes.iter().map(|outcome| event(1, 7, *outcome)).collect();
        matches!(TaskEventKind::ended(&events[0], &events[1..]), TaskEventKind::Ended { follows_failure: true, .. })
    };
    assert!(follows_failure(&[GOOD, BAD]) && follows_failure(&[BAD, planned, interrupted, BAD]));
    assert!(!follows_failure(&[GOOD, GOOD, BAD]) && !follows_failure(&[BAD]));
}

#[test]
fn each_finished_run_in_a_history_write_emits_exactly_one_event() {
    let all: Vec<_> = (0..9).map(|run| event(run, 9, if run == 0 { BAD } else { GOOD })).collect();
    let (tasks, snapshot) = found(&all[..1]);
    let mut events = leading(&snapshot);
    events.record_history(&"web".into(), &history(&all));
    events.record_history(&"web".into(), &history(&all));
    let told = events.take(&tasks, wall());
    assert!(told.iter().filter_map(TaskEvent::result).eq(&all[1..]));
    assert_eq!(words(&told)[..2], ["recovers", "ended: success"]);
}

#[test]
fn an_immediately_released_hold_still_emits_events() {
    let (tasks, snapshot) = found(&[]);
    let mut events = leading(&snapshot);
    let holds = [Hold::new("web", Reason::Renamed, String::new())];
    for (before, after) in [(&[][..], &holds[..]), (&holds, &holds), (&holds, &[])] {
        events.record_holds(&"web".into(), before, after);
    }
    assert_eq!(words(&events.take(&tasks, wall())), ["held: renamed", "released: renamed"]);
}

#[test]
fn the_run_of_a_deleted_task_has_one_start_one_cancellation_and_one_end() {
    let ((mut tasks, snapshot), web) = (found(&[]), TaskName::from("web"));
    let mut events = leading(&snapshot);
    tasks.handle_lease(Epoch(9), Vec::new(), moment());
    tasks.process_changes(moment());
    let run = tasks.view().active_run(&web).unwrap().id;
    for _ in 0..2 {
        events.record_start(&web, run, &tasks);
        events.record_cancel(&web, run, "cancelled by a1", &tasks);
    }
    tasks.definitions().remove(&web, moment());
    events.record_removed(&web);
    assert_eq!(words(&events.take(&tasks, wall())), ["started", "cancelled"]);
    let outcome = Outcome::Interrupted("stopped".to_owned());
    events.record_attempt(run, &outcome, None);
    tasks.handle_run_finished(run, outcome, moment());
    assert_eq!(words(&events.take(&tasks, wall())), ["ended: cancelled"]);
}

#[test]
fn a_new_leader_replays_run_ends_from_the_previous_epoch_and_pending_plans() {
    let all = [event(1, 3, GOOD), event(4, 7, BAD), event(5, 7, GOOD)];
    let plans = [("web".into(), Arc::new(plans::sample(1).view(None)))].into();
    let recap = EventReplay::new(Epoch(9), &Snapshot { plans, ..found(&all).1 }, &Members::new());
    assert_eq!(words(&recap.end_events), ["ended: failure", "recovers"]);
    assert_eq!(
        (recap.previous_epoch, recap.is_truncated, words(&recap.holds_and_plans)),
        (Some(7), false, vec!["plan".to_owned()])
    );
    let many: Vec<_> = (1..=5).map(|run| event(run, 7, GOOD)).collect();
    assert!(
        EventReplay::new(Epoch(9), &found(&many).1, &Members::new()).is_truncated,
        "a report has no more than these"
    );
}

#[test]
fn a_new_leader_replays_member_changes_that_it_observed_as_a_follower() {
    let change =
        |id, state| MemberChange { id: MemberId::new(id).unwrap(), state, voter: true, gossip_version: (1, 0, 0) };
    let (down, alive) = (Some(MemberState::Down), Some(MemberState::Alive));
    let mut events = leading(&found(&[]).1);
    assert!(events.record_member(&change("a1", down)));
    events.end_term();
    for (id, state) in [("a2", down), ("a2", alive), ("a3", down), ("a3", None)] {
        assert!(!events.record_member(&change(id, state)));
    }
    assert_eq!(events.begin_term(Epoch(10), &found(&[]).1).absent_members, [change("a1", down)]);
}
