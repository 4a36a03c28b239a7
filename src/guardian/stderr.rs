//! Messages of the guardian for people. It has no log of its own.

use std::io::{self, Write as _};

/// Writes to standard error. Errors are ignored.
pub(super) fn print_stderr(text: &str) {
    drop(writeln!(io::stderr(), "quorate guardian: {text}"));
}
