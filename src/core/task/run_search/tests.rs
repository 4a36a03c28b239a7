use std::sync::Arc;

use jiff::{SignedDuration, Timestamp};

use super::*;
use crate::task::{ChangedKind, InputChanges, RunId};

fn at(minute: u64) -> Timestamp {
    Timestamp::UNIX_EPOCH + SignedDuration::from_mins(minute.try_into().unwrap())
}

/// Parses runs such as `fail -a +b`, oldest first. Run N has the epoch N and starts in minute N. `?` stands for unknown
/// changes, and `...` for unnamed ones.
fn events(runs: &[&str]) -> Vec<RunEvent> {
    let event = |(number, text): (u64, &&str)| {
        let result = match text.split(' ').next() {
            Some("ok") => RunResult::Success,
            Some("plan") => RunResult::Planned,
            _ => RunResult::Failure,
        };
        let cause = |word: &str| {
            let change = [ChangeAction::Removed, ChangeAction::Added, ChangeAction::Changed]["-+~".find(&word[..1])?];
            Some(ChangedItem { change, kind: ChangedKind::Service, name: word[1..].to_owned(), address: None })
        };
        let causes = text.split(' ').filter_map(cause).collect();
        let changes = InputChanges { causes, omitted_causes: text.contains("...").into(), ..InputChanges::default() };
        let input_changes = (!text.contains('?')).then(|| Arc::new(changes));
        let event = RunEvent::new(RunId::from_u128(number.into()), result, "services", number, at(number));
        RunEvent { input_changes, ..event }
    };
    let mut events: Vec<_> = (1..).zip(runs).map(event).collect();
    events.reverse();
    events
}

fn period(since: u64, until: u64) -> Period {
    Period { since: Some(at(since)), until: Some(at(until)) }
}

#[test]
fn the_next_success_applies_what_an_unsuccessful_run_names() {
    for (runs, listed, added, removed) in [
        (&["ok +a", "ok +b", "ok -a"][..], &[1, 3][..], Some(1), Some(3)),
        (&["fail -a +b", "fail", "ok", "ok"], &[1, 3], None, Some(3)),
        (&["plan +a", "fail ~a", "ok"], &[1, 2, 3], Some(3), None),
        (&["fail -a", "fail +a", "ok"], &[1, 2, 3], Some(3), None),
        (&["ok +a", "fail ~a", "ok", "fail -a"], &[1, 2, 3, 4], Some(1), None),
    ] {
        let events = events(runs);
        let found = TaskRuns::new(&events).of_instance(|cause| cause.has_id("a"));
        assert_eq!(found.runs.iter().map(|run| run.epoch).collect::<Vec<_>>(), listed, "{runs:?}");
        assert_eq!([found.added, found.removed].map(|run| run.map(|run| run.epoch)), [added, removed], "{runs:?}");
    }
}

#[test]
fn a_manual_terraform_command_applies_no_change() {
    let mut events = events(&["fail -a", "ok"]);
    Trigger::Terraform.as_str().clone_into(&mut events[0].trigger);
    assert_eq!(TaskRuns::new(&events).of_instance(|_| true).removed, None);
}

#[test]
fn a_search_tells_what_it_can_miss() {
    let events = events(&["ok ?", "ok +a ...", "ok -a"]);
    let runs = TaskRuns::new(&events);
    assert_eq!([period(0, 9), period(1, 9)].map(|period| runs.late_start(period)), [Some(at(1)), None]);
    assert_eq!([period(0, 9), period(2, 2), period(3, 9)].map(|period| runs.count_unnamed(period)), [2, 1, 0]);
    assert_eq!(runs.latest_unnamed().map(|run| run.epoch), Some(2));
    assert_eq!(TaskRuns::new(&events[2..]).latest_unnamed(), None);
}

#[test]
fn dropped_failures_are_reported_only_for_their_period() {
    let mut events = events(&[["ok"; 5].as_slice(), &["fail"; 200]].concat()).into();
    crate::task::retention::drop_old_events(&mut events);
    let runs = TaskRuns::new(&events);
    let periods = [period(1, 5), period(50, 51), period(110, 300), Period::default()];
    assert_eq!(periods.map(|period| runs.may_omit(RunResult::is_failure, period)), [false, true, false, true]);
}
