//! A task's `.terraform/modules` directory, and the marker files that record what this agent installed there.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::fd::AsFd as _;
use std::path::Path;
use std::time::UNIX_EPOCH;

use quorate_cluster::collections::Sort as _;
use quorate_core::revision::{Digest, Package};
use serde::{Deserialize, Serialize};

use super::files::{Files, legacy_digest};
use super::manifest::{self, Manifest};
use super::pack::ModuleArchive;
use super::tree::{self, Kind, Tree};
use crate::directory::{Directory, DirectoryError};
use crate::durable;
use crate::initialized::is_configuration;

const RECORD_FILE: &str = ".quorate-revision";
/// The file that holds the ID of the last run that applied these packages.
const APPLIED_FILE: &str = ".quorate-applied";
/// The name prefix of a backed-up package.
const BACKUP_PREFIX: &str = ".quorate-aside-";
/// The name prefix of the file list that is recorded when a package is downloaded or unpacked.
const FILES_PREFIX: &str = ".quorate-files-";
/// The maximum length of a file list, because each listed file is checked every few seconds.
const FILE_LIST_MAX: usize = 1000;
/// The maximum size of a manifest or marker file.
pub(super) const METADATA_MAX: u64 = 4 << 20;

/// A record of what this agent installed. Lets a run skip reading the packages, and preserves files that a module
/// writes into them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct InstallRecord {
    /// The hash of the packages and of the module's source for which the manifest was written.
    pub(super) manifest: Digest,
    /// The hash and directory ID of each package that is not a symlink, by key.
    pub(super) copies: BTreeMap<String, (Digest, DirectoryId)>,
    /// Cached comparisons, by key: the hashes of a local package and of this agent's files, and whether all files
    /// matched.
    #[serde(rename = "compared")]
    pub(super) comparisons: BTreeMap<String, ((Digest, Digest), bool)>,
    /// The hash of the provider versions in the lock file after `init`, which adds and removes providers that only the
    /// state needs.
    pub(super) lock: Digest,
}

/// A directory's inode number and creation time, which change when `init` replaces it.
pub(super) type DirectoryId = (u64, u64);

/// An open handle to a task's package directory.
pub(super) struct InstalledModules {
    pub(super) dir: Directory,
    /// The installation record as it was when the directory was opened.
    pub(super) record: InstallRecord,
}

impl InstalledModules {
    pub(super) fn new(dir: Directory) -> Self {
        let record =
            serde_json::from_slice(&dir.read(RECORD_FILE, METADATA_MAX).unwrap_or_default()).unwrap_or_default();
        Self { dir, record }
    }

    /// Writes the record, once the packages that it vouches for are on disk.
    pub(super) fn write_record(&self, record: &InstallRecord) -> Result<(), DirectoryError> {
        for (key, copy) in &record.copies {
            if self.record.copies.get(key) != Some(copy) || self.recorded_files(key).is_none() {
                self.flush_package(key)?;
                self.record_files(key)?;
            }
        }
        self.dir.replace_durably(RECORD_FILE, &serde_json::to_vec(record).unwrap_or_default()).map(drop)
    }

    fn flush_package(&self, key: &str) -> Result<(), DirectoryError> {
        let result = tree::open_subdir(&self.dir, key).and_then(durable::flush_tree);
        result.map_err(|source| DirectoryError::Io { action: "flush", path: self.dir.path().join(key), source })
    }

    /// Records the current files of a downloaded or unpacked package, configuration files first.
    fn record_files(&self, key: &str) -> Result<(), DirectoryError> {
        let entries = Tree::open_installed(&self.dir, key).and_then(|tree| tree.list(true)).unwrap_or_default();
        let files = entries.into_iter().filter(|entry| entry.kind == Kind::File);
        let mut paths: Vec<String> = files.filter_map(|entry| String::from_utf8(entry.path).ok()).collect();
        paths.stable_sort_by_key(|path| !is_configuration(path));
        paths.truncate(FILE_LIST_MAX);
        self.dir.replace_durably(&file_list_name(key), &serde_json::to_vec(&paths).unwrap_or_default()).map(drop)
    }

    fn recorded_files(&self, key: &str) -> Option<Vec<String>> {
        serde_json::from_slice(&self.dir.read(file_list_name(key), METADATA_MAX).ok()?).ok()
    }

    /// Whether a file was deleted from an installed package. Terraform would destroy the resources of a missing
    /// configuration file.
    fn has_missing_files(&self, key: &str) -> bool {
        let package_dir = self.dir.path().join(key);
        self.recorded_files(key).into_iter().flatten().any(|path| package_dir.join(path).symlink_metadata().is_err())
    }

    pub(super) fn manifest(&self) -> io::Result<Manifest> {
        let manifest = Manifest::parse(&self.dir.read(manifest::FILE, METADATA_MAX)?);
        manifest.ok_or_else(|| io::Error::other(format!("{} is not a list of modules", manifest::FILE)))
    }

    pub(super) fn last_applied_run(&self) -> Option<String> {
        String::from_utf8(self.dir.read(APPLIED_FILE, METADATA_MAX).ok()?).ok()
    }

