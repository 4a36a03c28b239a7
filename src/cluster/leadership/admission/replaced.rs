//! Stops the agents of a lost cluster when they contact the cluster that restored its snapshot
//! (docs/internals/protocol.md, S5).
//!
//! Those agents cannot join, because the cluster ID differs (F6), but a majority of them could elect a leader and run
//! the same tasks. Members therefore send every unknown agent the list of clusters that theirs replaces.

use std::net::SocketAddr;

use quorate_proto::message::{Body, Value};
use quorate_proto::{ClusterId, Epoch, Seq, WriteVersion};

use crate::Now;
use crate::durable::Change;
use crate::leadership::election::Election;
use crate::leadership::node::{AfterPersist, Node};
use crate::leadership::restore::{LostCluster, REPLACED_KEY};
use crate::output::Event;

/// Returns the lost clusters that this one replaced by restoring their snapshots.
pub(crate) fn lost_clusters(node: &Node) -> &[LostCluster] {
    node.acceptor.last_restore().map_or(&[], |restore| &restore.lost_clusters)
}

/// Handles traffic from an unknown agent, which is either new or belongs to a lost cluster.
pub(crate) fn handle_unknown_agent(node: &mut Node, addr: SocketAddr) {
    let Some(restore) = node.acceptor.last_restore().filter(|restore| !restore.lost_clusters.is_empty()) else {
        return;
    };
    let body = Body::Replaced {
        replaced_clusters: restore.lost_clusters.iter().map(|lost| lost.id).collect(),
        epoch: restore.epoch,
    };
    node.send(addr, body);
}

/// Handles a message from another cluster of this name.
pub(crate) fn handle_other_cluster(node: &mut Node, election: &mut Election, addr: SocketAddr, body: &Body, now: Now) {
    if let Body::Replaced { replaced_clusters: lost_ids, epoch } = body {
        // If two clusters restored snapshots of the same cluster, the later restore takes precedence.
        let local_restore_epoch = node.acceptor.last_restore().map_or(Epoch(0), |restore| restore.epoch);
        let is_local_or_ancestor = |id: &ClusterId| {
            Some(*id) == node.acceptor.durable.cluster || lost_clusters(node).iter().any(|lost| lost.id == *id)
        };
        if *epoch >= local_restore_epoch {
            if *epoch > local_restore_epoch && lost_ids.iter().any(is_local_or_ancestor) {
                mark_replaced(node, election, now);
            }
            return;
        }
    }
    handle_unknown_agent(node, addr);
}

/// Steps down, and persists a marker that permanently excludes this data directory.
fn mark_replaced(node: &mut Node, election: &mut Election, now: Now) {
    if is_marked_replaced(node) {
        return;
    }
    election.retire(node, "another cluster has restored a snapshot of this one", now);
    let write_version = WriteVersion { epoch: node.acceptor.promised_epoch(), seq: Seq(0) };
    let value = Some(Value::from(Vec::new()));
    let changes = vec![Change::Register { key: REPLACED_KEY.to_owned(), version: write_version, value }];
    node.acceptor.apply(&changes);
    node.persist(changes, vec![AfterPersist::Replaced], now);
}

pub(crate) fn is_marked_replaced(node: &Node) -> bool {
    node.acceptor.registers().contains_key(REPLACED_KEY)
}

/// Stops this agent if its data directory is marked as replaced.
pub(crate) fn stop_if_replaced(node: &mut Node) {
    if is_marked_replaced(node) {
        let text = "this data directory belongs to a lost cluster: another cluster has restored a snapshot of it, and \
                        runs its tasks; to join that cluster, move the directory away and start with an empty one. \
                        `quorate snapshot save -data-dir` still reads it";
        node.outputs.event(Event::Fatal { text: text.to_owned() });
    }
}
