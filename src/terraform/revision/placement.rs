//! Where each of a task's modules is located, and what depends on that location.
//!
//! A package's `path.module` is `.terraform/modules/<key>` on every agent. For a module that a local package calls by
//! relative path, Terraform resolves the symlink, so that module has its real path when it runs in place and a
//! different one in a copy. Existing Terraform states, including those from CTS, contain the real paths, so the two
//! cannot be unified.

use std::path::{Component, Path, PathBuf};

use quorate_cluster::collections::Sort as _;
use quorate_core::revision::RevisionContent;

use super::installed::InstalledModules;
use super::manifest::{Manifest, Module};
use super::path_uses::{self, Access, PathUse};
use crate::directory::{Directory, DirectoryError};
use crate::initialized::configuration_files;

/// The modules in a task directory. Every method blocks on disk I/O.
pub struct ModuleLayout {
    pub(super) dir: PathBuf,
    pub(super) manifest: Manifest,
    pub(super) modules: InstalledModules,
}

/// A module passes its path to a resource, and the path differs from the one where the revision was created.
#[derive(Debug, thiserror::Error)]
#[error(
    "module {key:?} passes its path to a resource. The path is {local_path} on this agent and {revision_path} in the \
     revision, so the first run on this agent would wait for approval. Copy the revision's files to the same \
     path on this agent"
)]
pub struct MovedModule {
    key: String,
    local_path: String,
    revision_path: String,
}

impl ModuleLayout {
    /// Returns the module source directories that are symlinked into the task directory.
    pub fn linked_directories(&self) -> Vec<String> {
        self.manifest.packages().filter_map(|module| self.modules.link_target(&module.key)).collect()
    }

    /// Returns the keys of the packages that were downloaded or unpacked, rather than symlinked.
    pub fn copied_packages(&self) -> impl Iterator<Item = &str> {
        self.manifest.packages().map(|it| it.key.as_str()).filter(|key| self.modules.directory_id(key).is_some())
    }

    /// Returns the ID of the last run that applied the packages as currently installed.
    pub fn last_applied_run(&self) -> Option<String> {
        self.modules.last_applied_run()
    }

    /// Records that this run applied the installed packages.
    pub fn record_applied(&self, run: &str) -> Result<(), DirectoryError> {
        self.modules.record_applied(run)
    }

    /// Whether a module uses files outside its package, which may differ between agents.
    pub fn uses_external_paths(&self) -> bool {
        self.manifest.packages().any(|package| find_external_path(&self.dir, &self.manifest, &package.key).is_some())
    }

    /// Returns the values of `path.module` that may differ between agents and may reach a resource. Each is paired with
    /// the module's directory within its package, which is the path's suffix on every agent.
    pub fn exposed_paths(&self) -> Vec<(String, String)> {
        let exposing_modules =
            self.manifest.modules.iter().filter(|it| it.is_relative() && exposes_path(&self.dir.join(&it.dir)));
        exposing_modules.filter_map(|module| Some((module.dir.clone(), self.manifest.locate(module)?.1))).collect()
    }

    /// Checks that paths used as resource arguments match those where the revision was created. `data_dir` is the
    /// directory that runs use instead of `.terraform`.
    pub fn check_paths(&self, content: &RevisionContent, data_dir: &Path) -> Result<(), MovedModule> {
        let data_dir = data_dir.trim_prefix(".");
        let stored_manifest = content.manifest.as_deref().and_then(Manifest::parse).unwrap_or_default();
        for local_module in self.manifest.modules.iter().filter(|module| module.is_relative()) {
            let dir = local_module
                .dir
                .strip_prefix(".terraform/")
                .map_or_else(|| local_module.dir.clone().into(), |it| data_dir.join(it));
            if let Some(stored_module) =
                stored_manifest.modules.iter().find(|it| it.key == local_module.key && Path::new(&it.dir) != dir)
                && scan_path_uses(&self.dir.join(&local_module.dir), "").iter().any(|it| it.access == Access::Argument)
            {
                return Err(MovedModule {
                    key: local_module.key.clone(),
                    local_path: local_module.dir.clone(),
                    revision_path: stored_module.dir.clone(),
                });
            }
        }
        Ok(())
    }
}

