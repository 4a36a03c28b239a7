//! Who listens on an address of this machine, according to the kernel.

use std::net::IpAddr;
use std::os::unix::net::UnixStream;

use procfs::net::{self, TcpState};
use procfs::process::{FDTarget, Process, all_processes};
use quorate_api::Addr;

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
    /// Only root can see an agent's file descriptors. For other callers, a socket belongs to the agent if its user
    /// opened it, and no process that they can inspect has it.
    fn belongs_to(&self, agent_pid: u32) -> bool {
        let has_socket = |process: &Process| {
            let mut fds = process.fd().into_iter().flatten().flatten();
            fds.any(|fd| matches!(fd.target, FDTarget::Socket(inode) if inode == self.inode))
        };
        let agent = Process::new(agent_pid.cast_signed()).ok();
        let user = agent.as_ref().and_then(|agent| agent.uid().ok()).unwrap_or(rustix::process::geteuid().as_raw());
        agent.as_ref().is_some_and(has_socket)
            || self.user == user && !all_processes().into_iter().flatten().flatten().any(|other| has_socket(&other))
    }
}

/// Returns the sockets that listen on a TCP port.
pub fn on_port(port: u16) -> Vec<Listener> {
    let sockets = [net::tcp(), net::tcp6()].into_iter().flatten().flatten();
    sockets
        .filter(|socket| socket.state == TcpState::Listen && socket.local_address.port() == port)
        .map(|socket| Listener { ip: socket.local_address.ip().to_canonical(), user: socket.uid, inode: socket.inode })
        .collect()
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
    fn listeners_are_read_from_both_socket_tables() {
        for (bound, expected) in [("127.0.0.1", "127.0.0.1"), ("::1", "::1"), ("::ffff:127.0.0.1", "127.0.0.1")] {
            let Ok(socket) = std::net::TcpListener::bind((bound, 0)) else {
                assert!(bound.contains(':'), "only IPv6 may be unavailable");
                continue;
            };
            let address = socket.local_addr().unwrap();
            let _connection = std::net::TcpStream::connect(address).unwrap();
            let mut found = on_port(address.port());
            found.retain(|listener| listener.ip.to_string() == expected);
            let [listener] = &found[..] else { panic!("{bound}: {found:?}") };
            assert_eq!(listener.user, rustix::process::geteuid().as_raw());
            assert!(listener.belongs_to(std::process::id()));
            assert!(!listener.belongs_to(std::os::unix::process::parent_id()));
        }
    }
}
