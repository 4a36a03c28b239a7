//! Why a call stops.

use std::io;
use std::path::Path;

use crate::host::user_id;
use crate::options::{Options, Target};

/// An error while the call holds its lock, or waits for it.
#[derive(Debug)]
pub(crate) enum Error {
    /// The call refuses to continue. The text is complete.
    Refused(String),
    /// HAProxy rejected a command. The text is complete.
    Rejected(String),
    /// HAProxy did not respond.
    Unavailable(io::Error),
    /// A file cannot be read or replaced.
    File(io::Error),
    /// Another call held the lock until `--timeout`.
    Locked,
    TimedOut,
}

impl Error {
    /// Whether HAProxy's socket is missing or refuses connections.
    pub(crate) fn is_stopped(&self) -> bool {
        let Self::Unavailable(error) = self else { return false };
        matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused)
    }

    /// Returns the message for a call that updates this file or directory.
    pub(crate) fn explain(self, path: &Path, options: &Options) -> String {
        let path = path.display();
        let user = user_id();
        let (if_missing, directory) = match options.target {
            Target::All => ("Create it, or set --directory", "it"),
            Target::Backend(_) => ("Check the name, or create the file with its backend section", "its directory"),
        };
        match self {
            Self::Refused(text) | Self::Rejected(text) => text,
            Self::Unavailable(error) => {
                let socket = options.socket.display();
                format!(
                    "saved {path}, but cannot update HAProxy at {socket}: {error}. Check that it runs with \
                     `-W -S {socket},uid,{user},mode,600`"
                )
            }
            Self::File(error) if error.kind() == io::ErrorKind::NotFound => {
                format!("{path} does not exist. {if_missing}")
            }
            Self::File(error) => format!(
                "cannot update {path}: {error}. User {user} must be able to read it, and to create a file in {directory}"
            ),
            Self::Locked => {
                Self::timeout(options, &format!("waiting for the lock on {path}. Find its holder with lslocks"))
            }
            Self::TimedOut => Self::timeout(
                options,
                &format!("updating {path} and HAProxy. Check the machine's load, or raise --timeout"),
            ),
        }
    }

    /// Returns the message for a call that reached `--timeout` during this step.
    pub(crate) fn timeout(options: &Options, step: &str) -> String {
        format!("timed out after {} s while {step}", options.timeout)
    }
}
