//! Reads and replaces files, under the lock that keeps other calls out.

use std::fs::{self, File, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown};
use std::path::Path;

use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::clock::Deadline;
use crate::error::Error;
use crate::plan::backend::Backend;

/// The `flock` on a backend's file, or for `@all` on the directory.
#[derive(Debug)]
pub(crate) struct Lock {
    /// The locked file and its replacements, or the directory.
    held: Vec<File>,
    is_directory: bool,
    deadline: Deadline,
}

impl Lock {
    pub(crate) fn acquire(path: &Path, deadline: Deadline) -> Result<Self, Error> {
        let path = path.to_owned();
        let acquire = move || loop {
            let file = File::open(&path)?;
            file.lock()?;
            // The previous holder of the lock may have replaced the file.
            let [locked, current] = [file.metadata()?, path.metadata()?];
            if (locked.dev(), locked.ino()) == (current.dev(), current.ino()) {
                break Ok((file, locked.is_dir()));
            }
        };
        let (file, is_directory) = deadline.wait_for(acquire).or(Err(Error::Locked))?.map_err(Error::File)?;
        // The run of a new leader may have overtaken this one.
        if has_caller_left() {
            return Err(Error::Refused("the caller has disconnected, so nothing was changed".to_owned()));
        }
        Ok(Self { held: vec![file], is_directory, deadline })
    }

    /// Writes a backend's file if its text differs.
    pub(crate) fn save(&mut self, backend: &mut Backend) -> Result<(), Error> {
        let text = backend.text();
        if text != backend.saved {
            self.deadline.remaining()?;
            self.replace(&backend.path, &text)?;
            backend.saved = text;
        }
        Ok(())
    }

    /// Writes a file atomically and durably, also after the deadline.
    pub(crate) fn replace(&mut self, path: &Path, text: &str) -> Result<(), Error> {
        let file = replace(&path.canonicalize().unwrap_or_else(|_| path.to_owned()), text).map_err(Error::File)?;
        if !self.is_directory {
            self.held.push(file);
        }
        Ok(())
    }
}

/// Reads a file with one character for each byte.
pub(crate) fn read(path: &Path) -> io::Result<String> {
    Ok(decode(&fs::read(path)?))
}

/// Like [`read`], but a missing file is empty.
pub(crate) fn read_or_empty(path: &Path) -> Result<String, Error> {
    match read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
        result => result.map_err(Error::File),
    }
}

pub(crate) fn decode(bytes: &[u8]) -> String {
    encoding_rs::mem::decode_latin1(bytes).into_owned()
}

pub(crate) fn encode(text: &str) -> Vec<u8> {
    encoding_rs::mem::encode_latin1_lossy(text).into_owned()
}

/// Returns the names in a directory, apart from those that are not UTF-8.
pub(crate) fn names_in(directory: &Path) -> io::Result<Vec<String>> {
    let entries = fs::read_dir(directory)?.collect::<io::Result<Vec<_>>>()?;
    Ok(entries.into_iter().filter_map(|entry| entry.file_name().into_string().ok()).collect())
}

/// Returns the new file, which has been locked since before it was visible.
fn replace(path: &Path, text: &str) -> io::Result<File> {
    let directory = path.parent().unwrap_or(path);
    let prefix = format!(".{}.", path.file_stem().unwrap_or_default().display());
    // HAProxy loads only *.cfg from a directory.
    let mut temporary = tempfile::Builder::new().prefix(&prefix).suffix(".tmp").tempfile_in(directory)?;
    temporary.as_file().lock()?;
    temporary.write_all(&encode(text))?;
    let mut permissions = Permissions::from_mode(0o644);
    if let Ok(old) = path.metadata() {
        permissions = old.permissions();
        // Only root can give a file to another user, but its owner can often keep the group.
        for owner in [None, Some(old.uid())] {
            match fchown(temporary.as_file(), owner, Some(old.gid())) {
                Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {}
                result => result?,
            }
        }
    }
    temporary.as_file().set_permissions(permissions)?;
    temporary.as_file().sync_all()?;
    let file = temporary.persist(path)?;
    File::open(directory)?.sync_all()?;
    Ok(file)
}

/// Whether standard output has lost its reader, as it does when an SSH connection closes.
fn has_caller_left() -> bool {
    let output = io::stdout();
    let mut watched = [PollFd::new(&output, PollFlags::empty())];
    poll(&mut watched, Some(&Timespec::default())).is_ok()
        && watched[0].revents().intersects(PollFlags::ERR | PollFlags::HUP)
}
