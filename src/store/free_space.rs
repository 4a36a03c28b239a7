//! Checks for free space before each write: after a transaction that runs out of space, the store must be read again
//! (docs/internals/protocol.md, R6).

use std::io;
use std::path::Path;

use super::error::StoreError;

/// This much space always stays free, for other programs on the disk and for our own repairs.
pub const RESERVE: u64 = 8 * 1024 * 1024;

/// Returns the number of bytes available to this process on the file system that contains `path`.
pub(super) fn available_bytes(path: &Path) -> io::Result<u64> {
    let stat = rustix::fs::statvfs(path)?;
    Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
}

/// Checks that there is space for twice `bytes`, plus the reserve.
pub(super) fn check(path: &Path, bytes: usize) -> Result<(), StoreError> {
    let needed = RESERVE.saturating_add((bytes as u64).saturating_mul(2));
    match available_bytes(path) {
        Ok(free) if free < needed => Err(StoreError::Full { path: path.to_owned(), free, needed }),
        Ok(_) => Ok(()),
        Err(source) => Err(StoreError::for_file(path, source)),
    }
}
