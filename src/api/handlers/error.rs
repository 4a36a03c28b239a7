//! Handler errors and their bodies. As in CTS, the path determines which of two formats is used.

use std::fmt::Display;

use actix_web::http::StatusCode;
use quorate_agent::handle::{AgentRequestError, ApiResponse, ChangeError, RunMode};

use super::call::Call;
use crate::bodies::{ErrorBody, ErrorCause, ErrorCode, Failure};

/// The `Content-Type` of most responses.
pub(crate) const JSON: &str = "application/json";

/// What a handler returns.
pub(crate) type ApiResult<T = ApiResponse> = Result<T, ApiError>;

/// Why a request has failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ApiError {
    /// This agent received a leader request but is not the leader. The server adds what it knows about the leader.
    #[error("no agent leads at the moment")]
    NotLeader,
    /// An error that uses its route's error format.
    #[error("{2}")]
    Status(StatusCode, ErrorCode, String),
    /// An error that CTS sends without `request_id`, although other errors of its route have one.
    #[error("{1}")]
    Plain(StatusCode, String),
    /// This agent did nothing, for a cause that another agent may not have.
    #[error("{1}")]
    Unavailable(ErrorCause, String),
}

impl ApiError {
    pub(crate) fn new(status: StatusCode, message: impl Display) -> Self {
        Self::with_code(status, ErrorCode::from_status(status.as_u16()), message)
    }

    /// Creates an error with a code that is more specific than its status.
    pub(crate) fn with_code(status: StatusCode, code: ErrorCode, message: impl Display) -> Self {
        Self::Status(status, code, format!("{message}"))
    }

    /// Extracts the error from a leader's response, if there is one.
    pub(crate) fn from_response(response: &ApiResponse) -> Option<Self> {
        let Failure { error, .. } = serde_json::from_slice(&response.body).ok()?;
        if let Some(cause) = error.cause() {
            return Some(Self::Unavailable(cause, error.message));
        }
        let status = StatusCode::from_u16(response.status).unwrap_or(StatusCode::BAD_GATEWAY);
        Some(Self::with_code(status, error.code_or_default(response.status), &error.message))
    }

    /// Creates a 400 error for an invalid request.
    pub(crate) fn invalid(message: impl Display) -> Self {
        Self::new(StatusCode::BAD_REQUEST, message)
    }

    pub(crate) fn not_found(message: impl Display) -> Self {
        Self::new(StatusCode::NOT_FOUND, message)
    }

    /// Creates a 409 error for a request that conflicts with the current state.
    pub(crate) fn conflict(message: impl Display) -> Self {
        Self::new(StatusCode::CONFLICT, message)
    }

    pub(crate) fn unknown_task(name: &str) -> Self {
        ChangeError::Unknown(name.into()).into()
    }

    /// Maps every rejection by the agent to a single status.
    pub(crate) fn from_rejection(status: StatusCode, error: AgentRequestError) -> Self {
        if let AgentRequestError::Rejected(rejection) = error {
            Self::with_code(status, error_code(&rejection), rejection)
        } else {
            error.into()
        }
    }

    /// Converts an error for requests with the `run` parameter. CTS returns 400 if an inspection fails.
    pub(crate) fn from_run_error(run: RunMode, error: AgentRequestError) -> Self {
        match error {
            AgentRequestError::Rejected(ChangeError::Failed(reason)) if run == RunMode::Inspect => {
                Self::with_code(StatusCode::BAD_REQUEST, ErrorCode::Failed, reason)
            }
            error => error.into(),
        }
    }

    /// See [`Self::Plain`].
    pub(crate) fn into_plain(self) -> Self {
        if let Self::Unavailable(..) = self { self } else { Self::Plain(self.status(), self.to_string()) }
    }

    pub(crate) fn status(&self) -> StatusCode {
        match self {
            Self::NotLeader | Self::Unavailable(..) => StatusCode::SERVICE_UNAVAILABLE,
            Self::Status(status, ..) | Self::Plain(status, _) => *status,
        }
    }

    pub(crate) fn code(&self) -> ErrorCode {
        match self {
            Self::NotLeader => ErrorCode::NoLeader,
            Self::Unavailable(..) => ErrorCode::Unavailable,
            Self::Status(_, code, _) => *code,
            Self::Plain(status, _) => ErrorCode::from_status(status.as_u16()),
        }
    }

    pub(crate) fn response(&self, call: &Call<'_>) -> ApiResponse {
        let error_format = if matches!(self, Self::Plain(..)) { ErrorFormat::Plain } else { call.error_format };
        self.to_response(error_format, call.request_id)
    }

