//! Installs a revision's packages and lock file into a task directory.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use quorate_cluster::collections::Collect as _;
use quorate_core::revision::{Digest, ModuleDefinition, ModuleSnapshot, Package, RevisionContent};

use super::capture::Capture;
use super::files::{Files, ModeComparison};
use super::installed::{InstallRecord, InstalledModules};
use super::manifest::{self, Manifest, is_valid_key};
use super::pack::ModuleArchive;
use super::path_uses::PathUse;
use super::placement::{self, ModuleLayout};
use super::{GuardScope, LocalModules, lock};
use crate::binary::Kind;
use crate::directory::{Directory, DirectoryError};
use crate::initialized::is_configuration;

/// Why a revision could not be installed in its task directory. The next attempt starts over.
#[derive(Debug, thiserror::Error)]
pub enum InstallError {
    /// The caller must retry with the revision's content.
    #[error("the revision's files are required")]
    NeedsContent,
    /// The package is not stored in the cluster, and this agent's files differ from the revision.
    #[error(
        "this agent's files for module {0:?} differ from the task's revision, and the cluster could not \
         store them. Copy the same files to this agent, with the same modes"
    )]
    NotStored(String),
    /// The module uses a path outside its directory, which is unreachable when it runs from the stored files.
    #[error(
        "the module uses {external_path:?}, which is outside its directory, so it cannot run from the stored copy. \
         Copy the revision's files to {directory} on this agent"
    )]
    UsesExternalPath {
        /// The package directory on this agent.
        directory: String,
        /// The outside path, relative to the package directory.
        external_path: String,
    },
    /// A path in [`Package::needs`] is missing on this agent.
    #[error("the module reads {}, which is not stored in the cluster and is missing on this agent", .0.display())]
    MissingFile(PathBuf),
    /// `init` replaced the specified part of the revision.
    #[error(
        "`init` installed a different {0} than the task's revision pins; run `quorate task upgrade` to \
         accept new versions"
    )]
    Replaced(String),
    /// An I/O error in the modules directory.
    #[error("failed to access the modules in the task directory: {0}")]
    Io(#[from] io::Error),
    /// A file in the task directory could not be written or removed.
    #[error(transparent)]
    Directory(#[from] DirectoryError),
}

/// The Terraform or OpenTofu CLI that uses a task directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TerraformCli {
    /// Whether this is Terraform or OpenTofu, which have different registries.
    pub kind: Kind,
    /// The directory that `init` installs into: absolute, or relative to the task directory.
    pub data_dir: PathBuf,
}

impl Default for TerraformCli {
    fn default() -> Self {
        Self { kind: Kind::Terraform, data_dir: ".terraform".into() }
    }
}

impl TerraformCli {
    /// Describes the CLI as it runs with this environment.
    pub fn new(kind: Kind, env: &[(String, String)]) -> Self {
        let configured = env.iter().find(|(name, value)| name == "TF_DATA_DIR" && !value.is_empty());
        Self { kind, data_dir: configured.map_or_else(|| Self::default().data_dir, |(_, value)| value.into()) }
    }

    /// Whether the data directory is the default, `.terraform`.
    pub fn has_default_data_dir(&self) -> bool {
        self.data_dir == Self::default().data_dir
    }

    /// Opens the data directory for the task in `dir`, creating it if needed.
    pub(crate) fn open_data_dir(&self, dir: &Path) -> io::Result<Directory> {
        let (task_dir, data_path) = (Directory::open_existing(dir)?, dir.join(&self.data_dir));
        match data_path.strip_prefix(dir) {
            Ok(relative_path) => {
                relative_path.iter().try_fold(task_dir, |dir, name| dir.ensure_subdir(&name.to_string_lossy()))
            }
            Err(_) => std::fs::create_dir_all(&data_path).and_then(|()| Directory::open_following_symlink(&data_path)),
        }
    }
}

/// Installs a revision into its task directory. Every method blocks on disk I/O.
#[derive(Debug, Clone, Copy)]
pub struct Installation<'a> {
    /// The task directory.
    pub dir: &'a Path,
    /// The task name.
    pub task: &'a str,
    /// The revision's definition, with this agent's path for a local module.
    pub definition: &'a ModuleDefinition,
    /// This agent's local packages.
    pub sources: &'a LocalModules,
    /// Whether runs execute as another user. That user can create symlinks in the directory, so symlink targets are not
    /// stored.
    pub runs_as_other_user: bool,
    /// The CLI that runs use.
    pub cli: &'a TerraformCli,
}

