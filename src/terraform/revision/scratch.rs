//! A throwaway copy of a task directory that a run may be using. Every function blocks on disk I/O.
//!
//! The source may belong to a less privileged user, so its symlinks are never followed.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use quorate_core::task::speculative;
use rustix::fs::{AtFlags, FileType, Mode, OFlags};
use serde::de::IgnoredAny;

use super::installed::InstalledModules;
use super::tree;
use crate::directory::Directory;
use crate::{env, initialized, steps, trace_log};

const DEPTH_MAX: usize = 40;
/// The retry count and interval for reading an incomplete state file.
const STATE_RETRIES: usize = 20;
const STATE_RETRY_DELAY: Duration = Duration::from_millis(25);

/// Replaces `copy` with a copy of `source`, or with an empty directory if `source` does not exist.
pub fn create(source: &Path, copy: &Path) -> io::Result<()> {
    remove(copy)?;
    let to = Directory::open(copy).map_err(io::Error::other)?;
    ignore_not_found(Directory::open_existing(source).and_then(|from| {
        copy_entries(&from, &to, 0)?;
        transfer_install_record(&from, &to)
    }))
}

/// Removes a copy, if it exists.
pub fn remove(copy: &Path) -> io::Result<()> {
    let (parent, name) = copy.parent().zip(copy.file_name()).ok_or(ErrorKind::InvalidInput)?;
    ignore_not_found(
        Directory::open_following_symlink(parent).and_then(|parent| tree::remove(&parent, &name.to_string_lossy())),
    )
}

fn ignore_not_found(result: io::Result<()>) -> io::Result<()> {
    result.or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

fn copy_entries(from: &Directory, to: &Directory, depth: usize) -> io::Result<()> {
    for name in from.names()? {
        let Ok(name) = name?.into_string() else { continue };
        if matches!(&*name, "." | "..") || is_run_artifact(&name, depth) || speculative::is_speculative_name(&name) {
            continue;
        }
        match ignore_not_found(copy_entry(from, to, &name, depth)) {
            // For example `lost+found`. An unreadable state must not look like a missing one.
            Err(error) if error.kind() == ErrorKind::PermissionDenied && depth == 0 && !name.contains("terraform") => {}
            result => result.map_err(|error| io::Error::other(format!("{name}: {error}")))?,
        }
    }
    Ok(())
}

/// Whether a file is a run's log, plan or unsaved state, or the marker that lets `init` be skipped.
fn is_run_artifact(name: &str, depth: usize) -> bool {
    name == initialized::FILE
        || depth == 0
            && ([env::LOG_FILE, trace_log::PREVIOUS_FILE, steps::PLAN_FILE].contains(&name)
                || name.starts_with("errored"))
}

fn copy_entry(from: &Directory, to: &Directory, name: &str, depth: usize) -> io::Result<()> {
    match FileType::from_raw_mode(rustix::fs::statat(from, name, AtFlags::SYMLINK_NOFOLLOW)?.st_mode) {
        FileType::Directory if depth >= DEPTH_MAX => Err(io::Error::other("it is nested too deeply")),
        FileType::Directory => copy_entries(&from.subdir(name)?, &to.ensure_subdir(name)?, depth + 1),
        FileType::Symlink => Ok(rustix::fs::symlinkat(rustix::fs::readlinkat(from, name, Vec::new())?, to, name)?),
        FileType::RegularFile if name == "terraform.tfstate" => copy_state(from, to, name),
        FileType::RegularFile => copy_file(from, to, name),
        _ => Ok(()),
    }
}

fn copy_file(from: &Directory, to: &Directory, name: &str) -> io::Result<()> {
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
    let mut source = File::from(rustix::fs::openat(from, name, flags, Mode::empty())?);
    let metadata = source.metadata()?;
    // The run's user gets the copy, so a hard link must not give them another user's file.
    let is_foreign_link = metadata.nlink() > 1 && metadata.uid() != rustix::fs::fstat(from)?.st_uid;
    if metadata.is_file() && !is_foreign_link {
        let mut copy = to.create(name)?;
        rustix::fs::fchmod(&copy, Mode::from_raw_mode(metadata.mode() & 0o777))?;
        io::copy(&mut source, &mut copy)?;
    }
    Ok(())
}

/// Copies a local state, retrying if it is incomplete, because Terraform truncates the file before rewriting it.
fn copy_state(from: &Directory, to: &Directory, name: &str) -> io::Result<()> {
    for _ in 0..STATE_RETRIES {
        copy_file(from, to, name)?;
        if serde_json::from_slice::<IgnoredAny>(&to.read(name, quorate_core::state::CONTENT_MAX as u64)?).is_ok() {
            break;
        }
        std::thread::sleep(STATE_RETRY_DELAY);
    }
    Ok(())
}

/// Marks the copied packages as installed. Otherwise they would be unpacked again, without the files that runs wrote
/// there.
fn transfer_install_record(from: &Directory, to: &Directory) -> io::Result<()> {
    let modules = |dir: &Directory| dir.subdir(".terraform")?.subdir("modules").map(InstalledModules::new);
    let (Ok(from), Ok(to)) = (modules(from), modules(to)) else { return Ok(()) };
    let mut record = to.record.clone();
    for (key, (_, id)) in &mut record.copies {
        if from.directory_id(key) == Some(*id) {
            *id = to.directory_id(key).unwrap_or_default();
        }
    }
    // Keeping the copied file lists exposes a package that was being replaced during the copy.
    InstalledModules { record: record.clone(), ..to }.write_record(&record).map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_copy_replaces_a_leftover_follows_no_link_and_may_lie_inside_its_source() {
        let root = tempfile::tempdir().unwrap();
        let source = root.path().join("web");
        let copy = source.join(".web@plan-1");
        fs::create_dir_all(copy.join("leftover")).unwrap();
        fs::write(source.join("pool"), "web-1").unwrap();
        fs::write(source.join("errored.tfstate"), "{}").unwrap();
        std::os::unix::fs::symlink(root.path(), source.join("link")).unwrap();
        create(&source, &copy).unwrap();
        assert_eq!(fs::read_dir(&copy).unwrap().count(), 2);
        assert_eq!(fs::read_link(copy.join("link")).unwrap(), root.path());
        fs::write(copy.join("pool"), "changed").unwrap();
        remove(&copy).unwrap();
        assert!(!copy.exists());
        assert_eq!(fs::read_to_string(source.join("pool")).unwrap(), "web-1");
    }
}
