//! Tests for history storage and migration.

use std::collections::BTreeSet;

use jiff::Timestamp;
use quorate_proto::MemberId;
use quorate_proto::message::INLINE_MAX;

use super::*;
use crate::extensible::UnknownFields;
use crate::resource_changes::{Action, ResourceChange, ResourceChanges};
use crate::revision::Digest;
use crate::task::drift::{DetectedDrift, DriftState};
use crate::task::report::RunResult;
use crate::task::{ChangedKind, InputChange, InputChanges, InputHashes, RunId};

/// A leader with one task, and the registers.
#[derive(Default)]
struct Leader {
    kept: SavedHistory,
    written: PersistedHistory,
    values: Values,
}

impl Leader {
    fn add(&mut self, event: RunEvent) {
        self.kept.count += 1;
        self.kept.events.push_front(event);
        drop_old_events(&mut self.kept.events);
    }

    fn write(&mut self) {
        for Entry { key, value } in entries("t", &self.kept, &mut self.written) {
            assert!(REGISTERS.iter().any(|register| register.matches_key(&key)), "readers would not find {key}");
            match value {
                Some(value) => self.values.insert(key, value),
                None => self.values.remove(&key),
            };
        }
    }

    fn successor(&self) -> Self {
        let (mut histories, written) = read(&self.values, &mut Undecodable::new());
        Self { kept: histories.remove("t").unwrap(), written: written["t"], values: self.values.clone() }
    }
}

#[test]
fn the_runs_before_an_outage_are_read_back_after_every_write() {
    let mut leader = Leader::default();
    for n in 1..=330 {
        let result = if n <= 110 { RunResult::Success } else { RunResult::Failure };
        leader.add(RunEvent { result, input_changes: None, resources: None, ..event(n) });
        leader.write();
        assert_eq!(leader.successor().kept.events, leader.kept.events, "after {n}");
    }
    assert_eq!(leader.kept.events.len(), 200);
}

#[test]
fn a_history_is_read_back_however_many_events_a_write_has() {
    for period in [1, 3, 8, 19] {
        let mut leader = Leader::default();
        for n in 1..=120 {
            leader.add(event(n));
            leader.kept.last_success.fingerprint = Some([7; 32]);
            leader.kept.last_success.instances = Some(BTreeSet::from([n]));
            if n % period == 0 {
                leader.write();
                assert_eq!(leader.successor().kept, leader.kept, "period {period}, after {n}");
            }
        }
    }
}

#[test]
fn a_write_between_the_reads_of_the_two_registers_repeats_no_event() {
    let mut leader = Leader::default();
    (1..=16).for_each(|n| leader.add(event(n)));
    leader.write();
    let (before, newest) = (leader.kept.clone(), leader.values[&HISTORY.key("t")].clone());
    leader.add(event(17));
    leader.write();
    leader.values.insert(HISTORY.key("t"), newest);
    assert_eq!(leader.successor().kept, before);
}

/// In `raised` and `lowered`, the cluster version changed between 1 and 5 while the task ran.
#[test]
fn a_legacy_history_is_read_whole_and_its_next_write_deletes_the_old_registers() {
    for (case, count, kept) in [("version-1", 24, 24), ("version-6", 125, 95), ("raised", 40, 40), ("lowered", 45, 45)]
    {
        let mut leader = Leader { values: legacy::recorded(case), ..Leader::default() }.successor();
        let found = DetectedDrift { since: at(1), run: event(7).id, text: "x".to_owned(), resources: Some(created(3)) };
        assert_eq!(
            leader.kept.drift,
            Some(DriftState { checked_at: at(1), detected: Some(found), error: None, corrected: None })
        );
        assert_eq!((leader.kept.count, leader.kept.last_success.fingerprint), (count, Some([7; 32])), "{case}");
        // The old registers have room only for the details of the latest runs.
        assert!(leader.kept.events.iter().take(24).cloned().eq((1..=count).rev().take(24).map(detailed)));
        let without_details = |it| RunEvent { resources: None, input_changes: None, ..it };
        let expected: Vec<_> = (1..=count).rev().take(kept).map(detailed).map(without_details).collect();
        assert_eq!(leader.kept.events.iter().cloned().map(without_details).collect::<Vec<_>>(), expected, "{case}");

        leader.write();
        assert_eq!(leader.values.keys().collect::<Vec<_>>(), ["events/t", "history/t"]);
        assert_eq!(leader.successor().kept, leader.kept);
    }
}