impl Installation<'_> {
    /// Installs the revision, and returns the keys of the packages that were unpacked. Without `content`, succeeds only
    /// if none of the stored files are needed.
    pub fn install(
        &self,
        revision: &ModuleSnapshot,
        content: Option<&RevisionContent>,
    ) -> Result<Vec<String>, InstallError> {
        let (directory, modules) = (Directory::open_existing(self.dir)?, self.modules()?);
        let mut record = InstallRecord { manifest: self.manifest_digest(revision), ..InstallRecord::default() };
        let mut is_current = modules.record.manifest == record.manifest && modules.manifest().is_ok();
        if is_current {
            record.lock = modules.record.lock;
        }
        let locked_versions = lock::versions(&lock::read(&directory)?);
        let has_lock = lock::matches_pins(&locked_versions, &revision.providers, self.cli.kind)
            || self.lock_digest()? == record.lock;
        if content.is_none() && !(is_current && has_lock) {
            return Err(InstallError::NeedsContent);
        }
        let mut unpacked_keys = Vec::new();
        for (key, package) in revision.packages.iter().filter(|(key, _)| is_valid_key(key)) {
            let link = self.matching_directory(key, package, content, &modules, &mut record)?;
            let is_installed = match link {
                Some(path) => modules.link_target(key).as_deref() == Some(path),
                None => modules.has_copy(key, package),
            };
            if !is_installed {
                let archive_bytes =
                    content.ok_or(InstallError::NeedsContent)?.packages.get(key).filter(|_| package.is_stored);
                is_current = false;
                replace(&modules, key, package, link, archive_bytes)?;
                unpacked_keys.extend(archive_bytes.filter(|_| link.is_none()).map(|_| key.clone()));
            }
            self.link_private_files(&modules, key, package)?;
            record.copies.extend(modules.directory_id(key).map(|id| (key.clone(), (package.digest, id))));
        }
        if let Some(content) = content {
            if !is_current {
                self.write_manifest(&modules, revision, content)?;
            }
            self.check_copies(&modules, revision)?;
            match content.lock.as_deref().filter(|_| !has_lock) {
                Some("") => drop(directory.remove(lock::FILE)?),
                Some(text) => {
                    directory.replace_durably(lock::FILE, lock::for_cli(text, self.cli.kind).as_bytes())?;
                }
                None => {}
            }
        }
        if content.is_some() || record != modules.record {
            modules.write_record(&record)?;
        }
        Ok(unpacked_keys)
    }

    /// Returns this agent's source directory for a local module package, if its files match the revision. File modes
    /// may differ if the module can only run from that directory.
    fn matching_directory<'p>(
        &'p self,
        key: &str,
        package: &'p Package,
        content: Option<&RevisionContent>,
        modules: &InstalledModules,
        record: &mut InstallRecord,
    ) -> Result<Option<&'p str>, InstallError> {
        let Some(path) = self.package_path(key, package) else { return Ok(None) };
        if self.sources.matches(path, package) {
            return Ok(Some(path));
        }
        let Some(files) = self.sources.files(path) else { return Ok(None) };
        if !package.is_stored {
            return Ok(files.has_digest_with_another_umask(package.digest).then_some(path));
        }
        let digests = (package.digest, files.digest());
        let is_equal = match modules.record.comparisons.get(key) {
            Some((cached_digests, is_equal)) if *cached_digests == digests => *is_equal,
            _ => {
                let content = content.ok_or(InstallError::NeedsContent)?;
                let modes = if needs_own_directory(key, path, &files, content) {
                    ModeComparison::Ignored
                } else {
                    ModeComparison::Compared
                };
                match content.packages.get(key) {
                    Some(archive_bytes) => files.matches_archive(
                        &ModuleArchive::read(archive_bytes)?,
                        modules.installed_files(key, package).as_ref(),
                        modes,
                    ),
                    None => false,
                }
            }
        };
        record.comparisons.insert(key.to_owned(), (digests, is_equal));
        Ok(is_equal.then_some(path))
    }

    /// Checks that this agent has the files that a local module needs but the cluster does not store, and symlinks them
    /// into the unpacked module.
    fn link_private_files(&self, modules: &InstalledModules, key: &str, package: &Package) -> Result<(), InstallError> {
        let Some(root) = self.package_path(key, package) else { return Ok(()) };
        if let Some(missing) =
            package.needs.iter().map(|required_path| Path::new(root).join(required_path)).find(|it| !it.exists())
        {
            return Err(InstallError::MissingFile(missing));
        }
        if modules.directory_id(key).is_some() {
            package.needs.iter().try_for_each(|path| modules.link_private(key, root, path))?;
            // A script may read the other files. They are skipped if the unpacked module is read-only.
            let local_paths = self.sources.read(root).map_or_default(|(_, files)| files.paths_to_link());
            local_paths
                .iter()
                .filter(|path| !is_configuration(path))
                .for_each(|it| drop(modules.link_private(key, root, it)));
        }
        Ok(())
    }

    /// Fails if a local module that was unpacked from the stored files uses files outside its directory.
    fn check_copies(&self, modules: &InstalledModules, revision: &ModuleSnapshot) -> Result<(), InstallError> {
        let manifest = modules.manifest()?;
        for (key, package) in revision.packages.iter().filter(|(key, _)| modules.directory_id(key).is_some()) {
            if let Some(directory) = self.package_path(key, package)
                && let Some(external_path) = placement::find_external_path(self.dir, &manifest, key)
            {
                return Err(InstallError::UsesExternalPath { directory: directory.to_owned(), external_path });
            }
        }
        Ok(())
    }

    fn write_manifest(
        &self,
        modules: &InstalledModules,
        revision: &ModuleSnapshot,
        content: &RevisionContent,
    ) -> Result<(), InstallError> {
        let mut manifest = match content.manifest.as_deref().filter(|_| !self.is_unpinned(revision)) {
            Some(stored) => {
                let mut manifest = Manifest::parse(stored).unwrap_or_default();
                manifest.retain(|key| revision.packages.contains_key(key));
                manifest
            }
            None => modules.manifest().unwrap_or_default(),
        };
        if self.definition.is_local() && revision.packages.contains_key(self.task) {
            manifest.set_local(self.task, &self.definition.module);
        }
        placement::assign_directories(&mut manifest, self.dir, &self.cli.data_dir, |key| {
            modules.link_target(key).is_some()
        });
        Ok(modules.dir.replace_durably(manifest::FILE, &manifest.to_bytes()).map(drop)?)
    }

    /// Whether release 0.2 stored this revision without its module. Such a task runs whatever is in its directory.
    pub fn is_unpinned(&self, revision: &ModuleSnapshot) -> bool {
        let is_legacy = revision.is_validated && revision.packages.values().all(|package| !package.has_modes);
        let omits_nested_modules = !self.cli.has_default_data_dir() && revision.packages.len() == 1;
        is_legacy && (!revision.packages.contains_key(self.task) || omits_nested_modules)
    }

    /// Backs up the downloaded modules that a new revision will replace and the cluster does not store, so that the
    /// task can still run if that revision is discarded.
    pub fn back_up_downloads(&self, stored: &ModuleSnapshot, draft: &ModuleSnapshot) -> Result<(), InstallError> {
        let modules = self.modules()?;
        let mut replaced_downloads = unstored_downloads(stored).filter(|(key, _)| !draft.packages.contains_key(*key));
        Ok(replaced_downloads.try_for_each(|(key, package)| modules.back_up(&modules, key, package))?)
    }

    /// Moves the downloaded modules that the cluster does not store out of the directory in which `init` ran in
    /// advance.
    pub fn take_downloads(&self, revision: &ModuleSnapshot, prepared_dir: &Path) -> Result<(), InstallError> {
        for (key, package) in unstored_downloads(revision) {
            let modules = self.modules()?;
            if !modules.has_copy(key, package) {
                let prepared_modules =
                    Installation { dir: prepared_dir, cli: &TerraformCli::default(), ..*self }.modules()?;
                modules.back_up(&prepared_modules, key, package)?;
            }
        }
        Ok(())
    }

    /// Removes the backed-up packages, which are unnecessary once the stored revision is installed.
    pub fn remove_backups(&self) -> Result<(), InstallError> {
        Ok(self.modules()?.remove_backups()?)
    }

    /// Checks that `init` left the revision unchanged.
    pub fn verify(&self, revision: &ModuleSnapshot) -> Result<(), InstallError> {
        let modules = self.modules()?;
        for key in modules.manifest()?.packages().map(|module| &module.key) {
            let is_installed = |package: &Package| match modules.link_target(key) {
                Some(path) => {
                    let matching_dir =
                        self.matching_directory(key, package, None, &modules, &mut InstallRecord::default());
                    matching_dir.is_ok_and(|matching_dir| matching_dir == Some(&path))
                }
                None => modules.has_copy(key, package),
            };
            match revision.packages.get(key) {
                Some(package) if is_installed(package) => {}
                Some(package) if !package.is_stored => return Err(InstallError::NotStored(key.clone())),
                None if self.is_unpinned(revision) || !modules.dir.path().join(key).exists() => {}
                _ => return Err(InstallError::Replaced(format!("version of module {key:?}"))),
            }
        }
        for (provider, version) in lock::versions(&lock::read(&Directory::open_existing(self.dir)?)?) {
            if lock::pinned_version(&revision.providers, &provider)
                .is_some_and(|pinned_version| *pinned_version != version)
            {
                return Err(InstallError::Replaced(format!("version of provider {provider}")));
            }
        }
        Ok(())
    }

    /// Adds the modules and provider versions that `init` installed to a new revision, leaving its existing packages
    /// unchanged. Returns warnings about what is and is not stored.
    pub fn capture(
        &self,
        draft: &mut ModuleSnapshot,
        content: &mut RevisionContent,
    ) -> Result<Vec<String>, InstallError> {
        let modules = &self.modules()?;
        let mut manifest = modules.manifest()?;
        // Another task may have used the directory before.
        manifest.retain(|key| key.split('.').next() == Some(self.task));
        Capture { installation: self, modules, manifest: &manifest, content, warnings: Vec::new() }.complete(draft)
    }

    /// Records that this revision is installed in the directory, after it was created from or verified against the
    /// directory's contents.
    pub fn record_installed(&self, revision: &ModuleSnapshot) -> Result<(), InstallError> {
        let modules = self.modules()?;
        let copy = |(key, it): (&String, &Package)| Some((key.clone(), (it.digest, modules.directory_id(key)?)));
        let copies = revision.packages.iter().filter_map(copy).collect_map();
        let (manifest, lock) = (self.manifest_digest(revision), self.lock_digest()?);
        Ok(modules.write_record(&InstallRecord {
            manifest,
            copies,
            lock,
            comparisons: modules.record.comparisons.clone(),
        })?)
    }

    /// Hashes the code that is currently at the path of each of the revision's local packages, keyed by directory.
    pub fn local_code_digests(&self, revision: &ModuleSnapshot, scope: GuardScope) -> BTreeMap<String, Digest> {
        let paths = revision.packages.iter().filter_map(|(key, package)| self.package_path(key, package));
        paths.filter_map(|path| Some((path.to_owned(), self.sources.files(path)?.guarded_digest(scope)))).collect_map()
    }

    /// Whether a module that is used directly from its source directory has changed since [`Self::local_code_digests`]
    /// returned `previous_digests`.
    pub fn is_overwritten(
        &self,
        previous_digests: &BTreeMap<String, Digest>,
        scope: GuardScope,
    ) -> Result<bool, InstallError> {
        let linked_dirs = self.layout()?.linked_directories();
        let mut linked_digests = previous_digests.iter().filter(|(path, _)| linked_dirs.contains(path));
        Ok(linked_digests
            .any(|(path, digest)| self.sources.files(path).is_none_or(|files| files.guarded_digest(scope) != *digest)))
    }

    /// Returns the locations of the installed modules.
    pub fn layout(&self) -> Result<ModuleLayout, InstallError> {
        let modules = self.modules()?;
        Ok(ModuleLayout { dir: self.dir.to_owned(), manifest: modules.manifest()?, modules })
    }

    /// Returns a local package's path on this agent.
    pub(super) fn package_path<'p>(&'p self, key: &str, package: &'p Package) -> Option<&'p str> {
        let path = package.path.as_deref()?;
        Some(self.definition.directory().filter(|_| key == self.task).unwrap_or(path))
    }

    fn modules(&self) -> io::Result<InstalledModules> {
        Ok(InstalledModules::new(self.cli.open_data_dir(self.dir)?.ensure_subdir("modules")?))
    }

    fn manifest_digest(&self, revision: &ModuleSnapshot) -> Digest {
        Digest::of(&(revision.code_digest(), &self.definition.module))
    }

    fn lock_digest(&self) -> io::Result<Digest> {
        let versions = lock::versions(&lock::read(&Directory::open_existing(self.dir)?)?);
        Ok(Digest::of(&(versions, self.cli.kind.to_string())))
    }
}

