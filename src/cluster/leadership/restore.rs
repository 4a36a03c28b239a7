//! The restore of a snapshot (docs/protocol.md, S1 to S5).
//!
//! A snapshot is too large for one batch. So the leader first *stages* its registers under other keys, and then writes one
//! small register, the [`Restore`]. That write decides: every leader that finds it puts the staged registers in place, as
//! part of its recovery and under an epoch that the restore names. Nobody acts before that is complete.
//!
//! # Not here
//!
//! Which registers are restored, and the choice of the epoch (`restore` in the core). The lost cluster (`replaced`).

use std::ops::Range;

use quorate_proto::bincode_derive::{Decode, Encode};
use quorate_proto::message::{Put, VOTERS_KEY, Value};
use quorate_proto::{ClusterId, Epoch, Instance, Stamp, codec};

use super::node::Node;
use super::registers;
use super::registers::{Registers, TIEBREAKER_KEY, VERSION_KEY};
use crate::collections::Collect as _;

/// The register of a restore that is decided and not complete.
pub const PENDING_KEY: &str = "restore";

/// The register of the last complete restore.
pub const DONE_KEY: &str = "restored";

/// The prefix of staged registers.
pub const STAGED_PREFIX: &str = "restoring/";

/// The register that marks a data directory of a lost cluster. No leader writes it.
pub const REPLACED_KEY: &str = "replaced";

/// The epochs at which a restored cluster may begin: milliseconds since 1970, from 2004 to the year 10889. A voter may
/// have missed the restore, so it believes a jump into this range (R5).
pub const RESTORED_EPOCHS: Range<u64> = 1 << 40..1 << 48;

/// The decision to restore a snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub struct Restore {
    /// A random number. It is part of the keys of its staged registers.
    pub id: u64,
    /// The number of these registers.
    pub staged: u64,
    /// No leader acts under a lower epoch.
    pub epoch: Epoch,
    /// The keys, and prefixes with a slash at the end, whose present values stay.
    pub kept: Vec<String>,
    /// The clusters that this one replaces, the newest first.
    pub lost: Vec<LostCluster>,
}

/// A cluster whose data another one has taken over.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub struct LostCluster {
    /// Its id.
    pub id: ClusterId,
    /// Its epoch at the time of the snapshot.
    pub epoch: Epoch,
    /// The data directories of its voters.
    pub voters: Vec<Instance>,
}

impl Restore {
    /// The value of [`PENDING_KEY`] or [`DONE_KEY`], with its stamp.
    pub(crate) fn read(registers: &Registers, key: &str) -> Option<(Stamp, Self)> {
        let (stamp, value) = registers.get(key)?;
        Some((*stamp, codec::decode_frame(value.as_ref()?.inline()?).ok()?))
    }

    fn keeps(&self, key: &str) -> bool {
        let is_listed = |kept: &String| if kept.ends_with('/') { key.starts_with(kept) } else { key == kept };
        [VOTERS_KEY, TIEBREAKER_KEY, VERSION_KEY, PENDING_KEY, DONE_KEY].contains(&key)
            || key.starts_with(STAGED_PREFIX)
            || self.kept.iter().any(is_listed)
    }
}

/// The key under which a restore stages a register.
pub fn staged_key(id: u64, key: &str) -> String {
    format!("{STAGED_PREFIX}{id:016x}/{key}")
}

/// The registers with this prefix that have a value.
fn with_prefix<'a>(registers: &'a Registers, prefix: &'a str) -> impl Iterator<Item = (&'a String, Stamp, &'a Value)> {
    let found = registers.range(prefix.to_owned()..).take_while(move |(key, _)| key.starts_with(prefix));
    found.filter_map(|(key, (stamp, value))| Some((key, *stamp, value.as_ref()?)))
}

/// S2: puts the staged registers of a pending restore in place, and deletes what the snapshot does not have. The result is
/// the same if a failed recovery has done a part of this.
///
/// S4: without a pending restore, its register is written as deleted. A voter that is away may have a decision that was
/// never committed, which must not count after its staged registers are gone.
pub fn complete(registers: &mut Registers) {
    let Some((restore, staged)) = Restore::read(registers, PENDING_KEY).and_then(|(_, restore)| {
        let prefix = staged_key(restore.id, "");
        let moved = |(key, stamp, value): (&String, Stamp, &Value)| {
            (key[prefix.len()..].to_owned(), (stamp, Some(value.clone())))
        };
        let staged: Registers = with_prefix(registers, &prefix).map(moved).collect_map();
        (staged.len() as u64 == restore.staged).then_some((restore, staged))
    }) else {
        if registers.contains_key(PENDING_KEY) || with_prefix(registers, STAGED_PREFIX).next().is_some() {
            registers.entry(PENDING_KEY.to_owned()).or_default().1 = None;
        }
        return;
    };
    for (_, (_, value)) in registers.iter_mut().filter(|(key, _)| !restore.keeps(key)) {
        *value = None;
    }
    for (key, register) in staged {
        if registers.get(&key).is_none_or(|(_, value)| value.is_none()) {
            registers.insert(key, register);
        }
    }
}

/// S2: whether the merged registers have a restore that needs a higher epoch. The next claim then has it.
pub(crate) fn needs_higher_epoch(node: &mut Node, epoch: Epoch, merged: &Registers) -> bool {
    let needed = Restore::read(merged, PENDING_KEY).map(|(_, restore)| restore.epoch);
    needed.filter(|needed| *needed > epoch).inspect(|needed| node.acceptor.hear_restore(*needed)).is_some()
}

/// S3: the batch that marks a pending restore as complete.
pub(crate) fn completion(node: &Node) -> Option<Vec<Put>> {
    let (_, restore) = node.acceptor.pending_restore()?;
    let done = Put { key: DONE_KEY.to_owned(), value: codec::encode(restore).ok().map(Value::Inline) };
    Some(vec![done, Put { key: PENDING_KEY.to_owned(), value: None }])
}

/// S4: the batches that delete the staged registers.
pub(crate) fn clean_up(node: &Node) -> Vec<Vec<Put>> {
    let staged = with_prefix(node.acceptor.registers(), STAGED_PREFIX);
    let deleted: Registers = staged.map(|(key, stamp, _)| (key.clone(), (stamp, None))).collect_map();
    if deleted.is_empty() { Vec::new() } else { registers::batches(deleted, node.rules.batch_bytes()) }
}

#[cfg(test)]
mod tests;
