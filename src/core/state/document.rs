//! The state index and its register keys.

use quorate_proto::bincode_derive::{Decode, Encode};
use quorate_proto::codec::{self, CodecError};
use quorate_proto::message::Entry;
use quorate_proto::{Epoch, MemberId};

use super::content::StateMetadata;
use super::orphans::Orphans;
use super::token::Token;
use super::{RETAINED_VERSIONS, UNSAVED_STATES_MAX};
use crate::extensible::Unencoded;
use crate::ids::RunId;

/// The key prefix for state indexes. No other key has this prefix.
pub const INDEX_PREFIX: &str = "state/";
/// The key prefix for state contents.
pub const CONTENT_PREFIX: &str = "state-content/";
/// The index format version. An index in an unknown format is never modified.
const FORMAT: u8 = 1;
/// The high bit indicates that [`StateIndex::orphans`] follows. Set only if there are orphans.
const FORMAT_WITH_ORPHANS: u8 = FORMAT | 0x80;

/// Returns the register key of a task's state index.
pub fn index_key(task: &str) -> String {
    format!("{INDEX_PREFIX}{task}")
}

/// Returns the register key of a state version's content.
pub fn content_key(task: &str, version: u64) -> String {
    format!("{CONTENT_PREFIX}{task}/{}", slot(version))
}

fn slot(version: u64) -> u64 {
    version % RETAINED_VERSIONS
}

/// The metadata of a task's Terraform state, without the contents.
#[derive(Debug, Clone, PartialEq, Eq, Default, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub struct StateIndex {
    /// The highest token that changed the index. The epoch never decreases. The run ID is zero after a version that was
    /// not written directly by a run.
    pub fence: Option<Token>,
    /// The highest version number ever assigned. Numbering starts at 1.
    pub latest_version: u64,
    /// The version that `GET` returns, or `None` if there is no state or it was deleted.
    pub current: Option<u64>,
    /// Up to [`RETAINED_VERSIONS`] retained versions, oldest first.
    pub versions: Vec<Version>,
    /// The lock, if a run holds it.
    pub lock: Option<Lock>,
    /// Up to [`UNSAVED_STATES_MAX`] states that fenced runs failed to write, oldest first.
    pub unsaved_states: Vec<UnsavedStateRecord>,
    /// The resources that appear only in an unsaved state, by that state's hash, oldest first.
    pub orphans: Unencoded<Vec<([u8; 32], Orphans)>>,
}

/// The metadata of one state version.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub struct Version {
    /// The version number. The content is in slot `number % 10`.
    pub number: u64,
    /// See [`StateMetadata`].
    pub lineage: String,
    /// See [`StateMetadata`].
    pub serial: u64,
    /// Size in bytes.
    pub size: u64,
    /// See [`StateMetadata`].
    pub md5: [u8; 16],
    /// See [`StateMetadata`].
    pub hash: [u8; 32],
    /// The write time, in Unix milliseconds by the leader's clock. For display only.
    pub at_ms: u64,
    /// The run that wrote the version and the epoch in which it was stored, or `None` if an operator wrote it.
    pub token: Option<Token>,
    /// The run's agent, or the leader that handled the operator's request.
    pub agent: MemberId,
}

/// A Terraform state lock.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub struct Lock {
    /// The `ID` field of the lock info.
    pub id: String,
    /// The lock info JSON from Terraform. The leader may add a field that marks a provisional first version.
    pub info: Vec<u8>,
    /// The fencing token of the run that holds the lock.
    pub token: Token,
    /// The agent that executes the run.
    pub agent: MemberId,
    /// When the lock was acquired, in Unix milliseconds.
    pub at_ms: u64,
}

/// An unsaved state: one that a run failed to write, preserved in a file on the run's agent.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub struct UnsavedStateRecord {
    /// See [`StateMetadata`].
    pub lineage: String,
    /// See [`StateMetadata`].
    pub serial: u64,
    /// Size in bytes.
    pub size: u64,
    /// See [`StateMetadata`].
    pub hash: [u8; 32],
    /// The run's fencing token.
    pub token: Token,
    /// The agent that has the file.
    pub agent: MemberId,
    /// The path of the state file.
    pub path: String,
    /// When the file was found, in Unix milliseconds.
    pub at_ms: u64,
}

