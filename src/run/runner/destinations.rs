//! Replaces the files of a task's templates, and puts back those of the last success. Everything here blocks on disk I/O.
//!
//! Hidden files beside each destination record an attempt, so that they survive the agent:
//!
//! | file | meaning |
//! |---|---|
//! | `.NAME.quorate-pending` | a note that no command has succeeded since the task's files were changed |
//! | `.NAME.quorate-old` | the file of the last success |
//! | `.NAME.quorate-absent` | the last success left no file |
//! | `.NAME.quorate-new` | a file that is being written |
//!
//! The old files count only while any destination of the task has a note. The notes are created first and removed first,
//! so the files of a task are put back all together or not at all.

use std::ffi::OsString;
use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown};
use std::path::{Path, PathBuf};

use quorate_base::atomic_file::{self, parent_dir};
use quorate_core::definition::FileTemplate;
use quorate_terraform::directory::{open_regular, real_path};
use quorate_terraform::template::files::RenderedFile;
use rustix::fs::{XattrFlags, fgetxattr, fsetxattr};

const PENDING: &str = "pending";
const OLD: &str = "old";
const ABSENT: &str = "absent";
const NEW: &str = "new";
const FILE_MODE: u32 = 0o644;
const DIRECTORY_MODE: u32 = 0o755;
/// The extended attributes that decide who may read a file. Without its ACL, the mode would grant more to its group.
const ACCESS_ATTRIBUTES: [&str; 2] = ["system.posix_acl_access", "security.selinux"];
/// The maximum size of an existing file, which is read into memory.
const SIZE_MAX: u64 = 64 << 20;

/// Why a destination cannot be read or changed.
#[derive(Debug, thiserror::Error)]
#[error("failed to {action} {}: {source}{}", path.display(), advice(source))]
pub(super) struct DestinationError {
    action: &'static str,
    path: PathBuf,
    source: io::Error,
}

fn advice(error: &io::Error) -> &'static str {
    match error.kind() {
        ErrorKind::ReadOnlyFilesystem => "; under systemd, add its directory to ReadWritePaths",
        ErrorKind::PermissionDenied => "; the run's user must be able to read the file and write to its directory",
        ErrorKind::ResourceBusy => "; in a container, mount its directory instead of the file",
        _ => "",
    }
}

/// The content and attributes of an existing file.
pub(super) struct ExistingFile {
    pub(super) bytes: Vec<u8>,
    pub(super) mode: u32,
    owner: (u32, u32),
    /// The [`ACCESS_ATTRIBUTES`] that the file has.
    attributes: Vec<(&'static str, Vec<u8>)>,
}

/// A file that differs from its rendered template.
pub(super) struct Change<'a> {
    destination: &'a Destination<'a>,
    /// The file as it is, or `None` if there is none.
    pub(super) old: Option<ExistingFile>,
    pub(super) new: &'a RenderedFile,
    pub(super) new_mode: u32,
}

impl Change<'_> {
    /// Returns the destination as its block has it.
    pub(super) fn name(&self) -> &str {
        &self.destination.template.destination
    }
}

/// The files of one task.
pub(super) struct Destinations<'a>(Vec<Destination<'a>>);

impl<'a> Destinations<'a> {
    /// Finds the files. A symbolic link stays, and its target is replaced.
    pub(super) fn new(templates: &'a [FileTemplate]) -> Self {
        let resolve =
            |template: &'a FileTemplate| Destination { template, path: follow_links(template.destination.as_ref()) };
        Self(templates.iter().map(resolve).collect())
    }

    /// Whether an earlier attempt changed files, and no command has succeeded since.
    pub(super) fn is_pending(&self) -> bool {
        self.0.iter().any(|destination| destination.hidden(PENDING).exists())
    }

