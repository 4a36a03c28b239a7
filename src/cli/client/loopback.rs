//! Keeps requests to the default address away from other users' programs.
//!
//! Any user can listen on a free loopback port, and would receive the caller's token and keys. Before each connection,
//! `localhost` therefore resolves only to the addresses on which a trusted user is already listening.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

use quorate_config::HTTP_PORT;
use quorate_daemon::listeners::{self, Listener};
use reqwest::dns::{Addrs, Name, Resolve, Resolving};

/// IPv6 is first: the socket table does not show whether a listener on `::` also occupies the IPv4 port.
const LOOPBACKS: [IpAddr; 2] = [IpAddr::V6(Ipv6Addr::LOCALHOST), IpAddr::V4(Ipv4Addr::LOCALHOST)];

/// Resolves `localhost` to the listeners of root, the caller and the service user.
#[derive(Debug)]
pub(super) struct TrustedLoopback {
    /// The possible paths of the admin socket. The owner of a socket or of its directory is the service user.
    pub(super) admin_sockets: Vec<PathBuf>,
}

impl TrustedLoopback {
    /// Returns the loopback addresses on which only trusted users listen.
    pub(super) fn addresses(&self) -> Vec<IpAddr> {
        trusted_addresses(&listeners::on_port(HTTP_PORT), &self.trusted_users())
    }

    /// Returns the ID of an untrusted user who listens on the default address.
    pub(super) fn skipped_user(&self) -> Option<u32> {
        let trusted_users = self.trusted_users();
        let on_loopback = listeners::on_port(HTTP_PORT)
            .into_iter()
            .filter(|it| LOOPBACKS.iter().any(|ip| listeners::may_accept(it.ip, *ip)));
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

fn trusted_addresses(listeners: &[Listener], trusted_users: &[u32]) -> Vec<IpAddr> {
    let is_trusted = |ip: &IpAddr| {
        let mut accepting = listeners.iter().filter(|it| listeners::may_accept(it.ip, *ip)).peekable();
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
                sockets.iter().map(|&(ip, user)| Listener { ip: ip.parse().unwrap(), user, inode: 0 }).collect();
            let addresses: Vec<_> = trusted_addresses(&listeners, &[0]).iter().map(ToString::to_string).collect();
            assert_eq!(addresses.join(" "), expected, "{sockets:?}");
        }
    }
}
