//! The API listener: a TCP address or a Unix socket.
//!
//! Write access to the socket file grants control of every task, so only its owner has it. The agent replaces a stale
//! socket left by a killed agent, but not one that another process is listening on.

use std::io;
use std::net::TcpListener;
use std::os::unix::fs::FileTypeExt as _;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;

use quorate_base::listener::Addr;
use rustix::fs::Mode;
use rustix::net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType};

use crate::limits;

/// A bound listener.
#[derive(Debug)]
pub(crate) enum Listener {
    Tcp(TcpListener),
    Unix(UnixListener),
}

impl Listener {
    /// Binds the listener, and returns it with the address that it was bound to.
    pub(crate) fn bind(addr: &Addr) -> io::Result<(Self, Addr)> {
        match addr {
            Addr::Tcp(addr) => {
                let listener = TcpListener::bind(addr)?;
                // Sets our own limit of queued connections.
                rustix::net::listen(&listener, limits::BACKLOG)?;
                let addr = listener.local_addr()?;
                Ok((Self::Tcp(listener), Addr::Tcp(addr)))
            }
            Addr::Unix(path) => {
                if let SocketState::Stale = socket_state(path)? {
                    std::fs::remove_file(path)?;
                }
                Ok((Self::Unix(bind(path)?), addr.clone()))
            }
        }
    }
}

/// Checks whether it is possible to listen here, without changing anything.
pub fn check(addr: &Addr) -> io::Result<()> {
    match addr {
        Addr::Tcp(addr) => TcpListener::bind(addr).map(drop),
        Addr::Unix(path) => {
            socket_state(path)?;
            let parent = path.parent().unwrap_or(Path::new("/"));
            if parent.is_dir() {
                return rustix::fs::access(parent, rustix::fs::Access::WRITE_OK).map_err(io::Error::from);
            }
            Err(io::Error::new(io::ErrorKind::NotFound, format!("directory {} does not exist", parent.display())))
        }
    }
}

/// Whether an agent that exited left a socket behind.
enum SocketState {
    Stale,
    /// There is no socket.
    Absent,
}

fn socket_state(path: &Path) -> io::Result<SocketState> {
    let meta = match std::fs::symlink_metadata(path) {
        Ok(meta) => meta,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(SocketState::Absent),
        Err(error) => return Err(error),
    };
    if !meta.file_type().is_socket() {
        return Err(io::Error::new(
            io::ErrorKind::AlreadyExists,
            "a file exists there that is not a socket; it is not replaced",
        ));
    }
    match UnixStream::connect(path) {
        Ok(_) => Err(io::Error::new(io::ErrorKind::AddrInUse, "another process listens on it")),
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => Ok(SocketState::Stale),
        Err(error) => Err(error),
    }
}

/// Sets the mode before the socket has a name, so that other users can never connect.
fn bind(path: &Path) -> io::Result<UnixListener> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = rustix::net::socket_with(AddressFamily::UNIX, SocketType::STREAM, flags, None)?;
    rustix::fs::fchmod(&socket, Mode::RUSR | Mode::WUSR)?;
    rustix::net::bind(&socket, &SocketAddrUnix::new(path)?)?;
    rustix::net::listen(&socket, limits::BACKLOG)?;
    Ok(UnixListener::from(socket))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn a_socket_is_private_and_a_stale_one_is_removed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("api.sock");
        let addr: Addr = format!("unix://{}", path.display()).parse().unwrap();
        check(&addr).unwrap();
        assert!(!path.exists(), "a check changes nothing");
        let (listener, at) = Listener::bind(&addr).unwrap();
        assert_eq!(at, addr);
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        for refused in [Listener::bind(&addr).map(drop), check(&addr)] {
            assert_eq!(refused.unwrap_err().kind(), io::ErrorKind::AddrInUse);
        }
        drop(listener);
        assert!(path.exists());
        check(&addr).unwrap();
        drop(Listener::bind(&addr).unwrap());
        std::fs::remove_file(&path).unwrap();
        std::fs::write(&path, "precious").unwrap();
        assert!(Listener::bind(&addr).is_err() && check(&addr).is_err());
        assert_eq!(std::fs::read(&path).unwrap(), b"precious");
        let none = Addr::Unix(dir.path().join("none/api.sock"));
        assert!(check(&none).unwrap_err().to_string().contains("does not exist"));
    }
}