    /// Returns the files that differ from these, which are in the order of the templates.
    pub(super) fn compare<'s>(&'s self, rendered: &'s [RenderedFile]) -> Result<Vec<Change<'s>>, DestinationError> {
        let mut changes = Vec::new();
        for (destination, new) in self.0.iter().zip(rendered) {
            let old = destination.read().map_err(destination.error("read"))?;
            let new_mode = destination.template.perms.or(old.as_ref().map(|old| old.mode)).unwrap_or(FILE_MODE);
            if old.as_ref().is_none_or(|old| old.bytes != new.text.as_bytes() || old.mode != new_mode) {
                changes.push(Change { destination, old, new, new_mode });
            }
        }
        Ok(changes)
    }

    /// Saves the old files, and replaces them. [`Self::confirm`] or [`Self::put_back`] must follow.
    pub(super) fn replace(&self, changes: &[Change<'_>]) -> Result<(), DestinationError> {
        if changes.is_empty() {
            return Ok(());
        }
        if !self.is_pending() {
            self.for_each("write", Destination::remove_saved)?;
        }
        self.set_pending()?;
        for Change { destination, old, new, new_mode } in changes {
            destination
                .save(old.as_ref())
                .and_then(|()| destination.write(&destination.path, new.text.as_bytes(), *new_mode, old.as_ref()))
                .map_err(destination.error("write"))?;
        }
        Ok(())
    }

    /// Has the next attempt run the command, even if no file differs.
    pub(super) fn set_pending(&self) -> Result<(), DestinationError> {
        self.for_each("write", |destination| {
            create_directories(parent_dir(&destination.path))?;
            match File::create_new(destination.hidden(PENDING)) {
                Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
                result => result.map(drop),
            }
        })
    }

    /// Makes the current files those of the last success.
    pub(super) fn confirm(&self) -> Result<(), DestinationError> {
        self.for_each("confirm", |destination| {
            if remove(&destination.hidden(PENDING))? { destination.sync_directory() } else { Ok(()) }
        })?;
        self.for_each("confirm", Destination::remove_saved)
    }

    /// Puts back the files of the last success. Returns the result for each file that had been replaced.
    pub(super) fn put_back(&self) -> Vec<Result<String, DestinationError>> {
        if !self.is_pending() {
            return Vec::new();
        }
        let put_back = |destination: &Destination<'_>| match destination.put_back() {
            Ok(was_replaced) => was_replaced.then(|| Ok(destination.template.destination.clone())),
            Err(error) => Some(Err(destination.error("put back")(error))),
        };
        self.0.iter().filter_map(put_back).collect()
    }

    fn for_each(
        &self,
        action: &'static str,
        step: impl Fn(&Destination<'a>) -> io::Result<()>,
    ) -> Result<(), DestinationError> {
        self.0.iter().try_for_each(|destination| step(destination).map_err(destination.error(action)))
    }
}

struct Destination<'a> {
    template: &'a FileTemplate,
    /// The path without symbolic links.
    path: PathBuf,
}

