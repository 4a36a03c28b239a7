//! The most recently removed voters. A runbook's `force-leave` must still succeed after the cluster has automatically
//! replaced that voter, even if the leader has never seen it.

use quorate_proto::message::{Put, Value, Voters};
use quorate_proto::{MemberId, codec};

use crate::leadership::node::Node;
use crate::leadership::registers::PREVIOUS_VOTERS_KEY;

const PREVIOUS_VOTERS_MAX: usize = 8;

/// Returns the IDs of recently removed voters, latest first.
pub(crate) fn ids(node: &Node) -> Vec<MemberId> {
    let stored = node.acceptor.registers().get(PREVIOUS_VOTERS_KEY).and_then(|(_, value)| value.as_ref()?.inline());
    stored.and_then(|bytes| codec::decode_frame(bytes).ok()).unwrap_or_default()
}

/// Returns the write that records the voter missing from `new_voters`, if any. It belongs in the batch that changes the
/// voters.
pub(crate) fn put(node: &Node, new_voters: &Voters) -> Option<Put> {
    let removed = node.voters().iter().find(|voter| !new_voters.0.contains(voter))?.id.clone();
    let mut ids = ids(node);
    ids.retain(|id| *id != removed);
    ids.insert(0, removed);
    ids.truncate(PREVIOUS_VOTERS_MAX);
    Some(Put { key: PREVIOUS_VOTERS_KEY.to_owned(), value: Some(Value::from(codec::encode(&ids).ok()?)) })
}
