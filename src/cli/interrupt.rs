//! Ctrl-C handling: warns before exiting that runs started by the command continue on the agent.

use std::collections::BTreeSet;
use std::io::{self, Read as _};
use std::os::unix::net::UnixStream;
use std::sync::Once;

use parking_lot::{Mutex, MutexGuard};
use signal_hook::consts::SIGINT;
use signal_hook::low_level::{emulate_default_handler, pipe};

use super::color::clean;
use super::output::print_stderr;

/// The maximum number of tasks listed in the warning.
const LISTED_TASKS_MAX: usize = 10;

/// While this value is alive, Ctrl-C warns that the task's run continues and shows how to cancel it.
#[must_use]
#[derive(Debug)]
pub(super) struct InterruptWarning(String);

impl InterruptWarning {
    pub(super) fn new(task: &str) -> Self {
        static WATCH: Once = Once::new();
        // If this fails, Ctrl-C exits without the warning.
        WATCH.call_once(|| drop(install_handler()));
        running_tasks().insert(task.to_owned());
        Self(task.to_owned())
    }
}

impl Drop for InterruptWarning {
    fn drop(&mut self) {
        running_tasks().remove(&self.0);
    }
}

/// Sends a request that blocks until a run of `task` finishes, with the Ctrl-C warning enabled.
pub(super) fn during_run<T>(task: &str, request: impl FnOnce() -> T) -> T {
    let _warning = InterruptWarning::new(task);
    request()
}

fn running_tasks() -> MutexGuard<'static, BTreeSet<String>> {
    static TASKS: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    TASKS.lock()
}

fn install_handler() -> io::Result<()> {
    if is_sigint_ignored() {
        return Ok(());
    }
    let (mut reader, writer) = UnixStream::pair()?;
    std::thread::Builder::new().name("interrupt".to_owned()).spawn(move || {
        if reader.read_exact(&mut [0]).is_ok() {
            // Hold the lock so that other threads cannot start a run that the warning omits.
            let tasks = running_tasks();
            if !tasks.is_empty() {
                print_stderr(&message(&tasks));
            }
            // A shell aborts its script only if the command is killed by the signal.
            drop(emulate_default_handler(SIGINT));
        }
    })?;
    pipe::register(SIGINT, writer).map(drop)
}

/// Whether SIGINT is ignored, as it is for a script's background commands.
fn is_sigint_ignored() -> bool {
    let status = procfs::process::Process::myself().and_then(|process| process.status());
    status.is_ok_and(|status| status.sigign & (1 << (SIGINT - 1)) != 0)
}

fn message(tasks: &BTreeSet<String>) -> String {
    let mut lines = vec![match tasks.len() {
        1 => "\n==> Interrupted. The run continues in the background. To stop it, run:".to_owned(),
        count => format!("\n==> Interrupted. {count} runs continue in the background. To stop one, run:"),
    }];
    lines.extend(tasks.iter().take(LISTED_TASKS_MAX).map(|task| format!("quorate task cancel {}", clean(task))));
    lines.extend((tasks.len() > LISTED_TASKS_MAX).then(|| "`quorate task list` shows the others.".to_owned()));
    lines.join("\n    ")
}
