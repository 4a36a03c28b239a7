//! Reads `/proc`: which processes are alive, and which have our mark.

use rustix::process::{Pid, Signal, kill_process};

/// A process. Its start time distinguishes it from a later one with the same PID.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Process {
    pub pid: u32,
    started: u64,
}

impl Process {
    /// Returns the process that currently has this PID.
    pub fn of(pid: u32) -> Option<Self> {
        Some(Self { pid, started: stat(pid)?.get(19)?.parse().ok()? })
    }

    /// Whether the process exists and is not a zombie.
    pub fn is_alive(self) -> bool {
        Self::of(self.pid) == Some(self) && state(self.pid).is_some_and(|state| state != 'Z')
    }

    /// Signals it, unless it is gone.
    pub fn signal(self, signal: Signal) {
        if self.is_alive()
            && let Some(pid) = i32::try_from(self.pid).ok().and_then(Pid::from_raw)
        {
            // The process may end at this very moment.
            kill_process(pid, signal).ok();
        }
    }
}

/// The state letter of a process (`T` stopped, `Z` zombie); `None` when there is none.
pub fn state(pid: u32) -> Option<char> {
    stat(pid)?.first()?.chars().next()
}

/// Living processes with `mark` in their arguments.
pub fn marked(mark: &str) -> Vec<Process> {
    live_processes(|pid| command_line(pid).contains(mark)).collect()
}

/// Returns the agent's `guardian` child process.
pub fn guardian_of(agent: u32) -> Option<Process> {
    let child = |pid: u32| stat(pid).and_then(|stat| stat.get(1)?.parse().ok()) == Some(agent);
    live_processes(|pid| command_line(pid).split(' ').any(|arg| arg == "guardian") && child(pid)).next()
}

/// Returns a process's arguments, separated by spaces.
pub fn command_line(pid: u32) -> String {
    let bytes = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    String::from_utf8_lossy(&bytes).replace('\0', " ")
}

/// Returns the live processes that match, highest PID first.
fn live_processes(predicate: impl Fn(u32) -> bool) -> impl Iterator<Item = Process> {
    let entries = std::fs::read_dir("/proc").expect("read /proc").flatten();
    let pids: Vec<u32> = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect();
    pids.into_iter()
        .rev()
        .filter(move |pid| predicate(*pid))
        .filter_map(Process::of)
        .filter(|process| process.is_alive())
}

/// The fields of `/proc/PID/stat` after the name: the state is number 0, the parent 1, the start time 19.
fn stat(pid: u32) -> Option<Vec<String>> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    Some(stat.rsplit_once(") ")?.1.split(' ').map(str::to_owned).collect())
}
