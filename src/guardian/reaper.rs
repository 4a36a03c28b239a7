//! The reaper: a process that sleeps until both the agent and its guardian are dead, then kills their runs.
//!
//! Linux only signals a run's main process when its parent dies (see `launch`), so something else must terminate the
//! rest. The reaper reads a pipe that the agent and guardian hold open. It uses a different process name so that it
//! survives `killall -9 quorate quorate-guardian` and `pkill -9 -f quorate`. An agent starts the reaper with its first
//! run.

use std::fs::File;
use std::io::{self, PipeReader, Read as _};
use std::os::fd::AsFd as _;
use std::os::unix::fs::FileExt as _;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use quorate_base::journal::{self, Priority};
use quorate_base::runtime;
use signal_hook::consts::{SIGHUP, SIGINT, SIGQUIT, SIGTERM};
use tokio::sync::watch;
use tracing::warn;

use super::leftovers::Record;
use super::stderr::print_stderr;

/// The subcommand that runs the agent binary as the reaper.
pub const COMMAND: &str = "reaper";
const NAME: &std::ffi::CStr = c"run-reaper";

/// The reaper's entry point. Standard input is the pipe, and standard output is the record file.
pub fn main() -> ExitCode {
    match reap() {
        Ok(0) => ExitCode::SUCCESS,
        Ok(killed) => {
            print_stderr(
                Priority::Warning,
                &format!("the agent and its guardian died; run processes killed: {killed}"),
            );
            ExitCode::SUCCESS
        }
        Err(error) => {
            print_stderr(Priority::Error, &format!("failed to terminate the runs of a dead agent: {error}"));
            ExitCode::from(2)
        }
    }
}

fn reap() -> io::Result<usize> {
    let mut file = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    if !file.metadata()?.is_file() {
        return Err(io::Error::other("this is an internal command that the agent starts automatically"));
    }
    rustix::thread::set_name(NAME)?;
    let signaled = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGTERM, SIGHUP, SIGQUIT] {
        signal_hook::flag::register(signal, Arc::clone(&signaled))?;
    }
    io::copy(&mut io::stdin(), &mut io::sink())?;
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes)?;
    Record::parse(&bytes).map_or(Ok(0), |record| record.kill())
}

/// Writes each new record to the file, and starts the reaper after the first. A slow disk never delays a run.
pub(super) async fn write_records(mut records: watch::Receiver<Record>, file: File, pipe: PipeReader) {
    let (file, mut pipe, mut has_failed) = (Arc::new(file), Some(pipe), false);
    while records.changed().await.is_ok() {
        let (text, target) = (records.borrow_and_update().text(), Arc::clone(&file));
        let write_result = runtime::spawn_blocking(move || target.write_all_at(text.as_bytes(), 0)).await;
        let start_result = pipe.take().map_or(Ok(()), |pipe| start(pipe, &file));
        if let Err(error) = write_result.and(start_result)
            && !std::mem::replace(&mut has_failed, true)
        {
            warn_unprotected(&error);
        }
    }
}

/// Warns that the reaper cannot protect runs.
pub(super) fn warn_unprotected(error: &io::Error) {
    warn!(%error, "failed to record runs: if this agent and its guardian are both killed, run processes may survive");
}

fn start(pipe: PipeReader, file: &File) -> io::Result<()> {
    // Use the running binary, even if it was replaced on disk.
    let mut command = tokio::process::Command::new("/proc/self/exe");
    command.arg0(&*NAME.to_string_lossy()).arg(COMMAND).env_clear().current_dir("/").process_group(0);
    command.envs(journal::variable());
    command.stdin(pipe).stdout(file.try_clone()?).spawn().map(drop)
}
