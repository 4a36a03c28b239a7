//! Errors of requests to Consul, with the texts of its Go client, which users and their alerts know.

use std::path::PathBuf;

/// Why Consul gave no answer. These texts never contain a token.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ConsulError {
    /// The settings cannot work.
    #[error("consul: {0}")]
    Settings(String),
    /// A file of the TLS settings.
    #[error("consul: cannot read {}: {why}", .path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The reason.
        why: String,
    },
    /// It cannot be reached. Retrying is sensible.
    #[error("cannot reach Consul at {address}: {why}")]
    Unreachable {
        /// As configured.
        address: String,
        /// The causes, joined.
        why: String,
        /// The connection was accepted and then closed.
        is_closed: bool,
    },
    /// It refused or failed.
    #[error("Unexpected response code: {status} ({body})")]
    Response {
        /// The HTTP status.
        status: u16,
        /// The text of the answer.
        body: String,
    },
    /// The answer is not what it should be.
    #[error("Consul's answer for {path} is not understood: {why}")]
    Answer {
        /// The path of the request.
        path: String,
        /// A description of the problem.
        why: String,
    },
    /// An answer of a server that knows no leader: it may be old, and is not used.
    #[error("Consul has no leader at the moment")]
    Leaderless,
    /// The token may not register the service.
    #[error("missing required Consul ACL: the token needs service:write for {service:?}: {why}")]
    Permission {
        /// The service.
        service: String,
        /// The text from Consul.
        why: String,
    },
    /// The answer may lack entries that the token may not read, and is not used.
    #[error(
        "Consul may hide data from this agent, because {} lacks {missing}; {}",
        if *.has_token { "its token" } else { "it has no token, and the anonymous token" },
        if *.has_token { "add that to the token's policy, or see `quorate task accept-hidden -help`" } else { "set `token` in `consul`, or CONSUL_HTTP_TOKEN" }
    )]
    Hidden {
        /// The rights, for people.
        missing: String,
        /// Whether the agent sends a token.
        has_token: bool,
    },
    /// The answer has shrunk as if rights had been withdrawn, and Consul may not admit it yet.
    #[error("Consul may have begun to hide data from this agent; waiting for its cache of ACLs to expire")]
    Suspect,
    /// Consul does not say which rights the token has.
    #[error("an empty or shrunken answer is not used, because POST /v1/internal/acl/authorize fails: {0}")]
    Rights(Box<ConsulError>),
    /// The question for the rights is not allowed, and nothing else proves them.
    #[error(
        "Consul may hide data from this agent: nothing proves {rights}, because POST /v1/internal/acl/authorize is \
         refused: {refusal}; allow that request, or see `quorate task accept-hidden -help`"
    )]
    Unproven {
        /// The rights, for people.
        rights: String,
        /// The answer to the question.
        refusal: Box<ConsulError>,
    },
    /// One of the services of a regexp cannot be read.
    #[error("service {0:?}: {1}")]
    Service(String, Box<ConsulError>),
    /// A check of this agent's access took too long.
    #[error("Consul does not answer within {} seconds", .0.as_secs())]
    Timeout(std::time::Duration),
    /// The request was not sent, because the watches have used their share of this open-file limit.
    #[error("the Consul watches need too many open files for this agent's limit of {0}")]
    OpenFiles(u64),
    /// The query itself is invalid.
    #[error("invalid query: {0}")]
    Query(String),
}

impl ConsulError {
    /// Whether Consul has answered, and only the doubt about the token's rights holds the answer back.
    pub fn is_hidden(&self) -> bool {
        matches!(self, Self::Hidden { .. } | Self::Suspect | Self::Rights(_) | Self::Unproven { .. })
    }

    /// Whether the same request fails again until somebody changes something.
    pub fn is_lasting(&self) -> bool {
        matches!(self, Self::Response { status: 400, .. } | Self::Query(_) | Self::Settings(_) | Self::OpenFiles(_))
    }

    /// Whether Consul may have refused the connection because this machine has too many. It closes the connection, and
    /// often answers 429 before that. Its limit of requests has the same status but another text. A connection that
    /// the agent cannot afford has the same remedy.
    pub(super) fn is_refused_connection(&self) -> bool {
        match self {
            Self::Unreachable { is_closed, .. } => *is_closed,
            Self::Response { status: 429, body } => !body.contains("rate limit exceeded"),
            Self::OpenFiles(_) => true,
            _ => false,
        }
    }
}
