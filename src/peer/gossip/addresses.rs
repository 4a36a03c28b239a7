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
    member_ips: watch::Sender<Arc<BTreeSet<IpAddr>>>,
    /// The advertised address, for the control connections.
    advertise_addr: watch::Sender<SocketAddr>,
    /// Rate-limits log messages about unknown senders.
    pub(super) unknown_senders: UnknownSenders,
}

impl Addresses {
    /// Creates the initial state, with no resolved seeds.
    pub fn new(member_ips: watch::Sender<Arc<BTreeSet<IpAddr>>>, advertise_addr: watch::Sender<SocketAddr>) -> Self {
        Self { seeds: BTreeSet::new(), member_ips, advertise_addr, unknown_senders: UnknownSenders::default() }
    }

    /// Publishes the local, member and seed addresses to the control connections.
    pub(super) fn publish(&self, view: &View) {
        let (previous_addr, local_member) =
            (*self.advertise_addr.borrow(), view.members.iter().find(|member| member.id == view.observer));
        if let Some(gossip_addr) = local_member.map(|it| it.gossip_addr).filter(|addr| *addr != previous_addr) {
            info!(gossip = %gossip_addr, before = %previous_addr, "advertise address changed");
            self.advertise_addr.send_replace(gossip_addr);
        }
        let members = view.members.iter().map(|member| member.gossip_addr).filter(|addr| addr.port() != 0);
        let member_ips = members.chain(self.seeds.iter().copied()).map(|addr| addr.ip().to_canonical()).collect_set();
        if **self.member_ips.borrow() != member_ips {
            self.member_ips.send_replace(Arc::new(member_ips));
        }
    }
}
