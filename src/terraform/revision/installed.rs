//! The directory `.terraform/modules` of a task, and the marks that say what this agent has put there.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::fd::AsFd as _;
use std::path::Path;
use std::time::UNIX_EPOCH;

use quorate_cluster::collections::Sort as _;
use quorate_core::revision::{Digest, Package};
use serde::{Deserialize, Serialize};

use super::files::{Files, former_digest};
use super::manifest::{self, Manifest};
use super::pack::Pack;
use super::tree::{self, Kind, Tree};
use crate::directory::{Directory, DirectoryError};
use crate::initialised::is_configuration;

const MARKS_FILE: &str = ".quorate-revision";
/// The file with the id of the last run that has applied these packages.
const APPLIED_FILE: &str = ".quorate-applied";
/// The beginning of the name of a package that is set aside.
const ASIDE_PREFIX: &str = ".quorate-aside-";
/// The beginning of the name of the note that lists the files with which a copy was installed.
const FILES_PREFIX: &str = ".quorate-files-";
/// The most files in such a note, because they are looked for every few seconds.
const LISTED_MAX: usize = 1000;
/// The largest manifest or note that is read.
pub(super) const NOTE_MAX: u64 = 4 << 20;

/// What this agent has installed. With it a run need not read the packages, and files that a module writes there stay.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Marks {
    /// The hash of the packages and of the module's source for which the manifest was written.
    pub(super) manifest: Digest,
    /// By key: the hash of a package that is no link, and its directory.
    pub(super) copies: BTreeMap<String, (Digest, DirectoryId)>,
    /// By key: the hashes of a local package and of this agent's files, and whether they were equal file by file.
    pub(super) compared: BTreeMap<String, ((Digest, Digest), bool)>,
    /// The hash of the versions that `init` has left in the lock file. It adds and removes those that only the state needs.
    pub(super) lock: Digest,
}

/// The number of a directory and the time of its creation. They change when `init` replaces it.
pub(super) type DirectoryId = (u64, u64);

/// The open directory with the packages of one task.
pub(super) struct Installed {
    pub(super) dir: Directory,
    /// As they were when it was opened.
    pub(super) marks: Marks,
}

impl Installed {
    pub(super) fn new(dir: Directory) -> Self {
        let marks = serde_json::from_slice(&dir.read(MARKS_FILE, NOTE_MAX).unwrap_or_default()).unwrap_or_default();
        Self { dir, marks }
    }

    pub(super) fn write_marks(&self, marks: &Marks) -> Result<(), DirectoryError> {
        for (key, copy) in &marks.copies {
            if self.marks.copies.get(key) != Some(copy) || self.noted_files(key).is_none() {
                self.note_files(key)?;
            }
        }
        self.dir.replace(MARKS_FILE, &serde_json::to_vec(marks).unwrap_or_default()).map(drop)
    }

    /// Notes which files a copy has now, its configuration first.
    fn note_files(&self, key: &str) -> Result<(), DirectoryError> {
        let entries = Tree::installed(&self.dir, key).and_then(|tree| tree.list(true)).unwrap_or_default();
        let files = entries.into_iter().filter(|entry| entry.kind == Kind::File);
        let mut paths: Vec<String> = files.filter_map(|entry| String::from_utf8(entry.path).ok()).collect();
        paths.order_by_key(|path| !is_configuration(path));
        paths.truncate(LISTED_MAX);
        self.dir.replace(&files_note(key), &serde_json::to_vec(&paths).unwrap_or_default()).map(drop)
    }

    fn noted_files(&self, key: &str) -> Option<Vec<String>> {
        serde_json::from_slice(&self.dir.read(files_note(key), NOTE_MAX).ok()?).ok()
    }

    /// Whether a file of a copy is gone. Terraform would destroy the resources of a missing configuration file.
    fn has_lost_files(&self, key: &str) -> bool {
        let copy = self.dir.path().join(key);
        self.noted_files(key).into_iter().flatten().any(|path| copy.join(path).symlink_metadata().is_err())
    }

    pub(super) fn manifest(&self) -> io::Result<Manifest> {
        let list = Manifest::parse(&self.dir.read(manifest::FILE, NOTE_MAX)?);
        list.ok_or_else(|| io::Error::other(format!("{} is not a list of modules", manifest::FILE)))
    }

    pub(super) fn applied_by(&self) -> Option<String> {
        String::from_utf8(self.dir.read(APPLIED_FILE, NOTE_MAX).ok()?).ok()
    }

