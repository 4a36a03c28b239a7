use std::sync::Arc;

use jiff::Timestamp;

use super::*;
use crate::resource_changes::ResourceChanges;
use crate::revision::RevisionId;
use crate::task::report::RunResult::{self, Cancelled, Failure, Success, TimedOut};
use crate::task::{ChangedKind, InputChange, InputChanges, RunId};

/// A history whose events are numbered by their epoch, from 1.
#[derive(Default)]
struct Events(VecDeque<RunEvent>);

impl Events {
    fn add(&mut self, count: usize, result: RunResult, change: Option<&InputChange>) {
        for _ in 0..count {
            let number = self.0.front().map_or(1, |latest| latest.epoch + 1);
            let mut event =
                RunEvent::new(RunId::from_u128(number.into()), result, "retry", number, Timestamp::UNIX_EPOCH);
            let names = change.into_iter().cloned().collect();
            event.input_changes = Some(Arc::new(InputChanges { names, ..InputChanges::default() }));
            self.0.push_front(event);
            drop_old_events(&mut self.0);
        }
    }

    fn numbers(&self) -> Vec<u64> {
        self.0.iter().rev().map(|event| event.epoch).collect()
    }
}

fn service(removed: u32, changed: u32) -> InputChange {
    InputChange { kind: ChangedKind::Service, name: "web".to_owned(), added: 0, removed, changed }
}

#[test]
fn an_outage_keeps_the_earlier_runs_and_its_first_failure() {
    let mut events = Events::default();
    events.add(150, Success, None);
    assert_eq!(events.numbers(), (51..=150).collect::<Vec<_>>());
    events.add(300, Failure, None);
    events.add(50, TimedOut, None);
    assert_eq!(events.numbers(), (52..=151).chain(401..=500).collect::<Vec<_>>());
    events.add(100, Success, None);
    assert_eq!(events.numbers(), (501..=600).collect::<Vec<_>>());
}

#[test]
fn a_failure_is_kept_if_it_has_a_change_or_follows_no_failure() {
    let mut events = Events::default();
    events.add(2, Failure, None);
    events.add(1, Failure, Some(&service(1, 0)));
    events.add(1, Failure, Some(&InputChange { kind: ChangedKind::Variable, ..service(0, 1) }));
    events.add(1, Cancelled, None);
    events.add(2, Failure, None);
    // New output from a health check changes no input.
    events.add(200, Failure, Some(&service(0, 1)));
    assert_eq!(events.numbers(), [1, 3, 4, 5, 6].into_iter().chain(108..=207).collect::<Vec<_>>());
}

/// Whether a success that `edit` has changed outlasts many that are triggered by the output of a health check.
fn outlasts_noise(edit: impl Fn(&mut RunEvent)) -> bool {
    let mut events = Events::default();
    events.add(3, Success, Some(&service(0, 1)));
    events.0.iter_mut().for_each(|event| event.trigger = "services".to_owned());
    let noise = events.0[0].clone();
    edit(&mut events.0[1]);
    for epoch in 4..300 {
        events.0.push_front(RunEvent { epoch, ..noise.clone() });
        drop_old_events(&mut events.0);
    }
    assert!(events.numbers().ends_with(&(200..300).collect::<Vec<_>>()) && events.0.len() <= 103);
    events.numbers().contains(&2)
}

#[test]
fn a_success_is_repeated_only_if_it_is_routine_and_known_to_have_changed_nothing() {
    let module = |event: &mut RunEvent, omitted: Option<u64>| {
        event.revision = Some(RevisionId::default());
        event.resources = omitted.map(|omitted| Arc::new(ResourceChanges { omitted, ..ResourceChanges::default() }));
    };
    for (trigger, is_kept) in
        [("consul-kv", false), ("after", false), ("retry", true), ("request", true), ("schedule", true)]
    {
        assert_eq!(outlasts_noise(|event| event.trigger = trigger.to_owned()), is_kept, "{trigger}");
    }
    for (changed_resources, is_kept) in [(Some(0), false), (Some(1), true), (None, true)] {
        assert_eq!(outlasts_noise(|event| module(event, changed_resources)), is_kept, "{changed_resources:?}");
    }
    assert!(!outlasts_noise(|event| {
        module(event, None);
        (event.is_skipped, event.input_changes) = (true, None);
    }));
    assert!(outlasts_noise(|event| event.input_changes = None));
    assert!(outlasts_noise(|event| event.tickets = vec![7]));
    let removal = InputChanges { names: vec![service(1, 0)], ..InputChanges::default() };
    assert!(outlasts_noise(|event| event.input_changes = Some(Arc::new(removal.clone()))));
}

#[test]
fn an_outage_keeps_the_last_apply_although_it_is_repeated() {
    let mut events = Events::default();
    events.add(5, Success, None);
    events.0.iter_mut().for_each(|event| event.trigger = "services".to_owned());
    events.add(200, Failure, None);
    assert_eq!(events.numbers()[..4], [1, 5, 6, 106]);
}
