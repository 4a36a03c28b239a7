//! Who listens on an address of this machine, according to the kernel.

use std::fs;
use std::net::IpAddr;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use quorate_api::Addr;

/// The state of a listening socket in `/proc/net/tcp`.
const LISTEN: &str = "0A";

/// A listening TCP socket.
#[derive(Debug)]
pub struct Listener {
    /// The address that the socket is bound to.
    pub ip: IpAddr,
    /// The ID of the user who opened the socket.
    pub user: u32,
    /// Identifies the socket among the file descriptors of a process.
    pub inode: u64,
}

impl Listener {
    /// Parses a row of the kernel's socket table. Returns `None` for other ports and states.
    #[expect(clippy::host_endian_bytes, reason = "the kernel prints addresses as words in host byte order")]
    fn parse(row: &str, wanted_port: u16) -> Option<Self> {
        let mut columns = row.split_whitespace();
        let (address, port) = columns.nth(1)?.split_once(':')?;
        if u16::from_str_radix(port, 16) != Ok(wanted_port) || columns.nth(1)? != LISTEN {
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
        Some(Self { ip: ip.to_canonical(), user: columns.nth(3)?.parse().ok()?, inode: columns.nth(1)?.parse().ok()? })
    }

    /// Only root can see an agent's file descriptors. For other callers, a socket belongs to the agent if its user
    /// opened it, and no process that they can inspect has it.
    fn belongs_to(&self, agent_pid: u32) -> bool {
        let entries = |dir: &Path| fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
        let socket = PathBuf::from(format!("socket:[{}]", self.inode));
        let has_socket = |process: &Path| entries(&process.join("fd")).flat_map(fs::read_link).any(|fd| fd == socket);
        let agent = PathBuf::from(format!("/proc/{agent_pid}"));
        let user = agent.metadata().map_or(rustix::process::geteuid().as_raw(), |process| process.uid());
        has_socket(&agent) || self.user == user && !entries(Path::new("/proc")).any(|process| has_socket(&process))
    }
}

/// Returns the sockets that listen on a TCP port.
pub fn on_port(port: u16) -> Vec<Listener> {
    let tables = ["/proc/net/tcp", "/proc/net/tcp6"].map(|path| fs::read_to_string(path).unwrap_or_default());
    tables.iter().flat_map(|table| table.lines()).filter_map(|row| Listener::parse(row, port)).collect()
}

/// Whether a socket that is bound to `listener` may accept the connections to `destination`.
pub fn may_accept(listener: IpAddr, destination: IpAddr) -> bool {
    listener == destination || listener.is_unspecified() && (listener.is_ipv6() || destination.is_ipv4())
}

/// Whether sockets on these two addresses cannot have the same port.
pub(crate) fn overlap(a: IpAddr, b: IpAddr) -> bool {
    may_accept(a, b) || may_accept(b, a)
}

/// Whether the agent with this process ID occupies an address, and no other program does.
pub(crate) fn is_used_only_by(addr: &Addr, agent_pid: u32) -> bool {
    match addr {
        Addr::Tcp(addr) => {
            let mut listeners = on_port(addr.port());
            listeners.retain(|listener| overlap(listener.ip, addr.ip()));
            !listeners.is_empty() && listeners.iter().all(|listener| listener.belongs_to(agent_pid))
        }
        Addr::Unix(path) => UnixStream::connect(path).is_ok_and(|stream| {
            let peer = rustix::net::sockopt::socket_peercred(stream);
            peer.is_ok_and(|peer| peer.pid.as_raw_pid().cast_unsigned() == agent_pid)
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
            let found = Listener::parse(&row, 8558).map(|found| (found.ip.to_string(), found.user, found.inode));
            assert_eq!(found, expected.map(|ip| (ip.to_owned(), 997, 69)), "{row}");
        }
    }
}