/// Assigns each module the directory that `init` would give it in the task directory `dir`. Without an entry, Terraform
/// would download the modules that it calls. A module whose path may be recorded in the state keeps that path, if it
/// resolves to the same files.
pub(super) fn assign_directories(manifest: &mut Manifest, dir: &Path, data_dir: &Path, is_link: impl Fn(&str) -> bool) {
    manifest.modules.stable_sort_by(|a, b| a.key.cmp(&b.key));
    let resolve_dir = |module: &Module| {
        let (package, subdir) = manifest.locate(module)?;
        let full_path = data_dir.join("modules").join(package).join(&subdir);
        let normalized_path: PathBuf = full_path.components().filter(|part| *part != Component::CurDir).collect();
        let real_path = (module.is_relative() && is_link(package))
            .then(|| dir.join(&normalized_path).canonicalize().ok())
            .flatten();
        let keeps_recorded_path = |real_path: &PathBuf| {
            normalized_path == Path::new(&module.dir)
                && exposes_path(real_path)
                && !scan_path_uses(real_path, &subdir).iter().any(PathUse::is_outside)
        };
        let real_path = real_path.filter(|real_path| !keeps_recorded_path(real_path));
        Some(real_path.unwrap_or(normalized_path).to_string_lossy().into_owned())
    };
    let module_dirs: Vec<Option<String>> = manifest.modules.iter().map(resolve_dir).collect();
    for (module, module_dir) in manifest.modules.iter_mut().zip(module_dirs) {
        if let Some(module_dir) = module_dir {
            module.dir = module_dir;
        }
    }
}

/// Returns a path outside this package that one of its modules can reach only from the original source directory.
pub(super) fn find_external_path(dir: &Path, manifest: &Manifest, package: &str) -> Option<String> {
    manifest.modules.iter().find_map(|module| {
        let (_, subdir) = manifest.locate(module).filter(|(key, _)| *key == package)?;
        let external_use =
            scan_path_uses(&dir.join(&module.dir), &subdir).into_iter().find(|it| escapes_package(module, it));
        external_use.map(|it| it.literal_prefix().to_owned())
    })
}

/// Whether a package must run directly from its source directory `root`, because it uses outside files or passes a path
/// under `root` to a resource.
pub(super) fn depends_on_location(root: &Path, manifest: &Manifest, package: &str) -> bool {
    manifest.modules.iter().any(|module| {
        let Some((_, subdir)) = manifest.locate(module).filter(|(key, _)| *key == package) else { return false };
        let dir = root.join(&subdir);
        let ran_in_place = dir.canonicalize().is_ok_and(|real_path| real_path == Path::new(&module.dir));
        scan_path_uses(&dir, &subdir)
            .iter()
            .any(|it| escapes_package(module, it) || ran_in_place && it.access == Access::Argument)
    })
}

fn escapes_package(module: &Module, path_use: &PathUse) -> bool {
    // Terraform's functions resolve `..` without following the package's symlink.
    path_use.is_outside() && (module.is_relative() || path_use.access != Access::Read)
}

fn exposes_path(module: &Path) -> bool {
    scan_path_uses(module, "").iter().any(|it| it.access != Access::Read)
}

/// Scans a module on disk for path uses. `subdir` is the module's directory within its package.
fn scan_path_uses(module: &Path, subdir: &str) -> Vec<PathUse> {
    let files =
        Directory::open_following_symlink(module).and_then(|module| configuration_files(&module)).unwrap_or_default();
    let texts: Vec<String> = files.iter().map(|(_, text)| String::from_utf8_lossy(text).into_owned()).collect();
    path_uses::find(subdir, &texts)
}
