//! Keeps other users of the host out of a cluster that has no gossip encryption key.

use std::io;
use std::net::SocketAddr;
use std::sync::Once;

use quorate_base::socket_owner::{self, TrustedUsers};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tracing::warn;

use super::CONNECT_TIMEOUT;

/// Opens a TCP connection to an agent, unless an untrusted user listens there.
pub(super) async fn connect(to: SocketAddr, trusted_users: TrustedUsers) -> io::Result<TcpStream> {
    check(trusted_users, || socket_owner::of_listener(to))?;
    timeout(CONNECT_TIMEOUT, TcpStream::connect(to)).await?
}

/// Fails if the client of an accepted connection is an untrusted user.
pub(super) fn check_client(stream: &TcpStream, trusted_users: TrustedUsers) -> io::Result<()> {
    check(trusted_users, || socket_owner::of_client(stream))
}

fn check(trusted_users: TrustedUsers, find_owner: impl FnOnce() -> io::Result<Option<u32>>) -> io::Result<()> {
    static FIRST_REJECTION: Once = Once::new();
    if trusted_users == TrustedUsers::All {
        return Ok(());
    }
    let reason = match find_owner() {
        Ok(Some(uid)) if socket_owner::is_root_or_self(uid) => return Ok(()),
        Ok(Some(uid)) => format!("the other end belongs to uid {uid}"),
        // The other agent is not running, or has just closed the connection.
        Ok(None) => return Err(io::ErrorKind::ConnectionRefused.into()),
        Err(error) if error.kind() == io::ErrorKind::NotConnected => return Err(error),
        Err(error) => format!("failed to look up the user at the other end: {error}"),
    };
    FIRST_REJECTION.call_once(|| {
        warn!(
            "refused a control connection: {reason}. Without a gossip encryption key, an agent trusts only root and \
             its own user. To run agents as different users, set encrypt_file to a key from `quorate keygen` on each"
        );
    });
    Err(io::Error::new(io::ErrorKind::PermissionDenied, reason))
}
