//! Repeats a TLS handshake to find out why a server closed a connection.
//!
//! With TLS 1.3 a client sends its request before the server has checked the client's certificate. The client can then
//! miss the server's alert, because a write into a closed connection prevents further reads. This probe writes nothing
//! after the handshake and reads until the alert arrives.

use std::io::{self, Read as _};
use std::net::{TcpStream, ToSocketAddrs as _};
use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::ServerName;
use rustls::{AlertDescription, ClientConfig, ClientConnection, StreamOwned};

use super::Client;
use super::error_text::{self, TlsProblem};

/// The timeout for each step. A server that accepts the client sends nothing, so the probe then takes this long.
const STEP_TIMEOUT: Duration = Duration::from_secs(3);

/// A server that can be probed.
#[derive(Clone)]
pub struct Probe {
    host: String,
    port: u16,
    name: String,
    has_client_cert: bool,
    config: Arc<ClientConfig>,
}

impl std::fmt::Debug for Probe {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Probe").field("host", &self.host).field("port", &self.port).finish_non_exhaustive()
    }
}

impl Probe {
    /// Creates a probe with the TLS server name `name`. The flag specifies whether `config` has a client certificate.
    pub fn new(host: &str, port: u16, name: &str, has_client_cert: bool, config: &ClientConfig) -> Self {
        let strip_brackets = |host: &str| host.trim_matches(['[', ']']).to_owned();
        // The probe uses no protocol above TLS.
        let mut config = config.clone();
        config.alpn_protocols.clear();
        Self { host: strip_brackets(host), port, name: strip_brackets(name), has_client_cert, config: Arc::new(config) }
    }

    /// Creates a probe that skips verification, to detect whether a server uses TLS.
    pub fn without_verification(host: &str, port: u16) -> Option<Self> {
        let config = Client { verify: false, ..Client::default() }.config().ok()?;
        Some(Self::new(host, port, host, true, &config))
    }

    /// Returns why the server rejects the connection, or `None` if it accepts it or is unreachable. Blocks for a few
    /// seconds at most.
    pub fn diagnose(&self) -> Option<TlsProblem> {
        let error = self.read().err()?;
        error_text::tls_problem(&error, self.has_client_cert)
    }

    /// Whether the server uses TLS, even if it rejects this client.
    pub fn speaks_tls(&self) -> bool {
        self.handshake().map_or_else(
            |error| {
                error_text::tls_problem(&error, self.has_client_cert)
                    .is_some_and(|tls_problem| tls_problem != TlsProblem::ServerIsPlain)
            },
            |_| true,
        )
    }

    fn read(&self) -> io::Result<()> {
        let mut stream = self.handshake()?;
        stream.read(&mut [0; 1]).map(drop)
    }

    fn handshake(&self) -> io::Result<StreamOwned<ClientConnection, TcpStream>> {
        let name = ServerName::try_from(self.name.clone()).map_err(io::Error::other)?;
        let connection = ClientConnection::new(Arc::clone(&self.config), name).map_err(io::Error::other)?;
        let mut last_error = io::Error::from(io::ErrorKind::NotFound);
        for address in (self.host.as_str(), self.port).to_socket_addrs()? {
            match TcpStream::connect_timeout(&address, STEP_TIMEOUT) {
                Ok(socket) => {
                    socket.set_read_timeout(Some(STEP_TIMEOUT))?;
                    socket.set_write_timeout(Some(STEP_TIMEOUT))?;
                    let mut stream = StreamOwned::new(connection, socket);
                    while stream.conn.is_handshaking() {
                        stream.conn.complete_io(&mut stream.sock).map_err(|error| refine_error(error, &stream.conn))?;
                    }
                    return Ok(stream);
                }
                Err(error) => last_error = error,
            }
        }
        Err(last_error)
    }
}

/// Refines a generic handshake failure. TLS 1.2 has no alert for a missing client certificate, but a server that
/// presented its own has accepted all other parameters.
fn refine_error(error: io::Error, connection: &ClientConnection) -> io::Error {
    let is_generic = error_text::tls_problem(&error, true) == Some(TlsProblem::HandshakeFailure);
    if is_generic && connection.peer_certificates().is_some() {
        return io::Error::other(rustls::Error::AlertReceived(AlertDescription::BadCertificate));
    }
    error
}
