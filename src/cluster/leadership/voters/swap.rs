//! The record of a voter swap between its two steps, so that any leader can finish it.
//!
//! The voter set alone is not enough: four voters may be a swap in a set of three, or five after a `leave`.

use quorate_proto::bincode_derive::{Decode, Encode};
use quorate_proto::message::{Put, Value, Voter, Voters};
use quorate_proto::{MemberId, codec};

use crate::leadership::node::Node;
use crate::leadership::registers::SWAP_KEY;

/// The replacement of one voter by another.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub(crate) struct Swap {
    pub(crate) incoming: Voter,
    pub(crate) outgoing: MemberId,
}

/// Returns the voter swap in progress, if any. A record applies only to the voter set that it was written with, because
/// earlier releases change the voters without deleting it, and a snapshot can bring it to another cluster.
pub(crate) fn pending(node: &Node) -> Option<Swap> {
    let (swap, voters): (Swap, Voters) = codec::decode_frame(stored_record(node)?).ok()?;
    node.acceptor.voters().is_some_and(|(_, current)| *current == voters).then_some(swap)
}

/// Returns the write, batched with `new_voters`, that starts a swap or finishes the stored one.
pub(super) fn put(node: &Node, new_swap: Option<Swap>, new_voters: Voters) -> Option<Put> {
    let value = new_swap.and_then(|swap| codec::encode(&(swap, new_voters)).ok()).map(Value::from);
    (value.is_some() || stored_record(node).is_some()).then(|| Put { key: SWAP_KEY.to_owned(), value })
}

fn stored_record(node: &Node) -> Option<&[u8]> {
    node.acceptor.registers().get(SWAP_KEY)?.1.as_ref()?.inline()
}
