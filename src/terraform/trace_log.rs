//! The trace log that Terraform appends to in the task directory if `persist_log` is set.

use std::io;
use std::path::Path;

use crate::directory::Directory;
use crate::env::LOG_FILE;

/// The name of the log after its rotation.
pub const PREVIOUS_FILE: &str = "terraform.log.1";
/// The size in bytes above which the log is rotated. A small run writes about 1.3 MB.
const SIZE_MAX: u64 = 5 << 20;

/// Starts a new log if it is full or missing, because Terraform would create one that every user can read. Call this
/// before an attempt, so that each attempt is in one file. A symlink to another place is left to the operator.
pub fn rotate(dir: &Path) -> io::Result<()> {
    let directory = Directory::open_existing(dir)?;
    match dir.join(LOG_FILE).symlink_metadata() {
        Ok(metadata) if metadata.len() <= SIZE_MAX => return Ok(()),
        Ok(_) => directory.rename(LOG_FILE, PREVIOUS_FILE)?,
        Err(_) => {}
    }
    directory.create(LOG_FILE).map(drop)
}
