//! The log file: lines are appended, only the owner can read it, and it is rotated by size.
//!
//! `trail.log` is the current file, `trail.log.1` the one before, and so on. If the rotation fails, the file keeps
//! growing.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{FileTypeExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use rustix::fs::OFlags;

use super::{FileSettings, Sink};

/// The audit trail file, rotated by size.
#[derive(Debug)]
pub struct LogFile {
    settings: FileSettings,
    file: File,
    /// Size of the file, or `None` if it is not a regular file, for example a terminal.
    size: Option<u64>,
    /// The last line is incomplete and could not be removed.
    has_partial_line: bool,
}

impl LogFile {
    /// Opens the file, creating it if needed.
    pub fn open(settings: FileSettings) -> io::Result<Self> {
        let (file, size) = open(&settings.path)?;
        Ok(Self { settings, file, size, has_partial_line: false })
    }

    /// Checks that the file could be opened, without creating it.
    pub fn check(settings: &FileSettings) -> io::Result<()> {
        if settings.path.exists() {
            return open(&settings.path).map(drop);
        }
        let parent = settings.path.parent().unwrap_or(Path::new("/"));
        if !parent.is_dir() {
            let message = format!("there is no directory {}", parent.display());
            return Err(io::Error::new(io::ErrorKind::NotFound, message));
        }
        rustix::fs::access(parent, rustix::fs::Access::WRITE_OK | rustix::fs::Access::EXEC_OK).map_err(io::Error::from)
    }

    fn rotate_if_needed(&mut self, additional_bytes: u64) {
        let (Some(size), Some(max)) = (self.size, self.settings.rotate_bytes) else { return };
        if size == 0 || size + additional_bytes <= max {
            return;
        }
        if let Err(error) = self.rotate() {
            tracing::warn!(%error, path = %self.settings.path.display(), "failed to rotate the audit trail");
        }
    }

    fn rotate(&mut self) -> io::Result<()> {
        let path = self.settings.path.clone();
        // The file was moved externally, or the last attempt failed after renaming all files.
        if !path.exists() {
            return self.reopen();
        }
        match self.settings.rotate_max_files {
            0 => std::fs::remove_file(&path)?,
            max_files => {
                for number in (1..max_files).rev() {
                    match std::fs::rename(rotated_path(&path, number), rotated_path(&path, number + 1)) {
                        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                        Ok(()) | Err(_) => {}
                    }
                }
                std::fs::rename(&path, rotated_path(&path, 1))?;
            }
        }
        self.reopen()
    }
}

fn rotated_path(path: &Path, number: u32) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(format!(".{number}"));
    name.into()
}

/// Returns the file and its size.
fn open(path: &Path) -> io::Result<(File, Option<u64>)> {
    // With `NONBLOCK`, opening a pipe without a reader fails immediately.
    let flags = OFlags::NONBLOCK | OFlags::NOCTTY;
    let mut options = OpenOptions::new();
    options.append(true).create(true).mode(0o600).custom_flags(flags.bits().cast_signed());
    let file = options.open(path)?;
    let meta = file.metadata()?;
    if meta.is_file() {
        return Ok((file, Some(meta.len())));
    }
    if meta.file_type().is_char_device() {
        return Ok((file, None));
    }
    Err(io::Error::new(io::ErrorKind::InvalidInput, "it is not a file"))
}

impl Sink for LogFile {
    fn name(&self) -> &'static str {
        "file"
    }

    fn write(&mut self, line: &str) -> io::Result<()> {
        let mut text = String::with_capacity(line.len() + 2);
        if self.has_partial_line {
            text.push('\n');
        }
        text.push_str(line);
        text.push('\n');
        self.rotate_if_needed(text.len() as u64);
        match self.file.write_all(text.as_bytes()) {
            Ok(()) => {
                self.has_partial_line = false;
                self.size = self.size.map(|size| size + text.len() as u64);
                Ok(())
            }
            Err(error) => {
                // A partial line would corrupt the next one.
                if let Some(size) = self.size {
                    self.has_partial_line = self.file.set_len(size).is_err();
                }
                Err(error)
            }
        }
    }

    fn reopen(&mut self) -> io::Result<()> {
        let (file, size) = open(&self.settings.path)?;
        (self.file, self.size, self.has_partial_line) = (file, size, false);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    fn settings(path: &Path, rotate_bytes: Option<u64>, max_files: u32) -> FileSettings {
        FileSettings { path: path.to_owned(), rotate_bytes, rotate_max_files: max_files }
    }

    #[test]
    fn a_file_is_private_and_rotated_by_size() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("trail");
        let read = |name: &str| std::fs::read_to_string(dir.path().join(name)).unwrap_or_default();
        let mut file = LogFile::open(settings(&path, Some(10), 2)).unwrap();
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        for line in ["one", "two", "three", "a line that is longer than all", "four"] {
            file.write(line).unwrap();
        }
        assert_eq!(read("trail"), "four\n");
        assert_eq!(read("trail.1"), "a line that is longer than all\n");
        assert_eq!(read("trail.2"), "three\n");
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 3, "two old ones are kept");
        std::fs::rename(&path, dir.path().join("moved")).unwrap();
        file.write("five").unwrap();
        file.reopen().unwrap();
        file.write("six").unwrap();
        assert_eq!((read("moved"), read("trail")), ("four\nfive\n".to_owned(), "six\n".to_owned()));
    }

    #[test]
    fn an_existing_file_is_appended_to_and_restarted_if_no_old_files_are_kept() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("trail");
        std::fs::write(&path, "before\n").unwrap();
        let mut file = LogFile::open(settings(&path, None, 0)).unwrap();
        file.write("after").unwrap();
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "before\nafter\n");
        let mut file = LogFile::open(settings(&path, Some(15), 0)).unwrap();
        file.write("new").unwrap();
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "new\n");
    }

    #[test]
    fn a_deleted_log_file_is_recreated_and_rotated_files_are_kept() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("trail");
        let read = |name: &str| std::fs::read_to_string(dir.path().join(name)).unwrap_or_default();
        let mut file = LogFile::open(settings(&path, Some(10), 2)).unwrap();
        for line in ["one line", "two line", "three"] {
            file.write(line).unwrap();
        }
        std::fs::remove_file(&path).unwrap();
        for line in ["a fourth", "a fifth"] {
            file.write(line).unwrap();
        }
        assert_eq!(
            (read("trail.2"), read("trail.1"), read("trail")),
            ("two line\n".into(), "a fourth\n".into(), "a fifth\n".into())
        );
    }

    #[test]
    fn a_write_error_is_reported() {
        let full = settings(Path::new("/dev/full"), Some(10), 1);
        LogFile::check(&full).unwrap();
        let mut file = LogFile::open(full).unwrap();
        assert_eq!(file.write("x").unwrap_err().kind(), io::ErrorKind::StorageFull);
        let dir = tempfile::tempdir().unwrap();
        let nowhere = settings(&dir.path().join("none/trail"), None, 0);
        assert!(LogFile::check(&nowhere).unwrap_err().to_string().contains("there is no directory"));
        assert!(LogFile::open(nowhere).is_err());
        assert!(LogFile::check(&settings(dir.path(), None, 0)).is_err(), "a directory is no file");
        let fresh = settings(&dir.path().join("trail"), None, 0);
        LogFile::check(&fresh).unwrap();
        assert!(!fresh.path.exists(), "a check makes nothing");
    }
}
