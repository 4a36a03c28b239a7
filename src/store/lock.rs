//! Allows one process per data directory, using an advisory lock on a file that also holds the owner's PID.
//!
//! The kernel releases the lock when the process exits, so there is nothing to clean up. The file is never removed,
//! because two processes could then lock different files with the same name.
//!
//! A child has all of the agent's descriptors until it calls `exec`, so it can hold this lock, the database's lock and the
//! listening sockets after the agent has exited. Waiting for this lock covers them all, even after a crash.

use std::fs::{File, OpenOptions, TryLockError};
use std::io::{self, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::time::Duration;

use quorate_base::clock;
use rustix::io::Errno;
use rustix::process::{Pid, test_kill_process};

use super::error::OpenError;

const FILE: &str = "quorate.lock";
/// How long to wait for the lock of an agent that has exited. An agent in another PID namespace looks like one.
const CHILD_WAIT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The lock, held until dropped.
#[derive(Debug)]
pub(super) struct Lock {
    _file: File,
}

impl Lock {
    pub(super) fn acquire(data_dir: &Path) -> Result<Self, OpenError> {
        let path = data_dir.join(FILE);
        let io_error = |source: io::Error| OpenError::Io { path: path.clone(), source };
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(false).mode(0o600);
        let mut file = options.open(&path).map_err(io_error)?;
        lock_with(File::try_lock, &file, data_dir)?;
        // On a full disk the lock works without the PID, and the store reports the full disk.
        if file.set_len(0).is_ok() {
            file.write_all(std::process::id().to_string().as_bytes()).ok();
        }
        Ok(Self { _file: file })
    }

    /// Checks that the lock is free, and prevents other processes from acquiring it until the result is dropped.
    /// Returns `None` if there is no lock file.
    pub(super) fn probe(data_dir: &Path) -> Result<Option<Self>, OpenError> {
        let path = data_dir.join(FILE);
        let io_error = |source: io::Error| OpenError::Io { path: path.clone(), source };
        let file = match File::open(&path) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(io_error(error)),
        };
        lock_with(File::try_lock_shared, &file, data_dir)?;
        Ok(Some(Self { _file: file }))
    }
}

/// Locks the file. Fails at once if its owner is running, and otherwise waits for the owner's children to close it.
fn lock_with(try_lock: fn(&File) -> Result<(), TryLockError>, file: &File, data_dir: &Path) -> Result<(), OpenError> {
    let deadline = clock::now().mono + CHILD_WAIT;
    loop {
        let pid = match try_lock(file) {
            Ok(()) => return Ok(()),
            Err(TryLockError::WouldBlock) => read_pid(file),
            Err(TryLockError::Error(source)) => return Err(OpenError::Io { path: data_dir.join(FILE), source }),
        };
        if !pid.is_some_and(has_exited) || clock::now().mono >= deadline {
            return Err(OpenError::InUse { path: data_dir.to_owned(), pid });
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

fn has_exited(pid: u32) -> bool {
    pid.try_into().ok().and_then(Pid::from_raw).is_some_and(|pid| test_kill_process(pid) == Err(Errno::SRCH))
}

fn read_pid(file: &File) -> Option<u32> {
    let mut bytes = [0; 16];
    let length = file.read_at(&mut bytes, 0).ok()?;
    str::from_utf8(&bytes[..length]).ok()?.trim().parse().ok()
}
