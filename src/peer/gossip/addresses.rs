//! The addresses of this agent, of members and seeds, and of senders that are neither.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use quorate_cluster::View;
use quorate_cluster::collections::Collect as _;
use tokio::sync::watch;
use tracing::info;

use crate::unknown_senders::UnknownSenders;

/// The addresses that the gossip thread knows.
pub struct Addresses {
    pub(super) seeds: BTreeSet<SocketAddr>,
    /// Addresses of members and seeds, for the task that accepts control connections.
    known: watch::Sender<Arc<BTreeSet<IpAddr>>>,
    /// The advertised address, for the control connections.
    own: watch::Sender<SocketAddr>,
    /// For the log.
    pub(super) unknown_senders: UnknownSenders,
}

impl Addresses {
    /// Before any seed is resolved.
    pub fn new(known: watch::Sender<Arc<BTreeSet<IpAddr>>>, own: watch::Sender<SocketAddr>) -> Self {
        Self { seeds: BTreeSet::new(), known, own, unknown_senders: UnknownSenders::default() }
    }

    /// Tells the control connections the addresses of this agent, of members and of seeds.
    pub(super) fn tell_known(&self, view: &View) {
        let (before, own) = (*self.own.borrow(), view.members.iter().find(|member| member.id == view.observer));
        if let Some(gossip) = own.map(|own| own.gossip_addr).filter(|addr| *addr != before) {
            info!(%gossip, %before, "this agent advertises another address");
            self.own.send_replace(gossip);
        }
        let members = view.members.iter().map(|member| member.gossip_addr).filter(|addr| addr.port() != 0);
        let known = members.chain(self.seeds.iter().copied()).map(|addr| addr.ip().to_canonical()).collect_set();
        if **self.known.borrow() != known {
            self.known.send_replace(Arc::new(known));
        }
    }
}
