//! Registers: the replicated key-value entries that a member stores, and how two stores are compared and merged.
//!
//! A deleted key is retained as a tombstone, so that a member that was offline for a long time cannot resurrect the old
//! value. The tombstone is removed once a watermark covers it (`replication::tombstones`). The number of keys is
//! limited.
//!
//! Each key is a separate register, and the highest version takes precedence (docs/internals/protocol.md, "Overview").
//! A version always identifies the same value (I3), so two stores with equal keys and versions hold equal values.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_proto::message::{BUCKETS, Put, Register, TombstoneWatermark, VOTERS_KEY, Value, Voters, decode_voters};
use quorate_proto::{BlobHash, Epoch, WriteVersion, codec};

use super::rules::{Rule, Rules};
use crate::collections::Collect as _;

/// Maps each key to its version and value. `None` is a tombstone.
pub type Registers = BTreeMap<String, (WriteVersion, Option<Value>)>;

/// The cluster register that records since when the Consul witness has been in effect.
pub const CONSUL_WITNESS_KEY: &str = "tiebreaker";
/// The register with the epoch of the last complete recovery (R23).
pub const RECOVERED_KEY: &str = "recovered";
/// The key prefix, followed by an ID, that marks a voter as ineligible. This crate only checks whether the key has a
/// value.
pub const INELIGIBLE_PREFIX: &str = "unable/";

/// The register whose first byte is the cluster version. The `access/` prefix keeps it unencrypted.
pub const VERSION_KEY: &str = "access/cluster-version";

/// The register that records a voter swap in progress.
pub const SWAP_KEY: &str = "access/voter-swap";
/// The register that lists the most recently removed voters.
pub const PREVIOUS_VOTERS_KEY: &str = "access/former-voters";
/// The register that records why members left or lost their votes.
pub const DEPARTURES_KEY: &str = "access/departures";

/// The maximum number of keys, including tombstones. That many use about 10 MB of memory. A new leader compares all
/// keys within one lease, so test a failover before raising the limit.
const KEYS_MAX: usize = 100_000;
/// See [`transfer_time`]. This is about 0.5 MiB a second, far below the throughput of an idle machine.
const TRANSFER_PER_64_KIB: Duration = Duration::from_millis(120);
/// See [`comparison_time`]. An idle core needs a fraction of this time.
const COMPARISON_PER_1000_KEYS: Duration = Duration::from_millis(20);

/// The value of [`CONSUL_WITNESS_KEY`].
pub(crate) fn consul_witness_generation(registers: &Registers) -> Option<WriteVersion> {
    let (_, value) = registers.get(CONSUL_WITNESS_KEY)?;
    codec::decode_frame(value.as_ref()?.inline()?).ok()
}

/// Returns the value of [`VERSION_KEY`]. An unreadable value is treated as newer than every agent.
pub(crate) fn version(registers: &Registers) -> Option<u8> {
    let value = registers.get(VERSION_KEY)?.1.as_ref()?;
    Some(value.inline().and_then(|bytes| bytes.first().copied()).unwrap_or(u8::MAX))
}

/// Whether these registers were copied from a leader. An agent that has only joined stores the initial voter set, which
/// every leader rewrites (R8). `alive` mode stores no voter set.
pub fn has_cluster_data(registers: &Registers) -> bool {
    registers.get(VOTERS_KEY).map_or(!registers.is_empty(), |(write_version, _)| write_version.epoch > Epoch(0))
}

/// Hashes every (key, version) pair. Equal hashes imply equal contents.
pub(crate) fn index_hash(registers: &Registers) -> [u8; 16] {
    let mut hasher = blake3::Hasher::new();
    for (key, (write_version, _)) in registers {
        hash_entry(&mut hasher, key, *write_version);
    }
    truncated_hash(&hasher)
}

fn hash_entry(hasher: &mut blake3::Hasher, key: &str, write_version: WriteVersion) {
    hasher.update(&(key.len() as u64).to_le_bytes());
    hasher.update(key.as_bytes());
    hasher.update(&write_version.epoch.0.to_le_bytes());
    hasher.update(&write_version.seq.0.to_le_bytes());
}

