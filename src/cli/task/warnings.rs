//! Prints the warnings about a task that is created or deployed, on standard error.

use std::collections::BTreeSet;
use std::sync::Mutex;

use quorate_config::TaskFile;
use serde_json::Value;

use crate::cli::color::clean;
use crate::cli::output::print_stderr;

/// The warnings that were printed. One command sends a task several times.
static PRINTED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

/// Prints a warning, unless this command has printed it before.
pub(super) fn print_once(text: &str) {
    if PRINTED.lock().is_ok_and(|mut printed| printed.insert(text.to_owned())) {
        print_stderr(&format!("==> Warning: {}", clean(text)));
    }
}

/// Prints the warnings that were found when a task file was read.
pub(super) fn print_from_file(task: &TaskFile) {
    for finding in &task.warnings {
        let help = finding.help.as_ref().map(|help| format!(" ({help})")).unwrap_or_default();
        print_stderr(&format!("==> {finding}{help}"));
    }
}

/// Prints the warnings in the leader's response.
pub(super) fn print_from_response(task: &str, response: &Value) {
    for text in response["warnings"].as_array().into_iter().flatten().filter_map(Value::as_str) {
        print_once(&format!("'{task}': {text}"));
    }
}
