//! Installs a revision's packages and lock file into a task directory.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use quorate_cluster::collections::Collect as _;
use quorate_core::revision::{Digest, ModuleDefinition, ModuleSnapshot, Package, RevisionContent};

use super::capture::Capture;
use super::files::{Files, Modes};
use super::installed::{InstallRecord, InstalledModules};
use super::manifest::{self, Manifest, is_key};
use super::pack::ModuleArchive;
use super::path_uses::PathUse;
use super::placement::{self, Placement};
use super::{Guarded, Sources, lock};
use crate::binary::Kind;
use crate::directory::{Directory, DirectoryError};
use crate::initialised::is_configuration;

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
        "the module uses {outside:?}, which is outside its directory, so it cannot run from the stored copy. \
         Copy the revision's files to {directory} on this agent"
    )]
    UsesOutside {
        /// The package directory on this agent.
        directory: String,
        /// The outside path, relative to the package directory.
        outside: String,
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
pub struct Program {
    /// Whether this is Terraform or OpenTofu, which have different registries.
    pub kind: Kind,
    /// The directory that `init` installs into: absolute, or relative to the task directory.
    pub data_dir: PathBuf,
}

impl Default for Program {
    fn default() -> Self {
        Self { kind: Kind::Terraform, data_dir: ".terraform".into() }
    }
}

impl Program {
    /// Describes the CLI as it runs with this environment.
    pub fn new(kind: Kind, env: &[(String, String)]) -> Self {
        let given = env.iter().find(|(name, value)| name == "TF_DATA_DIR" && !value.is_empty());
        Self { kind, data_dir: given.map_or_else(|| Self::default().data_dir, |(_, value)| value.into()) }
    }

    /// Whether the data directory is the default, `.terraform`.
    pub fn has_default_data_dir(&self) -> bool {
        self.data_dir == Self::default().data_dir
    }

    /// Opens the data directory for the task in `dir`, creating it if needed.
    pub(super) fn open_data(&self, dir: &Path) -> io::Result<Directory> {
        let (task, whole) = (Directory::open_existing(dir)?, dir.join(&self.data_dir));
        match whole.strip_prefix(dir) {
            Ok(below) => below.iter().try_fold(task, |dir, name| dir.ensure_subdir(&name.to_string_lossy())),
            Err(_) => std::fs::create_dir_all(&whole).and_then(|()| Directory::open_following_symlink(&whole)),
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
    pub sources: &'a Sources,
    /// Whether runs execute as another user. That user can create symlinks in the directory, so symlink targets are not
    /// stored.
    pub is_shared: bool,
    /// The CLI that runs use.
    pub program: &'a Program,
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
        let mut now = InstallRecord { manifest: self.manifest_digest(revision), ..InstallRecord::default() };
        let mut is_current = modules.record.manifest == now.manifest && modules.manifest().is_ok();
        if is_current {
            now.lock = modules.record.lock;
        }
        let locked = lock::versions(&lock::read(&directory)?);
        let has_lock = lock::pins(&locked, &revision.providers, self.program.kind) || self.lock_digest()? == now.lock;
        if content.is_none() && !(is_current && has_lock) {
            return Err(InstallError::NeedsContent);
        }
        let mut unpacked = Vec::new();
        for (key, package) in revision.packages.iter().filter(|(key, _)| is_key(key)) {
            let link = self.matching_directory(key, package, content, &modules, &mut now)?;
            let is_installed = match link {
                Some(path) => modules.link_target(key).as_deref() == Some(path),
                None => modules.has_copy(key, package),
            };
            if !is_installed {
                let packed = content.ok_or(InstallError::NeedsContent)?.packages.get(key).filter(|_| package.is_stored);
                is_current = false;
                replace(&modules, key, package, link, packed)?;
                unpacked.extend(packed.filter(|_| link.is_none()).map(|_| key.clone()));
            }
            self.link_private_files(&modules, key, package)?;
            now.copies.extend(modules.directory_id(key).map(|id| (key.clone(), (package.digest, id))));
        }
        if let Some(content) = content {
            if !is_current {
                self.write_manifest(&modules, revision, content)?;
            }
            self.check_copies(&modules, revision)?;
            match content.lock.as_deref().filter(|_| !has_lock) {
                Some("") => drop(directory.remove(lock::FILE)?),
                Some(text) => {
                    directory.replace(lock::FILE, lock::for_program(text, self.program.kind).as_bytes())?;
                }
                None => {}
            }
        }
        if content.is_some() || now != modules.record {
            modules.write_record(&now)?;
        }
        Ok(unpacked)
    }

    /// Returns this agent's source directory for a local module package, if its files match the revision. File modes
    /// may differ if the module can only run from that directory.
    fn matching_directory<'p>(
        &'p self,
        key: &str,
        package: &'p Package,
        content: Option<&RevisionContent>,
        modules: &InstalledModules,
        now: &mut InstallRecord,
    ) -> Result<Option<&'p str>, InstallError> {
        let Some(path) = self.path_of(key, package) else { return Ok(None) };
        if self.sources.matches(path, package) {
            return Ok(Some(path));
        }
        let Some(files) = self.sources.files(path) else { return Ok(None) };
        if !package.is_stored {
            return Ok(files.has_digest_with_another_umask(package.digest).then_some(path));
        }
        let both = (package.digest, files.digest());
        let is_equal = match modules.record.compared.get(key) {
            Some((then, is_equal)) if *then == both => *is_equal,
            _ => {
                let content = content.ok_or(InstallError::NeedsContent)?;
                let modes =
                    if needs_own_directory(key, path, &files, content) { Modes::Ignored } else { Modes::Compared };
                match content.packages.get(key) {
                    Some(packed) => files.matches_archive(
                        &ModuleArchive::read(packed)?,
                        modules.installed_files(key, package).as_ref(),
                        modes,
                    ),
                    None => false,
                }
            }
        };
        now.compared.insert(key.to_owned(), (both, is_equal));
        Ok(is_equal.then_some(path))
    }

    /// Checks that this agent has the files that a local module needs but the cluster does not store, and symlinks them
    /// into the unpacked module.
    fn link_private_files(&self, modules: &InstalledModules, key: &str, package: &Package) -> Result<(), InstallError> {
        let Some(root) = self.path_of(key, package) else { return Ok(()) };
        if let Some(missing) = package.needs.iter().map(|need| Path::new(root).join(need)).find(|it| !it.exists()) {
            return Err(InstallError::MissingFile(missing));
        }
        if modules.directory_id(key).is_some() {
            package.needs.iter().try_for_each(|path| modules.link_private(key, root, path))?;
            // A script may read the other files. They are skipped if the unpacked module is read-only.
            let own = self.sources.read(root).map(|(_, files)| files.paths_to_link()).unwrap_or_default();
            own.iter().filter(|path| !is_configuration(path)).for_each(|it| drop(modules.link_private(key, root, it)));
        }
        Ok(())
    }

    /// Fails if a local module that was unpacked from the stored files uses files outside its directory.
    fn check_copies(&self, modules: &InstalledModules, revision: &ModuleSnapshot) -> Result<(), InstallError> {
        let list = modules.manifest()?;
        for (key, package) in revision.packages.iter().filter(|(key, _)| modules.directory_id(key).is_some()) {
            if let Some(directory) = self.path_of(key, package)
                && let Some(outside) = placement::find_outside_path(self.dir, &list, key)
            {
                return Err(InstallError::UsesOutside { directory: directory.to_owned(), outside });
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
        let mut list = match content.manifest.as_deref().filter(|_| !self.is_unpinned(revision)) {
            Some(stored) => {
                let mut list = Manifest::parse(stored).unwrap_or_default();
                list.retain(|key| revision.packages.contains_key(key));
                list
            }
            None => modules.manifest().unwrap_or_default(),
        };
        if self.definition.is_local() && revision.packages.contains_key(self.task) {
            list.set_local(self.task, &self.definition.module);
        }
        placement::assign_directories(&mut list, self.dir, &self.program.data_dir, |key| {
            modules.link_target(key).is_some()
        });
        Ok(modules.dir.replace(manifest::FILE, &list.to_bytes()).map(drop)?)
    }

    /// Whether release 0.2 stored this revision without its module. Such a task runs whatever is in its directory.
    pub fn is_unpinned(&self, revision: &ModuleSnapshot) -> bool {
        let is_legacy = revision.is_validated && revision.packages.values().all(|package| !package.has_modes);
        let has_missed_nested = !self.program.has_default_data_dir() && revision.packages.len() == 1;
        is_legacy && (!revision.packages.contains_key(self.task) || has_missed_nested)
    }

    /// Backs up the downloaded modules that a new revision will replace and the cluster does not store, so that the
    /// task can still run if that revision is discarded.
    pub fn back_up_downloads(&self, stored: &ModuleSnapshot, draft: &ModuleSnapshot) -> Result<(), InstallError> {
        let modules = self.modules()?;
        let mut at_risk = unstored_downloads(stored).filter(|(key, _)| !draft.packages.contains_key(*key));
        Ok(at_risk.try_for_each(|(key, package)| modules.back_up(&modules, key, package))?)
    }

    /// Moves the downloaded modules that the cluster does not store out of the directory in which `init` ran in
    /// advance.
    pub fn take_downloads(&self, revision: &ModuleSnapshot, prepared: &Path) -> Result<(), InstallError> {
        for (key, package) in unstored_downloads(revision) {
            let modules = self.modules()?;
            if !modules.has_copy(key, package) {
                let from = Installation { dir: prepared, program: &Program::default(), ..*self }.modules()?;
                modules.back_up(&from, key, package)?;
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
                    let equal = self.matching_directory(key, package, None, &modules, &mut InstallRecord::default());
                    equal.is_ok_and(|equal| equal == Some(&path))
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
            if lock::pinned(&revision.providers, &provider).is_some_and(|wanted| *wanted != version) {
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
        let mut list = modules.manifest()?;
        // Another task may have used the directory before.
        list.retain(|key| key.split('.').next() == Some(self.task));
        Capture { installation: self, modules, manifest: &list, content, warnings: Vec::new() }.complete(draft)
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
            compared: modules.record.compared.clone(),
        })?)
    }

    /// Hashes the code that is currently at the path of each of the revision's local packages, keyed by directory.
    pub fn local_code_digests(&self, revision: &ModuleSnapshot, guarded: Guarded) -> BTreeMap<String, Digest> {
        let paths = revision.packages.iter().filter_map(|(key, package)| self.path_of(key, package));
        paths
            .filter_map(|path| Some((path.to_owned(), self.sources.files(path)?.guarded_digest(guarded))))
            .collect_map()
    }

    /// Whether a module that is used directly from its source directory has changed since [`Self::local_code_digests`]
    /// returned `previous_digests`.
    pub fn is_overwritten(&self, before: &BTreeMap<String, Digest>, guarded: Guarded) -> Result<bool, InstallError> {
        let linked = self.placement()?.linked_directories();
        let mut in_place = before.iter().filter(|(path, _)| linked.contains(path));
        Ok(in_place.any(|(path, code)| self.sources.files(path).is_none_or(|now| now.guarded_digest(guarded) != *code)))
    }

    /// Returns the locations of the installed modules.
    pub fn placement(&self) -> Result<Placement, InstallError> {
        let modules = self.modules()?;
        Ok(Placement { dir: self.dir.to_owned(), manifest: modules.manifest()?, modules })
    }

    /// Returns a local package's path on this agent.
    pub(super) fn path_of<'p>(&'p self, key: &str, package: &'p Package) -> Option<&'p str> {
        let path = package.path.as_deref()?;
        Some(self.definition.directory().filter(|_| key == self.task).unwrap_or(path))
    }

    fn modules(&self) -> io::Result<InstalledModules> {
        Ok(InstalledModules::new(self.program.open_data(self.dir)?.ensure_subdir("modules")?))
    }

    fn manifest_digest(&self, revision: &ModuleSnapshot) -> Digest {
        Digest::of(&(revision.code_digest(), &self.definition.module))
    }

    fn lock_digest(&self) -> io::Result<Digest> {
        let versions = lock::versions(&lock::read(&Directory::open_existing(self.dir)?)?);
        Ok(Digest::of(&(versions, self.program.kind.to_string())))
    }
}

/// Whether the local module package at `path` would behave differently if it ran from another directory.
fn needs_own_directory(key: &str, path: &str, files: &Files, content: &RevisionContent) -> bool {
    match content.manifest.as_deref().and_then(Manifest::parse) {
        Some(list) => placement::depends_on_location(Path::new(path), &list, key),
        // Before the first `init`, it is unknown which of the package's directories are called.
        None => files.uses.all().any(PathUse::is_outside),
    }
}

fn unstored_downloads(revision: &ModuleSnapshot) -> impl Iterator<Item = (&String, &Package)> {
    revision.packages.iter().filter(|(key, package)| is_key(key) && !package.is_stored && package.path.is_none())
}

/// Replaces an installed module directory with a symlink or the stored files. If a remote module's files are not stored
/// in the revision, `init` downloads them again.
fn replace(
    modules: &InstalledModules,
    key: &str,
    package: &Package,
    link: Option<&str>,
    packed: Option<&Vec<u8>>,
) -> Result<(), InstallError> {
    if link.is_none() && packed.is_none() && package.path.is_some() {
        return Err(InstallError::NotStored(key.to_owned()));
    }
    modules.remove(key)?;
    Ok(match (link, packed) {
        (Some(path), _) => modules.link(key, path),
        (None, Some(packed)) => modules.unpack(key, packed),
        (None, None) => modules.restore(key, package),
    }?)
}
