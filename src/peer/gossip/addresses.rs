//! The addresses of members and seeds, and of senders that are neither.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use tokio::sync::watch;

use crate::cluster::View;
use crate::peer::unknown_senders::UnknownSenders;

/// See the module.
pub struct Addresses {
    pub(super) seeds: BTreeSet<SocketAddr>,
    /// Addresses of members and seeds, for the task that accepts control connections.
    known: watch::Sender<Arc<BTreeSet<IpAddr>>>,
    /// For the log.
    pub(super) unknown_senders: UnknownSenders,
}

impl Addresses {
    /// Before any seed is resolved.
    pub fn new(known: watch::Sender<Arc<BTreeSet<IpAddr>>>) -> Self {
        Self { seeds: BTreeSet::new(), known, unknown_senders: UnknownSenders::default() }
    }

    /// Tells the task that accepts connections the addresses of members and seeds.
    pub(super) fn tell_known(&self, view: &View) {
        let members = view.members.iter().map(|member| member.gossip_addr).filter(|addr| addr.port() != 0);
        let known = members.chain(self.seeds.iter().copied()).map(|addr| addr.ip().to_canonical()).collect();
        if **self.known.borrow() != known {
            self.known.send_replace(Arc::new(known));
        }
    }
}
