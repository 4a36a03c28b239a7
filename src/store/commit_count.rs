//! Counts commits in a separate file, to detect a lost commit.
//!
//! After a crash, redb uses the newer of its last two commits *that verifies*. If a page of the last commit is damaged,
//! redb silently falls back to the previous one, and a promise is lost. The same happens when an operator restores an
//! old copy of the file. Every transaction therefore has a number, which is also written to this file, without a sync,
//! once the transaction is durable. The file can lag behind the acknowledged commits but is never ahead of them, so a
//! store with a lower number has lost data.
//!
//! A rollback of the whole directory or disk cannot be detected, because it also rolls back the count.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

/// The file inside the data directory. Contains the count as 20 digits and a newline, always written in full.
pub(super) const FILE: &str = "quorate.witness";

#[derive(Debug)]
pub(super) struct CommitCount {
    file: File,
}

impl CommitCount {
    pub(super) fn open(data_dir: &Path) -> io::Result<Self> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(false).mode(0o600);
        Ok(Self { file: options.open(data_dir.join(FILE))? })
    }

    /// The stored count; zero if the file is new or was damaged by a power loss.
    pub(super) fn commits(&self) -> u64 {
        let mut text = [0; 20];
        match self.file.read_exact_at(&mut text, 0) {
            Ok(()) => std::str::from_utf8(&text).ok().and_then(|text| text.parse().ok()).unwrap_or(0),
            Err(_) => 0,
        }
    }

    /// Records the number of durable commits. A failure is harmless, because it only leaves the count too low.
    pub(super) fn record(&self, commits: u64) {
        self.write(commits).ok();
    }

    /// Writes the number of durable commits, and waits until it is on disk.
    pub(super) fn sync(&self, commits: u64) -> io::Result<()> {
        self.write(commits).and_then(|()| self.file.sync_data())
    }

    fn write(&self, commits: u64) -> io::Result<()> {
        self.file.write_all_at(format!("{commits:020}\n").as_bytes(), 0)
    }
}
