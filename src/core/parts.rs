//! Storage for large Terraform states and plans, which are split into compressed parts with one register each.
//!
//! The parts are first *staged* under a random ID, one write each. A single small write then stores their [`Manifest`]
//! in place of the value and deletes the register `staged/<id>`. Readers therefore never see a partial value, and
//! messages stay small. Parts that remain staged belong to an abandoned transfer.

use std::cell::RefCell;
use std::io::{Read as _, Write as _};

use flate2::Compression;
use flate2::read::DeflateDecoder;
use flate2::write::DeflateEncoder;
use quorate_proto::bincode_derive::{Decode, Encode};
use quorate_proto::message::Entry;
use quorate_proto::{codec, hex};

/// The key prefix for parts.
pub const PART_PREFIX: &str = "part/";
/// Maximum value size, in bytes.
pub const VALUE_MAX: usize = 160 << 20;
/// Values up to this size are stored without splitting or compression.
pub const PLAIN_MAX: usize = 1 << 20;
/// The uncompressed size of a part, in bytes.
pub const PART_SIZE: usize = 4 << 20;
/// The magic prefix of a manifest, which no JSON document or plan file starts with.
const MAGIC: &[u8] = b"\0QrP\x01";
/// The fastest level that still shrinks base64.
const COMPRESSION_LEVEL: u32 = 2;

/// The parts of one value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub struct PartSet {
    /// A random ID, generated per transfer.
    pub id: [u8; 16],
    /// The number of parts.
    pub count: u16,
}

impl PartSet {
    /// Returns a part's register key.
    pub fn key(&self, number: u16) -> String {
        format!("{PART_PREFIX}{}/{number}", hex(&self.id))
    }

    /// Returns the writes that delete all parts.
    pub fn delete(&self) -> impl Iterator<Item = Entry> {
        (0..self.count).map(|number| Entry::new(self.key(number), None))
    }
}

/// A reference to a large value, stored in its place.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub struct Manifest {
    /// The parts that hold the value.
    pub parts: PartSet,
    /// The value's size, in bytes.
    pub size: u64,
    /// The value's BLAKE3 hash.
    pub hash: [u8; 32],
}

impl Manifest {
    /// Creates the manifest for a value whose parts are stored under `id`.
    pub fn for_value(value: &[u8], id: [u8; 16]) -> Self {
        let parts = PartSet { id, count: u16::try_from(value.len().div_ceil(PART_SIZE)).unwrap_or(u16::MAX) };
        Self { parts, size: value.len() as u64, hash: *blake3::hash(value).as_bytes() }
    }

    /// Encodes the manifest for storage.
    pub fn encode(&self) -> Vec<u8> {
        [MAGIC, &codec::encode(self).expect("plain data can be encoded")].concat()
    }

    /// Decodes a manifest. Returns `None` if the bytes are a plain value.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        codec::decode_frame(bytes.strip_prefix(MAGIC)?).ok()
    }
}

/// Why a value cannot be reassembled from its parts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum PartError {
    /// A part's register is missing.
    #[error("part {0} is missing")]
    Missing(u16),
    /// The parts do not match the manifest.
    #[error("its parts are corrupted")]
    Corrupted,
}

/// Compresses one part of up to [`PART_SIZE`] bytes.
pub fn compress(chunk: &[u8]) -> Vec<u8> {
    thread_local! {
        /// Reused because glibc cannot fit its large aligned buffer into the gap that the previous one left. An encoder
        /// per call would grow the heap with every run.
        static ENCODER: RefCell<DeflateEncoder<Vec<u8>>> =
            RefCell::new(DeflateEncoder::new(Vec::new(), Compression::new(COMPRESSION_LEVEL)));
    }
    let bytes = ENCODER.with_borrow_mut(|encoder| encoder.write_all(chunk).and_then(|()| encoder.reset(Vec::new())));
    bytes.expect("writing to memory does not fail")
}

/// Decompresses up to `size` leading bytes of a part, ignoring errors.
pub fn decompress_prefix(part: &[u8], size: usize) -> Vec<u8> {
    let mut head = Vec::new();
    drop(DeflateDecoder::new(part).take(size as u64).read_to_end(&mut head));
    head
}

/// Reassembles a value from its parts, in order.
pub struct Reassembler {
    manifest: Manifest,
    value: Vec<u8>,
}

impl Reassembler {
    /// Starts reassembling the value that `manifest` describes.
    pub fn new(manifest: Manifest) -> Self {
        let size = usize::try_from(manifest.size).unwrap_or(usize::MAX);
        Self { manifest, value: Vec::with_capacity(size.min(VALUE_MAX)) }
    }

    /// Adds the next part.
    pub fn with_part(mut self, part: &[u8]) -> Result<Self, PartError> {
        let max_bytes = self.manifest.size.min(VALUE_MAX as u64).saturating_sub(self.value.len() as u64);
        DeflateDecoder::new(part).take(max_bytes).read_to_end(&mut self.value).map_err(|_| PartError::Corrupted)?;
        Ok(self)
    }

    /// Verifies and returns the value after the last part is added.
    pub fn finish(self) -> Result<Vec<u8>, PartError> {
        if *blake3::hash(&self.value).as_bytes() == self.manifest.hash {
            Ok(self.value)
        } else {
            Err(PartError::Corrupted)
        }
    }
}

/// Returns the keys of a stored value's parts. A small value has none.
pub fn part_keys(stored: &[u8]) -> Vec<String> {
    let Some(Manifest { parts, .. }) = Manifest::decode(stored) else { return Vec::new() };
    (0..parts.count).map(|number| parts.key(number)).collect()
}

/// Returns the original value, reassembling it if necessary. `get` returns a register's decrypted value.
pub fn reassemble(stored: &[u8], mut get: impl FnMut(&str) -> Option<Vec<u8>>) -> Result<Vec<u8>, PartError> {
    let Some(manifest) = Manifest::decode(stored) else { return Ok(stored.to_vec()) };
    let mut reassembler = Reassembler::new(manifest);
    for number in 0..manifest.parts.count {
        reassembler = reassembler.with_part(&get(&manifest.parts.key(number)).ok_or(PartError::Missing(number))?)?;
    }
    reassembler.finish()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn reassembly_returns_the_value_or_fails_on_a_missing_or_corrupt_part() {
        let value = "0123456789".repeat(PART_SIZE / 10 + 7).into_bytes();
        let manifest = Manifest::for_value(&value, [7; 16]);
        let stored = manifest.encode();
        let mut parts: BTreeMap<_, _> =
            part_keys(&stored).into_iter().zip(value.chunks(PART_SIZE).map(compress)).collect();
        assert!(parts.len() == 2 && parts.values().all(|part| part.len() < PART_SIZE / 20));
        assert!(reassemble(&stored, |key| parts.get(key).cloned()) == Ok(value), "the reassembled value differs");
        parts.insert(manifest.parts.key(1), compress(b"another"));
        assert_eq!(reassemble(&stored, |key| parts.get(key).cloned()).err(), Some(PartError::Corrupted));
        parts.remove(&manifest.parts.key(1));
        assert_eq!(reassemble(&stored, |key| parts.get(key).cloned()).err(), Some(PartError::Missing(1)));
    }

    #[test]
    fn a_small_value_is_stored_inline() {
        assert_eq!((part_keys(b"{}"), reassemble(b"{}", |_| None)), (Vec::new(), Ok(b"{}".to_vec())));
    }
}