/// Whether the local module package at `path` would behave differently if it ran from another directory.
fn needs_own_directory(key: &str, path: &str, files: &Files, content: &RevisionContent) -> bool {
    match content.manifest.as_deref().and_then(Manifest::parse) {
        Some(manifest) => placement::depends_on_location(Path::new(path), &manifest, key),
        // Before the first `init`, it is unknown which of the package's directories are called.
        None => files.uses.all().any(PathUse::is_outside),
    }
}

fn unstored_downloads(revision: &ModuleSnapshot) -> impl Iterator<Item = (&String, &Package)> {
    revision.packages.iter().filter(|(key, package)| is_valid_key(key) && !package.is_stored && package.path.is_none())
}

/// Replaces an installed module directory with a symlink or the stored files. If a remote module's files are not stored
/// in the revision, `init` downloads them again.
fn replace(
    modules: &InstalledModules,
    key: &str,
    package: &Package,
    link: Option<&str>,
    archive_bytes: Option<&Vec<u8>>,
) -> Result<(), InstallError> {
    if link.is_none() && archive_bytes.is_none() && package.path.is_some() {
        return Err(InstallError::NotStored(key.to_owned()));
    }
    modules.remove(key)?;
    Ok(match (link, archive_bytes) {
        (Some(path), _) => modules.link(key, path),
        (None, Some(archive_bytes)) => modules.unpack(key, archive_bytes),
        (None, None) => modules.restore(key, package),
    }?)
}
