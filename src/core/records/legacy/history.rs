//! The legacy history layout: up to eleven registers for a task's events, and two for its drift.
//!
//! `history/<task>` holds up to [`EVENTS_PER_BLOCK`] of the latest events. Older events are in blocks of that size,
//! `history-<n>/<task>`, each of which replaced the oldest. Each kind of run detail has a separate register.
//!
//! Cluster version 1 has neither blocks nor outcomes other than success and failure. In that format, the head register
//! holds up to 10 events, `history-old/<task>` all older events, and `outcomes/<task>` the other outcomes.

mod resources;
mod run_details;

use std::collections::{BTreeSet, VecDeque};

use jiff::Timestamp;
use quorate_cluster::collections::Collect as _;
use quorate_proto::MemberId;
use quorate_proto::bincode_derive::{Decode, Encode};
use serde::{Deserialize, Serialize};

use self::resources::{StoredCounts, StoredResources};
use self::run_details::{StoredChanges, StoredExecutors, StoredRevisions};
use self::run_details::{add_changes, add_executors, add_revisions};
use crate::records::{Owner, Record, Register, TerraformRuns, Undecodable, Values};
use crate::task::drift::{DetectedDrift, DriftState};
use crate::task::report::{EVENTS_MAX, RunEvent, RunResult};
use crate::task::{LastSuccess, RunId, SavedHistory};

const HISTORY: Record<LegacyHead> = Record::binary("history/");
const HISTORY_BLOCKS: [Record<Block>; 3] = [
    Record::binary("history-0/").owned_by(Owner::Task),
    Record::binary("history-1/").owned_by(Owner::Task),
    Record::binary("history-2/").owned_by(Owner::Task),
];
const HISTORY_OLD: Record<Vec<LegacyEvent>> = Record::binary("history-old/").owned_by(Owner::Task);
const OUTCOMES: Record<Outcomes> = Record::binary("outcomes/").owned_by(Owner::Task);
const INPUT_CHANGES: Record<Vec<StoredChanges>> = Record::binary("changed/").owned_by(Owner::Task);
const RUN_EXECUTORS: Record<StoredExecutors> = Record::binary("made/").owned_by(Owner::Task);
const RUN_REVISIONS: Record<StoredRevisions> = Record::binary("run-revisions/").owned_by(Owner::Task);
const RESOURCE_COUNTS: Record<Vec<StoredCounts>> = Record::binary("counts/").owned_by(Owner::Task);
const RESOURCE_NAMES: Record<Vec<StoredResources>> = Record::binary("resources/").owned_by(Owner::Task);
const DRIFT: Record<StoredDrift> = Record::json("drift/").owned_by(Owner::Task);
const DRIFTED_RESOURCES: Record<StoredResources> = Record::binary("drifted/").owned_by(Owner::Task);
const TERRAFORM_RUNS: Record<Vec<TerraformRun>> = Record::binary("terraform-runs/");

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
/// Separates a run's trigger from its requester.
const REQUESTER_SEPARATOR: &str = " by ";
/// The number of events per block, and the maximum in the head register.
const EVENTS_PER_BLOCK: u64 = 30;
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

/// A run's outcome. The first two variants are byte-compatible with the boolean of cluster version 1.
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

fn from_unix_micros(micros: i64) -> Timestamp {
    Timestamp::from_microsecond(micros).unwrap_or_default()
}

fn block_record(number: u64) -> &'static Record<Block> {
    &HISTORY_BLOCKS[usize::try_from(number % BLOCK_COUNT).unwrap_or_default()]
}

/// The runs whose outcome is neither success nor failure.
#[derive(Debug, Default, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
struct Outcomes(Vec<(RunId, StoredOutcome)>);

/// The latest drift check result. Times are in Unix microseconds.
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

impl From<StoredDrift> for DriftState {
    fn from(stored: StoredDrift) -> Self {
        let finding = stored.found.map(|finding| DetectedDrift {
            since: from_unix_micros(finding.since),
            run: finding.run,
            text: finding.text,
            resources: None,
        });
        Self { checked_at: from_unix_micros(stored.checked), detected: finding, error: stored.error, corrected: None }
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

pub(in crate::records) fn decode_terraform_runs(bytes: &[u8]) -> Option<TerraformRuns> {
    let event = |(stored, agent, exit_code): TerraformRun| RunEvent { agent, exit_code, ..stored.into() };
    Some(TerraformRuns(TERRAFORM_RUNS.decode(bytes)?.into_iter().map(event).collect()))
}
