//! Errors of requests to an agent, as text.

use quorate_agent::handle::AskError;
use quorate_api::bodies::ErrorCode;
use quorate_base::tls::TlsProblem;
use reqwest::StatusCode;

use super::color::clean_lines;
use super::tls::explain;
use super::token_source::TokenError;

/// Why a request to an agent failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum ClientError {
    /// Nothing listens at this address. The agent did nothing.
    #[error(
        "no agent answers at {0}: connection refused\nis one running, and is this where its API listens? (-http-addr)"
    )]
    Refused(String),
    /// The connection failed for another reason, such as an unknown host. The agent did nothing.
    #[error("cannot reach {0}: {1}")]
    Unconnected(String, String),
    /// There was no answer, or none in time.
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
    /// The address has none of the three known schemes.
    #[error(
        "{0}: an address of an agent begins with http://, https:// or unix://, such as http://localhost:8558 or \
         unix:///run/quorate.sock"
    )]
    Scheme(String),
    /// The files or settings for TLS cannot be used. Nothing was sent.
    #[error("{0}")]
    Setting(String),
    /// The token cannot be used. Nothing was sent.
    #[error(transparent)]
    Token(#[from] TokenError),
    /// Only one side uses TLS, or one side does not trust the other. The agent did nothing.
    #[error("cannot talk to {0}: {why}", why = explain(*.1))]
    Tls(String, TlsProblem),
    /// The agent refused the request.
    #[error("request returned {} status code with error: {message}{hint}", .status.as_u16())]
    Refusal {
        /// HTTP status.
        status: StatusCode,
        /// The kind of the error.
        code: ErrorCode,
        /// The text of the answer.
        message: String,
        /// The id of this request in the agent's log.
        request_id: Option<String>,
        /// A hint on a separate line; may be empty.
        hint: String,
        /// The answer about a revision that is stored despite this error.
        change: Option<Box<serde_json::Value>>,
    },
    /// The answer is not that of an agent.
    #[error("{0} does not answer as an agent does: {1}")]
    Strange(String, String),
}

impl ClientError {
    /// Whether the agent has refused the request with this code.
    pub(super) fn has_code(&self, wanted: ErrorCode) -> bool {
        matches!(self, Self::Refusal { code, .. } if *code == wanted)
    }

    /// Whether nothing listens at the address, and no fallback answers.
    pub(super) fn is_connection_refused(&self) -> bool {
        match self {
            Self::NotSent { cause, .. } => cause.is_connection_refused(),
            other => matches!(other, Self::Refused(_)),
        }
    }

    /// Whether the error can come from a failover or an agent's restart, also behind a proxy.
    pub(super) fn is_transient(&self) -> bool {
        match self {
            Self::NotSent { cause, .. } => cause.is_transient(),
            Self::Refusal { status, .. } => matches!(status.as_u16(), 502..=504),
            other => matches!(other, Self::Refused(_) | Self::Unconnected(..) | Self::Unreachable(..)),
        }
    }

    /// Whether the agent did nothing because it is shutting down. This refusal has no code of its own.
    pub(super) fn is_stopping(&self) -> bool {
        matches!(self, Self::Refusal { message, .. } if *message == AskError::Stopping.to_string())
    }

    /// The text that CTS uses when a task was not created or deleted.
    pub(super) fn with_reason(&self) -> String {
        let Self::Refusal { status, message, request_id, hint, .. } = self else { return self.to_string() };
        let id = request_id.as_ref().map_or_else(String::new, |id| format!(" (Request ID: {})", clean_lines(id)));
        format!("{status}: {message}, see logs for more details{id}{hint}")
    }
}
