//! The legacy history layout: up to eleven registers for a task's events, and two for its drift.
//!
//! `history/<task>` holds up to [`EVENTS_PER_BLOCK`] of the latest events, and is written after every run. Older events
//! are in write-once blocks of [`EVENTS_PER_BLOCK`], `history-<n>/<task>`; each new block replaces the oldest. All
//! values are stored inline, so a run costs one write. Each kind of run detail has a separate register.
//!
//! Cluster version 1 supports neither blocks nor outcomes other than success and failure. In that format, the head
//! register holds up to [`V1_HEAD_EVENTS`] events, `history-old/<task>` all older events, and `outcomes/<task>` the other
//! outcomes.

mod resources;
mod run_details;

use std::collections::{BTreeSet, VecDeque};

use chrono::{DateTime, Local, TimeZone};
use quorate_cluster::collections::Collect as _;
use quorate_proto::MemberId;
use quorate_proto::bincode_derive::{Decode, Encode};
use quorate_proto::message::Entry;
use serde::{Deserialize, Serialize};

use self::resources::{StoredCounts, StoredResources};
use self::run_details::{StoredChanges, StoredExecutors, StoredRevisions};
use self::run_details::{add_changes, add_executors, add_revisions, input_changes_entry};
use crate::cluster::{ClusterVersion, Feature};
use crate::records::{Owner, Record, Register, TerraformRuns, Undecodable, Values};
use crate::task::drift::{DetectedDrift, DriftState};
use crate::task::report::{EVENTS_MAX, RunEvent, RunResult};
use crate::task::{LastSuccess, RunId, SavedHistory};

const HISTORY: Record<LegacyHead> = Record::binary("history/", 1);
const HISTORY_BLOCKS: [Record<Block>; 3] = [
    Record::binary("history-0/", 5).owned_by(Owner::Task),
    Record::binary("history-1/", 5).owned_by(Owner::Task),
    Record::binary("history-2/", 5).owned_by(Owner::Task),
];
const HISTORY_OLD: Record<Vec<LegacyEvent>> = Record::binary("history-old/", 1).owned_by(Owner::Task);
const OUTCOMES: Record<Outcomes> = Record::binary("outcomes/", 6).owned_by(Owner::Task);
const INPUT_CHANGES: Record<Vec<StoredChanges>> = Record::binary("changed/", 5).owned_by(Owner::Task);
const RUN_EXECUTORS: Record<StoredExecutors> = Record::binary("made/", 5).owned_by(Owner::Task);
const RUN_REVISIONS: Record<StoredRevisions> = Record::binary("run-revisions/", 6).owned_by(Owner::Task);
const RESOURCE_COUNTS: Record<Vec<StoredCounts>> = Record::binary("counts/", 6).owned_by(Owner::Task);
const RESOURCE_NAMES: Record<Vec<StoredResources>> = Record::binary("resources/", 6).owned_by(Owner::Task);
const DRIFT: Record<StoredDrift> = Record::json("drift/", 5).owned_by(Owner::Task);
const DRIFTED_RESOURCES: Record<StoredResources> = Record::binary("drifted/", 6).owned_by(Owner::Task);
const TERRAFORM_RUNS: Record<Vec<TerraformRun>> = Record::binary("terraform-runs/", 6);

/// An event, its agent and its exit code.
type TerraformRun = (LegacyEvent, Option<MemberId>, Option<i32>);

/// The registers that [`read`] needs in addition to `history/<task>`.
pub(in crate::records) const REGISTERS: &[Register] = &[
    HISTORY_BLOCKS[0].register,
    HISTORY_BLOCKS[1].register,
    HISTORY_BLOCKS[2].register,
    HISTORY_OLD.register,
    OUTCOMES.register,
    INPUT_CHANGES.register,
    RUN_EXECUTORS.register,
    RUN_REVISIONS.register,
    RESOURCE_COUNTS.register,
    RESOURCE_NAMES.register,
    DRIFT.register,
    DRIFTED_RESOURCES.register,
];
/// Separates a run's trigger from its requester. Agents that predate it display both as one string.
const REQUESTER_SEPARATOR: &str = " by ";
/// The number of events per block, and the maximum in the head register.
const EVENTS_PER_BLOCK: u64 = 30;
/// Maximum number of events in the head register under cluster version 1.
const V1_HEAD_EVENTS: u64 = 10;
/// The number of stored blocks.
const BLOCK_COUNT: u64 = HISTORY_BLOCKS.len() as u64;

