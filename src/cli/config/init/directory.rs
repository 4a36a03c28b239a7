//! The output directory of `config init`: file names, and writes that are buffered until all files are generated.

use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use quorate_base::{atomic_file, text_file};
use quorate_cluster::collections::Sort as _;

/// The operator's directory. Every other directory belongs to a machine.
pub(super) const ADMIN: &str = "admin";
pub(super) const ENV: &str = "env";
pub(super) const MACHINE_CONFIG: &str = "quorate.hcl";
pub(super) const CLUSTER_CONFIG: &str = "cluster.hcl";
pub(super) const CA_CERTIFICATE: &str = "ca.pem";
pub(super) const CA_KEY: &str = "secrets/ca.key";
pub(super) const API_CERTIFICATE: &str = "secrets/api.pem";
pub(super) const API_KEY: &str = "secrets/api.key";
pub(super) const GOSSIP_KEY: &str = "secrets/gossip.key";
pub(super) const AT_REST_KEY: &str = "secrets/at-rest.keys";

const FILE_BYTES_MAX: u64 = 1 << 20;

/// The files on disk, overlaid with pending writes.
pub(super) struct Directory {
    root: PathBuf,
    is_new: bool,
    /// Paths and contents, in the order in which they are written.
    pending: Vec<(PathBuf, String)>,
}

impl Directory {
    /// Opens the output directory. Rejects one with unrelated files, which would become private and be ignored by Git.
    pub(super) fn open(root: &Path) -> Result<Self, String> {
        let is_new = match fs::read_dir(root) {
            Ok(mut entries) => entries.next().is_none(),
            Err(error) if error.kind() == ErrorKind::NotFound => true,
            Err(error) => return Err(format!("{error}: set -out to a writable directory")),
        };
        if !is_new && !root.join(ADMIN).join(CLUSTER_CONFIG).exists() {
            return Err(format!(
                "the directory is not empty and has no {ADMIN}/{CLUSTER_CONFIG}: specify a new directory"
            ));
        }
        let mut directory = Self { root: root.to_owned(), is_new, pending: Vec::new() };
        directory.create("", ".gitignore", "# This directory contains the cluster's secret keys.\n*\n".to_owned());
        Ok(directory)
    }

    pub(super) fn is_new(&self) -> bool {
        self.is_new
    }

    /// Returns the sorted IDs of the existing machines.
    pub(super) fn machines(&self) -> Result<Vec<String>, String> {
        if self.is_new {
            return Ok(Vec::new());
        }
        let mut ids = Vec::new();
        for entry in fs::read_dir(&self.root).map_err(|error| error.to_string())? {
            let entry = entry.map_err(|error| error.to_string())?;
            if entry.path().join(MACHINE_CONFIG).exists() {
                ids.push(entry.file_name().to_string_lossy().into_owned());
            }
        }
        ids.stable_sort();
        Ok(ids)
    }

    /// Returns the contents of an existing or pending file.
    pub(super) fn read(&self, subdirectory: &str, file: &str) -> Result<Option<String>, String> {
        let path = self.root.join(subdirectory).join(file);
        if let Some((_, text)) = self.pending.iter().find(|(pending, _)| *pending == path) {
            return Ok(Some(text.clone()));
        }
        match text_file::read(&path, FILE_BYTES_MAX) {
            Ok(text) => Ok(Some(text)),
            Err(error) if error.is_not_found() || matches!(error, text_file::ReadError::NotExpanded) => Ok(None),
            Err(error) => Err(format!("{subdirectory}/{file}: {error}")),
        }
    }

    /// Returns the contents of a file that cannot be regenerated, or an error if it is missing.
    pub(super) fn require(&self, subdirectory: &str, file: &str) -> Result<String, String> {
        let missing_error =
            || format!("{subdirectory}/{file} is missing: restore it, because a new one would not match the cluster");
        self.read(subdirectory, file)?.ok_or_else(missing_error)
    }

    /// Adds a file unless it exists.
    pub(super) fn create(&mut self, subdirectory: &str, file: &str, text: String) {
        if self.root.join(subdirectory).join(file).symlink_metadata().is_err() {
            self.replace(subdirectory, file, text);
        }
    }

    pub(super) fn replace(&mut self, subdirectory: &str, file: &str, text: String) {
        self.pending.push((self.root.join(subdirectory).join(file), text));
    }

    /// Makes the directory private, and writes the changes.
    pub(super) fn write(self) -> Result<(), String> {
        fs::create_dir_all(&self.root).map_err(|error| error.to_string())?;
        fs::set_permissions(&self.root, Permissions::from_mode(0o700)).map_err(|error| error.to_string())?;
        for (path, text) in &self.pending {
            write_atomically(path, text).map_err(|error| format!("{}: {error}", path.display()))?;
        }
        Ok(())
    }
}

/// Writes a file atomically, so that an interruption cannot leave a partial key.
fn write_atomically(path: &Path, text: &str) -> io::Result<()> {
    if let Some(subdirectory) = path.parent() {
        fs::DirBuilder::new().recursive(true).mode(0o750).create(subdirectory)?;
    }
    let is_key = path.extension().is_some_and(|extension| extension == "key" || extension == "keys");
    // The operator may have added a token to a file and made it private.
    let mode_mask = fs::metadata(path).map_or(0o777, |old| old.permissions().mode());
    let mode = mode_mask & if is_key { 0o600 } else { 0o644 };
    atomic_file::write(path, text.as_bytes(), mode)
}
