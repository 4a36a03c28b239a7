//! Keeps requests to the default address away from other users' programs.
//!
//! Any user can listen on a free loopback port, and would receive the caller's token and keys. Before each connection,
//! `localhost` therefore resolves only to the addresses on which a trusted user is already listening.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::{fs, io};

use quorate_config::HTTP_PORT;
use reqwest::dns::{Addrs, Name, Resolve, Resolving};

/// IPv6 is first: the socket table does not show whether a listener on `::` also occupies the IPv4 port.
const LOOPBACKS: [IpAddr; 2] = [IpAddr::V6(Ipv6Addr::LOCALHOST), IpAddr::V4(Ipv4Addr::LOCALHOST)];
/// The state of a listening socket in `/proc/net/tcp`.
const LISTEN: &str = "0A";

/// Resolves `localhost` to the listeners of root, the caller and the service user.
#[derive(Debug)]
pub(super) struct TrustedLoopback {
    /// The possible paths of the admin socket. The owner of a socket or of its directory is the service user.
    pub(super) admin_sockets: Vec<PathBuf>,
}

/// A socket that listens on the default port.
struct Listener {
    ip: IpAddr,
    user: u32,
}

impl TrustedLoopback {
    /// Returns the loopback addresses on which only trusted users listen.
    pub(super) fn addresses(&self) -> Vec<IpAddr> {
        trusted_addresses(&listeners(), &self.trusted_users())
    }

    /// Returns the ID of an untrusted user who listens on the default address.
    pub(super) fn skipped_user(&self) -> Option<u32> {
        let trusted_users = self.trusted_users();
        let on_loopback = listeners().into_iter().filter(|it| LOOPBACKS.iter().any(|ip| it.may_accept(*ip)));
        on_loopback.map(|it| it.user).find(|user| !trusted_users.contains(user))
    }

    fn trusted_users(&self) -> Vec<u32> {
        let owner = |socket: &PathBuf| Some(socket.ancestors().find_map(|path| path.metadata().ok())?.uid());
        self.admin_sockets.iter().filter_map(owner).chain([0, rustix::process::geteuid().as_raw()]).collect()
    }
}

impl Resolve for TrustedLoopback {
    fn resolve(&self, _: Name) -> Resolving {
        let addresses = self.addresses();
        Box::pin(async move {
            if addresses.is_empty() {
                return Err(io::Error::from(io::ErrorKind::ConnectionRefused).into());
            }
            Ok(Box::new(addresses.into_iter().map(|ip| SocketAddr::new(ip, HTTP_PORT))) as Addrs)
        })
    }
}

impl Listener {
    /// Parses a row of the kernel's socket table. Returns `None` for other ports and states.
    #[expect(clippy::host_endian_bytes, reason = "the kernel prints addresses as words in host byte order")]
    fn parse(row: &str) -> Option<Self> {
        let mut columns = row.split_whitespace();
        let (address, port) = columns.nth(1)?.split_once(':')?;
        if u16::from_str_radix(port, 16) != Ok(HTTP_PORT) || columns.nth(1)? != LISTEN {
            return None;
        }
        let mut bytes = Vec::new();
        for start in (0..address.len()).step_by(8) {
            bytes.extend(u32::from_str_radix(address.get(start..start + 8)?, 16).ok()?.to_ne_bytes());
        }
        let ip = match <[u8; 4]>::try_from(bytes) {
            Ok(bytes) => IpAddr::from(bytes),
            Err(bytes) => IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?),
        };
        Some(Self { ip: ip.to_canonical(), user: columns.nth(3)?.parse().ok()? })
    }

    fn may_accept(&self, destination: IpAddr) -> bool {
        self.ip == destination || self.ip.is_unspecified() && (self.ip.is_ipv6() || destination.is_ipv4())
    }
}

fn listeners() -> Vec<Listener> {
    let tables = ["/proc/net/tcp", "/proc/net/tcp6"].map(|path| fs::read_to_string(path).unwrap_or_default());
    tables.iter().flat_map(|table| table.lines()).filter_map(Listener::parse).collect()
}

fn trusted_addresses(listeners: &[Listener], trusted_users: &[u32]) -> Vec<IpAddr> {
    let is_trusted = |ip: &IpAddr| {
        let mut accepting = listeners.iter().filter(|it| it.may_accept(*ip)).peekable();
        accepting.peek().is_some() && accepting.all(|it| trusted_users.contains(&it.user))
    };
    LOOPBACKS.into_iter().filter(is_trusted).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_used_only_if_it_has_listeners_and_all_are_trusted() {
        for (sockets, expected) in [
            (&[("10.0.0.1", 0)][..], ""),
            (&[("10.0.0.1", 0), ("127.0.0.1", 7)], ""),
            (&[("10.0.0.1", 7), ("127.0.0.1", 0)], "127.0.0.1"),
            (&[("0.0.0.0", 0), ("::1", 7)], "127.0.0.1"),
            (&[("::", 0), ("0.0.0.0", 7)], "::1"),
            (&[("::", 0)], "::1 127.0.0.1"),
            (&[("::", 7)], ""),
        ] {
            let listeners: Vec<_> =
                sockets.iter().map(|&(ip, user)| Listener { ip: ip.parse().unwrap(), user }).collect();
            let addresses: Vec<_> = trusted_addresses(&listeners, &[0]).iter().map(ToString::to_string).collect();
            assert_eq!(addresses.join(" "), expected, "{sockets:?}");
        }
    }

    #[test]
    #[cfg(target_endian = "little")]
    fn listeners_are_read_from_both_socket_tables() {
        for (address, state, expected) in [
            ("0100007F:216E", "0A", Some("127.0.0.1")),
            ("00000000000000000000000001000000:216E", "0A", Some("::1")),
            ("0000000000000000FFFF00000100007F:216E", "0A", Some("127.0.0.1")),
            ("0100007F:216E", "06", None),
            ("0100007F:216F", "0A", None),
        ] {
            let row = format!("  0: {address} 00000000:0000 {state} 00000000:00000000 00:00000000 00000000  997  0 69");
            let found = Listener::parse(&row).map(|it| (it.ip.to_string(), it.user));
            assert_eq!(found, expected.map(|ip| (ip.to_owned(), 997)), "{row}");
        }
    }
}
