//! Problems that prevent startup, with the same messages in `start` and `config check`.

use quorate_agent::StartError;
use quorate_config::Finding;

use super::exit::Exit;

/// A problem that prevents startup or a run.
#[derive(Debug)]
pub struct StartProblem {
    /// The text that `start` logs.
    pub(crate) text: String,
    pub(crate) impact: Impact,
}

/// How a problem affects the agent.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Impact {
    /// `start` exits with this code.
    Fatal(Exit),
    /// The agent starts, but a task's runs fail.
    TaskFails,
    /// The agent starts.
    Warning,
    /// Another process, perhaps this agent itself, uses the resource. `start` reports that when it opens the resource.
    InUse,
}

impl StartProblem {
    /// Creates an error, with which `start` exits as it does for an invalid configuration.
    pub fn error(text: String) -> Self {
        Self { text, impact: Impact::Fatal(Exit::Config) }
    }

    /// Creates a warning, which does not prevent startup.
    pub fn warning(text: String) -> Self {
        Self { text, impact: Impact::Warning }
    }

    pub(crate) fn from_start_error(error: &StartError) -> Self {
        let text = format_error_chain(error);
        if error.is_in_use() { Self { text, impact: Impact::InUse } } else { Self::error(text) }
    }

    /// Converts the problem to a `config check` finding.
    pub fn finding(self) -> Finding {
        Finding {
            severity: match self.impact {
                Impact::Fatal(_) => "error",
                Impact::TaskFails | Impact::Warning => "warning",
                Impact::InUse => "note",
            },
            message: self.text,
            help: None,
            file: None,
            line: None,
            column: None,
            deprecated: false,
            is_default: false,
            fails_task: matches!(self.impact, Impact::TaskFails),
        }
    }
}

/// Formats an error and its causes for the log.
pub(crate) fn format_error_chain(error: &dyn std::error::Error) -> String {
    let mut text = format!("failed to {error}");
    let mut cause = error.source();
    while let Some(error) = cause {
        let message = error.to_string();
        // Some errors already contain the text of their cause.
        if !text.ends_with(&message) {
            text.push_str(": ");
            text.push_str(&message);
        }
        cause = error.source();
    }
    text
}