    pub(super) fn note_applied(&self, run: &str) -> Result<(), DirectoryError> {
        if self.applied_by().is_none() {
            // A copy now shows which files runs write. Perhaps this agent's own files differ in no others.
            let mut marks = self.marks.clone();
            marks.compared.retain(|_, (_, is_equal)| *is_equal);
            self.write_marks(&marks)?;
        }
        self.dir.replace(APPLIED_FILE, run.as_bytes()).map(drop)
    }

    pub(super) fn link_target(&self, key: &str) -> Option<String> {
        rustix::fs::readlinkat(&self.dir, key, Vec::new()).ok()?.into_string().ok()
    }

    /// `None`: the package is missing, or is a link.
    pub(super) fn directory_id(&self, key: &str) -> Option<DirectoryId> {
        let about = File::from(tree::inside(&self.dir, key).ok()?).metadata().ok()?;
        let created =
            about.created().ok().and_then(|at| u64::try_from(at.duration_since(UNIX_EPOCH).ok()?.as_nanos()).ok());
        Some((std::os::unix::fs::MetadataExt::ino(&about), created.unwrap_or_default()))
    }

    /// Whether a download or a copy was this package when it was installed, and has lost none of its files.
    pub(super) fn has_copy(&self, key: &str, package: &Package) -> bool {
        let Some(id) = self.directory_id(key) else { return false };
        if let Some((digest, _)) = self.marks.copies.get(key).filter(|(_, then)| *then == id) {
            return *digest == package.digest && !self.has_lost_files(key);
        }
        Tree::installed(&self.dir, key).is_ok_and(|tree| {
            Files::installed(&tree).is_ok_and(|files| files.digest() == package.digest)
                || !package.has_modes && former_digest(&tree).is_ok_and(|digest| digest == package.digest)
        })
    }

    /// The present files of such a copy.
    pub(super) fn copy(&self, key: &str, package: &Package) -> Option<Files> {
        let tree = Tree::installed(&self.dir, key).ok().filter(|_| self.has_copy(key, package))?;
        Files::installed(&tree).ok()
    }

    /// Removes a package. If the installation is cut short after this, the next one writes the manifest.
    pub(super) fn remove(&self, key: &str) -> io::Result<()> {
        [MARKS_FILE, APPLIED_FILE, &files_note(key), key].into_iter().try_for_each(|name| tree::remove(&self.dir, name))
    }

    pub(super) fn link(&self, key: &str, path: &str) -> io::Result<()> {
        Ok(rustix::fs::symlinkat(path, &self.dir, key)?)
    }

    pub(super) fn unpack(&self, key: &str, packed: &[u8]) -> io::Result<()> {
        Pack::read(packed)?.unpack(self.dir.open_inside(key)?.as_fd())
    }

    /// Gives a copy a link to this agent's own file at `path` below `root`, unless it has that file or not its directory.
    pub(super) fn link_private(&self, key: &str, root: &str, path: &str) -> io::Result<()> {
        let copy = tree::inside(&self.dir, key)?;
        let Ok((parent, name)) = tree::parent_of(copy.as_fd(), path.as_bytes()) else { return Ok(()) };
        match rustix::fs::symlinkat(Path::new(root).join(path), parent, name) {
            Err(rustix::io::Errno::EXIST) => Ok(()),
            linked => Ok(linked?),
        }
    }

    /// Moves a download of `from`, which may be this directory, to where [`Self::bring_back`] finds it.
    pub(super) fn set_aside(&self, from: &Self, key: &str, package: &Package) -> io::Result<()> {
        if from.has_copy(key, package) {
            tree::remove(&self.dir, &aside(key, package))?;
            rustix::fs::renameat(&from.dir, key, &self.dir, aside(key, package))?;
        }
        Ok(())
    }

    pub(super) fn bring_back(&self, key: &str, package: &Package) -> io::Result<()> {
        let name = aside(key, package);
        if self.directory_id(&name).is_some() { self.dir.rename(&name, key) } else { Ok(()) }
    }

    pub(super) fn remove_aside(&self) -> io::Result<()> {
        let names = self.dir.names()?.collect::<io::Result<Vec<_>>>()?;
        let mut aside = names.iter().filter_map(|name| name.to_str()).filter(|name| name.starts_with(ASIDE_PREFIX));
        aside.try_for_each(|name| tree::remove(&self.dir, name))
    }
}

fn files_note(key: &str) -> String {
    format!("{FILES_PREFIX}{}", Digest::of(&key).short())
}

fn aside(key: &str, package: &Package) -> String {
    format!("{ASIDE_PREFIX}{}", Digest::of(&(key, package.digest)).short())
}
