//! Creates a snapshot from a point-in-time copy of the registers. All calls block.

use std::collections::{BTreeSet, VecDeque};
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::PathBuf;

use bytes::Bytes;
use jiff::Timestamp;
use quorate_base::clock;
use quorate_cluster::leadership::registers::{Registers, VERSION_KEY};
use quorate_cluster::leadership::restore::complete;
use quorate_core::records;
use quorate_core::restore;
use quorate_proto::at_rest::{self, KeyId};
use quorate_proto::message::Value;
use quorate_proto::{BlobHash, ClusterId, Epoch, MemberId};

use super::{CHECKSUM_LEN, FORMAT, Header, LENGTH_PREFIX_LEN, MAGIC, Source};
use crate::{Blobs, FILE};

/// The maximum number of missing registers listed in a header.
const MISSING_MAX: usize = 1000;

/// Where a snapshot's registers come from.
#[derive(Debug, Clone)]
pub struct Origin {
    /// The name of the cluster.
    pub cluster_name: String,
    /// The cluster ID.
    pub cluster: ClusterId,
    /// The highest epoch that the agent has seen.
    pub epoch: Epoch,
    /// The agent that holds the registers.
    pub agent: MemberId,
    /// How the registers were read.
    pub source: Source,
}

enum Contents {
    Inline(Vec<u8>),
    File(BlobFile),
}

/// A blob file. A running agent deletes the file when its register changes, so the writer hard-links it.
struct BlobFile {
    path: PathBuf,
    hash: BlobHash,
    is_link: bool,
}

impl BlobFile {
    fn open(blobs: &Blobs, hash: BlobHash, len: u32, source: Source) -> io::Result<Self> {
        let path = blobs.path(hash);
        if source == Source::DataDir {
            // An agent verifies its blobs at startup, but these have not been verified.
            return blobs.read(hash, len).map(|_| Self { path, hash, is_link: false });
        }
        // Links left by a crash are removed at the next startup. If linking fails, the original file is used, and
        // deleting it concurrently fails the snapshot.
        let link = path.with_extension(format!("{}.snapshot", uuid::Uuid::new_v4().simple()));
        let is_link = fs::hard_link(&path, &link).is_ok();
        Ok(Self { path: if is_link { link } else { path }, hash, is_link })
    }

    fn read_prefix(&self) -> io::Result<Vec<u8>> {
        let mut prefix = Vec::new();
        File::open(&self.path)?.take(at_rest::KEY_PREFIX_LEN as u64).read_to_end(&mut prefix)?;
        Ok(prefix)
    }

    fn read(&self) -> io::Result<Vec<u8>> {
        let contents = fs::read(&self.path)?;
        if BlobHash::from_contents(&contents) == self.hash {
            return Ok(contents);
        }
        Err(io::Error::new(io::ErrorKind::InvalidData, format!("the file blobs/{} is damaged", self.hash)))
    }
}

impl Drop for BlobFile {
    fn drop(&mut self) {
        if self.is_link {
            fs::remove_file(&self.path).ok();
        }
    }
}

/// Writes one snapshot incrementally.
pub struct Writer {
    size: u64,
    registers: VecDeque<(String, Contents)>,
    /// Bytes that have been hashed but not yet returned.
    pending_bytes: Bytes,
    /// `None` once the checksum is finalized.
    hasher: Option<blake3::Hasher>,
}

impl std::fmt::Debug for Writer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Writer").field("size", &self.size).finish_non_exhaustive()
    }
}

