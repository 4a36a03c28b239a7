//! Chooses the address that this agent advertises if none is configured.
//!
//! The driver reads the candidate addresses from the routing table ([`Routes`]). The agent changes its address if that
//! has no route to the first resolved seeds, or if it receives no traffic. An address that has worked is retained
//! during a partition, because an address change is a task input.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

/// This agent's bind address and the addresses that it could advertise.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Routes {
    /// Where the agent listens.
    pub bind_addr: SocketAddr,
    /// The local addresses with a route to the seeds, best first. Empty if the address is configured.
    pub seed_facing: Vec<SocketAddr>,
    /// Fallback addresses with a route to members, or else those of the default routes. Empty if the address is
    /// configured.
    pub fallbacks: Vec<SocketAddr>,
    /// The addresses of seeds that are this agent.
    pub own_seeds: BTreeSet<SocketAddr>,
    /// The API listens on all addresses, so its advertised address follows that of gossip.
    pub api_follows_gossip: bool,
}

impl Routes {
    /// Returns the routes of an agent that listens on its advertised address.
    pub fn fixed(bind_addr: SocketAddr) -> Self {
        Self {
            bind_addr,
            seed_facing: Vec::new(),
            fallbacks: Vec::new(),
            own_seeds: BTreeSet::new(),
            api_follows_gossip: false,
        }
    }

    /// All possible addresses, the best first.
    pub fn candidates(&self) -> impl Iterator<Item = SocketAddr> {
        self.seed_facing.iter().chain(&self.fallbacks).copied()
    }
}

/// Whether a socket that is bound to `bind_addr` can exchange datagrams with `peer`. `[::]` has both families.
pub fn supports_family(bind_addr: SocketAddr, peer: SocketAddr) -> bool {
    bind_addr.is_ipv4() == peer.is_ipv4() || bind_addr.is_ipv6() && bind_addr.ip().is_unspecified()
}

/// The traffic received at the current advertised address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Arrivals {
    /// Datagrams arrived recently.
    Recent,
    /// No datagram has ever arrived.
    Never,
    /// Datagrams have stopped arriving, at any address.
    Ceased,
    /// Datagrams from other agents arrive only at another address.
    Elsewhere,
}

/// The state of address selection.
#[derive(Debug)]
pub(super) struct OwnAddress {
    pub(super) routes: Routes,
    has_seed_routes: bool,
    chosen_at: Duration,
}

impl OwnAddress {
    pub(super) fn new(addr: SocketAddr, now: Duration) -> Self {
        Self { routes: Routes::fixed(addr), has_seed_routes: false, chosen_at: now }
    }

    /// Returns the address to switch to, if any. Each address is tried for `timeout`.
    pub(super) fn choose(
        &mut self,
        current: SocketAddr,
        arrivals: Arrivals,
        timeout: Duration,
        now: Duration,
    ) -> Option<SocketAddr> {
        let candidates: Vec<SocketAddr> = self.routes.candidates().collect();
        let seeds_just_resolved =
            !self.routes.seed_facing.is_empty() && !std::mem::replace(&mut self.has_seed_routes, true);
        let has_timed_out = now >= self.chosen_at + timeout || current.ip().is_loopback();
        let next_index = match (candidates.iter().position(|addr| *addr == current), arrivals) {
            _ if seeds_just_resolved && !self.routes.seed_facing.contains(&current) => 0,
            (_, Arrivals::Recent) | (Some(_), Arrivals::Ceased) => return None,
            _ if !has_timed_out => return None,
            (None, _) => 0,
            (Some(index), _) => (index + 1) % candidates.len(),
        };
        let next = candidates.get(next_index).copied().filter(|next| *next != current)?;
        self.chosen_at = now;
        Some(next)
    }
}

#[cfg(test)]
mod tests {
    use super::Arrivals::{Ceased, Elsewhere, Never, Recent};
    use super::*;

    fn addr(number: u8) -> SocketAddr {
        SocketAddr::from(([10, 0, 0, number], 8559))
    }

    /// An agent at address 1 since second 0, which had the routes `before`. Returns its choice at second `index`.
    fn choice(before: &[u8], by_seeds: &[u8], others: &[u8], arrivals: Arrivals, index: u64) -> Option<SocketAddr> {
        let list = |numbers: &[u8]| numbers.iter().copied().map(addr).collect::<Vec<_>>();
        let (mut own, timeout) = (OwnAddress::new(addr(1), Duration::ZERO), Duration::from_secs(5));
        own.routes.seed_facing = list(before);
        assert_eq!(own.choose(addr(1), Never, timeout, Duration::ZERO), None);
        (own.routes.seed_facing, own.routes.fallbacks) = (list(by_seeds), list(others));
        own.choose(addr(1), arrivals, timeout, Duration::from_secs(index))
    }

    #[test]
    fn a_guessed_address_is_replaced_when_the_seeds_resolve() {
        assert_eq!(choice(&[], &[2], &[1], Recent, 1), Some(addr(2)));
        assert_eq!(choice(&[], &[2, 1], &[], Never, 1), None, "the guess was right");
    }

    #[test]
    fn a_working_address_is_kept_during_a_partition() {
        assert_eq!(choice(&[1], &[2], &[], Recent, 60), None);
        assert_eq!(choice(&[1], &[2, 1], &[], Ceased, 60), None);
        assert_eq!(choice(&[1], &[], &[], Ceased, 60), None, "the link is down");
    }

    #[test]
    fn an_address_that_receives_no_traffic_is_replaced_after_a_timeout() {
        assert_eq!(choice(&[1], &[1, 2], &[], Never, 4), None);
        assert_eq!(choice(&[1], &[1, 2], &[], Never, 5), Some(addr(2)));
        assert_eq!(choice(&[1], &[3, 1], &[], Elsewhere, 60), Some(addr(3)));
        assert_eq!(choice(&[1], &[2], &[], Ceased, 60), Some(addr(2)), "the machine has a new address");
        assert_eq!(choice(&[1], &[1], &[], Never, 60), None, "there is no other");
    }
}
