//! The stored data of a task's state, and its keys.

use quorate_proto::bincode_derive::{Decode, Encode};
use quorate_proto::codec::{self, CodecError};
use quorate_proto::message::Entry;
use quorate_proto::{Epoch, MemberId};

use super::content::StateMetadata;
use super::orphans::{Orphans, Unencoded};
use super::token::Token;
use super::{SET_ASIDE_MAX, VERSIONS};

/// The prefix of the key of every index, and of no other key.
pub const INDEX_PREFIX: &str = "state/";
/// The prefix of the key of every content.
pub const CONTENT_PREFIX: &str = "state-content/";
/// The format of the encoding below. An index with another format is not changed.
const FORMAT: u8 = 1;
/// The high bit says that [`StateIndex::orphans`] follows. Only an index that has any sets it, from cluster version 8 on.
const FORMAT_WITH_ORPHANS: u8 = FORMAT | 0x80;

/// The register of a task's index.
pub fn index_key(task: &str) -> String {
    format!("{INDEX_PREFIX}{task}")
}

/// The register that holds the content of a version.
pub fn slot_key(task: &str, version: u64) -> String {
    format!("{CONTENT_PREFIX}{task}/{}", version % VERSIONS)
}

/// The index of a task: everything but the contents.
#[derive(Debug, Clone, PartialEq, Eq, Default, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub struct StateIndex {
    /// The highest token that changed it. Its epoch never falls. Its run is zero after a version that no run has written itself.
    pub fence: Option<Token>,
    /// Number of the newest version ever made; the first is 1.
    pub newest: u64,
    /// The version that `GET` returns; `None`: no state, or deleted.
    pub current: Option<u64>,
    /// The kept versions, oldest first, at most [`VERSIONS`].
    pub versions: Vec<Version>,
    /// The lock, if a run holds it.
    pub lock: Option<Lock>,
    /// States that deposed runs could not write, oldest first, at most [`SET_ASIDE_MAX`].
    pub set_aside: Vec<SetAside>,
    /// The resources that only an unsaved state has, by the hash of that state, oldest first.
    pub orphans: Unencoded<Vec<([u8; 32], Orphans)>>,
}

/// One version.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub struct Version {
    /// Its number. Its content is in slot `number % 10`.
    pub number: u64,
    /// See [`StateMetadata`].
    pub lineage: String,
    /// See [`StateMetadata`].
    pub serial: u64,
    /// Bytes.
    pub size: u64,
    /// See [`StateMetadata`].
    pub md5: [u8; 16],
    /// See [`StateMetadata`].
    pub hash: [u8; 32],
    /// When it was written, Unix milliseconds on the leader's clock. For people.
    pub at_ms: u64,
    /// The run that wrote it, and the epoch in which it was stored; `None`: a person.
    pub token: Option<Token>,
    /// The agent of that run, or the leader that a person asked.
    pub agent: MemberId,
}

/// The lock.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub struct Lock {
    /// `ID` of the info.
    pub id: String,
    /// JSON as Terraform sent it. The leader may add a field about the first version.
    pub info: Vec<u8>,
    /// The token of the run that holds it.
    pub token: Token,
    /// The agent of that run.
    pub agent: MemberId,
    /// Since when, Unix milliseconds.
    pub at_ms: u64,
}

/// A state that a run could not write, kept in a file on the agent that ran it.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub struct SetAside {
    /// See [`StateMetadata`].
    pub lineage: String,
    /// See [`StateMetadata`].
    pub serial: u64,
    /// Bytes.
    pub size: u64,
    /// See [`StateMetadata`].
    pub hash: [u8; 32],
    /// The token of the run.
    pub token: Token,
    /// The agent that has the file.
    pub agent: MemberId,
    /// The file.
    pub path: String,
    /// When it was found, Unix milliseconds.
    pub at_ms: u64,
}

impl SetAside {
    /// Describes the content of a file.
    pub fn of(content: &StateMetadata, token: Token, agent: MemberId, path: String, at_ms: u64) -> Self {
        let StateMetadata { lineage, serial, size, hash, .. } = content.clone();
        Self { lineage, serial, size, hash, token, agent, path, at_ms }
    }

    /// Whether this run on this agent has left the file. Its next attempt may be on another agent.
    pub(super) fn is_of(&self, token: Token, agent: &MemberId) -> bool {
        self.token.run == token.run && self.agent == *agent
    }

    /// A text for people: what happened, and the command that saves the state.
    pub fn text(&self, task: &str) -> String {
        format!("{}; look at it, then on {} run: {}", self.describe(task), self.agent, self.command(task))
    }

