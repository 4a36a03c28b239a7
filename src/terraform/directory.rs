//! Creates task directories safely and replaces their files atomically.
//!
//! A run can have fewer privileges than the agent, and its user can put anything into the directory. A symlink there
//! must not redirect the agent, and a pipe must not block it. The agent follows symlinks only in the configured path of
//! the parent directory. Below that it follows none and works with open handles, so symlinks created later have no
//! effect.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, Mode, OFlags};

/// The maximum size of a generated file that is read back for comparison. Larger files are always rewritten.
const COMPARE_MAX: u64 = 64 * 1024 * 1024;

/// Why a directory or a file in it could not be used.
#[derive(Debug, thiserror::Error)]
pub enum DirectoryError {
    /// The task name is not a valid directory name. Nothing was changed.
    #[error("task name {0:?} is not a valid directory name: use letters, digits, `_` and `-`")]
    Name(String),
    /// The last path component is a symlink or not a directory. Nothing was changed.
    #[error(
        "{} is a link or a file, not a directory: remove it, or configure the directory that it points to",
        .0.display()
    )]
    NotADirectory(PathBuf),
    /// An I/O operation failed. The previous contents are intact.
    #[error("failed to {action} {}: {source}", .path.display())]
    Io {
        /// The action that failed.
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
}

/// Returns `working_dir/<task>`, if the name is a single path component that cannot escape `working_dir`.
pub fn task_dir(working_dir: &Path, task: &str) -> Result<PathBuf, DirectoryError> {
    let is_valid = task.len() <= 64 && super::hcl::is_identifier(task);
    if is_valid { Ok(working_dir.join(task)) } else { Err(DirectoryError::Name(task.to_owned())) }
}

/// An open task directory.
#[derive(Debug)]
pub struct Directory {
    handle: File,
    path: PathBuf,
}

impl AsFd for Directory {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.handle.as_fd()
    }
}

impl Directory {
    /// Opens the directory, creating it and its parents (0750) if needed.
    pub fn open(dir: &Path) -> Result<Self, DirectoryError> {
        let io_failure = |action, source: io::Error| DirectoryError::Io { action, path: dir.to_owned(), source };
        let flags = OFlags::DIRECTORY | OFlags::CLOEXEC | OFlags::RDONLY;
        let Some(name) = dir.file_name() else {
            // `/` or `..`: this directory exists and cannot be replaced.
            let handle = rustix::fs::open(dir, flags, Mode::empty());
            let handle = handle.map_err(|error| io_failure("open directory", error.into()))?;
            return Ok(Self { handle: handle.into(), path: dir.to_owned() });
        };
        let parent = dir.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
        let mut builder = std::fs::DirBuilder::new();
        std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o750);
        builder.recursive(true).create(parent).map_err(|e| io_failure("create the parent of", e))?;