/// The head register, which holds the latest events.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
struct LegacyHead {
    count: u64,
    last_success: Option<[u8; 32]>,
    events: Vec<LegacyEvent>,
}

/// A block of older events, numbered sequentially per task.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
struct Block {
    number: u64,
    events: Vec<LegacyEvent>,
}

/// A stored event. Times are in Unix microseconds.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
struct LegacyEvent {
    id: RunId,
    outcome: StoredOutcome,
    start: i64,
    end: i64,
    epoch: u64,
    trigger: String,
    error: Option<String>,
}

/// A run's outcome. The first two variants are byte-compatible with the boolean that older versions stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
enum StoredOutcome {
    Failure,
    Success,
    Cancelled,
    TimedOut,
    /// The plan needs approval.
    Planned,
    /// The agent died or lost its lease.
    Interrupted,
}

impl From<&RunEvent> for LegacyEvent {
    fn from(event: &RunEvent) -> Self {
        Self {
            id: event.id,
            outcome: match event.result {
                RunResult::Success => StoredOutcome::Success,
                RunResult::Failure => StoredOutcome::Failure,
                RunResult::Planned => StoredOutcome::Planned,
                RunResult::Cancelled => StoredOutcome::Cancelled,
                RunResult::TimedOut => StoredOutcome::TimedOut,
                RunResult::Interrupted => StoredOutcome::Interrupted,
            },
            start: event.start_time.timestamp_micros(),
            end: event.end_time.timestamp_micros(),
            epoch: event.epoch,
            trigger: match &event.requested_by {
                None => event.trigger.clone(),
                Some(requester) => format!("{}{REQUESTER_SEPARATOR}{requester}", event.trigger),
            },
            error: event.error.clone(),
        }
    }
}

impl From<LegacyEvent> for RunEvent {
    fn from(stored: LegacyEvent) -> Self {
        let (trigger, requested_by) = match stored.trigger.split_once(REQUESTER_SEPARATOR) {
            None => (stored.trigger, None),
            Some((trigger, requester)) => (trigger.to_owned(), Some(requester.to_owned())),
        };
        let result = match stored.outcome {
            StoredOutcome::Success => RunResult::Success,
            StoredOutcome::Failure => RunResult::Failure,
            StoredOutcome::Planned => RunResult::Planned,
            StoredOutcome::Cancelled => RunResult::Cancelled,
            StoredOutcome::TimedOut => RunResult::TimedOut,
            StoredOutcome::Interrupted => RunResult::Interrupted,
        };
        Self {
            end_time: from_unix_micros(stored.end),
            error: stored.error,
            requested_by,
            ..Self::new(stored.id, result, &trigger, stored.epoch, from_unix_micros(stored.start))
        }
    }
}

fn from_unix_micros(micros: i64) -> DateTime<Local> {
    Local.timestamp_micros(micros).single().unwrap_or_default()
}

fn block_record(number: u64) -> &'static Record<Block> {
    &HISTORY_BLOCKS[usize::try_from(number % BLOCK_COUNT).unwrap_or_default()]
}

/// Returns the writes for a changed, non-empty history. `stored_count` is the event count at the last write. The size
/// of the head register depends only on the total count, so every leader starts a block at the same event.
pub(in crate::records) fn entries(
    task: &str,
    saved_history: &SavedHistory,
    stored_count: u64,
    version: &ClusterVersion,
) -> Vec<Entry> {
    let encode_events = if version.allows(Feature::HistoryBlocks) { events_in_blocks } else { events_in_v1_format };
    let mut entries = encode_events(task, saved_history, stored_count);
    entries.extend(input_changes_entry(task, saved_history));
    entries.extend(resources::entries(task, saved_history));
    let executors = StoredExecutors::from_events(&saved_history.events);
    if !executors.runs.is_empty() {
        entries.push(RUN_EXECUTORS.put(task, &executors));
    }
    entries.extend(
        StoredRevisions::from_events(&saved_history.events).map(|revisions| RUN_REVISIONS.put(task, &revisions)),
    );
    entries.extend(saved_history.drift.as_ref().map(|drift| DRIFT.put(task, &drift.into())));
    entries
}

