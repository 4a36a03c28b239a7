//! The reaper: a process that sleeps until the agent and its guardian are both dead, and then kills their runs.
//!
//! Linux tells only the first process of a run that its parent has died (see `launch`), so a process must end the others.
//! The reaper reads a pipe that agent and guardian hold open. It has another name than they have, so that
//! `killall -9 quorate quorate-guardian` and `pkill -9 -f quorate` spare it. An agent starts it with its first run.

use std::fs::File;
use std::io::{self, PipeReader, Read as _};
use std::os::fd::AsFd as _;
use std::os::unix::fs::FileExt as _;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use quorate_base::runtime;
use signal_hook::consts::{SIGHUP, SIGINT, SIGQUIT, SIGTERM};
use tokio::sync::watch;
use tracing::warn;

use super::leftovers::Record;
use super::stderr::print_stderr;

/// The first argument with which the agent's program is a reaper.
pub const COMMAND: &str = "reaper";
const NAME: &std::ffi::CStr = c"run-reaper";

/// The reaper process. Its standard input is the pipe, its standard output the file of the record.
pub fn main() -> ExitCode {
    match reap() {
        Ok(0) => ExitCode::SUCCESS,
        Ok(killed) => {
            print_stderr(&format!("the agent and its guardian died; processes of runs killed: {killed}"));
            ExitCode::SUCCESS
        }
        Err(error) => {
            print_stderr(&format!("cannot end the runs of a dead agent: {error}"));
            ExitCode::from(2)
        }
    }
}

fn reap() -> io::Result<usize> {
    let mut file = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    if !file.metadata()?.is_file() {
        return Err(io::Error::other("this command is not for people: the agent starts it itself"));
    }
    rustix::thread::set_name(NAME)?;
    let heard = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGTERM, SIGHUP, SIGQUIT] {
        signal_hook::flag::register(signal, Arc::clone(&heard))?;
    }
    io::copy(&mut io::stdin(), &mut io::sink())?;
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes)?;
    Record::parse(&bytes).map_or(Ok(0), |record| record.kill())
}

/// Writes each new record to the file, and starts the reaper after the first. A slow disk delays no run.
pub(super) async fn keep_informed(mut records: watch::Receiver<Record>, file: File, pipe: PipeReader) {
    let (file, mut pipe, mut has_failed) = (Arc::new(file), Some(pipe), false);
    while records.changed().await.is_ok() {
        let (text, to) = (records.borrow_and_update().text(), Arc::clone(&file));
        let written = runtime::spawn_blocking(move || to.write_all_at(text.as_bytes(), 0)).await;
        let started = pipe.take().map_or(Ok(()), |pipe| start(pipe, &file));
        if let Err(error) = written.unwrap_or(Ok(())).and(started)
            && !std::mem::replace(&mut has_failed, true)
        {
            warn_unprotected(&error);
        }
    }
}

/// Logs that the reaper cannot do its work.
pub(super) fn warn_unprotected(error: &io::Error) {
    warn!(%error, "runs cannot be recorded: if this agent and its guardian are both killed, their processes may live on");
}

fn start(pipe: PipeReader, file: &File) -> io::Result<()> {
    // This very program, even if its file was replaced.
    let mut command = tokio::process::Command::new("/proc/self/exe");
    command.arg0(&*NAME.to_string_lossy()).arg(COMMAND).env_clear().current_dir("/").process_group(0);
    command.stdin(pipe).stdout(file.try_clone()?).spawn().map(drop)
}
