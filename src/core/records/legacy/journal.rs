//! The legacy journal layout of four registers per entry. `run/<task>` identifies the run, and the others are valid
//! only if their run ID matches.

use quorate_proto::bincode_derive::{Decode, Encode};
use quorate_proto::{BootNonce, Epoch, MemberId};

use crate::journal::{Journal, JournalEntry, JournalStart, RunInputs, RunPlacement};
use crate::records::{Owner, Record, Register, Undecodable, Values};
use crate::task::RunId;

const RUN: Record<LegacyJournalEntry> = Record::binary("run/");
/// The run ID, the executor's process, and how many milliseconds the run can outlive its leader.
const PLACEMENT: Record<(RunId, BootNonce, u64)> = Record::binary("placed/").unencrypted().owned_by(Owner::Run);
/// The run ID, trigger, start time, and whether the run only checks or plans.
const START: Record<(RunId, String, i64, bool)> = Record::binary("begun/").unencrypted().owned_by(Owner::Run);
/// The run ID, attempt number and input hash.
const INPUTS: Record<(RunId, u32, [u8; 32])> = Record::binary("inputs/");

pub(in crate::records) const REGISTERS: &[Register] = &[PLACEMENT.register, START.register];

#[derive(Debug, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
struct LegacyJournalEntry {
    epoch: Epoch,
    run: RunId,
    agent: MemberId,
    grace_ms: u64,
    finished: bool,
    interrupted: bool,
}

/// Decodes the part of an entry that is stored in `run/<task>`.
pub(in crate::records) fn decode(bytes: &[u8]) -> Option<JournalEntry> {
    let LegacyJournalEntry { epoch, run, agent, grace_ms, finished, interrupted } = RUN.decode(bytes)?;
    Some(JournalEntry { finished, interrupted, ..JournalEntry::new(epoch, run, agent, grace_ms) })
}

pub(in crate::records) fn decode_inputs(bytes: &[u8]) -> Option<RunInputs> {
    INPUTS.decode(bytes).map(|(run, attempt, hash)| RunInputs::new(run, attempt, hash))
}

/// Fills in missing entry fields from the other legacy registers.
pub(in crate::records) fn fill_missing_fields(journal: &mut Journal, values: &Values, undecodable: &mut Undecodable) {
    for (task, (run, boot, max_overrun_ms)) in PLACEMENT.decode_all(values, undecodable) {
        if let Some(entry) = journal.0.get_mut(&task).filter(|entry| entry.run == run) {
            entry.placement.get_or_insert(RunPlacement { boot, max_overrun_ms });
        }
    }
    for (task, (run, trigger, at, is_non_applying)) in START.decode_all(values, undecodable) {
        if let Some(entry) = journal.0.get_mut(&task).filter(|entry| entry.run == run) {
            entry.start.get_or_insert(JournalStart { trigger, at, is_non_applying });
        }
    }
}
