//! The identity that a caller has proved.

use std::fmt;

use quorate_proto::bincode_derive::{Decode, Encode};

use super::token::TokenHash;

/// How many names of a certificate are read.
pub const NAMES_MAX: usize = 16;
/// The longest name that is read, in bytes. Longer names are ignored.
pub const NAME_MAX: usize = 256;

/// The identity of a caller. Agents send each other this identity, never a role; the answering agent looks up the role.
#[derive(Debug, Clone, PartialEq, Eq, Default, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub enum Identity {
    /// The caller has proved no identity.
    #[default]
    Anonymous,
    /// The caller showed a token.
    Token(TokenIdentity),
    /// The caller's certificate was signed by an authority that the agent trusts. The names are the common name, if
    /// there is one, and the alternative names.
    Certificate(Vec<String>),
    /// The caller used a Unix socket of the agent. The kernel gives its user id.
    Socket {
        /// User id of the connected process.
        uid: u32,
        /// Its name, when the machine knows it.
        user: Option<String>,
        /// Over `admin.sock` in the data directory: the local administrator.
        admin: bool,
    },
    /// Another agent, with a request of its own. Clients never have this identity.
    Member,
}

/// A token as it was shown.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[bincode(crate = "quorate_proto::bincode_derive")]
pub struct TokenIdentity {
    /// Its hash, by which it is looked up.
    pub hash: TokenHash,
    /// Its accessor; empty if this agent does not know the token.
    pub accessor: String,
    /// Its description; may be empty too.
    pub description: String,
}

impl Identity {
    /// Whether the caller is anonymous.
    pub fn is_anonymous(&self) -> bool {
        matches!(self, Self::Anonymous)
    }

    /// One word for the kind of identity.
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

/// For people, in logs, events and answers. The text contains no secret.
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
