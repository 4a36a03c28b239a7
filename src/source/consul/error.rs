//! Consul request errors. The wording follows Consul's Go client, which users and their alerts rely on.

use std::path::PathBuf;
use std::sync::Arc;

use quorate_core::definition::{Data, Limit, QueryFault};

/// The reason that a Consul request failed. The messages never contain a token.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ConsulError {
    /// The settings are invalid.
    #[error("consul: {0}")]
    Settings(String),
    /// A TLS file is unreadable.
    #[error("consul: cannot read {}: {why}", .path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The reason.
        why: String,
    },
    /// Consul is unreachable. The request can be retried.
    #[error("cannot reach Consul at {address}: {why}")]
    Unreachable {
        /// The configured address.
        address: String,
        /// The causes, joined.
        why: String,
        /// The connection was accepted and then closed.
        is_closed: bool,
    },
    /// Consul returned an error status.
    #[error("Unexpected response code: {status} ({body})")]
    Response {
        /// The HTTP status.
        status: u16,
        /// The response body.
        body: String,
    },
    /// The response is malformed.
    #[error("invalid response from Consul for {path}: {why}")]
    InvalidResponse {
        /// The path of the request.
        path: String,
        /// A description of the problem.
        why: String,
    },
    /// The server has no known leader, so its response may be stale and is ignored.
    #[error("Consul has no leader at the moment")]
    Leaderless,
    /// The token may not register the service.
    #[error("missing required Consul ACL: the token needs service:write for {service:?}: {why}")]
    Permission {
        /// The service.
        service: String,
        /// Consul's error message.
        why: String,
    },
    /// The response is ignored, because ACLs may have filtered out entries.
    #[error(
        "Consul ACLs may be filtering results for this agent, because {} is missing {missing}; {}",
        describe_token(*.has_token),
        if *.has_token { "add that to the token's policy, or see `quorate task accept-hidden -help`" } else { "set `token` in `consul`, or CONSUL_HTTP_TOKEN" }
    )]
    HiddenByAcl {
        /// A human-readable list of the missing permissions.
        missing: String,
        /// Whether the agent sends a token.
        has_token: bool,
    },
    /// The response shrank as if permissions were revoked, and Consul may not report the revocation yet.
    #[error("Consul ACLs may have started filtering results for this agent; waiting for the ACL cache to expire")]
    AclFilteringSuspected,
    /// The token's permissions could not be checked.
    #[error("ignoring an empty or smaller response, because POST /v1/internal/acl/authorize failed: {0}")]
    PermissionCheck(Box<ConsulError>),
    /// The permission check is blocked, and there is no other evidence of the permissions.
    #[error(
        "Consul ACLs may be filtering results for this agent: cannot verify {rights}, because POST \
         /v1/internal/acl/authorize was rejected: {refusal}; allow that request, or see `quorate task \
         accept-hidden -help`"
    )]
    UnverifiedPermissions {
        /// A human-readable list of the unverified permissions.
        rights: String,
        /// The error from the permission check.
        refusal: Box<ConsulError>,
    },
    /// This response is withheld, because Consul may have lost its data.
    #[error(
        "Consul's index went backward and entries are missing, as after a restore or data loss; waiting up to 5 minutes \
         for them to return"
    )]
    IndexFell(Arc<Data>),
    /// A service that matches a regexp cannot be read.
    #[error("service {0:?}: {1}")]
    Service(String, Box<ConsulError>),
    /// An access check timed out.
    #[error("Consul did not respond within {} seconds", .0.as_secs())]
    Timeout(std::time::Duration),
    /// The request was not sent, because the watches have used their share of this open-file limit.
    #[error("the Consul watches need too many open files for this agent's limit of {0}")]
    OpenFileLimit(u64),
    /// The query itself is invalid.
    #[error("invalid query: {0}")]
    Query(String),
}

/// Returns the subject of a sentence about an agent's missing permissions.
pub(super) fn describe_token(has_token: bool) -> &'static str {
    if has_token { "its token" } else { "it has no token, and the anonymous token" }
}

impl ConsulError {
    /// Whether Consul responded, and the response is withheld only because the token's permissions are in doubt.
    pub fn is_withheld_by_acl(&self) -> bool {
        matches!(
            self,
            Self::HiddenByAcl { .. }
                | Self::AclFilteringSuspected
                | Self::PermissionCheck(_)
                | Self::UnverifiedPermissions { .. }
        )
    }

    /// Whether retries will keep failing until an operator intervenes.
    pub fn is_permanent(&self) -> bool {
        matches!(self, Self::Response { status: 400, .. } | Self::Query(_) | Self::Settings(_) | Self::OpenFileLimit(_))
    }

    /// Whether no response arrived from Consul, although nothing rejected the request.
    pub(super) fn is_unanswered(&self) -> bool {
        match self {
            Self::Unreachable { is_closed, .. } => !is_closed,
            Self::Timeout(_) | Self::Response { status: 504, .. } => true,
            Self::Service(_, cause) | Self::PermissionCheck(cause) => cause.is_unanswered(),
            _ => false,
        }
    }

    /// Returns the limit that this error points to.
    pub fn limit(&self) -> Option<Limit> {
        match self {
            Self::Unreachable { why, .. } => Limit::of_connection_error(why),
            Self::Response { status, body } => Limit::of_response(*status, body),
            Self::File { why, .. } => Limit::of_system_error(why),
            Self::OpenFileLimit(_) => Some(Limit::OpenFiles),
            Self::Service(_, cause)
            | Self::PermissionCheck(cause)
            | Self::UnverifiedPermissions { refusal: cause, .. } => cause.limit(),
            _ => None,
        }
    }

    /// Returns the fault of a query that failed with this error.
    pub(super) fn to_fault(&self) -> QueryFault {
        QueryFault {
            message: self.to_string(),
            may_be_filtered: self.is_withheld_by_acl(),
            incomplete_data: if let Self::IndexFell(data) = self { Some(Arc::clone(data)) } else { None },
            limit: self.limit(),
        }
    }

    /// Whether Consul or a proxy rejected the request because of a rate limit.
    pub(super) fn is_rate_limit(&self) -> bool {
        matches!(self, Self::Response { .. }) && self.limit() == Some(Limit::RequestRate)
    }

    /// Whether this machine may have hit Consul's connection limit. Consul then closes the connection, often after
    /// a 429. Its rate limits use the same status with a different message or none, and a proxy's 429 can mean either.
    /// The agent's own open-file limit is included, because the remedy is the same.
    pub(super) fn is_connection_limit(&self) -> bool {
        match self {
            Self::Unreachable { is_closed, .. } => *is_closed,
            Self::Response { status: 429, body } => !body.is_empty() && !body.contains("rate limit exceeded"),
            Self::OpenFileLimit(_) => true,
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_of_a_fault_is_that_of_its_innermost_cause() {
        let rejected = |status| Box::new(ConsulError::Response { status, body: String::new() });
        for (error, limit) in [
            (ConsulError::Service("web".to_owned(), rejected(429)), Some(Limit::RequestRate)),
            (ConsulError::PermissionCheck(rejected(429)), Some(Limit::RequestRate)),
            (ConsulError::Service("too many requests".to_owned(), rejected(500)), None),
            (ConsulError::OpenFileLimit(64), Some(Limit::OpenFiles)),
        ] {
            assert_eq!(error.to_fault().limit, limit, "{error}");
        }
    }
}
