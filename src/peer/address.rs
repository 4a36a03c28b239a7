//! Finds the address that other agents use when this agent listens on all addresses, and explains why it cannot listen
//! on an address.

use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};

/// The address to advertise. This is the bound address, unless that is "any". Then it is the address from which this
/// machine would send to a seed, or else to the Internet. Nothing is sent: connecting a UDP socket only asks the
/// routing table.
pub fn advertised(bind: SocketAddr, seeds: &[SocketAddr]) -> Option<SocketAddr> {
    if !bind.ip().is_unspecified() {
        return Some(bind);
    }
    // TEST-NET-1: never a real host, so this asks for the default route.
    let world = SocketAddr::from(([192, 0, 2, 1], 9));
    let targets = seeds.iter().filter(|seed| !seed.ip().is_loopback()).chain([&world]).chain(seeds);
    targets.copied().find_map(source_towards).map(|ip| SocketAddr::new(ip, bind.port()))
}

/// The likely reason why it is not possible to listen on an address, as the end of a sentence; empty: unknown.
pub fn listen_hint(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::AddrInUse => "; is another agent running there?",
        io::ErrorKind::AddrNotAvailable => "; this machine has no such address",
        _ => "",
    }
}

fn source_towards(target: SocketAddr) -> Option<IpAddr> {
    let any: SocketAddr = if target.is_ipv4() { ([0, 0, 0, 0], 0).into() } else { ([0_u16; 8], 0).into() };
    let socket = UdpSocket::bind(any).ok()?;
    socket.connect(target).ok()?;
    let ip = socket.local_addr().ok()?.ip();
    (!ip.is_unspecified()).then_some(ip)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bound_address_is_advertised_as_it_is() {
        let bind = "127.0.0.1:8559".parse().unwrap();
        assert_eq!(advertised(bind, &[]), Some(bind));
    }

    #[test]
    fn any_is_replaced_by_the_address_towards_a_seed() {
        let found = advertised("0.0.0.0:8559".parse().unwrap(), &["127.0.0.1:1".parse().unwrap()]).unwrap();
        assert_eq!(found.port(), 8559);
        assert!(!found.ip().is_unspecified());
    }

    #[test]
    fn a_foreign_address_is_not_taken_for_another_agent() {
        let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let hint = |addr: SocketAddr| listen_hint(&std::net::TcpListener::bind(addr).unwrap_err());
        assert_eq!(hint(taken.local_addr().unwrap()), "; is another agent running there?");
        // TEST-NET-1: never an address of this machine.
        assert_eq!(hint("192.0.2.1:8559".parse().unwrap()), "; this machine has no such address");
    }
}
