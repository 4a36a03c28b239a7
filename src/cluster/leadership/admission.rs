//! Message admission: the sender must belong to this cluster, run on the latest copy of its data directory, and send
//! plausible numbers.

mod numbers;
pub(super) mod replaced;
pub(super) mod stale_copies;

use std::net::SocketAddr;

use quorate_proto::message::{Body, Header, Message};

use super::election::Election;
use super::node::Node;
use super::voters::bootstrap::{BootstrapMachine, OTHER_CLUSTER_ALARM};
use super::voters::id_conflicts;
use crate::Now;

/// Whether the message may reach the other components. A rejected message may still trigger a response, or stop this
/// agent.
pub(crate) fn admit(
    node: &mut Node,
    election: &mut Election,
    bootstrap: &mut BootstrapMachine,
    addr: SocketAddr,
    message: &Message,
    now: Now,
) -> bool {
    let Message { header, body } = message;
    // The same ID in another cluster of this name is not a conflict. That cluster only triggers an alarm.
    let is_foreign = header
        .cluster
        .zip(node.acceptor.durable.cluster)
        .is_some_and(|(remote_cluster, local_cluster)| remote_cluster != local_cluster);
    if is_foreign {
        replaced::handle_other_cluster(node, election, addr, body, now);
    } else if header.from.id == node.me.id {
        id_conflicts::handle_own_id(node, election, addr, header, body, now);
        return false;
    }
    let last_batch = election.leader_state().map(|leader_state| (leader_state.epoch(), leader_state.writes().last_seq));
    is_same_cluster(node, bootstrap, addr, header, body, now)
        && numbers::are_plausible(node, last_batch, addr, header, body, now)
        && stale_copies::is_on_latest_copy(node, addr, header, body, now)
}

/// Whether the sender belongs to this cluster. Bootstrap messages are accepted from any agent with this cluster name.
fn is_same_cluster(
    node: &mut Node,
    bootstrap: &mut BootstrapMachine,
    addr: SocketAddr,
    header: &Header,
    body: &Body,
    now: Now,
) -> bool {
    match (header.cluster, node.acceptor.durable.cluster) {
        (Some(remote_cluster), Some(local_cluster)) if remote_cluster != local_cluster => {
            let text = format!(
                "{} ({addr}) belongs to another cluster of the same name ({remote_cluster}, ours is {local_cluster}): no data \
                 is exchanged; rename one cluster, or delete the data directories of the wrong one so that \
                 its agents rejoin",
                header.from.id
            );
            node.outputs.expiring_alarm(&format!("{OTHER_CLUSTER_ALARM}{}", header.from.id), text, now);
            false
        }
        (Some(_), None) if !matches!(body, Body::Found { .. } | Body::Formed { .. } | Body::Conflict { .. }) => {
            bootstrap.request_join(node, addr, now);
            false
        }
        (None, _) => matches!(body, Body::Found { .. } | Body::Formed { .. } | Body::Conflict { .. }),
        (Some(_), _) => {
            node.outputs.clear_alarm_about(OTHER_CLUSTER_ALARM, &header.from.id);
            true
        }
    }
}
