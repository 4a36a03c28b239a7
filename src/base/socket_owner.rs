//! Asks the kernel which user owns a TCP socket on the loopback interface. A query takes microseconds.
//!
//! A query fails if the kernel cannot name the user: in a sandbox without netlink, or across a user namespace.

use std::net::SocketAddr;
use std::sync::LazyLock;
use std::{fs, io};

use netlink_packet_core::{NLM_F_REQUEST, NetlinkMessage, NetlinkPayload};
use netlink_packet_sock_diag::inet::{ExtensionFlags, InetRequest, SocketId, StateFlags};
use netlink_packet_sock_diag::{AF_INET, AF_INET6, IPPROTO_TCP, SockDiagMessage};
use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink};
use tokio::net::TcpStream;

/// The index of `lo` in every network namespace. It also matches sockets that are bound to no interface.
const LOOPBACK_INTERFACE: u32 = 1;
/// `INET_DIAG_NOCOOKIE`, which selects a socket by its addresses alone.
const ANY_COOKIE: [u8; 8] = [0xff; 8];

/// The kernel's default for `overflowuid`, which a sandbox may hide.
const NOBODY: u32 = 65534;

/// The ID that the kernel reports for all users outside this process's user namespace, if there are any.
static UNMAPPED_UID: LazyLock<Option<u32>> = LazyLock::new(|| {
    let overflow_uid =
        fs::read_to_string("/proc/sys/kernel/overflowuid").ok().and_then(|text| text.trim().parse().ok());
    is_partial(&fs::read_to_string("/proc/self/uid_map").ok()?).then_some(overflow_uid.unwrap_or(NOBODY))
});

/// The users that are trusted at the other end of a connection that proves no identity.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TrustedUsers {
    /// The user is not checked.
    All,
    /// Root and the user of this process.
    RootAndSelf,
}

/// Whether a user ID is root's or that of this process.
pub fn is_root_or_self(uid: u32) -> bool {
    uid == 0 || uid == rustix::process::geteuid().as_raw()
}

/// Returns the user ID at the other end of an accepted connection, or `None` if that socket is closed or remote.
pub fn of_client(stream: &TcpStream) -> io::Result<Option<u32>> {
    query(stream.peer_addr()?, stream.local_addr()?)
}

/// Returns the user ID of the listener that would accept a connection to this address, if there is one.
pub fn of_listener(addr: SocketAddr) -> io::Result<Option<u32>> {
    // A wildcard listener on this host would match the address of another host too.
    if !addr.ip().to_canonical().is_loopback() {
        return Ok(None);
    }
    query(addr, SocketAddr::new(addr.ip(), 0))
}

/// Looks up the socket at `local` that is connected to `remote`. A listener has the remote port 0.
fn query(local: SocketAddr, remote: SocketAddr) -> io::Result<Option<u32>> {
    let source_address = local.ip().to_canonical();
    let socket_id = SocketId {
        source_address,
        source_port: local.port(),
        destination_address: remote.ip().to_canonical(),
        destination_port: remote.port(),
        interface_id: LOOPBACK_INTERFACE,
        cookie: ANY_COOKIE,
    };
    let mut request = NetlinkMessage::from(SockDiagMessage::InetRequest(InetRequest {
        family: if source_address.is_ipv4() { AF_INET } else { AF_INET6 },
        protocol: IPPROTO_TCP,
        extensions: ExtensionFlags::empty(),
        states: StateFlags::all(),
        socket_id,
    }));
    request.header.flags = NLM_F_REQUEST;
    request.finalize();
    let mut buffer = [0; 1024];
    let request_bytes = &mut buffer[..request.buffer_len()];
    request.serialize(request_bytes);
    let kernel = rustix::net::socket_with(
        AddressFamily::NETLINK,
        SocketType::DGRAM,
        SocketFlags::CLOEXEC,
        Some(netlink::SOCK_DIAG),
    )?;
    rustix::net::send(&kernel, request_bytes, SendFlags::empty())?;
    // The kernel has queued its response before `send` returns.
    let (size, _) = rustix::net::recv(&kernel, &mut buffer[..], RecvFlags::DONTWAIT)?;
    let response = NetlinkMessage::deserialize(&buffer[..size]).map_err(io::Error::other)?;
    let NetlinkPayload::InnerMessage(SockDiagMessage::InetResponse(socket)) = response.payload else { return Ok(None) };
    // A closed socket has no inode, and is reported as root's. For an unknown connection, the kernel reports a listener
    // on the same port.
    let is_open = socket.header.inode != 0 && socket.header.socket_id.destination_port == remote.port();
    if is_open && Some(socket.header.uid) == *UNMAPPED_UID {
        let uid = socket.header.uid;
        return Err(io::Error::other(format!("uid {uid} stands for every user that this user namespace does not map")));
    }
    Ok(is_open.then_some(socket.header.uid))
}

/// Whether the ranges in a `uid_map` leave out some users. Each line ends with the length of its range.
fn is_partial(uid_map: &str) -> bool {
    let lengths = uid_map.lines().filter_map(|line| line.split_whitespace().next_back()?.parse::<u64>().ok());
    lengths.sum::<u64>() < u32::MAX.into()
}

#[cfg(test)]
mod tests {
    use std::net::{Shutdown, TcpListener, TcpStream};

    use super::*;

    fn own_uid() -> u32 {
        rustix::process::geteuid().as_raw()
    }

    #[test]
    fn a_client_keeps_its_owner_until_it_is_closed() {
        for (bind, connect) in [("127.0.0.1", "127.0.0.1"), ("::1", "::1"), ("127.0.0.1", "::ffff:127.0.0.1")] {
            let listener = TcpListener::bind((bind, 0)).unwrap();
            let server_addr = listener.local_addr().unwrap();
            let client = TcpStream::connect((connect, server_addr.port())).unwrap();
            let (_accepted, client_addr) = listener.accept().unwrap();
            let owner = || query(client_addr, server_addr).unwrap();
            assert_eq!(owner(), Some(own_uid()), "{connect}");
            client.shutdown(Shutdown::Write).unwrap();
            assert_eq!(owner(), Some(own_uid()), "{connect}, half-closed");
            drop(client);
            assert_eq!(owner(), None, "{connect}, closed");
        }
    }

    #[test]
    fn a_listener_is_found_only_as_a_listener_on_the_loopback() {
        let listener = TcpListener::bind("0.0.0.0:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let addr = SocketAddr::from(([127, 0, 0, 2], port));
        assert_eq!(of_listener(addr).unwrap(), Some(own_uid()));
        assert_eq!(query(addr, ([127, 0, 0, 1], 8558).into()).unwrap(), None, "it is not a client");
        assert_eq!(of_listener(([192, 0, 2, 1], port).into()).unwrap(), None);
    }

    #[test]
    fn only_the_full_range_maps_every_user() {
        assert!(!is_partial("         0          0 4294967295\n"));
        assert!(is_partial("     65534       4242          1\n") && is_partial("0 1000 1\n1 100000 65536\n"));
    }
}
