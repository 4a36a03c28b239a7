//! The file of a snapshot (docs/storage.md, "Snapshots"). It is written and read piece by piece, and only one value is in
//! memory at a time.
//!
//! # Not here
//!
//! Which registers it has, and what a restore makes of them (`restore`).

mod reader;
#[cfg(test)]
mod tests;
mod writer;

use quorate_proto::ClusterId;
use serde::{Deserialize, Serialize};

pub use self::reader::{Item, ReadError, Reader};
pub use self::writer::{Origin, Writer};

const MAGIC: &[u8; 8] = b"QrSnap\r\n";
/// The format that this program writes. Raise it whenever an older reader would misread.
const FORMAT: u32 = 1;
/// The magic, the format and the length of the header.
const START: usize = MAGIC.len() + 8;
const CHECKSUM: usize = blake3::OUT_LEN;
/// The lengths of a key and its value.
const LENGTHS: usize = 6;
/// Limit of the header in bytes. It fits into an ordinary request.
const HEADER_MAX: usize = 512 << 10;

/// What a snapshot says about itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "testing", derive(schemars::JsonSchema), schemars(rename = "SnapshotHeader"))]
pub struct Header {
    /// When it was saved, RFC 3339.
    pub time: String,
    /// The version of the program that saved it.
    pub version: String,
    /// The name of the cluster.
    pub cluster_name: String,
    /// The id of the cluster, 32 hexadecimal digits.
    pub cluster_id: String,
    /// The stored cluster version; null: its release stores none.
    pub cluster_version: Option<u8>,
    /// The highest epoch that the agent knew.
    pub epoch: u64,
    /// The agent whose data it has.
    pub agent: String,
    /// How that data was read.
    pub source: Source,
    /// For a copy that may be behind: when the agent last wrote to its disk, RFC 3339.
    pub last_write: Option<String>,
    /// The number of registers.
    pub registers: u64,
    /// Their size in the file.
    pub bytes: u64,
    /// The ids of the keys that decrypt its values.
    pub keys: Vec<String>,
    /// Registers that are left out, because the agent lacked their large values. At most 1,000 are named.
    pub missing: Vec<String>,
}

/// How the data of a snapshot was read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "testing", derive(schemars::JsonSchema), schemars(inline))]
#[serde(rename_all = "kebab-case")]
pub enum Source {
    /// From the leader: all that a majority had stored.
    Leader,
    /// From the copy of a running agent.
    Stale,
    /// From the directory of a stopped agent.
    DataDir,
}

impl Header {
    /// The id of the cluster. `None`: it is not valid.
    pub fn cluster(&self) -> Option<ClusterId> {
        u128::from_str_radix(&self.cluster_id, 16).ok().map(|id| ClusterId(id.to_be_bytes()))
    }

    /// What may be missing, for people.
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        if self.source != Source::Leader {
            // A directory also changes when its agent stops.
            let what = if self.source == Source::DataDir { "has no data from after" } else { "last wrote at" };
            let last = self.last_write.as_ref().map_or_else(String::new, |at| format!(" and {what} {at}"));
            warnings.push(format!(
                "this is the copy of {} alone, which knew epoch {}{last}; newer states and changes of tasks that the \
                 cluster stored without it may be missing",
                self.agent, self.epoch
            ));
        }
        warnings.extend(self.missing_text());
        warnings
    }

    /// Names the registers that are left out, if there are any.
    pub fn missing_text(&self) -> Option<String> {
        let more = if self.missing.len() > 10 { " and more" } else { "" };
        let names = self.missing.iter().take(10).map(String::as_str).collect::<Vec<_>>().join(", ");
        (!names.is_empty()).then(|| format!("{} lacked these values, so they are missing: {names}{more}", self.agent))
    }
}