        let parent =
            rustix::fs::open(parent, flags, Mode::empty()).map_err(|e| io_failure("open the parent of", e.into()))?;
        match rustix::fs::mkdirat(&parent, name, Mode::from_raw_mode(0o750)) {
            Ok(()) | Err(rustix::io::Errno::EXIST) => {}
            Err(error) => return Err(io_failure("create directory", error.into())),
        }
        match rustix::fs::openat(&parent, name, flags | OFlags::NOFOLLOW, Mode::empty()) {
            Ok(handle) => Ok(Self { handle: handle.into(), path: dir.to_owned() }),
            Err(rustix::io::Errno::LOOP | rustix::io::Errno::NOTDIR) => {
                Err(DirectoryError::NotADirectory(dir.to_owned()))
            }
            Err(error) => Err(io_failure("open directory", error.into())),
        }
    }

    /// Opens an existing directory. The last path component must not be a symlink.
    pub fn open_existing(dir: &Path) -> io::Result<Self> {
        Self::open_relative(rustix::fs::CWD, dir, OFlags::NOFOLLOW, dir.to_owned())
    }

    /// Returns the directory's path, for error messages and subdirectories.
    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Like [`Self::open_existing`], but follows a symlink. Use for directories that the run does not own.
    pub(super) fn open_following_symlink(dir: &Path) -> io::Result<Self> {
        Self::open_relative(rustix::fs::CWD, dir, OFlags::empty(), dir.to_owned())
    }

    /// Opens an existing subdirectory.
    pub(super) fn subdir(&self, name: &str) -> io::Result<Self> {
        Self::open_relative(&self.handle, Path::new(name), OFlags::NOFOLLOW, self.path.join(name))
    }

    /// Opens a subdirectory, creating it if needed.
    pub(super) fn ensure_subdir(&self, name: &str) -> io::Result<Self> {
        match rustix::fs::mkdirat(&self.handle, name, Mode::from_raw_mode(0o750)) {
            Ok(()) | Err(rustix::io::Errno::EXIST) => self.subdir(name),
            Err(error) => Err(error.into()),
        }
    }

    fn open_relative(parent: impl AsFd, name: &Path, extra_flags: OFlags, path: PathBuf) -> io::Result<Self> {
        let flags = OFlags::DIRECTORY | OFlags::CLOEXEC | OFlags::RDONLY | extra_flags;
        Ok(Self { handle: rustix::fs::openat(parent, name, flags, Mode::empty())?.into(), path })
    }

    /// Returns the names of the directory's entries, in arbitrary order.
    pub(super) fn names(&self) -> io::Result<impl Iterator<Item = io::Result<OsString>>> {
        let name = |entry: rustix::io::Result<rustix::fs::DirEntry>| {
            Ok(OsStr::from_bytes(entry?.file_name().to_bytes()).to_owned())
        };
        Ok(rustix::fs::Dir::read_from(&self.handle)?.map(name))
    }

    /// Reads a regular file of at most `bytes_max` bytes. Does not follow symlinks.
    pub fn read(&self, name: impl AsRef<Path>, bytes_max: u64) -> io::Result<Vec<u8>> {
        read_regular_at(&self.handle, name.as_ref(), OFlags::NOFOLLOW, bytes_max)
    }

    /// Reads up to `length` bytes of a regular file, from `offset`. Does not follow symlinks.
    pub(super) fn read_range(&self, name: &str, offset: u64, length: u64) -> io::Result<Vec<u8>> {
        let (mut file, mut content) = (open_at(&self.handle, Path::new(name), OFlags::NOFOLLOW)?.0, Vec::new());
        file.seek(SeekFrom::Start(offset))?;
        file.take(length).read_to_end(&mut content).map(|_| content)
    }

    /// Reads a file that an operator may have replaced with a symlink. Follows the symlink only if no other user can
    /// write to the directory.
    pub(super) fn read_configuration(&self, name: impl AsRef<Path>, bytes_max: u64) -> io::Result<Vec<u8>> {
        let stat = rustix::fs::fstat(&self.handle)?;
        let is_trusted = stat.st_uid == rustix::process::geteuid().as_raw() && stat.st_mode & 0o022 == 0;
        let symlink_flags = if is_trusted { OFlags::empty() } else { OFlags::NOFOLLOW };
        read_regular_at(&self.handle, name.as_ref(), symlink_flags, bytes_max)
    }

    /// Renames a file in the directory. Replaces an existing file of that name.
    pub fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        Ok(rustix::fs::renameat(&self.handle, from, &self.handle, to)?)
    }

    /// Atomically replaces a file with this content (0640). Returns `false` if the content is unchanged.
    pub fn replace(&self, name: &str, content: &[u8]) -> Result<bool, DirectoryError> {
        self.replace_with(name, content, |_| Ok(()))
    }

    /// Like [`Self::replace`], but after a power loss the file has the old or the new content, and is never empty.
    pub fn replace_durably(&self, name: &str, content: &[u8]) -> Result<bool, DirectoryError> {
        self.replace_with(name, content, |file| super::durable::flush(file))
    }

    fn replace_with(
        &self,
        name: &str,
        content: &[u8],
        flush: impl Fn(&File) -> io::Result<()>,
    ) -> Result<bool, DirectoryError> {
        if self.has_content(name, content) {
            return Ok(false);
        }
        let temp_name = format!(".{name}.new");
        let write = || {
            let mut file = self.create(&temp_name)?;
            file.write_all(content)?;
            flush(&file)?;
            self.rename(&temp_name, name)?;
            flush(&self.handle)
        };
        write().map(|()| true).map_err(|e| self.io_error("write", name, e))
    }

    /// Removes a file. Returns `false` if it did not exist.
    pub fn remove(&self, name: &str) -> Result<bool, DirectoryError> {
        match rustix::fs::unlinkat(&self.handle, name, AtFlags::empty()) {
            Ok(()) => Ok(true),
            Err(rustix::io::Errno::NOENT) => Ok(false),
            Err(error) => Err(self.io_error("remove", name, error.into())),
        }
    }

    fn io_error(&self, action: &'static str, name: &str, source: io::Error) -> DirectoryError {
        DirectoryError::Io { action, path: self.path.join(name), source }
    }

    /// Creates an empty file (0640), replacing any existing one.
    pub fn create(&self, name: &str) -> io::Result<File> {
        // Removes a temporary file left by a previous agent, or a planted symlink.
        match rustix::fs::unlinkat(&self.handle, name, AtFlags::empty()) {
            Ok(()) | Err(rustix::io::Errno::NOENT) => {}
            Err(error) => return Err(error.into()),
        }
        let flags = OFlags::CREATE | OFlags::EXCL | OFlags::WRONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        Ok(rustix::fs::openat(&self.handle, name, flags, Mode::from_raw_mode(0o640))?.into())
    }

    /// Whether a regular file has exactly this content.
    fn has_content(&self, name: &str, content: &[u8]) -> bool {
        let size = content.len() as u64;
        size <= COMPARE_MAX && self.read(name, size).is_ok_and(|existing| existing == content)
    }
}

