//! A record: a key, a body in the wire encoding, and a checksum over both.
//!
//! redb's checksums protect its pages. This checksum also protects against errors above redb, including our own, and
//! ensures that a record is read under the key for which it was written.
//!
//! | key | body |
//! |---|---|
//! | `format` | u32: version of this table |
//! | `owner` | member ID, instance |
//! | `generation` | u64 |
//! | `commits` | u64: transactions so far, this one included |
//! | `promise` | epoch, holder (ID, instance, boot), lease (seconds u64, nanoseconds u32) |
//! | `founding` | accepted proposal or none, formed proposal or none |
//! | `cluster` | cluster ID |
//! | `register/<key>` | version, value or none: the bytes, or hash and length of a file in `blobs/` |
//! | `peers` | list of (member ID, address) |

use std::net::SocketAddr;
use std::time::Duration;

use quorate_cluster::durable::{BootstrapRecord, Change, Promise};
use quorate_proto::codec::{self, FRAME_LIMIT};
use quorate_proto::message::{Process, Proposal, Value};
use quorate_proto::{ClusterId, Epoch, Generation, Instance, MemberId, WriteVersion};

use super::error::DbError;
use super::format::FORMAT_OLDEST;

const CHECKSUM_LEN: usize = 16;
const CHECKSUM_CONTEXT: &str = "quorate 2026 v1 stored record";
const REGISTER_PREFIX: &str = "register/";

/// One record, decoded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Record {
    Format(u32),
    Owner { id: MemberId, instance: Instance },
    Generation(Generation),
    Commits(u64),
    Peers(Vec<(MemberId, SocketAddr)>),
    State(Change),
}

impl From<Change> for Record {
    fn from(change: Change) -> Self {
        Self::State(change)
    }
}

impl Record {
    pub(super) const FORMAT_KEY: &str = "format";

    /// Whether this record deletes its key.
    pub(super) fn is_removal(&self) -> bool {
        matches!(self, Self::State(Change::Remove { .. }))
    }

    pub(super) fn key(&self) -> String {
        match self {
            Self::Format(_) => Self::FORMAT_KEY.to_owned(),
            Self::Owner { .. } => "owner".to_owned(),
            Self::Generation(_) => "generation".to_owned(),
            Self::Commits(_) => "commits".to_owned(),
            Self::Peers(_) => "peers".to_owned(),
            Self::State(Change::Promise(_)) => "promise".to_owned(),
            Self::State(Change::Bootstrap(_)) => "founding".to_owned(),
            Self::State(Change::Cluster(_)) => "cluster".to_owned(),
            Self::State(Change::Register { key, .. } | Change::Remove { key }) => format!("{REGISTER_PREFIX}{key}"),
        }
    }

    /// Encodes the body and checksum. Rejects a record that could not be read back.
    pub(super) fn encode(&self, key: &str) -> Result<Vec<u8>, DbError> {
        let mut value = self.body().map_err(|e| DbError::damaged(&format!("record {key:?}: {e}")))?;
        if value.len() > FRAME_LIMIT {
            return Err(DbError::damaged(&format!(
                "record {key:?} is {} bytes, above the limit of {FRAME_LIMIT}",
                value.len()
            )));
        }
        let sum = checksum(key, &value);
        value.extend_from_slice(&sum);
        Ok(value)
    }

    /// Decodes a record from a file of this format.
    pub(super) fn decode(key: &str, value: &[u8], format: u32) -> Result<Self, DbError> {
        let (body, sum) = value
            .split_last_chunk::<CHECKSUM_LEN>()
            .ok_or_else(|| DbError::damaged(&format!("record {key:?} is truncated")))?;
        if checksum(key, body) != *sum {
            return Err(DbError::damaged(&format!("record {key:?} does not match its checksum")));
        }
        Self::parse(key, body, format)
    }

