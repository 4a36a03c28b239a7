//! The reason why a process of a run, or the run itself, did not end by itself.

use crate::task::Outcome;

/// Why a process did not end by itself.
#[derive(Debug)]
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
