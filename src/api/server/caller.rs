//! Identifies the caller by its connection and by its request.
//!
//! User names come from `/etc/passwd` instead of `nix::unistd::User`. The lookup runs on the HTTP thread for each local
//! connection, and libc could wait there for an unreachable LDAP server.

use std::fs;

use actix_web::HttpRequest;
use quorate_agent::handle::Caller;
use quorate_base::socket_owner::{self, TrustedUsers};
use quorate_base::tls;
use quorate_core::access::{Identity, NAME_MAX, NAMES_MAX, UNKNOWN_UID};

use super::stream::Stream;
use crate::{ApiContext, USE_TOKEN_HEADER};

/// The file with the names of the machine's users.
const PASSWD_PATH: &str = "/etc/passwd";

/// The identity that a connection proves. It is read once, when the connection is accepted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum PeerCredential {
    /// No identity.
    Anonymous,
    /// A certificate that the handshake has checked, with these names.
    Certificate(Vec<String>),
    /// The user at the other end of a Unix socket, or an untrusted user on the loopback, as the kernel reports it.
    User(u32, Option<String>),
}

impl PeerCredential {
    /// Reads the identity from a connection.
    pub(crate) fn from_connection(connection: &Stream, trusted_users: TrustedUsers) -> Self {
        if let (TrustedUsers::RootAndSelf, Some(stream)) = (trusted_users, connection.tcp()) {
            let uid = socket_owner::of_client(stream).ok().flatten().unwrap_or(UNKNOWN_UID);
            // A trusted user stays anonymous, so that it does not bypass a leader's `access` block.
            return if socket_owner::is_root_or_self(uid) { Self::Anonymous } else { Self::user(uid) };
        }
        match connection {
            Stream::Local(stream) => stream.peer_cred().map_or(Self::Anonymous, |peer| Self::user(peer.uid())),
            Stream::Tls(stream) => match stream.get_ref().1.peer_certificates().and_then(<[_]>::first) {
                Some(certificate) => Self::Certificate(valid_names(tls::names(certificate))),
                None => Self::Anonymous,
            },
            Stream::Plain(_) => Self::Anonymous,
        }
    }

    fn user(uid: u32) -> Self {
        Self::User(uid, lookup_user_name(&fs::read_to_string(PASSWD_PATH).unwrap_or_default(), uid))
    }
}

/// Keeps only names that can be logged and compared.
fn valid_names(names: Vec<String>) -> Vec<String> {
    let is_valid = |name: &String| name.len() <= NAME_MAX && !name.is_empty() && !name.chars().any(char::is_control);
    names.into_iter().filter(is_valid).take(NAMES_MAX).collect()
}

/// Looks up a user name by UID in the contents of a `passwd(5)` file.
fn lookup_user_name(passwd: &str, uid: u32) -> Option<String> {
    let lines = passwd.lines().map(|line| line.split(':').collect::<Vec<_>>());
    let mut matching_entries = lines.filter(|fields| fields.get(2).and_then(|text| text.parse().ok()) == Some(uid));
    matching_entries.find_map(|fields| fields.first().filter(|name| !name.is_empty()).map(|name| (*name).to_owned()))
}

/// Whether the request came over the admin socket, and does not ask to be limited to its token.
pub(super) fn is_local_administrator(request: &HttpRequest, context: &ApiContext) -> bool {
    context.is_admin_socket && !request.headers().contains_key(USE_TOKEN_HEADER)
}

/// Identifies the caller from the connection alone, without its token.
pub(crate) fn identify(request: &HttpRequest, context: &ApiContext) -> Caller {
    let agent = context.handle.snapshots.cluster.borrow().view.observer.as_str().to_owned();
    let address = request.peer_addr().map_or_else(|| "a local socket".to_owned(), |peer| peer.to_string());
    let identity = match request.conn_data::<PeerCredential>() {
        None | Some(PeerCredential::Anonymous) => Identity::Anonymous,
        Some(PeerCredential::Certificate(names)) => Identity::Certificate(names.clone()),
        Some(PeerCredential::User(uid, user)) => {
            Identity::Socket { uid: *uid, user: user.clone(), admin: is_local_administrator(request, context) }
        }
    };
    Caller { address, agent, identity }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_names_are_looked_up_by_uid() {
        let passwd = "root:x:0:0:root:/root:/bin/sh\n# a comment\nweb:x:33:33::/:\n:x:7:7::/:\nwww:x:33:33::/:\n";
        assert_eq!(lookup_user_name(passwd, 0).as_deref(), Some("root"));
        assert_eq!(lookup_user_name(passwd, 33).as_deref(), Some("web"));
        assert_eq!(
            (lookup_user_name(passwd, 7), lookup_user_name(passwd, 1), lookup_user_name("", 0)),
            (None, None, None)
        );
    }

    #[test]
    fn names_that_are_unsafe_to_log_are_dropped() {
        let names = ["ops", "a\nb", ""].map(str::to_owned).into_iter().chain(["x".repeat(257)]);
        assert_eq!(valid_names(names.collect()), ["ops"]);
        assert_eq!(valid_names(vec!["n".to_owned(); 99]).len(), NAMES_MAX);
    }
}
