//! The error body and its machine-readable error codes.

use quorate_core::version_13;
use serde::{Deserialize, Serialize};

use super::open_enum::{OpenEnum, api_enum};

/// An error response, with or without a request ID.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "Error"))]
pub struct Failure {
    /// What went wrong.
    pub error: ErrorBody,
    /// The request ID. Not present in every response.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request_id: Option<String>,
    /// The usual response of a deployment, a rollback or an upgrade, if its revision is stored despite this error.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub change: Option<serde_json::Map<String, serde_json::Value>>,
}

/// A human-readable message and a machine-readable code.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline))]
pub struct ErrorBody {
    /// The error message. The wording may change.
    pub message: String,
    /// A stable name, such as `no-leader`; docs/api.md lists them. Absent in errors without `request_id`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schemars(with = "Option<String>"))]
    pub code: Option<ErrorCode>,
    /// Why an agent did nothing, if another agent may serve the request: `stopping`, or `audit-failed` if it cannot write
    /// its required audit trail. Later versions may add values.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schemars(with = "Option<String>"))]
    pub cause: Option<OpenEnum<ErrorCause>>,
}

api_enum! {
    /// Why an agent responded with the code `unavailable`.
    pub enum ErrorCause {
        Stopping = "stopping",
        AuditFailed = "audit-failed",
    }
}

impl ErrorBody {
    /// Returns the error code, or else the default for the response's status.
    pub fn code_or_default(&self, status: u16) -> ErrorCode {
        self.code.unwrap_or_else(|| ErrorCode::from_status(status))
    }

    /// Returns why the agent did nothing, if this release knows that cause.
    pub fn cause(&self) -> Option<ErrorCause> {
        match &self.cause {
            Some(cause) => cause.known(),
            None if version_13::is_stopping(&self.message) => Some(ErrorCause::Stopping),
            None => version_13::is_audit_rejection(&self.message).then_some(ErrorCause::AuditFailed),
        }
    }
}

macro_rules! error_codes {
    ($($code:ident = $name:literal, $meaning:literal;)*) => {
        /// The kinds of errors. Their names never change.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
        pub enum ErrorCode {
            $(#[doc = $meaning] #[serde(rename = $name)] $code,)*
            /// A code of a later release.
            #[serde(other, rename = "other")]
            Other,
        }

        impl ErrorCode {
            /// The name and the meaning of each, for the manual.
            #[cfg(test)]
            pub(crate) const DESCRIBED: &[(&str, &str)] = &[$(($name, $meaning)),*];
        }
    };
}

error_codes! {
    NoLeader = "no-leader", "There is no leader. Nothing changed; retry the request.";
    OutcomeUnknown = "outcome-unknown", "The leader was lost or did not respond. The request may have taken effect.";
    TaskActive = "task-active", "The task is running. Nothing changed; retry after the run finishes.";
    TaskExists = "task-exists", "A task with this name already exists.";
    UnknownTask = "unknown-task", "No task has this name.";
    Cancelled = "cancelled", "The run that the request depended on was canceled.";
    Invalid = "invalid", "The request is invalid.";
    Unauthenticated = "unauthenticated", "The request needs a valid token or certificate.";
    Forbidden = "forbidden", "The caller does not have permission for this request.";
    NotFound = "not-found", "The requested object does not exist.";
    Conflict = "conflict", "The request conflicts with the current state.";
    RolledBack = "rolled-back", "The task was rolled back, and a batch sent another edit of it. Nothing changed.";
    TooLarge = "too-large", "The body exceeds the size limit.";
    TooManyRequests = "too-many-requests", "The caller must wait before its next request.";
    Unsupported = "unsupported", "This path or agent does not support the request.";
    Unavailable = "unavailable", "The agent cannot serve the request now.";
    Failed = "failed", "A run or another step failed.";
}

impl ErrorCode {
    /// Returns the default error code for an HTTP status.
    pub fn from_status(status: u16) -> Self {
        match status {
            401 => Self::Unauthenticated,
            403 => Self::Forbidden,
            404 | 410 => Self::NotFound,
            405 | 501 => Self::Unsupported,
            409 | 423 => Self::Conflict,
            413 => Self::TooLarge,
            429 => Self::TooManyRequests,
            503 => Self::Unavailable,
            504 => Self::OutcomeUnknown,
            ..=499 => Self::Invalid,
            _ => Self::Failed,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_message_decides_the_cause_only_if_that_is_absent() {
        let stopping = "this agent is stopping; nothing was done";
        for (error, expected) in [
            (json!({"message": "other words", "cause": "stopping"}), Some(ErrorCause::Stopping)),
            (json!({"message": stopping, "cause": "audit-failed"}), Some(ErrorCause::AuditFailed)),
            (json!({"message": stopping, "cause": "of-a-later-release"}), None),
            (json!({"message": stopping}), Some(ErrorCause::Stopping)),
            (json!({"message": "nothing was done: this agent must write"}), Some(ErrorCause::AuditFailed)),
            (json!({"message": "other words"}), None),
        ] {
            assert_eq!(ErrorBody::deserialize(&error).unwrap().cause(), expected, "{error}");
        }
    }

    #[test]
    fn the_status_decides_the_error_code_only_if_that_is_absent() {
        let active = "task 'a' is active and cannot be updated at this time";
        for (error, expected) in [
            (json!({"message": "other words", "code": "task-active"}), ErrorCode::TaskActive),
            (json!({"message": active, "code": "conflict"}), ErrorCode::Conflict),
            (json!({"message": active, "code": "of-a-later-release"}), ErrorCode::Other),
            (json!({"message": active}), ErrorCode::Conflict),
        ] {
            assert_eq!(ErrorBody::deserialize(&error).unwrap().code_or_default(409), expected, "{error}");
        }
    }
}