impl UnsavedStateRecord {
    /// Creates the record for an unsaved state file.
    pub fn new(metadata: &StateMetadata, token: Token, agent: MemberId, path: String, at_ms: u64) -> Self {
        let StateMetadata { lineage, serial, size, hash, .. } = metadata.clone();
        Self { lineage, serial, size, hash, token, agent, path, at_ms }
    }

    /// Whether this run left the file on this agent. The run's next attempt may execute on another agent.
    pub(super) fn belongs_to(&self, token: Token, agent: &MemberId) -> bool {
        self.token.run == token.run && self.agent == *agent
    }

    /// Describes what happened, followed by the command that saves the state.
    pub fn describe_with_advice(&self, task: &str) -> String {
        format!("{}; review the file, then on {} run: {}", self.describe(task), self.agent, self.push_command(task))
    }

    /// Describes which run left the file, without advice.
    pub(super) fn describe(&self, task: &str) -> String {
        let lineage = if self.lineage.is_empty() { "none yet" } else { &self.lineage };
        let run = match self.token.epoch {
            // The task directory did not record which run left the file.
            Epoch(0) => format!("a run on {} that died with its agent", self.agent),
            epoch => format!("a run on {} (epoch {epoch})", self.agent),
        };
        format!("task {task}: {run} could not save its state (lineage {lineage}, serial {})", self.serial)
    }

    /// Returns the command that pushes the state file.
    pub fn push_command(&self, task: &str) -> String {
        format!("quorate state push {task} {}", shell_quote(&self.path))
    }
}

/// Quotes a path for a shell.
pub fn shell_quote(path: &str) -> String {
    let is_safe = |c: char| c.is_ascii_alphanumeric() || "/._-+=@:".contains(c);
    if path.chars().all(is_safe) { path.to_owned() } else { format!("'{}'", path.replace('\'', "'\\''")) }
}

impl StateIndex {
    /// Decodes the index from its register value. `None` yields an empty index.
    pub fn decode(value: Option<&[u8]>) -> Result<Self, CodecError> {
        let Some(value) = value else { return Ok(Self::default()) };
        match value.split_first() {
            Some((&FORMAT, payload)) => codec::decode_frame(payload),
            Some((&FORMAT_WITH_ORPHANS, payload)) => {
                codec::decode_frame(payload).map(|(index, orphans)| Self { orphans: Unencoded(orphans), ..index })
            }
            Some((format, _)) => Err(CodecError::Decode(format!("format {format}, this version reads {FORMAT}"))),
            None => Err(CodecError::Decode("empty".to_owned())),
        }
    }

    /// Returns the write that stores this index.
    pub fn entry(&self, task: &str) -> Result<Entry, CodecError> {
        let value = match self.orphans.0.as_slice() {
            [] => codec::encode(&(FORMAT, self))?,
            orphans => codec::encode(&(FORMAT_WITH_ORPHANS, self, orphans))?,
        };
        Ok(Entry { key: index_key(task), value: Some(value) })
    }

    /// Returns a retained version, or the current version if `number` is `None`.
    pub fn version(&self, number: Option<u64>) -> Option<&Version> {
        let number = number.or(self.current)?;
        self.versions.iter().find(|version| version.number == number)
    }

    /// Returns the retained version that a successful run left: the one that it recorded, which it may not have written
    /// itself. Releases up to 0.5 record none, so a version by that run counts too.
    pub fn left_by(&self, (run, recorded): (Option<RunId>, Option<u64>)) -> Option<u64> {
        let is_by_run = |version: &Version| version.token.is_some_and(|token| Some(token.run) == run);
        self.versions.iter().rfind(|it| Some(it.number) == recorded || is_by_run(it)).map(|version| version.number)
    }

    /// Returns the number of the next version. It never shares a slot with the version `last_applied`.
    pub(super) fn next_version(&self, last_applied: Option<u64>) -> u64 {
        let next = self.latest_version + 1;
        next + u64::from(last_applied.is_some_and(|number| slot(number) == slot(next)))
    }

