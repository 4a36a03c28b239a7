//! TCP keepalive: detects that the other end of a connection is gone.

use std::time::Duration;

use rustix::net::sockopt;
use tokio::net::TcpStream;

/// How long sent bytes may remain unacknowledged, or the peer's window closed, before the peer is considered dead.
const PEER_TIMEOUT: Duration = Duration::from_secs(30);

/// Lets the kernel close a connection whose peer is gone or does not read.
pub fn set_keepalive(stream: &TcpStream) {
    set_peer_timeout(stream, PEER_TIMEOUT);
}

/// Like `set_keepalive`, with a custom timeout for unacknowledged bytes.
pub fn set_peer_timeout(stream: &TcpStream, timeout: Duration) {
    let millis = u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX);
    let outcome = sockopt::set_socket_keepalive(stream, true)
        .and_then(|()| sockopt::set_tcp_keepidle(stream, PEER_TIMEOUT))
        .and_then(|()| sockopt::set_tcp_user_timeout(stream, millis));
    if let Err(error) = outcome {
        tracing::debug!(%error, "failed to set connection timeouts");
    }
}

/// Lets the kernel close even an idle connection when its peer has not responded for `timeout`.
pub fn enable_keepalive(stream: &TcpStream, timeout: Duration) {
    const INTERVAL: Duration = Duration::from_secs(2);
    set_peer_timeout(stream, timeout);
    let outcome =
        sockopt::set_tcp_keepidle(stream, INTERVAL).and_then(|()| sockopt::set_tcp_keepintvl(stream, INTERVAL));
    if let Err(error) = outcome {
        tracing::debug!(%error, "failed to set keepalive probe interval");
    }
}