/// Reads a regular file of at most `bytes_max` bytes, following symlinks. Other file types fail without blocking.
pub fn read_regular(path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
    read_regular_at(rustix::fs::CWD, path, OFlags::empty(), bytes_max)
}

/// Opens a regular file of at most `bytes_max` bytes for streaming. The reader stops at the file's current length.
pub fn open_regular(path: &Path, bytes_max: u64) -> io::Result<io::Take<File>> {
    let (file, length) = open_at(rustix::fs::CWD, path, OFlags::empty())?;
    check_length(length, bytes_max)?;
    Ok(file.take(length))
}

fn read_regular_at(parent: impl AsFd, name: &Path, extra_flags: OFlags, bytes_max: u64) -> io::Result<Vec<u8>> {
    let (file, _) = open_at(parent, name, extra_flags)?;
    let mut content = Vec::new();
    file.take(bytes_max.saturating_add(1)).read_to_end(&mut content)?;
    check_length(content.len() as u64, bytes_max)?;
    Ok(content)
}

/// Opens a regular file and returns it with its length.
fn open_at(parent: impl AsFd, name: &Path, extra_flags: OFlags) -> io::Result<(File, u64)> {
    // Opening a pipe without a writer would otherwise block forever.
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC | extra_flags;
    let file = File::from(rustix::fs::openat(parent, name, flags, Mode::empty())?);
    let stat = file.metadata()?;
    if !stat.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }
    Ok((file, stat.len()))
}

fn check_length(length: u64, bytes_max: u64) -> io::Result<()> {
    if length > bytes_max {
        return Err(io::Error::other(format!("it is larger than the limit of {bytes_max} bytes")));
    }
    Ok(())
}