    fn body(&self) -> Result<Vec<u8>, codec::CodecError> {
        match self {
            Self::Format(format) => codec::encode(format),
            Self::Owner { id, instance } => codec::encode(&(id, instance)),
            Self::Generation(generation) => codec::encode(generation),
            Self::Commits(commits) => codec::encode(commits),
            Self::Peers(peers) => codec::encode(peers),
            Self::State(Change::Promise(Promise { epoch, holder, lease })) => codec::encode(&(epoch, holder, lease)),
            Self::State(Change::Bootstrap(BootstrapRecord { accepted, formed })) => codec::encode(&(accepted, formed)),
            Self::State(Change::Cluster(cluster)) => codec::encode(cluster),
            Self::State(Change::Register { version, value, .. }) => codec::encode(&(version, value)),
            // This record is removed, so it has no body.
            Self::State(Change::Remove { .. }) => Ok(Vec::new()),
        }
    }

    fn parse(key: &str, body: &[u8], format: u32) -> Result<Self, DbError> {
        Ok(match key {
            Self::FORMAT_KEY => Self::Format(decode_body(key, body)?),
            "owner" => {
                let (id, instance) = decode_body(key, body)?;
                Self::Owner { id, instance }
            }
            "generation" => Self::Generation(decode_body(key, body)?),
            "commits" => Self::Commits(decode_body(key, body)?),
            "peers" => Self::Peers(decode_body(key, body)?),
            "promise" => {
                let (epoch, holder, lease): (Epoch, Process, Duration) = decode_body(key, body)?;
                Self::State(Change::Promise(Promise { epoch, holder, lease }))
            }
            "founding" => {
                let (accepted, formed): (Option<Proposal>, Option<Proposal>) = decode_body(key, body)?;
                Self::State(Change::Bootstrap(BootstrapRecord { accepted, formed }))
            }
            "cluster" => Self::State(Change::Cluster(decode_body::<ClusterId>(key, body)?)),
            other => {
                let register = other
                    .strip_prefix(REGISTER_PREFIX)
                    .ok_or_else(|| DbError::damaged(&format!("record {key:?} is unknown")))?;
                let (version, value): (WriteVersion, Option<Value>) = if format == FORMAT_OLDEST {
                    let (version, bytes): (WriteVersion, Option<Vec<u8>>) = decode_body(key, body)?;
                    (version, bytes.map(Value::from))
                } else {
                    decode_body(key, body)?
                };
                Self::State(Change::Register { key: register.to_owned(), version, value })
            }
        })
    }
}

fn decode_body<T: codec::Wire>(key: &str, body: &[u8]) -> Result<T, DbError> {
    codec::decode_frame(body).map_err(|e| DbError::damaged(&format!("record {key:?}: {e}")))
}

/// Computes a record's checksum. The key length is included, so the boundary between key and body is unambiguous.
pub(super) fn checksum(key: &str, body: &[u8]) -> [u8; CHECKSUM_LEN] {
    let mut hasher = blake3::Hasher::new_derive_key(CHECKSUM_CONTEXT);
    hasher.update(&(key.len() as u64).to_le_bytes()).update(key.as_bytes()).update(body);
    let mut sum = [0; CHECKSUM_LEN];
    sum.copy_from_slice(&hasher.finalize().as_bytes()[..CHECKSUM_LEN]);
    sum
}

/// Fuzzing entry point. Parses `key, zero byte, value`, once as stored on disk and once without the checksum. Returns
/// whether either was accepted, and panics only if an accepted record does not round-trip.
#[cfg(any(test, feature = "testing"))]
pub fn check_record(bytes: &[u8]) -> bool {
    let Some(separator) = bytes.iter().position(|&byte| byte == 0) else { return false };
    let Ok(key) = std::str::from_utf8(&bytes[..separator]) else { return false };
    let value = &bytes[separator + 1..];
    let on_disk = Record::decode(key, value, super::format::FORMAT);
    if let Ok(record) = &on_disk {
        assert_eq!(record.encode(key).ok().as_deref(), Some(value), "record does not round-trip");
    }
    let body = Record::parse(key, value, super::format::FORMAT);
    if let Ok(record) = &body {
        assert_eq!(record.key(), key, "record key does not round-trip");
        assert_eq!(record.body().ok().as_deref(), Some(value), "record body does not round-trip");
    }
    on_disk.is_ok() || body.is_ok()
}
