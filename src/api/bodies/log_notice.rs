//! Markers for missing parts of a run log.

use std::fmt;

/// A line that the API and the CLI insert into a log.
#[derive(Debug, Clone, Copy)]
pub enum LogMarker<'a> {
    /// This many bytes were shown, but the cluster did not store them.
    Lost(u64),
    /// This many bytes were dropped because of the size limit.
    Omitted(u64),
    /// The rest cannot be read, for this reason.
    Truncated(&'a str),
}

impl fmt::Display for LogMarker<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = match self {
            Self::Lost(bytes) => format!("the agent that ran it was lost: the last {bytes} bytes above are not stored"),
            Self::Omitted(bytes) => format!("{bytes} bytes omitted: the log was larger than runs.max_size"),
            Self::Truncated(reason) => format!("the log is truncated here: {reason}"),
        };
        writeln!(f, "\n[... {text} ...]")
    }
}
