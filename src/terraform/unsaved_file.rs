//! Tracks which apply left `errored.tfstate` in a task directory, if the task has a Terraform backend.
//!
//! Before each apply, an earlier file is renamed and the apply's [`UnsavedOrigin`] is written. The file therefore always
//! belongs to that origin, even if the agent was dead when Terraform wrote it. Every function blocks on disk I/O.

use std::io;
use std::path::Path;

use quorate_core::state::StateMetadata;
use quorate_core::task::RunId;
use quorate_core::workspace::apply_reports::ApplyReports;
use quorate_core::workspace::unsaved::UnsavedOrigin;
use quorate_proto::hex;

use super::backend_http::{ERRORED_STATE_FILE, ERRORED_STATE_MAX, unused_name};
use super::directory::Directory;
use super::durable;

const ORIGIN_FILE: &str = ".unsaved-origin";
/// The origin's name once a leader has placed the hold. A full disk allows a rename.
const REPORTED_FILE: &str = ".unsaved-origin.reported";
/// Leaves room for the reports of about 50,000 changes.
const ORIGIN_MAX: u64 = 4 << 20;

/// Prepares a directory for an apply.
pub fn begin_apply(dir: &Path, origin: &UnsavedOrigin) -> io::Result<()> {
    set_aside(dir, None)?;
    Directory::open_existing(dir)?
        .replace(ORIGIN_FILE, &serde_json::to_vec(origin)?)
        .map(drop)
        .map_err(io::Error::other)
}

/// Flushes the file that an apply left, and adds the apply's `reports` to its origin. Without such a file, removes the
/// origin.
pub fn end_apply(dir: &Path, reports: ApplyReports) -> io::Result<()> {
    let directory = Directory::open_existing(dir)?;
    if directory.read_range(ERRORED_STATE_FILE, 0, 0).is_err() {
        return remove_origin(dir);
    }
    [ERRORED_STATE_FILE, ORIGIN_FILE].into_iter().try_for_each(|name| durable::flush_file(&directory, name))?;
    let Some(origin) = read_origin(dir, ORIGIN_FILE) else { return Ok(()) };
    update_origin(dir, &UnsavedOrigin { reports: Some(reports), ..origin })
}

/// Replaces the origin of a file that has not been reported. On failure, the previous origin stays.
pub fn update_origin(dir: &Path, origin: &UnsavedOrigin) -> io::Result<()> {
    let content = serde_json::to_vec(origin)?;
    if content.len() as u64 > ORIGIN_MAX {
        return Err(io::Error::other("the apply changed too many resources to record them"));
    }
    Directory::open_existing(dir)?.replace_durably(ORIGIN_FILE, &content).map(drop).map_err(io::Error::other)
}

/// Makes the file one of unknown origin, which only an operator pushes.
pub fn remove_origin(dir: &Path) -> io::Result<()> {
    let directory = Directory::open_existing(dir)?;
    directory.remove(ORIGIN_FILE).and_then(|_| directory.remove(REPORTED_FILE)).map(drop).map_err(io::Error::other)
}

/// Renames the file, if there is one, so that nobody pushes it. It is named after its origin, or else after `run`.
pub fn set_aside(dir: &Path, run: Option<RunId>) -> io::Result<()> {
    let directory = Directory::open_existing(dir)?;
    if directory.read_range(ERRORED_STATE_FILE, 0, 0).is_ok() {
        let run =
            origin(dir).map(|it| it.run).or(run).map_or_else(|| "earlier".to_owned(), |run| hex(&run.into_bytes()));
        directory.rename(ERRORED_STATE_FILE, &format!("{}.tfstate", unused_name(&directory, &run)?))?;
        durable::flush(&directory)?;
    }
    remove_origin(dir)
}

/// Returns the origin of the directory's file, or of the one that its running apply would leave.
pub fn origin(dir: &Path) -> Option<UnsavedOrigin> {
    [ORIGIN_FILE, REPORTED_FILE].into_iter().find_map(|name| read_origin(dir, name))
}