fn truncated_hash<const N: usize>(hasher: &blake3::Hasher) -> [u8; N] {
    let mut truncated = [0; N];
    truncated.copy_from_slice(&hasher.finalize().as_bytes()[..N]);
    truncated
}

fn bucket(key: &str) -> usize {
    usize::from(blake3::hash(key.as_bytes()).as_bytes()[0]) % BUCKETS
}

/// Returns the extra retry delay for a request that scans all keys. If retries arrived faster than a busy machine can
/// serve them, no response would arrive in time.
pub(crate) fn comparison_time(registers: &Registers) -> Duration {
    COMPARISON_PER_1000_KEYS.saturating_mul(u32::try_from(registers.len() / 1_000).unwrap_or(u32::MAX))
}

/// Returns how long a busy machine may need to send and store `bytes`. Zero for small messages.
pub(crate) fn transfer_time(bytes: usize) -> Duration {
    TRANSFER_PER_64_KIB.saturating_mul(u32::try_from(bytes / (64 * 1024)).unwrap_or(u32::MAX))
}

/// Hashes the keys and versions of the replicated entries, one hash per bucket, so that a peer can send only the
/// buckets that differ.
pub(crate) fn bucket_hashes(registers: &Registers) -> Vec<[u8; 12]> {
    hash_buckets(registers, registers.keys().map(|key| bucket(key)))
}

/// Appends a pagination cursor to the bucket hashes, so that the response starts at bucket `first_bucket`.
pub(crate) fn with_cursor(mut index: Vec<[u8; 12]>, first_bucket: u8) -> Vec<[u8; 12]> {
    index.extend((first_bucket > 0).then_some([first_bucket; 12]));
    index
}

/// Returns the bucket at which to resume after this incomplete response.
pub(crate) fn next_bucket(response: &[Register]) -> u8 {
    response.last().and_then(|register| u8::try_from(bucket(&register.key) + 1).ok()).unwrap_or_default()
}

/// Returns one hash per bucket. `buckets` yields the bucket of each key, in key order.
fn hash_buckets(registers: &Registers, buckets: impl Iterator<Item = usize>) -> Vec<[u8; 12]> {
    // A hasher has 2 kB, and most buckets of a small cluster are empty.
    let mut hashers: Vec<Option<Box<blake3::Hasher>>> = vec![None; BUCKETS];
    for ((key, (write_version, _)), bucket_index) in registers.iter().zip(buckets) {
        hash_entry(hashers[bucket_index].get_or_insert_default(), key, *write_version);
    }
    let empty_hash = truncated_hash(&blake3::Hasher::new());
    hashers.iter().map(|hasher| hasher.as_deref().map_or(empty_hash, truncated_hash)).collect()
}

/// Returns the registers of the buckets that differ from `peer_hashes`, in bucket order from its cursor: as many whole
/// buckets as fit into `bytes_max`, and at least one. Also returns whether no further bucket differs.
pub(crate) fn differing_registers(
    registers: &Registers,
    peer_hashes: &[[u8; 12]],
    bytes_max: usize,
) -> (Vec<Register>, bool) {
    let first_bucket = peer_hashes.get(BUCKETS).map_or(0, |cursor| usize::from(cursor[0]));
    let key_buckets: Vec<usize> = registers.keys().map(|key| bucket(key)).collect();
    let local_hashes = hash_buckets(registers, key_buckets.iter().copied());
    let mut buckets: BTreeMap<usize, Vec<_>> = BTreeMap::new();
    for ((key, (write_version, value)), bucket_index) in registers.iter().zip(key_buckets) {
        if bucket_index >= first_bucket && peer_hashes.get(bucket_index) != Some(&local_hashes[bucket_index]) {
            buckets.entry(bucket_index).or_default().push((key, *write_version, value.as_ref()));
        }
    }
    let mut response = Vec::new();
    let mut bytes = 0;
    for bucket in buckets.into_values() {
        let size: usize = bucket.iter().map(|(key, _, value)| estimated_size(key, *value)).sum();
        if bytes + size > bytes_max && bytes > 0 {
            return (response, false);
        }
        bytes += size;
        for (key, write_version, value) in bucket {
            response.push(Register { key: key.clone(), version: write_version, value: value.cloned() });
        }
    }
    (response, true)
}