#[test]
fn legacy_terraform_runs_are_read() {
    let runs = crate::records::TERRAFORM_RUNS.get(&legacy::recorded("terraform-runs"), "t").unwrap();
    assert_eq!(runs.events().collect::<Vec<_>>(), [event(21), event(2)]);
}

#[test]
fn unknown_fields_from_a_later_release_are_preserved_across_writes() {
    let later: UnknownFields = serde_json::from_str(r#"{"later": [1]}"#).unwrap();
    let mut leader = Leader::default();
    leader.kept.unknown = later.clone();
    leader.add(RunEvent { unknown: later.clone(), ..event(1) });
    for n in 2..20 {
        leader.add(event(n));
        leader.write();
        leader = leader.successor();
    }
    assert_eq!((&leader.kept.unknown, &leader.kept.events[18].unknown), (&later, &later));
}

#[test]
fn the_newest_events_fit_into_their_register_and_old_ones_keep_their_counts() {
    let mut leader = Leader::default();
    for n in 1..=60 {
        leader.add(RunEvent { resources: Some(created(10)), ..event(n) });
        leader.write();
        assert!(leader.values["history/t"].len() + quorate_proto::at_rest::OVERHEAD <= INLINE_MAX);
    }
    let events = leader.successor().kept.events;
    assert_eq!(events[20].resources, Some(created(10)));
    assert_eq!(events[59].resources.as_deref(), Some(&Arc::unwrap_or_clone(created(10)).truncated(0)));
}

#[test]
fn inputs_of_the_newest_run_are_kept_up_to_a_limit() {
    let run_inputs = |names: u32| {
        let things = (0..names).map(|n| ((ChangedKind::Key, format!("key-{n}")), BTreeMap::from([(0, n)])));
        Some(Arc::new(InputHashes { by_name: Some(things.collect()) }))
    };
    let stored = |names| {
        let mut leader = Leader::default();
        leader.kept.attempts.latest.hashes = run_inputs(names);
        leader.write();
        leader.successor().kept.attempts.latest.hashes
    };
    assert_eq!(stored(20), run_inputs(20));
    assert_eq!(stored(1000).unwrap().by_name, None);
}

fn at(micros: i64) -> Timestamp {
    Timestamp::from_microsecond(micros).unwrap()
}

fn created(count: u64) -> Arc<ResourceChanges> {
    let created = (0..count).map(|n| ResourceChange::new(Action::Create, &format!("module.t.rule.web[{n}]")));
    Arc::new(ResourceChanges::from_changes(created.collect()))
}

/// Returns an event of the recorded legacy histories.
fn detailed(n: u64) -> RunEvent {
    let change = InputChange { kind: ChangedKind::Service, name: format!("web-{n}"), added: 1, removed: 0, changed: 2 };
    let input_changes =
        Some(Arc::new(InputChanges { names: vec![change], omitted_names: 3, ..InputChanges::default() }));
    RunEvent { resources: Some(created(2)), input_changes, revision: Some(Digest::of(&n).short()), ..event(n) }
}

pub(in crate::records) fn event(n: u64) -> RunEvent {
    RunEvent {
        id: RunId::from_u128(u128::from(n) << 64),
        is_skipped: false,
        out_of_sync_since: None,
        tickets: Vec::new(),
        start_time: at(1_000_000 + i64::try_from(n).unwrap()),
        end_time: at(2_000_000),
        error: n.is_multiple_of(3).then(|| format!("error {n}")),
        epoch: n,
        trigger: "schedule".to_owned(),
        requested_by: n.is_multiple_of(7).then(|| format!("token {n} at 127.0.0.1:7 through a1 by way of x")),
        resources: None,
        input_changes: None,
        result: match n % 4 {
            _ if !n.is_multiple_of(3) => RunResult::Success,
            _ if n.is_multiple_of(6) => RunResult::Failure,
            1 => RunResult::Cancelled,
            _ if n.is_multiple_of(5) => RunResult::Interrupted,
            _ => RunResult::TimedOut,
        },
        agent: Some(MemberId::new(format!("agent-{}", n % 5)).unwrap()),
        exit_code: Some(i32::try_from(n % 256).unwrap()),
        killed_listeners: Vec::new(),
        service_failure: None,
        unconfirmed_ids: Vec::new(),
        revision: None,
        revision_number: None,
        unknown: UnknownFields::default(),
    }
}