fn read_origin(dir: &Path, name: &str) -> Option<UnsavedOrigin> {
    serde_json::from_slice(&Directory::open_existing(dir).ok()?.read(name, ORIGIN_MAX).ok()?).ok()
}

/// Returns the file's content, if it is a complete state.
pub fn read(dir: &Path) -> Option<Vec<u8>> {
    let content = Directory::open_existing(dir).ok()?.read(ERRORED_STATE_FILE, ERRORED_STATE_MAX).ok()?;
    StateMetadata::parse_unbounded(&content).is_ok().then_some(content)
}

/// Returns up to `length` bytes of the file, from `offset`.
pub fn read_range(dir: &Path, offset: u64, length: u64) -> io::Result<Vec<u8>> {
    Directory::open_existing(dir)?.read_range(ERRORED_STATE_FILE, offset, length)
}

/// Returns the origin of a complete file that no leader knows about.
pub fn unreported(dir: &Path) -> Option<UnsavedOrigin> {
    read_origin(dir, ORIGIN_FILE).filter(|_| read(dir).is_some())
}

/// Records that a leader has placed the hold for this run's file, so that a dismissal stands.
pub fn mark_reported(dir: &Path, run: RunId) -> io::Result<()> {
    if read_origin(dir, ORIGIN_FILE).is_none_or(|origin| origin.run != run) {
        return Ok(());
    }
    let directory = Directory::open_existing(dir)?;
    directory.rename(ORIGIN_FILE, REPORTED_FILE).and_then(|()| durable::flush(directory))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use quorate_core::state::ResourceId;

    use super::*;

    fn apply(run: u128) -> UnsavedOrigin {
        UnsavedOrigin { task: "fw".into(), run: RunId::from_u128(run), base: None, reports: None }
    }

    #[test]
    fn a_complete_file_is_reported_once_and_never_attributed_to_another_apply() {
        let root = tempfile::tempdir().unwrap();
        let (dir, state) = (root.path(), r#"{"lineage":"l","serial":1}"#);
        begin_apply(dir, &apply(1)).unwrap();
        fs::write(dir.join(ERRORED_STATE_FILE), &state[..9]).unwrap();
        assert_eq!(unreported(dir), None, "Terraform is still writing");
        fs::write(dir.join(ERRORED_STATE_FILE), state).unwrap();
        mark_reported(dir, apply(2).run).unwrap();
        assert_eq!(unreported(dir), Some(apply(1)));
        mark_reported(dir, apply(1).run).unwrap();
        assert_eq!((unreported(dir), origin(dir)), (None, Some(apply(1))));
        assert_eq!(read_range(dir, 2, 7).unwrap(), b"lineage");

        begin_apply(dir, &apply(2)).unwrap();
        assert_eq!((read(dir), origin(dir)), (None, Some(apply(2))));
        end_apply(dir, ApplyReports::default()).unwrap();
        let files: Vec<_> = fs::read_dir(dir).unwrap().map(|it| it.unwrap().file_name()).collect();
        assert_eq!(files, [format!("errored-{:032x}.tfstate", 1).as_str()]);
    }

    #[test]
    fn the_reports_of_a_large_apply_are_stored_with_its_file() {
        let root = tempfile::tempdir().unwrap();
        let mut reports = ApplyReports::default();
        (0..5_000).for_each(|key| reports.record_creation(ResourceId::new(None, "t", "n", Some(&key.into()))));
        begin_apply(root.path(), &apply(1)).unwrap();
        fs::write(root.path().join(ERRORED_STATE_FILE), r#"{"lineage":"l","serial":1}"#).unwrap();
        end_apply(root.path(), reports.clone()).unwrap();
        assert_eq!(unreported(root.path()), Some(UnsavedOrigin { reports: Some(reports), ..apply(1) }));
    }
}