impl Destination<'_> {
    fn hidden(&self, kind: &str) -> PathBuf {
        let mut name = OsString::from(".");
        name.extend([self.path.file_name().unwrap_or_default(), ".quorate-".as_ref(), kind.as_ref()]);
        self.path.with_file_name(name)
    }

    fn error(&self, action: &'static str) -> impl FnOnce(io::Error) -> DestinationError {
        move |source| DestinationError { action, path: self.path.clone(), source }
    }

    fn read(&self) -> io::Result<Option<ExistingFile>> {
        let mut file = match open_regular(&self.path, SIZE_MAX) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            result => result?,
        };
        let metadata = file.get_ref().metadata()?;
        let mut bytes = Vec::with_capacity(usize::try_from(metadata.len()).unwrap_or(0));
        file.read_to_end(&mut bytes)?;
        let attribute = |name: &'static str| {
            let mut value = [0; 4096];
            let length = fgetxattr(file.get_ref(), name, &mut value[..]).ok()?;
            Some((name, value[..length].to_vec()))
        };
        let attributes = ACCESS_ATTRIBUTES.into_iter().filter_map(attribute).collect();
        Ok(Some(ExistingFile {
            bytes,
            mode: metadata.mode() & 0o777,
            owner: (metadata.uid(), metadata.gid()),
            attributes,
        }))
    }

    /// Saves the current file, unless an interrupted attempt has saved that of the last success.
    fn save(&self, current: Option<&ExistingFile>) -> io::Result<()> {
        match current {
            _ if self.hidden(OLD).exists() || self.hidden(ABSENT).exists() => Ok(()),
            Some(file) => self.write(&self.hidden(OLD), &file.bytes, file.mode, Some(file)),
            None => self.write(&self.hidden(ABSENT), &[], FILE_MODE, None),
        }
    }

    fn remove_saved(&self) -> io::Result<()> {
        [OLD, ABSENT].iter().try_for_each(|kind| remove(&self.hidden(kind)).map(drop))
    }

    /// Returns whether there was something to put back. This needs no free space.
    fn put_back(&self) -> io::Result<bool> {
        if self.hidden(OLD).exists() {
            fs::rename(self.hidden(OLD), &self.path)?;
        } else if self.hidden(ABSENT).exists() {
            remove(&self.path)?;
            remove(&self.hidden(ABSENT))?;
        } else {
            return Ok(false);
        }
        self.sync_directory().map(|()| true)
    }

    /// Atomically replaces `target`, which is in the destination's directory, with a file that has the owner and ACL of
    /// `old`. The umask does not apply.
    fn write(&self, target: &Path, bytes: &[u8], mode: u32, old: Option<&ExistingFile>) -> io::Result<()> {
        // The name is fixed, so that killed agents leave at most one such file.
        let temporary = self.hidden(NEW);
        remove(&temporary)?;
        let mut builder = tempfile::Builder::new();
        let file =
            builder.prefix(temporary.file_name().unwrap_or_default()).rand_bytes(0).tempfile_in(parent_dir(target))?;
        file.as_file().write_all(bytes)?;
        if let Some(&ExistingFile { owner: (uid, gid), ref attributes, .. }) = old {
            // Only root may give a file away, and only a group's member may choose that group.
            drop(fchown(&file, Some(uid), Some(gid)).or_else(|_| fchown(&file, None, Some(gid))));
            for (name, value) in attributes {
                // A policy may forbid setting a label, and the file then has that of its directory.
                fsetxattr(&file, *name, value, XattrFlags::empty()).ok();
            }
        }
        file.as_file().set_permissions(Permissions::from_mode(mode))?;
        atomic_file::persist(file, target)
    }

    fn sync_directory(&self) -> io::Result<()> {
        File::open(parent_dir(&self.path))?.sync_all()
    }
}

/// Returns the path without symbolic links, even if the last one has no target yet.
fn follow_links(path: &Path) -> PathBuf {
    /// Linux follows as many, so opening a path in a loop of links still fails.
    const LINKS_MAX: usize = 40;
    let follow = |link: &PathBuf| Some(real_path(&parent_dir(link).join(link.read_link().ok()?)));
    std::iter::successors(Some(real_path(path)), follow).take(LINKS_MAX).last().unwrap_or_default()
}

/// Removes a file, and returns whether there was one. That is no error on a read-only file system either.
fn remove(path: &Path) -> io::Result<bool> {
    if path.symlink_metadata().is_err() { Ok(false) } else { fs::remove_file(path).map(|()| true) }
}

/// Creates the missing directories of a path. The umask does not apply, because another user reads the files.
fn create_directories(dir: &Path) -> io::Result<()> {
    let missing: Vec<&Path> = dir.ancestors().take_while(|ancestor| !ancestor.exists()).collect();
    for dir in missing.into_iter().rev() {
        fs::create_dir_all(dir)?;
        // This keeps an inherited set-group-ID bit.
        fs::set_permissions(dir, Permissions::from_mode(dir.metadata()?.mode() | DIRECTORY_MODE))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests;
