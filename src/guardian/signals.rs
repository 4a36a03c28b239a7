//! Signals processes found in `/proc`, guarding against PID reuse.

use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, Signal, kill_process, kill_process_group, pidfd_open, pidfd_send_signal};

use super::tree::{self, Proc};

/// Signals this process, but never one that has reused its PID. Returns whether the process still existed.
pub(super) fn send(process: &Proc, signal: Signal) -> bool {
    let Some(pid) = Pid::from_raw(process.pid) else { return false };
    let is_same_process =
        || tree::read_process(process.pid).is_some_and(|current| current.start_time == process.start_time);
    match pidfd_open(pid, PidfdFlags::empty()) {
        // The check comes after opening, so the descriptor belongs to the process that was checked.
        Ok(fd) => is_same_process() && pidfd_send_signal(fd, signal).is_ok(),
        Err(Errno::NOSYS | Errno::MFILE | Errno::NFILE | Errno::PERM) => {
            is_same_process() && kill_process(pid, signal).is_ok()
        }
        Err(_) => false,
    }
}

/// Signals a process group. The caller must know that the group has a live or unreaped process.
pub(super) fn send_group(group: i32, signal: Signal) {
    // A missing group needs no action. The only other possible error for our own descendants is insufficient
    // privileges, in which case the caller keeps retrying.
    if let Some(pid) = Pid::from_raw(group).filter(|_| group > 1) {
        kill_process_group(pid, signal).ok();
    }
}
