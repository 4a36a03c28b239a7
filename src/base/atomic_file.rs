//! Replaces files atomically and durably, so that an interruption or a power failure leaves the old or the new content.

use std::fs::{File, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use tempfile::{Builder, NamedTempFile};

/// Replaces the file at `path` with a new one. The umask applies to `mode`.
pub fn write(path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    let file = create(path, mode)?;
    file.as_file().write_all(content)?;
    persist(file, path)
}

/// Creates a temporary file next to `path`. It is removed on drop, unless it is passed to [`persist`].
pub fn create(path: &Path, mode: u32) -> io::Result<NamedTempFile> {
    let mut prefix = path.file_name().unwrap_or_default().to_owned();
    prefix.push(".");
    Builder::new()
        .prefix(&prefix)
        .suffix(".unfinished")
        .permissions(Permissions::from_mode(mode))
        .tempfile_in(parent_dir(path))
}

/// Syncs and closes a temporary file, renames it to `path`, and syncs the directory.
pub fn persist(file: NamedTempFile, path: &Path) -> io::Result<()> {
    file.as_file().sync_all()?;
    file.into_temp_path().persist(path)?;
    File::open(parent_dir(path))?.sync_all()
}

/// Returns the parent directory of `file`, which is `.` for a bare name.
pub fn parent_dir(file: &Path) -> &Path {
    file.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_file_is_replaced_with_the_given_mode_and_no_temporary_file_remains() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        for (content, mode) in [("first", 0o700), ("second", 0o400)] {
            write(&path, content.as_bytes(), mode).unwrap();
            assert_eq!(fs::read_to_string(&path).unwrap(), content);
            assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, mode);
        }
        fs::create_dir(dir.path().join("directory")).unwrap();
        write(&dir.path().join("directory"), b"", 0o600).unwrap_err();
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 2);
    }
}
