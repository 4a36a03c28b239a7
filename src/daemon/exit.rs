//! Exit codes, which match those of CTS.

use std::process::ExitCode;

/// The exit codes of commands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Exit {
    /// The command succeeded.
    Ok = 0,
    /// The command failed.
    Error = 11,
    /// Shutdown did not finish in time.
    ShutdownTimeout = 12,
    /// A required flag or argument is missing.
    MissingArgument = 13,
    /// The flags could not be parsed.
    InvalidFlags = 14,
    /// The configuration is invalid, or a resource that it specifies cannot be set up.
    Config = 15,
    /// Terraform is missing or not supported.
    Driver = 16,
    /// There is no such command.
    UnknownCommand = 127,
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit as u8)
    }
}