    /// Records the ID of the run that last applied the installed modules.
    pub(super) fn record_applied(&self, run: &str) -> Result<(), DirectoryError> {
        if self.last_applied_run().is_none() {
            // After the first apply, the unpacked module shows which files a run generates. Those may be the only
            // differences from this agent's source directory, so discard the cached mismatches.
            let mut record = self.record.clone();
            record.comparisons.retain(|_, (_, is_equal)| *is_equal);
            self.write_record(&record)?;
        }
        self.dir.replace(APPLIED_FILE, run.as_bytes()).map(drop)
    }

    pub(super) fn link_target(&self, key: &str) -> Option<String> {
        rustix::fs::readlinkat(&self.dir, key, Vec::new()).ok()?.into_string().ok()
    }

    /// Returns a package's directory ID, or `None` if the package is missing or is a symlink.
    pub(super) fn directory_id(&self, key: &str) -> Option<DirectoryId> {
        let stat = File::from(tree::open_subdir(&self.dir, key).ok()?).metadata().ok()?;
        let created =
            stat.created().ok().and_then(|time| u64::try_from(time.duration_since(UNIX_EPOCH).ok()?.as_nanos()).ok());
        Some((std::os::unix::fs::MetadataExt::ino(&stat), created.unwrap_or_default()))
    }

    /// Whether the downloaded or unpacked directory matched this package when it was installed, and still has all its
    /// files.
    pub(super) fn has_copy(&self, key: &str, package: &Package) -> bool {
        let Some(id) = self.directory_id(key) else { return false };
        if let Some((digest, _)) = self.record.copies.get(key).filter(|(_, recorded_id)| *recorded_id == id) {
            return *digest == package.digest && !self.has_missing_files(key);
        }
        Tree::open_installed(&self.dir, key).is_ok_and(|tree| {
            Files::read_installed(&tree).is_ok_and(|files| files.digest() == package.digest)
                || !package.has_modes && legacy_digest(&tree).is_ok_and(|digest| digest == package.digest)
        })
    }

    /// Returns the current files of the package's installed copy, if there is one.
    pub(super) fn installed_files(&self, key: &str, package: &Package) -> Option<Files> {
        let tree = Tree::open_installed(&self.dir, key).ok().filter(|_| self.has_copy(key, package))?;
        Files::read_installed(&tree).ok()
    }

    /// Removes a package. If the installation is interrupted after this, the next one rewrites the manifest.
    pub(super) fn remove(&self, key: &str) -> io::Result<()> {
        [RECORD_FILE, APPLIED_FILE, &file_list_name(key), key]
            .into_iter()
            .try_for_each(|name| tree::remove(&self.dir, name))
    }

    pub(super) fn link(&self, key: &str, path: &str) -> io::Result<()> {
        Ok(rustix::fs::symlinkat(path, &self.dir, key)?)
    }

    pub(super) fn unpack(&self, key: &str, archive_bytes: &[u8]) -> io::Result<()> {
        ModuleArchive::read(archive_bytes)?.unpack(self.dir.ensure_subdir(key)?.as_fd())
    }

    /// Symlinks this agent's file at `path` under `root` into an unpacked package, unless the package already has the
    /// file or is missing its parent directory.
    pub(super) fn link_private(&self, key: &str, root: &str, path: &str) -> io::Result<()> {
        let package_dir = tree::open_subdir(&self.dir, key)?;
        let Ok((parent, name)) = tree::open_parent(package_dir.as_fd(), path.as_bytes()) else { return Ok(()) };
        match rustix::fs::symlinkat(Path::new(root).join(path), parent, name) {
            Err(rustix::io::Errno::EXIST) => Ok(()),
            result => Ok(result?),
        }
    }

    /// Moves a downloaded package from `source`, which may be this directory, to a backup that [`Self::restore`] can
    /// restore.
    pub(super) fn back_up(&self, source: &Self, key: &str, package: &Package) -> io::Result<()> {
        if source.has_copy(key, package) {
            tree::remove(&self.dir, &backup_name(key, package))?;
            rustix::fs::renameat(&source.dir, key, &self.dir, backup_name(key, package))?;
        }
        Ok(())
    }

    pub(super) fn restore(&self, key: &str, package: &Package) -> io::Result<()> {
        let name = backup_name(key, package);
        if self.directory_id(&name).is_some() { self.dir.rename(&name, key) } else { Ok(()) }
    }

    pub(super) fn remove_backups(&self) -> io::Result<()> {
        let names = self.dir.names()?.collect::<io::Result<Vec<_>>>()?;
        let mut backups = names.iter().filter_map(|name| name.to_str()).filter(|name| name.starts_with(BACKUP_PREFIX));
        backups.try_for_each(|name| tree::remove(&self.dir, name))
    }
}

fn file_list_name(key: &str) -> String {
    format!("{FILES_PREFIX}{}", Digest::of(&key).short())
}

fn backup_name(key: &str, package: &Package) -> String {
    format!("{BACKUP_PREFIX}{}", Digest::of(&(key, package.digest)).short())
}