impl Writer {
    /// Creates a snapshot writer for these key-value entries. `blobs` holds their large values. A missing value is an
    /// error only on the leader.
    pub fn new(origin: Origin, mut registers: Registers, blobs: &Blobs) -> io::Result<Self> {
        // A replica may contain a partially applied restore.
        complete(&mut registers);
        let mut header = build_header(origin, &registers, blobs);
        let (mut entries, mut key_ids) = (VecDeque::new(), BTreeSet::new());
        for (key, (_, value)) in registers.into_iter().filter(|(key, _)| restore::is_saved(key)) {
            let Some(value) = value else { continue };
            let size = LENGTH_PREFIX_LEN + key.len() + value.len();
            let open_result = match value {
                Value::Inline(bytes) => Ok((KeyId::from_envelope(&bytes), Contents::Inline(bytes.to_vec()))),
                Value::Blob { hash, len } => BlobFile::open(blobs, hash, len, header.source)
                    .and_then(|file| Ok((KeyId::from_envelope(&file.read_prefix()?), Contents::File(file)))),
            };
            let is_missing = |kind| matches!(kind, io::ErrorKind::NotFound | io::ErrorKind::InvalidData);
            match open_result {
                Ok((id, contents)) => {
                    key_ids.extend(id.filter(|_| records::is_encrypted(&key)));
                    header.bytes += size as u64;
                    entries.push_back((key, contents));
                }
                Err(error) if is_missing(error.kind()) && header.source != Source::Leader => header.missing.push(key),
                Err(error) => {
                    return Err(io::Error::new(error.kind(), format!("failed to read the value of {key}: {error}")));
                }
            }
        }
        header.registers = entries.len() as u64;
        header.keys = key_ids.iter().map(KeyId::to_string).collect();
        header.missing.truncate(MISSING_MAX);
        let header_json = serde_json::to_vec(&header)?;
        let length = u32::try_from(header_json.len()).map_err(io::Error::other)?;
        let mut header_bytes = [&MAGIC[..], &FORMAT.to_be_bytes(), &length.to_be_bytes(), &header_json].concat();
        header_bytes.extend_from_slice(blake3::hash(&header_bytes).as_bytes());
        let mut hasher = blake3::Hasher::new();
        hasher.update(&header_bytes);
        let size = (header_bytes.len() + CHECKSUM_LEN) as u64 + header.bytes;
        Ok(Self { size, registers: entries, pending_bytes: header_bytes.into(), hasher: Some(hasher) })
    }

    /// The size of the whole file.
    pub fn size(&self) -> u64 {
        self.size
    }

    /// Returns the next chunk of up to `max_bytes` bytes. An empty chunk marks the end.
    pub fn next_chunk(&mut self, max_bytes: usize) -> io::Result<Vec<u8>> {
        let mut chunk = Vec::new();
        while chunk.len() < max_bytes {
            if self.pending_bytes.is_empty() {
                let Some(part) = self.next_part()? else { break };
                self.pending_bytes = part.into();
            }
            chunk
                .extend_from_slice(&self.pending_bytes.split_to(self.pending_bytes.len().min(max_bytes - chunk.len())));
        }
        Ok(chunk)
    }

    fn next_part(&mut self) -> io::Result<Option<Vec<u8>>> {
        let (Some(hasher), Some((key, contents))) = (&mut self.hasher, self.registers.pop_front()) else {
            return Ok(self.hasher.take().map(|hasher| hasher.finalize().as_bytes().to_vec()));
        };
        let mut part = match contents {
            Contents::Inline(bytes) => bytes,
            Contents::File(file) => file.read()?,
        };
        let key_length = u16::try_from(key.len()).map_err(io::Error::other)?.to_be_bytes();
        let value_length = u32::try_from(part.len()).map_err(io::Error::other)?.to_be_bytes();
        part.splice(..0, [&key_length[..], &value_length, key.as_bytes()].concat());
        hasher.update(&part);
        Ok(Some(part))
    }
}

/// Builds the header, leaving the fields that describe the contents empty.
fn build_header(origin: Origin, registers: &Registers, blobs: &Blobs) -> Header {
    let Origin { cluster_name, cluster, epoch, agent, source } = origin;
    let format_time = |time: Timestamp| format!("{time:.0}");
    let cluster_version = registers.get(VERSION_KEY).and_then(|(_, value)| value.as_ref()?.inline()?.first().copied());
    let modified_at = fs::metadata(blobs.data_dir().join(FILE)).and_then(|file| file.modified()).ok();
    Header {
        time: format_time(clock::wall()),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        cluster_name,
        cluster_id: quorate_proto::hex(&cluster.0),
        cluster_version,
        epoch: registers.values().map(|(write_version, _)| write_version.epoch).fold(epoch, Epoch::max).0,
        agent: agent.to_string(),
        source,
        last_write: modified_at
            .filter(|_| source != Source::Leader)
            .and_then(|time| time.try_into().ok())
            .map(format_time),
        registers: 0,
        bytes: 0,
        keys: Vec::new(),
        missing: Vec::new(),
    }
}
