//! API client errors and their messages.

use quorate_api::bodies::{ErrorCause, ErrorCode};
use quorate_base::tls::TlsProblem;
use reqwest::StatusCode;

use super::color::clean_lines;
use super::tls::explain;
use super::token_source::TokenError;

/// Why a request to an agent failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum ClientError {
    /// The connection was refused. The request had no effect.
    #[error(
        "no agent is listening at {0}: connection refused\ncheck that the agent is running and that \
         -http-addr matches its API address"
    )]
    ConnectionRefused(String),
    /// The connection failed for another reason, such as an unknown host. The request had no effect.
    #[error("cannot reach {0}: {1}")]
    ConnectFailed(String, String),
    /// The connection was lost or the request timed out.
    #[error("cannot reach {0}: {1}")]
    Unreachable(String, String),
    /// Neither the address nor any of its fallbacks can be used. No agent got the request.
    #[error("{cause}\n{advice}")]
    NotSent {
        /// Why the address failed.
        cause: Box<Self>,
        /// Why the fallbacks failed, and what to do.
        advice: String,
    },
    /// The address has an unsupported scheme.
    #[error(
        "{0}: an agent address must start with http://, https:// or unix://, such as http://localhost:8558 \
         or unix:///run/quorate.sock"
    )]
    UnsupportedScheme(String),
    /// The TLS files or settings are invalid. Nothing was sent.
    #[error("{0}")]
    InvalidSetting(String),
    /// The token cannot be used. Nothing was sent.
    #[error(transparent)]
    Token(#[from] TokenError),
    /// Only one side uses TLS, or certificate verification failed. The request had no effect.
    #[error("cannot connect to {0}: {message}", message = explain(*.1))]
    Tls(String, TlsProblem),
    /// The agent returned an error response.
    #[error("request returned {} status code with error: {message}{hint}", .status.as_u16())]
    Api {
        /// HTTP status.
        status: StatusCode,
        /// The machine-readable error code.
        code: ErrorCode,
        /// Why the agent did nothing, if another agent may serve the request.
        cause: Option<ErrorCause>,
        /// The error message from the response.
        message: String,
        /// The request ID in the agent's log.
        request_id: Option<String>,
        /// A hint on a separate line; may be empty.
        hint: String,
        /// Details of a revision that was stored despite the error.
        change: Option<Box<serde_json::Value>>,
    },
    /// The response is not a valid API response.
    #[error("unexpected response from {0}: {1}")]
    InvalidResponse(String, String),
}

impl ClientError {
    /// Whether the agent returned this error code.
    pub(super) fn has_code(&self, expected: ErrorCode) -> bool {
        matches!(self, Self::Api { code, .. } if *code == expected)
    }

    /// Whether the connection was refused and no fallback responded.
    pub(super) fn is_connection_refused(&self) -> bool {
        match self {
            Self::NotSent { cause, .. } => cause.is_connection_refused(),
            other => matches!(other, Self::ConnectionRefused(_)),
        }
    }

    /// Whether a failover or an agent restart can cause this error, including behind a proxy.
    pub(super) fn is_transient(&self) -> bool {
        match self {
            Self::NotSent { cause, .. } => cause.is_transient(),
            Self::Api { status, .. } => matches!(status.as_u16(), 502..=504),
            other => matches!(other, Self::ConnectionRefused(_) | Self::ConnectFailed(..) | Self::Unreachable(..)),
        }
    }

    /// Whether the agent did nothing for this reason.
    pub(super) fn has_cause(&self, expected: ErrorCause) -> bool {
        matches!(self, Self::Api { cause, .. } if *cause == Some(expected))
    }

    /// Formats the error as CTS does when it fails to create or delete a task.
    pub(super) fn to_cts_message(&self) -> String {
        let Self::Api { status, message, request_id, hint, .. } = self else { return self.to_string() };
        let id = request_id.as_ref().map_or_else(String::new, |id| format!(" (Request ID: {})", clean_lines(id)));
        format!("{status}: {message}, see logs for more details{id}{hint}")
    }
}
