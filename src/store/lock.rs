//! Allows one process per data directory, with an advisory lock on a file that also names its owner.
//!
//! The kernel releases the lock when the process ends, so there is nothing to clean up. The file stays: if it were
//! removed, two processes could lock two files with the same name.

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
    pub(super) fn take(data_dir: &Path) -> Result<Self, OpenError> {
        let path = data_dir.join(FILE);
        let failed = |source: io::Error| OpenError::Io { path: path.clone(), source };
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(false).mode(0o600);
        let mut file = options.open(&path).map_err(failed)?;
        match file.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                return Err(OpenError::InUse { path: data_dir.to_owned(), pid: pid_in(&file) });
            }
            Err(TryLockError::Error(source)) => return Err(failed(source)),
        }
        // The process id is only a hint for people. On a full disk the lock works without it, and the store reports the
        // full disk.
        if file.set_len(0).is_ok() {
            file.write_all(std::process::id().to_string().as_bytes()).ok();
        }
        Ok(Self { _file: file })
    }
}

impl Lock {
    /// Checks whether the lock is free, and keeps others from taking it until the result is dropped. `None`: there is
    /// no lock file.
    pub(super) fn probe(data_dir: &Path) -> Result<Option<Self>, OpenError> {
        let path = data_dir.join(FILE);
        let failed = |source: io::Error| OpenError::Io { path: path.clone(), source };
        let file = match File::open(&path) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(failed(error)),
        };
        match file.try_lock_shared() {
            Ok(()) => Ok(Some(Self { _file: file })),
            Err(TryLockError::WouldBlock) => Err(OpenError::InUse { path: data_dir.to_owned(), pid: pid_in(&file) }),
            Err(TryLockError::Error(source)) => Err(failed(source)),
        }
    }
}

fn pid_in(file: &File) -> Option<u32> {
    let mut text = String::new();
    file.take(16).read_to_string(&mut text).ok()?;
    text.trim().parse().ok()
}
