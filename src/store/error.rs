//! Storage errors, with messages that tell the operator how to fix them.

use std::io;
use std::path::{Path, PathBuf};

use quorate_proto::MemberId;

use super::format::FORMAT_PRUNED;

/// Why the data directory cannot be used. The database file was left unchanged.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// Another process is using the directory. Retry after that process exits.
    #[error("{} is in use by {}; stop it, or use a different data_dir for this agent", path.display(), owner(*.pid))]
    InUse {
        /// The data directory.
        path: PathBuf,
        /// The PID of the other process, if the lock file contains one.
        pid: Option<u32>,
    },
    /// The file is not a Quorate store. Not retryable.
    #[error("{} is not a Quorate store: {detail}; move it aside, or use a different data_dir", path.display())]
    Unrecognized {
        /// The file.
        path: PathBuf,
        /// A description of the problem.
        detail: String,
    },
    /// The file is truncated or corrupt. The agent must not vote based on the remaining data.
    #[error(
        "{} is damaged: {detail}; move the whole data_dir aside and restart with an empty one (the agent then \
         joins as a new member)",
        path.display()
    )]
    Damaged {
        /// The file.
        path: PathBuf,
        /// A description of the damage.
        detail: String,
    },
    /// The file was written by a newer version of Quorate.
    #[error(
        "{} has format {version}, but this version supports up to {FORMAT_PRUNED}; reinstall the newer version",
        path.display()
    )]
    NewerFormat {
        /// The file.
        path: PathBuf,
        /// The file's format version.
        version: u32,
    },
    /// The file belongs to another agent.
    #[error(
        "{} belongs to agent \"{stored_id}\", not \"{configured_id}\"; set id = \"{stored_id}\", or use a different data_dir",
        path.display()
    )]
    IdMismatch {
        /// The file.
        path: PathBuf,
        /// The agent ID stored in the file.
        stored_id: MemberId,
        /// The configured agent ID.
        configured_id: MemberId,
    },
    /// An operating system error, which does not imply that the contents are damaged.
    #[error("cannot use {}: {source}", path.display())]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// The file is intact, but the new generation could not be written.
    #[error("cannot write {}: {source}", path.display())]
    Write {
        /// The file.
        path: PathBuf,
        /// The underlying error.
        source: StoreError,
    },
}

impl OpenError {
    /// Whether the error was caused by a full disk.
    pub fn is_disk_full(&self) -> bool {
        match self {
            Self::Io { source, .. } => is_full(source),
            Self::Write { source, .. } => source.is_disk_full(),
            _ => false,
        }
    }
}

/// Why a commit failed. If the disk is full, nothing changed: retry when space is available. After any other error, the
/// changes may or may not be on disk, and the store rejects further writes. Stop the process.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// Nothing was written, because there is not enough disk space. Retryable.
    #[error(
        "the disk containing {} is full: {} MiB are free, {} MiB are needed to continue",
        path.display(), *free / MIB, needed.div_ceil(MIB)
    )]
    Full {
        /// A directory on that disk.
        path: PathBuf,
        /// Free space in bytes.
        free: u64,
        /// Required free space in bytes.
        needed: u64,
    },
    /// An I/O error while writing to the database.
    #[error("failed to write to the store: {0}")]
    Io(io::Error),
    /// An I/O error while writing a specific file.
    #[error("failed to write {}: {source}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// The store rejected the write, because of a bug or corruption found while writing.
    #[error("failed to write to the store: {0}")]
    Other(String),
    /// An earlier commit failed.
    #[error("the store stopped after an earlier error; restart the agent")]
    Stopped,
}

const MIB: u64 = 1024 * 1024;

impl StoreError {
    pub(super) fn for_file(path: &Path, source: io::Error) -> Self {
        Self::File { path: path.to_owned(), source }
    }

    /// Whether the error was caused by a full disk.
    pub fn is_disk_full(&self) -> bool {
        match self {
            Self::Full { .. } => true,
            Self::Io(source) | Self::File { source, .. } => is_full(source),
            Self::Other(_) | Self::Stopped => false,
        }
    }
}

fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

fn owner(pid: Option<u32>) -> String {
    pid.map_or_else(|| "another process".to_owned(), |pid| format!("process {pid}"))
}

/// An internal error that has no path attached yet.
#[derive(Debug)]
pub(super) enum DbError {
    Io(io::Error),
    Unrecognized(String),
    Damaged(String),
    NewerFormat(u32),
}

impl DbError {
    pub(super) fn unrecognized_format(detail: &str) -> Self {
        Self::Unrecognized(detail.to_owned())
    }

    pub(super) fn damaged(detail: &str) -> Self {
        Self::Damaged(detail.to_owned())
    }

    pub(super) fn with_path(self, path: &Path) -> OpenError {
        let path = path.to_owned();
        match self {
            Self::Io(source) => OpenError::Io { path, source },
            Self::Unrecognized(detail) => OpenError::Unrecognized { path, detail },
            Self::Damaged(detail) => OpenError::Damaged { path, detail },
            Self::NewerFormat(version) => OpenError::NewerFormat { path, version },
        }
    }
}

impl From<DbError> for StoreError {
    fn from(error: DbError) -> Self {
        match error {
            DbError::Io(source) => Self::Io(source),
            DbError::Unrecognized(detail) | DbError::Damaged(detail) => Self::Other(detail),
            DbError::NewerFormat(version) => Self::Other(format!("format {version}")),
        }
    }
}

impl From<io::Error> for DbError {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

impl From<redb::Error> for DbError {
    fn from(error: redb::Error) -> Self {
        match error {
            // The overlay reads past the end of a truncated file.
            redb::Error::Io(e) if e.kind() == io::ErrorKind::UnexpectedEof => Self::damaged("it is truncated"),
            redb::Error::Io(e) => Self::Io(e),
            redb::Error::Corrupted(detail) => Self::Damaged(detail),
            redb::Error::PreviousIo => Self::Io(io::Error::other("an earlier disk operation failed")),
            busy @ (redb::Error::DatabaseAlreadyOpen | redb::Error::LockProtocolMismatch) => {
                Self::Io(io::Error::new(io::ErrorKind::ResourceBusy, busy))
            }
            redb::Error::UpgradeRequired(version) => Self::Unrecognized(format!(
                "it was written by another version of the storage engine (format {version})"
            )),
            other => Self::Damaged(other.to_string()),
        }
    }
}

/// Lets `?` convert each of redb's errors.
macro_rules! from_redb {
    ($($name:ident),*) => {$(
        impl From<redb::$name> for DbError {
            fn from(error: redb::$name) -> Self {
                redb::Error::from(error).into()
            }
        }
    )*};
}

from_redb!(CommitError, DatabaseError, SetDurabilityError, StorageError, TableError, TransactionError);
