//! Hashes that identify a revision and its parts. Both are stored as hex strings.

use std::fmt;
use std::str::FromStr;

use quorate_proto::bincode_derive::{Decode, Encode};
use quorate_proto::{from_hex, hex};
use serde::{Deserialize, Serialize};

/// The hash of a part of a revision.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct Digest(pub [u8; 16]);

/// A revision ID: twelve hexadecimal digits.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, Encode, Decode)]
#[serde(into = "String", try_from = "String")]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub struct RevisionId([u8; 6]);

impl Digest {
    /// Hashes a value's JSON representation.
    pub fn of(value: &impl Serialize) -> Self {
        // Serializing plain data to memory cannot fail.
        Self::halves(*blake3::hash(&serde_json::to_vec(value).unwrap_or_default()).as_bytes()).0
    }

    /// Splits a 32-byte hash into two digests.
    pub fn halves(hash: [u8; 32]) -> (Self, Self) {
        (Self(std::array::from_fn(|index| hash[index])), Self(std::array::from_fn(|index| hash[16 + index])))
    }

    /// Joins two digests into a 32-byte hash.
    pub fn join_halves((first, second): (Self, Self)) -> [u8; 32] {
        std::array::from_fn(|index| if index < 16 { first.0[index] } else { second.0[index - 16] })
    }

    /// Truncates the digest to a revision ID.
    pub fn short(self) -> RevisionId {
        RevisionId(std::array::from_fn(|index| self.0[index]))
    }
}

/// A string is not a valid [`Digest`] or [`RevisionId`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("expected {digits} hexadecimal digits")]
pub struct ParseHashError {
    digits: usize,
}

fn parse<const N: usize>(text: &str) -> Result<[u8; N], ParseHashError> {
    from_hex(text).ok_or(ParseHashError { digits: 2 * N })
}

impl From<Digest> for String {
    fn from(digest: Digest) -> Self {
        hex(&digest.0)
    }
}

impl TryFrom<String> for Digest {
    type Error = ParseHashError;

    fn try_from(text: String) -> Result<Self, ParseHashError> {
        parse(&text).map(Self)
    }
}

impl fmt::Display for RevisionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex(&self.0))
    }
}

impl FromStr for RevisionId {
    type Err = ParseHashError;

    fn from_str(text: &str) -> Result<Self, ParseHashError> {
        parse(text).map(Self)
    }
}

impl From<RevisionId> for String {
    fn from(id: RevisionId) -> Self {
        id.to_string()
    }
}

impl TryFrom<String> for RevisionId {
    type Error = ParseHashError;

    fn try_from(text: String) -> Result<Self, ParseHashError> {
        text.parse()
    }
}
