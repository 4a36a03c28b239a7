//! Discovers the local addresses at which this agent is reachable, and explains listen errors. The cluster state
//! machine chooses among the addresses (`membership/own_address.rs`).
//!
//! No packets are sent: connecting a UDP socket only queries the routing table.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use quorate_cluster::collections::Collect as _;
use quorate_cluster::membership::{Routes, supports_family};
use tokio::net::{TcpListener, TcpSocket};

/// Addresses reserved for documentation. No host has them, so they match the default routes.
const DEFAULT_ROUTE_V4: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)), 9);
const DEFAULT_ROUTE_V6: SocketAddr =
    SocketAddr::new(IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0xffff, 0, 0, 0, 0, 1)), 9);
/// Maximum number of members to look up routes for.
const MEMBERS_MAX: usize = 16;
const BACKLOG: u32 = 1024;

/// How this agent listens.
#[derive(Debug, Clone, Copy)]
pub struct Listener {
    /// The bind address.
    pub bind_addr: SocketAddr,
    /// The configured advertise address.
    pub advertise: Option<SocketAddr>,
    /// Whether the API listens on all addresses.
    pub api_on_all_addresses: bool,
}

impl Listener {
    /// Returns the address to advertise at startup. Falls back to loopback until a route appears.
    pub fn initial_address(&self, routes: &Routes) -> SocketAddr {
        let loopback = SocketAddr::from((Ipv4Addr::LOCALHOST, self.bind_addr.port()));
        self.configured_address().or_else(|| routes.candidates().next()).unwrap_or(loopback)
    }

    /// Returns the current routes to these seeds and members.
    pub fn routes(&self, seeds: &[SocketAddr], members: &[SocketAddr]) -> Routes {
        self.routes_on(&Kernel, seeds, members)
    }

    fn configured_address(&self) -> Option<SocketAddr> {
        self.advertise.or((!self.bind_addr.ip().is_unspecified()).then_some(self.bind_addr))
    }

    fn routes_on(&self, machine: &impl Machine, seeds: &[SocketAddr], members: &[SocketAddr]) -> Routes {
        let bind_addr = self.bind_addr;
        let is_own = |seed: &SocketAddr| {
            let matches_wildcard =
                bind_addr.ip().is_unspecified() && seed.port() == bind_addr.port() && supports_family(bind_addr, *seed);
            *seed == bind_addr || matches_wildcard && machine.has_address(seed.ip())
        };
        let (own_seeds, remote_seeds): (Vec<SocketAddr>, Vec<SocketAddr>) = seeds.iter().copied().partition(is_own);
        let mut routes = Routes {
            own_seeds: own_seeds.iter().copied().collect_set(),
            api_follows_gossip: self.api_on_all_addresses,
            ..Routes::fixed(bind_addr)
        };
        if self.configured_address().is_some() {
            return routes;
        }
        let sources = |targets: &[SocketAddr]| -> Vec<SocketAddr> {
            let targets =
                targets.iter().filter(|target| supports_family(bind_addr, **target) && !target.ip().is_loopback());
            let sources = targets.filter_map(|target| machine.source_for(*target));
            sources.map(|ip| SocketAddr::new(ip, bind_addr.port())).collect()
        };
        // Peers use this agent's address from `join`, but its hostname may resolve to addresses in several networks.
        let source_addrs = sources(&remote_seeds);
        let preferred_addrs = own_seeds.iter().filter(|addr| source_addrs.contains(addr));
        routes.seed_facing = routable_addresses(preferred_addrs.chain(&own_seeds).chain(&source_addrs), &[]);
        routes.fallbacks =
            routable_addresses(sources(&members[..members.len().min(MEMBERS_MAX)]).iter(), &routes.seed_facing);
        if routes.candidates().next().is_none() {
            routes.fallbacks = routable_addresses(sources(&[DEFAULT_ROUTE_V4, DEFAULT_ROUTE_V6]).iter(), &[]);
        }
        routes
    }
}