/// A write would exceed the maximum number of keys.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{stored} keys are stored (including deleted keys that await garbage collection), and {new} more would \
     exceed the limit of {KEYS_MAX}"
)]
pub struct KeyLimitError {
    stored: usize,
    new: usize,
}

/// Checks that a write does not exceed the maximum number of keys.
pub(crate) fn check_keys(registers: &Registers, puts: &[Put]) -> Result<(), KeyLimitError> {
    let new = puts.iter().filter(|put| !registers.contains_key(&put.key)).count();
    if new == 0 || registers.len() + new <= KEYS_MAX {
        return Ok(());
    }
    Err(KeyLimitError { stored: registers.len(), new })
}

/// The approximate size of a register in a message, in bytes.
pub(crate) fn estimated_size(key: &str, value: Option<&Value>) -> usize {
    key.len() + 48 + value.and_then(Value::inline).map_or(0, <[u8]>::len)
}

/// The approximate size of a batch, in bytes.
pub(crate) fn estimated_batch_size(entries: &[Put]) -> usize {
    entries.iter().map(|put| estimated_size(&put.key, put.value.as_ref())).sum()
}

/// Returns the blobs that these registers reference.
pub(crate) fn blobs(registers: &Registers) -> BTreeSet<(BlobHash, u32)> {
    registers.values().filter_map(|(_, value)| value.as_ref()?.blob()).collect_set()
}

/// Merges the incoming registers that are newer than the existing ones.
pub(crate) fn merge(
    registers: &mut Registers,
    incoming: impl IntoIterator<Item = (String, (WriteVersion, Option<Value>))>,
) {
    for (key, (write_version, value)) in incoming {
        if registers.get(&key).is_none_or(|(existing, _)| *existing < write_version) {
            registers.insert(key, (write_version, value));
        }
    }
}

/// Returns the voter set and the tombstone watermark, if their register is readable.
pub(crate) fn voters(registers: &Registers) -> Option<(WriteVersion, Voters, TombstoneWatermark)> {
    let (write_version, value) = registers.get(VOTERS_KEY)?;
    let (voters, watermark) = decode_voters(value.as_ref()?.inline()?).ok()?;
    Some((*write_version, voters, watermark))
}

/// Deletes merged registers at or below the latest tombstone watermark, so that deleted keys cannot reappear (R22).
pub(crate) fn delete_below_watermark(merged: &mut Registers, rules: Rules) {
    let watermark = voters(merged).map_or(WriteVersion::default(), |(_, _, watermark)| watermark.obsolete_up_to);
    if watermark == WriteVersion::default() || !rules.enforces(Rule::DeleteBelowWatermark) {
        return;
    }
    for (key, (write_version, value)) in merged {
        if *write_version <= watermark && key != VOTERS_KEY {
            *value = None;
        }
    }
}

/// Splits all registers into batches of bounded size, for a new leader to write back (R8). Registers with the same
/// version stay together: their batch may be uncommitted, and a failed recovery must not leave half of it on a voter
/// (R9).
pub(crate) fn batches(registers: Registers, batch_bytes: usize) -> Vec<Vec<Put>> {
    let mut by_version: BTreeMap<WriteVersion, Vec<Put>> = BTreeMap::new();
    for (key, (write_version, value)) in registers {
        by_version.entry(write_version).or_default().push(Put { key, value });
    }
    let (mut batches, mut batch, mut bytes) = (Vec::new(), Vec::new(), 0);
    for group in by_version.into_values() {
        let size = estimated_batch_size(&group);
        if bytes + size > batch_bytes && bytes > 0 {
            batches.push(std::mem::take(&mut batch));
            bytes = 0;
        }
        bytes += size;
        batch.extend(group);
    }
    batches.push(batch);
    batches
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_store_rejects_only_new_keys() {
        let put = |key: &str| [Put { key: key.to_owned(), value: None }];
        let tombstone = (WriteVersion::default(), None);
        let mut registers: Registers = (1..KEYS_MAX).map(|key| (key.to_string(), tombstone.clone())).collect();
        assert_eq!(check_keys(&registers, &put("last")), Ok(()));
        registers.insert("last".to_owned(), tombstone);
        assert_eq!(check_keys(&registers, &put("last")), Ok(()));
        assert!(check_keys(&registers, &put("extra")).is_err());
    }
}
