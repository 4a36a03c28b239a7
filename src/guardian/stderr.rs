//! Diagnostic output for the guardian, which has no logger.

use quorate_base::journal::{self, Priority};

/// Writes to standard error. Errors are ignored.
pub(super) fn print_stderr(priority: Priority, text: &str) {
    journal::print(priority, &format!("quorate guardian: {text}\n"));
}
