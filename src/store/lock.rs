//! Allows one process per data directory, using an advisory lock on a file that also holds the owner's PID.
//!
//! The kernel releases the lock when the process exits, so there is nothing to clean up. The file is never removed,
//! because two processes could then lock different files with the same name.

use std::fs::{File, OpenOptions, TryLockError};
use std::io::{self, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use super::error::OpenError;

const FILE: &str = "quorate.lock";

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
        match file.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                return Err(OpenError::InUse { path: data_dir.to_owned(), pid: read_pid(&file) });
            }
            Err(TryLockError::Error(source)) => return Err(io_error(source)),
        }
        // The PID is only a hint for operators. On a full disk the lock works without it, and the store reports the
        // full disk.
        if file.set_len(0).is_ok() {
            file.write_all(std::process::id().to_string().as_bytes()).ok();
        }
        Ok(Self { _file: file })
    }
}

impl Lock {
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
        match file.try_lock_shared() {
            Ok(()) => Ok(Some(Self { _file: file })),
            Err(TryLockError::WouldBlock) => Err(OpenError::InUse { path: data_dir.to_owned(), pid: read_pid(&file) }),
            Err(TryLockError::Error(source)) => Err(io_error(source)),
        }
    }
}

fn read_pid(file: &File) -> Option<u32> {
    let mut text = String::new();
    file.take(16).read_to_string(&mut text).ok()?;
    text.trim().parse().ok()
}