/// Resolves symlinks in the longest existing prefix of the path.
pub fn real_path(path: &Path) -> PathBuf {
    let resolve = |ancestor: &Path| Some(ancestor.canonicalize().ok()?.join(path.strip_prefix(ancestor).ok()?));
    let resolved_path = path.ancestors().find_map(resolve).unwrap_or_else(|| path.to_owned());
    resolved_path.components().collect()
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use super::*;

    #[test]
    fn only_plain_names_become_directories() {
        assert_eq!(task_dir(Path::new("/w"), "edge-1").unwrap(), Path::new("/w/edge-1"));
        for name in ["", ".", "..", "../x", "a/b", "a\0b", "%2e%2e", "/etc", "a b", &"a".repeat(65)] {
            assert!(matches!(task_dir(Path::new("/w"), name), Err(DirectoryError::Name(_))), "{name:?}");
        }
    }

    #[test]
    fn files_are_replaced_whole_and_only_when_they_differ() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("deep/edge");
        let directory = Directory::open(&dir).unwrap();
        assert!(directory.replace("a.tf", b"one").unwrap());
        assert!(!directory.replace("a.tf", b"one").unwrap());
        assert!(directory.replace("a.tf", b"two").unwrap());
        assert_eq!(fs::read(dir.join("a.tf")).unwrap(), b"two");
        let more_than = |path: &Path, mode: u32| fs::metadata(path).unwrap().permissions().mode() & 0o777 & !mode;
        assert_eq!((more_than(&dir.join("a.tf"), 0o640), more_than(&dir, 0o750)), (0, 0));
        assert_eq!(fs::read_dir(&dir).unwrap().count(), 1, "no draft stays");
        assert!(directory.remove("a.tf").unwrap() && !directory.remove("a.tf").unwrap());
    }

    #[test]
    fn a_directory_replaced_by_an_outside_symlink_is_rejected() {
        let root = tempfile::tempdir().unwrap();
        let outside = tempfile::tempdir().unwrap();
        symlink(outside.path(), root.path().join("edge")).unwrap();
        let error = Directory::open(&root.path().join("edge")).unwrap_err();
        assert!(matches!(error, DirectoryError::NotADirectory(_)), "{error}");
        assert_eq!(fs::read_dir(outside.path()).unwrap().count(), 0);
    }

    #[test]
    fn a_link_inside_of_the_directory_is_replaced_not_followed() {
        let root = tempfile::tempdir().unwrap();
        let outside = tempfile::tempdir().unwrap();
        let victim = outside.path().join("victim");
        fs::write(&victim, "precious").unwrap();
        let directory = Directory::open(root.path()).unwrap();
        symlink(&victim, root.path().join("main.tf")).unwrap();
        symlink(&victim, root.path().join(".main.tf.new")).unwrap();
        assert!(directory.replace("main.tf", b"precious").unwrap());
        assert_eq!(fs::read_to_string(&victim).unwrap(), "precious");
        assert!(fs::symlink_metadata(root.path().join("main.tf")).unwrap().is_file());
    }

    #[test]
    fn a_symlink_swapped_in_after_opening_is_not_followed() {
        let root = tempfile::tempdir().unwrap();
        let outside = tempfile::tempdir().unwrap();
        let dir = root.path().join("edge");
        let directory = Directory::open(&dir).unwrap();
        fs::rename(&dir, root.path().join("moved")).unwrap();
        symlink(outside.path(), &dir).unwrap();
        directory.replace("main.tf", b"x").unwrap();
        assert_eq!(fs::read_dir(outside.path()).unwrap().count(), 0);
        assert!(root.path().join("moved/main.tf").exists());
    }

    #[test]
    fn only_regular_files_and_trusted_links_are_read() {
        let root = tempfile::tempdir().unwrap();
        let secret = root.path().join("secret");
        fs::write(&secret, "secret").unwrap();
        let dir = root.path().join("edge");
        fs::create_dir(&dir).unwrap();
        fs::write(dir.join("plain"), "plain").unwrap();
        symlink(&secret, dir.join("link")).unwrap();
        rustix::fs::mknodat(rustix::fs::CWD, dir.join("pipe"), rustix::fs::FileType::Fifo, Mode::RUSR, 0).unwrap();
        let directory = Directory::open_existing(&dir).unwrap();
        assert_eq!(directory.read("plain", 5).unwrap(), b"plain");
        assert!(directory.read("plain", 4).unwrap_err().to_string().contains("limit of 4 bytes"));
        for other in ["link", "pipe", "..", "none"] {
            assert!(directory.read(other, 99).is_err(), "{other}");
        }
        for (mode, is_read) in [(0o755, true), (0o777, false), (0o775, false)] {
            fs::set_permissions(&dir, fs::Permissions::from_mode(mode)).unwrap();
            assert_eq!(directory.read_configuration("link", 99).is_ok(), is_read, "{mode:o}");
            assert_eq!(directory.read_configuration("plain", 99).unwrap(), b"plain");
            assert!(directory.read_configuration("pipe", 99).is_err());
        }
        assert!(read_regular(&dir.join("pipe"), 99).is_err() && read_regular(&dir.join("link"), 99).is_ok());
        symlink(&dir, root.path().join("aside")).unwrap();
        let above = Directory::open_existing(root.path()).unwrap();
        assert!(above.subdir("aside").is_err() && Directory::open_existing(&root.path().join("aside")).is_err());
        assert!(above.subdir("edge").is_ok() && Directory::open_following_symlink(&root.path().join("aside")).is_ok());
    }
}
