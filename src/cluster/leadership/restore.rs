//! Snapshot restore (docs/internals/protocol.md, S1 to S5).
//!
//! A snapshot is too large for one batch, so the leader first *stages* its registers under other keys, and then writes
//! one small register, the [`Restore`]. That write is the commit point: any leader that finds it moves the staged
//! registers into place during its recovery, under an epoch that the restore specifies. No leader acts before that is
//! complete.
//!
//! The core's `restore` module selects the registers and the epoch, and `replaced` handles the lost cluster.

use std::ops::Range;

use quorate_proto::bincode_derive::{Decode, Encode};
use quorate_proto::message::{Put, VOTERS_KEY, Value};
use quorate_proto::{ClusterId, Epoch, Instance, WriteVersion, codec};

use super::node::Node;
use super::registers;
use super::registers::{CONSUL_WITNESS_KEY, Registers, VERSION_KEY};
use crate::collections::Collect as _;

/// The register of a restore that is committed but not yet complete.
pub const PENDING_KEY: &str = "restore";

/// The register of the last complete restore.
pub const DONE_KEY: &str = "restored";

/// The prefix of staged registers.
pub const STAGED_PREFIX: &str = "restoring/";

/// The register that marks a data directory of a lost cluster. No leader writes it.
pub const REPLACED_KEY: &str = "replaced";

/// The epochs at which a restored cluster may start: milliseconds since 1970, from 2004 to the year 10889. A voter may
/// have missed the restore, so it accepts a jump into this range (R5).
pub const RESTORED_EPOCHS: Range<u64> = 1 << 40..1 << 48;

/// The decision to restore a snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub struct Restore {
    /// A random number that is part of the staged registers' keys.
    pub id: u64,
    /// The number of staged registers.
    pub staged_count: u64,
    /// No leader acts under a lower epoch.
    pub epoch: Epoch,
    /// The keys and slash-terminated prefixes whose current values are retained.
    pub retained_keys: Vec<String>,
    /// The clusters that this one replaces, the newest first.
    pub lost_clusters: Vec<LostCluster>,
}

/// A cluster whose snapshot another cluster has restored.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub struct LostCluster {
    /// The lost cluster's ID.
    pub id: ClusterId,
    /// The cluster's epoch at the time of the snapshot.
    pub epoch: Epoch,
    /// The data directories of the cluster's voters.
    pub voters: Vec<Instance>,
}

impl Restore {
    /// Returns the value of [`PENDING_KEY`] or [`DONE_KEY`], with its version.
    pub(crate) fn read(registers: &Registers, key: &str) -> Option<(WriteVersion, Self)> {
        let (write_version, value) = registers.get(key)?;
        Some((*write_version, codec::decode_frame(value.as_ref()?.inline()?).ok()?))
    }

    fn retains(&self, key: &str) -> bool {
        let is_listed =
            |pattern: &String| if pattern.ends_with('/') { key.starts_with(pattern) } else { key == pattern };
        [VOTERS_KEY, CONSUL_WITNESS_KEY, VERSION_KEY, PENDING_KEY, DONE_KEY].contains(&key)
            || key.starts_with(STAGED_PREFIX)
            || self.retained_keys.iter().any(is_listed)
    }
}

/// The key under which a restore stages a register.
pub fn staged_key(id: u64, key: &str) -> String {
    format!("{STAGED_PREFIX}{id:016x}/{key}")
}

/// The registers with this prefix that have a value.
fn with_prefix<'a>(
    registers: &'a Registers,
    prefix: &'a str,
) -> impl Iterator<Item = (&'a String, WriteVersion, &'a Value)> {
    let entries = registers.range(prefix.to_owned()..).take_while(move |(key, _)| key.starts_with(prefix));
    entries.filter_map(|(key, (write_version, value))| Some((key, *write_version, value.as_ref()?)))
}

/// Moves the staged registers of a pending restore into place, and deletes keys that are not in the snapshot (S2). This
/// is idempotent, even after a partial recovery.
///
/// Without a pending restore, writes a tombstone for its register. An offline voter may have an uncommitted decision,
/// which must not take effect after its staged registers are gone (S4).
pub fn complete(registers: &mut Registers) {
    let Some((restore, staged)) = Restore::read(registers, PENDING_KEY).and_then(|(_, restore)| {
        let prefix = staged_key(restore.id, "");
        let unstage = |(key, write_version, value): (&String, WriteVersion, &Value)| {
            (key[prefix.len()..].to_owned(), (write_version, Some(value.clone())))
        };
        let staged: Registers = with_prefix(registers, &prefix).map(unstage).collect_map();
        (staged.len() as u64 == restore.staged_count).then_some((restore, staged))
    }) else {
        if registers.contains_key(PENDING_KEY) || with_prefix(registers, STAGED_PREFIX).next().is_some() {
            registers.entry(PENDING_KEY.to_owned()).or_default().1 = None;
        }
        return;
    };
    for (_, (_, value)) in registers.iter_mut().filter(|(key, _)| !restore.retains(key)) {
        *value = None;
    }
    for (key, register) in staged {
        if registers.get(&key).is_none_or(|(_, value)| value.is_none()) {
            registers.insert(key, register);
        }
    }
}

/// Whether the merged registers contain a restore that needs a higher epoch, which the next claim then uses (S2).
pub(crate) fn needs_higher_epoch(node: &mut Node, epoch: Epoch, merged: &Registers) -> bool {
    let required_epoch = Restore::read(merged, PENDING_KEY).map(|(_, restore)| restore.epoch);
    required_epoch
        .filter(|required_epoch| *required_epoch > epoch)
        .inspect(|required_epoch| node.acceptor.observe_restore_epoch(*required_epoch))
        .is_some()
}

/// Returns the batch that marks a pending restore as complete, so that no later leader repeats it (S3).
pub(crate) fn completion_batch(node: &Node) -> Option<Vec<Put>> {
    let (_, restore) = node.acceptor.pending_restore()?;
    let done_marker = Put { key: DONE_KEY.to_owned(), value: codec::encode(restore).ok().map(Value::from) };
    Some(vec![done_marker, Put { key: PENDING_KEY.to_owned(), value: None }])
}

/// Returns the batches that delete the staged registers (S4).
pub(crate) fn cleanup_batches(node: &Node) -> Vec<Vec<Put>> {
    let staged = with_prefix(node.acceptor.registers(), STAGED_PREFIX);
    let tombstones: Registers =
        staged.map(|(key, write_version, _)| (key.clone(), (write_version, None))).collect_map();
    if tombstones.is_empty() { Vec::new() } else { registers::batches(tombstones, node.rules.batch_bytes()) }
}

#[cfg(test)]
mod tests;