    pub(crate) fn to_response(&self, error_format: ErrorFormat, request_id: &str) -> ApiResponse {
        let has_request_id = error_format == ErrorFormat::WithRequestId;
        let cause = if let Self::Unavailable(cause, _) = self { Some((*cause).into()) } else { None };
        let error = ErrorBody { message: self.to_string(), code: has_request_id.then(|| self.code()), cause };
        json(self.status(), &Failure { error, request_id: has_request_id.then(|| request_id.to_owned()), change: None })
    }
}

fn error_code(error: &ChangeError) -> ErrorCode {
    match error {
        ChangeError::NotLeader => ErrorCode::NoLeader,
        ChangeError::Exists(_) => ErrorCode::TaskExists,
        ChangeError::Unknown(_) => ErrorCode::UnknownTask,
        ChangeError::Active(_) => ErrorCode::TaskActive,
        ChangeError::Invalid(_) => ErrorCode::Invalid,
        ChangeError::Conflict(_) => ErrorCode::Conflict,
        ChangeError::RolledBack(_) => ErrorCode::RolledBack,
        ChangeError::Cancelled(_) => ErrorCode::Cancelled,
        ChangeError::Failed(_) => ErrorCode::Failed,
        ChangeError::LeadershipLost => ErrorCode::OutcomeUnknown,
    }
}

impl From<ChangeError> for ApiError {
    fn from(error: ChangeError) -> Self {
        let status = match error {
            ChangeError::NotLeader => return Self::NotLeader,
            ChangeError::Exists(_) | ChangeError::Invalid(_) => StatusCode::BAD_REQUEST,
            ChangeError::Unknown(_) => StatusCode::NOT_FOUND,
            ChangeError::Active(_)
            | ChangeError::Conflict(_)
            | ChangeError::RolledBack(_)
            | ChangeError::Cancelled(_) => StatusCode::CONFLICT,
            ChangeError::Failed(_) => StatusCode::INTERNAL_SERVER_ERROR,
            ChangeError::LeadershipLost => StatusCode::GATEWAY_TIMEOUT,
        };
        Self::with_code(status, error_code(&error), error)
    }
}

impl From<AgentRequestError> for ApiError {
    fn from(error: AgentRequestError) -> Self {
        match error {
            AgentRequestError::Rejected(error) => error.into(),
            AgentRequestError::Stopping => Self::Unavailable(ErrorCause::Stopping, error.to_string()),
            AgentRequestError::NoResponse => Self::new(StatusCode::GATEWAY_TIMEOUT, error),
        }
    }
}

/// The return type of a synchronous handler: a result, or a bare response if the handler cannot fail.
pub(crate) trait HandlerOutput {
    fn into_result(self) -> ApiResult;
}

impl HandlerOutput for ApiResult {
    fn into_result(self) -> ApiResult {
        self
    }
}

impl HandlerOutput for ApiResponse {
    fn into_result(self) -> ApiResult {
        Ok(self)
    }
}

/// The format of an error response body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ErrorFormat {
    /// `{"error":{"message":"..."}}`, for the paths of CTS's first API.
    Plain,
    /// The plain format plus `error.code` and `request_id`.
    WithRequestId,
}

/// A response with a JSON body.
pub(crate) fn json(status: StatusCode, body: &impl serde::Serialize) -> ApiResponse {
    match serde_json::to_vec(body) {
        Ok(body) => ApiResponse { status: status.as_u16(), content_type: JSON.to_owned(), body },
        Err(error) => text(StatusCode::INTERNAL_SERVER_ERROR, &format!("failed to serialize the response: {error}")),
    }
}

/// Builds a plain text response with a trailing newline.
pub(crate) fn text(status: StatusCode, body: &str) -> ApiResponse {
    ApiResponse {
        status: status.as_u16(),
        content_type: "text/plain; charset=utf-8".to_owned(),
        body: format!("{body}\n").into_bytes(),
    }
}

/// Builds an error response in the given format.
pub(crate) fn error(status: StatusCode, error_format: ErrorFormat, message: &str, request_id: &str) -> ApiResponse {
    ApiError::new(status, message).to_response(error_format, request_id)
}

/// Extracts the message from an error response body.
pub(crate) fn message(body: &[u8]) -> Option<String> {
    let body: serde_json::Value = serde_json::from_slice(body).ok()?;
    body["error"]["message"].as_str().map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stopping_agent_keeps_its_code_and_its_cause_survives_a_follower() {
        let stopping = ApiError::from(AgentRequestError::Stopping);
        assert_eq!((stopping.status().as_u16(), stopping.code()), (503, ErrorCode::Unavailable));
        assert!(matches!(stopping, ApiError::Unavailable(ErrorCause::Stopping, _)));

        let reworded = ApiError::Unavailable(ErrorCause::Stopping, "other words".to_owned());
        for format in [ErrorFormat::Plain, ErrorFormat::WithRequestId] {
            let response = reworded.clone().into_plain().to_response(format, "r");
            assert_eq!(ApiError::from_response(&response).as_ref(), Some(&reworded));
        }
    }
}
