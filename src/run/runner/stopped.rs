//! The reason why a process of a run, or the run itself, did not end by itself.

use std::fmt::Display;

use quorate_base::runtime;
use quorate_core::task::Outcome;

/// Why a process did not end by itself.
#[derive(Debug, Clone)]
pub(super) enum Stopped {
    /// Its authority ended, or somebody stopped it. This is no failure of the task.
    Interrupted(String),
    /// It could not be started.
    Failed(String),
    /// Somebody cancelled the run. The text says who, for people.
    Cancelled(String),
    /// The run reached its timeout. The text is for people.
    TimedOut(String),
    /// The guardian is gone. A process may still be alive, so the run must not be journalled as over.
    Lost(String),
}

impl From<Stopped> for Outcome {
    fn from(stopped: Stopped) -> Self {
        match stopped {
            Stopped::Interrupted(why) | Stopped::Lost(why) => Self::Interrupted(why),
            Stopped::Failed(error) => Self::Failure(error),
            Stopped::Cancelled(by) => Self::Cancelled(by),
            Stopped::TimedOut(text) => Self::TimedOut(text),
        }
    }
}

impl Stopped {
    /// A failure with the text of this error.
    pub(super) fn failed(error: impl Display) -> Self {
        Self::Failed(error.to_string())
    }

    /// A text for people.
    pub(super) fn text(&self) -> &str {
        match self {
            Self::Interrupted(text)
            | Self::Failed(text)
            | Self::Cancelled(text)
            | Self::TimedOut(text)
            | Self::Lost(text) => text,
        }
    }
}

/// Does work on a thread that may block. Its error is a failure of the run.
pub(super) async fn blocking<T: Send + 'static, E: Display + Send + 'static>(
    work: impl FnOnce() -> Result<T, E> + Send + 'static,
) -> Result<T, Stopped> {
    runtime::spawn_blocking(work).await.map_err(Stopped::failed)?.map_err(Stopped::failed)
}