/// Returns the addresses that other machines can use, without duplicates or the `excluded` ones.
fn routable_addresses<'a>(addrs: impl Iterator<Item = &'a SocketAddr>, excluded: &[SocketAddr]) -> Vec<SocketAddr> {
    let mut routable = Vec::new();
    for addr in addrs {
        // Gossip does not carry the interface that such an address needs.
        let is_link_local = matches!(addr.ip(), IpAddr::V6(ip) if ip.is_unicast_link_local());
        if !addr.ip().is_loopback() && !is_link_local && !excluded.contains(addr) && !routable.contains(addr) {
            routable.push(*addr);
        }
    }
    routable
}

/// Returns the bind address. `0.0.0.0` becomes the dual-stack `[::]` if the cluster uses only IPv6.
pub fn bind_address(bind: SocketAddr, advertise: Option<SocketAddr>, seeds: &[SocketAddr]) -> SocketAddr {
    bind_address_on(&Kernel, bind, advertise, seeds)
}

fn bind_address_on(
    machine: &impl Machine,
    bind: SocketAddr,
    advertise: Option<SocketAddr>,
    seeds: &[SocketAddr],
) -> SocketAddr {
    let remote_seeds: Vec<SocketAddr> = seeds.iter().copied().filter(|seed| !seed.ip().is_loopback()).collect();
    let has_route = |target: &SocketAddr| machine.source_for(*target).is_some();
    let needs_v6 = || match advertise {
        Some(advertise) => advertise.is_ipv6(),
        None if remote_seeds.is_empty() => !has_route(&DEFAULT_ROUTE_V4) && has_route(&DEFAULT_ROUTE_V6),
        None => {
            remote_seeds.iter().any(has_route) && !remote_seeds.iter().any(|seed| seed.is_ipv4() && has_route(seed))
        }
    };
    if bind.ip() == Ipv4Addr::UNSPECIFIED && needs_v6() { (Ipv6Addr::UNSPECIFIED, bind.port()).into() } else { bind }
}

/// Listens for control connections. `[::]` includes IPv4, regardless of the system default.
pub fn listen(addr: SocketAddr) -> io::Result<TcpListener> {
    let socket = if addr.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    if addr.is_ipv6() {
        socket2::SockRef::from(&socket).set_only_v6(false)?;
    }
    socket.set_reuseaddr(true)?;
    socket.bind(addr)?;
    socket.listen(BACKLOG)
}

/// Returns the likely cause of a listen error as a message suffix, or an empty string if it is unknown.
pub fn listen_hint(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::AddrInUse => "; another agent may be using it",
        io::ErrorKind::AddrNotAvailable => "; this machine has no such address",
        _ => "",
    }
}

/// The addresses and routes of a machine.
trait Machine {
    /// Returns the source address for packets to `target`.
    fn source_for(&self, target: SocketAddr) -> Option<IpAddr>;
    /// Whether `ip` is a local address.
    fn has_address(&self, ip: IpAddr) -> bool;
}

struct Kernel;

impl Machine for Kernel {
    fn source_for(&self, target: SocketAddr) -> Option<IpAddr> {
        let wildcard: IpAddr =
            if target.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
        source_address(wildcard, target).filter(|ip| !ip.is_unspecified())
    }

    /// Checks the route as well as binding, because with `ip_nonlocal_bind` (common with keepalived) every address can
    /// be bound.
    fn has_address(&self, ip: IpAddr) -> bool {
        let target = SocketAddr::new(ip, DEFAULT_ROUTE_V4.port());
        let source = if ip.is_ipv4() { source_address(ip, target) } else { self.source_for(target) };
        source == Some(ip)
    }
}

