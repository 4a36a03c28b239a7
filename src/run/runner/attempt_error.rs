//! Why a run, or one of its processes, did not complete normally.

use std::fmt::Display;

use quorate_base::runtime;
use quorate_core::task::{CancelReason, Outcome};

/// Why a run or process did not complete normally.
#[derive(Debug, Clone)]
pub(super) enum AttemptError {
    /// The lease expired, or the run was stopped. Not a task failure.
    Interrupted(String),
    /// The run failed, for example because a process could not be started.
    Failed(String),
    /// The run was canceled.
    Cancelled(CancelReason),
    /// The run timed out. The message is human-readable.
    TimedOut(String),
    /// The guardian was lost. A process may still be alive, so the run must not be journaled as finished.
    GuardianLost(String),
}

impl From<AttemptError> for Outcome {
    fn from(attempt_error: AttemptError) -> Self {
        match attempt_error {
            AttemptError::Interrupted(reason) | AttemptError::GuardianLost(reason) => Self::Interrupted(reason),
            AttemptError::Failed(error) => Self::Failure(error),
            AttemptError::Cancelled(reason) => reason.into(),
            AttemptError::TimedOut(text) => Self::TimedOut(text),
        }
    }
}

impl AttemptError {
    /// Creates a failure with this error's message.
    pub(super) fn failed(error: impl Display) -> Self {
        Self::Failed(error.to_string())
    }

    /// Returns the human-readable message.
    pub(super) fn message(&self) -> &str {
        match self {
            Self::Interrupted(text) | Self::Failed(text) | Self::TimedOut(text) | Self::GuardianLost(text) => text,
            Self::Cancelled(reason) => reason.message(),
        }
    }
}

/// Runs `work` on a blocking thread, converting its error into a run failure.
pub(super) async fn blocking<T: Send + 'static, E: Display + Send + 'static>(
    work: impl FnOnce() -> Result<T, E> + Send + 'static,
) -> Result<T, AttemptError> {
    runtime::spawn_blocking(work).await.map_err(AttemptError::failed)
}