fn events_in_blocks(task: &str, saved_history: &SavedHistory, stored_count: u64) -> Vec<Entry> {
    let older_count = (saved_history.count - 1) / EVENTS_PER_BLOCK * EVENTS_PER_BLOCK;
    let recent_count = usize::try_from(saved_history.count - older_count).unwrap_or(1);
    let events =
        |skip, take| saved_history.events.iter().skip(skip).take(take).map(LegacyEvent::from).collect::<Vec<_>>();
    let head = LegacyHead {
        count: saved_history.count,
        last_success: saved_history.last_success.fingerprint,
        events: events(0, recent_count),
    };
    let mut entries = vec![HISTORY.put(task, &head)];
    let size = usize::try_from(EVENTS_PER_BLOCK).unwrap_or(usize::MAX);
    let unwritten =
        (0..older_count / EVENTS_PER_BLOCK).rev().take_while(|number| stored_count <= (number + 1) * EVENTS_PER_BLOCK);
    for (number, skip) in
        unwritten.zip((recent_count..saved_history.events.len()).step_by(size)).take(HISTORY_BLOCKS.len())
    {
        entries.push(block_record(number).put(task, &Block { number, events: events(skip, size) }));
    }
    entries
}

fn events_in_v1_format(task: &str, saved_history: &SavedHistory, stored_count: u64) -> Vec<Entry> {
    let older_count = (saved_history.count - 1) / V1_HEAD_EVENTS * V1_HEAD_EVENTS;
    let (mut events, mut outcomes) = (Vec::new(), Vec::new());
    for event in &saved_history.events {
        let full_event = LegacyEvent::from(event);
        let outcome = if event.is_success() { StoredOutcome::Success } else { StoredOutcome::Failure };
        outcomes.extend((outcome != full_event.outcome).then_some((full_event.id, full_event.outcome)));
        events.push(LegacyEvent { outcome, ..full_event });
    }
    let older_events =
        events.split_off(usize::try_from(saved_history.count - older_count).unwrap_or(1).min(events.len()));
    let mut entries = vec![HISTORY.put(
        task,
        &LegacyHead { count: saved_history.count, last_success: saved_history.last_success.fingerprint, events },
    )];
    entries.extend(
        (stored_count <= older_count && !older_events.is_empty()).then(|| HISTORY_OLD.put(task, &older_events)),
    );
    entries.extend((!outcomes.is_empty()).then(|| OUTCOMES.put(task, &Outcomes(outcomes))));
    entries
}

/// The runs whose outcome is neither success nor failure.
#[derive(Debug, Default, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
struct Outcomes(Vec<(RunId, StoredOutcome)>);

