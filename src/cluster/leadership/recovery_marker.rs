//! Prevents an uncommitted batch that a recovery missed from partially reappearing (R23).
//!
//! A recovery (R8) rewrites every key that it finds. If it misses a batch, it thereby undoes that batch's updates, but
//! not its *new* keys. These leftovers remain on a voter that was offline, and a later claimant would merge them: a
//! revision without its task, for example.
//!
//! Each recovery therefore ends with a marker, and a claimant that finds the marker deletes all registers of earlier
//! epochs.
//!
//! # Why no committed value is lost
//!
//! The leader of the marker's epoch found every committed value of an earlier epoch (I4), and rewrote it. That write is
//! in the marker's transaction (R24), or was committed before it. A merge that includes the marker therefore includes
//! that write or a newer one. The marker contains its epoch, so a copy that a restore or an earlier
//! release wrote under another epoch is ignored.

use quorate_proto::message::{Put, Value};
use quorate_proto::{Epoch, codec};

use super::Rule;
use super::node::Node;
use super::registers::{RECOVERED_KEY, Registers};
use crate::settings::LeadershipMode;

/// Whether a new leader writes a marker when it completes its recovery. Not in `alive` mode, which has no majorities,
/// so the proof above does not hold.
pub(crate) fn uses_markers(node: &Node) -> bool {
    node.voting.mode == LeadershipMode::Quorum && node.enforces(Rule::NoLeftovers)
}

/// Returns the epoch of the last complete recovery, if its marker is valid.
fn marker_epoch(registers: &Registers) -> Option<Epoch> {
    let (write_version, value) = registers.get(RECOVERED_KEY)?;
    codec::decode_frame(value.as_ref()?.inline()?).ok().filter(|epoch| *epoch == write_version.epoch)
}

/// Deletes the merged registers from epochs before the last complete recovery, which are left over from uncommitted
/// batches.
pub(crate) fn delete(node: &Node, merged: &mut Registers) {
    if !uses_markers(node) {
        return;
    }
    let Some(epoch) = marker_epoch(merged) else { return };
    for (_, value) in merged.values_mut().filter(|(write_version, _)| write_version.epoch < epoch) {
        *value = None;
    }
}

/// Whether the registers contain this epoch's recovery marker.
pub(crate) fn has_marker(registers: &Registers, epoch: Epoch) -> bool {
    marker_epoch(registers) == Some(epoch)
}

/// Returns the write that marks this epoch's recovery as complete.
pub(crate) fn recovery_marker(epoch: Epoch) -> Put {
    Put { key: RECOVERED_KEY.to_owned(), value: codec::encode(&epoch).ok().map(Value::from) }
}

#[cfg(test)]
mod tests;
