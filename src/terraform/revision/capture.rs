//! Adds the module packages and provider versions that `init` installed to a new (draft) revision.

use std::collections::BTreeSet;
use std::path::Path;

use quorate_cluster::collections::Collect as _;
use quorate_core::revision::{ModuleSnapshot, Package, RevisionContent};

use super::files::{Files, PackError};
use super::install::{InstallError, Installation};
use super::installed::{InstalledModules, METADATA_MAX};
use super::lock;
use super::manifest::{Manifest, Module};
use super::path_uses::Access;
use super::sources::{not_stored_warning, store};
use super::tree::Tree;
use crate::directory::Directory;

/// Reads what `init` installed in a task directory.
pub(super) struct Capture<'a> {
    pub(super) installation: &'a Installation<'a>,
    pub(super) modules: &'a InstalledModules,
    pub(super) manifest: &'a Manifest,
    pub(super) content: &'a mut RevisionContent,
    pub(super) warnings: Vec<String>,
}

impl Capture<'_> {
    /// Adds the installed module packages and provider versions to a new revision, and returns any warnings.
    pub(super) fn complete(mut self, draft: &mut ModuleSnapshot) -> Result<Vec<String>, InstallError> {
        let (installation, modules, manifest) = (self.installation, self.modules, self.manifest);
        self.link_duplicates(draft)?;
        let is_current = |key: &str, package: &Package| match modules.link_target(key) {
            Some(path) => installation.package_path(key, package) == Some(&path),
            None => modules.has_copy(key, package),
        };
        draft.packages.retain(|key, package| manifest.packages().any(|it| it.key == *key) && is_current(key, package));
        self.content.packages.retain(|key, _| draft.packages.contains_key(key));
        for module in manifest.packages() {
            let (key, existing) = (&module.key, draft.packages.remove(&module.key));
            let package = match modules.link_target(key) {
                Some(path) if Path::new(&path).exists() => Some(self.capture_local(key, &path, existing)?),
                None if existing.is_none() && modules.directory_id(key).is_some() => {
                    Some(self.capture_download(module)?)
                }
                // Terraform retains the entry of a module that is no longer called.
                _ => existing,
            };
            draft.packages.extend(package.map(|package| (key.clone(), package)));
        }
        let lock_file = lock::read(&Directory::open_existing(installation.dir)?)?;
        draft.providers = lock::versions(&lock_file);
        let content = self.content;
        (content.manifest, content.lock, content.id) = (Some(manifest.to_bytes()), Some(lock_file), draft.id());
        Ok(self.warnings)
    }

    /// Replaces duplicated module directories with symlinks, so that an edit affects every `module` block with that
    /// source. Terraform symlinks only the first such module, and copies the directory for the others.
    fn link_duplicates(&self, draft: &ModuleSnapshot) -> std::io::Result<()> {
        let modules = self.modules;
        for linked_module in self.manifest.packages() {
            let Some(path) = modules.link_target(&linked_module.key) else { continue };
            for Module { key, .. } in
                self.manifest.packages().filter(|it| it.package_source() == linked_module.package_source())
            {
                let is_revision_copy = |it: &Package| it.path.is_some() && modules.has_copy(key, it);
                let is_copy = modules.directory_id(key).is_some() && key != self.installation.task;
                if is_copy && !draft.packages.get(key).is_some_and(is_revision_copy) {
                    modules.remove(key)?;
                    modules.link(key, &path)?;
                }
            }
        }
        Ok(())
    }

    /// Describes a local module package, and adds its files to the revision if they can be stored.
    fn capture_local(&mut self, key: &str, path: &str, existing: Option<Package>) -> std::io::Result<Package> {
        let Installation { sources, definition, runs_as_other_user, .. } = *self.installation;
        let ((tree, files), dirs) = (sources.read(path)?, self.manifest.directories(key));
        let mut package = existing.map_or_else(|| sources.pack(key, path, self.content), Ok)?;
        let pack_error = if runs_as_other_user && definition.directory() != Some(path) {
            Some(PackError::Untrusted)
        } else if package.is_stored {
            dirs.iter().find_map(|dir| files.private_configuration(dir)).map(PackError::Incomplete)
        } else {
            Some(files.pack(&tree, self.content.remaining_capacity()).err().unwrap_or(PackError::TooLarge))
        };
        match pack_error {
            Some(error) => self.mark_unstored(key, &mut package, path, &error),
            None => self.warnings.extend(files.secret_warnings(Path::new(path))),
        }
        let mut required_paths: BTreeSet<String> = dirs.iter().flat_map(|dir| files.private_inputs(dir)).collect_set();
        let read_paths = dirs.iter().flat_map(|dir| files.uses.for_module(dir)).filter(|it| it.access == Access::Read);
        required_paths.extend(read_paths.filter(|it| it.is_outside()).map(|it| it.literal_prefix().to_owned()));
        package.needs =
            required_paths.into_iter().filter(|required_path| Path::new(path).join(required_path).exists()).collect();
        package.needs_own_directory =
            super::placement::find_external_path(self.installation.dir, self.manifest, key).is_some();
        Ok(package)
    }

    /// Describes a downloaded module package, and adds its files to the revision if they can be stored.
    fn capture_download(&mut self, module: &Module) -> std::io::Result<Package> {
        let (key, dir) = (&module.key, &self.modules.dir);
        let tree = Tree::open_installed(dir, key)?;
        let files = Files::read_installed(&tree)?;
        let (mut package, store_result) = store(key, &tree, &files, self.content);
        let required_private_file =
            |dir: &String| files.private_configuration(dir).or_else(|| files.private_inputs(dir).pop_first());
        let missing = self.manifest.directories(key).iter().find_map(required_private_file);
        let missing = missing.or_else(|| files.private_paths().find(|path| files.uses.references(path)));
        if let Some(error) = store_result.err().or(missing.map(PackError::Incomplete)) {
            self.mark_unstored(key, &mut package, key, &error);
        }
        Ok(Package { commit: git_commit(&dir.subdir(key)?), version: module.version.clone(), ..package })
    }

    fn mark_unstored(&mut self, key: &str, package: &mut Package, name: &str, error: &PackError) {
        package.is_stored = false;
        self.content.packages.remove(key);
        self.warnings.push(not_stored_warning(name, error));
    }
}

/// Returns the commit that is checked out in a Git clone.
fn git_commit(package: &Directory) -> Option<String> {
    let git = package.subdir(".git").ok()?;
    let read_text = |dir: &Directory, name: &str| String::from_utf8(dir.read(name, METADATA_MAX).ok()?).ok();
    let head = read_text(&git, "HEAD")?;
    let hash = match head.trim().strip_prefix("ref: ") {
        None => head.clone(),
        Some(branch) => {
            let loose_ref = || {
                let (dirs, name) = branch.rsplit_once('/').filter(|_| !branch.contains(".."))?;
                let dir = dirs.split('/').try_fold(package.subdir(".git").ok()?, |dir, name| dir.subdir(name).ok())?;
                read_text(&dir, name)
            };
            let packed_ref =
                || Some(read_text(&git, "packed-refs")?.lines().find_map(|line| line.strip_suffix(branch))?.to_owned());
            loose_ref().or_else(packed_ref)?
        }
    };
    let hash = hash.trim();
    (matches!(hash.len(), 40 | 64) && hash.bytes().all(|digit| digit.is_ascii_hexdigit())).then(|| hash.to_owned())
}
