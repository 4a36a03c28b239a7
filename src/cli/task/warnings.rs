//! Prints the warnings about a task that is created or deployed, on standard error.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use quorate_config::TaskFile;
use quorate_core::definition::spec::Work;
use serde_json::Value;

use crate::cli::color::clean;
use crate::cli::output::print_stderr;

/// The warnings that were printed. One command sends a task several times.
static PRINTED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

/// Prints a warning, unless this command has printed it before.
pub(super) fn print_once(text: &str) {
    if PRINTED.lock().insert(text.to_owned()) {
        print_stderr(&format!("==> Warning: {}", clean(text)));
    }
}

/// Prints the warnings that were found when a task file was read.
pub(super) fn print_from_file(task: &TaskFile) {
    for finding in &task.warnings {
        let help = finding.help.as_ref().map_or_default(|help| format!(" ({help})"));
        print_stderr(&format!("==> {finding}{help}"));
    }
}

/// Returns a warning if a task's command refers to files on this machine, which the agents do not receive.
pub(super) fn files_not_uploaded(task: &TaskFile) -> Option<String> {
    let (Work::Command { argv }, false) = (&task.spec.work, task.command_files.is_empty()) else { return None };
    let program = argv.first().filter(|it| it.contains('/')).map(|path| format!(" The agents run {path}."));
    Some(format!(
        "'{}': the files of a command are not uploaded: {}.{} Install them on each agent that may run the task, and use \
         their absolute paths there",
        task.spec.name,
        task.command_files.join(", "),
        program.unwrap_or_default()
    ))
}

/// Prints the warnings that belong next to the prompt: [`files_not_uploaded`], and those in the leader's response.
pub(super) fn print_after_plan(task: &str, upload_warning: Option<&str>, response: &Value) {
    upload_warning.into_iter().for_each(print_once);
    for text in response["warnings"].as_array().into_iter().flatten().filter_map(Value::as_str) {
        print_once(&format!("'{task}': {text}"));
    }
}