    /// Says which run left the file, without advice.
    pub(super) fn describe(&self, task: &str) -> String {
        let lineage = if self.lineage.is_empty() { "none yet" } else { &self.lineage };
        let run = match self.token.epoch {
            // The directory did not say which run has left the file.
            Epoch(0) => format!("a run of {} that died with its agent", self.agent),
            epoch => format!("a run of {} (epoch {epoch})", self.agent),
        };
        format!("task {task}: {run} could not save its state (lineage {lineage}, serial {})", self.serial)
    }

    /// The command that pushes it.
    pub fn command(&self, task: &str) -> String {
        format!("quorate state push {task} {}", quoted(&self.path))
    }
}

/// A path, quoted for a shell.
pub fn quoted(path: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || "/._-+=@:".contains(c);
    if path.chars().all(plain) { path.to_owned() } else { format!("'{}'", path.replace('\'', "'\\''")) }
}

impl StateIndex {
    /// Reads the index from its register. `None`: there is no register yet.
    pub fn decode(value: Option<&[u8]>) -> Result<Self, CodecError> {
        let Some(value) = value else { return Ok(Self::default()) };
        match value.split_first() {
            Some((&FORMAT, rest)) => codec::decode_frame(rest),
            Some((&FORMAT_WITH_ORPHANS, rest)) => {
                codec::decode_frame(rest).map(|(document, orphans)| Self { orphans: Unencoded(orphans), ..document })
            }
            Some((format, _)) => Err(CodecError::Decode(format!("format {format}, this version reads {FORMAT}"))),
            None => Err(CodecError::Decode("empty".to_owned())),
        }
    }

    /// The register with this index.
    pub fn entry(&self, task: &str) -> Result<Entry, CodecError> {
        let value = match self.orphans.0.as_slice() {
            [] => codec::encode(&(FORMAT, self))?,
            orphans => codec::encode(&(FORMAT_WITH_ORPHANS, self, orphans))?,
        };
        Ok(Entry { key: index_key(task), value: Some(value) })
    }

    /// A kept version; `None` as number: the current one.
    pub fn version(&self, number: Option<u64>) -> Option<&Version> {
        let number = number.or(self.current)?;
        self.versions.iter().find(|version| version.number == number)
    }

    /// Makes a content the current version and keeps only the newest [`VERSIONS`]. Returns the new number.
    pub(super) fn push(&mut self, content: StateMetadata, at_ms: u64, token: Option<Token>, agent: MemberId) -> u64 {
        self.newest += 1;
        let StateMetadata { lineage, serial, size, md5, hash, .. } = content;
        self.versions.push(Version { number: self.newest, lineage, serial, size, md5, hash, at_ms, token, agent });
        let newest = self.newest;
        self.versions.retain(|version| version.number + VERSIONS > newest);
        self.current = Some(newest);
        // If this content was set aside, it is saved now.
        self.set_aside.retain(|aside| aside.hash != hash);
        self.orphans.0.retain(|(of, _)| *of != hash);
        newest
    }

    /// The resources that only this unsaved state has, if it was compared with the stored one.
    pub(super) fn orphans_of(&self, aside: &SetAside) -> Option<&Orphans> {
        self.orphans.0.iter().find(|(of, _)| *of == aside.hash).map(|(_, orphans)| orphans)
    }

    pub(super) fn note_orphans(&mut self, aside: &SetAside, orphans: Orphans) {
        let all = &mut self.orphans.0;
        all.retain(|(of, _)| *of != aside.hash);
        all.push((aside.hash, orphans));
        all.drain(..all.len().saturating_sub(SET_ASIDE_MAX));
    }

    pub(crate) fn set_aside(&mut self, aside: SetAside) {
        // The file says what that apply has made.
        self.lock.take_if(|lock| aside.is_of(lock.token, &lock.agent));
        self.set_aside.retain(|known| known.hash != aside.hash);
        self.set_aside.push(aside);
        let over = self.set_aside.len().saturating_sub(SET_ASIDE_MAX);
        self.set_aside.drain(..over);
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
    fn no_content_is_listed_with_the_indexes() {
        assert!(index_key("fw").starts_with(INDEX_PREFIX));
        assert!(!slot_key("fw", 3).starts_with(INDEX_PREFIX));
        assert_eq!(slot_key("fw", 13), slot_key("fw", 3));
    }

    #[test]
    fn the_command_can_be_pasted() {
        assert_eq!(quoted("/var/a-b/errored.tfstate"), "/var/a-b/errored.tfstate");
        assert_eq!(quoted("/a b'c;d"), "'/a b'\\''c;d'");
    }
}
