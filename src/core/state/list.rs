//! Summaries of a document for people.

use quorate_proto::bincode_derive::{Decode, Encode};
use serde::{Deserialize, Serialize};

use super::document::{Lock, SetAside, StateIndex, Version};
use super::orphans::{Orphans, Unencoded};
use quorate_proto::hex;

/// A task's state without its contents.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub struct StateSummary {
    /// Name of the task.
    pub task: String,
    /// Number of the current version; null: no state, or deleted.
    pub current: Option<u64>,
    /// The kept versions, newest first.
    pub versions: Vec<VersionSummary>,
    /// The lock, if a run holds it.
    pub lock: Option<LockSummary>,
    /// States that runs could not write, newest first.
    pub errored: Vec<SetAsideSummary>,
}

/// One kept version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub struct VersionSummary {
    /// Counts from 1.
    pub version: u64,
    /// As in the Terraform state.
    pub lineage: String,
    /// As in the Terraform state.
    pub serial: u64,
    /// Bytes.
    pub size: u64,
    /// Hex.
    pub md5: String,
    /// Hex.
    pub blake3: String,
    /// Unix milliseconds.
    pub written_ms: u64,
    /// The run that wrote it, 32 hex digits; null: a person did.
    pub run: Option<String>,
    /// The epoch in which that run's state was stored.
    pub epoch: Option<u64>,
    /// The agent of that run, or the leader that a person asked.
    pub agent: String,
}

/// The holder of the lock.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub struct LockSummary {
    /// The id that Terraform gave it.
    pub id: String,
    /// 32 hex digits.
    pub run: String,
    /// The epoch of that run.
    pub epoch: u64,
    /// Its agent.
    pub agent: String,
    /// Unix milliseconds.
    pub since_ms: u64,
}

/// A state that a run could not write.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub struct SetAsideSummary {
    /// As in the Terraform state.
    pub lineage: String,
    /// As in the Terraform state.
    pub serial: u64,
    /// Bytes.
    pub size: u64,
    /// 32 hex digits.
    pub run: String,
    /// The epoch of that run.
    pub epoch: u64,
    /// The agent that has the file.
    pub agent: String,
    /// The file.
    pub path: String,
    /// Unix milliseconds.
    pub found_ms: u64,
    /// A description with advice: one line for `quorate status`.
    pub text: String,
    /// The command that pushes it, on that agent.
    pub command: String,
    /// Its resources that the stored state did not have when the two were compared; null: unknown.
    #[serde(default)]
    pub orphaned: Unencoded<Option<Orphans>>,
}

/// The summary of a document.
pub fn summary(task: &str, document: &StateIndex) -> StateSummary {
    StateSummary {
        task: task.to_owned(),
        current: document.current,
        versions: document.versions.iter().rev().map(version).collect(),
        lock: document.lock.as_ref().map(lock),
        errored: document.set_aside.iter().rev().map(|aside| set_aside(task, aside, document)).collect(),
    }
}

fn version(version: &Version) -> VersionSummary {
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

fn lock(lock: &Lock) -> LockSummary {
    LockSummary {
        id: lock.id.clone(),
        run: hex(&lock.token.run.into_bytes()),
        epoch: lock.token.epoch.0,
        agent: lock.agent.to_string(),
        since_ms: lock.at_ms,
    }
}

fn set_aside(task: &str, aside: &SetAside, document: &StateIndex) -> SetAsideSummary {
    SetAsideSummary {
        lineage: aside.lineage.clone(),
        serial: aside.serial,
        size: aside.size,
        run: hex(&aside.token.run.into_bytes()),
        epoch: aside.token.epoch.0,
        agent: aside.agent.to_string(),
        path: aside.path.clone(),
        found_ms: aside.at_ms,
        text: if document.orphans_of(aside).is_some() { conflict_text(task, aside) } else { aside.text(task) },
        command: aside.command(task),
        orphaned: Unencoded(document.orphans_of(aside).cloned()),
    }
}

/// The advice for an unsaved state that does not fit the stored one. Like [`SetAside::text`], it ends with the command.
fn conflict_text(task: &str, aside: &SetAside) -> String {
    format!(
        "{}, and the stored state has changed since. Import or delete any orphaned resources, then run `{}`. Only to replace \
         the stored state, on {} run: {}",
        aside.describe(task),
        crate::hold::dismiss_command(task),
        aside.agent,
        aside.command(task)
    )
}