fn source_address(local_ip: IpAddr, target: SocketAddr) -> Option<IpAddr> {
    let socket = UdpSocket::bind((local_ip, 0)).ok()?;
    socket.connect(target).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A machine with these addresses. Each route is a destination prefix and a source address; the first match
    /// applies.
    struct Fake(&'static [&'static str], &'static [(&'static str, &'static str)]);

    impl Machine for Fake {
        fn source_for(&self, target: SocketAddr) -> Option<IpAddr> {
            let route = self.1.iter().find(|(prefix, _)| target.to_string().starts_with(prefix));
            route.map(|(_, source)| source.parse().unwrap())
        }

        fn has_address(&self, ip: IpAddr) -> bool {
            self.0.contains(&ip.to_string().as_str())
        }
    }

    /// Two IPv4 networks, the second with the default route; a secondary address; IPv6.
    const HOST: Fake = Fake(
        &["10.1.0.1", "10.1.0.101", "172.30.0.1", "fd00::1"],
        &[("10.1.", "10.1.0.1"), ("[", "fd00::1"), ("", "172.30.0.1")],
    );
    const ONLY_V6: Fake = Fake(&["fd00::1"], &[("[", "fd00::1")]);

    fn addrs(ips: &[&str]) -> Vec<SocketAddr> {
        ips.iter().map(|ip| SocketAddr::new(ip.parse().unwrap(), 8559)).collect()
    }

    fn listener(bind: &str) -> Listener {
        Listener { bind_addr: addrs(&[bind])[0], advertise: None, api_on_all_addresses: false }
    }

    #[track_caller]
    fn check(bind: &str, seeds: &[&str], expected: &[&str]) {
        let routes = listener(bind).routes_on(&HOST, &addrs(seeds), &[]);
        assert_eq!(routes.candidates().collect::<Vec<_>>(), addrs(expected));
    }

    #[test]
    fn the_address_comes_from_routes_to_seeds_or_else_the_default_route() {
        check("0.0.0.0", &["10.1.0.2"], &["10.1.0.1"]);
        check("0.0.0.0", &["10.1.0.2", "10.1.0.101"], &["10.1.0.101", "10.1.0.1"]);
        check("0.0.0.0", &["172.30.0.1", "10.1.0.1", "10.1.0.2"], &["10.1.0.1", "172.30.0.1"]);
        check("0.0.0.0", &["127.0.1.1"], &["172.30.0.1"]);
    }

    #[test]
    fn only_addresses_on_which_the_agent_listens_are_possible() {
        check("0.0.0.0", &["fd00::1", "fd00::2", "10.1.0.2"], &["10.1.0.1"]);
        check("::", &["fd00::2", "10.1.0.2"], &["fd00::1", "10.1.0.1"]);
        let bind_addr = listener("10.1.0.101");
        let routes = bind_addr.routes_on(&HOST, &addrs(&["10.1.0.1", "10.1.0.2"]), &[]);
        assert_eq!(
            (bind_addr.initial_address(&routes), routes),
            (bind_addr.bind_addr, Routes::fixed(bind_addr.bind_addr))
        );
    }

    #[test]
    fn without_a_route_an_agent_starts_on_loopback_and_falls_back_to_member_routes() {
        let (isolated, wildcard) = (Fake(&["10.1.0.1"], &[("10.1.", "10.1.0.1")]), listener("0.0.0.0"));
        assert!(wildcard.initial_address(&wildcard.routes_on(&isolated, &[], &[])).ip().is_loopback());
        assert_eq!(wildcard.routes_on(&isolated, &[], &addrs(&["10.1.0.2"])).fallbacks, addrs(&["10.1.0.1"]));
    }

    #[test]
    fn ipv6_is_added_only_where_ipv4_cannot_work() {
        let wildcard = addrs(&["0.0.0.0"])[0];
        let adds = |machine: &Fake, seeds: &[&str]| bind_address_on(machine, wildcard, None, &addrs(seeds)).is_ipv6();
        assert!(adds(&HOST, &["fd00::2"]) && adds(&ONLY_V6, &[]) && adds(&ONLY_V6, &["fd00::2", "10.1.0.2"]));
        assert!(!adds(&HOST, &["fd00::2", "10.1.0.2"]) && !adds(&HOST, &[]));
        assert!(bind_address_on(&HOST, wildcard, Some(addrs(&["fd00::1"])[0]), &[]).is_ipv6());
    }

    #[test]
    fn bind_error_hints_distinguish_a_nonlocal_address_from_one_in_use() {
        let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let hint = |addr: SocketAddr| listen_hint(&std::net::TcpListener::bind(addr).unwrap_err());
        assert_eq!(hint(taken.local_addr().unwrap()), "; another agent may be using it");
        // TEST-NET-1: never an address of this machine.
        assert_eq!(hint("192.0.2.1:8559".parse().unwrap()), "; this machine has no such address");
    }
}
