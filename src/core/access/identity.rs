//! Authenticated caller identities.

use std::fmt;

use quorate_proto::bincode_derive::{Decode, Encode};

use super::token::TokenHash;

/// Maximum number of names to read from a certificate.
pub const NAMES_MAX: usize = 16;
/// Maximum length of a certificate name, in bytes. Longer names are ignored.
pub const NAME_MAX: usize = 256;
/// Stands for a socket whose owner the kernel did not report. No user can have this ID.
pub const UNKNOWN_UID: u32 = u32::MAX;

/// A caller's identity. Agents forward the identity, never a role; the agent that serves the request looks up the role.
#[derive(Debug, Clone, PartialEq, Eq, Default, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub enum Identity {
    /// The caller is not authenticated.
    #[default]
    Anonymous,
    /// The caller presented a token.
    Token(TokenIdentity),
    /// The caller presented a certificate signed by a trusted CA. Contains the common name, if any, and the subject
    /// alternative names.
    Certificate(Vec<String>),
    /// The caller connected to one of the agent's Unix sockets, or is a [local reader](super::Caller::is_local_reader).
    /// The kernel reports the user ID.
    Socket {
        /// User ID of the connected process, or [`UNKNOWN_UID`].
        uid: u32,
        /// The username, if it can be resolved locally.
        user: Option<String>,
        /// Whether the caller used `admin.sock` in the data directory, which makes it the local administrator.
        admin: bool,
    },
    /// Another agent, acting on its own behalf. Clients never have this identity.
    Member,
}

/// A token that a caller presented.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub struct TokenIdentity {
    /// The hash used to look up the token.
    pub hash: TokenHash,
    /// The token's accessor. Empty if the token is unknown to this agent.
    pub accessor: String,
    /// The token's description. May be empty.
    pub description: String,
}

impl Identity {
    /// Whether the caller is anonymous.
    pub fn is_anonymous(&self) -> bool {
        matches!(self, Self::Anonymous)
    }

    /// Returns a one-word label for the kind of identity.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Anonymous => "anonymous",
            Self::Token(_) => "token",
            Self::Certificate(_) => "certificate",
            Self::Socket { .. } => "socket",
            Self::Member => "agent",
        }
    }
}

/// Human-readable form for logs, events and responses. Contains no secrets.
impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Anonymous => f.write_str("anonymous"),
            Self::Token(TokenIdentity { accessor, .. }) if accessor.is_empty() => f.write_str("an unknown token"),
            Self::Token(TokenIdentity { accessor, description, .. }) if description.is_empty() => {
                write!(f, "token {accessor}")
            }
            Self::Token(TokenIdentity { accessor, description, .. }) => write!(f, "token {accessor} ({description})"),
            Self::Certificate(names) => {
                write!(f, "certificate {}", names.first().map_or("without a name", String::as_str))
            }
            Self::Socket { uid: UNKNOWN_UID, .. } => f.write_str("an unidentified local user"),
            Self::Socket { uid, user: Some(user), .. } => write!(f, "local user {user} (uid {uid})"),
            Self::Socket { uid, user: None, .. } => write!(f, "local user with uid {uid}"),
            Self::Member => f.write_str("another agent"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::token::Secret;
    use super::*;

    #[test]
    fn an_identity_is_displayed_without_secrets() {
        let secret = Secret::new([0xab; 32]);
        let token = |accessor: &str, description: &str| {
            Identity::Token(TokenIdentity {
                hash: secret.hash(),
                accessor: accessor.to_owned(),
                description: description.to_owned(),
            })
        };
        let socket = |user: Option<&str>| Identity::Socket { uid: 7, user: user.map(str::to_owned), admin: true };
        for (identity, shown) in [
            (Identity::Anonymous, "anonymous"),
            (token("", ""), "an unknown token"),
            (token("1f2e", ""), "token 1f2e"),
            (token("1f2e", "deploy"), "token 1f2e (deploy)"),
            (Identity::Certificate(vec!["ops".to_owned(), "x".to_owned()]), "certificate ops"),
            (socket(Some("root")), "local user root (uid 7)"),
            (socket(None), "local user with uid 7"),
        ] {
            assert_eq!(identity.to_string(), shown);
            let debug = format!("{identity:?}");
            assert!(!debug.contains("abab") && !debug.contains(&secret.hash().to_hex()), "{debug}");
        }
    }
}
