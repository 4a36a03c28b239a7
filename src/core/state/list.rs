//! State index summaries for display.

use quorate_proto::bincode_derive::{Decode, Encode};
use serde::{Deserialize, Serialize};

use super::document::{Lock, StateIndex, UnsavedStateRecord, Version};
use super::orphans::Orphans;
use crate::extensible::Unencoded;
use quorate_proto::hex;

/// A task's state without its contents.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub struct StateSummary {
    /// Name of the task.
    pub task: String,
    /// The current version number. Null if there is no state or it was deleted.
    pub current: Option<u64>,
    /// The version that the last successful apply left. Null if unknown, and in a list of states.
    #[serde(default)]
    pub last_applied: Unencoded<Option<u64>>,
    /// The retained versions, latest first.
    pub versions: Vec<VersionSummary>,
    /// The lock, if a run holds it.
    pub lock: Option<LockSummary>,
    /// States that runs failed to write, latest first.
    pub errored: Vec<UnsavedStateSummary>,
}

/// A retained state version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub struct VersionSummary {
    /// The version number, starting at 1.
    pub version: u64,
    /// The Terraform state's lineage.
    pub lineage: String,
    /// The Terraform state's serial.
    pub serial: u64,
    /// Size in bytes.
    pub size: u64,
    /// The hex-encoded MD5 hash.
    pub md5: String,
    /// The hex-encoded BLAKE3 hash.
    pub blake3: String,
    /// When the version was written, in Unix milliseconds.
    pub written_ms: u64,
    /// The ID of the run that wrote the version, as 32 hex digits. Null if an operator wrote it.
    pub run: Option<String>,
    /// The epoch in which that run's state was stored.
    pub epoch: Option<u64>,
    /// The run's agent, or the leader that handled the operator's request.
    pub agent: String,
}

/// A state lock and its holder.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub struct LockSummary {
    /// The lock ID that Terraform generated.
    pub id: String,
    /// The ID of the run that holds the lock, as 32 hex digits.
    pub run: String,
    /// The run's epoch.
    pub epoch: u64,
    /// The agent that executes the run.
    pub agent: String,
    /// When the lock was acquired, in Unix milliseconds.
    pub since_ms: u64,
}

/// A state that a run could not write.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub struct UnsavedStateSummary {
    /// The Terraform state's lineage.
    pub lineage: String,
    /// The Terraform state's serial.
    pub serial: u64,
    /// Size in bytes.
    pub size: u64,
    /// The run ID, as 32 hex digits.
    pub run: String,
    /// The run's epoch.
    pub epoch: u64,
    /// The agent that has the file.
    pub agent: String,
    /// The path of the state file.
    pub path: String,
    /// When the file was found, in Unix milliseconds.
    pub found_ms: u64,
    /// A description with advice: one line for `quorate status`.
    pub text: String,
    /// The command that pushes the state. Run it on the agent that has the file.
    pub command: String,
    /// The resources that were missing from the stored state when the two were compared. Null if unknown.
    #[serde(default)]
    pub orphaned: Unencoded<Option<Orphans>>,
}

/// Summarizes a state index.
pub fn summary(task: &str, index: &StateIndex) -> StateSummary {
    StateSummary {
        task: task.to_owned(),
        current: index.current,
        last_applied: Unencoded(None),
        versions: index.versions.iter().rev().map(version_summary).collect(),
        lock: index.lock.as_ref().map(lock_summary),
        errored: index
            .unsaved_states
            .iter()
            .rev()
            .map(|unsaved_record| unsaved_summary(task, unsaved_record, index))
            .collect(),
    }
}

fn version_summary(version: &Version) -> VersionSummary {
    VersionSummary {
        version: version.number,
        lineage: version.lineage.clone(),
        serial: version.serial,
        size: version.size,
        md5: hex(&version.md5),
        blake3: hex(&version.hash),
        written_ms: version.at_ms,
        run: version.token.map(|token| hex(&token.run.into_bytes())),
        epoch: version.token.map(|token| token.epoch.0),
        agent: version.agent.to_string(),
    }
}

fn lock_summary(lock: &Lock) -> LockSummary {
    LockSummary {
        id: lock.id.clone(),
        run: hex(&lock.token.run.into_bytes()),
        epoch: lock.token.epoch.0,
        agent: lock.agent.to_string(),
        since_ms: lock.at_ms,
    }
}

fn unsaved_summary(task: &str, unsaved_record: &UnsavedStateRecord, index: &StateIndex) -> UnsavedStateSummary {
    UnsavedStateSummary {
        lineage: unsaved_record.lineage.clone(),
        serial: unsaved_record.serial,
        size: unsaved_record.size,
        run: hex(&unsaved_record.token.run.into_bytes()),
        epoch: unsaved_record.token.epoch.0,
        agent: unsaved_record.agent.to_string(),
        path: unsaved_record.path.clone(),
        found_ms: unsaved_record.at_ms,
        text: if index.orphans_of(unsaved_record).is_some() {
            conflict_text(task, unsaved_record)
        } else {
            format!("{}; review the file first", unsaved_record.describe(task))
        },
        command: unsaved_record.push_command(task),
        orphaned: Unencoded(index.orphans_of(unsaved_record).cloned()),
    }
}

/// Returns the advice for an unsaved state that conflicts with the stored one.
fn conflict_text(task: &str, unsaved_record: &UnsavedStateRecord) -> String {
    format!(
        "{}, and the stored state has changed since. Import or delete any orphaned resources, then run `{}`. \
         Push the file only if you intend to undo that change",
        unsaved_record.describe(task),
        crate::hold::dismiss_command(task),
    )
}