/// The latest drift check result, in the format that all versions can read. Times are in Unix microseconds.
#[derive(Debug, Serialize, Deserialize)]
struct StoredDrift {
    checked: i64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    found: Option<StoredFinding>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

#[derive(Debug, Serialize, Deserialize)]
struct StoredFinding {
    since: i64,
    run: RunId,
    text: String,
}

impl From<&DriftState> for StoredDrift {
    fn from(state: &DriftState) -> Self {
        let micros = |at: DateTime<Local>| at.timestamp_micros();
        let finding = state.detected.as_ref().map(|finding| StoredFinding {
            since: micros(finding.since),
            run: finding.run,
            text: finding.text.clone(),
        });
        Self { checked: micros(state.checked_at), found: finding, error: state.error.clone() }
    }
}

impl From<StoredDrift> for DriftState {
    fn from(stored: StoredDrift) -> Self {
        let finding = stored.found.map(|finding| DetectedDrift {
            since: from_unix_micros(finding.since),
            run: finding.run,
            text: finding.text,
            resources: None,
        });
        Self { checked_at: from_unix_micros(stored.checked), detected: finding, error: stored.error }
    }
}

/// Assembles a task's history from its registers, skipping unreadable parts.
pub(in crate::records) fn read(task: &str, head: &[u8], values: &Values) -> Option<SavedHistory> {
    let head = HISTORY.decode(head)?;
    let (mut events, older_events) = (head.events, HISTORY_OLD.get(values, task).unwrap_or_default());
    let end_block = head.count.saturating_sub(1) / EVENTS_PER_BLOCK;
    // In the version 1 format, there may be a gap between the latest events and the last block.
    let has_gap = !older_events.is_empty() && (events.len() as u64) < head.count - end_block * EVENTS_PER_BLOCK;
    let first_block = if has_gap { end_block } else { end_block.saturating_sub(BLOCK_COUNT) };
    for number in (first_block..end_block).rev() {
        let Some(block) = block_record(number).get(values, task).filter(|block| block.number == number) else { break };
        events.extend(block.events);
    }
    let known_ids: BTreeSet<RunId> = events.iter().map(|event| event.id).collect_set();
    events.extend(older_events.into_iter().filter(|event| !known_ids.contains(&event.id)));
    let outcomes = OUTCOMES.get(values, task).unwrap_or_default().0.into_iter().collect_map();
    let restore_outcome = |event: LegacyEvent| LegacyEvent {
        outcome: outcomes.get(&event.id).copied().unwrap_or(event.outcome),
        ..event
    };
    let mut events: VecDeque<RunEvent> =
        events.into_iter().take(EVENTS_MAX).map(restore_outcome).map(RunEvent::from).collect();
    add_changes(task, &mut events, values);
    resources::add_to_events(task, &mut events, values);
    add_executors(task, &mut events, values);
    add_revisions(task, &mut events, values);
    let drift = DRIFT.get(values, task).map(|stored| resources::add_to_drift(task, stored.into(), values));
    Some(SavedHistory {
        count: head.count,
        events,
        last_success: LastSuccess { fingerprint: head.last_success, ..LastSuccess::default() },
        drift,
        ..SavedHistory::default()
    })
}

/// Finds the values of [`REGISTERS`] that cannot be decoded.
pub(in crate::records) fn find_undecodable(values: &Values, undecodable: &mut Undecodable) {
    for block in &HISTORY_BLOCKS {
        block.decode_all(values, undecodable);
    }
    HISTORY_OLD.decode_all(values, undecodable);
    OUTCOMES.decode_all(values, undecodable);
    INPUT_CHANGES.decode_all(values, undecodable);
    RUN_EXECUTORS.decode_all(values, undecodable);
    RUN_REVISIONS.decode_all(values, undecodable);
    RESOURCE_COUNTS.decode_all(values, undecodable);
    RESOURCE_NAMES.decode_all(values, undecodable);
    DRIFT.decode_all(values, undecodable);
    DRIFTED_RESOURCES.decode_all(values, undecodable);
}

pub(in crate::records) fn terraform_runs_entry(task: &str, runs: &TerraformRuns) -> Entry {
    TERRAFORM_RUNS
        .put(task, &runs.events().map(|event| (LegacyEvent::from(&event), event.agent, event.exit_code)).collect())
}

pub(in crate::records) fn decode_terraform_runs(bytes: &[u8]) -> Option<TerraformRuns> {
    let event = |(stored, agent, exit_code): TerraformRun| RunEvent { agent, exit_code, ..stored.into() };
    Some(TerraformRuns(TERRAFORM_RUNS.decode(bytes)?.into_iter().map(event).collect()))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use std::sync::Arc;

    use quorate_proto::codec;
    use quorate_proto::message::INLINE_MAX;

    use super::*;
    use crate::records::history::all;
    use crate::records::history::tests::event;
    use crate::task::{ChangedKind, InputChange, InputChanges};

    /// Returns the writes for one additional event.
    fn entries(task: &str, saved_history: &SavedHistory) -> Vec<Entry> {
        super::entries(task, saved_history, saved_history.count - 1, &ClusterVersion::default())
    }

    fn read(task: &str, head: &[u8], others: &Values) -> SavedHistory {
        super::read(task, head, others).unwrap()
    }

    #[test]
    fn a_write_of_several_events_does_not_skip_a_block() {
        let (mut saved_history, mut values) = (SavedHistory::default(), Values::new());
        for n in 1..=70 {
            saved_history.count = n;
            saved_history.events.push_front(event(n));
            if n % 7 == 0 {
                values.extend(
                    super::entries("t", &saved_history, n - 7, &ClusterVersion::default())
                        .into_iter()
                        .map(|it| (it.key, it.value.unwrap())),
                );
            }
        }
        assert_eq!(all(&values)["t"].events, saved_history.events);
    }

    #[test]
    fn no_event_or_outcome_is_lost_when_the_storage_format_changes() {
        for period in [7, 13, 25, 41, 200] {
            let (mut saved_history, mut values) = (SavedHistory::default(), Values::new());
            for n in 1..=130 {
                saved_history.count = n;
                saved_history.events.push_front(event(n));
                saved_history.events.truncate(EVENTS_MAX);
                let number = if (n / period).is_multiple_of(2) { 1 } else { 5 };
                let stored = if n.is_multiple_of(period) { 0 } else { n - 1 };
                let written =
                    super::entries("t", &saved_history, stored, &ClusterVersion { number, ..Default::default() });
                values.extend(written.into_iter().map(|it| (it.key, it.value.unwrap())));
                let read = all(&values).remove("t").unwrap().events;
                assert!(read.iter().take(91).eq(saved_history.events.iter().take(91)), "period {period}, after {n}");
                if number == 1 {
                    // The first release reads these two registers, and an outcome as a boolean.
                    let older_events = HISTORY_OLD.get(&values, "t").unwrap_or_default();
                    let first = [HISTORY.get(&values, "t").unwrap().events, older_events].concat();
                    assert!(first.iter().all(|it| codec::encode(&it.outcome).unwrap()[0] < 2));
                    let ids = first.iter().take(91).map(|it| it.id);
                    assert!(ids.eq(saved_history.events.iter().take(91).map(|it| it.id)), "after {n}");
                }
            }
        }
    }

    #[test]
    fn histories_of_any_length_round_trip() {
        let (mut saved_history, mut head, mut others) = (SavedHistory::default(), Vec::new(), BTreeMap::new());
        for n in 1..400 {
            saved_history.count = n;
            saved_history.events.push_front(event(n));
            saved_history.events.truncate(EVENTS_MAX);
            saved_history.last_success.fingerprint = Some([u8::try_from(n % 251).unwrap(); 32]);
            for entry in entries("t", &saved_history) {
                let value = entry.value.unwrap();
                match entry.key.as_str() {
                    "history/t" => head = value,
                    key => drop(others.insert(key.to_owned(), value)),
                }
            }
            let back = read("t", &head, &others);
            assert!(back.events.iter().eq(saved_history.events.iter().take(back.events.len())), "after {n}");
            assert_eq!(
                (back.count, back.last_success.fingerprint),
                (saved_history.count, saved_history.last_success.fingerprint)
            );
            assert!(back.events.len() >= saved_history.events.len().min(91), "after {n}: {}", back.events.len());
        }
        assert_eq!(others.len(), 4, "three blocks, and who made them");
        let forgotten: Vec<String> =
            crate::records::delete_owned(crate::records::Owner::Task, "t").into_iter().map(|entry| entry.key).collect();
        assert!(others.keys().all(|key| forgotten.contains(key)), "{forgotten:?}");
    }

    #[test]
    fn a_history_in_the_format_before_blocks_is_read() {
        let older_events: Vec<LegacyEvent> = (1..=20).rev().map(|n| LegacyEvent::from(&event(n))).collect();
        let others = BTreeMap::from([("history-old/t".to_owned(), codec::encode(&older_events).unwrap())]);
        let head = LegacyHead {
            count: 22,
            last_success: None,
            events: (20..=22).rev().map(|n| LegacyEvent::from(&event(n))).collect(),
        };
        let back = read("t", &codec::encode(&head).unwrap(), &others);
        let older_events = (1..=22).rev().map(|n| RunEvent { agent: None, exit_code: None, ..event(n) });
        assert!(back.events.into_iter().eq(older_events), "each once");
    }

    #[test]
    fn the_outcome_of_a_run_is_stored_in_the_format_of_older_agents() {
        let byte = |outcome: StoredOutcome| codec::encode(&outcome).unwrap();
        assert_eq!(byte(StoredOutcome::Failure), codec::encode(&false).unwrap());
        assert_eq!(byte(StoredOutcome::Success), codec::encode(&true).unwrap());
        assert_eq!(byte(StoredOutcome::Cancelled).len(), 1);
    }

    #[test]
    fn every_register_stays_within_the_inline_size_limit() {
        let mut saved_history = SavedHistory::default();
        for n in 1..=200 {
            saved_history.count = n;
            let times = (
                from_unix_micros(1_800_000_000_000_000),
                from_unix_micros(1_800_000_000_000_000 + i64::try_from(n).unwrap()),
            );
            let (start_time, end_time, trigger) = (times.0, times.1, "catalog-services".to_owned());
            let (error, requested_by, epoch) = (None, None, 1 << 40);
            saved_history.events.push_front(RunEvent {
                start_time,
                end_time,
                error,
                epoch,
                trigger,
                requested_by,
                ..event(n)
            });
            for Entry { key, value } in entries("t", &saved_history) {
                let size = value.unwrap().len() + quorate_proto::at_rest::OVERHEAD;
                assert!(size <= INLINE_MAX, "{key} has {size} bytes");
            }
        }
    }

    #[test]
    fn input_changes_are_kept_for_as_many_recent_runs_as_fit() {
        let change = |n: u64| {
            let name = format!("service-{n}");
            let names = vec![InputChange { kind: ChangedKind::Service, name, added: 1, removed: 0, changed: 2 }];
            Some(Arc::new(InputChanges { names, omitted_names: 3, ..InputChanges::default() }))
        };
        let (mut saved_history, mut others, mut head) = (SavedHistory::default(), BTreeMap::new(), Vec::new());
        for n in 1..=100 {
            saved_history.count = n;
            // A run that was not compared with an earlier one has no entry.
            let input_changes = if n == 99 { None } else { change(n) };
            saved_history.events.push_front(RunEvent { input_changes, ..event(n) });
            for Entry { key, value } in entries("t", &saved_history) {
                let value = value.unwrap();
                assert!(value.len() + quorate_proto::at_rest::OVERHEAD <= INLINE_MAX, "{key} has {}", value.len());
                if key == "history/t" { head = value } else { drop(others.insert(key, value)) }
            }
        }
        let back = read("t", &head, &others);
        assert_eq!((&back.events[0].input_changes, &back.events[1].input_changes), (&change(100), &None));
        let known = back.events.iter().filter(|event| event.input_changes.is_some()).count();
        assert!((20..90).contains(&known), "{known}");
        assert!(back.events.iter().skip(2).take(known - 1).all(|event| event.input_changes.is_some()), "the newest");
    }

    #[test]
    fn old_events_keep_resource_counts_but_drop_addresses_to_fit_the_size_limit() {
        use crate::resource_changes::{Action, ResourceChange, ResourceChanges};
        let changes = |count: u64| {
            let created = (0..count).map(|n| ResourceChange::new(Action::Create, &format!("module.t.{n:050}")));
            Some(ResourceChanges::from_changes(created.collect()).into_stored())
        };
        let (mut saved_history, mut values) = (SavedHistory::default(), Values::new());
        let finding =
            DetectedDrift { since: from_unix_micros(1), run: event(7).id, text: String::new(), resources: changes(3) };
        saved_history.drift =
            Some(DriftState { checked_at: from_unix_micros(1), detected: Some(finding), error: None });
        for n in 1..=80 {
            saved_history.count = n;
            saved_history.events.push_front(RunEvent { resources: changes(n), ..event(n) });
            values.extend(entries("t", &saved_history).into_iter().map(|it| (it.key, it.value.unwrap())));
            assert!(values.values().all(|value| value.len() + quorate_proto::at_rest::OVERHEAD <= INLINE_MAX));
        }
        let back = all(&values).remove("t").unwrap();
        for (event, count) in back.events.iter().zip((1..=80).rev()) {
            let ResourceChanges { summary, changes, omitted } = event.resources.as_deref().unwrap();
            assert_eq!((summary.add, changes.len() as u64 + omitted, changes.is_empty()), (count, count, count < 80));
        }
        assert_eq!(back.drift, saved_history.drift);
    }
}
