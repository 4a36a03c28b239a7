//! Finds the admin socket of this host's agent, for a command that has no address and cannot use the default one.

use std::io::ErrorKind;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use quorate_api::USE_TOKEN_HEADER;
use quorate_config::{ADMIN_SOCKET, AdminSocket, DATA_DIR};

use super::connection::Connection;
use super::loopback::TrustedLoopback;
use crate::cli::address::Address;
use crate::cli::client_error::ClientError;
use crate::cli::token_source::Token;

/// The configuration directory of the systemd unit.
const CONFIG_DIR: &str = "/etc/quorate";
/// The working directory of the systemd unit, and the data directory that `config init` writes.
const SERVICE_DIR: &str = "/var/lib/quorate";

/// Connects to the local agent. A caller with credentials is still limited to their role.
///
/// `cause` is the error from the default address. It is returned if this host has no agent.
pub(super) fn connect(address: &Address, token: Option<&Token>, cause: ClientError) -> Result<Connection, ClientError> {
    let problem = match find_socket() {
        Ok(None) => match trusted_loopback().and_then(|loopback| loopback.skipped_user()) {
            Some(user) => {
                format!("the program on that port was skipped because it belongs to user {user}: start the agent")
            }
            None => return Err(cause),
        },
        Err(path) => format!("only root and the agent's user may use {}: run this command with sudo", path.display()),
        Ok(Some(_)) if token.is_none() && address.tls_options()?.identity.is_some() => {
            "the local agent's socket cannot check a client certificate: run this command without one".to_owned()
        }
        Ok(Some(path)) => {
            let agent = Connection::new(&format!("unix://{}", path.display()), address, token)?;
            return Ok(if token.is_some() { agent.with_header(USE_TOKEN_HEADER, "true") } else { agent });
        }
    };
    let advice =
        format!("{problem},\nor set QUORATE_HTTP_ADDR to the agent's API address and QUORATE_CACERT to its CA");
    Err(ClientError::NotSent { cause: Box::new(cause), advice })
}

/// Finds a socket on which an agent is listening. Fails with the socket's path if permission is denied.
pub(in crate::cli) fn find_socket() -> Result<Option<PathBuf>, PathBuf> {
    let mut denied_path = None;
    for path in socket_paths(configured_socket()) {
        match UnixStream::connect(&path) {
            Ok(_) => return Ok(Some(path)),
            Err(error) if error.kind() == ErrorKind::PermissionDenied => denied_path = denied_path.or(Some(path)),
            Err(_) => {}
        }
    }
    denied_path.map_or(Ok(None), Err)
}

/// Returns the resolver for the default address if this host's agent has an admin socket or uses access control, even
/// while it is stopped.
pub(super) fn trusted_loopback() -> Option<TrustedLoopback> {
    let configured = configured_socket();
    let has_access_control = configured.has_access_control.unwrap_or_else(|| Path::new(SERVICE_DIR).exists());
    let admin_sockets = socket_paths(configured);
    (has_access_control || admin_sockets.iter().any(|path| path.exists())).then_some(TrustedLoopback { admin_sockets })
}

/// Lists the default locations first, so that a configuration error does not hide a running agent.
fn socket_paths(configured: AdminSocket) -> Vec<PathBuf> {
    let service_dir = Path::new(SERVICE_DIR);
    vec![service_dir.join(ADMIN_SOCKET), service_dir.join(DATA_DIR).join(ADMIN_SOCKET), configured.path]
}

fn configured_socket() -> AdminSocket {
    AdminSocket::read(Path::new(CONFIG_DIR), Path::new(SERVICE_DIR))
}
