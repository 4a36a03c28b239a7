//! File arguments. `-` means standard input or output, and symlinks are followed.

use std::fs::{self, File, Metadata, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::fd::AsFd as _;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use quorate_base::atomic_file::parent_dir;
use quorate_base::text_file::{self, ReadError};

/// Opens a file or standard input.
pub(super) fn open(path: &Path) -> io::Result<File> {
    if path == "-" { Ok(io::stdin().as_fd().try_clone_to_owned()?.into()) } else { File::open(path) }
}

/// Reads the text of a file or of standard input.
pub(super) fn read(path: &Path, bytes_max: u64) -> Result<String, ReadError> {
    text_file::read_stream(open(path).map_err(|error| ReadError::from_open_error(path, error))?, bytes_max)
}

/// Where a command writes.
#[derive(Debug)]
pub(super) enum Destination {
    /// A regular file, which may not exist yet. Symlinks are already resolved.
    File(PathBuf),
    /// A pipe, a device, or a file that the caller has opened. It cannot be replaced or read back.
    Stream(File),
    /// Standard output, under any path. The command's messages must go to standard error.
    Stdout(File),
}

impl Destination {
    pub(super) fn from_path(path: &Path) -> io::Result<Self> {
        let stdout = File::from(io::stdout().as_fd().try_clone_to_owned()?);
        if path == "-" {
            return Ok(Self::Stdout(stdout));
        }
        // Fails on a symlink loop, or a symlink that this user may not follow.
        let existing = match fs::metadata(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            metadata => Some(metadata?),
        };
        if existing.as_ref().is_none_or(Metadata::is_file)
            && let Some(file) = resolve_symlinks(path)
        {
            return Ok(Self::File(file));
        }
        let identity = |metadata: Metadata| (metadata.dev(), metadata.ino());
        if existing.map(identity) == Some(identity(stdout.metadata()?)) {
            return Ok(Self::Stdout(stdout));
        }
        OpenOptions::new().append(true).open(path).map(Self::Stream)
    }

    pub(super) fn is_stdout(&self) -> bool {
        matches!(self, Self::Stdout(_))
    }
}

/// Resolves a chain of symlinks. Returns `None` if it leads to a file descriptor, as `/dev/stdout` does.
fn resolve_symlinks(path: &Path) -> Option<PathBuf> {
    let mut path = path.to_owned();
    while let Ok(target) = fs::read_link(&path) {
        if parent_dir(&path).canonicalize().is_ok_and(|real| real.starts_with("/proc")) {
            return None;
        }
        path = parent_dir(&path).join(target);
    }
    Some(path)
}

/// Creates a file that must not exist, and that only its owner can read.
pub(super) fn create_private(path: &Path) -> io::Result<File> {
    let file = OpenOptions::new().read(true).write(true).create_new(true).mode(0o600).open(path);
    file.map_err(|error| creation_error(parent_dir(path), &error))
}

/// Creates an unlinked temporary file in `TMPDIR`.
pub(super) fn create_temp_file() -> io::Result<File> {
    tempfile::tempfile().map_err(|error| creation_error(&std::env::temp_dir(), &error))
}

fn creation_error(dir: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("cannot create a file in {}: {error}", dir.display()))
}
