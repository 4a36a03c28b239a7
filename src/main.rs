//! The `quorate` binary.

use std::process::ExitCode;

use quorate::build_commit::{self, Commit};

/// The commit that this binary was built from. `build.rs` provides the file path.
const COMMIT: Option<Commit> = build_commit::last_in_reflog(include_bytes!(env!("QUORATE_LOG_OF_HEAD")));

fn main() -> ExitCode {
    quorate_base::journal::report_panics();
    // Dispatch this first: the guardian must stay small and takes none of the CLI's options.
    if std::env::args_os().nth(1).is_some_and(|arg| arg == "guardian") {
        return quorate::guardian::main();
    }
    if std::env::args_os().nth(1).is_some_and(|arg| arg == quorate::guardian::reaper::COMMAND) {
        return quorate::guardian::reaper::main();
    }
    if std::env::args_os().nth(1).is_some_and(|arg| arg == "state-relay") {
        return quorate::daemon::state_relay::main();
    }
    if let Some(commit) = COMMIT {
        build_commit::set(commit);
    }
    quorate::cli::run(std::env::args_os())
}
