//! The snapshot file format (docs/internals/storage.md, "Snapshots"). Snapshots are streamed, with only one value in
//! memory at a time.
//!
//! `restore` decides which registers a snapshot includes and how they are restored.

mod reader;
#[cfg(test)]
mod tests;
mod writer;

use quorate_proto::ClusterId;
use serde::{Deserialize, Serialize};

pub use self::reader::{Item, ReadError, Reader};
pub use self::writer::{Origin, Writer};

const MAGIC: &[u8; 8] = b"QrSnap\r\n";
/// The format version that this binary writes. Increment it whenever an older reader would misinterpret the file.
const FORMAT: u32 = 1;
/// The size of the preamble: magic number, format version and header length.
const PREAMBLE_LEN: usize = MAGIC.len() + 8;
const CHECKSUM_LEN: usize = blake3::OUT_LEN;
/// The size of the length fields that precede a key and its value.
const LENGTH_PREFIX_LEN: usize = 6;
/// The maximum header size in bytes, small enough to fit into an ordinary request.
const HEADER_MAX: usize = 512 << 10;

/// Snapshot metadata.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "testing", derive(schemars::JsonSchema), schemars(rename = "SnapshotHeader"))]
pub struct Header {
    /// When the snapshot was saved, in RFC 3339 format.
    pub time: String,
    /// The Quorate version that saved the snapshot.
    pub version: String,
    /// The name of the cluster.
    pub cluster_name: String,
    /// The cluster ID, as 32 hexadecimal digits.
    pub cluster_id: String,
    /// The stored cluster version, or null if the release does not store one.
    pub cluster_version: Option<u8>,
    /// The highest epoch that the agent had seen.
    pub epoch: u64,
    /// The agent whose data the snapshot contains.
    pub agent: String,
    /// How the data was read.
    pub source: Source,
    /// When the agent last wrote to disk, in RFC 3339 format. Only set if the data may be stale.
    pub last_write: Option<String>,
    /// The number of registers.
    pub registers: u64,
    /// The total size of the registers in the file, in bytes.
    pub bytes: u64,
    /// The IDs of the encryption keys needed to decrypt the values.
    pub keys: Vec<String>,
    /// Registers that were omitted because the agent was missing their large values. At most 1,000 are listed.
    pub missing: Vec<String>,
}

/// How the data of a snapshot was read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "testing", derive(schemars::JsonSchema), schemars(inline))]
#[serde(rename_all = "kebab-case")]
pub enum Source {
    /// From the leader, including everything that a majority had stored.
    Leader,
    /// From a running agent's local replica.
    Stale,
    /// From a stopped agent's data directory.
    DataDir,
}

impl Header {
    /// Returns the cluster ID, or `None` if it is invalid.
    pub fn cluster(&self) -> Option<ClusterId> {
        quorate_proto::from_hex(&self.cluster_id).map(ClusterId)
    }

    /// Returns human-readable warnings about data that may be missing.
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        if self.source != Source::Leader {
            // A directory also changes when its agent stops.
            let phrase =
                if self.source == Source::DataDir { "has no data from after" } else { "last wrote to disk at" };
            let last_write_note =
                self.last_write.as_ref().map_or_else(String::new, |time| format!(" and {phrase} {time}"));
            warnings.push(format!(
                "this snapshot contains only the local data of {}, which had seen epoch {}{last_write_note}; newer \
                 Terraform state and task changes that the cluster stored without that agent may be missing",
                self.agent, self.epoch
            ));
        }
        // Earlier releases saved such a snapshot, which contains only the initial voters.
        if self.source != Source::Leader && self.registers == 1 {
            warnings.push(format!(
                "this snapshot is empty, because {} had no data: save one on a surviving agent",
                self.agent
            ));
        }
        warnings.extend(self.missing_values_warning());
        warnings
    }

    /// Returns a message that lists the keys whose values are missing from the snapshot, if any.
    pub fn missing_values_warning(&self) -> Option<String> {
        let suffix = if self.missing.len() > 10 { " and more" } else { "" };
        let names = self.missing.iter().take(10).map(String::as_str).collect::<Vec<_>>().join(", ");
        (!names.is_empty())
            .then(|| format!("{} did not have these values, so they are missing: {names}{suffix}", self.agent))
    }
}