    /// Adds the [`Self::next_version`] as the current one, in place of the version that had its slot.
    pub(super) fn push(
        &mut self,
        number: u64,
        metadata: StateMetadata,
        at_ms: u64,
        token: Option<Token>,
        agent: MemberId,
    ) {
        self.latest_version = number;
        self.versions.retain(|version| slot(version.number) != slot(number));
        let StateMetadata { lineage, serial, size, md5, hash, .. } = metadata;
        self.versions.push(Version { number, lineage, serial, size, md5, hash, at_ms, token, agent });
        self.current = Some(number);
        // Any unsaved state with this content is now saved.
        self.unsaved_states.retain(|unsaved_record| unsaved_record.hash != hash);
        self.orphans.0.retain(|(state_hash, _)| *state_hash != hash);
    }

    /// Returns the writer of each version that the run of an unsaved state may not have read, latest first. `None` is an
    /// operator.
    pub(super) fn later_writers(&self, unsaved_record: &UnsavedStateRecord) -> Vec<Option<RunId>> {
        let was_visible_to_run = |it: &Version| {
            it.token.is_some_and(|writer| {
                unsaved_record.belongs_to(writer, &it.agent) || writer.epoch < unsaved_record.token.epoch
            })
        };
        let later_versions = self.versions.iter().rev().take_while(|version| !was_visible_to_run(version));
        let writers: Vec<Option<RunId>> = later_versions.map(|version| Some(version.token?.run)).collect();
        let run = Some(unsaved_record.token.run);
        let is_last_user = self.fence.map(|fence| fence.run) == run && !writers.contains(&run);
        if is_last_user { Vec::new() } else { writers }
    }

    /// Returns the resources that appear only in this unsaved state, if it was compared with the stored state.
    pub(super) fn orphans_of(&self, unsaved_record: &UnsavedStateRecord) -> Option<&Orphans> {
        self.orphans.0.iter().find(|(state_hash, _)| *state_hash == unsaved_record.hash).map(|(_, orphans)| orphans)
    }

    pub(super) fn record_orphans(&mut self, unsaved_record: &UnsavedStateRecord, orphans: Orphans) {
        let entries = &mut self.orphans.0;
        entries.retain(|(state_hash, _)| *state_hash != unsaved_record.hash);
        entries.push((unsaved_record.hash, orphans));
        entries.drain(..entries.len().saturating_sub(UNSAVED_STATES_MAX));
    }

    pub(crate) fn record_unsaved(&mut self, unsaved_record: UnsavedStateRecord) {
        // The file records what the apply created, so its leftover lock must not cause a `lost-apply` warning.
        self.lock.take_if(|lock| unsaved_record.belongs_to(lock.token, &lock.agent));
        self.unsaved_states.retain(|record| record.hash != unsaved_record.hash);
        self.unsaved_states.push(unsaved_record);
        let excess = self.unsaved_states.len().saturating_sub(UNSAVED_STATES_MAX);
        self.unsaved_states.drain(..excess);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_index_of_another_format_is_not_read() {
        let mut value = StateIndex::default().entry("fw").unwrap().value.unwrap();
        assert_eq!(StateIndex::decode(Some(&value)).unwrap(), StateIndex::default());
        value[0] = 2;
        let error = StateIndex::decode(Some(&value)).unwrap_err().to_string();
        assert!(error.contains("format 2, this version reads 1"), "{error}");
        assert!(StateIndex::decode(Some(&[])).is_err());
        assert!(StateIndex::decode(Some(&[1, 255, 255])).is_err());
    }

    #[test]
    fn content_keys_are_outside_the_index_prefix() {
        assert!(index_key("fw").starts_with(INDEX_PREFIX));
        assert!(!content_key("fw", 3).starts_with(INDEX_PREFIX));
        assert_eq!(content_key("fw", 13), content_key("fw", 3));
    }

    #[test]
    fn paths_are_shell_quoted_when_needed() {
        assert_eq!(shell_quote("/var/a-b/errored.tfstate"), "/var/a-b/errored.tfstate");
        assert_eq!(shell_quote("/a b'c;d"), "'/a b'\\''c;d'");
    }
}
